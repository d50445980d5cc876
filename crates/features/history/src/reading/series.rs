//! Turns the stored copies of a series into the one series that the engine reads.

use peermon_model::float::{STALE, is_stale};
use peermon_model::{Kind, LabelSet};
use peermon_promql::{LOOKBACK, Millis, Rollup, Sample, StoredSeries};
use peermon_storage::{SeriesData, TieredSeries};
use peermon_timeseries::Bucket;

pub(super) const MINUTE: Millis = 60_000;
pub(super) const HOUR: Millis = 60 * MINUTE;
/// The longest time for which a stored sample stays the value of a series that is rarely measured.
pub(super) const LOOKBACK_MAX: Millis = 2 * HOUR;
/// A series that is measured at this interval or more could have gaps with the usual lookback.
const SLOW_INTERVAL: Millis = LOOKBACK * 9 / 10;
/// About 30,000 years. A peer's times and widths are below it, so that sums cannot overflow.
const TIME_MAX: Millis = 1_000_000_000_000_000;

/// Converts a series. With `is_counter`, rollups keep the increases of a gauge too.
pub(super) fn to_stored(data: TieredSeries, labels: LabelSet, is_counter: bool) -> StoredSeries {
    let is_counter = is_counter || data.series.kind == Kind::Counter;
    let mut stored = StoredSeries::new(labels, Vec::new());
    stored.unit = data.series.unit;
    stored.samples.reserve(data.len());
    stored.rollups.reserve(data.rollups.len());

    for (index, &(width, bucket)) in data.rollups.iter().enumerate() {
        let value = match bucket.count {
            1 => bucket.last,
            _ if is_counter => bucket.max,
            _ => bucket.mean(),
        };
        let time = bucket.time;
        stored.samples.push(Sample { time, value });
        stored.rollups.push(Rollup {
            width,
            min: bucket.min,
            max: bucket.max,
            sum: bucket.sum,
            count: bucket.count as f64,
        });
        if let Some(time) = implied_end(&data, index) {
            stored.samples.push(Sample { time, value: STALE });
            stored.rollups.push(Rollup::single(STALE));
        }
    }

    let samples = data.samples.into_iter();
    (stored.samples).extend(samples.map(|(time, value)| Sample { time, value }));
    stored.lookback = lookback(&stored);
    stored
}

/// Returns when the series ended, if it did so in the rollup at `index`.
///
/// The rollups of a gauge have no end markers. A series that has several samples per period has
/// ended if the next period is empty.
fn implied_end(data: &TieredSeries, index: usize) -> Option<Millis> {
    let (width, bucket) = data.rollups[index];
    if width == 0 {
        return None;
    }
    let next = match data.rollups.get(index + 1) {
        Some((width, next)) => Some(period_start(*width, next)),
        None => data.samples.first().map(|(time, _)| *time),
    };
    if next.is_some_and(|start| start < period_start(width, &bucket) + 2 * width) {
        return None;
    }

    let previous = index.checked_sub(1).map(|index| data.rollups[index]);
    let previous = previous.filter(|(previous_width, _)| *previous_width == width);
    let count = previous.map_or(0, |(_, b)| b.count).max(bucket.count);
    let interval = width / Millis::try_from(count).ok().filter(|count| *count >= 2)?;
    Some(bucket.time + (2 * interval).clamp(1, width))
}

/// Returns how long a sample stays the value of the series: 1.5 times its usual interval, if that
/// is longer than [`LOOKBACK`] allows for.
fn lookback(series: &StoredSeries) -> Millis {
    let samples = &series.samples;
    let (Some(first), Some(last)) = (samples.first(), samples.last()) else {
        return LOOKBACK;
    };
    // The median is at most twice the mean, so this settles nearly all series.
    if 2 * (last.time - first.time) < SLOW_INTERVAL * (samples.len() as Millis - 1) {
        return LOOKBACK;
    }

    let mut intervals = Vec::new();
    for (index, pair) in samples.windows(2).enumerate() {
        if !is_stale(pair[0].value) && !is_stale(pair[1].value) {
            let count = series.rollups.get(index + 1).map_or(1.0, |r| r.count);
            intervals.push(((pair[1].time - pair[0].time) as f64 / count) as Millis);
        }
    }
    intervals.sort_unstable();
    match intervals.get(intervals.len().saturating_sub(1) / 2) {
        Some(&median) if median >= SLOW_INTERVAL => (median * 3 / 2).min(LOOKBACK_MAX),
        _ => LOOKBACK,
    }
}

/// Adds what `copy` has about the times that `data` lacks, so that no sample counts twice.
pub(super) fn merge(data: TieredSeries, copy: &TieredSeries) -> TieredSeries {
    let mut buckets: Vec<_> = data.buckets().collect();
    let is_missing = |&(width, bucket): &(Millis, Bucket)| {
        let start = period_start(width, &bucket);
        let next = buckets.partition_point(|(_, known)| known.time < start);
        (buckets.get(next)).is_none_or(|(width, known)| period_start(*width, known) > bucket.time)
    };
    let missing: Vec<_> = copy.buckets().filter(is_missing).collect();
    if missing.is_empty() {
        return data;
    }
    buckets.extend(missing);
    TieredSeries::from_buckets(data.series, buckets)
}

fn period_start(width: Millis, bucket: &Bucket) -> Millis {
    bucket.time - bucket.time.rem_euclid(width.max(1))
}

/// Returns the width of the rollups in which data is sent to another node, or zero for samples.
pub(super) fn transfer_width(resolution: Millis) -> Millis {
    let unit = if resolution >= HOUR { HOUR } else { MINUTE };
    resolution.clamp(0, TIME_MAX) / unit * unit
}

/// Combines what is finer than `width` into rollups. End markers stay, and so do the first sample
/// and the resets of a counter.
pub(super) fn summarise(data: TieredSeries, width: Millis, is_counter: bool) -> TieredSeries {
    if width == 0 {
        return data;
    }
    let is_counter = is_counter || data.series.kind == Kind::Counter;
    let mut rollups: Vec<(Millis, Bucket)> = Vec::new();
    for (stored_width, bucket) in data.buckets() {
        let Some((last_width, last)) = rollups.last_mut().filter(|(_, last)| !last.is_end()) else {
            let is_separate = bucket.is_end() || (is_counter && stored_width == 0);
            let width = stored_width.max(if is_separate { 0 } else { width });
            rollups.push((width, bucket));
            continue;
        };
        let is_reset = is_counter && bucket.min < last.max;
        let is_same_period = *last_width == width && last.time >= period_start(width, &bucket);
        if bucket.is_end() {
            rollups.push((0, bucket));
        } else if is_same_period && !is_reset {
            last.merge(&bucket);
        } else {
            rollups.push((stored_width.max(width), bucket));
        }
    }
    TieredSeries {
        rollups,
        ..TieredSeries::new(data.series)
    }
}

/// Converts buckets that all have the same `width`.
pub(super) fn with_width(data: SeriesData, width: Millis) -> TieredSeries {
    let buckets = data.buckets.into_iter().map(|bucket| (width, bucket));
    checked(TieredSeries {
        rollups: buckets.collect(),
        ..TieredSeries::new(data.series)
    })
}

/// Sorts data from another node or system, and removes what is impossible. A rollup without a width
/// gets the narrowest that can have so many samples.
pub(super) fn checked(data: TieredSeries) -> TieredSeries {
    let times = 0..TIME_MAX;
    let valid = data.buckets().filter(|(width, bucket)| {
        times.contains(width) && times.contains(&bucket.time) && bucket.count > 0
    });
    let buckets = valid.map(|(width, bucket)| match (width, bucket.count) {
        (0, 2..=64) => (MINUTE, bucket),
        (0, 65..) => (HOUR, bucket),
        _ => (width, bucket),
    });
    let buckets = buckets.collect();
    TieredSeries::from_buckets(data.series, buckets)
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Series, SeriesId, SeriesKey, Unit};
    use std::sync::Arc;

    /// Creates samples from seconds and values.
    fn samples(kind: Kind, points: impl IntoIterator<Item = (i64, f64)>) -> TieredSeries {
        let mut data = TieredSeries::new(Arc::new(Series {
            id: SeriesId(0),
            key: SeriesKey::new("n0", "x"),
            unit: Unit::None,
            kind,
            producer: None,
        }));
        data.samples = Vec::from_iter(points.into_iter().map(|(time, value)| (time * 1000, value)));
        data
    }

    fn ones(seconds: impl IntoIterator<Item = i64>) -> TieredSeries {
        samples(Kind::Gauge, seconds.into_iter().map(|time| (time, 1.0)))
    }

    fn stored(data: TieredSeries) -> StoredSeries {
        to_stored(data, LabelSet::new(), false)
    }

    #[test]
    fn rollups_end_before_an_empty_period_unless_the_series_is_slow() {
        for (seconds, expected) in [
            (Vec::from_iter((0..61).chain(300..360)), vec![62, 361]),
            (Vec::from_iter((0..600).step_by(120)), vec![]),
        ] {
            let series = stored(summarise(ones(seconds), MINUTE, false));
            let ends = series.samples.iter().filter(|s| is_stale(s.value));
            assert_eq!(Vec::from_iter(ends.map(|s| s.time / 1000)), expected);
        }
    }

    #[test]
    fn only_slow_series_get_a_longer_lookback() {
        for (data, expected) in [
            (ones([0, 900, 1800]), 1_350_000),
            (ones([0, 10, 20, 9000]), LOOKBACK),
            (ones([0]), LOOKBACK),
            (summarise(ones(0..20_000), HOUR, false), LOOKBACK),
        ] {
            assert_eq!(stored(data).lookback, expected);
        }
    }

    #[test]
    fn merged_copies_count_each_sample_once() {
        let minutes = |seconds| summarise(ones(seconds), MINUTE, false);
        for (data, copy) in [
            (ones(0..100), ones(50..180)),
            (ones(120..180), minutes(0..180)),
            (minutes(0..120), ones(30..180)),
            (minutes(60..180), minutes(0..120)),
        ] {
            let merged = merge(data, &copy);
            assert_eq!(merged.buckets().map(|(_, b)| b.count).sum::<u64>(), 180);
        }
    }

    #[test]
    fn summary_of_a_counter_keeps_its_start_resets_and_end() {
        let values = [1.0, 2.0, 3.0, 1.0, 2.0, STALE, 7.0];
        let data = samples(Kind::Counter, (0..).zip(values));
        let series = stored(summarise(data, MINUTE, false));
        let values = Vec::from_iter(series.samples.iter().map(|s| s.value));
        assert_eq!(format!("{values:?}"), "[1.0, 3.0, 2.0, NaN, 7.0]");
    }
}
