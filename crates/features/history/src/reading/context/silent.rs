//! Remembers the members that gossip shows as running, but whose calls hang, as behind a blocked port.
//!
//! Every query would otherwise wait for them until its timeout, and a rule makes several queries in a row. This is a
//! circuit breaker whose trial request is always in progress, so that a node is used again as soon as it answers.

use super::probes::{Ping, QUICK_PROBE_TIMEOUT};
use parking_lot::Mutex;
use peermon_api::Error;
use peermon_model::{NodeId, Snapshot};
use peermon_runtime::{Context, is_live};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The nodes that are watched at once. Each takes a connection.
const NODES_MAX: usize = 64;
/// Pinging a node stops after this time, so that a daemon without queries sends nothing.
const LIFETIME: Duration = Duration::from_mins(5);

/// The nodes that have failed a query. Clones share the list.
#[derive(Clone, Default)]
pub(crate) struct SilentPeers(Arc<Mutex<BTreeMap<NodeId, Watch>>>);

struct Watch {
    since: Instant,
    /// The error of the last ping, once one has hung.
    error: Option<String>,
}

impl SilentPeers {
    /// Returns the nodes that a query should not wait for, each with its error.
    pub(crate) fn list(&self, cx: &Context, table: &Snapshot) -> BTreeMap<NodeId, String> {
        let mut silent = BTreeMap::new();
        for (id, watch) in self.0.lock().iter() {
            // Ask a node again if it has been down since the pings began, because a restart may have fixed it.
            let has_stayed_up = table.node(id).is_some_and(|node| {
                is_live(node)
                    && node.in_state + (cx.host.now() - table.taken) >= watch.since.elapsed()
            });
            if has_stayed_up && let Some(error) = &watch.error {
                silent.insert(*id, error.clone());
            }
        }
        silent
    }

    /// Pings a `node` that has failed a query, for as long as its calls hang.
    pub(crate) fn watch(&self, cx: &Context, node: NodeId) {
        let mut all = self.0.lock();
        if node == cx.host.id() || all.len() >= NODES_MAX || all.contains_key(&node) {
            return;
        }
        let since = Instant::now();
        all.insert(node, Watch { since, error: None });
        cx.spawn(self.clone().ping(cx.clone(), node, since));
    }

    async fn ping(self, cx: Context, node: NodeId, since: Instant) {
        while since.elapsed() < LIFETIME && cx.host.table().node(&node).is_some_and(is_live) {
            let start = Instant::now();
            match cx.peer_call(node, &Ping {}).await {
                Err(error @ Error::Unavailable(_)) if start.elapsed() >= QUICK_PROBE_TIMEOUT => {
                    tracing::debug!(%node, %error, "queries skip a node until it answers");
                    let error = Some(error.to_string());
                    self.0.lock().insert(node, Watch { since, error });
                }
                // The node answered or failed quickly. Either way, it no longer delays queries.
                _ => break,
            }
        }
        self.0.lock().remove(&node);
    }
}
