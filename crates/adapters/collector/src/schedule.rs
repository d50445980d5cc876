//! Collection intervals, adjusted for reader activity and the CPU budget.

use crate::collect::{Entry, Priority};
use crate::limits::{IDLE_INTERVAL, PUBLISHED_INTERVAL_MAX, THROTTLED_INTERVAL_MAX};
use std::time::Duration;

/// The current demand for samples, which determines how often collectors run.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Demand {
    /// Whether any client is reading the samples.
    pub has_readers: bool,
    /// Factor of at least 1 by which the CPU budget lengthens intervals. It applies only to
    /// on-demand collectors.
    pub slowdown: f64,
}

impl Default for Demand {
    /// Runs every collector at its normal interval.
    fn default() -> Self {
        Demand {
            has_readers: true,
            slowdown: 1.0,
        }
    }
}

/// The schedule of one collector.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Schedule {
    /// The configured or default interval.
    base: Duration,
    /// The interval while no client reads all samples.
    idle: Duration,
    priority: Priority,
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
            idle: IDLE_INTERVAL,
            priority,
        }
    }

    /// Sets the shortest interval that a subscriber has asked for, if any.
    pub(crate) fn set_wanted(&mut self, wanted: Option<Duration>) {
        self.idle = wanted.map_or(IDLE_INTERVAL, |wanted| wanted.min(IDLE_INTERVAL));
    }

    /// Returns the interval between runs under `demand`.
    pub(crate) fn interval(&self, demand: Demand) -> Duration {
        if self.priority != Priority::OnDemand {
            return self.base;
        }

        let throttled = self
            .base
            .mul_f64(demand.slowdown.clamp(1.0, f64::from(u16::MAX)))
            .min(THROTTLED_INTERVAL_MAX.max(self.base));
        if demand.has_readers {
            throttled
        } else {
            throttled.max(self.idle)
        }
    }

    /// Returns whether a run is due `elapsed` after the previous one, allowing 10% for timer
    /// jitter.
    pub(crate) fn is_due(&self, demand: Demand, elapsed: Duration) -> bool {
        elapsed >= self.interval(demand).mul_f64(0.9)
    }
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

    /// Checks the effective interval, in seconds, for a given priority and demand.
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
        let interval = Schedule::new(&entry, priority, None, ROUND).interval(Demand {
            has_readers,
            slowdown,
        });
        assert_eq!(
            interval.as_secs_f64(),
            expected,
            "{priority:?}, default {default_seconds} s, readers {has_readers}, slowdown {slowdown}"
        );
    }

    #[test]
    fn interval_depends_on_priority_and_demand() {
        use Priority::{Continuous, OnDemand, Published};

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

        // The slowdown is clamped at both ends.
        check(OnDemand, 0, true, 0.0, 1.0);
        check(OnDemand, 0, true, f64::INFINITY, 120.0);
        check(OnDemand, 600, true, 2.0, 600.0);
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
