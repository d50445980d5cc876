//! The gossip policy that follows from the state of a cluster.

use peermon_model::{Incarnation, Labels, Members, NodeId};
use peermon_trust::ClusterKey;
use std::collections::BTreeMap;
use std::time::Duration;

/// Who may take part in gossip.
#[derive(Clone, Debug)]
pub struct Policy {
    /// The cluster ID. If it changes, the node leaves its previous cluster.
    pub cluster: NodeId,
    /// The gossip key.
    pub key: ClusterKey,
    /// How long earlier keys remain valid.
    pub overlap: Duration,
    /// The roster, and the members that joined with an invitation.
    pub members: std::sync::Arc<Members>,
    /// The labels that members have from their invitations.
    pub labels: BTreeMap<NodeId, Labels>,
    /// The highest refused incarnation of each forgotten node, or `u32::MAX` for a revoked node.
    pub blocked: BTreeMap<NodeId, Incarnation>,
}

impl Policy {
    /// Returns whether `node` has been revoked.
    pub fn is_revoked(&self, node: NodeId) -> bool {
        self.blocked.get(&node) == Some(&Incarnation(u32::MAX))
    }
}
