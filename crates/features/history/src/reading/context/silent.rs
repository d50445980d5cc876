//! Remembers the members that gossip shows as running, but whose calls hang, as behind a blocked port.
//!
//! Without this list, every query would wait for such a member until a timeout, and a rule makes several queries in a
//! row. Queries skip a listed member, while a background task pings it continuously. The member is removed from the
//! list as soon as it answers a ping.

use super::probes::{Ping, QUICK_PROBE_TIMEOUT};
use parking_lot::Mutex;
use peermon_api::Error;
use peermon_model::{NodeId, Snapshot};
use peermon_runtime::{Context, is_live};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The most nodes that [`SilentPeers`] pings at once. Each takes a connection.
const NODES_MAX: usize = 64;
/// Pinging a node stops after this time, so that a daemon without queries sends nothing.
const LIFETIME: Duration = Duration::from_mins(5);

/// The nodes that failed to answer a query, and that are being pinged to see whether their calls hang. Clones share
/// the list.
#[derive(Clone, Default)]
pub(crate) struct SilentPeers(Arc<Mutex<BTreeMap<NodeId, Watch>>>);

struct Watch {
    since: Instant,
    /// The error of the latest ping that hung. While this is `None`, no ping has hung, and queries still use the
    /// node.
    error: Option<String>,
}

impl SilentPeers {
    /// Returns the silent peers: the members that `table` shows as running, but whose latest ping hung. Each comes
    /// with the error of that ping. Queries skip these members.
    pub(crate) fn list(&self, cx: &Context, table: &Snapshot) -> BTreeMap<NodeId, String> {
        let mut silent = BTreeMap::new();
        for (id, watch) in self.0.lock().iter() {
            // Report a node as silent only if it has been up ever since the pings began (`watch.since`). If it was
            // down in between, a restart may have fixed it, so queries should try it.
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

    /// Starts a background task that pings `node`, which has failed to answer a query. The task ends when a ping does
    /// not hang, when the node is no longer live, or after [`LIFETIME`].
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
