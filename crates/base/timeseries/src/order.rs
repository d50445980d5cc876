//! The order of a series' samples, which repeats, late samples and clock steps disturb.

use crate::LOOKBACK;
use peermon_model::float::is_stale;
use peermon_model::{Bucket, Kind};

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

fn after(previous: Option<(i64, f64)>, time: i64) -> i64 {
    match previous {
        Some((previous, _)) if (0..REORDER_MAX).contains(&previous.saturating_sub(time)) => {
            previous.saturating_add(1)
        }
        _ => time,
    }
}

/// Sorts times and values that are in order of arrival. Of several with one time, the first is kept, but a
/// sample takes the place of an end marker: a sender can have measured it while the daemon was stopping.
///
/// A counter's sample that is a little older than its predecessor, and yet higher, shows that the
/// clock has stepped back. It is removed, because sorting it would create a reset.
pub fn sort_samples(samples: &mut Vec<(i64, f64)>, kind: Kind) {
    if samples.is_sorted_by(|a, b| a.0 < b.0) {
        return;
    }
    if kind == Kind::Counter {
        remove_clock_steps(samples, |&(time, value)| Bucket::sample(time, value));
    }
    samples.sort_by_key(|sample| (sample.0, is_stale(sample.1)));
    samples.dedup_by_key(|sample| sample.0);
}

/// Like [`sort_samples`], for widths and rollups. Those that overlap become one, because in either order a
/// counter would seem to fall between them.
pub fn sort_rollups(rollups: &mut Vec<(i64, Bucket)>, kind: Kind) {
    if rollups.is_sorted_by(|a, b| a.1.time < b.1.first_time) {
        return;
    }
    if kind == Kind::Counter {
        remove_clock_steps(rollups, |(_, bucket)| *bucket);
    }
    rollups.sort_by_key(|(_, bucket)| bucket.first_time);
    rollups.dedup_by(|(width, later), (kept_width, kept)| {
        let overlaps = later.first_time <= kept.time;
        let is_repeat = later.count == 1 && [kept.first_time, kept.time].contains(&later.time);
        if overlaps && !is_repeat && later != kept {
            // Only the ends can show a real reset.
            if later.first_time < kept.time
                && kept.time <= later.time
                && later.last + later.reset_sum < kept.last
            {
                kept.reset_sum += kept.last;
            }
            kept.merge(later);
            *kept_width = (*kept_width).max(*width);
        }
        overlaps
    });
}

fn remove_clock_steps<T>(counter: &mut Vec<T>, bucket_of: impl Fn(&T) -> Bucket) {
    let mut newest = Bucket::sample(i64::MIN, f64::NAN);
    counter.retain(|item| {
        let next = bucket_of(item);
        if next.time <= newest.time && newest.time.saturating_sub(next.first_time) < LOOKBACK {
            return next.last <= newest.last || next.last.is_nan() || newest.last.is_nan();
        }
        newest = next;
        true
    });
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

    #[test]
    fn sample_at_the_time_of_an_end_marker_is_kept() {
        let mut samples = vec![(20, peermon_model::float::STALE), (10, 1.0), (20, 2.0)];
        sort_samples(&mut samples, Kind::Gauge);
        assert_eq!(samples, [(10, 1.0), (20, 2.0)]);
    }

    #[test]
    fn overlapping_rollups_keep_a_real_reset_and_count_a_repeat_once() {
        let rollup = |time, value| {
            let mut bucket = Bucket::sample(time, value);
            bucket.merge(&Bucket::sample(time + 20, value + 2.0));
            (60, bucket)
        };
        let repeat = (0, Bucket::sample(40, 3.0));
        let mut rollups = vec![rollup(10, 100.0), rollup(20, 1.0), repeat];
        sort_rollups(&mut rollups, Kind::Counter);
        let [(60, merged)] = rollups[..] else {
            panic!("{rollups:?}");
        };
        assert_eq!(merged.count, 4);
        assert_eq!(merged.last - merged.first + merged.reset_sum, 5.0);
    }
}
