//! The placement of the original PeerMon (Newhall et al., 2010).
//!
//! Its tools rank machines by free memory divided by one plus the load average per core. They ignore
//! small differences, and shuffle equal machines. Nothing tells one user about the choice of another.

use super::job::Job;
use super::machine::{Machine, Sample};
use crate::Rng;
use std::collections::VecDeque;

/// The age of an entry is uniform up to this. Its mean is that of the original protocol among 50
/// nodes, in `docs/internals/gossip-figures.md`. Larger clusters have older entries.
const AGE_SECONDS_MAX: f64 = 36.0;
/// The difference in load per core that counts.
const LOAD_DELTA: f64 = 0.1;
/// The difference in free memory that counts, in bytes: for smarterSSH, and for autoMPIgen.
const MEMORY_DELTA_SSH: f64 = 1e9;
const MEMORY_DELTA_HOSTFILE: f64 = 1e8;

/// What one machine has reported lately, newest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reports(VecDeque<Report>);

#[derive(Clone, Copy, Debug)]
struct Report {
    /// The time of the measurement, in seconds.
    at: f64,
    load: f64,
    /// Available memory, in bytes.
    free: f64,
}

impl Reports {
    pub(crate) fn push(&mut self, now: f64, sample: &Sample) {
        self.0.push_front(Report {
            at: now,
            load: sample.load,
            free: sample.available,
        });
        while self
            .0
            .back()
            .is_some_and(|old| now - old.at > AGE_SECONDS_MAX)
        {
            self.0.pop_back();
        }
    }

    /// Returns the last report up to `time`, or else the oldest.
    fn at(&self, time: f64) -> Option<&Report> {
        self.0
            .iter()
            .find(|report| report.at <= time)
            .or(self.0.back())
    }
}

/// Selects one machine for each process of `job`, by what its submitter knows at `now`.
pub(crate) fn choose(now: f64, machines: &[Machine], reports: &[Reports], job: &Job) -> Vec<usize> {
    let memory_delta = match job.width() {
        1 => MEMORY_DELTA_SSH,
        _ => MEMORY_DELTA_HOSTFILE,
    };
    let round_down = |value: f64, delta: f64| (value / delta).floor() * delta;

    let mut rng = Rng::new(job.seed);
    let mut ranked = Vec::new();
    for (index, (machine, reports)) in machines.iter().zip(reports).enumerate() {
        let report = reports.at(now - rng.next_f64() * AGE_SECONDS_MAX);
        let score = report.map_or(0.0, |report| {
            let load = round_down(report.load / machine.cores, LOAD_DELTA);
            round_down(report.free, memory_delta) / (1.0 + load)
        });
        ranked.push((score, rng.next_u64(), index));
    }
    ranked.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
    ranked
        .iter()
        .take(job.width())
        .map(|entry| entry.2)
        .collect()
}
