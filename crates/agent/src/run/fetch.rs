//! Fetching from peers in turn, those whose API can be reached: on a thread of its own, since every step may take seconds.

use super::Loop;
use crate::letter::Letter;
use crate::mailbox::Post;
use peermon_collector::probe::fetch;
use peermon_model::{Instant, MemberState, NodeEntry, NodeId, Why};
use std::net::SocketAddr;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

/// Between two fetches.
const EVERY: Duration = Duration::from_secs(2);
/// How many times as long it may be in a large cluster.
const PAUSE_MAX: u32 = 30;
/// Stack: the C library's resolver uses large buffers.
const STACK_BYTES: usize = 256 * 1024;

/// Whom to fetch from.
struct Task {
    id: NodeId,
    name: String,
    to: Vec<SocketAddr>,
}

/// The loop's side of the thread, which starts with the first peer there is to fetch from.
#[derive(Debug)]
pub(crate) struct Fetching {
    tasks: Option<SyncSender<Task>>,
    next: Instant,
    /// Whose turn was last, among all and among those that failed.
    last: [Option<NodeId>; 2],
    /// The last turn was one's that had failed.
    doubts: bool,
    /// Of this edition of the table: the places in it of the others whose API can be reached.
    serving: (u64, Vec<usize>),
}

impl Fetching {
    pub(crate) fn new(now: Instant) -> Self {
        Fetching { tasks: None, next: now + EVERY, last: [None; 2], doubts: false, serving: (0, Vec::new()) }
    }
}

impl Loop {
    /// About once a second: fetches from the peer whose turn it is.
    pub(super) fn fetch_in_turn(&mut self, now: Instant) {
        if self.fetching.next > now {
            return;
        }
        let snapshot = self.shared.snapshot.load();
        let port = |n: &NodeEntry| {
            let port = n.record.facts.number("api.port").filter(|p| (1.0..65_536.0).contains(p))?;
            (!n.record.addresses.is_empty()).then_some(port as u16)
        };
        if self.fetching.serving.0 != snapshot.edition {
            let others = snapshot.nodes.iter().enumerate().filter(|(_, n)| n.record.id != self.id && port(n).is_some());
            self.fetching.serving = (snapshot.edition, others.map(|(place, _)| place).collect());
        }
        let is_up = |n: &&NodeEntry| n.state == MemberState::Alive;
        let able: Vec<_> = self.fetching.serving.1.iter().map(|place| &snapshot.nodes[*place]).filter(is_up).collect();
        let unfetched = || self.node.unfetched().filter_map(|(id, why)| Some((snapshot.node(&id)?, why)));
        // Who serves only its own machine by now is held to nothing.
        let closed: Vec<_> = unfetched().filter(|(n, _)| port(n).is_none()).map(|(n, _)| n.record.id).collect();
        // Every other turn is one's that failed, so that its end is seen soon.
        let failed = unfetched().filter(|(n, why)| matches!(why, Why::Connect | Why::Data) && port(n).is_some());
        let failed: Vec<_> = failed.map(|(n, _)| n).filter(is_up).collect();
        self.fetching.doubts = !self.fetching.doubts && !failed.is_empty();
        let kind = usize::from(self.fetching.doubts);
        let these = if self.fetching.doubts { &failed } else { &able };
        // Where few can be asked, all nodes together ask each of them some four times a second.
        let up = snapshot.nodes.iter().filter(is_up).count();
        let pause = u32::try_from(up / (8 * able.len().max(1))).unwrap_or(u32::MAX).clamp(1, PAUSE_MAX);
        self.fetching.next = now + EVERY * pause;
        closed.iter().for_each(|id| self.node.handle_fetch(now, id, None));
        // Each begins behind itself, or a cluster that starts at once would ask one node at a time all together.
        let last = self.fetching.last[kind].unwrap_or(self.id);
        let next = these.get(these.partition_point(|n| n.record.id <= last)).or(these.first());
        let Some((node, port)) = next.and_then(|n| Some((n, port(n)?))) else { return };
        let id = node.record.id;
        let to = node.record.addresses.iter().map(|a| SocketAddr::new(a.ip().to_canonical(), port)).collect();
        let task = Task { id, name: node.record.name.to_string(), to };
        if self.fetching.tasks.is_none() {
            self.fetching.tasks = start(self.shared.post.clone());
        }
        // a fetch that still waits is the one that counts
        if self.fetching.tasks.as_ref().is_some_and(|tasks| tasks.try_send(task).is_ok()) {
            self.fetching.last[kind] = Some(id);
        }
    }
}

fn start(post: Post<Letter>) -> Option<SyncSender<Task>> {
    let (tasks, todo) = sync_channel::<Task>(1);
    let work = move || {
        for task in todo {
            let failed = fetch(&task.name, &task.to).err();
            if !post.send_patiently(Letter::Fetched(task.id, failed)) {
                return;
            }
        }
    };
    match std::thread::Builder::new().name("fetch".into()).stack_size(STACK_BYTES).spawn(work) {
        Ok(_) => Some(tasks),
        Err(error) => {
            tracing::warn!(%error, "cannot fetch from peers; their other answers count alone");
            None
        }
    }
}
