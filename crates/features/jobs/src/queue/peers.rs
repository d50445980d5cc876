//! The jobs that wait at other daemons.
//!
//! Gossip carries only a version for each daemon. Those that have jobs to start fetch the first
//! jobs when it changes.

use futures_util::future::join_all;
use peermon_api::{Call, Route};
use peermon_model::pull::{Progress, Pull};
use peermon_model::{Extension, Instant, NodeId, Snapshot};
use peermon_node::turns::Ticket;
use peermon_runtime::{Context, Puller};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest that a daemon which does not answer delays a plan.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// A daemon that starts no job for this long, although one has its turn, probably cannot reach the
/// node. Its jobs are ignored until they change.
const STALL_TIME: Duration = Duration::from_secs(10);

/// Reads the jobs that wait at a daemon.
#[derive(Serialize, Deserialize)]
pub(super) struct ReadWaiting {
    /// Whether to include those that cannot start yet, because earlier ones ask for the same.
    pub(super) all: bool,
}

impl Call for ReadWaiting {
    type Response = Vec<Ticket>;
    const ROUTE: Route = Route::peer("jobs/waiting");
}

/// Returns the other live daemons at which jobs wait, with the versions of their first jobs.
pub(super) fn advertised(table: &Snapshot) -> Vec<(NodeId, &[u8])> {
    let mut nodes = Puller::advertised(table, Extension::WAITING);
    nodes.retain(|(id, _)| *id != table.me);
    nodes
}

#[derive(Default)]
struct Peer {
    pull: Pull<Vec<u8>>,
    tickets: Vec<Ticket>,
    /// Since when every plan has started one of the jobs.
    has_turn_since: Option<Instant>,
}

/// Copies of the first jobs of the other daemons.
#[derive(Default)]
pub(super) struct Peers(BTreeMap<NodeId, Peer>);

impl Peers {
    /// Fetches what has changed.
    pub(super) async fn refresh(&mut self, cx: &Context) {
        let table = cx.host.table();
        let versions = BTreeMap::from_iter(advertised(&table));
        self.0.retain(|id, _| versions.contains_key(id));

        for id in versions.keys() {
            self.0.entry(*id).or_default();
        }
        let peers = self.0.iter_mut();
        join_all(peers.map(|(id, peer)| peer.refresh(cx, *id, versions[id].to_vec()))).await;
    }

    pub(super) fn tickets(&self) -> impl Iterator<Item = &Ticket> {
        self.0.values().flat_map(|peer| &peer.tickets)
    }

    /// Takes the IDs of the jobs that a plan has started.
    pub(super) fn handle_plan(&mut self, now: Instant, started: &[&str]) {
        for (id, peer) in &mut self.0 {
            let has_turn = peer.tickets.iter().any(|t| started.contains(&&*t.id));
            peer.has_turn_since = has_turn.then(|| peer.has_turn_since.unwrap_or(now));
            if peer.has_turn_since.is_some_and(|at| at + STALL_TIME < now) {
                tracing::info!(node = id.short(), "ignoring waiting jobs that do not start");
                peer.tickets.clear();
            }
        }
    }
}

impl Peer {
    async fn refresh(&mut self, cx: &Context, id: NodeId, version: Vec<u8>) {
        if !self.pull.is_due(cx.host.now(), &version) {
            return;
        }
        self.pull.start(version);
        let request = ReadWaiting { all: false };
        let answer = tokio::time::timeout(FETCH_TIMEOUT, cx.peer_call(id, &request)).await;
        let (tickets, progress) = if let Ok(Ok(tickets)) = answer {
            (tickets, Progress::Complete)
        } else {
            tracing::debug!(node = id.short(), "planning without a node's waiting jobs");
            (Vec::new(), Progress::Failed)
        };
        self.pull.finish(cx.host.now(), progress);
        self.tickets = tickets;
        self.has_turn_since = None;
    }
}
