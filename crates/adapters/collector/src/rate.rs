//! Calculation of rates from counters.

use peermon_model::Instant;
use std::time::Duration;

/// Shortest interval for which a rate is calculated. Below it, counter resolution dominates.
const INTERVAL_MIN: Duration = Duration::from_millis(5);

/// Holds the previous counter reading and its timestamp.
pub(crate) struct RateTracker<T> {
    last: Option<(Instant, T)>,
}

impl<T> Default for RateTracker<T> {
    fn default() -> Self {
        RateTracker { last: None }
    }
}

impl<T> RateTracker<T> {
    /// Stores `new` and returns the elapsed seconds and the previous reading.
    ///
    /// Returns `None` for the first reading. A reading within [`INTERVAL_MIN`] of the previous one
    /// is discarded and also returns `None`.
    pub(crate) fn replace(&mut self, now: Instant, new: T) -> Option<(f64, T)> {
        if self
            .last
            .as_ref()
            .is_some_and(|(previous_at, _)| now.since(*previous_at) < INTERVAL_MIN)
        {
            return None;
        }
        let (previous_at, old) = self.last.replace((now, new))?;
        Some((now.since(previous_at).as_secs_f64(), old))
    }
}

/// Returns a counter's increase per second, or `None` if it was reset.
pub(crate) fn per_second(old: u64, new: u64, seconds: f64) -> Option<f64> {
    Some(new.checked_sub(old)? as f64 / seconds)
}

/// Returns the fraction of the interval by which a time counter increased, capped at 1. Returns
/// `None` if the counter was reset.
pub(crate) fn time_ratio(old: f64, new: f64, seconds: f64) -> Option<f64> {
    (new >= old).then(|| ((new - old) / seconds).min(1.0))
}

/// Returns the larger value, ignoring `None`.
pub(crate) fn max_opt(a: Option<f64>, b: Option<f64>) -> Option<f64> {
    a.into_iter().chain(b).reduce(f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_requires_previous_reading_and_elapsed_time() {
        let mut tracker = RateTracker::default();
        assert_eq!(tracker.replace(Instant::from_millis(1000), 5), None);
        assert_eq!(
            tracker.replace(Instant::from_millis(1001), 6),
            None,
            "too soon"
        );
        assert_eq!(
            tracker.replace(Instant::from_millis(3000), 7),
            Some((2.0, 5))
        );
        assert_eq!(per_second(5, 9, 2.0), Some(2.0));
        assert_eq!(per_second(9, 5, 2.0), None, "counter reset");
        assert_eq!(time_ratio(1.0, 9.0, 2.0), Some(1.0));
    }
}
