//! Divides a series whose labels have changed into one series for each set of labels.

use peermon_model::float::{STALE, is_stale};
use peermon_model::{Bucket, LabelSet};
use peermon_promql::{Detail, Millis, Rollup, Sample, StoredSeries};

/// A time in which a series had one set of labels. It begins where the previous one ends.
pub(super) struct Period {
    pub(super) until: Millis,
    /// `None` if the query does not select them.
    pub(super) labels: Option<LabelSet>,
    /// Whether it begins with the removal of the node, which ends the series.
    pub(super) follows_removal: bool,
}

/// Returns the parts of `series` that have samples. At no time do two of them have a value.
///
/// For an instant selector, a part begins with the value that the previous one ended with. Otherwise a series that is
/// rarely measured would be missing until its next sample.
pub(super) fn divide(
    series: &StoredSeries,
    mut periods: Vec<Period>,
    detail: Detail,
) -> Vec<StoredSeries> {
    periods.dedup_by(|later, earlier| {
        let is_same = later.labels == earlier.labels && !later.follows_removal;
        if is_same {
            earlier.until = later.until;
        }
        is_same
    });

    let mut parts = Vec::<StoredSeries>::new();
    let mut first = 0;
    let mut start = Millis::MIN;
    for Period {
        until,
        labels,
        follows_removal,
    } in periods
    {
        let after = series.samples.partition_point(|one| one.time < until);
        // A rollup cannot be divided, and belongs to the period of its last sample.
        let end = rollup(series, after).map_or(until, |next| next.bucket.first_time.min(until));
        let indices = std::mem::replace(&mut first, after)..after;
        let start = std::mem::replace(&mut start, end);
        let Some(labels) = labels.filter(|_| start < end) else {
            continue;
        };

        let begins = |index| match rollup(series, index) {
            Some(rollup) => rollup.bucket.first_time,
            None => series.samples[index].time,
        };
        let carried = series.samples[..indices.start].last().filter(|previous| {
            detail == Detail::Latest
                && !follows_removal
                && start - previous.time < series.lookback
                && indices
                    .clone()
                    .next()
                    .is_none_or(|next| begins(next) > start)
        });
        let known = parts.iter().position(|part| part.labels == labels);
        let position = known.unwrap_or_else(|| {
            parts.push(StoredSeries {
                labels,
                samples: Vec::new(),
                rollups: Vec::new(),
                ..*series
            });
            parts.len() - 1
        });
        let part = &mut parts[position];
        if let Some(previous) = carried {
            push(part, start, previous.value, None);
        }
        for index in indices {
            let Sample { time, value } = series.samples[index];
            push(part, time, value, rollup(series, index));
        }
        if end != Millis::MAX {
            push(part, end, STALE, None);
        }
    }
    parts.retain(|part| part.samples.iter().any(|one| !is_stale(one.value)));
    parts
}

fn rollup(series: &StoredSeries, index: usize) -> Option<Rollup> {
    let rollup = series.rollups.get(index).copied();
    rollup.filter(|rollup| rollup.width > 0)
}

fn push(series: &mut StoredSeries, time: Millis, value: f64, rollup: Option<Rollup>) {
    // An end marker gives way to a sample at its time.
    if series.samples.last().is_some_and(|last| last.time >= time) {
        series.samples.pop();
    }
    if let Some(rollup) = rollup {
        let single = Rollup {
            width: 0,
            bucket: Bucket::sample(time, value),
        };
        series.rollups.resize(series.samples.len(), single);
        series.rollups.push(rollup);
    }
    series.samples.push(Sample { time, value });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each part as its rack and its samples, with `x` for an end.
    fn check(
        series: &StoredSeries,
        racks: &[(Millis, Option<&str>)],
        detail: Detail,
    ) -> Vec<String> {
        let periods = racks.iter().map(|&(until, rack)| Period {
            until,
            labels: rack.map(|rack| [("rack", rack)].into()),
            follows_removal: false,
        });
        let describe = |part: &StoredSeries| {
            let samples = part.samples.iter().map(|one| match is_stale(one.value) {
                true => format!(" {}:x", one.time),
                false => format!(" {}:{}", one.time, one.value),
            });
            format!(
                "{}{}",
                part.labels.get("rack").expect("valid"),
                String::from_iter(samples)
            )
        };
        divide(series, periods.collect(), detail)
            .iter()
            .map(describe)
            .collect()
    }

    #[test]
    fn each_sample_is_in_the_part_of_its_time() {
        let samples = vec![(10, 1.0), (20, 2.0), (30, 3.0), (40, 4.0)];
        let series = StoredSeries::from_parts(LabelSet::new(), &[], samples);
        let racks = [
            (12, Some("a")),
            (15, Some("a")),
            (30, Some("b")),
            (Millis::MAX, Some("a")),
        ];
        assert_eq!(
            check(&series, &racks, Detail::Window),
            ["a 10:1 15:x 30:3 40:4", "b 20:2 30:x"]
        );
        assert_eq!(
            check(&series, &racks, Detail::Latest),
            ["a 10:1 15:x 30:3 40:4", "b 15:1 20:2 30:x"]
        );
        let racks = [(45, None), (Millis::MAX, Some("b"))];
        assert_eq!(check(&series, &racks, Detail::Latest), ["b 45:4"]);
        assert!(check(&series, &racks, Detail::Window).is_empty());
    }

    #[test]
    fn change_within_a_rollup_counts_from_its_start() {
        let mut bucket = Bucket::sample(20, 2.0);
        bucket.merge(&Bucket::sample(30, 3.0));
        let rollups = [(0, Bucket::sample(10, 1.0)), (60, bucket)];
        let series = StoredSeries::from_parts(LabelSet::new(), &rollups, vec![(40, 4.0)]);
        let racks = [(25, Some("a")), (Millis::MAX, Some("b"))];
        assert_eq!(
            check(&series, &racks, Detail::Latest),
            ["a 10:1 20:x", "b 30:3 40:4"]
        );
    }
}
