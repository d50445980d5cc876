//! Decides which nodes hold each node's replicas.
//!
//! All nodes order the members by one rendezvous hash, and each copies the two live nodes before
//! it. This spreads the work evenly, and needs one sort instead of one per member.

use peermon_model::{Extension, NodeEntry, NodeId, Snapshot, rendezvous};
use peermon_runtime::is_live;
use std::collections::BTreeSet;

/// The number of copies.
const REPLICAS: usize = 2;
/// Successors to search for a copy, which allows for nodes that have joined since it was made.
const SEARCH_WIDTH: usize = 8;

/// Returns the nodes that the local node should copy.
pub(crate) fn sources(table: &Snapshot) -> Vec<&NodeEntry> {
    let mut ring = order(table);
    let Some(position) = ring.iter().position(|node| node.record.id == table.me) else {
        return Vec::new();
    };
    ring.rotate_left(position);
    ring.into_iter()
        .skip(1)
        .rev()
        .filter(|node| is_live(node))
        .take(REPLICAS)
        .collect()
}

/// Returns the live nodes that may hold data about the targets: all of them if a target is not a
/// member.
pub(crate) fn holders(table: &Snapshot, targets: &[String]) -> Vec<NodeId> {
    let members: BTreeSet<_> = table
        .nodes
        .iter()
        .map(|node| node.record.name.as_str())
        .collect();
    let targets: BTreeSet<_> = targets.iter().map(String::as_str).collect();
    if !targets.is_subset(&members) {
        return live_nodes(table);
    }

    let ring = order(table);
    let mut holders = BTreeSet::new();
    for (position, node) in ring.iter().enumerate() {
        if targets.contains(node.record.name.as_str()) {
            let successors = ring[position + 1..].iter().chain(&ring[..position]);
            let live = successors.filter(|node| is_live(node)).take(SEARCH_WIDTH);
            holders.extend(live.map(|node| node.record.id));
        }
    }
    holders.into_iter().collect()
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

fn order(table: &Snapshot) -> Vec<&NodeEntry> {
    let records = table.nodes.iter().map(|node| &node.record);
    let ids = records
        .filter(|record| {
            !record.listen_only && !record.extensions.contains_key(&Extension::NO_REPLICAS)
        })
        .map(|record| record.id);
    let ranked = rendezvous::rank("history", ids);
    let mut ring: Vec<_> = ranked.iter().filter_map(|id| table.node(id)).collect();
    // Keep most of the traffic within zones.
    ring.sort_by(|a, b| a.record.zone.cmp(&b.record.zone));
    ring
}
