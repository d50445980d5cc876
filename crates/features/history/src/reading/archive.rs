//! Reads the external store.

use super::scope::unanswered;
use super::window::SECONDS_MAX;
use crate::recording::renames::Renames;
use peermon_api::archive::{ArchivedBucket, ArchivedSeries, ReadArchive};
use peermon_api::history::{HistorySource, UnansweredNode};
use peermon_api::{Call, Error};
use peermon_model::names::INSTANCE;
use peermon_model::{Extension, Kind, Selector, Series, SeriesId, SeriesKey, Timestamp};
use peermon_runtime::Context;
use peermon_storage::{RangeQuery, SeriesData};
use peermon_timeseries::Bucket;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The name of the external store in lists of nodes.
pub(super) const NAME: &str = "archive";

/// Returns whether `source` requires the external store, or allows it and some node has one.
pub(super) fn is_used(cx: &Context, source: HistorySource) -> bool {
    let table = cx.host.table();
    let exists = table
        .nodes
        .iter()
        .any(|node| node.record.extensions.contains_key(&Extension::ARCHIVE));
    source == HistorySource::Archive || (source.has_archive() && exists)
}

/// Sends a request if `source` allows it. Unless the external store is the only source, a failure
/// is added to `failures` and the result is empty. A request that is too large always fails.
pub(super) async fn call<T>(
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

/// Answers `query` like an embedded store.
pub(super) async fn samples(
    cx: &Context,
    source: HistorySource,
    query: &RangeQuery,
    failures: &mut Vec<UnansweredNode>,
) -> Result<Vec<SeriesData>, Error> {
    // The previous step is the base of a counter's first rate.
    let lookback = if query.step.as_secs() < SECONDS_MAX as u64 {
        query.step
    } else {
        Duration::ZERO
    };
    let request = ReadArchive {
        selectors: query.filter.selectors.clone(),
        targets: query.filter.targets.clone().unwrap_or_default(),
        from: (query.range.start - lookback).max(Timestamp(0)),
        to: query.range.end,
        step: query.step,
    };
    let mut found = call(cx, source, &request, failures).await?;

    let renames = Renames::new(&cx.host.table());
    if !renames.is_empty() {
        if let Some(earlier) = under_former_names(&request, &renames) {
            found.retain(|series| !earlier.targets.contains(&series.key.target));
            found.extend(call(cx, source, &earlier, failures).await?);
        }
        found = with_present_names(found, &renames);
        found.retain(|series| query.filter.matches(&series.key));
    }
    let converted = found.into_iter().map(|series| convert(series, query));
    Ok(converted.filter(|data| !data.buckets.is_empty()).collect())
}

/// Returns the request for what the selected nodes exported before they were renamed, if any was.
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
        ..*request
    })
}

/// Moves each bucket to the series of the node that had its name at the time.
fn with_present_names(found: Vec<ArchivedSeries>, renames: &Renames) -> Vec<ArchivedSeries> {
    let mut by_key = BTreeMap::new();
    for series in found {
        let name = |bucket: &ArchivedBucket| renames.present_name(&series.key.target, bucket.time);
        for run in series.buckets.chunk_by(|a, b| name(a) == name(b)) {
            let key = SeriesKey {
                target: name(&run[0]).into(),
                ..series.key.clone()
            };
            let renamed = by_key.entry(key.clone()).or_insert(ArchivedSeries {
                key,
                unit: series.unit,
                kind: series.kind,
                buckets: Vec::new(),
            });
            renamed.buckets.extend_from_slice(run);
            renamed.buckets.sort_by_key(|bucket| bucket.time);
        }
    }
    by_key.into_values().collect()
}

fn convert(archived: ArchivedSeries, query: &RangeQuery) -> SeriesData {
    let ArchivedSeries {
        key,
        unit,
        kind,
        buckets,
    } = archived;
    let mut resampler = query.resampler(kind);
    let step = query.step_millis().max(1);
    let count_max = buckets.iter().map(|bucket| bucket.count).max();
    let interval = step as f64 / count_max.unwrap_or(1).max(1) as f64;
    for archived in buckets {
        resampler.push(bucket(&archived, kind, step, interval));
    }
    let series = Arc::new(Series {
        id: SeriesId(0),
        key,
        unit,
        kind,
        has_own_time: false,
        producer: None,
    });
    SeriesData {
        series,
        buckets: resampler.finish(),
    }
}

/// Converts the summary of a step. External stores do not return its first sample, so that is
/// estimated from the extremes and from the `interval` of the series. Times are milliseconds.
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
    // An end marker has a count of 0.
    if count <= 1 {
        return Bucket::sample(time, last);
    }

    let first = match kind {
        _ if last >= max => min,
        // It was reset within the step, after it had reached `max`.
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
