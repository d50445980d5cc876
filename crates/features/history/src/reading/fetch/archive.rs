//! Reads the external store.

use crate::reading::context::scope::unanswered;
use crate::reading::merge::recordings::{Recorder, Recordings};
use crate::reading::merge::runs::combine_archived;
use crate::reading::merge::series::checked;
use crate::recording::evictions::has_archive;
use crate::recording::renames::Renames;
use peermon_api::archive::{
    ArchivedBucket, ArchivedSeries, ReadArchive, RecorderId, Reduction, Shard,
};
use peermon_api::history::{HistorySource, UnansweredNode};
use peermon_api::{Call, Error};
use peermon_model::names::INSTANCE;
use peermon_model::{Kind, NodeId, Selector, Series, SeriesId, SeriesKey, Timestamp};
use peermon_runtime::Context;
use peermon_storage::TieredSeries;
use peermon_timeseries::Bucket;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name that stands for the external store where a node name is expected, such as in the list of unanswered
/// nodes.
pub(crate) const NAME: &str = "archive";

/// Returns whether a query with this `source` reads the external store. It does if `source` is `Archive`, or if
/// `source` includes the external store and some node advertises that it has one configured.
pub(crate) fn is_used(cx: &Context, source: HistorySource) -> bool {
    source == HistorySource::Archive || (source.has_archive() && has_archive(&cx.host.table()))
}

/// Sends `request` to the external store, or returns an empty list if a query with this `source` does not use that
/// store. An error is returned only if `source` is `Archive`, or if the request exceeds a limit (`TooMany`). After
/// any other failure, the result is empty and the failure is added to `failures`.
pub(crate) async fn call<T>(
    cx: &Context,
    source: HistorySource,
    request: &impl Call<Response = Option<Vec<T>>>,
    failures: &mut Vec<UnansweredNode>,
) -> Result<Vec<T>, Error> {
    if !is_used(cx, source) {
        return Ok(Vec::new());
    }

    let response = cx.peer_call(cx.host.id(), request).await;
    match (response, source) {
        (Ok(Some(found)), _) => Ok(found),
        (Ok(None), HistorySource::Archive) => Err(Error::NotFound(
            "no live node has an external store; configure one, or use another source".into(),
        )),
        (Err(error), HistorySource::Archive) | (Err(error @ Error::TooMany(_)), _) => Err(error),
        (Ok(None) | Err(Error::NotFound(_)), _) => Ok(Vec::new()),
        (Err(error), _) => {
            failures.push(unanswered(NAME, error.to_string()));
            Ok(Vec::new())
        }
    }
}

/// Reads series from the external store. If a node was renamed, what it exported under a former name is returned
/// under its present name. The result can include series that `request` does not select, so the caller must filter
/// it.
///
/// `source` is the query's choice of stores. Errors that should only cause a warning are added to `failures`, as in
/// [`call`].
pub(crate) async fn samples(
    cx: &Context,
    source: HistorySource,
    request: &ReadArchive,
    failures: &mut Vec<UnansweredNode>,
) -> Result<Vec<TieredSeries>, Error> {
    let mut found = call(cx, source, request, failures).await?;
    let renames = Renames::new(&cx.host.table());
    if let Some(earlier) = under_former_names(request, &renames) {
        found.retain(|series| !earlier.targets.contains(&series.key.target));
        found.extend(call(cx, source, &earlier, failures).await?);
    }

    let converted = found
        .into_iter()
        .map(|series| convert(series, request.reduction));
    if renames.is_empty() {
        return Ok(converted.collect());
    }
    Ok(converted
        .flat_map(|data| with_present_names(&data, &renames))
        .collect())
}

/// Returns a request for the series that the selected nodes exported under former names, or `None` if no selected
/// node was renamed.
fn under_former_names(request: &ReadArchive, renames: &Renames) -> Option<ReadArchive> {
    let targets = renames.former_names(|name| {
        let mut selectors = request.selectors.iter();
        (request.targets.is_empty() || request.targets.contains(name))
            && selectors.any(|selector| selector.matches_label(INSTANCE, name))
    });
    let any_instance = |one: &Selector| one.filtered(|matcher| matcher.label() != INSTANCE);
    let selectors = request.selectors.iter().map(any_instance).collect();
    (!targets.is_empty()).then_some(ReadArchive {
        selectors,
        targets,
        // Read all shards. A series' shard is computed from its key, which includes the node's name, so under a
        // former name the external store could put the series in a different shard than the requested one.
        shard: Shard::ALL,
        ..*request
    })
}

/// Splits a series by the present name of the node that recorded each sample. For example, if `a` was renamed to
/// `b`, the samples of `a` from before the renaming move to `b`.
fn with_present_names(data: &TieredSeries, renames: &Renames) -> Vec<TieredSeries> {
    let key = &data.series.key;
    let mut by_name = BTreeMap::new();
    for (width, bucket) in data.buckets() {
        let name = renames.present_name(&key.target, Timestamp::from_millis(bucket.time));
        let renamed = by_name.entry(name).or_insert_with(|| {
            let key = SeriesKey {
                target: name.into(),
                ..key.clone()
            };
            TieredSeries::new(Arc::new(Series {
                key,
                ..Series::clone(&data.series)
            }))
        });
        renamed.push(width, bucket);
    }
    by_name.into_values().collect()
}

fn convert(archived: ArchivedSeries, reduction: Reduction) -> TieredSeries {
    let mut data = TieredSeries::new(Arc::new(Series {
        id: SeriesId(0),
        key: archived.key,
        unit: archived.unit,
        kind: archived.kind,
        has_own_time: false,
        producer: None,
    }));
    if !archived.recorders.is_empty() {
        return choose_runs(&data.series, archived.samples, &archived.recorders);
    }
    let samples = archived.samples.into_iter();
    data.samples = samples
        .map(|(time, value)| (time.as_millis(), value))
        .collect();

    if let Reduction::Buckets(width) = reduction {
        let width = width.as_millis() as i64;
        let count_max = archived.buckets.iter().map(|bucket| bucket.count).max();
        let interval = width as f64 / count_max.unwrap_or(1).max(1) as f64;
        for summary in &archived.buckets {
            data.push(width, bucket(summary, archived.kind, width, interval));
        }
    }
    checked(data)
}

/// Returns a series that has the samples of one recorder at a time. `recorders` has an entry for each sample.
fn choose_runs(
    series: &Arc<Series>,
    samples: Vec<(Timestamp, f64)>,
    recorders: &[RecorderId],
) -> TieredSeries {
    let mut by_recorder = BTreeMap::new();
    for ((time, value), recorder) in samples.into_iter().zip(recorders) {
        let data = by_recorder
            .entry(*recorder)
            .or_insert_with(|| TieredSeries::new(Arc::clone(series)));
        data.samples.push((time.as_millis(), value));
    }
    if by_recorder.is_empty() {
        return TieredSeries::new(Arc::clone(series));
    }

    let mut recordings = Recordings::new();
    for (RecorderId(prefix), data) in by_recorder {
        // The choice needs only the order of the nodes' IDs.
        let mut id = [0; 32];
        id[..4].copy_from_slice(&prefix.to_be_bytes());
        recordings.insert(Recorder::Node(NodeId(id)), checked(data));
    }
    combine_archived(recordings)
}

/// Converts `archived`, the external store's summary of a period of length `step`, to a bucket. The summary lacks the
/// first sample, so that sample's value is estimated from the minimum, maximum and last value, and its timestamp from
/// `interval`, the time between samples. Both durations are in milliseconds.
fn bucket(archived: &ArchivedBucket, kind: Kind, step: i64, interval: f64) -> Bucket {
    let ArchivedBucket {
        last,
        min,
        max,
        sum,
        count,
        ..
    } = *archived;
    let time = archived.time.as_millis();
    if count <= 1 {
        return Bucket::sample(time, last);
    }

    let first = match kind {
        _ if last >= max => min,
        // The last value is below `max`, so the counter was reset within the step. Take `max`, the value just before
        // the reset, as the estimate of the first sample.
        Kind::Counter => max,
        Kind::Gauge => last,
    };
    let span = ((count - 1) as f64 * interval) as i64;
    Bucket {
        first_time: time.saturating_sub(span.min(time.rem_euclid(step))),
        time,
        first,
        last,
        min,
        max,
        sum,
        count,
        reset_sum: if last < first { first } else { 0.0 },
    }
}
