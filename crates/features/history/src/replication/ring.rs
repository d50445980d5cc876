//! Applies the [`Ring`] to the cluster table.

use peermon_model::{Extension, NodeEntry, NodeId, Record, Snapshot, duty};
use peermon_page_log::{Member, Ring};
use peermon_runtime::is_live;
use std::collections::BTreeSet;

/// Returns the ring of the nodes that hold copies.
pub(super) fn of(table: &Snapshot) -> Ring {
    let holds_copies = |node: &&NodeEntry| duty::is_expected(node) && makes_copies(&node.record);
    Ring::new(table.nodes.iter().filter(holds_copies).map(member))
}

/// Returns whether a node gives copies of its log to others, and holds theirs.
pub(crate) fn makes_copies(record: &Record) -> bool {
    !record.listen_only && !record.extensions.contains_key(&Extension::NO_REPLICAS)
}

pub(super) fn member(node: &NodeEntry) -> Member {
    Member {
        id: node.record.id,
        name: node.record.name.to_string(),
        zone: node.record.zone.to_string(),
        stays_on: !node.record.is_ephemeral(),
        is_running: is_live(node),
        is_full: node.record.extensions.contains_key(&Extension::STORE_FULL),
    }
}

/// Returns the live nodes that may hold copies of data about the targets: all of them if a target
/// is not a member.
pub(crate) fn holders(table: &Snapshot, targets: &[String]) -> Vec<NodeId> {
    let names = table.nodes.iter().map(|node| node.record.name.as_str());
    let members = BTreeSet::from_iter(names);
    if !targets.iter().all(|name| members.contains(name.as_str())) {
        return live_nodes(table);
    }
    let ring = of(table);
    let candidates = targets.iter().flat_map(|name| ring.candidates(name));
    Vec::from_iter(BTreeSet::from_iter(candidates.map(|member| member.id)))
}

/// Returns the local node, and then the other live members.
pub(crate) fn live_nodes(table: &Snapshot) -> Vec<NodeId> {
    let live = table
        .nodes
        .iter()
        .filter(|node| is_live(node) && !node.record.listen_only);
    let others = live.map(|node| node.record.id).filter(|id| *id != table.me);
    std::iter::once(table.me).chain(others).collect()
}
