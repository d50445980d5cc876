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
/// Dead nodes whose copy one node takes over. It bounds the work when much of a cluster is off.
const DEAD_SOURCES_MAX: usize = 16;

/// Returns the live nodes that the local node should copy.
pub(crate) fn sources(table: &Snapshot) -> Vec<&NodeEntry> {
    let live = predecessors(table).filter(|node| is_live(node));
    live.take(REPLICAS).collect()
}

/// Returns the dead nodes whose copy the local node should hold, except for those whose name a live
/// node has taken.
pub(crate) fn dead_sources(table: &Snapshot) -> Vec<&NodeEntry> {
    let mut live = 0;
    let near = predecessors(table).take_while(|node| {
        live += usize::from(is_live(node));
        live < REPLICAS
    });
    let dead =
        near.filter(|node| !node.awaited && !has_live_node(table, node.record.name.as_str()));
    dead.take(DEAD_SOURCES_MAX).collect()
}

/// Returns whether a live member has this name.
pub(crate) fn has_live_node(table: &Snapshot, name: &str) -> bool {
    let mut nodes = table.nodes.iter();
    nodes.any(|node| is_live(node) && node.record.name.as_str() == name)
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

/// Returns the other nodes, going backwards from the local one.
fn predecessors(table: &Snapshot) -> impl Iterator<Item = &NodeEntry> {
    let mut ring = order(table);
    match ring.iter().position(|node| node.record.id == table.me) {
        Some(position) => ring.rotate_left(position),
        None => ring.clear(),
    }
    ring.into_iter().skip(1).rev()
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
