//! Collection intervals, adjusted for reader activity and the CPU budget.

use crate::collect::{Entry, Priority, ScheduledBy, changes_rarely, is_detail};
use crate::limits::{
    DETAILS_PER_ROUND, IDLE_INTERVAL, KERNEL_TABLES_INTERVAL, PUBLISHED_INTERVAL_MAX, SLOWDOWN_MAX,
    SUBSCRIBED_INTERVAL_MAX, THROTTLED_INTERVAL_MAX,
};
use peermon_model::Instant;
use std::time::Duration;

/// Details are refreshed at least once in this many rounds, so that a short period applies to them too.
const IDLE_ROUNDS: u32 = 15;

/// The current demand for samples, which determines how often collectors run.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Demand {
    /// Whether any client is reading the samples.
    pub has_readers: bool,
    /// The fraction of one CPU that each on-demand collector may use, or `None` for no limit. Only
    /// those that need more are slowed down.
    pub cpu_share: Option<f64>,
}

impl Default for Demand {
    /// Runs every collector at its normal interval.
    fn default() -> Self {
        Demand {
            has_readers: true,
            cpu_share: None,
        }
    }
}

/// The schedule of one collector.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Schedule {
    /// The configured or default interval.
    base: Duration,
    /// The shortest interval that a subscriber has asked for.
    wanted: Option<Duration>,
    /// The interval of [`Entry::fast`], unless another is configured, and whether it is wanted.
    fast: Option<Duration>,
    is_fast: bool,
    priority: Priority,
    /// Whether the CPU budget applies. Self-scheduled collectors limit their own cost.
    is_budgeted: bool,
    /// Moving average of the CPU time of a run.
    cost: Option<Duration>,
}

impl Schedule {
    /// Creates a schedule whose interval is `configured` or the default, but at least one `round`.
    pub(crate) fn new(
        entry: &Entry,
        priority: Priority,
        configured: Option<Duration>,
        round: Duration,
    ) -> Self {
        Schedule {
            base: configured.unwrap_or(entry.interval).max(round),
            wanted: None,
            fast: entry
                .fast
                .filter(|_| configured.is_none())
                .map(|(_, fast)| fast.max(round)),
            is_fast: false,
            priority,
            is_budgeted: priority == Priority::OnDemand
                && entry.scheduled_by == ScheduledBy::Runner,
            cost: None,
        }
    }

    /// Sets the shortest interval that a subscriber has asked for, if any.
    pub(crate) fn set_wanted(&mut self, wanted: Option<Duration>) {
        self.wanted = wanted;
    }

    /// Sets whether a subscriber wants the interval of [`Entry::fast`].
    pub(crate) fn set_fast(&mut self, is_fast: bool) {
        self.is_fast = is_fast;
    }

    /// Returns whether the CPU budget applies, and so needs the CPU time of each run.
    pub(crate) fn is_budgeted(&self) -> bool {
        self.is_budgeted
    }

    /// Records the CPU time of a run.
    pub(crate) fn record_cost(&mut self, cost: Duration) {
        if self.is_budgeted {
            self.cost = Some(self.cost.map_or(cost, |mean| (mean * 3 + cost) / 4));
        }
    }

    /// Returns the fraction of one CPU that the collector needs at its normal interval, or zero if
    /// the CPU budget does not apply to it.
    pub(crate) fn load(&self, demand: Demand) -> f64 {
        let load = |cost: Duration| cost.div_duration_f64(self.normal_interval(demand));
        self.cost.map_or(0.0, load)
    }

    /// Returns the factor by which the CPU budget lengthens the interval, if it does.
    pub(crate) fn slowdown(&self, demand: Demand) -> Option<f64> {
        let factor = self
            .interval(demand)
            .div_duration_f64(self.normal_interval(demand));
        (factor > 1.0).then_some(factor)
    }

    /// Returns the interval between runs under `demand`.
    pub(crate) fn interval(&self, demand: Demand) -> Duration {
        let normal = self.normal_interval(demand);
        let Some((cost, share)) = self.cost.zip(demand.cpu_share) else {
            return normal;
        };

        let longest = match self.wanted {
            Some(_) => SUBSCRIBED_INTERVAL_MAX,
            None => THROTTLED_INTERVAL_MAX,
        };
        let affordable = Duration::try_from_secs_f64(cost.as_secs_f64() / share).unwrap_or(longest);
        affordable
            .min(longest)
            .min(self.base * SLOWDOWN_MAX)
            .max(normal)
    }

    /// Returns the interval without the CPU budget.
    fn normal_interval(&self, demand: Demand) -> Duration {
        if let Some(fast) = self.fast.filter(|_| self.is_fast) {
            return fast;
        }
        let can_idle = matches!(self.priority, Priority::OnDemand | Priority::FaultDetector);
        if demand.has_readers || !can_idle {
            return self.base;
        }
        let idle = self.wanted.unwrap_or(IDLE_INTERVAL).min(IDLE_INTERVAL);
        self.base.max(idle)
    }

    /// Returns whether a run is due `elapsed` after the previous one.
    pub(crate) fn is_due(&self, demand: Demand, elapsed: Duration) -> bool {
        has_elapsed(self.interval(demand), elapsed)
    }
}

/// When a collector refreshes its [details](crate::collect::is_detail). Its vitals follow its
/// [`Schedule`].
pub(crate) struct DetailSchedule {
    /// Whether a custom vital selects one of the series, which must then always be fresh.
    pub(crate) is_published: bool,
    /// The shortest interval that a subscriber has asked for.
    pub(crate) wanted: Option<Duration>,
    /// The interval while only history reads the series.
    idle: Duration,
    last_refresh: Option<Instant>,
}

impl DetailSchedule {
    /// Creates a schedule for a runner whose rounds have the interval `round`.
    pub(crate) fn new(round: Duration) -> DetailSchedule {
        DetailSchedule {
            is_published: false,
            wanted: None,
            idle: SUBSCRIBED_INTERVAL_MAX.min(round * IDLE_ROUNDS),
            last_refresh: None,
        }
    }

    /// Returns whether this run refreshes the details of a collector that has so many `series`.
    pub(crate) fn try_refresh(&mut self, now: Instant, demand: Demand, series: usize) -> bool {
        let wanted = self
            .wanted
            .filter(|wanted| *wanted < SUBSCRIBED_INTERVAL_MAX);
        let for_readers = demand.has_readers.then_some(KERNEL_TABLES_INTERVAL);
        let interval = match wanted.into_iter().chain(for_readers).min() {
            _ if self.is_published => Duration::ZERO,
            Some(_) if series <= DETAILS_PER_ROUND => Duration::ZERO,
            Some(interval) => interval,
            None => self.idle,
        };

        let is_due = self
            .last_refresh
            .is_none_or(|at| has_elapsed(interval, now.since(at)));
        if is_due {
            self.last_refresh = Some(now);
        }
        is_due
    }
}

/// Returns whether `elapsed` has reached `interval`, allowing 10% for timer jitter.
fn has_elapsed(interval: Duration, elapsed: Duration) -> bool {
    elapsed >= with_jitter(interval)
}

fn with_jitter(interval: Duration) -> Duration {
    interval.mul_f64(0.9)
}

/// Lists the metrics whose interval depends on their readers, each with the least time between two
/// samples while only history reads it. `round` is the interval of the rounds.
pub fn idle_intervals(round: Duration) -> impl Iterator<Item = (&'static str, Duration)> {
    let of_details = DetailSchedule::new(round).idle;
    crate::COLLECTORS.iter().flat_map(move |entry| {
        let can_idle = matches!(entry.priority, Priority::OnDemand | Priority::FaultDetector);
        let interval = if can_idle {
            SUBSCRIBED_INTERVAL_MAX
        } else {
            of_details
        };
        let metrics = entry.metrics.iter().filter(move |metric| {
            (can_idle || (entry.has_summary && is_detail(metric))) && !changes_rarely(metric)
        });
        metrics.map(move |metric| (&*metric.name, with_jitter(interval)))
    })
}

/// Returns the longest configurable interval for a collector, or `None` if the name is unknown.
pub fn interval_max(collector: &str) -> Option<Duration> {
    let entry = crate::COLLECTORS.iter().find(|e| e.name == collector)?;
    Some(if entry.priority == Priority::Published {
        PUBLISHED_INTERVAL_MAX
    } else {
        crate::limits::INTERVAL_MAX
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: Duration = Duration::from_secs(1);

    /// Checks the effective interval, in seconds, of a collector that needs `slowdown` times its
    /// share of the CPU.
    fn check(
        priority: Priority,
        default_seconds: u64,
        has_readers: bool,
        slowdown: f64,
        expected: f64,
    ) {
        let entry = Entry {
            interval: Duration::from_secs(default_seconds),
            ..crate::COLLECTORS[0]
        };
        let mut schedule = Schedule::new(&entry, priority, None, ROUND);
        schedule.record_cost(entry.interval.max(ROUND));
        let interval = schedule.interval(Demand {
            has_readers,
            cpu_share: Some(1.0 / slowdown),
        });
        assert_eq!(
            interval.as_secs_f64(),
            expected,
            "{priority:?}, default {default_seconds} s, readers {has_readers}, slowdown {slowdown}"
        );
    }

    #[test]
    fn interval_depends_on_priority_and_demand() {
        use Priority::{Continuous, FaultDetector, OnDemand, Published};

        // Gossiped metrics are never slowed down.
        check(Published, 0, false, 16.0, 1.0);
        check(Published, 10, false, 16.0, 10.0);

        // No readers.
        check(OnDemand, 0, false, 1.0, 30.0);
        check(OnDemand, 60, false, 1.0, 60.0);
        check(Continuous, 0, false, 1.0, 1.0);

        // Active readers, with and without throttling.
        check(OnDemand, 0, true, 1.0, 1.0);
        check(OnDemand, 0, true, 2.5, 2.5);
        check(OnDemand, 10, true, 16.0, 120.0);
        check(Continuous, 0, true, 4.0, 1.0);
        check(FaultDetector, 10, true, 16.0, 10.0);

        // The slowdown is clamped at both ends.
        check(OnDemand, 0, true, 0.0, 1.0);
        check(OnDemand, 0, true, f64::INFINITY, 16.0);
        check(OnDemand, 600, true, 2.0, 600.0);
    }

    #[test]
    fn subscribed_collector_runs_at_least_every_15_seconds() {
        let interval = Some(Duration::from_secs(5));
        let mut schedule =
            Schedule::new(&crate::COLLECTORS[0], Priority::OnDemand, interval, ROUND);
        schedule.record_cost(Duration::from_millis(100));
        schedule.set_wanted(Some(Duration::from_secs(30)));
        let demand = Demand {
            has_readers: true,
            cpu_share: Some(0.001),
        };
        assert_eq!(schedule.interval(demand), Duration::from_secs(15));
        assert_eq!(schedule.slowdown(demand), Some(3.0));
    }

    #[test]
    fn slightly_early_round_is_due() {
        let schedule = Schedule::new(
            &crate::COLLECTORS[0],
            Priority::OnDemand,
            Some(Duration::from_secs(5)),
            ROUND,
        );
        let due = |ms| schedule.is_due(Demand::default(), Duration::from_millis(ms));
        assert!(!due(4000) && due(4990) && due(5010));
    }

    #[test]
    fn published_collectors_have_shorter_max_interval() {
        assert_eq!(interval_max("cpu"), Some(PUBLISHED_INTERVAL_MAX));
        assert_eq!(interval_max("fans"), Some(crate::limits::INTERVAL_MAX));
        assert_eq!(interval_max("fan"), None);
    }
}
