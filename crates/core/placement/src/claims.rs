//! Resources reserved for jobs that do not yet appear in a node's metrics.

use crate::reservation::{Claimed, Reservation};
use crate::{GpuRequirement, GpuSummary, decay};
use peermon_model::{Instant, NodeId, Snapshot};
use std::collections::{BTreeMap, BTreeSet};

/// The total resources claimed on each node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Claims {
    by_node: BTreeMap<NodeId, Reservation>,
    gpu_shares: BTreeMap<NodeId, Vec<GpuRequirement>>,
    /// The nodes that take no further shares.
    closed: BTreeSet<NodeId>,
}

impl Claims {
    /// Sums the unexpired claims in `snapshot`, each decayed according to its age at `now`.
    pub fn from_snapshot(snapshot: &Snapshot, now: Instant) -> Claims {
        let mut claims = Claims::default();
        for claim in &snapshot.claims {
            let age = claim.age + (now - snapshot.taken);
            if age < claim.ttl {
                claims.add_reservation(
                    claim.node,
                    decay::remaining(&claim.resources, age, claim.ttl),
                );
            }
        }
        claims
    }

    /// Adds a claim for a job that has not started yet.
    pub fn add(&mut self, node: NodeId, claimed: Claimed) {
        let cpus_without_memory = if claimed.mem > 0.0 { 0.0 } else { claimed.cpus };
        self.add_reservation(
            node,
            Reservation {
                explicit: claimed,
                pending_cpus: claimed.cpus,
                cpus_without_memory,
            },
        );
    }

    /// Adds a share of a GPU for a job that has not started yet.
    pub fn add_gpu_share(&mut self, node: NodeId, share: GpuRequirement) {
        self.gpu_shares.entry(node).or_default().push(share);
    }

    /// Keeps further shares off `node`, so that its shared GPUs become free.
    pub fn close_to_shares(&mut self, node: NodeId) {
        self.closed.insert(node);
    }

    /// Takes the shares from what a node offers.
    pub(crate) fn apply_shares(&self, node: &NodeId, gpus: &mut GpuSummary) {
        gpus.is_reserved = self.closed.contains(node);
        for share in self.gpu_shares.get(node).into_iter().flatten() {
            gpus.take_share(share);
        }
    }

    /// Adds an already decayed claim.
    pub(crate) fn add_reservation(&mut self, node: NodeId, reservation: Reservation) {
        // `max` also maps NaN to 0.
        let non_negative = |n: f64| n.max(0.0);
        let total = self.by_node.entry(node).or_default();
        total.explicit.cpus += non_negative(reservation.explicit.cpus);
        total.explicit.mem += non_negative(reservation.explicit.mem);
        total.explicit.gpus += non_negative(reservation.explicit.gpus);
        total.pending_cpus += non_negative(reservation.pending_cpus);
        total.cpus_without_memory += non_negative(reservation.cpus_without_memory);
    }

    /// Returns `true` if there are no claims.
    pub fn is_empty(&self) -> bool {
        self.by_node.is_empty() && self.gpu_shares.is_empty() && self.closed.is_empty()
    }

    /// Returns the total for `node`, or `None` if it has no claims.
    pub(crate) fn get(&self, node: &NodeId) -> Option<Reservation> {
        self.by_node.get(node).copied()
    }
}
