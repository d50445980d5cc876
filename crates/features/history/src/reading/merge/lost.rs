//! Shows a *lost* member, one that is not running, as Prometheus shows a target that it cannot scrape: its series
//! end, and `up` is 0. The member could not record that, so reads add the end markers and zeros. In a period for
//! which its history is unknown, the member has no series at all, not even `up`.
//!
//! Once the member is running again, its past outages are found as gaps in its *heartbeats*, a series that a running
//! daemon records every second.

use super::recordings::{Recorder, Recordings};
use crate::reading::types::downtime::{self, Absences, Gaps};
use crate::reading::types::time::{HOUR, MINUTE};
use crate::recording::holdings::is_result;

use peermon_model::float::STALE;
use peermon_model::names::{JOB, NODE_JOB, UP, UP_INTERVAL};
use peermon_model::{Kind, Series, SeriesId, SeriesKey, Snapshot, Timestamp, Unit};
use peermon_page_log::without;
use peermon_promql::{LOOKBACK, Millis};

use peermon_storage::TieredSeries;
use peermon_timeseries::Bucket;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// The time between the zeros that are added to `up`. A running member records `up` at the same interval.
const INTERVAL: Millis = UP_INTERVAL.as_millis() as Millis;
/// The most zero samples that one read adds to a member's `up` for its outages. If the range has room for more,
/// `push_zeros` adds one-minute rollups of zeros instead, or hourly rollups if the range has more minutes than this.
const ZEROS_MAX: Millis = 100_000;
/// A gap between two samples of a member's `up` counts as an outage if it is longer than this. The limit is several
/// intervals, because a busy node can record a sample a few seconds late.
const OUTAGE_MIN: Millis = 3 * INTERVAL;
/// A member's other series can have samples up to this long after the last heartbeat before an outage, and this long
/// before the first heartbeat after it. [`outages`] therefore shortens each gap in the heartbeats by this at both
/// ends.
const HEARTBEAT_LAG: Millis = 4_000;

/// The lost members (those not running) among the instances of one evaluation, and when each was lost. It is used to
/// add the end markers and the zeros of `up` that they could not record themselves.
pub(crate) struct Lost {
    since: BTreeMap<String, Millis>,
    /// The members that count as lost only because this node has just started and has not heard from them yet. They
    /// may be booting or running, so no zeros are added to their `up`.
    without_up: BTreeSet<String>,
    absences: Arc<Absences>,
    /// For each re-imaged member, running or not, the periods for which no node has the log of its former
    /// installation.
    pub(crate) gaps: Gaps,
    table: Arc<Snapshot>,
    pub(crate) now: Millis,
}

impl Lost {
    /// Finds the members among `instances` that `table` shows as not running, or `absences` as removed. The time at
    /// which each was lost comes from `absences`, which includes what other nodes saw, or else from `table`.
    pub(crate) fn new(
        table: Arc<Snapshot>,
        instances: &BTreeSet<String>,
        absences: Arc<Absences>,
        now: Timestamp,
    ) -> Lost {
        let mut since = BTreeMap::new();
        let mut without_up = BTreeSet::new();
        for (name, node) in downtime::gone(&table, instances) {
            without_up.extend(node.awaited.then(|| name.clone()));
            let time = absences
                .get(&name)
                .map_or((now - node.in_state).as_millis(), |one| one.since);
            since.insert(name, time);
        }
        let removed = absences
            .removed()
            .filter(|(name, _)| instances.contains(*name));
        since.extend(removed.map(|(name, time)| (name.clone(), time)));
        Lost {
            since,
            without_up,
            absences,
            gaps: BTreeMap::new(),
            table,
            now: now.as_millis(),
        }
    }

    /// Returns whether no member of the evaluation is lost or lacks the log of a former installation.
    pub(crate) fn is_empty(&self) -> bool {
        self.since.is_empty() && self.gaps.is_empty()
    }

    /// Returns whether any member of the cluster is not running.
    pub(crate) fn is_any_node_down(&self) -> bool {
        self.table.nodes.iter().any(|node| !node.state.is_live())
    }

    /// Lists the descriptions, without samples, of the `up` series of the lost members, except those in `without_up`.
    pub(crate) fn up_series(&self) -> impl Iterator<Item = Arc<Series>> {
        let names = self
            .since
            .keys()
            .filter(|name| !self.without_up.contains(*name));
        names.map(|name| up_series(name))
    }

    /// Returns whether a series is left without a running recorder: none of its `recorders` is a live node. Always
    /// returns false if no member in this evaluation is lost.
    ///
    /// [`Lost::complete`] ends a series about a lost member only if this is true. For example, an `ALERTS` series
    /// that a running node records about the lost member must continue.
    pub(crate) fn is_orphan<'a>(&self, recorders: impl Iterator<Item = &'a Recorder>) -> bool {
        let mut nodes = recorders.filter_map(|recorder| self.table.node(recorder.node()?));
        !self.since.is_empty() && nodes.all(|node| !node.state.is_live())
    }

    /// Returns whether `recorder` is the member that the series `key` describes. For a recorder that is not in the
    /// cluster table, this is assumed if the series has `job="node"`.
    pub(crate) fn is_subject(&self, recorder: &Recorder, key: &SeriesKey) -> bool {
        match recorder.node().and_then(|id| self.table.node(id)) {
            Some(node) => node.record.name.as_str() == key.target,
            None => key.label(JOB) == NODE_JOB,
        }
    }

    /// Returns whether one of the `recorders` of the series `key` is no longer a member, no member has its name, and
    /// its absence is unknown.
    pub(crate) fn is_removed<'a>(
        &self,
        recorders: impl Iterator<Item = &'a Recorder>,
        key: &SeriesKey,
    ) -> bool {
        let mut ids = recorders.filter_map(Recorder::node);
        let mut names = self.table.nodes.iter().map(|node| &node.record.name);
        ids.any(|id| self.table.node(id).is_none())
            && names.all(|name| name.as_str() != key.target)
            && !self.since.contains_key(&key.target)
    }

    /// Returns the time at which the member `name` was lost, or `None` if it is not lost.
    pub(crate) fn since(&self, name: &str) -> Option<Millis> {
        self.since.get(name).copied()
    }

    /// Returns when the node that recorded the newest sample in `recordings` was lost, or `None` if that node is
    /// running or unknown.
    pub(crate) fn recorder_lost_at(&self, recordings: &Recordings) -> Option<Millis> {
        let (recorder, _) = recordings
            .iter()
            .max_by_key(|(_, data)| data.samples.last().map(|(time, _)| *time))?;
        let node = self.table.node(recorder.node()?)?;
        (!node.state.is_live()).then(|| self.now - node.in_state.as_millis() as Millis)
    }

    /// If `data` was written by a rule and any node is currently down, adds an end marker at each long pause in
    /// `data`. The node that is down may have the results for the pause, so PromQL's lookback must not fill the pause
    /// with an old value.
    ///
    /// Example: a rule runs every minute, its last known result is from 10:00, and its recorder was `lost_at`
    /// 10:04. The series then ends at 10:01.
    pub(crate) fn end_partial_result(&self, data: &mut TieredSeries, lost_at: Option<Millis>) {
        if !is_result(&data.series) || !self.is_any_node_down() {
            return;
        }

        let time = |index: usize| data.samples.get(index).map(|(time, _)| *time);
        let mut ends = Vec::new();
        for (index, &(last, value)) in data.samples.iter().enumerate().skip(1) {
            let before = last - data.samples[index - 1].0;
            let after = time(index + 2)
                .zip(time(index + 1))
                .map_or(0, |(b, a)| b - a);
            // The next result is `overdue` one rule interval after `last`, plus a tolerance. The interval is
            // estimated from the spacing of the samples `before` and `after` this pause, but as at least a minute:
            // when a rule moves to another node, two results can be much less than an interval apart.
            let overdue = last + before.max(after).max(MINUTE) + OUTAGE_MIN;
            if !value.is_nan() && time(index + 1).or(lost_at) > Some(overdue) {
                ends.push((last + before, STALE));
            }
        }
        data.samples.extend(ends);
        data.samples.sort_by_key(|(time, _)| *time);
    }

    /// Adds to the series `data`, which was read for the range `times`, what the member that it describes could not
    /// record while not running: zeros if `data` is the member's `up`, and otherwise end markers.
    ///
    /// `is_orphan` says that no running node records the series (see [`Lost::is_orphan`]). `own_start` is when this
    /// node's history begins, if known. No zeros are added to this node's `up` before then.
    pub(crate) fn complete(
        &self,
        mut data: TieredSeries,
        times: &RangeInclusive<Millis>,
        is_orphan: bool,
        own_start: Option<Millis>,
    ) -> TieredSeries {
        if !is_orphan && self.gaps.is_empty() && data.series.key.metric != UP {
            return data;
        }
        let series = Arc::clone(&data.series);
        let key = &series.key;
        let is_up = key.metric == UP;
        // Decide whether the series comes from a polled target. A member's own series have the job `node`, and a
        // rule's result may have no job, so any other job means a target. So does an `up` with labels, because a
        // member's own `up` is stored without any.
        let is_of_target =
            ![NODE_JOB, ""].contains(&key.label(JOB)) || (is_up && !key.labels.is_empty());
        // Decide whether the series ends when the member that it describes is lost. A polled series normally does
        // not, because another node takes over the polling. It does end if the member is an ephemeral node that is
        // off, such as a laptop that was polling an exporter on itself.
        let absence = self.absences.get(&key.target);
        let ends_with_node = is_orphan && (!is_of_target || absence.is_some_and(|one| one.is_off));
        let is_up = is_up && !is_of_target;
        let gaps = self.gaps.get(&key.target).map_or(&[][..], Vec::as_slice);
        if !(is_up || ends_with_node) {
            return if is_of_target {
                data
            } else {
                end_before(data, gaps)
            };
        }
        let times = *times.start()..self.now.min(*times.end()) + 1;
        let mut unknown = gaps.to_vec();
        unknown.extend(absence.iter().flat_map(|one| one.unknown.clone()));
        unknown.sort_by_key(|period| period.start);
        let unknown = &unknown;
        let Some(&since) = self.since.get(&key.target) else {
            let me = self.table.node(&self.table.me);
            if is_up && me.is_some_and(|me| me.record.name.as_str() == key.target) {
                data = fill_outages(&data, &times, own_start, unknown);
            }
            return end_before(data, unknown);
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
            return end_before(data, unknown);
        }

        // Begin the zeros where the next sample of `up` was due after the `last` one, because a member fails a little
        // before gossip reports it lost at `since`. If that is `LOOKBACK` or more before `since`, begin at `since`.
        let next = last.map(|last| (last + INTERVAL).min(since).max(last + 1));
        let start = next.filter(|next| since - next < LOOKBACK).unwrap_or(since);
        let mut data = fill_outages(
            &data,
            &(times.start..start.min(times.end)),
            absence.and_then(|one| one.first),
            unknown,
        );
        let start = start.max(
            data.buckets()
                .next_back()
                .map_or(start, |(_, b)| b.time + 1),
        );
        let until = absence.and_then(|one| one.until).unwrap_or(Millis::MAX);
        for outage in without(start..times.end.min(until), unknown) {
            push_zeros(&mut data, outage, &times);
        }
        if until < times.end && !data.is_empty() {
            data.push(0, Bucket::sample(until.max(start), STALE));
        }
        end_before(data, unknown)
    }
}

pub(crate) fn up_series(name: &str) -> Arc<Series> {
    Arc::new(Series {
        id: SeriesId(0),
        key: SeriesKey::new(name, UP),
        unit: Unit::None,
        kind: Kind::Gauge,
        has_own_time: false,
        producer: None,
    })
}

/// Returns the periods before `until` in which a member was not running. These are the gaps in `heartbeats`, the
/// series that its daemon records every second, each shortened by [`HEARTBEAT_LAG`] at both ends.
pub(crate) fn outages(heartbeats: &TieredSeries, until: Millis) -> Vec<Range<Millis>> {
    let beats = heartbeats.buckets().filter(|(_, bucket)| !bucket.is_end());
    let next_times = beats.clone().skip(1).map(|(_, next)| next.first_time);
    beats
        .zip(next_times.chain([until]))
        .map(|((_, last), next)| last.time + HEARTBEAT_LAG..next - HEARTBEAT_LAG)
        .filter(|outage| !outage.is_empty())
        .collect()
}

/// Inserts an end marker into `data`, a series of a member, at the start of each of the member's `outages`. If `data`
/// is the member's `up`, inserts a 0 instead, unless the member `is_removed`. Nobody knows then whether it was down.
pub(crate) fn end_at_outages(
    data: TieredSeries,
    outages: &[Range<Millis>],
    is_removed: bool,
) -> TieredSeries {
    let key = &data.series.key;
    let is_up = key.metric == UP && key.labels.is_empty() && !is_removed;
    interrupt(data, outages, if is_up { 0.0 } else { STALE })
}

/// Inserts an end marker into `data`, a series of a member, at the start of each period for which the member's
/// history is `unknown`, so that queries do not carry the last value into that period. Skips periods in which `data`
/// has samples.
fn end_before(data: TieredSeries, unknown: &[Range<Millis>]) -> TieredSeries {
    interrupt(data, unknown, STALE)
}

/// Inserts a sample with `value` just after the start of each of the `periods`. A period is skipped if the series has
/// data within it, or if the series had not begun or had already ended when the period started.
fn interrupt(data: TieredSeries, periods: &[Range<Millis>], value: f64) -> TieredSeries {
    if periods.is_empty() {
        return data;
    }
    let mut buckets = Vec::from_iter(data.buckets());
    for period in periods {
        let index = buckets.partition_point(|(_, bucket)| bucket.time <= period.start);
        let has_value = buckets[..index]
            .last()
            .is_some_and(|(_, last)| !last.is_end());
        if has_value
            && buckets
                .get(index)
                .is_none_or(|(_, next)| next.first_time >= period.end)
        {
            buckets.insert(index, (0, Bucket::sample(period.start + 1, value)));
        }
    }
    TieredSeries::from_buckets(data.series, buckets)
}

/// Fills the gaps in a member's `up` series with zeros, within `times`. Adds no zeros in the `unknown` periods, or
/// before `began`, the start of the member's history.
fn fill_outages(
    up: &TieredSeries,
    times: &Range<Millis>,
    began: Option<Millis>,
    unknown: &[Range<Millis>],
) -> TieredSeries {
    let mut filled = TieredSeries::new(Arc::clone(&up.series));
    let mut buckets = up.buckets().peekable();
    let first = buckets
        .peek()
        .map_or(times.end, |(_, first)| first.first_time);
    let times = times.start.max(began.unwrap_or(first).min(first))..times.end;
    if began.is_some_and(|began| began < times.start) && first - times.start > OUTAGE_MIN {
        let start = times.start + (-times.start).rem_euclid(INTERVAL);
        for outage in without(start..first, unknown) {
            push_zeros(&mut filled, outage, &times);
        }
    }
    while let Some((width, bucket)) = buckets.next() {
        // Copy everything but end markers. A member that stops cleanly writes one, but its `up` should continue with
        // the zeros that are added below.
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
        for outage in without(start..next, unknown) {
            push_zeros(&mut filled, outage, &times);
        }
    }
    filled
}

/// Appends a zero for each [`INTERVAL`] of `outage` within `times`. For a long read, the zeros are packed into
/// rollups, whose counts keep `avg_over_time(up[...])` correct.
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
            gaps: BTreeMap::new(),
            since: [("n1".into(), 20_000)].into(),
            without_up: BTreeSet::new(),
            table: Cluster::new(1, &[]).node(0).host.table(),

            absences: Arc::default(),
            now: 27_000,
        };
        let added = |key: SeriesKey, is_orphan| {
            let mut data = ones("", [10]);
            Arc::make_mut(&mut data.series).key = key;
            let data = lost.complete(data, &(0..=60_000), is_orphan, None);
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
    fn series_end_where_the_heartbeats_pause() {
        // A quick restart, an outage of 10 s, and one that lasts beyond the read.
        let heartbeats = ones("n0", (0..20).chain(23..40).chain(50..70));
        let outages = outages(&heartbeats, 600_000);
        assert_eq!(outages, [43_000..46_000, 73_000..596_000]);

        let added = |metric: &str, seconds: &[Millis]| {
            let mut data = ones("n0", seconds.iter().copied());
            Arc::make_mut(&mut data.series).key = SeriesKey::new("n0", metric);
            let mut samples = end_at_outages(data, &outages, false).samples;
            samples.retain(|(_, value)| *value != 1.0);
            format!("{samples:?}")
        };
        assert_eq!(added("x", &[41, 49]), "[(43001, NaN), (73001, NaN)]");
        assert_eq!(added(UP, &[41, 49]), "[(43001, 0.0), (73001, 0.0)]");
        assert_eq!(added("pushed_once", &[5]), "[(43001, NaN)]");
        assert_eq!(added("measured_meanwhile", &[30, 45, 80]), "[]");
    }

    #[test]
    fn mean_of_up_is_the_share_of_the_time() {
        for quarter in [30, 3600, 200_000] {
            let running = (0..quarter).chain(3 * quarter..4 * quarter);
            let up = ones("n0", running.step_by(5));
            let filled = fill_outages(&up, &(0..4000 * quarter), None, &[]);
            assert_eq!(mean(&filled), 0.5, "{quarter}");
        }
    }
}
