//! Enforces the daemon's CPU budget by running the most expensive optional work less often.
//!
//! The budget counts only work that it can slow. Each collector reports the CPU time that it needs.
//! If the sum exceeds the budget, all get the same maximum *share*, which slows only those that need
//! more.

use peermon_collector::limits::SLOWDOWN_MAX;
use peermon_model::{CollectorReport, Instant};
use std::time::Duration;

/// Time between changes of the share. It also lets the cost of the first runs average out.
const REVIEW_INTERVAL: Duration = Duration::from_secs(10);
/// Throttling aims for this fraction of the budget and ends below it, so that it does not flap.
const TARGET: f64 = 0.8;
/// Number of CPUs to which the configured budget applies. Larger hosts have more devices to read,
/// and get proportionally more.
const REFERENCE_CPUS: f64 = 32.0;

/// Derives each collector's share of the CPU from what all of them need.
#[derive(Clone, Debug)]
pub(crate) struct CpuBudget {
    /// Fraction of one CPU, or `None` for no limit.
    configured: Option<f64>,
    /// Factor of at least 1 for the size of the host.
    scale: f64,
    reviewed_at: Option<Instant>,
    share: Option<f64>,
    /// Fraction of one CPU that the collectors need at their normal intervals.
    needed: f64,
    used: Option<f64>,
    /// The collectors that are slowed, and their factors.
    slowed: Vec<(&'static str, f64)>,
}

/// A change in the throttling state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ThrottleChange {
    /// Some collectors are now throttled.
    Started,
    /// All collectors are back at their normal intervals.
    Stopped,
}

impl CpuBudget {
    pub(crate) fn new(configured: Option<f64>) -> Self {
        CpuBudget {
            configured,
            scale: 1.0,
            reviewed_at: None,
            share: None,
            needed: 0.0,
            used: None,
            slowed: Vec::new(),
        }
    }

    /// Changes the configured limit, and ends throttling until the next review.
    pub(crate) fn set_limit(&mut self, configured: Option<f64>) {
        if configured != self.configured {
            self.configured = configured;
            self.share = None;
        }
    }

    /// Returns the limit for this host as a fraction of one CPU, or `None` if unlimited.
    pub(crate) fn limit(&self) -> Option<f64> {
        Some(self.configured? * self.scale)
    }

    /// Returns the fraction of one CPU used by the collectors that the budget can slow.
    pub(crate) fn used(&self) -> Option<f64> {
        self.used
    }

    /// Returns the fraction of one CPU that one collector may use, or `None` if all fit.
    pub(crate) fn share(&self) -> Option<f64> {
        self.share
    }

    /// Returns the largest factor by which a collector is slowed, or 1.
    pub(crate) fn slowdown(&self) -> f64 {
        let factors = self.slowed.iter().map(|(_, factor)| *factor);
        factors.fold(1.0, f64::max)
    }

    /// Returns the slowdown of sampling for subscribers that needs `load` of a CPU. It has the same
    /// limit as the collectors, but neither slows the other.
    pub(crate) fn sampling_slowdown(&self, load: f64) -> u32 {
        let factor = self.limit().map_or(1.0, |limit| (load / limit).ceil());
        (factor as u32).clamp(1, SLOWDOWN_MAX)
    }

    /// Records the reports of a round on a host with `cpus` logical CPUs.
    pub(crate) fn update(
        &mut self,
        now: Instant,
        cpus: f64,
        reports: &[CollectorReport],
    ) -> Option<ThrottleChange> {
        let was_slowed = !self.slowed.is_empty();
        let used = |report: &CollectorReport| report.load / report.slowdown.unwrap_or(1.0);
        let slowed = |report: &CollectorReport| Some((report.collector, report.slowdown?));
        self.scale = (cpus / REFERENCE_CPUS).max(1.0);
        self.needed = reports.iter().map(|report| report.load).sum();
        self.used = Some(reports.iter().map(used).sum());
        self.slowed = reports.iter().filter_map(slowed).collect();

        if now.since(*self.reviewed_at.get_or_insert(now)) >= REVIEW_INTERVAL {
            self.reviewed_at = Some(now);
            self.share = self
                .limit()
                .filter(|limit| self.share.is_some() || self.needed > *limit)
                .and_then(|limit| fair_share(reports, limit * TARGET));
        }

        match (was_slowed, !self.slowed.is_empty()) {
            (false, true) => Some(ThrottleChange::Started),
            (true, false) => Some(ThrottleChange::Stopped),
            _ => None,
        }
    }

    /// Says which collectors are throttled and why, or returns `None` if none is.
    pub(crate) fn reason(&self) -> Option<String> {
        // Round the limit to hide floating-point noise.
        let limit = (self.limit()? * 1e6).round() / 1e4;
        let names: Vec<_> = self.slowed.iter().map(|(name, _)| *name).collect();
        (!names.is_empty()).then(|| {
            format!(
                "{} (optional collectors need {:.2}% of one core; the budget is {limit}%)",
                names.join(", "),
                self.needed * 100.0
            )
        })
    }
}

/// Returns the limit per collector at which their loads add up to `total`, or `None` if they need
/// no more than that.
fn fair_share(reports: &[CollectorReport], total: f64) -> Option<f64> {
    let mut loads: Vec<f64> = reports.iter().map(|report| report.load).collect();
    loads.sort_by(f64::total_cmp);

    let mut left = total;
    for (index, load) in loads.iter().enumerate() {
        let share = left / (loads.len() - index) as f64;
        if *load > share {
            return Some(share);
        }
        left -= load;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a minute of collectors with the given loads, and returns the changes.
    fn run(
        budget: &mut CpuBudget,
        cpus: f64,
        loads: &[(&'static str, f64)],
    ) -> Vec<ThrottleChange> {
        let start = budget.reviewed_at.unwrap_or(Instant::ZERO);
        let mut changes = Vec::new();
        for second in 0..60 {
            let report = |&(collector, load): &(&'static str, f64)| CollectorReport {
                collector,
                load,
                slowdown: budget
                    .share()
                    .map(|s| load / s)
                    .filter(|factor| *factor > 1.0),
                ..CollectorReport::default()
            };
            let reports: Vec<_> = loads.iter().map(report).collect();
            changes.extend(budget.update(start + Duration::from_secs(second), cpus, &reports));
        }
        changes
    }

    #[test]
    fn only_the_most_expensive_collectors_are_slowed() {
        let mut budget = CpuBudget::new(Some(0.01));
        let loads = [("a", 0.0), ("b", 0.03), ("c", 0.002), ("d", 0.006)];
        assert_eq!(run(&mut budget, 4.0, &loads), [ThrottleChange::Started]);
        assert_eq!(
            budget.reason().as_deref(),
            Some("b, d (optional collectors need 3.80% of one core; the budget is 1%)")
        );
        assert!((budget.slowdown() - 10.0).abs() < 1e-9);
        assert!(budget.used() <= budget.limit());

        budget.set_limit(None);
        assert_eq!(run(&mut budget, 4.0, &loads), [ThrottleChange::Stopped]);
    }

    #[test]
    fn budget_grows_with_the_host() {
        let mut budget = CpuBudget::new(Some(0.01));
        assert_eq!(run(&mut budget, 256.0, &[("a", 0.07)]), []);
        assert_eq!(budget.limit(), Some(0.08));
    }

    #[test]
    fn load_near_the_budget_does_not_flap() {
        let mut budget = CpuBudget::new(Some(0.01));
        for (load, change) in [
            (0.009, None),
            (0.011, Some(ThrottleChange::Started)),
            (0.009, None),
            (0.007, Some(ThrottleChange::Stopped)),
            (0.009, None),
        ] {
            let changes = run(&mut budget, 4.0, &[("a", load)]);
            assert_eq!(changes, change.as_slice(), "{load}");
        }
    }

    #[test]
    fn sampling_is_slowed_only_by_its_own_load() {
        let mut budget = CpuBudget::new(Some(0.01));
        run(&mut budget, 4.0, &[("a", 0.5)]);
        let slowdowns = [0.0, 0.009, 0.025, 9.0].map(|load| budget.sampling_slowdown(load));
        assert_eq!(slowdowns, [1, 1, 3, SLOWDOWN_MAX]);
        assert_eq!(CpuBudget::new(None).sampling_slowdown(9.0), 1);
    }
}
