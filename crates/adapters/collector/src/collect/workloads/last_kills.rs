//! Finds the OOM kills that ended a job.
//!
//! Slurm removes a job's cgroup, and with it the count of its kills, moments after its last process
//! has died. Such a kill is seen only in the node's count.

use super::Reading;
use peermon_model::Instant;
use std::time::Duration;

/// The longest time from a kill to the removal of the job's cgroup.
const REMOVAL_DELAY_MAX: Duration = Duration::from_secs(10);
/// A job whose peak reached this share of its limit is likelier to have been killed than others.
const NEAR_LIMIT: f64 = 0.9;

/// The node's recent kills that no workload's count includes.
#[derive(Default)]
pub(super) struct UnexplainedKills {
    count: u64,
    latest: Option<Instant>,
}

impl UnexplainedKills {
    /// Records the kills since the last run: those on the `node`, and those in `workloads`.
    pub(super) fn record(&mut self, now: Instant, node: u64, workloads: u64) {
        if self
            .latest
            .is_some_and(|at| now.since(at) > REMOVAL_DELAY_MAX)
        {
            self.count = 0;
        }
        if node > workloads {
            self.count += node - workloads;
            self.latest = Some(now);
        }
    }

    /// Takes the last readings of the jobs that have just ended, and returns the indices of those
    /// that were killed. It returns none if it cannot tell which they are.
    pub(super) fn attribute(&mut self, ended: &[&Reading]) -> Vec<usize> {
        let select = |share: f64| -> Vec<usize> {
            let is_selected = |reading: &Reading| {
                let peak = reading.memory_peak.or(reading.memory).unwrap_or(0);
                reading
                    .memory_limit
                    .is_some_and(|limit| peak as f64 >= share * limit as f64)
            };
            let indices = 0..ended.len();
            indices.filter(|index| is_selected(ended[*index])).collect()
        };
        let near_limit = select(NEAR_LIMIT);
        let killed = if near_limit.is_empty() {
            select(0.0)
        } else {
            near_limit
        };
        match self.count.checked_sub(killed.len() as u64) {
            Some(left) => {
                self.count = left;
                killed
            }
            None => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ends jobs with these peaks and a limit of 100, `seconds` after the kills.
    fn check(node: u64, workloads: u64, seconds: u64, peaks: &[u64], expected: &[usize]) {
        let reading = |peak: &u64| Reading {
            memory_peak: Some(*peak),
            memory_limit: Some(100),
            ..Reading::default()
        };
        let readings: Vec<_> = peaks.iter().map(reading).collect();
        let mut kills = UnexplainedKills::default();
        kills.record(Instant::ZERO, node, workloads);
        kills.record(Instant::from_millis(seconds * 1000), 0, 0);
        assert_eq!(kills.attribute(&Vec::from_iter(&readings)), expected);
    }

    #[test]
    fn unexplained_kill_belongs_to_the_job_that_ended() {
        check(1, 0, 0, &[3], &[0]);
        check(1, 0, 4, &[3, 100], &[1]);
        check(2, 0, 0, &[3, 5], &[0, 1]);
    }

    #[test]
    fn explained_old_and_ambiguous_kills_belong_to_no_job() {
        check(1, 1, 0, &[100], &[]);
        check(1, 0, 60, &[100], &[]);
        check(1, 0, 0, &[3, 5], &[]);
    }
}
