//! The placement policies under comparison.

use super::job::Job;
use super::machine::Machine;
use super::original::{self, Reports};
use super::publisher::{Publisher, id, snapshot_at};
use crate::Rng;
use peermon_model::{ClaimEntry, Instant, Resources, Snapshot};
use peermon_placement::{Claimed, Claims, PlacementView, Query, RankBy, Requirements, bidding};
use std::time::Duration;

/// The function by which a claim's weight decreases over time.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Decay {
    /// The rules that the daemon uses.
    Daemon,
    /// Full weight until the claim expires.
    Step,
    /// Linear decay over the claim's lifetime.
    Linear,
    /// Exponential decay with the given time constant in seconds.
    Exponential(f64),
    /// Full weight until the target publishes a row this many seconds after the claim, then zero.
    UntilReported(f64),
    /// Like `UntilReported`, but decaying linearly over those seconds.
    Fading(f64),
}

/// Lifetime of a claim in seconds.
pub const CLAIM_SECONDS: f64 = 60.0;

impl Decay {
    /// Returns the weight of a claim, from 0 to 1. `row_lag` is the time from the claim to the
    /// target's latest row, in seconds.
    fn weight(self, age: f64, row_lag: f64) -> f64 {
        if age >= CLAIM_SECONDS {
            return 0.0;
        }
        match self {
            Decay::Daemon | Decay::Step => 1.0,
            Decay::Linear => 1.0 - age / CLAIM_SECONDS,
            Decay::Exponential(seconds) => (-age / seconds).exp(),
            Decay::UntilReported(seconds) => f64::from(u8::from(row_lag < seconds)),
            Decay::Fading(seconds) => (1.0 - row_lag.max(0.0) / seconds).max(0.0),
        }
    }
}

/// A strategy for selecting machines.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Policy {
    /// Selects uniformly at random.
    Random,
    /// Ranks by old load averages and free memory, as the original PeerMon does.
    Original,
    /// Uses the daemon's ranking on the submitting machine's snapshot.
    Ranked {
        /// The resource to rank by.
        by: RankBy,
        /// The decay function for claims, or `None` to disable claims.
        claims: Option<Decay>,
        /// Whether jobs declare their needs, as with `--cpus` and `--mem`. Machines that do not
        /// meet them are used only as a last resort.
        declares_needs: bool,
        /// Whether concurrent placements coordinate through [`peermon_placement::bidding`].
        bids: bool,
    },
    /// Has perfect knowledge of the job and of every machine's current state.
    Oracle,
}

impl Policy {
    /// Returns a policy that only ranks, without claims, declared needs or bids.
    pub const fn by(by: RankBy) -> Policy {
        Policy::Ranked {
            by,
            claims: None,
            declares_needs: false,
            bids: false,
        }
    }
}

/// A simulated claim. All times are in seconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    pub(crate) at: f64,
    pub(crate) ttl: f64,
    pub(crate) cancelled_at: f64,
    pub(crate) number: u16,
    pub(crate) from: usize,
    pub(crate) target: usize,
    pub(crate) resources: Resources,
}

impl Claim {
    /// Returns `true` if the claim is in `observer`'s table at `now`.
    fn is_visible(&self, now: f64, observer: usize, delay: f64) -> bool {
        let delay = if self.from == observer { 0.0 } else { delay };
        self.at + delay <= now && now < (self.cancelled_at + delay).min(self.at + self.ttl)
    }
}

/// The simulation state available to a policy.
pub(crate) struct View<'a> {
    pub(crate) now: f64,
    pub(crate) machines: &'a [Machine],
    pub(crate) publishers: &'a [Publisher],
    pub(crate) reports: &'a [Reports],
    pub(crate) claims: &'a [Claim],
    /// Maximum propagation delay of a row, in seconds.
    pub(crate) row_delay: f64,
    pub(crate) claim_delay: f64,
}

impl Policy {
    /// Selects one machine for each process of `job`. `bid` holds the claim numbers of its bid.
    pub(crate) fn choose(self, view: &View<'_>, bid: &[u16], job: &Job) -> Vec<usize> {
        let n = view.machines.len();
        let width = job.width();
        match self {
            Policy::Random => fill_randomly(Vec::new(), n, width, job.seed),
            Policy::Original => original::choose(view.now, view.machines, view.reports, job),
            Policy::Oracle => {
                let mut costs: Vec<_> = view
                    .machines
                    .iter()
                    .map(|m| m.cost(job))
                    .zip(0..n)
                    .collect();
                let total = |c: &((f64, f64), usize)| c.0.0 + UTILISATION_WEIGHT * c.0.1;
                costs.sort_by(|a, b| total(a).total_cmp(&total(b)));
                costs.into_iter().take(width).map(|c| c.1).collect()
            }
            Policy::Ranked {
                by,
                claims,
                declares_needs,
                ..
            } => {
                let mut snapshot = snapshot_at(view.publishers, job.from, view.now, view.row_delay);
                if claims == Some(Decay::Daemon) {
                    snapshot.claims = view.entries(job.from);
                }

                let query = Query {
                    n: width,
                    by,
                    parallel_job: width > 1,
                    ..Query::default()
                };
                let compile = |declares_needs: bool| {
                    let resources = Requirements {
                        cpus: Some(job.threads as u32),
                        mem: Some(job.memory),
                        ..Default::default()
                    };
                    let requirements = if declares_needs {
                        resources
                    } else {
                        Requirements::default()
                    };
                    requirements
                        .compile(&snapshot)
                        .expect("plain amounts always compile")
                };
                let filters = [compile(declares_needs), compile(false)];

                let rank = |claims: &Claims, width: usize, seed: u64| {
                    let placement =
                        PlacementView::new(&snapshot, snapshot.taken).with_claims(claims);
                    let query = Query {
                        n: width,
                        parallel_job: width > 1,
                        ..query
                    };
                    let mut chosen = Vec::with_capacity(width.min(n));
                    for filter in &filters[usize::from(!declares_needs)..] {
                        for c in placement.rank(&query, filter, seed).best {
                            if chosen.len() < width && !chosen.contains(&c.index) {
                                chosen.push(c.index);
                            }
                        }
                        if chosen.len() >= width {
                            break;
                        }
                    }
                    chosen
                };

                let (claimed, seed) = match claims {
                    None => (Claims::default(), job.seed),
                    Some(Decay::Daemon) if self.bids() => {
                        let ids = |claims: &Claims, n: usize, seed: u64| {
                            rank(claims, n, seed)
                                .into_iter()
                                .map(|i| snapshot.nodes[i].record.id)
                                .collect()
                        };
                        let prediction =
                            bidding::predict_claims(&snapshot, snapshot.taken, bid, job.seed, ids);
                        (prediction.claims, prediction.seed)
                    }
                    Some(Decay::Daemon) => {
                        (Claims::from_snapshot(&snapshot, snapshot.taken), job.seed)
                    }
                    Some(decay) => (decayed_claims(view, job, &snapshot, decay), job.seed),
                };
                fill_randomly(rank(&claimed, width, seed), n, width, job.seed)
            }
        }
    }

    /// Returns the resources to claim per machine: the job's declared needs, or else one CPU.
    pub(crate) fn claims(self, job: &Job) -> Resources {
        match self {
            Policy::Ranked {
                declares_needs: true,
                ..
            } => Resources {
                cpus: job.threads,
                mem: job.memory,
                gpus: 0.0,
            },
            _ => Resources {
                cpus: 1.0,
                ..Resources::default()
            },
        }
    }

    /// Returns `true` if the policy bids before it claims.
    pub(crate) fn bids(self) -> bool {
        matches!(
            self,
            Policy::Ranked {
                bids: true,
                claims: Some(_),
                ..
            }
        )
    }
}

impl View<'_> {
    /// Returns the claims in `observer`'s table.
    fn entries(&self, observer: usize) -> Vec<ClaimEntry> {
        let visible = self
            .claims
            .iter()
            .filter(|c| c.is_visible(self.now, observer, self.claim_delay));
        let entry = |c: &Claim| ClaimEntry {
            by: Some(id(c.from)),
            claimant: c.from as u32,
            number: c.number,
            node: id(c.target),
            resources: c.resources,
            age: Duration::from_secs_f64(self.now - c.at),
            ttl: Duration::from_secs_f64(c.ttl),
        };
        let mut entries: Vec<ClaimEntry> = visible.map(entry).collect();
        entries.sort_by_key(|c| (c.by, c.number));
        entries
    }
}

/// Weight of utilisation in the oracle's cost. Among equally fast machines the oracle prefers the
/// one with most headroom, because it cannot foresee background load.
const UTILISATION_WEIGHT: f64 = 0.1;

/// Adds distinct random machines to `chosen` until it has `width` of them.
fn fill_randomly(mut chosen: Vec<usize>, n: usize, width: usize, seed: u64) -> Vec<usize> {
    let mut rng = Rng::new(seed);
    while chosen.len() < width.min(n) {
        let candidate = rng.below(n);
        if !chosen.contains(&candidate) {
            chosen.push(candidate);
        }
    }
    chosen
}

fn decayed_claims(view: &View<'_>, job: &Job, snapshot: &Snapshot, decay: Decay) -> Claims {
    let mut claims = Claims::default();
    for c in view.claims {
        let age = view.now - c.at;
        let visible = c.is_visible(view.now, job.from, view.claim_delay);
        let row_age = snapshot
            .age(&snapshot.nodes[c.target], now(view.now))
            .map_or(f64::INFINITY, |a| a.as_secs_f64());
        let weight = decay.weight(age, age - row_age);
        if visible && weight > 0.0 {
            claims.add(
                id(c.target),
                Claimed {
                    cpus: c.resources.cpus * weight,
                    mem: c.resources.mem * weight,
                    gpus: 0.0,
                },
            );
        }
    }
    claims
}

fn now(seconds: f64) -> Instant {
    Instant::from_nanos((seconds * 1e9) as u64)
}
