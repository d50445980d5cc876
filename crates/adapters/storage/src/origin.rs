//! Where stored data came from.
//!
//! The origin of data from another node is `NAME/ID`: the node that the data describes, and the ID
//! of the node that sent it. Names can be reused, so quotas and revocations follow the ID.

use peermon_model::NodeId;

/// The origin of what this node recorded itself.
pub const LOCAL: &str = "";

/// Returns the origin of a replica of the node `name`. For this node's own samples, as restored
/// from a replica, `name` is [`LOCAL`].
pub fn received(name: &str, author: NodeId) -> String {
    format!("{name}/{author}")
}

/// Returns the name in an origin, which is [`LOCAL`] for this node.
pub fn name(origin: &str) -> &str {
    origin.split_once('/').map_or(origin, |(name, _)| name)
}

/// Returns the node that sent the data, or `None` if this node recorded it.
pub fn author(origin: &str) -> Option<NodeId> {
    origin.split_once('/')?.1.parse().ok()
}
