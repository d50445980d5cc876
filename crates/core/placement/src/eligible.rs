use crate::node::{memory_total, vital};
use crate::{Claimed, Headroom, PlacementView, RankBy, UnmetRequirement};
use peermon_model::{MemberState, NodeEntry, PeerFault};
use std::fmt;
use std::time::Duration;

/// Maximum ratio of CPU time spent in the kernel during the last 3 minutes.
///
/// A node above it is thrashing or flooded with interrupts, even if its load looks low. The
/// heuristic comes from CoDeeN.
pub const SYSTEM_CPU_MAX: f64 = 0.95;
/// Lower bound on the health score by which a node's capacity is scaled.
const HEALTH_MIN: f64 = 0.05;
/// Memory assumed for a claim that only specifies CPUs, as a ratio of the node's memory per CPU.
/// Similar to Slurm's `DefMemPerCPU`.
///
/// Lower values let concurrent jobs exhaust a node's memory. Higher values concentrate them on
/// nodes with much memory per CPU.
pub const ASSUMED_MEMORY_RATIO: f64 = 0.25;
/// Maximum age of a node's metrics, in multiples of its publishing period.
pub const AGE_MAX_PERIODS: u32 = 10;
/// Lower bound on the period used to compute the maximum age.
const PERIOD_MIN: Duration = Duration::from_millis(100);

/// The reason a node was not selected.
#[derive(Clone, Debug, PartialEq)]
pub enum ExclusionReason {
    /// The node has been absent for so long that it is no longer listed.
    Hidden,
    /// The node runs in listen-only mode.
    ListenOnly,
    /// The node has been in a state other than alive for the given time.
    NotAlive(MemberState, Duration),
    /// No metrics have been received from the node.
    NoMetrics,
    /// The node's metrics are more than [`AGE_MAX_PERIODS`] periods old.
    TooOld {
        /// Age of the metrics.
        age: Duration,
        /// Maximum allowed age.
        limit: Duration,
    },
    /// The node reports a health score of 0, for a fault that most nodes do not have. Contains its
    /// explanation, which may be empty.
    Unhealthy(Box<str>),
    /// The node fails the local node's probes.
    Avoided(PeerFault),
    /// The node is drained. Contains the reason.
    Drained(Box<str>),
    /// A batch scheduler has allocated or drained the node. Contains the reason.
    Scheduler(Box<str>),
    /// The node's recent system CPU ratio exceeds [`SYSTEM_CPU_MAX`].
    SystemCpu(f64),
    /// A metric needed for ranking is missing or invalid.
    MissingMetric(&'static str),
    /// The node does not meet a requirement.
    Unmet(UnmetRequirement),
    /// None of the sort expressions has a value for the node.
    NoSortKey,
    /// The node is eligible, but enough other nodes rank higher.
    Outranked {
        /// One-based rank. Ties are not shuffled beyond the last selected group.
        rank: usize,
        /// Number of eligible nodes.
        total: usize,
        /// Number of nodes requested.
        n: usize,
    },
}

impl fmt::Display for ExclusionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ExclusionReason::Hidden => f.write_str("hidden after a long absence"),
            ExclusionReason::ListenOnly => f.write_str("runs in listen-only mode"),
            ExclusionReason::NotAlive(state, duration) => {
                let description = match state {
                    MemberState::Alive => "alive",
                    MemberState::Suspect => "suspect: missed its last update",
                    MemberState::Down => "down: not responding",
                    MemberState::Stale => "stale: its zone is unreachable",
                    MemberState::Left => "stopped: shut down cleanly",
                    MemberState::Off => "off: shut down, asleep or away",
                };
                write!(f, "{description} (for {:.0} s)", duration.as_secs_f64())
            }
            ExclusionReason::NoMetrics => f.write_str("no metrics received yet"),
            ExclusionReason::TooOld { age, limit } => write!(
                f,
                "metrics are {:.1} s old; the limit is {AGE_MAX_PERIODS} periods ({:.1} s)",
                age.as_secs_f64(),
                limit.as_secs_f64()
            ),
            ExclusionReason::Unhealthy(notice) if notice.is_empty() => {
                f.write_str("unhealthy: reports health 0")
            }
            ExclusionReason::Unhealthy(notice) => write!(f, "unhealthy: {notice}"),
            ExclusionReason::Drained(reason) => write!(f, "drained: {reason}"),
            ExclusionReason::Scheduler(reason) => write!(f, "reserved by {reason}"),
            ExclusionReason::Avoided(fault) => write!(f, "avoided by this node: {fault}"),
            ExclusionReason::SystemCpu(ratio) => write!(
                f,
                "system CPU usage reached {:.1} % in the last 3 minutes; the limit is {:.0} %",
                ratio * 100.0,
                SYSTEM_CPU_MAX * 100.0
            ),
            ExclusionReason::MissingMetric(name) => write!(f, "no valid value for {name}"),
            ExclusionReason::Unmet(unmet) => unmet.fmt(f),
            ExclusionReason::NoSortKey => f.write_str("no value for any sort expression"),
            ExclusionReason::Outranked { rank, total, n } => write!(
                f,
                "eligible, but ranked {rank} of {total} with {n} requested"
            ),
        }
    }
}

/// The load and spare resources of an eligible node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    /// Load per core, adjusted for staleness, claims and health.
    pub(crate) load_per_core: f64,
    /// Load per core before the adjustments for staleness and health.
    pub(crate) reported_load: f64,
    /// Available memory in bytes, minus claimed and assumed memory.
    pub(crate) available: f64,
    pub(crate) age: Duration,
    pub(crate) claimed: Claimed,
    /// Bytes assumed for claims that specify no memory.
    pub(crate) assumed_memory: f64,
    pub(crate) headroom: Headroom,
}

impl PlacementView<'_> {
    /// Checks that `node` can accept jobs and returns the age of its metrics.
    pub(crate) fn check_eligible(&self, node: &NodeEntry) -> Result<Duration, ExclusionReason> {
        let record = &*node.record;
        if node.hidden {
            return Err(ExclusionReason::Hidden);
        }
        if record.listen_only {
            return Err(ExclusionReason::ListenOnly);
        }
        if node.state != MemberState::Alive {
            return Err(ExclusionReason::NotAlive(
                node.state,
                node.in_state + (self.now - self.snapshot.taken),
            ));
        }

        if let Some(reason) = record.extensions.get(&peermon_model::Extension::DRAINED) {
            return Err(ExclusionReason::Drained(
                String::from_utf8_lossy(reason).into(),
            ));
        }
        if let Some(reason) = record.extensions.get(&peermon_model::Extension::SCHEDULER) {
            return Err(ExclusionReason::Scheduler(
                String::from_utf8_lossy(reason).into(),
            ));
        }

        let age = self.age(node).ok_or(ExclusionReason::NoMetrics)?;
        let limit = node.period.max(PERIOD_MIN).saturating_mul(AGE_MAX_PERIODS);
        if age > limit {
            return Err(ExclusionReason::TooOld { age, limit });
        }

        if let Some(fault) = self.shared_faults.own_fault(node) {
            return Err(ExclusionReason::Unhealthy(fault.into()));
        }
        if let Some(fault) = node.avoided {
            return Err(ExclusionReason::Avoided(fault));
        }
        if let Some(ratio) = vital(node, "cpu.system.max3m").filter(|s| *s > SYSTEM_CPU_MAX) {
            return Err(ExclusionReason::SystemCpu(ratio));
        }

        Ok(age)
    }

    /// Returns the capacity of an eligible node. Metrics that `by` does not use default to 0.
    pub(crate) fn capacity(
        &self,
        node: &NodeEntry,
        by: RankBy,
    ) -> Result<Capacity, ExclusionReason> {
        let age = self.check_eligible(node)?;

        let headroom = self.headroom(node);
        if by.uses_cpu() && headroom.load.is_none() {
            return Err(ExclusionReason::MissingMetric("load.1"));
        }
        if by.uses_memory() && headroom.available.is_none() {
            return Err(ExclusionReason::MissingMetric("mem.available"));
        }

        let cores = headroom.cpus;
        let reservation = self.reservation(node);
        let claimed_ratio = (reservation.cpus_without_memory / cores).min(1.0);
        let assumed_memory = claimed_ratio * memory_total(node) * ASSUMED_MEMORY_RATIO;

        // Treat a degraded or recovering node as a proportionally smaller one.
        let health = headroom.health.clamp(HEALTH_MIN, 1.0);
        let load = headroom
            .load
            .map_or(0.0, |load| self.estimate_load(load, cores, age));
        Ok(Capacity {
            load_per_core: load / (cores * health),
            reported_load: headroom.load.unwrap_or(0.0) / cores,
            available: (headroom.available.unwrap_or(0.0) * health - assumed_memory).max(0.0),
            age,
            claimed: reservation.explicit,
            assumed_memory,
            headroom,
        })
    }
}
