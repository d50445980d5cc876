//! Turns the stored copies of a series into the one series that the engine reads.

use super::overlaps::unite;
use crate::reading::types::time::{HOUR, MINUTE};
use peermon_model::LabelSet;
use peermon_promql::{Millis, StoredSeries};
use peermon_storage::TieredSeries;
use peermon_timeseries::{Bucket, Mode, Resampler};

/// The upper limit that [`checked`] puts on timestamps and bucket widths received from a peer, so that adding them
/// cannot overflow. About 30,000 years.
const SAMPLE_TIME_MAX: Millis = 1_000_000_000_000_000;

/// Converts `data` to the [`StoredSeries`] that the PromQL engine reads. `labels` are all the labels that the query
/// should see on the series, including its member's labels, such as `zone`.
pub(crate) fn to_stored(data: TieredSeries, labels: LabelSet) -> StoredSeries {
    StoredSeries::from_parts(labels, &data.rollups, data.samples).described_by(&data.series)
}

/// Merges two copies of one recording. Keeps all of `data`, and takes from `copy` only what `data` does not cover, so
/// that no sample counts twice. A rollup gives way to its samples, if `copy` still has those.
pub(crate) fn merge(data: TieredSeries, copy: &TieredSeries) -> TieredSeries {
    // Return early if both copies have the same rollups and sample times, as two holders' copies usually do.
    if data.rollups == copy.rollups
        && data
            .samples
            .iter()
            .map(|one| one.0)
            .eq(copy.samples.iter().map(|one| one.0))
    {
        return data;
    }
    let data = with_samples_of(data, copy);
    let mut buckets: Vec<_> = data.buckets().collect();
    let is_missing = |(_, bucket): &(Millis, Bucket)| {
        let next = buckets.partition_point(|(_, known)| known.time < bucket.first_time);
        buckets
            .get(next)
            .is_none_or(|(_, known)| known.first_time > bucket.time)
    };
    let missing: Vec<_> = copy.buckets().filter(is_missing).collect();
    if missing.is_empty() && copy.rollups == data.rollups {
        return data;
    }
    buckets.extend(missing);
    unite(data.series, buckets, copy.buckets(), None)
}

/// Replaces each rollup of `data` by its samples, if `copy` has all of them.
fn with_samples_of(mut data: TieredSeries, copy: &TieredSeries) -> TieredSeries {
    let rollups = std::mem::take(&mut data.rollups);
    if rollups.is_empty() {
        return data;
    }
    let later = std::mem::take(&mut data.samples);
    for (width, bucket) in rollups {
        let first = copy
            .samples
            .partition_point(|one| one.0 < bucket.first_time);
        let rest = &copy.samples[first..];
        let samples = &rest[..rest.partition_point(|one| one.0 <= bucket.time)];
        if width > 0 && samples.len() as u64 == bucket.count {
            data.samples.extend(samples);
        } else {
            data.push(width, bucket);
        }
    }
    data.samples.extend(later);
    data
}

/// Returns the width of the rollups in which to send data to another node: `resolution` rounded down to whole hours,
/// or to whole minutes if it is below an hour. Zero means that raw samples are sent.
pub(crate) fn transfer_width(resolution: Millis) -> Millis {
    let unit = if resolution >= HOUR { HOUR } else { MINUTE };
    resolution.clamp(0, SAMPLE_TIME_MAX) / unit * unit
}

/// Combines the samples of `data`, and its rollups narrower than `width`, into rollups of `width`, by the same method
/// as the store uses. A `width` of zero leaves `data` unchanged.
pub(crate) fn summarise(data: TieredSeries, width: Millis) -> TieredSeries {
    if width == 0 {
        return data;
    }
    let mode = Mode::rollup(data.series.key.metric.as_bytes(), data.series.kind);
    let buckets = Vec::from_iter(data.buckets().map(|(own, bucket)| (own.max(width), bucket)));
    let mut summary = TieredSeries::new(data.series);
    for tier in buckets.chunk_by(|a, b| a.0 == b.0) {
        let mut resampler = Resampler::new(mode, width, 0..Millis::MAX);
        tier.iter().for_each(|(_, bucket)| resampler.push(*bucket));
        for bucket in resampler.finish() {
            summary.push(tier[0].0, bucket);
        }
    }
    summary
}

/// Makes a series received from a peer or the external store safe to merge: sorts it by time, and removes buckets
/// with invalid times or counts. A rollup without a width gets the width of a minute, or of an hour if it spans a
/// minute or more.
pub(crate) fn checked(data: TieredSeries) -> TieredSeries {
    let times = 0..SAMPLE_TIME_MAX;
    let is_sorted = data.samples.is_sorted_by(|a, b| a.0 < b.0);
    if data.rollups.is_empty()
        && is_sorted
        && data.samples.iter().all(|(time, _)| times.contains(time))
    {
        return data;
    }
    let valid = data.buckets().filter(|(width, bucket)| {
        let is_ordered = (0..=bucket.time).contains(&bucket.first_time);
        times.contains(width) && times.contains(&bucket.time) && is_ordered && bucket.count > 0
    });
    let buckets = valid.map(|(width, bucket)| match width {
        0 if bucket.time - bucket.first_time >= MINUTE => (HOUR, bucket),
        0 if bucket.count > 1 => (MINUTE, bucket),
        _ => (width, bucket),
    });
    let buckets = buckets.collect();
    TieredSeries {
        is_live: data.is_live,
        ..TieredSeries::from_buckets(data.series, buckets)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::float::STALE;
    use peermon_model::{Kind, Series, SeriesId, SeriesKey, Unit};
    use peermon_promql::LOOKBACK;
    use std::sync::Arc;

    /// Creates samples from seconds and values.
    fn samples(kind: Kind, points: impl IntoIterator<Item = (i64, f64)>) -> TieredSeries {
        let mut data = TieredSeries::new(Arc::new(Series {
            id: SeriesId(0),
            key: SeriesKey::new("n0", "x"),
            unit: Unit::None,
            kind,
            has_own_time: false,
            producer: None,
        }));
        data.samples = Vec::from_iter(points.into_iter().map(|(time, value)| (time * 1000, value)));
        data
    }

    fn ones(seconds: impl IntoIterator<Item = i64>) -> TieredSeries {
        samples(Kind::Gauge, seconds.into_iter().map(|time| (time, 1.0)))
    }

    fn stored(data: TieredSeries) -> StoredSeries {
        to_stored(data, LabelSet::new())
    }

    #[test]
    fn only_slow_series_get_a_longer_lookback() {
        for (data, expected) in [
            (ones([0, 900, 1800]), 1_350_000),
            (ones([0, 10, 20, 9000]), LOOKBACK),
            (ones([0]), LOOKBACK),
            (summarise(ones([0, 900, 1800]), HOUR), 1_350_000),
            (summarise(ones(0..20_000), HOUR), LOOKBACK),
        ] {
            assert_eq!(stored(data).lookback, expected);
        }
    }

    #[test]
    fn merged_copies_count_each_sample_once() {
        let minutes = |seconds| summarise(ones(seconds), MINUTE);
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
    fn samples_of_one_copy_replace_the_rollups_of_another() {
        let merged = merge(summarise(ones(0..180), MINUTE), &ones(30..180));
        assert_eq!(merged.rollups, summarise(ones(0..60), MINUTE).rollups);
        assert_eq!(merged.samples, ones(60..180).samples);
    }

    #[test]
    fn summary_of_a_counter_keeps_its_resets_and_end() {
        let values = [1.0, 2.0, 3.0, 1.0, 2.0, STALE, 7.0];
        let data = samples(Kind::Counter, (0..).zip(values));
        let series = stored(summarise(data, MINUTE));
        let values = Vec::from_iter(series.samples.iter().map(|s| s.value));
        assert_eq!(format!("{values:?}"), "[3.0, 2.0, NaN, 7.0]");
    }

    #[test]
    fn copy_that_ends_within_a_rollup_does_not_hide_a_longer_one() {
        let copy = |text| summarise(super::super::testing::parse(text), MINUTE);
        let whole = copy("0=1 10=2 20=3 30=9");
        assert_eq!(merge(copy("0=1 10=2"), &whole), whole);
        assert_eq!(merge(whole.clone(), &copy("0=1 10=2")), whole);
    }
}
