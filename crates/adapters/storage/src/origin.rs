//! Where stored data came from.
//!
//! The origin of data from another node is `NAME/ID`: the node that the data describes, and the ID
//! of the node that sent it. Names can be reused, so quotas and revocations follow the ID.
//!
//! When the copy of a dead node is passed on, the IDs of the nodes that passed it on follow.

use peermon_model::NodeId;
use std::collections::BTreeSet;

/// The origin of what this node recorded itself.
pub const LOCAL: &str = "";

/// Returns the origin of a replica of the node `name`. For this node's own samples, as restored
/// from a replica, `name` is [`LOCAL`].
pub fn received(name: &str, author: NodeId) -> String {
    format!("{name}/{author}")
}

/// Returns the origin of a replica that `relays` have passed on. The last of them sent it here.
pub fn relayed(name: &str, author: NodeId, relays: &[NodeId]) -> String {
    let origin = received(name, author);
    relays
        .iter()
        .fold(origin, |origin, id| format!("{origin}/{id}"))
}

/// Returns the name in an origin, which is [`LOCAL`] for this node.
pub fn name(origin: &str) -> &str {
    origin.split_once('/').map_or(origin, |(name, _)| name)
}

/// Returns the node that first sent the data, or `None` if this node recorded it.
pub fn author(origin: &str) -> Option<NodeId> {
    suppliers(origin).next()
}

/// Returns the author, and then the nodes that passed the data on.
pub fn suppliers(origin: &str) -> impl Iterator<Item = NodeId> {
    origin.split('/').skip(1).filter_map(|id| id.parse().ok())
}

/// Returns whether the data came from another node than its author.
pub fn is_relayed(origin: &str) -> bool {
    suppliers(origin).nth(1).is_some()
}

/// Returns whether one of `nodes` is the author of the data or has passed it on.
pub fn is_from(origin: &str, nodes: &BTreeSet<NodeId>) -> bool {
    suppliers(origin).any(|id| nodes.contains(&id))
}
