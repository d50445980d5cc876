//! Merges the recordings of each series that a portion has.

use super::{Found, NodeStorage, Visit};
use crate::reading::fetch::portions::Portion;
use crate::reading::merge::lost;
use crate::reading::merge::recordings::{Recorder, Recordings};
use crate::reading::merge::runs;
use crate::reading::merge::series::merge;
use crate::reading::merge::{extremes, imported};
use crate::reading::types::need::{Latest, Need};
use peermon_api::history::HistorySource;
use peermon_model::{Point, Series, SeriesKey};
use peermon_promql::{self as promql, Millis};
use peermon_storage::TieredSeries;
use peermon_timeseries::Bucket;
use std::collections::HashMap;
use std::sync::Arc;

/// Turns the recordings of each series of one portion into one series.
pub(super) struct Merger<'a, 's> {
    storage: &'a NodeStorage<'s>,
    need: &'a Need,
    own_name: String,
    /// The latest samples on the bus of the series that have not been merged yet.
    latest: HashMap<&'a SeriesKey, &'a Point>,
    /// The `up` series that have not been merged yet, and that must be filled with zeros even if no store has a sample of
    /// them: those of lost members, and this node's own, because it may have been down for the whole range.
    missing_up: Vec<Arc<Series>>,
    /// When the history in this node's store begins, if this node's `up` is read.
    own_start: Option<Millis>,
    /// The series whose rollups may not give the [exact minimum and maximum](extremes::are_certain).
    uncertain: Vec<SeriesKey>,
}

impl<'a, 's> Merger<'a, 's> {
    /// `points` are the latest samples on the bus that `need` selects of `portion`.
    pub(super) fn new(
        storage: &'a NodeStorage<'s>,
        need: &'a Need,
        portion: &Portion,
        points: &'a [Point],
    ) -> Result<Merger<'a, 's>, promql::Error> {
        let evaluator = &storage.task.evaluator;
        let own_name = evaluator.cx.host.name();
        let is_wanted = |series: &Arc<Series>| storage.is_wanted(need, portion, &series.key);
        let mut missing_up = Vec::new();
        if need.latest != Latest::Only {
            missing_up.extend(storage.lost.up_series().filter(is_wanted));
        }
        let own_up = lost::up_series(&own_name);
        let mut own_start = None;
        if storage.has_store(need) && !need.is_present() && is_wanted(&own_up) {
            let start = async { Ok(evaluator.store_start().await.of_host) };
            own_start = Some(storage.budget.wait(start)?);
            missing_up.push(own_up);
            storage.forbid_keeping();
        }
        Ok(Merger {
            storage,
            need,
            own_name,
            latest: points.iter().map(|one| (&one.series.key, one)).collect(),
            missing_up,
            own_start,
            uncertain: Vec::new(),
        })
    }

    /// Merges what this node recorded of a series (`own`), its latest sample on the bus, and the `others`' recordings.
    /// `targets` has the runs of the targets that may have produced it.
    ///
    /// Returns `None` if the series is empty, has been merged before, or must be read again from raw samples.
    pub(super) fn merge(
        &mut self,
        key: &SeriesKey,
        own: Option<TieredSeries>,
        mut others: Recordings,
        targets: &[&runs::Runs],
    ) -> Option<Found> {
        let storage = self.storage;
        let point = match self.latest.is_empty() {
            true => None,
            false => self.latest.remove(key),
        };
        let own = with_point(own, point);
        if own.is_none() && others.is_empty() {
            return None;
        }
        if usize::from(own.is_some()) + others.len() > 1 {
            storage.forbid_keeping();
        }
        let is_about_this_node = key.target == self.own_name;
        if let Some(own) = &own
            && is_about_this_node
            && own.series.is_built_in()
        {
            keep_former_installations(&mut others, Recorder::Node(storage.assignment.node), own);
        }
        self.missing_up.retain(|series| series.key != *key);
        if let Some(period) = &self.need.hours_within
            && !extremes::are_certain(&Vec::from_iter(own.iter().chain(others.values())), period)
        {
            self.uncertain.push(key.clone());
            return None;
        }

        let stops_with_member = (own.is_none() || is_about_this_node)
            && others.keys().all(|one| storage.lost.is_subject(one, key));
        let is_of_removed = stops_with_member && storage.lost.is_removed(others.keys(), key);
        let mut data = storage.combine(self.need, own, others, targets, self.own_start)?;
        data.is_live = point.is_some();
        Some(Found {
            data,
            stops_with_member,
            is_of_removed,
        })
    }

    /// Passes `visit` the `up` series of which no store had a sample. Returns the keys of the series that must be read
    /// again from raw samples.
    pub(super) fn finish(
        self,
        visit: &mut Visit<'_, Found>,
    ) -> Result<Vec<SeriesKey>, promql::Error> {
        let lost = &self.storage.lost;
        for series in self.missing_up {
            let data = lost.complete(
                TieredSeries::new(series),
                &self.need.times,
                true,
                self.own_start,
            );
            if !data.is_empty() {
                visit(Found {
                    data,
                    stops_with_member: true,
                    is_of_removed: false,
                })?;
            }
        }
        Ok(self.uncertain)
    }
}

impl NodeStorage<'_> {
    /// Merges the local recording (`own`) of a series with its other `recordings`, including imported history. Adds
    /// end markers, or zeros for `up`, where the member that the series describes was not running. Returns `None` if
    /// the result is empty.
    ///
    /// `targets` has the runs of the targets that may have produced the series, which decide whose recording is used
    /// at each time. `own_start` is when the history in this node's store begins, if known.
    fn combine(
        &self,
        need: &Need,
        mut own: Option<TieredSeries>,
        mut recordings: Recordings,
        targets: &[&runs::Runs],
        own_start: Option<Millis>,
    ) -> Option<TieredSeries> {
        let end = *need.times.end();
        let imported = imported::take(&mut recordings)
            .filter(|_| self.task.source != HistorySource::Collected);
        // Move `own` into `recordings`, for `runs::combine` to choose among them, only if there is another recording
        // or several nodes polled the series' target. Usually neither is the case, and `own` is used directly.
        if let Some(own) = own.take_if(|_| !recordings.is_empty() || !targets.is_empty()) {
            add_recording(&mut recordings, Recorder::Node(self.assignment.node), own);
        }
        let is_orphan = own.is_none() && self.lost.is_orphan(recordings.keys());
        let lost_at = self.lost.recorder_lost_at(&recordings);
        let mut data = match own {
            Some(own) => own,
            None if recordings.is_empty() => {
                TieredSeries::new(Arc::clone(&imported.as_ref()?.series))
            }
            None => runs::combine(recordings, targets),
        };
        if need.latest != Latest::Only {
            data = runs::end_abandoned_alerts(data, self.lost.now.min(end));
            self.lost.end_partial_result(&mut data, lost_at);
            data = self
                .lost
                .complete(up_to(data, end), &need.times, is_orphan, own_start);
        }

        let Some(imported) = imported else {
            return Some(data).filter(|data| !data.is_empty());
        };
        let times = need.since().as_millis()..=*need.times.end();
        Some(up_to(imported::combine(imported, data, &times), end)).filter(|data| !data.is_empty())
    }
}

/// Removes the data after `end`, the end of the requested range. `tier_query` reads up to [`runs::MARGIN`] beyond it,
/// but that data serves only to choose among the recordings of different pollers.
fn up_to(mut data: TieredSeries, end: promql::Millis) -> TieredSeries {
    if data.samples.is_empty() {
        let kept = data
            .buckets()
            .filter(|(width, bucket)| bucket.time - width <= end);
        return TieredSeries::from_buckets(Arc::clone(&data.series), Vec::from_iter(kept));
    }
    data.samples
        .truncate(data.samples.partition_point(|(time, _)| *time <= end));
    data
}

/// Inserts `data`, the samples that `recorder` measured, into `recordings`. If `recordings` already has a copy from
/// that recorder, the two copies are merged.
pub(super) fn add_recording(recordings: &mut Recordings, recorder: Recorder, data: TieredSeries) {
    let copy = recordings.remove(&recorder);
    recordings.insert(recorder, copy.iter().fold(data, merge));
}

/// For a built-in series about this node (`me`), trims the `recordings` of other nodes and imports to the time before
/// the first sample of `own`, which this node recorded itself.
///
/// Samples from before `own` begins can be genuine: they may come from a former installation of the machine, or from
/// an import. Accepting samples from after that would let another node falsify this node's measurements.
fn keep_former_installations(recordings: &mut Recordings, me: Recorder, own: &TieredSeries) {
    let start = own
        .buckets()
        .next()
        .map_or(Millis::MAX, |(_, first)| first.first_time);
    recordings.retain(|recorder, data| {
        if *recorder != Recorder::Unknown && *recorder != me {
            data.rollups.retain(|(_, bucket)| bucket.time < start);
            data.samples.retain(|(time, _)| *time < start);
        }
        !data.is_empty()
    });
}

/// Appends `point`, the latest sample of a series on the bus, to the `stored` data of that series, unless the stored
/// data already reaches the point's timestamp.
fn with_point(stored: Option<TieredSeries>, point: Option<&Point>) -> Option<TieredSeries> {
    let Some(point) = point else {
        return stored;
    };
    let mut data = stored.unwrap_or_else(|| TieredSeries::new(Arc::clone(&point.series)));
    let time: Millis = point.time.as_millis();
    let last = data.buckets().next_back();
    if last.is_none_or(|(_, last)| last.time < time) {
        data.push(0, Bucket::sample(time, point.value));
    }
    Some(data)
}
