//! Node metrics adjusted for placement: a below-average load moves towards the cluster mean as it
//! ages, and claimed resources are subtracted.

use crate::node::{cpu_count, is_running, vital};
use crate::reservation::Reservation;
use crate::{
    Claimed, Claims, Ending, GpuRequirement, GpuSummary, GrantSummary, GrantTotals, Headroom,
    NodeFilter, SharedFaults, UnmetRequirement,
};
use peermon_expr::{NodeKey, NodeRow, Row};
use peermon_model::{Instant, NodeEntry, Resources, Snapshot, Timestamp, facts, vitals};
use std::time::Duration;

/// Mean job duration assumed when extrapolating a stale load, in seconds. It matches the time
/// constant of the one-minute load average.
pub const JOB_SECONDS: f64 = 60.0;

/// A snapshot at a given time, adjusted for claims and staleness.
#[derive(Clone, Debug)]
pub struct PlacementView<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) now: Instant,
    claims: Option<&'a Claims>,
    /// Whether to show the nodes as if their jobs of `peermon run` had ended.
    is_without_jobs: bool,
    /// Mean load per CPU over all active nodes.
    load_mean: f64,
    pub(crate) shared_faults: SharedFaults<'a>,
    keys: MetricKeys,
}

/// Vital slots and fact codes of the metrics involved in the adjustments.
#[derive(Clone, Copy, Debug)]
struct MetricKeys {
    load: usize,
    running: usize,
    busy: usize,
    available: usize,
    threads: u8,
    free_gpus: u8,
}

impl<'a> PlacementView<'a> {
    /// Creates a view of `snapshot` at time `now`, without claims.
    pub fn new(snapshot: &'a Snapshot, now: Instant) -> Self {
        let mut load = 0.0;
        let mut cores = 0.0;
        for node in snapshot.nodes.iter().filter(|node| is_running(node)) {
            if let Some(l) = vital(node, "load.1") {
                load += l;
                cores += cpu_count(node);
            }
        }

        let load_mean = if cores > 0.0 { load / cores } else { 0.0 };
        PlacementView {
            snapshot,
            now,
            claims: None,
            is_without_jobs: false,
            load_mean,
            shared_faults: SharedFaults::new(snapshot),
            keys: MetricKeys::new(),
        }
    }

    /// Applies `claims` to the view.
    #[must_use]
    pub fn with_claims(mut self, claims: &'a Claims) -> Self {
        self.claims = (!claims.is_empty()).then_some(claims);
        self
    }

    /// Shows each node as it will be once its jobs of `peermon run` have ended.
    #[must_use]
    pub fn without_jobs(mut self) -> Self {
        self.is_without_jobs = true;
        self
    }

    /// Returns the largest fraction of the CPUs, memory or GPUs of `request` that `node` lacks.
    pub fn shortage(&self, node: &NodeEntry, request: Resources) -> f64 {
        let headroom = self.headroom(node);
        let gpus = self.gpus(node).unwrap_or_default();
        let free_gpus = gpus.free_count(self.claimed(node).gpus);
        let amounts = [
            (request.cpus, headroom.idle_cpus().map(f64::round)),
            (request.mem, headroom.available),
            (request.gpus, Some(free_gpus.into())),
        ];
        let wanted = amounts.into_iter().filter(|(wanted, _)| *wanted > 0.0);
        let missing = wanted.map(|(wanted, free)| 1.0 - free.unwrap_or(0.0) / wanted);
        missing.fold(0.0, f64::max)
    }

    /// Returns when the time limits of its jobs will have freed the CPUs and memory of `request` and these `gpus` on
    /// `node`. That is [`Timestamp::default`] if they are free now, and `None` if a job without a limit holds them.
    pub fn free_by(
        &self,
        node: &NodeEntry,
        request: Resources,
        gpus: &GpuRequirement,
    ) -> Option<Timestamp> {
        let headroom = self.headroom(node);
        let cpus = request.cpus - headroom.idle_cpus().map_or(0.0, f64::round);
        let memory = request.mem - headroom.available.unwrap_or(0.0);
        let gpus = self.gpus(node).unwrap_or_default().lack(gpus);

        let endings = GrantSummary::of(&node.record).unwrap_or_default().endings;
        let mut endings = std::iter::once(Ending::default()).chain(endings);
        let enough = endings.find(|freed| {
            f64::from(freed.cpus) >= cpus && freed.memory as f64 >= memory && freed.gpus >= gpus
        });
        enough.map(|ending| Timestamp::from_seconds(ending.second as f64))
    }

    /// Returns the resources claimed on `node`.
    pub fn claimed(&self, node: &NodeEntry) -> Claimed {
        self.reservation(node).explicit
    }

    /// Returns the capacity that a new job would get on `node`.
    pub fn headroom(&self, node: &NodeEntry) -> Headroom {
        Headroom::new(
            node,
            self.age(node).unwrap_or_default(),
            &self.reservation(node),
            self.grants(node),
            vital(node, "mem.available").map(|bytes| self.free_memory(node, bytes)),
        )
    }

    fn grants(&self, node: &NodeEntry) -> Option<GrantTotals> {
        let grants = GrantTotals::of(&node.record)?;
        let ended = GrantTotals {
            load: grants.other_load,
            used_memory: grants.used_memory,
            ..GrantTotals::default()
        };
        Some(if self.is_without_jobs { ended } else { grants })
    }

    /// Returns the part of the `available` bytes that is neither granted nor claimed.
    fn free_memory(&self, node: &NodeEntry, available: f64) -> f64 {
        let grants = self.grants(node).unwrap_or_default();
        let free = match self.is_without_jobs {
            true => available + grants.used_memory as f64,
            false => available - grants.unused_memory as f64,
        };
        (free - self.claimed(node).mem).max(0.0)
    }

    fn gpus(&self, node: &NodeEntry) -> Option<GpuSummary> {
        let mut summary = GpuSummary::of(&node.record)?;
        if self.is_without_jobs {
            summary.release_jobs();
        }
        if let Some(claims) = self.claims {
            claims.apply_shares(&node.record.id, &mut summary);
        }
        Some(summary)
    }

    pub(crate) fn reservation(&self, node: &NodeEntry) -> Reservation {
        self.claims
            .and_then(|c| c.get(&node.record.id))
            .unwrap_or_default()
    }

    /// Checks `node` against `filter`, taking claims into account.
    ///
    /// The load is not adjusted for staleness here. Otherwise an idle 128-CPU node in a busy
    /// cluster would never satisfy a request for 128 CPUs.
    ///
    /// # Errors
    ///
    /// Returns the first requirement that the node fails.
    pub fn check(&self, filter: &NodeFilter, node: &NodeEntry) -> Result<(), UnmetRequirement> {
        let claimed = self.claimed(node);
        let row = AdjustedRow {
            adjust_for_age: false,
            ..self.row(node)
        };
        filter.check_refusal(&node.record)?;
        filter.check_gpus(|| self.gpus(node), claimed)?;
        let checked = filter.check_cpus(|| self.headroom(node), claimed);
        checked
            .and_then(|()| filter.check(&row, claimed))
            .map_err(|mut unmet| {
                unmet.granted = self.grants(node).unwrap_or_default();
                unmet
            })
    }

    /// Returns the age of the node's metrics.
    pub(crate) fn age(&self, node: &NodeEntry) -> Option<Duration> {
        self.snapshot.age(node, self.now)
    }

    /// Estimates a node's current load from a report of the given age.
    ///
    /// Other callers may have sent jobs to an idle node since it reported. With Poisson arrivals
    /// and a mean duration of [`JOB_SECONDS`], the expected load approaches the cluster mean
    /// exponentially (the transient of an M/M/infinity queue). Loads above the mean are left
    /// unchanged. See Dahlin, "Interpreting stale load information", IEEE TPDS 2000.
    pub(crate) fn estimate_load(&self, reported: f64, cores: f64, age: Duration) -> f64 {
        let mean = self.load_mean * cores;
        let staleness = 1.0 - (-age.as_secs_f64() / JOB_SECONDS).exp();
        reported + (mean - reported).max(0.0) * staleness
    }

    pub(crate) fn row(&self, node: &'a NodeEntry) -> AdjustedRow<'_> {
        let row = NodeRow {
            snapshot: self.snapshot,
            node,
            now: self.now,
        };
        AdjustedRow {
            row,
            view: self,
            reservation: self.reservation(node),
            adjust_for_age: true,
        }
    }
}

impl MetricKeys {
    fn new() -> MetricKeys {
        let vital = |name| vitals::find(name).expect("a built-in vital").slot.index();
        let fact = |name| facts::find(name).expect("a built-in fact").code;
        MetricKeys {
            load: vital("load.1"),
            running: vital("procs.running"),
            busy: vital("cpu.busy"),
            available: vital("mem.available"),
            threads: fact("cpu.threads"),
            free_gpus: fact("gpu.free"),
        }
    }
}

/// Exposes a node's adjusted CPU, memory and GPU metrics to expressions.
pub(crate) struct AdjustedRow<'a> {
    row: NodeRow<'a>,
    view: &'a PlacementView<'a>,
    reservation: Reservation,
    /// Whether to apply [`PlacementView::estimate_load`].
    adjust_for_age: bool,
}

impl AdjustedRow<'_> {
    fn fact(&self, code: u8) -> Option<f64> {
        self.row.number(&NodeKey::Fact(code, None))
    }
}

impl Row<NodeKey> for AdjustedRow<'_> {
    fn number(&self, key: &NodeKey) -> Option<f64> {
        let keys = &self.view.keys;
        let Reservation {
            explicit: claimed,
            pending_cpus,
            ..
        } = &self.reservation;
        let reported = self.row.number(key)?;
        Some(match key {
            NodeKey::Vital(i, _) if *i == keys.load => {
                let age = self.view.age(self.row.node).unwrap_or_default();
                let load = if self.adjust_for_age {
                    self.view
                        .estimate_load(reported, cpu_count(self.row.node), age)
                } else {
                    reported
                };
                load + claimed.cpus
            }
            NodeKey::Vital(i, _) if *i == keys.running => reported + pending_cpus,
            NodeKey::Vital(i, _) if *i == keys.busy => {
                let threads = self.fact(keys.threads).filter(|t| *t >= 1.0).unwrap_or(1.0);
                (reported + pending_cpus / threads).min(1.0)
            }
            NodeKey::Vital(i, _) if *i == keys.available => {
                self.view.free_memory(self.row.node, reported)
            }
            NodeKey::Fact(code, _) if *code == keys.free_gpus && claimed.gpus > 0.0 => {
                let summary = GpuSummary::of(&self.row.node.record).unwrap_or_default();
                (reported - f64::from(summary.pending(claimed.gpus))).max(0.0)
            }
            _ => reported,
        })
    }

    fn text<'b>(&'b self, key: &'b NodeKey) -> Option<&'b str> {
        self.row.text(key)
    }

    fn boolean(&self, key: &NodeKey) -> Option<bool> {
        self.row.boolean(key)
    }
}
