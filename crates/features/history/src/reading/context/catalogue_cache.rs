//! Fetches and caches the catalogues of other nodes.
//!
//! A node sends its [`Catalogue`] on a stream, and ends the stream when the catalogue changes. That invalidates the
//! cached copy, like a callback in AFS (Howard et al., 1988).

use super::probes::{Probes, guarded};
use crate::reading::types::limits::DIRECT_NODES_MAX;
use crate::recording::holdings::{Catalogue, Held, WatchCatalogue};
use futures_util::{FutureExt, StreamExt, future};
use parking_lot::Mutex;
use peermon_api::{Error, Stream};
use peermon_model::memory::Pool;
use peermon_model::{NodeId, Principal, Snapshot};
use peermon_runtime::{Context, Reservation};
use peermon_targets::Holdings;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;

/// A cached catalogue is dropped after this time, so that a node without queries keeps no connections open.
const LIFETIME: Duration = Duration::from_mins(5);

/// The nodes whose catalogues a query has looked up, each with its catalogue. The value is `None` if that node has no
/// catalogue, or if fetching it failed.
pub(crate) type Consulted = BTreeMap<NodeId, Option<Arc<Catalogue>>>;

/// What [`Catalogues::consult`] needs from this node, the asking node of a query, to ask peers for their catalogues.
pub(crate) struct Asker<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) table: &'a Snapshot,
    /// Supplies this node's own catalogue.
    pub(crate) held: &'a Held,
    /// If set, a peer that is slow to send its catalogue is pinged.
    pub(crate) probes: Option<&'a Probes>,
}

/// The catalogues that this node has fetched. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Catalogues(Arc<Mutex<BTreeMap<NodeId, Kept>>>);

struct Kept {
    catalogue: Option<Arc<Catalogue>>,
    /// The stream on which the catalogue arrived. `None` once the peer has ended the stream to signal a change.
    stream: Option<Stream<Option<Arc<Catalogue>>>>,
    /// The version of the peer's gossiped holdings just before the catalogue was requested. If gossip later shows
    /// another version, `is_valid` rejects the cached catalogue. This detects a change even if the connection hangs
    /// and `stream` never ends.
    version: Option<u32>,
    _memory: Reservation,
    _expiry: AbortOnDropHandle<()>,
}

impl Catalogues {
    /// Keeps in `nodes` only those whose catalogues are in this cache.
    pub(crate) fn retain_cached(&self, nodes: &mut BTreeSet<NodeId>) {
        let kept = self.0.lock();
        nodes.retain(|node| kept.contains_key(node));
    }

    /// Returns the catalogues of `nodes`. Those without a valid cached copy are fetched, waiting until `deadline` at
    /// most. `failed` has the nodes that the query could not reach, with their errors: they are not contacted, and
    /// nodes that prove unreachable here are added.
    pub(crate) async fn consult(
        &self,
        asker: &Asker<'_>,
        nodes: BTreeSet<NodeId>,
        deadline: Instant,
        failed: &mut BTreeMap<NodeId, String>,
    ) -> Consulted {
        let mut consulted = Consulted::new();
        let mut requests = Vec::new();
        for node in nodes {
            let version = asker
                .table
                .node(&node)
                .and_then(Holdings::of)
                .map(|holdings| holdings.version);
            if node == asker.table.me {
                consulted.insert(node, asker.held.catalogue().borrow().clone());
            } else if let Some(kept) = self.0.lock().get_mut(&node)
                && kept.is_valid(version)
            {
                consulted.insert(node, kept.catalogue.clone());
            } else if failed.contains_key(&node) {
                consulted.insert(node, None);
            } else {
                requests.push(async move {
                    (
                        node,
                        timeout_at(deadline, self.fetch(asker, node, version)).await,
                    )
                });
            }
        }

        for (node, answer) in future::join_all(requests).await {
            let answer = answer.unwrap_or_else(|_| Err(Error::Unavailable("timed out".into())));
            if answer.is_err() {
                self.0.lock().remove(&node);
            }
            // Add the node to `failed` only if it is unreachable. After any other error, such as too little memory
            // for its catalogue, the node is returned without a catalogue, and `Places::new` plans a survey of it.
            if let Err(error @ Error::Unavailable(_)) = &answer {
                failed.insert(node, error.to_string());
            }
            consulted.insert(node, answer.ok().flatten());
        }
        consulted
    }

    async fn fetch(
        &self,
        asker: &Asker<'_>,
        node: NodeId,
        version: Option<u32>,
    ) -> Result<Option<Arc<Catalogue>>, Error> {
        let opening = asker.cx.peer_subscribe(node, &WatchCatalogue {});
        let mut stream = guarded(asker.probes, asker.cx, node, opening).await?;
        let catalogue = stream.next().await.ok_or_else(|| {
            Error::Unavailable("the connection closed before the response".into())
        })??;
        let mut memory = asker
            .cx
            .memory
            .reservation(Pool::Series, Principal::Peer(node));
        memory.grow(catalogue.as_deref().map_or(0, Catalogue::memory_bytes))?;

        let all = Arc::downgrade(&self.0);
        let expiry = asker.cx.spawn(async move {
            sleep(LIFETIME).await;
            all.upgrade().and_then(|all| all.lock().remove(&node));
        });
        let kept = Kept {
            catalogue: catalogue.clone(),
            stream: Some(stream),
            version,
            _memory: memory,
            _expiry: AbortOnDropHandle::new(expiry),
        };
        let mut all = self.0.lock();
        if all.len() < DIRECT_NODES_MAX || all.contains_key(&node) {
            all.insert(node, kept);
        }
        Ok(catalogue)
    }
}

impl Kept {
    fn is_valid(&mut self, version: Option<u32>) -> bool {
        // Check without waiting whether the peer has ended the stream, which means that its catalogue has changed.
        // `unconstrained` turns off tokio's cooperative scheduling for this poll. Otherwise tokio could report an
        // ended stream as pending to make a busy task yield, and an outdated catalogue would seem valid.
        self.stream.take_if(|stream| {
            tokio::task::unconstrained(stream.next())
                .now_or_never()
                .is_some()
        });
        self.stream.is_some() && self.version == version
    }
}
