//! The order of a series' samples, which repeats, late samples and clock steps disturb.

use crate::LOOKBACK;
use peermon_model::Kind;
use peermon_model::float::is_stale;

/// A sample up to this much older than the previous one is placed after it. That exceeds the length
/// of a burst, all of which can have the same time.
const REORDER_MAX: i64 = 10;

/// Returns the time at which to record a sample after `previous`, or `None` if it repeats that.
///
/// A different value with the same time is recorded 1 ms later.
pub fn next_time(previous: Option<(i64, f64)>, time: i64, value: f64) -> Option<i64> {
    let is_repeat = previous.is_some_and(|(previous_time, previous_value)| {
        previous_value.to_bits() == value.to_bits() && (previous_time == time || is_stale(value))
    });
    (!is_repeat).then(|| after(previous, time))
}

pub(crate) fn after(previous: Option<(i64, f64)>, time: i64) -> i64 {
    match previous {
        Some((previous, _)) if (0..REORDER_MAX).contains(&previous.saturating_sub(time)) => {
            previous.saturating_add(1)
        }
        _ => time,
    }
}

/// Sorts times and values that are in order of arrival. Of several with one time, the first is kept.
///
/// A counter's sample that is a little older than its predecessor, and yet higher, shows that the
/// clock has stepped back. It is removed, because sorting it would create a reset.
pub fn sort_samples(samples: &mut Vec<(i64, f64)>, kind: Kind) {
    if samples.is_sorted_by(|a, b| a.0 < b.0) {
        return;
    }
    if kind == Kind::Counter {
        let mut newest = (i64::MIN, f64::NAN);
        samples.retain(|&(time, value)| {
            if (0..LOOKBACK).contains(&newest.0.saturating_sub(time)) {
                return value <= newest.1 || value.is_nan() || newest.1.is_nan();
            }
            newest = (time, value);
            true
        });
    }
    samples.sort_by_key(|sample| sample.0);
    samples.dedup_by_key(|sample| sample.0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_sample_is_kept_and_a_clock_step_is_no_reset() {
        let mut samples = vec![(10, 1.0), (30, 3.0), (20, 2.0), (25, 4.0), (35, 5.0)];
        sort_samples(&mut samples, Kind::Counter);
        assert_eq!(samples, [(10, 1.0), (20, 2.0), (30, 3.0), (35, 5.0)]);
    }
}
