//! Results of a job simulation.

use super::job::Job;
use super::{Arrivals, Kind, Scenario};
use std::collections::BTreeMap;

/// The result of one measured job.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct CompletedJob {
    /// The job's resource profile.
    pub kind: Kind,
    /// Actual run time divided by uncontended run time.
    pub slowdown: f64,
}

/// The placement of one burst of jobs.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Burst {
    /// The kind of job in the burst.
    pub kind: Option<Kind>,
    /// Number of processes placed on each machine.
    pub per_machine: BTreeMap<usize, usize>,
}

/// The results of one or more runs.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Outcome {
    /// Jobs submitted after the warm-up.
    pub completed: Vec<CompletedJob>,
    /// Bursts in chronological order. Empty for Poisson arrivals.
    pub bursts: Vec<Burst>,
    /// Number of jobs still running when the simulation ended.
    pub timed_out: usize,
}

impl Outcome {
    pub(crate) fn record_completion(&mut self, scenario: &Scenario, job: &Job, ended: f64) {
        if job.at >= scenario.warm_up {
            self.completed.push(CompletedJob {
                kind: job.kind,
                slowdown: (ended - job.at) / job.seconds,
            });
        }
    }

    pub(crate) fn record_placement(
        &mut self,
        scenario: &Scenario,
        number: usize,
        machines: &[usize],
    ) {
        let Arrivals::Bursts { size, .. } = scenario.arrivals else {
            return;
        };
        let burst = number / size;
        self.bursts
            .resize(self.bursts.len().max(burst + 1), Burst::default());
        self.bursts[burst].kind = Some(Kind::ALL[burst % Kind::ALL.len()]);
        for i in machines {
            *self.bursts[burst].per_machine.entry(*i).or_default() += 1;
        }
    }

    /// Appends the results of another run.
    pub fn merge(&mut self, other: Outcome) {
        self.completed.extend(other.completed);
        self.bursts.extend(other.bursts);
        self.timed_out += other.timed_out;
    }

    /// Returns the mean slowdown for `kind` (or for all jobs), or NaN if there are no such jobs.
    pub fn mean(&self, kind: Option<Kind>) -> f64 {
        let mut sum = 0.0;
        let mut n = 0.0;
        for d in self.slowdowns(kind) {
            sum += d;
            n += 1.0;
        }
        sum / n
    }

    /// Like [`Self::mean`], but returns the `q`-quantile (0 to 1).
    pub fn quantile(&self, kind: Option<Kind>, q: f64) -> f64 {
        let mut sorted: Vec<f64> = self.slowdowns(kind).collect();
        sorted.sort_by(f64::total_cmp);
        let i = ((sorted.len() as f64 * q) as usize).min(sorted.len().saturating_sub(1));
        sorted.get(i).copied().unwrap_or(f64::NAN)
    }

    /// Returns the number of processes on the most heavily used machine, averaged over the bursts
    /// of `kind`, or NaN if there are none.
    pub fn mean_peak_processes(&self, kind: Kind) -> f64 {
        let peaks: Vec<f64> = self
            .bursts
            .iter()
            .filter(|b| b.kind == Some(kind))
            .filter_map(|b| b.per_machine.values().max())
            .map(|n| *n as f64)
            .collect();
        peaks.iter().sum::<f64>() / peaks.len() as f64
    }

    fn slowdowns(&self, kind: Option<Kind>) -> impl Iterator<Item = f64> {
        self.completed
            .iter()
            .filter(move |d| kind.is_none_or(|k| k == d.kind))
            .map(|d| d.slowdown)
    }
}
