//! System clocks.
//!
//! Timers use `CLOCK_BOOTTIME`, which includes time spent suspended and is unaffected by changes to
//! the wall clock.

use peermon_model::Instant;
use rustix::time::{ClockId, Timespec, clock_gettime};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the time since boot.
pub(crate) fn now() -> Instant {
    Instant::from_nanos(nanos(clock_gettime(ClockId::Boottime)))
}

/// Returns the Unix time in seconds, or 0 if the wall clock is before 1970.
pub(crate) fn unix_seconds() -> u64 {
    unix_millis() / 1000
}

/// Returns the Unix time in milliseconds, or 0 if the wall clock is before 1970.
pub(crate) fn unix_millis() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |d| d.as_millis() as u64)
}

/// Returns the CPU time used by this process.
pub(crate) fn process_time() -> Duration {
    Duration::from_nanos(nanos(clock_gettime(ClockId::ProcessCPUTime)))
}

/// Returns the CPU time used by the calling thread.
pub(crate) fn thread_time() -> Duration {
    Duration::from_nanos(nanos(clock_gettime(ClockId::ThreadCPUTime)))
}

fn nanos(t: Timespec) -> u64 {
    // Neither field is ever negative for these clocks.
    (t.tv_sec as u64)
        .saturating_mul(1_000_000_000)
        .saturating_add(t.tv_nsec as u64)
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
            suspended: total_suspended(),
        }
    }

    /// Returns the time spent suspended since the previous call, if any.
    pub(crate) fn check(&mut self) -> Option<Duration> {
        self.update(total_suspended())
    }

    fn update(&mut self, suspended: Duration) -> Option<Duration> {
        let gap = suspended
            .checked_sub(self.suspended)
            .filter(|g| *g >= SUSPEND_MIN)?;
        self.suspended = suspended;
        Some(gap)
    }
}

/// Returns the total time spent suspended since boot.
fn total_suspended() -> Duration {
    let awake = nanos(clock_gettime(ClockId::Monotonic));
    Duration::from_nanos(nanos(clock_gettime(ClockId::Boottime)).saturating_sub(awake))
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
