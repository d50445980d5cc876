//! Shows a member that is down or stopped as Prometheus shows a target that it cannot scrape: its series end,
//! and `up` is 0. The member could not record either itself.

use super::runs::Recorder;
use super::series::{HOUR, MINUTE};
use crate::recording::holdings::is_result;

use peermon_model::float::STALE;
use peermon_model::names::{JOB, NODE_JOB, UP, UP_INTERVAL};
use peermon_model::{Kind, MemberState, Series, SeriesId, SeriesKey, Snapshot, Timestamp, Unit};
use peermon_promql::{LOOKBACK, Millis};

use peermon_storage::TieredSeries;
use peermon_timeseries::Bucket;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// The time between the zeros of `up`, which is that between its ones.
const INTERVAL: Millis = UP_INTERVAL.as_millis() as Millis;
/// The zeros or rollups that one read gets at most, unless they are hourly.
const ZEROS_MAX: Millis = 100_000;
/// A longer gap in `up` is an outage. A busy node can be late by a few seconds.
const OUTAGE_MIN: Millis = 3 * INTERVAL;

/// The members that are not running, and since when.
pub(super) struct Lost {
    since: BTreeMap<String, Millis>,
    /// Those that are retired, or may still be booting. Like a removed target, they have no `up`.
    without_up: BTreeSet<String>,
    table: Arc<Snapshot>,

    now: Millis,
}

impl Lost {
    /// Finds the lost members among `instances`.
    pub(super) fn new(table: Arc<Snapshot>, instances: &BTreeSet<String>, now: Timestamp) -> Lost {
        let nodes = table.nodes.iter();
        let nodes = nodes.filter(|node| instances.contains(node.record.name.as_str()));
        let (down, others): (Vec<_>, Vec<_>) =
            nodes.partition(|n| matches!(n.state, MemberState::Down | MemberState::Left));

        let mut since = BTreeMap::new();
        let mut without_up = BTreeSet::new();
        for node in down {
            if node.is_retired() || node.awaited {
                without_up.insert(node.record.name.to_string());
            }
            let time = now - node.in_state;
            since.insert(node.record.name.to_string(), time.as_millis());
        }
        // A reinstalled machine has the name of its former self.
        for node in others {
            since.remove(node.record.name.as_str());
        }
        Lost {
            since,
            without_up,
            table,

            now: now.as_millis(),
        }
    }

    /// Lists the `up` of the lost members.
    pub(super) fn up_series(&self) -> impl Iterator<Item = Arc<Series>> {
        let names = self
            .since
            .keys()
            .filter(|name| !self.without_up.contains(*name));
        names.map(|name| up_series(name))
    }

    /// Returns whether no running node recorded a series. One that a rule records about a lost member
    /// does not end with it.
    pub(super) fn is_orphan<'a>(&self, recorders: impl Iterator<Item = &'a Recorder>) -> bool {
        let mut nodes = recorders.filter_map(|recorder| self.table.node(recorder.node()?));
        !self.since.is_empty() && nodes.all(|node| !node.state.is_live())
    }

    /// Ends the result of a rule on a lost node where its copy does, if the node went on running. What follows is
    /// unknown, so the last value must not stand for it.
    pub(super) fn end_partial_copy(&self, recorder: &Recorder, data: &mut TieredSeries) {
        let node = recorder.node().and_then(|id| self.table.node(id));
        if let (Some(node), [.., (before, _), (last, value)]) = (node, &data.samples[..])
            && !node.state.is_live()
            && !value.is_nan()
            && is_result(&data.series)
        {
            let next = last + (last - before);
            // A new evaluator's first two samples can be closer than the default interval of a rule.
            if self.now - node.in_state.as_millis() as Millis > next.max(last + MINUTE) + OUTAGE_MIN
            {
                data.push(0, Bucket::sample(next, STALE));
            }
        }
    }

    /// Adds what a member could not record about its own series while it was not running.
    pub(super) fn complete(
        &self,
        mut data: TieredSeries,
        times: &RangeInclusive<Millis>,
        is_orphan: bool,
    ) -> TieredSeries {
        let series = Arc::clone(&data.series);
        let key = &series.key;
        let is_up = key.metric == UP;
        // With further labels, it is the `up` of a target. Only the results of rules have no job.
        let is_of_target =
            ![NODE_JOB, ""].contains(&key.label(JOB)) || (is_up && !key.labels.is_empty());
        if !(is_up || is_orphan) || is_of_target {
            return data;
        }
        let times = *times.start()..self.now.min(*times.end()) + 1;
        let Some(&since) = self.since.get(&key.target) else {
            let me = self.table.node(&self.table.me);
            if is_up && me.is_some_and(|me| me.record.name.as_str() == key.target) {
                return fill_outages(&data, &times);
            }
            return data;
        };

        let last = data.buckets().next_back().map(|(_, last)| last.time);
        if !is_up || self.without_up.contains(&key.target) {
            let time = since.max(last.map_or(since, |last| last + 1));
            if data
                .buckets()
                .next_back()
                .is_none_or(|(_, last)| !last.is_end())
            {
                data.push(0, Bucket::sample(time, STALE));
            }
            return data;
        }
        // The member failed some time before that was noticed.
        let next = last.map(|last| (last + INTERVAL).min(since).max(last + 1));
        let start = next.filter(|next| since - next < LOOKBACK).unwrap_or(since);
        let mut data = fill_outages(&data, &(times.start..start.min(times.end)));
        let start = start.max(
            data.buckets()
                .next_back()
                .map_or(start, |(_, b)| b.time + 1),
        );
        push_zeros(&mut data, start..times.end, &times);
        data
    }
}

fn up_series(name: &str) -> Arc<Series> {
    Arc::new(Series {
        id: SeriesId(0),
        key: SeriesKey::new(name, UP),
        unit: Unit::None,
        kind: Kind::Gauge,
        has_own_time: false,
        producer: None,
    })
}

/// Adds zeros to a member's `up` wherever it recorded nothing.
fn fill_outages(up: &TieredSeries, times: &Range<Millis>) -> TieredSeries {
    let mut filled = TieredSeries::new(Arc::clone(&up.series));
    let mut buckets = up.buckets().peekable();
    let first = buckets
        .peek()
        .map_or(times.start, |(_, first)| first.first_time);
    let times = times.start.max(first)..times.end;
    while let Some((width, bucket)) = buckets.next() {
        // Stopping ends the series, but `up` is 0 from then on.
        if !bucket.is_end() {
            filled.push(width, bucket);
        }
        let next = buckets
            .peek()
            .map_or(times.end, |(_, next)| next.first_time);
        let start = bucket.time + if bucket.is_end() { 0 } else { INTERVAL };
        if !bucket.is_end() && next - bucket.time <= OUTAGE_MIN {
            continue;
        }
        push_zeros(&mut filled, start..next, &times);
    }
    filled
}

/// Appends a zero for each [`INTERVAL`] of an outage that is within `times`. If those are long, the
/// zeros come as rollups, so that they keep their weight in a mean.
fn push_zeros(up: &mut TieredSeries, outage: Range<Millis>, times: &Range<Millis>) {
    let skipped = times.start.saturating_sub(outage.start).max(0) / INTERVAL;
    let mut time = outage.start + skipped * INTERVAL;
    let end = outage.end.min(times.end);
    let span = times.end
        - times
            .start
            .max(time.min(up.buckets().next().map_or(time, |b| b.1.time)));
    let width = match span {
        span if span <= ZEROS_MAX * INTERVAL => 0,
        span if span <= ZEROS_MAX * MINUTE => MINUTE,
        _ => HOUR,
    };
    while time < end {
        let period_end = time - time.rem_euclid(width.max(1)) + width.max(1);
        let count = (period_end.min(end) - time - 1) / INTERVAL + 1;
        let zeros = Bucket {
            first_time: time,
            count: count as u64,
            ..Bucket::sample(time + (count - 1) * INTERVAL, 0.0)
        };
        up.push(width, zeros);
        time += count * INTERVAL;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::testing::Cluster;

    fn ones(name: &str, seconds: impl IntoIterator<Item = Millis>) -> TieredSeries {
        let mut data = TieredSeries::new(up_series(name));
        data.samples
            .extend(seconds.into_iter().map(|second| (second * 1000, 1.0)));
        data
    }

    fn mean(data: &TieredSeries) -> f64 {
        let sum: f64 = data.buckets().map(|(_, bucket)| bucket.sum).sum();
        sum / data.buckets().map(|(_, bucket)| bucket.count).sum::<u64>() as f64
    }

    #[tokio::test]
    async fn series_of_a_lost_member_end_and_up_becomes_zero() {
        let lost = Lost {
            since: [("n1".into(), 20_000)].into(),
            without_up: BTreeSet::new(),
            table: Cluster::new(1, &[]).node(0).host.table(),

            now: 27_000,
        };
        let added = |key: SeriesKey, is_orphan| {
            let mut data = ones("", [10]);
            Arc::make_mut(&mut data.series).key = key;
            let data = lost.complete(data, &(0..=60_000), is_orphan);
            format!("{:?}", &data.samples[1..])
        };

        let up = SeriesKey::new("n1", UP);
        assert_eq!(
            added(up.clone(), true),
            "[(15000, 0.0), (20000, 0.0), (25000, 0.0)]"
        );
        assert_eq!(added(SeriesKey::new("n1", "x"), true), "[(20000, NaN)]");
        assert_eq!(added(SeriesKey::new("n1", "ALERTS"), false), "[]");
        assert_eq!(added(SeriesKey::new("n2", UP), true), "[]");
        assert_eq!(added(up.with_label(JOB, "slurm"), true), "[]");
    }

    #[test]
    fn mean_of_up_is_the_share_of_the_time() {
        for quarter in [30, 3600, 200_000] {
            let running = (0..quarter).chain(3 * quarter..4 * quarter);
            let up = ones("n0", running.step_by(5));
            let filled = fill_outages(&up, &(0..4000 * quarter));
            assert_eq!(mean(&filled), 0.5, "{quarter}");
        }
    }
}
