//! The nodes that may send to a receiver.

use crate::api::AlertReceiver;
use crate::settings;
use peermon_model::{NodeEntry, Snapshot};
use peermon_runtime::{Context, NodeSelector};
use serde::{Deserialize, Serialize};

/// The node that takes a request, and which a loopback address in it means.
#[derive(Debug, Serialize, Deserialize)]
pub struct LocalNode {
    name: String,
    is_ephemeral: bool,
}

impl LocalNode {
    pub(crate) fn of(cx: &Context) -> LocalNode {
        let table = cx.host.table();
        LocalNode {
            name: cx.host.name(),
            is_ephemeral: table
                .node(&table.me)
                .is_some_and(|me| me.record.is_ephemeral()),
        }
    }

    /// Returns `receiver` with this node as its home, if it needs one.
    pub(crate) fn place(&self, receiver: &AlertReceiver) -> AlertReceiver {
        let mut receiver = receiver.clone();
        let is_local = receiver
            .hosts()
            .iter()
            .any(|host| peermon_outbound::is_loopback(host));
        if is_local && receiver.nodes.is_none() {
            receiver.home.get_or_insert_with(|| self.name.clone());
        }
        // An ephemeral node gets only the secrets of settings that name it.
        if self.is_ephemeral && receiver.home.as_ref() == Some(&self.name) {
            receiver.nodes.get_or_insert_with(|| self.name.clone());
        }
        receiver
    }
}

/// Returns the nodes, in any state, among which the senders of a stored receiver are chosen.
pub(crate) fn eligible<'a>(
    cx: &Context,
    name: &str,
    receiver: &AlertReceiver,
    table: &'a Snapshot,
) -> Vec<&'a NodeEntry> {
    let mut nodes = allowed(receiver, table);
    if let Some(readers) = settings::readers(cx, name) {
        nodes.retain(|node| readers.includes(node, table.me));
    }
    nodes
}

/// Returns the nodes that the receiver's `nodes` and `home` allow.
pub(crate) fn allowed<'a>(receiver: &AlertReceiver, table: &'a Snapshot) -> Vec<&'a NodeEntry> {
    let select = |text: &str| {
        let selector = text.parse::<NodeSelector>();
        selector.map_or(Vec::new(), |nodes| {
            nodes.select_through(&receiver.node_ids, table)
        })
    };
    let mut nodes = receiver
        .nodes
        .as_deref()
        .map_or_else(|| table.nodes.iter().collect(), select);
    nodes.retain(|node| !node.record.listen_only);
    if let Some(home) = receiver.home.as_deref().map(select) {
        let is_one_machine = table
            .node(&table.me)
            .is_some_and(|me| me.record.is_on_loopback());
        nodes.retain(|node| {
            (is_one_machine && node.record.is_on_loopback())
                || home.iter().any(|home| home.record.id == node.record.id)
        });
    }
    nodes
}

/// Says that a receiver depends on its home.
pub(crate) fn describe_home(
    name: &str,
    receiver: &AlertReceiver,
    table: &Snapshot,
) -> Option<String> {
    let home = receiver.home.as_ref()?;
    (receiver.imported || allowed(receiver, table).len() < table.nodes.len()).then(|| {
        format!(
            "receiver {name} has no standby: its address ({}) is local to {home}, so only that machine \
             sends to it; to change that, use an address that other nodes reach",
            receiver.hosts().join(", ")
        )
    })
}
