use crate::eligible::Capacity;
use crate::node::vital;
use crate::rng::Rng;
use crate::{Claimed, ExclusionReason, Headroom, NodeFilter, PlacementView, Query, RankBy, Tier};
use peermon_model::{Instant, NodeEntry, Snapshot, units};
use std::time::Duration;

/// Number of threads assumed for the new job under [`RankBy::Both`].
///
/// This makes an idle 64-core node rank above an idle 4-core node. A much larger value would mask
/// the existing load on large nodes.
pub const JOB_THREADS: f64 = 4.0;
/// Quantile of the eligible nodes' available memory at which [`RankBy::Both`] caps memory.
///
/// Once a job fits, extra memory does not justify a higher load. Lower values send large jobs to
/// nodes where they barely fit; higher values concentrate jobs on the largest nodes.
pub const MEMORY_CAP_QUANTILE: f64 = 0.6;
/// Replaces [`MEMORY_CAP_QUANTILE`] for parallel jobs.
///
/// It is lower because a parallel job needs less memory per node and runs at the speed of its
/// slowest node.
pub const PARALLEL_MEMORY_CAP_QUANTILE: f64 = 0.25;
/// Lower bound on idle CPUs in the tie-break, which needs positive weights.
const IDLE_CPUS_MIN: f64 = 0.25;

/// A node selected by [`rank`].
#[derive(Clone, Debug, PartialEq)]
pub struct RankedNode {
    /// Index into [`Snapshot::nodes`].
    pub index: usize,
    /// Takes precedence over the score.
    pub tier: Tier,
    /// The node's score; higher is better. It is the negated load per core for [`RankBy::Cpu`], and
    /// in bytes otherwise.
    pub score: f64,
    /// Current load per core, adjusted for staleness, claims and health. 0 if unknown.
    pub load_per_core: f64,
    /// Load per core before the adjustments for staleness and health.
    pub reported_load: f64,
    /// Available memory in bytes, minus claims. 0 if unknown.
    pub available: f64,
    /// Load per core used in the score, including stalls and any [`JOB_THREADS`].
    pub scored_load: f64,
    /// Memory used in the score, in bytes. Capped at [`MEMORY_CAP_QUANTILE`] under
    /// [`RankBy::Both`].
    pub scored_memory: f64,
    /// The node's spare capacity.
    pub headroom: Headroom,
    /// Resources claimed on the node.
    pub claimed: Claimed,
    /// Bytes assumed for claims that specify no memory; see [`crate::ASSUMED_MEMORY_RATIO`].
    pub assumed_memory: f64,
    /// Age of the node's metrics.
    pub age: Duration,
    /// One-based rank.
    pub rank: usize,
    /// Size of the node's tie group, including the node itself.
    pub tied: usize,
    /// Number of nodes in higher-ranked groups.
    pub better: usize,
}

impl RankedNode {
    /// Returns the calculation behind the node's rank. Display [`Self::headroom`] for a summary.
    pub fn reasons(&self, query: &Query) -> Vec<String> {
        let mut reasons = vec![self.describe_score(query.by)];

        let has_claims = !self.claimed.is_negligible();
        let staleness = self.load_per_core * self.headroom.health - self.reported_load;
        // Smaller adjustments are lost in rounding.
        if query.by.uses_cpu() && !has_claims && staleness >= 0.005 {
            let reported = self.reported_load;
            let age = self.age.as_secs_f64();
            reasons.push(format!(
                "reported load per core {reported:.2} is {age:.1} s old; adjusted towards the \
                 cluster mean"
            ));
        }

        if has_claims {
            let assumed_memory = match self.assumed_memory {
                bytes if bytes < 1e6 => String::new(),
                bytes => format!(", plus {} assumed for CPU-only claims", units::bytes(bytes)),
            };
            reasons.push(format!(
                "reserved by claims: {}{assumed_memory}",
                self.claimed
            ));
        }

        reasons.push(describe_better(self.better));
        if self.tied > 1 {
            let gb = query.mem_delta / 1e9;
            let deltas = match query.by {
                RankBy::Cpu => format!("{} load per core", query.cpu_delta),
                RankBy::Mem => format!("{gb} GB"),
                RankBy::Both => format!("{} load per core and {gb} GB", query.cpu_delta),
            };
            reasons.push(format!(
                "one of {} tied nodes (within {deltas}), ordered randomly, weighted by spare \
                 capacity",
                self.tied
            ));
        }
        reasons
    }

    fn describe_score(&self, by: RankBy) -> String {
        let mut memory = format!("{} available", units::bytes(self.available));
        if self.scored_memory < self.available {
            memory += &format!(" (scored as {})", units::bytes(self.scored_memory));
        }

        let mut load = format!("load per core {:.2}", self.load_per_core);
        let scored = self.scored_load;
        load += &match (by, self.headroom.speed() < 1.0) {
            (RankBy::Both, true) => {
                format!(" ({scored:.2} with stalls and {JOB_THREADS} more threads)")
            }
            (RankBy::Both, false) => format!(" ({scored:.2} with {JOB_THREADS} more threads)"),
            (_, true) => format!(" ({scored:.2} with stalls)"),
            (_, false) => String::new(),
        };

        match by {
            RankBy::Cpu => load,
            RankBy::Mem => memory,
            RankBy::Both => format!(
                "score = memory / (1 + load) = {}: {memory}, {load}",
                units::bytes(self.score)
            ),
        }
    }
}

/// Describes how many nodes rank higher.
pub(crate) fn describe_better(n: usize) -> String {
    match n {
        0 => "no eligible node is better".to_string(),
        1 => "1 eligible node is better".to_string(),
        n => format!("{n} eligible nodes are better"),
    }
}

/// The result of [`rank`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ranking {
    /// The selected nodes, best first.
    pub best: Vec<RankedNode>,
    /// The snapshot index of every other node, with the reason it was not selected. Eligible nodes
    /// come first, by rank, followed by the rest in snapshot order.
    pub excluded: Vec<(usize, ExclusionReason)>,
}

struct Candidate {
    index: usize,
    capacity: Capacity,
    inputs: ScoreInputs,
    score: f64,
    group: Option<usize>,
    /// Random sort key within the tie group.
    tie_break: f64,
}

/// The values from which a score is computed.
#[derive(Clone, Copy)]
struct ScoreInputs {
    load_per_core: f64,
    available: f64,
    tier: Tier,
}

impl ScoreInputs {
    fn new(node: &NodeEntry, capacity: &Capacity, by: RankBy, memory_cap: f64) -> ScoreInputs {
        let headroom = &capacity.headroom;
        let (job_load, available) = match by {
            RankBy::Both => (
                JOB_THREADS / headroom.cpus,
                capacity.available.min(memory_cap),
            ),
            RankBy::Cpu | RankBy::Mem => (0.0, capacity.available * (1.0 - headroom.memory_stall)),
        };

        // Express stalls as the extra load that would lower the score by the same factor.
        let load = capacity.load_per_core + job_load;
        let stall_load = (1.0 + load) * (1.0 / headroom.speed() - 1.0);
        ScoreInputs {
            load_per_core: load + stall_load,
            available,
            tier: Tier::new(node, by == RankBy::Both && headroom.is_busy()),
        }
    }
}

/// Ranks the nodes in `snapshot` at time `now`, ignoring claims.
///
/// The result is deterministic; `seed` controls how ties are broken.
pub fn rank(snapshot: &Snapshot, query: &Query, now: Instant, seed: u64) -> Ranking {
    PlacementView::new(snapshot, now).rank(query, &NodeFilter::default(), seed)
}

impl PlacementView<'_> {
    /// Like [`rank`], but applies this view's claims and only selects nodes that match `filter`.
    pub fn rank(&self, query: &Query, filter: &NodeFilter, seed: u64) -> Ranking {
        let mut excluded = Vec::new();
        let mut candidates = Vec::new();
        let memory_cap = if query.by == RankBy::Both {
            self.memory_cap(query.parallel_job)
        } else {
            f64::INFINITY
        };

        for (index, node) in self.snapshot.nodes.iter().enumerate() {
            let checked = self.capacity(node, query.by);
            match checked.and_then(|capacity| {
                self.check(filter, node)
                    .map(|()| capacity)
                    .map_err(ExclusionReason::Unmet)
            }) {
                Ok(capacity) => {
                    let inputs = ScoreInputs::new(node, &capacity, query.by, memory_cap);
                    candidates.push(Candidate {
                        index,
                        capacity,
                        inputs,
                        score: score(query.by, inputs),
                        group: None,
                        tie_break: 0.0,
                    });
                }
                Err(reason) => excluded.push((index, reason)),
            }
        }

        build_ranking(self.snapshot, candidates, excluded, query, seed)
    }

    /// Returns the available memory, in bytes, above which scores stop improving.
    ///
    /// It uses reported values, so that a claim on one node does not change other nodes' scores.
    fn memory_cap(&self, parallel_job: bool) -> f64 {
        let quantile = if parallel_job {
            PARALLEL_MEMORY_CAP_QUANTILE
        } else {
            MEMORY_CAP_QUANTILE
        };
        let eligible = self
            .snapshot
            .nodes
            .iter()
            .filter(|n| self.check_eligible(n).is_ok());
        let mut reported: Vec<f64> = eligible.filter_map(|n| vital(n, "mem.available")).collect();
        if reported.is_empty() {
            return f64::INFINITY;
        }

        let index = ((reported.len() as f64 * quantile) as usize).min(reported.len() - 1);
        *reported.select_nth_unstable_by(index, f64::total_cmp).1
    }
}

/// Sorts `candidates`, breaks ties and selects the first `query.n`.
fn build_ranking(
    snapshot: &Snapshot,
    mut candidates: Vec<Candidate>,
    mut excluded: Vec<(usize, ExclusionReason)>,
    query: &Query,
    seed: u64,
) -> Ranking {
    let id = |c: &Candidate| snapshot.nodes[c.index].record.id;
    candidates.sort_by(|a, b| {
        a.inputs
            .tier
            .cmp(&b.inputs.tier)
            .then(b.score.total_cmp(&a.score))
            .then(b.inputs.available.total_cmp(&a.inputs.available))
            .then_with(|| id(a).cmp(&id(b)))
    });
    let groups = assign_groups(&mut candidates, query);

    // The sort is stable, so each group stays ordered by score and ID until it is shuffled.
    candidates.sort_by_key(|c| c.group.unwrap_or(usize::MAX));
    let mut rest = &mut candidates[..];
    for size in &groups {
        let (head, tail) = std::mem::take(&mut rest).split_at_mut(*size);
        shuffle_ties(head, query.by, |c| Rng::for_node(seed, &id(c)));
        rest = tail;
    }

    let total = candidates.len();
    let mut best = Vec::with_capacity(query.n.min(total));
    let mut outranked = Vec::new();
    let mut better = 0;
    let sizes = groups
        .iter()
        .flat_map(|size| std::iter::repeat_n(*size, *size))
        .chain(std::iter::repeat(1));
    for (i, (c, tied)) in candidates.iter().zip(sizes).enumerate() {
        if i > 0 && c.group != candidates[i - 1].group {
            better = i;
        }
        if i < query.n {
            let Capacity {
                load_per_core,
                reported_load,
                available,
                age,
                claimed,
                assumed_memory,
                headroom,
            } = c.capacity;
            let ScoreInputs {
                load_per_core: scored_load,
                available: scored_memory,
                ..
            } = c.inputs;
            best.push(RankedNode {
                index: c.index,
                tier: c.inputs.tier,
                score: c.score,
                load_per_core,
                reported_load,
                available,
                scored_load,
                scored_memory,
                headroom,
                claimed,
                assumed_memory,
                age,
                rank: i + 1,
                tied,
                better,
            });
        } else {
            outranked.push((
                c.index,
                ExclusionReason::Outranked {
                    rank: i + 1,
                    total,
                    n: query.n,
                },
            ));
        }
    }

    outranked.append(&mut excluded);
    Ranking {
        best,
        excluded: outranked,
    }
}

/// Shuffles a tie group, weighting each node by its fraction of the group's idle CPUs or memory
/// (the smaller of the two for [`RankBy::Both`]). A burst of jobs then fills nodes in proportion to
/// their size.
fn shuffle_ties(tied: &mut [Candidate], by: RankBy, rng_for: impl Fn(&Candidate) -> Rng) {
    let idle = |c: &Candidate| {
        (c.capacity.headroom.cpus * (1.0 - c.capacity.load_per_core)).max(IDLE_CPUS_MIN)
    };
    let memory = |c: &Candidate| c.capacity.available.max(1.0);
    let total_idle: f64 = tied.iter().map(idle).sum();
    let total_memory: f64 = tied.iter().map(memory).sum();

    for c in &mut *tied {
        let idle = idle(c) / total_idle;
        let memory = memory(c) / total_memory;
        let weight = match by {
            RankBy::Cpu => idle,
            RankBy::Mem => memory,
            RankBy::Both => idle.min(memory),
        };
        c.tie_break = rng_for(c).weighted_key(weight);
    }
    tied.sort_by(|a, b| a.tie_break.total_cmp(&b.tie_break));
}

fn score(by: RankBy, inputs: ScoreInputs) -> f64 {
    match by {
        // Subtract rather than negate, so that an idle node scores 0.0 and not -0.0.
        RankBy::Cpu => 0.0 - inputs.load_per_core,
        RankBy::Mem => inputs.available,
        RankBy::Both => inputs.available / (1.0 + inputs.load_per_core),
    }
}

/// Assigns tie groups until they cover `query.n` candidates, and returns the group sizes.
///
/// `candidates` must be sorted best first. See the crate documentation for the algorithm.
fn assign_groups(candidates: &mut [Candidate], query: &Query) -> Vec<usize> {
    // `max` also maps NaN to 0.
    let cpu_delta = query.cpu_delta.max(0.0);
    let mem_delta = query.mem_delta.max(0.0);
    let mut sizes = Vec::new();
    let mut grouped = 0;

    for leader in 0..candidates.len() {
        if grouped >= query.n {
            break;
        }
        if candidates[leader].group.is_some() {
            continue;
        }

        let best = candidates[leader].inputs;
        // Stop scanning below the lowest score a member can have, with a margin for rounding.
        let worst = ScoreInputs {
            load_per_core: best.load_per_core + cpu_delta,
            available: (best.available - mem_delta).max(0.0),
            ..best
        };
        let floor = score(query.by, worst);
        let floor = floor - floor.abs() * 1e-9;

        let mut size = 0;
        for c in &mut candidates[leader..] {
            if c.score < floor {
                break;
            }
            let is_tied = c.inputs.tier == best.tier
                && (!query.by.uses_cpu()
                    || (c.inputs.load_per_core - best.load_per_core).abs() <= cpu_delta)
                && (!query.by.uses_memory()
                    || (c.inputs.available - best.available).abs() <= mem_delta);
            if c.group.is_none() && is_tied {
                c.group = Some(sizes.len());
                size += 1;
            }
        }
        sizes.push(size);
        grouped += size;
    }
    sizes
}
