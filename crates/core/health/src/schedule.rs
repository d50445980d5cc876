//! Schedules the self-probes of a host, and turns their runs into reports.

use crate::timer::{ProbeAction, ProbeTimer, ProbeTiming};
use peermon_model::{Instant, Outcome, ProbeResult, Severity};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Identifies a [`ProbeTarget`]. The caller chooses it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProbeId(pub u64);

/// Something on the host to check regularly, such as a mount or a name server.
#[derive(Clone, PartialEq, Debug)]
pub struct ProbeTarget {
    /// Stays the same for as long as the target exists.
    pub id: ProbeId,
    /// The name of the probe, such as `mounts`.
    pub probe: &'static str,
    /// What is probed, or `None` for the whole host.
    pub instance: Option<Arc<str>>,
    /// When to run, and when a run is slow.
    pub timing: ProbeTiming,
    /// The severity of a slow run.
    pub severity: Severity,
    /// The message for a slow run.
    pub timeout_message: String,
}

/// What a finished run found.
#[derive(Clone, Debug)]
pub struct ProbeOutcome {
    /// Whether the check passed.
    pub outcome: Outcome,
    /// The severity of a failure.
    pub severity: Severity,
    /// A description of the failure.
    pub message: String,
}

impl ProbeOutcome {
    /// Returns the result of a run that found no problem.
    pub fn good() -> Option<ProbeOutcome> {
        Some(ProbeOutcome {
            outcome: Outcome::Good,
            severity: Severity::Degraded,
            message: String::new(),
        })
    }

    /// Returns the result of a run that found a problem.
    pub fn failed(severity: Severity, message: impl Into<String>) -> Option<ProbeOutcome> {
        Some(ProbeOutcome {
            outcome: Outcome::Failed,
            severity,
            message: message.into(),
        })
    }
}

/// A change to apply to [`LocalHealth`](crate::LocalHealth).
#[derive(PartialEq, Debug)]
pub enum ProbeReport {
    /// A run finished or became overdue.
    Result(ProbeResult),
    /// Earlier results for this probe and instance no longer apply, for example after an unmount.
    Removed(&'static str, Option<Arc<str>>),
}

/// The schedule of all self-probe targets. Each target has at most one run in progress.
#[derive(Default, Debug)]
pub struct ProbeSchedule {
    targets: Vec<(ProbeTarget, ProbeTimer)>,
    /// Runs that the caller has yet to start.
    due: VecDeque<ProbeId>,
}

impl ProbeSchedule {
    /// Replaces the targets, and reports those that were removed. New targets are due at `now`.
    pub fn set_targets(&mut self, now: Instant, targets: &[ProbeTarget]) -> Vec<ProbeReport> {
        let mut old = std::mem::take(&mut self.targets);
        for target in targets {
            let mut timer = match old.iter().position(|(old, _)| old.id == target.id) {
                Some(index) => old.swap_remove(index).1,
                None => ProbeTimer::new(now, target.timing),
            };
            timer.set_timing(target.timing);
            self.targets.push((target.clone(), timer));
        }

        self.due.retain(|id| targets.iter().any(|t| t.id == *id));
        old.iter().map(|(target, _)| target.removed()).collect()
    }

    /// Returns the time at which [`ProbeSchedule::handle_timeout`] must next be called.
    pub fn deadline(&self) -> Instant {
        let deadlines = self.targets.iter().map(|(_, timer)| timer.deadline());
        deadlines.fold(Instant::NEVER, Instant::min)
    }

    /// Changes the time of each target's next run, so that it can share a wake-up with other work.
    pub fn move_next_runs(&mut self, change: impl Fn(Instant) -> Instant) {
        for (_, timer) in &mut self.targets {
            timer.move_next_run(&change);
        }
    }

    /// Queues due runs for [`ProbeSchedule::poll_run`], and reports overdue ones.
    pub fn handle_timeout(&mut self, now: Instant) -> Vec<ProbeReport> {
        let mut reports = Vec::new();
        for (target, timer) in &mut self.targets {
            match timer.poll(now) {
                Some(ProbeAction::Run) => self.due.push_back(target.id),
                Some(ProbeAction::ReportSlow(outcome, elapsed)) => {
                    reports.push(target.slow(outcome, elapsed));
                }
                _ => {}
            }
        }
        reports
    }

    /// Returns a target to run. Pass its result to [`ProbeSchedule::handle_done`].
    pub fn poll_run(&mut self) -> Option<ProbeId> {
        self.due.pop_front()
    }

    /// Ends a run that took `elapsed`, and schedules the next. `result` is `None` if the run was
    /// inconclusive. The run of a removed target is ignored.
    pub fn handle_done(
        &mut self,
        now: Instant,
        id: ProbeId,
        result: Option<ProbeOutcome>,
        elapsed: Duration,
    ) -> Option<ProbeReport> {
        let (target, timer) = self.targets.iter_mut().find(|(t, _)| t.id == id)?;
        match timer.handle_done(now, result.as_ref().map(|result| result.outcome))? {
            ProbeAction::ReportResult => Some(target.report(result?, elapsed)),
            ProbeAction::ReportSlow(outcome, _) => Some(target.slow(outcome, elapsed)),
            ProbeAction::Withdraw => Some(target.removed()),
            ProbeAction::Run => None,
        }
    }
}

impl ProbeTarget {
    fn removed(&self) -> ProbeReport {
        ProbeReport::Removed(self.probe, self.instance.clone())
    }

    fn slow(&self, outcome: Outcome, elapsed: Duration) -> ProbeReport {
        let result = ProbeOutcome {
            outcome,
            severity: self.severity,
            message: self.timeout_message.clone(),
        };
        self.report(result, elapsed)
    }

    fn report(&self, result: ProbeOutcome, elapsed: Duration) -> ProbeReport {
        ProbeReport::Result(ProbeResult {
            probe: self.probe,
            instance: self.instance.clone(),
            outcome: result.outcome,
            severity: result.severity,
            elapsed,
            message: result.message.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    fn target(id: u64) -> ProbeTarget {
        ProbeTarget {
            id: ProbeId(id),
            probe: "test",
            instance: Some(id.to_string().into()),
            timing: ProbeTiming {
                interval: Duration::from_secs(10),
                late_after: Duration::from_secs(2),
                timeout: Duration::from_secs(5),
                optional: false,
            },
            severity: Severity::Avoid,
            timeout_message: "hangs".into(),
        }
    }

    fn describe(reports: impl IntoIterator<Item = ProbeReport>) -> Vec<String> {
        let describe = |report| match report {
            ProbeReport::Result(r) => {
                let instance = r.instance.unwrap_or_default();
                format!("{instance} {} {}", r.outcome, r.message)
            }
            ProbeReport::Removed(_, instance) => format!("{} gone", instance.unwrap_or_default()),
        };
        reports.into_iter().map(describe).collect()
    }

    fn runs(schedule: &mut ProbeSchedule) -> Vec<u64> {
        std::iter::from_fn(|| Some(schedule.poll_run()?.0)).collect()
    }

    #[test]
    fn hung_target_is_reported_while_others_keep_running() {
        let mut schedule = ProbeSchedule::default();
        schedule.set_targets(at(0), &[target(1), target(2)]);
        schedule.handle_timeout(at(0));
        assert_eq!(runs(&mut schedule), [1, 2]);

        let done = schedule.handle_done(at(0), ProbeId(2), ProbeOutcome::good(), Duration::ZERO);
        assert_eq!(describe(done), ["2 good "]);
        for (seconds, expected) in [(2, "1 late hangs"), (5, "1 failed hangs")] {
            assert_eq!(schedule.deadline(), at(seconds));
            assert_eq!(describe(schedule.handle_timeout(at(seconds))), [expected]);
        }

        schedule.handle_timeout(at(10));
        assert_eq!(runs(&mut schedule), [2]);
    }

    #[test]
    fn new_list_keeps_the_timers_of_remaining_targets() {
        let mut schedule = ProbeSchedule::default();
        schedule.set_targets(at(0), &[target(1), target(2)]);
        schedule.handle_timeout(at(0));

        let removed = schedule.set_targets(at(1), &[target(2), target(3)]);
        assert_eq!(describe(removed), ["1 gone"]);
        schedule.handle_timeout(at(1));
        assert_eq!(runs(&mut schedule), [2, 3]);

        let failure = ProbeOutcome::failed(Severity::Avoid, "broken");
        let mut done =
            |id| schedule.handle_done(at(1), ProbeId(id), failure.clone(), Duration::ZERO);
        assert_eq!(done(1), None);
        assert_eq!(describe(done(2)), ["2 failed broken"]);
    }
}
