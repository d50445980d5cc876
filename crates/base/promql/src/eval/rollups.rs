//! Estimates which samples of some rollups were in a window.
//!
//! A rollup has no gap, so its samples are taken to be evenly spaced. A window that contains whole
//! rollups needs no estimate.

use crate::functions::window::Estimate;
use crate::{Millis, Sample, StoredSeries};
use peermon_model::Bucket;
use std::ops::Range;

/// The contents of one window.
#[derive(Default)]
pub(super) struct Clipped {
    /// The parts of the rollups that are in the window, and its single samples.
    pub(super) buckets: Vec<Bucket>,
    /// The first and the last sample of each.
    pub(super) samples: Vec<Sample>,
}

impl Clipped {
    /// Replaces the contents with what the rollups at `indices` have after `start`, up to and
    /// including `end`.
    pub(super) fn fill(
        &mut self,
        series: &StoredSeries,
        indices: Range<usize>,
        (start, end): (Millis, Millis),
        estimate: Estimate,
    ) {
        self.buckets.clear();
        self.samples.clear();
        for bucket in indices.map_while(|index| series.bucket(index)) {
            if let Some(part) = clip(&bucket, start, end, estimate) {
                self.samples.extend(outer_samples(&part));
                self.buckets.push(part);
            }
        }
    }
}

/// Lists the first and the last sample of a bucket, or its only one.
pub(super) fn outer_samples(bucket: &Bucket) -> impl Iterator<Item = Sample> + use<> {
    let first = Sample {
        time: bucket.first_time,
        value: bucket.first,
    };
    let last = Sample {
        time: bucket.time,
        value: bucket.last,
    };
    let first = (first.time < last.time).then_some(first);
    first.into_iter().chain([last])
}

/// Returns the part of a bucket in a window. It keeps the extremes and the mean of the whole.
fn clip(bucket: &Bucket, start: Millis, end: Millis, estimate: Estimate) -> Option<Bucket> {
    if bucket.time <= start || bucket.first_time > end {
        return None;
    }
    if (bucket.first_time > start && bucket.time <= end) || bucket.count < 2 {
        return Some(*bucket);
    }

    // The samples are numbered from 0 to `intervals`.
    let intervals = u128::from(bucket.count - 1);
    let span = u128::from(bucket.time.abs_diff(bucket.first_time));
    let number_at = |time: Millis| u128::from(time.abs_diff(bucket.first_time)) * intervals / span;
    let from = match start < bucket.first_time {
        true => 0,
        false => number_at(start) + 1,
    };
    let to = number_at(end.min(bucket.time));
    let count = (to.checked_sub(from)? + 1) as u64;

    let time_of = |number: u128| bucket.first_time + (number * span).div_ceil(intervals) as Millis;
    let value_of = |number: u128| value(bucket, number as f64 / intervals as f64, estimate);
    if count == 1 && (from == 0 || to == intervals) {
        return Some(Bucket::sample(time_of(from), value_of(from)));
    }
    let has_resets = from < intervals && to == intervals;
    Some(Bucket {
        first_time: time_of(from),
        time: time_of(to),
        first: value_of(from),
        last: value_of(to),
        sum: bucket.mean() * count as f64,
        count,
        reset_sum: if has_resets { bucket.reset_sum } else { 0.0 },
        ..*bucket
    })
}

/// Estimates the value at a `fraction` of a bucket's time. A counter's resets are put at the end.
fn value(bucket: &Bucket, fraction: f64, estimate: Estimate) -> f64 {
    match estimate {
        _ if fraction >= 1.0 => bucket.last,
        Estimate::Counter if fraction > 0.0 => bucket.first + bucket.increase() * fraction,
        Estimate::Linear if fraction > 0.0 => {
            bucket.first + (bucket.last - bucket.first) * fraction
        }
        _ => bucket.first,
    }
}
