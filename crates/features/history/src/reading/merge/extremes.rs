//! Decides where `min_over_time` and `max_over_time` can read rollups and still be exact.

use super::runs::MARGIN;
use peermon_promql::Millis;
use peermon_storage::TieredSeries;
use peermon_timeseries::Bucket;
use std::ops::RangeInclusive;

/// Returns whether the `recordings` of one series, which were read as rollups within `period`, are certain to give
/// the same minimum and maximum as their raw samples would.
///
/// Where two recordings overlap, a query uses only one of them at each time, so it may use only some of the samples
/// behind a rollup. Example: a rollup in the overlap has the maximum 9, and the rest of the period only reaches 8.
/// The result is then false, because only the raw samples show whether the 9 is among those used.
pub(crate) fn are_certain(recordings: &[&TieredSeries], period: &RangeInclusive<Millis>) -> bool {
    let all = Vec::from_iter(recordings.iter().map(|data| Vec::from_iter(data.buckets())));
    let mut min = f64::INFINITY;
    let mut max = f64::NEG_INFINITY;
    let mut disputed = Vec::new();
    for (index, buckets) in all.iter().enumerate() {
        for (width, bucket) in buckets.iter().filter(|(_, bucket)| !bucket.is_end()) {
            let others = all[..index].iter().chain(&all[index + 1..]);
            let mut neighbours = others.flat_map(|other| near(other, bucket));
            if neighbours.any(|(other_width, _)| *width > 0 || *other_width > 0) {
                disputed.push(bucket);
            } else if period.contains(&bucket.first_time) && period.contains(&bucket.time) {
                min = min.min(bucket.min);
                max = max.max(bucket.max);
            }
        }
    }
    disputed
        .iter()
        .all(|bucket| bucket.min >= min && bucket.max <= max)
}

/// Returns those of `buckets`, which must be sorted by time, that lie within [`MARGIN`] of `bucket`. Buckets of
/// another recording that are further away cannot affect whether a query uses the samples in `bucket`.
fn near<'a>(buckets: &'a [(Millis, Bucket)], bucket: &Bucket) -> &'a [(Millis, Bucket)] {
    let rest =
        &buckets[buckets.partition_point(|(_, one)| one.time < bucket.first_time - MARGIN)..];
    &rest[..rest.partition_point(|(_, one)| one.first_time <= bucket.time + MARGIN)]
}

#[cfg(test)]
mod tests {
    use super::super::series::summarise;
    use super::super::testing::parse;
    use super::*;
    use crate::reading::types::time::HOUR;

    #[test]
    fn extreme_where_two_recordings_meet_needs_samples() {
        let first = summarise(parse("0=2 10=8 7200=5 7210=5"), HOUR);
        for (second, expected) in [
            ("7205=3 7215=8", true),
            ("7205=1 7215=5", false),
            ("7205=5 7215=9", false),
            ("9000=1 9010=9", true),
        ] {
            let other = summarise(parse(second), HOUR);
            assert_eq!(
                are_certain(&[&first, &other], &(0..=9 * HOUR)),
                expected,
                "{second}"
            );
        }
    }
}
