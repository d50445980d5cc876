//! Requests to dial back, which travel in the requester's record.
//!
//! [`Extension::RELAY`] lists the first bytes of the ID of each peer that the node cannot dial. A
//! peer that matches by chance only opens an unnecessary connection.

use peermon_model::{Backoff, Extension, NodeEntry, NodeId};
use peermon_runtime::{Context, is_live};
use peermon_transport::Transport;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// Requests in a record: as many as the concurrent requests of one fan-out.
const REQUESTS_MAX: usize = 64;
/// Requests stay for this long, so that repeated failures do not gossip a new record each time.
const LIFETIME: Duration = Duration::from_mins(10);
/// Minimum interval between changes to the record.
const ADVERTISE_INTERVAL: Duration = Duration::from_millis(250);
/// The first and the longest delay between attempts to dial a requester.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));

type Prefix = [u8; 2];

/// This node's requests, and when each was last made.
#[derive(Default)]
pub(super) struct Requests {
    requested: Mutex<BTreeMap<Prefix, Instant>>,
    added: Notify,
}

impl Requests {
    /// Adds or renews a request, replacing the oldest if necessary.
    pub(super) fn add(&self, peer: NodeId) {
        let mut requested = self.lock();
        requested.insert(prefix(peer), Instant::now());
        if requested.len() > REQUESTS_MAX
            && let Some((&oldest, _)) = requested.iter().min_by_key(|(_, time)| **time)
        {
            requested.remove(&oldest);
        }
        self.added.notify_one();
    }

    pub(super) fn contains(&self, peer: NodeId) -> bool {
        self.lock().contains_key(&prefix(peer))
    }

    /// Keeps the node's record up to date.
    pub(super) async fn advertise(self: Arc<Self>, cx: Context) {
        loop {
            timeout(LIFETIME / 4, self.added.notified()).await.ok();
            self.lock().retain(|_, time| time.elapsed() < LIFETIME);
            let value: Vec<u8> = self.lock().keys().flatten().copied().collect();
            cx.host
                .advertise(Extension::RELAY, (!value.is_empty()).then_some(value));
            sleep(ADVERTISE_INTERVAL).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Prefix, Instant>> {
        self.requested
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Keeps a connection to every member that requests one.
pub(super) async fn answer(cx: Context, transport: Transport) {
    let mut changes = cx.host.table_changes();
    let mut tasks = HashMap::<NodeId, JoinHandle<()>>::new();
    while changes.changed().await.is_ok() {
        let table = cx.host.table();
        tasks.retain(|_, task| !task.is_finished());
        for node in table
            .nodes
            .iter()
            .filter(|node| is_requesting(node, table.me))
        {
            let peer = node.record.id;
            tasks
                .entry(peer)
                .or_insert_with(|| cx.spawn(dial(cx.clone(), transport.clone(), peer)));
        }
    }
}

async fn dial(cx: Context, transport: Transport, peer: NodeId) {
    let mut retry = RETRY;
    while cx
        .host
        .table()
        .node(&peer)
        .is_some_and(|node| is_requesting(node, cx.host.id()))
    {
        match transport.dial_back(peer).await {
            Ok(()) => retry = RETRY,
            Err(error) => tracing::debug!(?peer, %error, "cannot dial back"),
        }
        sleep(retry.next_delay()).await;
    }
}

fn is_requesting(node: &NodeEntry, local_id: NodeId) -> bool {
    let requests = node.record.extensions.get(&Extension::RELAY);
    requests.is_some_and(|bytes| bytes.as_chunks().0.contains(&prefix(local_id)))
        && is_live(node)
        && node.record.id != local_id
}

fn prefix(id: NodeId) -> Prefix {
    [id.0[0], id.0[1]]
}
