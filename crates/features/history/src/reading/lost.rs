//! Shows a member that is down or stopped as Prometheus shows a target that it cannot scrape: its series end,
//! and `up` is 0. The member could not record either itself.

use parking_lot::Mutex;
use peermon_model::float::STALE;
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL, NODE_JOB, UP};
use peermon_model::{MemberState, SeriesKey, Snapshot, Timestamp};
use peermon_promql::{LOOKBACK, Millis, Read, Rollup, Sample, StoredSeries};
use peermon_runtime::{Context, ExpiryClock, now};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use tokio::time::Instant;

/// The time between the zeros of `up`, unless a long range would have too many.
const INTERVAL: Millis = 15_000;
const ZEROS_MAX: Millis = 10_000;
/// A running node records `up` more often than this.
const OUTAGE_MIN: Millis = 40_000;
/// The periods that [`WrongClock`] remembers.
const PERIODS_MAX: usize = 64;

/// The periods since the start in which this node's clock was wrong, by the time of its peers. Its
/// samples then have other times, which leaves a gap that is no outage.
#[derive(Clone, Default)]
pub(super) struct WrongClock(Arc<Mutex<Vec<Range<Millis>>>>);

impl WrongClock {
    pub(super) fn watch(cx: &Context) -> WrongClock {
        let periods = WrongClock::default();
        cx.spawn(periods.clone().record(cx.expiry_clock.clone()));
        periods
    }

    async fn record(self, clock: ExpiryClock) {
        let mut changes = clock.changes();
        let is_wrong = || (clock.now().as_millis() - now().as_millis()).abs() > INTERVAL;
        loop {
            while !is_wrong() {
                changes.changed().await.ok();
            }
            let began = Instant::now();
            let start = clock.now().as_millis() - OUTAGE_MIN;
            self.0.lock().push(start..Millis::MAX);

            while is_wrong() {
                changes.changed().await.ok();
            }
            // After a suspend the agreed time jumps to meet the clock, but that outage was real.
            let end = start + began.elapsed().as_millis() as Millis + 2 * OUTAGE_MIN;
            let mut periods = self.0.lock();
            periods.pop();
            periods.push(start..end);
            let excess = periods.len().saturating_sub(PERIODS_MAX);
            periods.drain(..excess);
        }
    }
}

/// The members that are not running, and since when.
pub(super) struct Lost {
    since: BTreeMap<String, Millis>,
    /// Those that are retired, or may still be booting. Like a removed target, they have no `up`.
    without_up: BTreeSet<String>,
    /// The name of this node.
    own_name: Option<String>,
    wrong_clock: Vec<Range<Millis>>,
    now: Millis,
}

impl Lost {
    /// Finds the lost members among `instances`.
    pub(super) fn new(
        table: &Snapshot,
        instances: &BTreeSet<String>,
        now: Timestamp,
        wrong_clock: &WrongClock,
    ) -> Lost {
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
            own_name: table.node(&table.me).map(|me| me.record.name.to_string()),
            wrong_clock: wrong_clock.0.lock().clone(),
            now: now.as_millis(),
        }
    }

    /// Lists the keys of the lost members' `up`.
    pub(super) fn up_keys(&self) -> impl Iterator<Item = SeriesKey> {
        let down = self
            .since
            .keys()
            .filter(|name| !self.without_up.contains(*name));
        down.map(|name| SeriesKey::new(name, UP))
    }

    /// Appends what followed the loss, if the series is one that a lost member measured itself.
    pub(super) fn complete(&self, series: &mut StoredSeries, read: &Read) {
        if series.labels.get(JOB) != Some(NODE_JOB) {
            return;
        }
        let instance = series.labels.get(INSTANCE).unwrap_or_default();
        let is_up = series.labels.get(NAME_LABEL) == Some(UP);
        if is_up && self.own_name.as_deref() == Some(instance) {
            return fill_outages(series, read, self.now, &self.wrong_clock);
        }
        let Some(&since) = self.since.get(instance) else {
            return;
        };
        let after_last = series.samples.last().map(|last| last.time + 1);
        let since = since.max(after_last.unwrap_or(since));

        if !is_up || self.without_up.contains(instance) {
            let time = since;
            let value = STALE;
            series.samples.push(Sample { time, value });
            return;
        }
        let start = since.max(read.start);
        let end = self.now.min(read.end);
        let interval = INTERVAL.max((end - start) / ZEROS_MAX);
        let times = (start..=end).step_by(interval as usize);
        (series.samples).extend(times.map(|time| Sample { time, value: 0.0 }));
        series.lookback = series.lookback.max(LOOKBACK + interval - INTERVAL);
    }
}

/// Adds zeros to this node's own `up` wherever it recorded nothing, outside the `excused` periods.
fn fill_outages(series: &mut StoredSeries, read: &Read, now: Millis, excused: &[Range<Millis>]) {
    let samples = std::mem::take(&mut series.samples);
    let rollups = std::mem::take(&mut series.rollups);
    let width = |index: usize| rollups.get(index).map_or(0, |rollup| rollup.width);
    let end = read.end.min(now);
    let interval = INTERVAL.max((end - read.start) / ZEROS_MAX);

    for (index, sample) in samples.iter().enumerate() {
        series.samples.push(*sample);
        series.rollups.extend(rollups.get(index));

        let next = samples.get(index + 1).map_or(end, |next| next.time);
        let running_again = next - width(index + 1).max(width(index));
        if running_again - sample.time > OUTAGE_MIN {
            let start = (sample.time + INTERVAL).max(read.start);
            let times = (start..running_again.min(end + 1)).step_by(interval as usize);
            for time in times.filter(|time| !excused.iter().any(|period| period.contains(time))) {
                series.samples.push(Sample { time, value: 0.0 });
                (series.rollups).extend(rollups.get(index + 1).map(|_| Rollup::single(0.0)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::LabelSet;
    use peermon_promql::{Grid, Query, series_labels};

    #[test]
    fn series_of_a_lost_member_end_and_up_becomes_zero() -> Result<(), peermon_promql::Error> {
        let lost = Lost {
            since: [("n1".into(), 20_000)].into(),
            without_up: BTreeSet::new(),
            own_name: None,
            wrong_clock: Vec::new(),
            now: 40_000,
        };
        let read = &Query::parse("up")?.reads(Grid::instant(60_000)?)?[0];
        let complete = |key: SeriesKey| {
            let time = 10_000;
            let value = 1.0;
            let labels = series_labels(&key, &LabelSet::new());
            let mut series = StoredSeries::new(labels, vec![Sample { time, value }]);
            lost.complete(&mut series, read);
            let added = series.samples[1..].iter();
            format!("{:?}", Vec::from_iter(added.map(|s| (s.time, s.value))))
        };

        let up = SeriesKey::new("n1", UP);
        assert_eq!(complete(up.clone()), "[(20000, 0.0), (35000, 0.0)]");
        assert_eq!(complete(SeriesKey::new("n1", "x")), "[(20000, NaN)]");
        assert_eq!(complete(SeriesKey::new("n2", UP)), "[]");
        assert_eq!(complete(up.with_label(JOB, "slurm")), "[]");
        Ok(())
    }

    #[test]
    fn past_outage_shows_in_own_up() -> Result<(), peermon_promql::Error> {
        let read = &Query::parse("up")?.reads(Grid::instant(110_000)?)?[0];
        let ones = [0, 15_000, 75_000, 90_000].map(|time| Sample { time, value: 1.0 });
        let mut series = StoredSeries::new(LabelSet::new(), ones.into());
        fill_outages(&mut series, read, 200_000, &[]);

        let zeros = series.samples.iter().filter(|sample| sample.value == 0.0);
        assert!(zeros.map(|sample| sample.time).eq([30_000, 45_000, 60_000]));
        Ok(())
    }

    #[tokio::test]
    async fn jump_of_the_clock_is_no_outage() -> Result<(), peermon_promql::Error> {
        let cluster = peermon_runtime::testing::Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let wrong_clock = WrongClock::watch(&cx);
        (cx.expiry_clock).set_lead(std::time::Duration::from_hours(2));
        let jumped = cx.expiry_clock.now().as_millis();
        while wrong_clock.0.lock().is_empty() {
            tokio::task::yield_now().await;
        }

        let read = &Query::parse("up")?.reads(Grid::instant(jumped + 100_000)?)?[0];
        let last = Sample {
            time: jumped,
            value: 1.0,
        };
        let mut series = StoredSeries::new(LabelSet::new(), vec![last]);
        fill_outages(&mut series, read, now().as_millis(), &wrong_clock.0.lock());
        assert_eq!(series.samples.len(), 1);
        Ok(())
    }
}
