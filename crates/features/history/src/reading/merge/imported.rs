//! Chooses between the imported recording of a series and what the cluster recorded itself.
//!
//! The imported recording is read wherever it has a value, so that queries give the same answers as the server that
//! it came from. Stores extend a read of an import by [`IMPORT_MARGIN`](peermon_storage::IMPORT_MARGIN) at both
//! ends, so that the choice does not depend on the range of the read.

use super::overlaps::unite;
use super::recordings::{Recorder, Recordings};
use peermon_promql::{LOOKBACK, Millis};
use peermon_storage::TieredSeries;
use peermon_timeseries::Bucket;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Removes the imported recordings from `recordings`, and returns them merged into one series, or `None` if there are
/// none.
pub(crate) fn take(recordings: &mut Recordings) -> Option<TieredSeries> {
    let imported = recordings.extract_if(.., |recorder, _| matches!(recorder, Recorder::Import(_)));
    let imported = imported.map(|(_, data)| data);
    imported.reduce(|preferred, other| prefer(preferred, &other))
}

/// Merges the `imported` recording of a series with the cluster's `own` recording, and trims the result to `times`.
///
/// Where both have data, `imported` is used. For a built-in series `own` is used instead, so that an import cannot
/// override what a host measured itself.
pub(crate) fn combine(
    imported: TieredSeries,
    own: TieredSeries,
    times: &RangeInclusive<Millis>,
) -> TieredSeries {
    let data = match own.series.is_built_in() {
        true => prefer(own, &imported),
        false => prefer(imported, &own),
    };
    trim(data, times)
}

/// Returns `preferred`, extended with the data of `other` for the times that `preferred` does not cover: before its
/// start, after its end and in its gaps.
fn prefer(mut preferred: TieredSeries, other: &TieredSeries) -> TieredSeries {
    if other.is_empty() {
        return preferred;
    }
    let (stretches, interval) = stretches(&preferred);
    let is_free = |(_, bucket): &(Millis, Bucket)| {
        // Use a bucket of `other` only if it is more than half an interval away from every stretch of `preferred`. A
        // closer sample probably duplicates a poll that `preferred` has. An end marker is not a measurement and
        // cannot be a duplicate, so no margin applies to one.
        let margin = if bucket.is_end() { 0 } else { interval / 2 };
        let after = |stretch: &Stretch| if stretch.has_ended { 0 } else { margin };
        let next = stretches.partition_point(|one| one.last + after(one) < bucket.first_time);
        stretches
            .get(next)
            .is_none_or(|one| bucket.time < one.first - margin)
    };
    // If neither series has rollups, merge the samples directly. The general path below collects them as buckets,
    // which is slow and takes five times as much memory.
    if preferred.rollups.is_empty() && other.rollups.is_empty() {
        let free = other.buckets().filter(is_free);
        preferred
            .samples
            .extend(free.map(|(_, bucket)| (bucket.time, bucket.last)));
        preferred.samples.sort_by_key(|(time, _)| *time);
        return preferred;
    }
    let series = Arc::clone(&preferred.series);
    let buckets = preferred.buckets().chain(other.buckets().filter(is_free));
    let is_free_at = |time| is_free(&(0, Bucket::sample(time, 0.0)));
    let at_edges = other
        .rollups
        .iter()
        .filter(|(_, one)| is_free_at(one.first_time) || is_free_at(one.time));
    unite(series, buckets.collect(), at_edges.copied(), None)
}

/// Removes from `data` the samples outside `times`, and the rollups that do not overlap `times`.
fn trim(mut data: TieredSeries, times: &RangeInclusive<Millis>) -> TieredSeries {
    let overlaps = |b: &Bucket| b.time >= *times.start() && b.first_time <= *times.end();
    data.rollups.retain(|(_, bucket)| overlaps(bucket));
    data.samples.retain(|(time, _)| times.contains(time));
    data
}

/// Consecutive samples of a series without a gap. `first` and `last` are the timestamps at the two ends.
struct Stretch {
    first: Millis,
    last: Millis,
    /// Whether `last` is the time of an end marker.
    has_ended: bool,
}

/// Splits the series `data` into stretches at its end markers and long pauses. Returns the stretches in order of
/// time, and the median time between consecutive samples.
fn stretches(data: &TieredSeries) -> (Vec<Stretch>, Millis) {
    let pairs = data.buckets().zip(data.buckets().skip(1));
    let pairs = pairs.filter(|((_, a), (_, b))| !a.is_end() && !b.is_end());
    let mut pauses = Vec::from_iter(pairs.map(|((_, a), (_, b))| b.first_time - a.time));
    let middle = pauses.len().saturating_sub(1) / 2;
    let interval = match pauses.is_empty() {
        true => 0,
        false => (*pauses.select_nth_unstable(middle).1).max(0),
    };

    // A pause longer than `pause_max` ends a stretch. The limit is normally the PromQL lookback. It is raised to 1.5
    // intervals for a slow series, such as an hourly poll, whose regular pauses would otherwise count as gaps.
    let pause_max = LOOKBACK.max(interval * 3 / 2);
    let mut all: Vec<Stretch> = Vec::new();
    for (_, bucket) in data.buckets() {
        let stretch = Stretch {
            first: bucket.first_time,
            last: bucket.time,
            has_ended: bucket.is_end(),
        };
        match all.last_mut() {
            Some(open) if !open.has_ended && stretch.first - open.last <= pause_max => {
                open.last = stretch.last;
                open.has_ended = stretch.has_ended;
            }
            _ => all.push(stretch),
        }
    }
    (all, interval)
}

#[cfg(test)]
mod tests {
    use super::super::testing::{format, parse};
    use super::*;

    #[test]
    fn own_samples_are_read_only_where_the_import_has_no_value() {
        for (imported, own, expected) in [
            // The own recording begins during the import, and continues after it.
            ("0=1 10=1 20=1", "13=2 23=2 33=2", "0=1 10=1 20=1 33=2"),
            // The intervals differ.
            (
                "0=1 60=1 120=1",
                "15=2 30=2 75=2 135=2 165=2",
                "0=1 60=1 120=1 165=2",
            ),
            // Prometheus was stopped for longer than its lookback.
            (
                "0=1 10=1 400=1 410=1",
                "3=2 203=2 397=2",
                "0=1 10=1 203=2 400=1 410=1",
            ),
            // The target moved from Prometheus to peermon.
            ("0=1 10=1 20=x", "13=2 23=2", "0=1 10=1 20=x 23=2"),
            // Only an end after the import counts.
            ("0=1 10=1", "3=2 7=x", "0=1 10=1"),
            ("0=1 10=1", "3=2 13=x", "0=1 10=1 13=x"),
            // One server was imported under two names.
            ("0=1 10=1", "0=1 10=1 20=1", "0=1 10=1 20=1"),
        ] {
            assert_eq!(format(&prefer(parse(imported), &parse(own))), expected);
        }
    }

    #[test]
    fn own_rollup_continues_an_import_that_ends_within_it() {
        let rollups = |text| super::super::series::summarise(parse(text), 60_000);
        let found = prefer(rollups("0=1 10=1 20=1"), &rollups("13=1 23=1 33=1 43=1"));
        assert_eq!(found, rollups("0=1 10=1 20=1 33=1 43=1"));
    }
}
