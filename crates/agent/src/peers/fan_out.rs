//! Sends one request to a set of nodes.

use futures_util::StreamExt;
use peermon_api::{Call, Error};
use peermon_model::{NodeEntry, NodeId};
use peermon_runtime::{Context, NodeSelector};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Concurrent requests of one search.
const REQUESTS_MAX: usize = 64;
/// Time after which a search returns what it has, within the limit of its route.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(25);

/// The nodes that a search covers.
pub(super) struct FanOut<'a> {
    cx: &'a Context,
    pending: BTreeMap<NodeId, String>,
    /// The reason for each node that has no response, by name.
    unanswered: BTreeMap<String, String>,
}

impl<'a> FanOut<'a> {
    /// Selects a node name, node set or group, or all nodes.
    pub(super) fn new(cx: &'a Context, nodes: Option<&str>) -> Result<Self, Error> {
        let selector = nodes.map_or(Ok(NodeSelector::all()), str::parse)?;
        let table = cx.host.table();
        let mut pending: BTreeMap<_, _> = selector
            .require(&table)?
            .into_iter()
            .map(|node| (node.record.id, node.record.name.to_string()))
            .collect();
        for node in selector.skipped(&table) {
            pending.remove(&node.record.id);
        }

        let mut absent = selector.names(&table);
        for node in &table.nodes {
            absent.remove(node.record.name.as_str());
        }
        let mut unanswered = BTreeMap::new();
        for name in absent {
            unanswered.insert(name, "no such node; see `peermon nodes`".into());
        }
        for zone in &table.zones {
            if zone.partial && !zone.is_local && nodes.is_none() {
                let reason = "the zone is summarised here; repeat the search on one of its nodes";
                unanswered.insert(format!("the rest of zone {}", zone.name), reason.into());
            }
        }
        Ok(FanOut {
            cx,
            pending,
            unanswered,
        })
    }

    /// Leaves out the nodes that have nothing to contribute.
    pub(super) fn retain(&mut self, is_wanted: impl Fn(&NodeEntry) -> bool) {
        let table = self.cx.host.table();
        self.pending
            .retain(|id, _| table.node(id).is_some_and(&is_wanted));
    }

    /// Returns each node's part of a limit.
    pub(super) fn share(&self, total: usize) -> usize {
        total / self.pending.len().max(1)
    }

    /// Passes each response to `handle` with its node's name. Returns why the others have none.
    pub(super) async fn call<R: Call>(
        mut self,
        request: &R,
        mut handle: impl FnMut(String, R::Response),
    ) -> BTreeMap<String, String> {
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let cx = self.cx;
        let peers: Vec<NodeId> = self.pending.keys().copied().collect();
        let mut responses = futures_util::stream::iter(peers)
            .map(|peer| async move { (peer, cx.peer_call(peer, request).await) })
            .buffer_unordered(REQUESTS_MAX);

        while let Ok(Some((peer, response))) = timeout_at(deadline, responses.next()).await {
            let name = self.pending.remove(&peer).unwrap_or_default();
            match response {
                Ok(response) => handle(name, response),
                Err(error) => drop(self.unanswered.insert(name, error.to_string())),
            }
        }
        for name in self.pending.into_values() {
            let reason = "the search timed out; select fewer nodes";
            self.unanswered.insert(name, reason.into());
        }
        self.unanswered
    }
}
