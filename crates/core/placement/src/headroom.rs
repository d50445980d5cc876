//! Estimates the resources that a new job would get on a node.
//!
//! The load average lags by a minute, and a single sample is noisy. The estimate therefore follows
//! a change as soon as two consecutive rows show it.

use crate::GrantTotals;
use crate::node::{cpu_count, memory_total, vital};
use crate::reservation::Reservation;
use peermon_model::{Contention, ContentionCodes, NodeEntry, units};
use std::fmt;
use std::time::Duration;

/// CPU usage at which a node counts as saturated.
const SATURATED_USAGE: f64 = 0.9;
/// Stall ratios below this occur on healthy machines and are ignored.
const STALL_NOISE: f64 = 0.1;
/// Weight of I/O stalls. Unlike paging and steal, they only affect jobs that use the same device.
const IO_STALL_WEIGHT: f64 = 0.5;
/// Speed below which a node counts as busy even if it has idle CPUs.
const BUSY_SPEED: f64 = 0.75;
/// Lower bound on the speed, which keeps scores finite.
const SPEED_MIN: f64 = 0.01;
/// Ratio of available to total memory below which a node counts as busy.
const LOW_MEMORY_RATIO: f64 = 0.03;
/// Age at which a row no longer needs a second row to confirm it. This bounds the reaction time in
/// clusters with long periods.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(2_500);

/// The spare capacity of a node, after claims and grants.
///
/// It displays as a summary such as "13/16 CPUs idle, 46.0 GiB available".
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Headroom {
    /// Number of logical CPUs.
    pub(crate) cpus: f64,
    /// Number of threads that are running, waiting for a CPU or claimed.
    pub(crate) load: Option<f64>,
    /// Available memory in bytes.
    pub(crate) available: Option<f64>,
    /// The node's health score, by which its capacity is scaled. A score of 0 counts as 1 here,
    /// because it decides the node's eligibility and tier instead.
    pub(crate) health: f64,
    /// Ratio of time lost to paging and memory reclaim.
    pub(crate) memory_stall: f64,
    io_stall: f64,
    steal: f64,
    low_memory: bool,
    /// What the node has granted to jobs.
    pub(crate) granted: GrantTotals,
}

impl Headroom {
    pub(crate) fn new(
        node: &NodeEntry,
        age: Duration,
        reservation: &Reservation,
        grants: Option<GrantTotals>,
        available: Option<f64>,
    ) -> Headroom {
        let samples = recent_samples(node, age);
        let cpus = cpu_count(node);
        let measured = current_load(&samples, vital(node, "load.1"), cpus, reservation);
        // A node with jobs knows its load better than its vitals, which lag behind their starts and
        // ends. Only the vitals show by how much it is overloaded.
        let load = match grants.map(|grants| f64::from(grants.load) + reservation.pending_cpus) {
            Some(load) if load >= cpus => measured.map(|measured| measured.max(load)),
            Some(load) => measured.and(Some(load)),
            None => measured,
        };

        Headroom {
            cpus,
            load,
            granted: grants.unwrap_or_default(),
            available,
            health: vital(node, "health")
                .filter(|score| *score > 0.0)
                .unwrap_or(1.0),
            memory_stall: sustained_stall(&samples, |s| s.memory_pressure),
            io_stall: sustained_stall(&samples, |s| s.io_pressure)
                .max(sustained_stall(&samples, |s| s.iowait)),
            steal: sustained_stall(&samples, |s| s.steal),
            low_memory: available
                .is_some_and(|bytes| bytes < LOW_MEMORY_RATIO * memory_total(node)),
        }
    }

    /// Returns `true` if a new job would have to compete for CPU, memory or I/O.
    pub fn is_busy(&self) -> bool {
        // A job needs one idle CPU, but very small nodes rarely have a completely idle one.
        let one_cpu = (self.cpus / 4.0).min(1.0);
        let min_idle = one_cpu.max(self.cpus * (1.0 - SATURATED_USAGE));
        let saturated = self.idle_cpus().is_some_and(|idle| idle < min_idle);
        saturated || self.low_memory || self.speed() < BUSY_SPEED
    }

    pub(crate) fn idle_cpus(&self) -> Option<f64> {
        self.load.map(|load| (self.cpus - load).max(0.0))
    }

    /// Returns the ratio of time for which a new job is expected to run rather than stall.
    pub(crate) fn speed(&self) -> f64 {
        let io = 1.0 - IO_STALL_WEIGHT * self.io_stall;
        ((1.0 - self.memory_stall) * (1.0 - self.steal) * io).max(SPEED_MIN)
    }
}

impl fmt::Display for Headroom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_busy() {
            f.write_str("busy: ")?;
        }

        match self.idle_cpus() {
            Some(idle) if self.cpus == 1.0 => write!(f, "CPU {} idle", units::percent(idle))?,
            Some(idle) => write!(f, "{idle:.0}/{:.0} CPUs idle", self.cpus)?,
            None => f.write_str("CPU usage unknown")?,
        }
        if let Some(bytes) = self.available {
            write!(f, ", {} available", units::bytes(bytes))?;
        }
        if !self.granted.is_empty() {
            write!(f, ", {}", self.granted)?;
        }

        for (label, ratio) in [
            ("memory pressure", self.memory_stall),
            ("I/O wait", self.io_stall),
            ("CPU steal", self.steal),
        ] {
            if ratio > 0.0 {
                write!(f, ", {label} {}", units::percent(ratio))?;
            }
        }
        if self.health < 1.0 {
            write!(f, ", health {}", units::percent(self.health))?;
        }
        Ok(())
    }
}

/// Returns the latest sample and the one that must confirm it.
fn recent_samples(node: &NodeEntry, age: Duration) -> [Contention; 2] {
    let latest = ContentionCodes::from_row(node.vitals.codes()).decode();
    if node.previous == ContentionCodes::default() || age >= CONFIRMATION_TIMEOUT {
        [latest, latest]
    } else {
        [latest, node.previous.decode()]
    }
}

/// Returns the stall ratio that both samples reach, or 0 if it is negligible.
fn sustained_stall(samples: &[Contention; 2], field: fn(&Contention) -> Option<f64>) -> f64 {
    let [latest, previous] = samples.each_ref().map(|s| field(s).unwrap_or(0.0));
    let ratio = latest.min(previous).min(1.0);
    if ratio < STALL_NOISE { 0.0 } else { ratio }
}

/// Returns the number of threads that want a CPU, including those of claimed jobs.
fn current_load(
    samples: &[Contention; 2],
    load_average: Option<f64>,
    cpus: f64,
    reservation: &Reservation,
) -> Option<f64> {
    let [latest, previous] = samples
        .each_ref()
        .map(|s| sampled_load(s, cpus).or(load_average));
    let latest = latest?;
    let previous = previous.unwrap_or(latest);
    let low = latest.min(previous);
    let high = latest.max(previous);

    // The median of both samples and the load average ignores a single spike or dip.
    let load_average = load_average.unwrap_or(low);
    let measured = load_average.clamp(low, high);

    // The samples include a claimed job once it runs, but it may not have started yet. Adding the
    // decayed claim to the load average covers both cases without counting the job twice.
    let expected = load_average.min(measured) + reservation.explicit.cpus;
    Some(expected.max(measured + reservation.pending_cpus))
}

/// Returns the number of threads that wanted a CPU during one sample.
fn sampled_load(sample: &Contention, cpus: f64) -> Option<f64> {
    // CPU pressure is relative to non-idle time, so it gives the waiting threads per busy CPU.
    let usage = sample.cpu_busy?;
    let load = cpus * usage * (1.0 + sample.cpu_pressure.unwrap_or(0.0));

    // The run queue is an instantaneous reading, so it is only used to measure overload.
    match sample.runnable {
        Some(runnable) if usage >= SATURATED_USAGE => Some(load.max(runnable)),
        _ => Some(load),
    }
}
