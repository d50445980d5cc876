//! The nodes that may send to a receiver.

use crate::api::{AlertReceiver, ReceiverKind};
use crate::configuration::settings;
use peermon_api::Error;
use peermon_model::{NodeEntry, Snapshot};
use peermon_runtime::secrets::has_secrets;
use peermon_runtime::{Context, allowed_nodes};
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
        // Selecting an ephemeral node is what lets it read the secrets.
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
    let nodes = receiver.nodes.as_deref();
    allowed_nodes(nodes, receiver.home.as_deref(), &receiver.node_ids, table)
}

/// Refuses a new receiver whose secrets only one of several members could read, because nobody could
/// then report that member's failure. A heartbeat reports it by stopping.
pub(crate) fn require_standby(
    cx: &Context,
    name: &str,
    receiver: &AlertReceiver,
) -> Result<(), Error> {
    let key = format!("{}{name}", settings::RECEIVERS);
    let is_open_to_others = receiver.nodes.is_none()
        && receiver.kind != ReceiverKind::Heartbeat
        && allowed(receiver, &cx.host.table()).len() > 1;
    if !is_open_to_others || !has_secrets(&key, serde_json::json!(receiver)) {
        return Ok(());
    }
    // `status` already warns about this one, and an import that runs every day must go on working.
    let stored = settings::receivers(cx).remove(name);
    if settings::readers(cx, name).is_some() && stored.is_some_and(|one| one.nodes.is_none()) {
        return Ok(());
    }

    match cx.settings.only_reader() {
        None => Ok(()),
        Some(node) => Err(Error::BadRequest(format!(
            "only {node} could send to the receiver {name}, because ephemeral nodes get no secrets by \
             default, so a failure of {node} would page nobody; add --nodes @all to share its secrets \
             with all members, or --nodes {node} to accept that"
        ))),
    }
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
