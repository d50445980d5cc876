//! Enforces the daemon's CPU budget by running deferrable collectors less often.
//!
//! Measured CPU usage determines a slowdown factor, which multiplies the collector intervals. To
//! avoid oscillation, the factor is reduced by [`STEP_DOWN`] only when usage would still be within
//! the budget after that step.

use peermon_model::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// Measurement window, long enough to average out a burst of requests or one slow collection.
const WINDOW: Duration = Duration::from_secs(10);
/// Maximum slowdown factor. Larger factors save almost nothing.
const SLOWDOWN_MAX: f64 = 16.0;
/// Bounds on the growth of the slowdown per window. The upper bound limits the effect of an
/// outlier.
const STEP_UP: std::ops::RangeInclusive<f64> = 1.1..=2.0;
/// Divisor applied to the slowdown after a window of low usage.
const STEP_DOWN: f64 = 1.25;
/// Usage below this fraction of the budget counts as low.
const LOW_USAGE: f64 = 1.0 / STEP_DOWN;
/// Consecutive low-usage windows required before the slowdown is reduced.
const LOW_USAGE_WINDOWS: u32 = 3;
/// Number of windows whose mean must also exceed the budget, so that a burst once a minute is
/// ignored.
const RECENT_WINDOWS: usize = 6;
/// Slowdown factors below this are rounded down to 1.
const NEAR_ONE: f64 = 1.05;

/// Tracks CPU usage and derives the collector slowdown from it.
#[derive(Clone, Debug)]
pub(crate) struct CpuBudget {
    /// Fraction of one CPU, or `None` for no limit.
    limit: Option<f64>,
    /// Start of the current window and the process's CPU time at that point.
    window_start: Option<(Instant, Duration)>,
    /// Fraction of one CPU used in the last complete window.
    used: Option<f64>,
    /// Usage in recent windows since the slowdown was last increased.
    recent: VecDeque<f64>,
    slowdown: f64,
    low_usage_windows: u32,
}

/// A change in the throttling state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ThrottleChange {
    /// Collectors are now throttled.
    Started,
    /// Collectors are back at their normal intervals.
    Stopped,
    /// Usage exceeds the budget even at the maximum slowdown.
    Exhausted,
}

impl CpuBudget {
    pub(crate) fn new(limit: Option<f64>) -> Self {
        CpuBudget {
            limit,
            window_start: None,
            used: None,
            recent: VecDeque::new(),
            slowdown: 1.0,
            low_usage_windows: 0,
        }
    }

    /// Changes the limit and keeps the measurements.
    pub(crate) fn set_limit(&mut self, limit: Option<f64>) {
        self.limit = limit;
        self.low_usage_windows = 0;
        if limit.is_none() {
            self.slowdown = 1.0;
        }
    }

    /// Returns the limit as a fraction of one CPU, or `None` if unlimited.
    pub(crate) fn limit(&self) -> Option<f64> {
        self.limit
    }

    /// Returns the fraction of one CPU used in the last complete window.
    pub(crate) fn used(&self) -> Option<f64> {
        self.used
    }

    /// Returns the factor by which the intervals of deferrable collectors are multiplied.
    pub(crate) fn slowdown(&self) -> f64 {
        self.slowdown
    }

    /// Records the process's cumulative CPU time. Call about once a second.
    pub(crate) fn update(&mut self, now: Instant, cpu_time: Duration) -> Option<ThrottleChange> {
        let (window_start, cpu_time_at_start) = *self.window_start.get_or_insert((now, cpu_time));
        let elapsed = now - window_start;
        if elapsed < WINDOW {
            return None;
        }

        self.window_start = Some((now, cpu_time));
        let used = cpu_time.saturating_sub(cpu_time_at_start).as_secs_f64() / elapsed.as_secs_f64();
        self.used = Some(used);
        self.adjust(used)
    }

    /// Adjusts the slowdown after a window that used the given fraction of one CPU.
    fn adjust(&mut self, used: f64) -> Option<ThrottleChange> {
        let limit = self.limit?;
        let utilisation = used / limit;
        self.recent.push_back(used);
        if self.recent.len() > RECENT_WINDOWS {
            self.recent.pop_front();
        }
        let mean = self.recent.iter().sum::<f64>() / self.recent.len() as f64;

        let previous = self.slowdown;
        self.low_usage_windows = if utilisation < LOW_USAGE {
            self.low_usage_windows.saturating_add(1)
        } else {
            0
        };
        if utilisation > 1.0 && mean > limit {
            self.recent.clear();
            self.slowdown =
                (previous * utilisation.clamp(*STEP_UP.start(), *STEP_UP.end())).min(SLOWDOWN_MAX);
            return match previous {
                1.0 => Some(ThrottleChange::Started),
                SLOWDOWN_MAX => Some(ThrottleChange::Exhausted),
                _ => None,
            };
        }

        if self.low_usage_windows >= LOW_USAGE_WINDOWS && previous > 1.0 {
            let reduced = previous / STEP_DOWN;
            self.slowdown = if reduced < NEAR_ONE { 1.0 } else { reduced };
        }
        (self.slowdown == 1.0 && previous > 1.0).then_some(ThrottleChange::Stopped)
    }

    /// Explains why collectors are throttled, or returns `None` if they are not.
    pub(crate) fn reason(&self) -> Option<String> {
        // Round the limit to hide floating-point noise.
        let (limit, used) = ((self.limit? * 1e6).round() / 1e4, self.used? * 100.0);
        if self.slowdown <= 1.0 {
            return None;
        }

        let reason = match () {
            () if used <= limit => {
                format!("CPU usage is {used:.2}% with throttling; the budget is {limit}%")
            }
            () if self.slowdown < SLOWDOWN_MAX => {
                format!("CPU usage is {used:.2}%; the budget is {limit}%")
            }
            () => format!(
                "CPU usage is {used:.2}% at maximum throttling; the budget of {limit}% is too \
                 small for vitals, gossip, self-probes and API requests"
            ),
        };
        Some(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a daemon with the given fixed and deferrable CPU costs. Returns the slowdown after
    /// each window and all state changes.
    fn run(
        budget: &mut CpuBudget,
        fixed: f64,
        deferrable: f64,
        windows: usize,
    ) -> (Vec<f64>, Vec<ThrottleChange>) {
        let (mut slowdowns, mut changes) = (Vec::new(), Vec::new());
        for _ in 0..windows {
            changes.extend(budget.adjust(fixed + deferrable / budget.slowdown()));
            slowdowns.push(budget.slowdown());
        }
        (slowdowns, changes)
    }

    fn at_one_percent() -> CpuBudget {
        CpuBudget::new(Some(0.01))
    }

    #[test]
    fn no_throttling_within_budget() {
        assert_eq!(
            run(&mut at_one_percent(), 0.002, 0.006, 100),
            (vec![1.0; 100], vec![])
        );
        assert_eq!(
            run(&mut CpuBudget::new(None), 0.5, 0.5, 100),
            (vec![1.0; 100], vec![])
        );
    }

    #[test]
    fn slowdown_converges_when_over_budget() {
        for deferrable in [0.009, 0.012, 0.02, 0.05, 0.1] {
            let mut budget = at_one_percent();
            let (slowdowns, changes) = run(&mut budget, 0.002, deferrable, 200);
            assert_eq!(changes, [ThrottleChange::Started], "{deferrable}");
            assert!(
                slowdowns.is_sorted() && slowdowns.windows(2).all(|w| w[1] <= w[0] * STEP_UP.end()),
                "{slowdowns:?}"
            );
            let cost = 0.002 + deferrable / budget.slowdown();
            assert!(
                (0.007..=0.01).contains(&cost),
                "{deferrable}: cost {cost} should be just within the budget"
            );
            assert_eq!(
                slowdowns[20], slowdowns[199],
                "slowdown should be stable: {slowdowns:?}"
            );
        }
    }

    #[test]
    fn slowdown_decreases_gradually() {
        let mut budget = at_one_percent();
        run(&mut budget, 0.002, 0.05, 50);
        let peak = budget.slowdown();
        let (slowdowns, changes) = run(&mut budget, 0.002, 0.002, 50);
        assert_eq!(
            slowdowns[..LOW_USAGE_WINDOWS as usize - 1],
            [peak; LOW_USAGE_WINDOWS as usize - 1],
            "a brief drop in usage should be ignored"
        );
        assert!(
            slowdowns
                .windows(2)
                .all(|w| w[1] >= w[0] / STEP_DOWN / NEAR_ONE),
            "{slowdowns:?}"
        );
        assert_eq!(
            (changes, budget.slowdown(), budget.reason()),
            (vec![ThrottleChange::Stopped], 1.0, None)
        );
    }

    #[test]
    fn usage_near_budget_keeps_slowdown_stable() {
        let mut budget = at_one_percent();
        budget.adjust(0.015);
        let slowdown = budget.slowdown();
        for used in [0.0079, 0.0079, 0.0081, 0.0099, 0.0079, 0.0079, 0.01].repeat(20) {
            assert_eq!(budget.adjust(used), None);
            assert_eq!(budget.slowdown(), slowdown);
        }
    }

    #[test]
    fn burst_once_a_minute_is_ignored() {
        let mut budget = at_one_percent();
        let minutes = [0.003, 0.003, 0.003, 0.003, 0.003, 0.02].repeat(60);
        assert_eq!(
            minutes
                .into_iter()
                .filter_map(|used| budget.adjust(used))
                .collect::<Vec<_>>(),
            []
        );
    }

    #[test]
    fn fixed_cost_over_budget_is_reported() {
        let mut budget = at_one_percent();
        budget.used = Some(0.03);
        let (slowdowns, changes) = run(&mut budget, 0.03, 0.01, 10);
        assert_eq!(slowdowns[9], SLOWDOWN_MAX);
        assert!(
            changes[0] == ThrottleChange::Started
                && changes[1..].iter().all(|c| *c == ThrottleChange::Exhausted)
                && changes.len() > 3,
            "{changes:?}"
        );
        assert!(
            budget
                .reason()
                .expect("collectors are throttled")
                .contains("too small")
        );

        budget.set_limit(None);
        assert_eq!((budget.slowdown(), budget.reason()), (1.0, None));
    }

    #[test]
    fn usage_is_averaged_over_window() {
        let mut budget = at_one_percent();
        let at = |s: u64| Instant::from_millis(s * 1000);
        // A burst of 80 ms in one second, then nothing.
        let totals =
            (0..=10).map(|s| (at(s), Duration::from_millis(if s == 0 { 500 } else { 580 })));
        let changes: Vec<_> = totals
            .filter_map(|(now, cpu_time)| budget.update(now, cpu_time))
            .collect();
        assert_eq!((changes, budget.used()), (vec![], Some(0.008)));

        assert_eq!(
            budget.update(at(20), Duration::from_millis(780)),
            Some(ThrottleChange::Started)
        );
        assert_eq!(budget.slowdown(), 2.0);
        assert_eq!(
            budget.reason().as_deref(),
            Some("CPU usage is 2.00%; the budget is 1%")
        );
    }
}
