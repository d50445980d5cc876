//! Chooses the timestamps of periodic rounds.

use peermon_model::Timestamp;
use std::time::Duration;

/// The most by which a time is moved to be regular. It is also at most 1% of the period.
const TOLERANCE: Duration = Duration::from_millis(2);

/// Removes timer jitter from the times of rounds, as Prometheus does, so that they compress well.
#[derive(Debug, Default)]
pub(crate) struct RoundTimes {
    previous: Timestamp,
}

impl RoundTimes {
    /// Returns the time of a round that began at `actual`, in whole milliseconds.
    pub(crate) fn next(&mut self, actual: Timestamp, period: Duration) -> Timestamp {
        let periods = actual.since(self.previous).div_duration_f64(period).round();
        let regular = self.previous + period.saturating_mul((periods as u32).max(1));
        let error = actual.since(regular).max(regular.since(actual));

        let is_regular = error <= TOLERANCE.min(period / 100);
        self.previous = if is_regular { regular } else { actual }.whole_millis();
        self.previous
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(period_millis: u64, actual_micros: &[i64], expected_millis: &[i64]) {
        let mut times = RoundTimes::default();
        let period = Duration::from_millis(period_millis);
        let next = |actual: &i64| times.next(Timestamp(*actual), period).0;
        let micros: Vec<_> = actual_micros.iter().map(next).collect();
        let expected: Vec<_> = expected_millis.iter().map(|ms| ms * 1000).collect();
        assert_eq!(micros, expected);
    }

    #[test]
    fn jitter_is_removed_but_delays_and_clock_steps_are_kept() {
        check(
            1000,
            &[500_300, 1_501_900, 2_498_100, 4_501_000, 5_502_100, 7_400],
            &[500, 1500, 2500, 4500, 5502, 7],
        );
        check(10, &[5_000, 16_500], &[5, 16]);
    }
}
