//! System clocks.
//!
//! Timers use `CLOCK_BOOTTIME`, which includes time spent suspended and is unaffected by changes to
//! the wall clock.

use peermon_model::Instant;
use peermon_platform::clock::{suspended_time, unix_time, uptime};
use rustix::time::Timespec;
use std::time::Duration;

pub(crate) use peermon_platform::clock::{process_time, thread_time};

/// Returns the time since boot.
pub(crate) fn now() -> Instant {
    Instant::ZERO + uptime()
}

/// Returns the Unix time in seconds, or 0 if the wall clock is before 1970.
pub(crate) fn unix_seconds() -> u64 {
    unix_millis() / 1000
}

/// Returns the Unix time in milliseconds, or 0 if the wall clock is before 1970.
pub(crate) fn unix_millis() -> u64 {
    unix_time().as_millis() as u64
}

/// Converts a duration to a `Timespec`, saturating on overflow.
pub(crate) fn timespec(d: Duration) -> Timespec {
    Timespec {
        tv_sec: i64::try_from(d.as_secs()).unwrap_or(i64::MAX),
        tv_nsec: d.subsec_nanos().into(),
    }
}

/// Detects a system suspend by comparing `CLOCK_BOOTTIME` with `CLOCK_MONOTONIC`.
#[derive(Debug)]
pub(crate) struct SuspendDetector {
    suspended: Duration,
}

/// Smaller differences can arise just from reading the two clocks one after the other.
const SUSPEND_MIN: Duration = Duration::from_millis(100);

impl SuspendDetector {
    pub(crate) fn new() -> Self {
        SuspendDetector {
            suspended: suspended_time(),
        }
    }

    /// Returns the time spent suspended since the previous call, if any.
    pub(crate) fn check(&mut self) -> Option<Duration> {
        self.update(suspended_time())
    }

    fn update(&mut self, suspended: Duration) -> Option<Duration> {
        let gap = suspended
            .checked_sub(self.suspended)
            .filter(|g| *g >= SUSPEND_MIN)?;
        self.suspended = suspended;
        Some(gap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspend_is_reported_once() {
        let mut detector = SuspendDetector {
            suspended: Duration::from_secs(5),
        };
        assert_eq!(detector.update(Duration::from_secs(5)), None);
        assert_eq!(detector.update(Duration::from_micros(5_000_040)), None);
        assert_eq!(
            detector.update(Duration::from_secs(65)),
            Some(Duration::from_mins(1))
        );
        assert_eq!(detector.update(Duration::from_secs(65)), None);
    }

    #[test]
    fn clock_is_monotonic() {
        let a = now();
        assert!(now() >= a && a > Instant::ZERO);
    }
}
