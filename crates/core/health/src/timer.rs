//! Decides when a self-probe runs, and which of its runs are reported.

use crate::RECOVERY_STREAK;
use crate::peers::STALL_THRESHOLD;
use peermon_model::{Instant, Outcome};
use std::time::Duration;

/// Interval between runs after a failure, so that recovery is detected quickly.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(1);

/// The timing rules of one probe target.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct ProbeTiming {
    /// Time between runs while the target is healthy.
    pub interval: Duration,
    /// Duration after which a run is late.
    pub late_after: Duration,
    /// Duration after which a run has failed.
    pub timeout: Duration,
    /// Whether to report nothing until the first success.
    pub optional: bool,
}

/// An action that a [`ProbeTimer`] requests from its caller.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ProbeAction {
    /// Start a run, and call [`ProbeTimer::handle_done`] when it finishes.
    Run,
    /// Report the result that the run returned.
    ReportResult,
    /// Report that the run is slow, with its outcome and its duration so far.
    ReportSlow(Outcome, Duration),
    /// Withdraw the earlier reports.
    Withdraw,
}

/// The schedule of one probe target.
#[derive(Debug)]
pub(crate) struct ProbeTimer {
    timing: ProbeTiming,
    /// Time of the next run or, during a run, of the next report that it is slow.
    deadline: Instant,
    /// Start of the run in progress, and the outcome already reported for it.
    run: Option<(Instant, Outcome)>,
    /// Remaining runs at [`RECOVERY_INTERVAL`].
    recovery_runs: u32,
    has_succeeded: bool,
    /// Whether the last report was a timeout, which a run without a result withdraws.
    timeout_reported: bool,
    /// Whether the process was paused during the run, which makes its result meaningless.
    was_paused: bool,
}

impl ProbeTimer {
    /// Creates a timer whose first run is due at `now`.
    pub(crate) fn new(now: Instant, timing: ProbeTiming) -> Self {
        ProbeTimer {
            timing,
            deadline: now,
            run: None,
            recovery_runs: 0,
            has_succeeded: false,
            timeout_reported: false,
            was_paused: false,
        }
    }

    /// Replaces the rules, starting with the next deadline.
    pub(crate) fn set_timing(&mut self, timing: ProbeTiming) {
        self.timing = timing;
    }

    /// Returns the time at which [`ProbeTimer::poll`] must next be called.
    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Changes the time of the next run. The deadlines of a run in progress stay.
    pub(crate) fn move_next_run(&mut self, change: impl FnOnce(Instant) -> Instant) {
        if self.run.is_none() {
            self.deadline = change(self.deadline);
        }
    }

    /// Times the run from `now` if the caller has missed the deadline, as when the machine slept. This
    /// happens once in a run, so a hung run is still reported.
    fn detect_pause(&mut self, now: Instant) {
        if let Some((started, Outcome::Good)) = &mut self.run
            && now.since(self.deadline) > STALL_THRESHOLD
            && !self.was_paused
        {
            *started = now;
            self.deadline = now + self.timing.late_after;
            self.was_paused = true;
        }
    }

    /// Starts a due run, or reports an overdue one.
    pub(crate) fn poll(&mut self, now: Instant) -> Option<ProbeAction> {
        self.detect_pause(now);
        if now < self.deadline {
            return None;
        }
        let Some((started, _)) = self.run else {
            self.run = Some((now, Outcome::Good));
            self.deadline = now + self.timing.late_after;
            return Some(ProbeAction::Run);
        };

        // Report again when the timeout expires, and then once per interval.
        let (outcome, next) = if now - started >= self.timing.timeout {
            (Outcome::Failed, now + self.timing.interval)
        } else {
            (Outcome::Late, started + self.timing.timeout)
        };
        self.run = Some((started, outcome));
        self.deadline = next;
        self.recovery_runs = RECOVERY_STREAK;
        if self.is_suppressed() {
            return None;
        }
        self.timeout_reported = true;
        Some(ProbeAction::ReportSlow(outcome, now - started))
    }

    /// Ends the run and schedules the next. `result` is `None` if the run was inconclusive.
    pub(crate) fn handle_done(
        &mut self,
        now: Instant,
        result: Option<Outcome>,
    ) -> Option<ProbeAction> {
        self.detect_pause(now);
        let (started, reported) = self.run.take()?;
        if std::mem::take(&mut self.was_paused) {
            self.deadline = now;
            return None;
        }
        let speed = match now - started {
            waited if waited >= self.timing.timeout => Outcome::Failed,
            waited if waited >= self.timing.late_after => Outcome::Late,
            _ => Outcome::Good,
        };
        self.recovery_runs = self.recovery_runs.saturating_sub(1);

        // A run without a result is reported only if it was slow.
        let (outcome, action) = match result {
            None if speed == Outcome::Good => {
                self.deadline = now + self.timing.interval;
                return std::mem::take(&mut self.timeout_reported).then_some(ProbeAction::Withdraw);
            }
            Some(outcome) if outcome >= speed => (outcome, ProbeAction::ReportResult),
            _ => (speed, ProbeAction::ReportSlow(speed, now - started)),
        };

        if outcome == Outcome::Good {
            self.has_succeeded = true;
        } else if !self.is_suppressed() {
            self.recovery_runs = RECOVERY_STREAK;
        }
        let interval = match self.recovery_runs {
            0 => self.timing.interval,
            _ => self.timing.interval.min(RECOVERY_INTERVAL),
        };
        // Scheduling from the start time keeps targets aligned, so they share one wake-up.
        self.deadline = (started + interval).max(now + interval / 2);

        self.timeout_reported = action != ProbeAction::ReportResult;
        let is_repeat = outcome == reported && outcome != Outcome::Good;
        (!is_repeat && !self.is_suppressed()).then_some(action)
    }

    /// Returns whether this is an optional target that has never succeeded.
    fn is_suppressed(&self) -> bool {
        self.timing.optional && !self.has_succeeded
    }
}

#[cfg(test)]
mod tests {
    use super::ProbeAction::{ReportResult, ReportSlow, Run, Withdraw};
    use super::*;
    use Outcome::{Failed, Good, Late};

    const fn secs(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + secs(seconds)
    }

    fn timer(optional: bool) -> ProbeTimer {
        let timing = ProbeTiming {
            interval: secs(10),
            late_after: secs(2),
            timeout: secs(5),
            optional,
        };
        ProbeTimer::new(at(0), timing)
    }

    /// Completes the next run instantly. Returns the action and the delay until the run after it.
    fn run(timer: &mut ProbeTimer, result: Option<Outcome>) -> (Option<ProbeAction>, Duration) {
        let now = timer.deadline();
        assert_eq!(timer.poll(now), Some(Run));
        (timer.handle_done(now, result), timer.deadline() - now)
    }

    #[test]
    fn hung_run_is_late_then_failed_then_withdrawn() {
        let mut timer = timer(false);
        assert_eq!(timer.poll(at(0)), Some(Run));
        assert_eq!(timer.poll(at(1)), None);
        for (seconds, outcome) in [(2, Late), (5, Failed), (15, Failed)] {
            assert_eq!(timer.deadline(), at(seconds));
            let expected = ReportSlow(outcome, secs(seconds));
            assert_eq!(timer.poll(at(seconds)), Some(expected));
        }

        assert_eq!(timer.handle_done(at(16), Some(Good)), None);
        assert_eq!(run(&mut timer, None), (Some(Withdraw), secs(10)));
        assert_eq!(run(&mut timer, None), (None, secs(10)));
    }

    #[test]
    fn run_that_spans_a_sleep_is_repeated_unless_it_hangs() {
        let mut timer = timer(false);
        assert_eq!(timer.poll(at(0)), Some(Run));
        assert_eq!(timer.handle_done(at(600), Some(Failed)), None);

        assert_eq!(timer.poll(at(600)), Some(Run));
        assert_eq!(timer.poll(at(1200)), None);
        assert_eq!(timer.poll(at(1205)), Some(ReportSlow(Failed, secs(5))));
    }

    #[test]
    fn failure_shortens_the_interval_until_recovery() {
        let mut timer = timer(false);
        assert_eq!(run(&mut timer, Some(Failed)), (Some(ReportResult), secs(1)));
        for _ in 1..RECOVERY_STREAK {
            assert_eq!(run(&mut timer, Some(Good)).1, secs(1));
        }
        assert_eq!(run(&mut timer, Some(Good)).1, secs(10));
    }

    #[test]
    fn optional_target_is_not_reported_before_its_first_success() {
        let mut timer = timer(true);
        assert_eq!(run(&mut timer, Some(Failed)), (None, secs(10)));
        assert_eq!(run(&mut timer, Some(Good)).0, Some(ReportResult));
        assert_eq!(run(&mut timer, Some(Failed)).0, Some(ReportResult));
    }
}
