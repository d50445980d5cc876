//! Unites the rollups of several recordings of one series.
//!
//! Readers choose one recording for each time, but a rollup cannot be divided. Leaving it out would lose up to an hour.
//! Keeping two that overlap would count samples twice, and a counter would seem to fall between them.

use peermon_model::Series;
use peermon_promql::Millis;
use peermon_storage::TieredSeries;
use peermon_timeseries::{Bucket, Mode};
use std::cmp::Reverse;
use std::sync::Arc;

#[derive(Clone, Copy)]
struct Candidate {
    width: Millis,
    bucket: Bucket,
    is_chosen: bool,
}

/// Returns the `chosen` widths and buckets, with what rollups have kept out of that choice among the `others`.
///
/// The `interval` between samples shows whether a rollup has a pause that another recording can fill. Without it, none has.
pub(super) fn unite(
    series: Arc<Series>,
    chosen: Vec<(Millis, Bucket)>,
    others: impl Iterator<Item = (Millis, Bucket)> + Clone,
    interval: Option<Millis>,
) -> TieredSeries {
    if chosen
        .iter()
        .copied()
        .chain(others.clone())
        .all(|(width, _)| width == 0)
    {
        return TieredSeries::from_buckets(series, chosen);
    }

    let candidate = |is_chosen| {
        move |(width, bucket)| Candidate {
            width,
            bucket,
            is_chosen,
        }
    };
    let mut all = Vec::from_iter(chosen.into_iter().map(candidate(true)));
    // No other node may change what a host has measured itself.
    let others = others.filter(|(_, bucket)| !bucket.is_end() && !series.is_built_in());
    all.extend(others.map(candidate(false)));
    all.sort_by_key(Candidate::extent);
    all.dedup_by_key(|one| one.extent());

    let is_up = Mode::rollup(series.key.metric.as_bytes(), series.kind) == Mode::Polls;
    let mut end = Millis::MIN;
    let groups = all.chunk_by_mut(|earlier, later| {
        end = end.max(earlier.bucket.time);
        later.bucket.first_time <= end
    });
    let mut united = Vec::new();
    for group in groups {
        match replacement(group, interval, is_up) {
            Some(rollup) => united.push(rollup),
            None => united.extend(chosen_of(group)),
        }
    }
    TieredSeries::from_buckets(series, united)
}

impl Candidate {
    fn extent(&self) -> (Millis, Millis, u64) {
        (self.bucket.first_time, self.bucket.time, self.bucket.count)
    }
}

fn chosen_of(group: &[Candidate]) -> impl Iterator<Item = (Millis, Bucket)> {
    group
        .iter()
        .filter(|one| one.is_chosen)
        .map(|one| (one.width, one.bucket))
}

/// Returns one rollup for a group that overlaps, unless the chosen buckets are apart and have as much.
fn replacement(
    group: &mut [Candidate],
    interval: Option<Millis>,
    is_up: bool,
) -> Option<(Millis, Bucket)> {
    let largest = group.iter().max_by_key(|one| one.bucket.count)?;
    let interval = largest
        .bucket
        .interval()?
        .min(interval.unwrap_or(Millis::MAX));
    let width = group.iter().map(|one| one.width).max()?;
    let are_apart = chosen_of(group).is_sorted_by(|a, b| a.1.time < b.1.first_time);

    // As with samples, a poller that reaches the target is believed.
    group.sort_by_key(|one| {
        (
            is_up && one.bucket.max == 0.0,
            Reverse(one.bucket.count),
            !one.is_chosen,
        )
    });
    let values = group
        .iter()
        .map(|one| one.bucket)
        .filter(|one| !one.is_end());
    let total = values.reduce(|total, more| add(total, more, interval.max(1), width))?;

    let chosen = || {
        chosen_of(group)
            .map(|(_, one)| one)
            .filter(|one| !one.is_end())
    };
    let has_more = total.count > chosen().map(|one| one.count).fold(0, u64::saturating_add)
        || (is_up && total.sum > chosen().map(|one| one.sum).sum());
    (has_more || !are_apart).then_some((width, total))
}

/// Adds as many samples of `more` as there is time for, each with their mean. The others are repeats.
fn add(mut total: Bucket, more: Bucket, interval: Millis, width: Millis) -> Bucket {
    let span = total.time.max(more.time) - total.first_time.min(more.first_time);
    let jitter = interval / 20;
    let capacity = (span + jitter).min(width - jitter - 1) / interval + 1;
    let count = (capacity as u64)
        .saturating_sub(total.count)
        .min(more.count);
    if count == 0 {
        return total;
    }

    let reset_sum = total.reset_sum.max(more.reset_sum);
    total.merge(&Bucket {
        sum: more.mean() * count as f64,
        count,
        ..more
    });
    let has_new_reset = total.last + reset_sum < total.first;
    total.reset_sum = if has_new_reset { total.max } else { reset_sum };
    total
}
