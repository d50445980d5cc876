//! Estimates which samples of some rollups were in a window.
//!
//! A rollup has no gap, so its samples are taken to be evenly spaced. A window that contains whole
//! rollups needs no estimate.

use crate::functions::window::{Estimate, Window};
use crate::{Detail, Error, Millis, Read, Sample, SeriesView};
use peermon_model::Bucket;
use std::ops::Range;

/// The most by which an estimated quantile or deviation may be wrong, as a fraction of it.
const ERROR_MAX: f64 = 0.05;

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
        series: &SeriesView<'_>,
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

/// Returns whether the rollups of a window show that `result` is, or is close to, what the function `name` gives for
/// their samples.
pub(super) fn confirm(name: &str, window: &Window<'_>, result: f64) -> bool {
    let mut rollups = window.rollups.iter();
    if !rollups.clone().any(varies) {
        return true;
    }
    let bounds = match name {
        "changes" | "idelta" => return false,
        "resets" => return rollups.all(|rollup| rollup.reset_sum == 0.0),
        "quantile_over_time" => window.quantile_bounds(),
        "stdvar_over_time" => window.variance_bounds(),
        "stddev_over_time" => window.variance_bounds().map(f64::sqrt),
        _ => return true,
    };
    let is_close =
        |bound: f64| bound == result || (bound - result).abs() <= ERROR_MAX * result.abs();
    result.is_nan() || bounds.into_iter().all(is_close)
}

/// Fails if a read within a subquery looks into rollups. The subquery would take their estimates for samples.
pub(super) fn check_subquery(series: &SeriesView<'_>, read: &Read) -> Result<(), Error> {
    let is_finer = |width: Millis| {
        read.step.is_some_and(|step| step % width != 0)
            || (read.detail == Detail::Window && read.window < width)
    };
    let used = series.rollups.iter().filter(|rollup| {
        let bucket = &rollup.bucket;
        rollup.width > 0
            && varies(bucket)
            && bucket.time >= read.start
            && bucket.first_time <= read.end
    });
    let Some(width) = used
        .map(|one| one.width)
        .filter(|width| is_finer(*width))
        .max()
    else {
        return Ok(());
    };
    let width = peermon_model::units::seconds(width as f64 / 1000.0);
    Err(needs_samples(
        format!("a subquery whose step or range is finer than {width}"),
        series,
    ))
}

/// Returns the error for a `subject` that the rollups of `series` cannot answer.
pub(super) fn needs_samples(subject: String, series: &SeriesView<'_>) -> Error {
    let last = series.rollups.iter().rposition(|rollup| rollup.width > 0);
    let last = last.filter(|index| index + 1 < series.samples.len());
    Error::NeedsSamples {
        subject,
        since: last.map(|index| series.samples[index].time),
    }
}

fn varies(bucket: &Bucket) -> bool {
    bucket.min < bucket.max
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

/// Returns the part of a bucket in a window. It keeps the extremes and the mean of the whole, except that a
/// [linear](Estimate::Linear) estimate moves the mean along its line.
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
    let drift = match estimate {
        Estimate::Linear => {
            value_of(from).midpoint(value_of(to)) - bucket.first.midpoint(bucket.last)
        }
        _ => 0.0,
    };
    let has_resets = from < intervals && to == intervals;
    Some(Bucket {
        first_time: time_of(from),
        time: time_of(to),
        first: value_of(from),
        last: value_of(to),
        sum: (bucket.mean() + drift) * count as f64,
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
