use crate::NodeId;
use std::time::Duration;

/// The resources that a job needs on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Resources {
    /// Number of CPUs.
    pub cpus: f64,
    /// Bytes of memory.
    pub mem: f64,
    /// Number of GPUs.
    pub gpus: f64,
}

impl Resources {
    /// Returns `true` if no resources are requested.
    pub fn is_empty(&self) -> bool {
        self.cpus <= 0.0 && self.mem <= 0.0 && self.gpus <= 0.0
    }
}

/// A short-lived reservation for a job whose load may not yet show in the node's vitals.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimEntry {
    /// The node that made the claim. `None` if it is not in the table, because it is listen-only or
    /// its zone does not export it.
    pub by: Option<NodeId>,
    /// A short id of the claiming node. It is the same on all nodes, even where `by` is `None`.
    pub claimant: u32,
    /// Distinguishes the claims of one claimant.
    pub number: u16,
    /// The node on which resources are reserved.
    pub node: NodeId,
    /// The reserved resources.
    pub resources: Resources,
    /// Time from the creation or last renewal of the claim to the snapshot.
    pub age: Duration,
    /// Lifetime, measured from the creation or last renewal.
    pub ttl: Duration,
}
