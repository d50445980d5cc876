//! Health of the local host, derived from its self-probes.

use crate::{History, RECOVERY_STREAK};
use peermon_model::{Instant, Outcome, ProbeResult, Severity};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Time for the score to return to 1 after the last problem clears. As in CoDeeN, this damps a
/// flapping node.
pub const RECOVERY: Duration = Duration::from_mins(1);
/// Score of a degraded node, and the initial score during recovery.
const DEGRADED_SCORE: f64 = 0.5;
/// `(n, m)`: a late result counts as a failure if `n` of the last `m` results were late or failed.
const LATE_THRESHOLD: (u32, u32) = (2, 4);
/// Maximum number of probe instances, enough for the mounts and name servers of a large host.
pub(crate) const PROBES_MAX: usize = 256;
/// Smoothing window of the mean duration, in attempts.
const MEAN_WINDOW: f64 = 32.0;

/// The state of one probe instance.
#[derive(Clone, Debug)]
pub struct ProbeState {
    /// Recent outcomes.
    pub history: History,
    /// Duration of the last attempt.
    pub duration: Duration,
    /// Moving average of the duration in seconds, excluding failed attempts.
    pub mean: Option<f64>,
    /// The current problem, if any.
    pub problem: Option<Problem>,
    /// Total number of attempts.
    pub attempts: u64,
}

/// A problem that makes a node degraded or unusable.
#[derive(Clone, PartialEq, Debug)]
pub struct Problem {
    /// Name of the probe that found it.
    pub probe: &'static str,
    /// The probe's target, such as a mount point.
    pub instance: Option<Arc<str>>,
    /// Effect on the health score.
    pub severity: Severity,
    /// Whether the probe has only been late, since the problem began or in all of its [`History`].
    pub is_slow: bool,
    /// Time of first detection.
    pub since: Instant,
    /// Human-readable description.
    pub message: Box<str>,
}

type Key = (&'static str, Option<Arc<str>>);

/// The local host's self-probe results and health score.
#[derive(Clone, Default, Debug)]
pub struct LocalHealth {
    probes: BTreeMap<Key, ProbeState>,
    /// Start time and initial score of the current recovery.
    recovering: Option<(Instant, f64)>,
}

impl LocalHealth {
    /// Records a probe result. Returns `true` if the list of problems changed.
    pub fn record(&mut self, now: Instant, result: &ProbeResult) -> bool {
        let previous_score = self.score(now);
        let key = (result.probe, result.instance.clone());
        if self.probes.len() >= PROBES_MAX && !self.probes.contains_key(&key) {
            return false;
        }

        let state = self.probes.entry(key).or_insert_with(|| ProbeState {
            history: History::default(),
            duration: Duration::ZERO,
            mean: None,
            problem: None,
            attempts: 0,
        });

        state.history.push(result.outcome);
        state.duration = result.elapsed;
        state.attempts += 1;
        if result.outcome != Outcome::Failed {
            let duration = result.elapsed.as_secs_f64();
            state.mean = Some(state.mean.map_or(duration, |m| {
                m + (duration - m) / MEAN_WINDOW.min(state.attempts as f64)
            }));
        }

        let changed = state.update_problem(now, result);
        if changed {
            self.update_recovery(now, previous_score);
        }
        changed
    }

    /// Removes a probe instance, for example after an unmount. Returns `true` if it had a problem.
    pub fn remove(
        &mut self,
        now: Instant,
        probe: &'static str,
        instance: Option<&Arc<str>>,
    ) -> bool {
        let previous_score = self.score(now);
        let removed = self.probes.remove(&(probe, instance.cloned()));
        let failed = removed.is_some_and(|t| t.problem.is_some());
        if failed {
            self.update_recovery(now, previous_score);
        }
        failed
    }

    fn update_recovery(&mut self, now: Instant, previous_score: f64) {
        self.recovering = match self.worst_severity() {
            None if previous_score < 1.0 => Some((now, previous_score.max(DEGRADED_SCORE))),
            None => self.recovering,
            Some(_) => None,
        };
    }

    fn worst_severity(&self) -> Option<Severity> {
        self.probes
            .values()
            .filter_map(|t| t.problem.as_ref())
            .map(|r| r.severity)
            .max()
    }

    /// Returns the health score, from 0 (unusable) to 1 (healthy).
    ///
    /// The score drops immediately and recovers linearly over [`RECOVERY`].
    pub fn score(&self, now: Instant) -> f64 {
        match (self.worst_severity(), self.recovering) {
            (Some(Severity::Avoid), _) => 0.0,
            (Some(Severity::Degraded), _) => DEGRADED_SCORE,
            (None, Some((since, initial))) => {
                let progress = (now.since(since).as_secs_f64() / RECOVERY.as_secs_f64()).min(1.0);
                initial + (1.0 - initial) * progress
            }
            (None, None) => 1.0,
        }
    }

    /// Returns the current problems, most severe first and then oldest first.
    pub fn problems(&self) -> Vec<&Problem> {
        let mut problems: Vec<&Problem> = self
            .probes
            .values()
            .filter_map(|t| t.problem.as_ref())
            .collect();
        problems.sort_by_key(|r| (std::cmp::Reverse(r.severity), r.since));
        problems
    }

    /// Returns at most `limit` of the [problems](Self::problems), with as many failing probes as possible.
    pub fn main_problems(&self, limit: usize) -> Vec<&Problem> {
        let mut seen = BTreeSet::new();
        let mut problems = Vec::from_iter(self.problems().into_iter().enumerate());
        problems.sort_by_cached_key(|(_, problem)| problem.is_slow || !seen.insert(problem.probe));
        problems.truncate(limit);
        problems.sort_by_key(|(position, _)| *position);
        problems.into_iter().map(|(_, problem)| problem).collect()
    }

    /// Iterates over the probes as `(name, instance, state)`.
    pub fn probes(&self) -> impl Iterator<Item = (&'static str, Option<&Arc<str>>, &ProbeState)> {
        self.probes
            .iter()
            .map(|((probe, instance), state)| (*probe, instance.as_ref(), state))
    }
}

impl ProbeState {
    /// Updates the problem after a result. Returns `true` if it changed.
    fn update_problem(&mut self, now: Instant, result: &ProbeResult) -> bool {
        let severity = match result.outcome {
            Outcome::Good => {
                let recovered =
                    self.problem.is_some() && self.history.success_streak() >= RECOVERY_STREAK;
                if recovered {
                    self.problem = None;
                }
                return recovered;
            }
            Outcome::Late if self.history.bad_in_last(LATE_THRESHOLD.1) < LATE_THRESHOLD.0 => {
                Severity::Degraded
            }
            Outcome::Late | Outcome::Failed => result.severity,
        };

        let since = self.problem.as_ref().map_or(now, |r| r.since);
        // The severity never decreases until the problem clears.
        let severity = self
            .problem
            .as_ref()
            .map_or(severity, |r| r.severity.max(severity));
        let was_slow = self.problem.as_ref().is_none_or(|old| old.is_slow);
        let is_late = result.outcome == Outcome::Late;
        // A run that times out is late first, which says nothing new after a failure.
        let follows_failure = self.history.iter().nth(1) == Some(Outcome::Failed);
        let message = match &self.problem {
            Some(old) if is_late && follows_failure => old.message.clone(),
            _ => result.message.clone(),
        };
        let problem = Problem {
            probe: result.probe,
            instance: result.instance.clone(),
            severity,
            is_slow: is_late && (was_slow || self.history.failed() == 0),
            since,
            message,
        };
        let changed = self.problem.as_ref() != Some(&problem);
        self.problem = Some(problem);
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Outcome::{Failed, Good, Late};

    fn result(probe: &'static str, outcome: Outcome, severity: Severity) -> ProbeResult {
        let message = if outcome == Good { "" } else { "probe failed" };
        ProbeResult {
            probe,
            instance: None,
            outcome,
            severity,
            elapsed: Duration::from_millis(10),
            message: message.into(),
        }
    }

    /// Records one outcome per second and checks the score after each, in percent.
    fn check(severity: Severity, outcomes: &[Outcome], expected: &[u32]) {
        let mut health = LocalHealth::default();
        let mut now = Instant::from_millis(1_000_000);
        let actual: Vec<u32> = outcomes
            .iter()
            .map(|o| {
                now += Duration::from_secs(1);
                health.record(now, &result("sockets", *o, severity));
                (health.score(now) * 100.0).round() as u32
            })
            .collect();
        assert_eq!(actual, expected, "{outcomes:?}");
    }

    #[test]
    fn score_drops_immediately_and_recovers_gradually() {
        check(
            Severity::Avoid,
            &[Good, Failed, Good, Good],
            &[100, 0, 0, 0],
        );
        check(
            Severity::Degraded,
            &[Good, Failed, Good, Late],
            &[100, 50, 50, 50],
        );
        check(
            Severity::Avoid,
            &[Late, Good, Good, Good, Late, Late],
            &[50, 50, 50, 50, 50, 0],
        );

        let mut attempts = vec![Failed];
        attempts.extend([Good; 15]);
        let mut expected = vec![0; 12];
        expected.extend([50, 51, 52, 53]);
        check(Severity::Avoid, &attempts, &expected);
    }

    #[test]
    fn problems_are_ordered_updated_and_removed() {
        let mut health = LocalHealth::default();
        let at = Instant::from_millis;
        assert!(health.record(at(1_000), &result("resolver", Failed, Severity::Degraded)));
        assert!(
            !health.record(at(2_000), &result("resolver", Failed, Severity::Degraded)),
            "the problem is unchanged"
        );
        assert!(health.record(at(3_000), &result("mounts", Failed, Severity::Avoid)));
        let seen: Vec<_> = health
            .problems()
            .iter()
            .map(|r| (r.probe, r.since.as_micros() / 1_000, &*r.message))
            .collect();
        assert_eq!(
            seen,
            [
                ("mounts", 3_000, "probe failed"),
                ("resolver", 1_000, "probe failed")
            ]
        );

        assert!(
            health.remove(at(4_000), "mounts", None) && !health.remove(at(4_000), "mounts", None)
        );
        assert_eq!((health.problems().len(), health.score(at(4_000))), (1, 0.5));

        let mut other = result("resolver", Failed, Severity::Avoid);
        other.message = "wrong address".into();
        assert!(health.record(at(5_000), &other) && health.score(at(5_000)) == 0.0);
    }

    #[test]
    fn score_recovers_after_one_minute() {
        let mut health = LocalHealth::default();
        health.record(
            Instant::from_millis(1_000),
            &result("sockets", Failed, Severity::Avoid),
        );
        for s in 2..=13 {
            health.record(
                Instant::from_millis(s * 1_000),
                &result("sockets", Good, Severity::Avoid),
            );
        }
        let score = |s: u64| health.score(Instant::from_millis(s * 1_000));
        assert!((score(13), score(43), score(73), score(99)) == (0.5, 0.75, 1.0, 1.0));
    }

    #[test]
    fn probe_instances_are_limited() {
        let mut health = LocalHealth::default();
        for i in 0..2 * PROBES_MAX {
            let mut r = result("mounts", Failed, Severity::Avoid);
            r.instance = Some(i.to_string().into());
            health.record(Instant::ZERO, &r);
        }
        assert_eq!(health.probes().count(), PROBES_MAX);
    }

    #[test]
    fn repeated_timeouts_are_one_unchanging_failure() {
        let late = ProbeResult {
            message: "slow".into(),
            ..result("resolver", Late, Severity::Avoid)
        };
        let failed = result("resolver", Failed, Severity::Avoid);
        let mut health = LocalHealth::default();
        health.record(Instant::ZERO, &late);
        assert!(health.problems()[0].is_slow);

        health.record(Instant::ZERO, &failed);
        for result in [&late, &failed].repeat(40) {
            assert!(!health.record(Instant::ZERO, result));
            assert!(!health.problems()[0].is_slow);
        }

        for _ in 0..crate::DEPTH {
            health.record(Instant::ZERO, &late);
        }
        assert!(health.problems()[0].is_slow);
    }

    #[test]
    fn many_targets_of_one_probe_do_not_hide_another() {
        let mut health = LocalHealth::default();
        for path in ["/a", "/b", "/c"] {
            let mount = ProbeResult {
                instance: Some(path.into()),
                ..result("mount", Failed, Severity::Avoid)
            };
            health.record(Instant::ZERO, &mount);
        }
        health.record(Instant::ZERO, &result("time", Failed, Severity::Degraded));

        let probes = Vec::from_iter(health.main_problems(3).iter().map(|problem| problem.probe));
        assert_eq!(probes, ["mount", "mount", "time"]);
    }
}
