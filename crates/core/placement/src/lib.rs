//! Ranks the nodes in a [`Snapshot`] for job placement and explains the result.
//!
//! The default score is `available memory / (1 + load per core)`; [`RankBy`] can select either term
//! alone. Three adjustments to the default score stop jobs from piling up on the largest nodes (see
//! `docs/internals/placement-figures.md`):
//!
//! - The load includes the new job ([`JOB_THREADS`]).
//! - Memory is capped at a cluster-wide quantile ([`MEMORY_CAP_QUANTILE`]).
//! - Busy nodes ([`Headroom::is_busy`]) rank after those that are not.
//!
//! Every ranking sorts by [`Tier`] first, so a node with a [`drawback`] is used after the free ones.
//!
//! The load is not the load average: [`Headroom`] derives it from current CPU usage, and stalls on
//! memory, I/O or the hypervisor increase it.
//!
//! [`PlacementView`] corrects the reported metrics for staleness and for resources reserved by
//! [`Claims`] or granted to jobs ([`GrantSummary`]). Every node that is not selected gets an [`ExclusionReason`].
//!
//! This crate is stateless and does no I/O. The caller supplies the time and the random seed.
//!
//! # Ties
//!
//! Nodes with nearly equal metrics form a tie group. Each group is shuffled, weighted by spare
//! capacity, so that concurrent callers with different seeds pick different nodes.
//!
//! Because "nearly equal" is not transitive, groups are built greedily. The ungrouped node with the
//! highest score (then most memory, then lowest ID) becomes a leader, and every ungrouped node
//! within [`Query::cpu_delta`] and [`Query::mem_delta`] of it joins its group. The groups therefore
//! do not depend on the order of the input.
//!
//! # Examples
//!
//! ```
//! use peermon_model::{Instant, NodeId, Snapshot};
//! use peermon_placement::{Query, rank};
//!
//! let empty = Snapshot::empty(NodeId([0; 32]));
//! assert!(rank(&empty, &Query::default(), Instant::ZERO, 7).best.is_empty());
//! ```

pub mod bidding;
mod claims;
mod decay;
mod eligible;
mod faults;
mod gpus;
mod grants;
pub mod group;
mod headroom;
mod node;
mod order;
mod rank;
mod requirements;
mod reservation;
mod rng;
#[cfg(test)]
mod tests;
mod tier;
mod view;

pub use claims::Claims;
pub use eligible::{AGE_MAX_PERIODS, ASSUMED_MEMORY_RATIO, ExclusionReason, SYSTEM_CPU_MAX};
pub use faults::SharedFaults;
pub use gpus::{GpuOffer, GpuRequirement, GpuSharing, GpuSummary};
pub use grants::{Ending, GrantSummary, GrantTotals, Machine, UserGrants};
pub use headroom::Headroom;
pub use order::{Order, OrderedNode, OrderedNodes};
pub use rank::{
    JOB_THREADS, MEMORY_CAP_QUANTILE, PARALLEL_MEMORY_CAP_QUANTILE, RankedNode, Ranking, rank,
};
pub use requirements::{
    Label, NodeFilter, ParseLabelError, Requirements, UnmetRequirement, cpu_tolerance,
};
pub use reservation::Claimed;
pub use tier::{Tier, drawback};
pub use view::{JOB_SECONDS, PlacementView};

#[cfg(doc)]
use peermon_model::Snapshot;

/// The resource used to rank nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RankBy {
    /// Lowest load per core first.
    Cpu,
    /// Most available memory first.
    Mem,
    /// Highest `available memory / (1 + load per core)` first.
    #[default]
    Both,
}

impl RankBy {
    pub(crate) fn uses_cpu(self) -> bool {
        self != RankBy::Mem
    }

    pub(crate) fn uses_memory(self) -> bool {
        self != RankBy::Cpu
    }
}

/// Parameters of a ranking.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Query {
    /// Maximum number of nodes to select.
    pub n: usize,
    /// The resource to rank by.
    pub by: RankBy,
    /// Largest difference in load per core that is treated as a tie. Defaults to 0.25.
    ///
    /// Larger values spread jobs more widely but may select busier nodes. Negative values and NaN
    /// are treated as 0.
    pub cpu_delta: f64,
    /// Like `cpu_delta`, for available memory in bytes. Defaults to 1 GB.
    pub mem_delta: f64,
    /// Whether a single job will span all selected nodes. This gives load more weight; see
    /// [`PARALLEL_MEMORY_CAP_QUANTILE`].
    pub parallel_job: bool,
}

impl Default for Query {
    fn default() -> Self {
        Query {
            n: 1,
            by: RankBy::Both,
            cpu_delta: 0.25,
            mem_delta: 1e9,
            parallel_job: false,
        }
    }
}
