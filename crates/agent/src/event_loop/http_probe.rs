//! Round-robin HTTP probes of peers that expose their API. A probe can take seconds, so it runs on
//! its own thread.

use super::EventLoop;
use crate::mailbox::Sender;
use crate::message::Message;
use peermon_collector::probe::probe_http;
use peermon_model::{Instant, MemberState, NodeEntry, NodeId, PeerFault};
use std::net::SocketAddr;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

/// Base interval between probes.
const INTERVAL: Duration = Duration::from_secs(2);
/// Maximum multiple of the base interval in large clusters.
const INTERVAL_FACTOR_MAX: u32 = 30;
/// The C library's resolver keeps large buffers on the stack.
const STACK_BYTES: usize = 256 * 1024;

/// A peer to probe.
struct Task {
    id: NodeId,
    name: String,
    addresses: Vec<SocketAddr>,
}

/// Handle to the HTTP probe thread, which is spawned on first use.
#[derive(Debug)]
pub(crate) struct HttpProbeHandle {
    tasks: Option<SyncSender<Task>>,
    next: Instant,
    /// Round-robin cursors over all peers and over failing peers.
    last: [Option<NodeId>; 2],
    /// Whether the last probe went to a failing peer.
    retrying: bool,
    /// A snapshot generation and the indices of its peers that expose their API.
    targets: (u64, Vec<usize>),
}

impl HttpProbeHandle {
    pub(crate) fn new(now: Instant) -> Self {
        HttpProbeHandle {
            tasks: None,
            next: now + INTERVAL,
            last: [None; 2],
            retrying: false,
            targets: (0, Vec::new()),
        }
    }
}

impl EventLoop {
    /// Starts the next HTTP probe if one is due.
    pub(super) fn probe_next_peer(&mut self, now: Instant) {
        if self.http_prober.next > now {
            return;
        }

        let snapshot = self.shared.snapshot.load();
        let port = |n: &NodeEntry| {
            let port = n
                .record
                .facts
                .number("api.port")
                .filter(|p| (1.0..65_536.0).contains(p))?;
            (!n.record.addresses.is_empty()).then_some(port as u16)
        };
        if self.http_prober.targets.0 != snapshot.generation {
            let others = snapshot
                .nodes
                .iter()
                .enumerate()
                .filter(|(_, n)| n.record.id != self.id && port(n).is_some());
            self.http_prober.targets = (
                snapshot.generation,
                others.map(|(index, _)| index).collect(),
            );
        }
        let is_up = |n: &&NodeEntry| n.state == MemberState::Alive;
        let targets: Vec<_> = self
            .http_prober
            .targets
            .1
            .iter()
            .map(|index| &snapshot.nodes[*index])
            .filter(is_up)
            .collect();

        let failures = || {
            self.node
                .http_failures()
                .filter_map(|(id, fault)| Some((snapshot.node(&id)?, fault)))
        };
        // A peer that no longer exposes its API has its failure cleared.
        let closed: Vec<_> = failures()
            .filter(|(n, _)| port(n).is_none())
            .map(|(n, _)| n.record.id)
            .collect();

        // Every second probe goes to a failing peer, to detect recovery quickly.
        let failed = failures().filter(|(n, fault)| {
            matches!(fault, PeerFault::Connect | PeerFault::Data) && port(n).is_some()
        });
        let failed: Vec<_> = failed.map(|(n, _)| n).filter(is_up).collect();
        self.http_prober.retrying = !self.http_prober.retrying && !failed.is_empty();
        let kind = usize::from(self.http_prober.retrying);
        let candidates = if self.http_prober.retrying {
            &failed
        } else {
            &targets
        };

        // If targets are few, limit the cluster's total to about four probes per second per target.
        let up = snapshot.nodes.iter().filter(is_up).count();
        let factor = u32::try_from(up / (8 * targets.len().max(1)))
            .unwrap_or(u32::MAX)
            .clamp(1, INTERVAL_FACTOR_MAX);
        self.http_prober.next = now + INTERVAL * factor;
        closed
            .iter()
            .for_each(|id| self.node.handle_http_probe(now, id, None));

        // Start after the local ID, so that nodes started together probe different peers.
        let last = self.http_prober.last[kind].unwrap_or(self.id);
        let next = candidates
            .get(candidates.partition_point(|n| n.record.id <= last))
            .or(candidates.first());
        let Some((node, port)) = next.and_then(|n| Some((n, port(n)?))) else {
            return;
        };
        let id = node.record.id;
        let addresses = node
            .record
            .addresses
            .iter()
            .map(|a| SocketAddr::new(a.ip().to_canonical(), port))
            .collect();
        let task = Task {
            id,
            name: node.record.name.to_string(),
            addresses,
        };

        if self.http_prober.tasks.is_none() {
            self.http_prober.tasks = start(self.shared.sender.clone());
        }
        // Keep the cursor if the previous probe is still queued.
        if self
            .http_prober
            .tasks
            .as_ref()
            .is_some_and(|tasks| tasks.try_send(task).is_ok())
        {
            self.http_prober.last[kind] = Some(id);
        }
    }
}

fn start(sender: Sender<Message>) -> Option<SyncSender<Task>> {
    let (tasks, receiver) = sync_channel::<Task>(1);
    let work = move || {
        for task in receiver {
            let fault = probe_http(&task.name, &task.addresses).err();
            if !sender.send(Message::HttpProbed(task.id, fault)) {
                return;
            }
        }
    };

    match std::thread::Builder::new()
        .name("fetch".into())
        .stack_size(STACK_BYTES)
        .spawn(work)
    {
        Ok(_) => Some(tasks),
        Err(error) => {
            tracing::warn!(%error, "cannot start the HTTP probe thread; using UDP probes only");
            None
        }
    }
}
