//! Results of a job simulation.

use super::job::Job;
use super::{Kind, Scenario};

/// The result of one measured job.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct CompletedJob {
    /// The job's resource profile.
    pub kind: Kind,
    /// Actual run time divided by uncontended run time.
    pub slowdown: f64,
}

/// The results of one or more runs.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Outcome {
    /// Jobs submitted after the warm-up.
    pub completed: Vec<CompletedJob>,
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

    /// Appends the results of another run.
    pub fn merge(&mut self, other: Outcome) {
        self.completed.extend(other.completed);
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

    fn slowdowns(&self, kind: Option<Kind>) -> impl Iterator<Item = f64> {
        self.completed
            .iter()
            .filter(move |d| kind.is_none_or(|k| k == d.kind))
            .map(|d| d.slowdown)
    }
}
