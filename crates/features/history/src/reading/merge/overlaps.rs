//! Unites the rollups of several recordings of one series.
//!
//! Readers choose one recording for each time, but a rollup cannot be divided. If a target changes poller at 10:20,
//! both pollers have a rollup for that hour. Dropping either would lose samples. Keeping two rollups that overlap
//! would count samples twice, and a counter would seem to fall between them.

use super::clocks::same_poll;
use crate::reading::types::time::MINUTE;
use peermon_model::{Kind, Series};
use peermon_promql::Millis;
use peermon_storage::TieredSeries;
use peermon_timeseries::{Bucket, Mode};
use std::cmp::{Reverse, max_by_key};
use std::sync::Arc;

#[derive(Clone, Copy)]
struct Candidate {
    width: Millis,
    bucket: Bucket,
    is_chosen: bool,
}

/// Builds one series from several recordings. `chosen` has the buckets that the caller has selected, and `others` has
/// buckets that may fill in for them. A rollup cannot be selected in part, so `chosen` can lack samples where a
/// rollup overlaps another recording; those are added from `others`. Each bucket is paired with its width.
///
/// `interval` is the usual time between samples, from which the expected number of samples in a rollup is computed. A
/// rollup with fewer can be completed from another recording. If `interval` is `None`, each rollup is assumed to lack
/// no samples between its first and its last.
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
    // Ignore `others` for a built-in series, because no other node may change what a host has measured itself.
    let others = others.filter(|(_, bucket)| !bucket.is_end() && !series.is_built_in());
    all.extend(others.map(candidate(false)));
    all.sort_by_key(Candidate::extent);
    all.dedup_by_key(|one| one.extent());

    let is_up = Mode::rollup(series.key.metric.as_bytes(), series.kind) == Mode::Polls;
    let mut latest = (0, Bucket::sample(Millis::MIN, 0.0));
    let groups = all.chunk_by_mut(|earlier, later| {
        latest = max_by_key(latest, (earlier.width, earlier.bucket), |(_, one)| one.time);
        !follows(latest, (later.width, later.bucket), interval)
    });
    let mut united = Vec::new();
    for group in groups {
        match replacement(group, interval, is_up) {
            Some(rollup) => united.push(rollup),
            None => united.extend(chosen_of(group)),
        }
    }
    united.sort_by_key(|(_, bucket)| bucket.time);
    if let Some(interval) = interval {
        united.extend(within_pauses(&united, &all, interval));
    }
    TieredSeries::from_buckets(series, united)
}

/// Merges each group of overlapping `buckets` into one, where no two have a sample in common. That is the case if
/// several nodes have received the samples of a series in turn.
pub(super) fn add_up(mut buckets: Vec<(Millis, Bucket)>, kind: Kind) -> Vec<(Millis, Bucket)> {
    buckets.sort_by_key(|(_, bucket)| bucket.first_time);
    let mut united: Vec<(Millis, Bucket)> = Vec::with_capacity(buckets.len());
    for (width, bucket) in buckets {
        match united.last_mut() {
            Some((widest, total)) if bucket.first_time <= total.time && !total.is_end() => {
                // Two raw samples of one millisecond cannot both be shown, and an end within a rollup has no effect.
                if bucket.is_end() || width.max(*widest) == 0 {
                    continue;
                }
                *widest = width.max(*widest);
                let reset_sum = total.reset_sum.max(bucket.reset_sum);
                total.merge(&bucket);
                // Each recorder has seen the same resets.
                total.reset_sum = reset_sum;
                if kind == Kind::Counter && total.last + reset_sum < total.first {
                    total.reset_sum = total.max;
                }
            }
            _ => united.push((width, bucket)),
        }
    }
    united
}

/// Returns whether `next` begins after `previous` ends, so that the two buckets can stay separate.
///
/// If either bucket is a rollup, the distance between them must also exceed [`same_poll`]. Otherwise the end of one
/// and the start of the other may be the same poll, made by two nodes. This margin does not apply between two rollups
/// that meet across a minute boundary. If it did, and two nodes polled a target throughout a long partition, each
/// rollup could overlap the next, and [`unite`] would merge them all into one.
fn follows(previous: (Millis, Bucket), next: (Millis, Bucket), interval: Option<Millis>) -> bool {
    let are_samples = previous.0 == 0 && next.0 == 0;
    let (previous, next) = (previous.1, next.1);
    let is_divided =
        previous.count.min(next.count) > 1 && previous.time / MINUTE != next.first_time / MINUTE;
    let own = [previous, next]
        .into_iter()
        .filter_map(|one| one.interval());
    let margin = interval
        .filter(|_| !(are_samples || is_divided || next.is_end()))
        .map_or(0, |interval| same_poll(own.fold(interval, Millis::min)));
    next.first_time > previous.time + margin
}

/// Returns the samples in `all` that were not chosen, but that fall in a gap of more than 1.5 intervals in the merged
/// series `united`. A sample qualifies only if it is stored as a rollup, or if a rollup borders the gap.
///
/// Example: node B makes one poll while node A restarts. A's rollup of `up` spans the restart, so the choice of
/// runs does not see the pause, and leaves out B's sample.
fn within_pauses(
    united: &[(Millis, Bucket)],
    all: &[Candidate],
    interval: Millis,
) -> Vec<(Millis, Bucket)> {
    let values = Vec::from_iter(united.iter().filter(|(_, one)| !one.is_end()));
    let distance = same_poll(interval);
    let mut missing: Vec<(Millis, Bucket)> = Vec::new();
    for Candidate { width, bucket, .. } in all
        .iter()
        .filter(|one| !one.is_chosen && one.bucket.count == 1)
    {
        let next = values.partition_point(|(_, known)| known.time < bucket.time);
        if let ([.., before], [after, ..]) = values.split_at(next)
            && (*width > 0 || before.0 > 0 || after.0 > 0)
            && after.1.first_time - before.1.time > interval * 3 / 2
            && (before.1.time + distance..after.1.first_time - distance).contains(&bucket.time)
            && missing
                .last()
                .is_none_or(|(_, last)| last.time + distance < bucket.time)
        {
            missing.push((*width, *bucket));
        }
    }
    missing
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

/// Returns one rollup, with its width, to replace a `group` of overlapping buckets. Returns `None` if the buckets
/// marked `is_chosen` can stay, because they do not overlap each other and the rollup would add no samples.
/// `interval` is the usual time between samples, if known. `is_up` says that the series records the success of polls,
/// like `up`, in which case successful polls are preferred.
fn replacement(
    group: &mut [Candidate],
    interval: Option<Millis>,
    is_up: bool,
) -> Option<(Millis, Bucket)> {
    let width = group
        .iter()
        .map(|one| one.width)
        .max()
        .filter(|width| *width > 0)?;
    let are_apart = chosen_of(group).is_sorted_by(|a, b| follows(*a, *b, interval));
    let largest = group.iter().max_by_key(|one| one.bucket.count)?.bucket;
    if largest.count == 1 && chosen_of(group).next().is_none() {
        return None;
    }
    let interval = largest.interval().into_iter().chain(interval).min()?;

    // Sort by priority, because the merge below keeps the first bucket whole and adds from each following one only
    // the samples that still fit. For `up`, buckets with a successful poll come first. After that, buckets with more
    // samples come first, and then the chosen ones.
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

/// Merges the bucket `more` into the overlapping bucket `total`, without counting a poll twice. The period that the
/// two span has room for one sample per `interval`, and samples of `more` are added only until it is full. Their
/// individual values are unknown, so each adds the mean of `more` to the sum.
///
/// Example: a minute has room for 4 samples at an `interval` of 15 s. If both buckets have 3, one sample is added,
/// and the other two count as duplicates.
fn add(mut total: Bucket, more: Bucket, interval: Millis, width: Millis) -> Bucket {
    let span = total.time.max(more.time) - total.first_time.min(more.first_time);
    let jitter = interval / 20;
    let window = (span / width + 1) * width;
    let capacity = (span + jitter).min(window - jitter - 1) / interval + 1;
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
