//! The effect of claims on one node.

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

/// The combined effect of the claims on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Reservation {
    /// Resources that the claims request explicitly.
    pub(crate) explicit: Claimed,
    /// Claimed CPUs that do not yet appear in `cpu.busy` and `procs.running`.
    pub(crate) pending_cpus: f64,
    /// CPUs from claims that specify no memory. Their memory use is estimated.
    pub(crate) cpus_without_memory: f64,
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
