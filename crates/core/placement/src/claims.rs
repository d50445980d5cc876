//! Resources reserved for jobs that do not yet appear in a node's metrics.

use crate::decay;
use peermon_model::{Instant, NodeId, Snapshot};
use std::collections::BTreeMap;
use std::fmt;

/// Resources claimed on one node, after decay.
///
/// They are subtracted from the node's capacity before filtering and ranking. Negative values and
/// NaN are treated as 0.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Claimed {
    /// Number of CPUs, added to the node's load.
    pub cpus: f64,
    /// Memory in bytes.
    pub mem: f64,
    /// Number of GPUs.
    pub gpus: f64,
}

/// The total resources claimed on each node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Claims {
    by_node: BTreeMap<NodeId, Reservation>,
}

/// The combined effect of the claims on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Reservation {
    /// Resources that the claims request explicitly.
    pub(crate) explicit: Claimed,
    /// Claimed CPUs that do not yet appear in `cpu.busy` and `procs.running`.
    pub(crate) pending_cpus: f64,
    /// Claimed GPUs that do not yet appear in `gpu.mem.used`.
    pub(crate) pending_gpus: f64,
    /// CPUs from claims that specify no memory. Their memory use is estimated.
    pub(crate) cpus_without_memory: f64,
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
                pending_gpus: claimed.gpus,
                cpus_without_memory,
            },
        );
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
        total.pending_gpus += non_negative(reservation.pending_gpus);
        total.cpus_without_memory += non_negative(reservation.cpus_without_memory);
    }

    /// Returns `true` if there are no claims.
    pub fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }

    /// Returns the total for `node`, or `None` if it has no claims.
    pub(crate) fn get(&self, node: &NodeId) -> Option<Reservation> {
        self.by_node.get(node).copied()
    }
}

impl Claimed {
    /// Returns `true` if every amount is too small to display.
    pub(crate) fn is_negligible(&self) -> bool {
        self.cpus < 0.005 && self.mem < 1e6 && self.gpus < 0.005
    }
}

impl fmt::Display for Claimed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let format_number = |n: f64| {
            if n.fract() == 0.0 {
                format!("{n:.0}")
            } else {
                format!("{n:.2}")
            }
        };
        let format_count = |n: f64, noun: &str| {
            format!(
                "{} {noun}{}",
                format_number(n),
                if n == 1.0 { "" } else { "s" }
            )
        };

        let parts = [
            (self.cpus >= 0.005, format_count(self.cpus, "CPU")),
            (
                self.mem >= 1e6,
                format!("{} of memory", peermon_model::units::bytes(self.mem)),
            ),
            (self.gpus >= 0.005, format_count(self.gpus, "GPU")),
        ];

        let visible: Vec<_> = parts.into_iter().filter(|p| p.0).map(|p| p.1).collect();
        f.write_str(&visible.join(", "))
    }
}
