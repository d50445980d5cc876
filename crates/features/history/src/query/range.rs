//! Range queries: the choice of step, grouping and forecasts.

use super::Queries;
use super::probes::{PROBE_TIMEOUT, Probes};
use super::scope::{Scope, duration, time_range};
use super::select::{Selected, Window, select};
use crate::{ceil_seconds, timestamp};
use peermon_api::history::{
    HistoryAggregate, HistoryForecast, HistoryQuery, HistoryResponse, HistorySeries,
};
use peermon_api::select::check_selectors;
use peermon_api::{Caller, Error};
use peermon_model::names::{INSTANCE, NAME_LABEL};
use peermon_model::{Kind, Record, Selector, SeriesKey, Timestamp, Unit};
use peermon_runtime::blocking;
use peermon_storage::SeriesData;
use peermon_timeseries::{Bucket, Trend};
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

const DEFAULT_POINTS: u32 = 1000;
/// An automatic step keeps all nodes and selectors together below this, so that they fit in memory.
const AUTOMATIC_POINTS_MAX: usize = 200_000;
/// The additional memory of a point that has a band.
const BAND_BYTES: usize = 48;
/// The longest range, in seconds, that counts as a poll for new values.
const POLL_SPAN_MAX: u64 = 120;
/// The automatic steps below one day, in seconds.
const STEPS: [u64; 17] = [
    1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200,
];

pub(super) async fn serve(
    queries: Queries,
    caller: Caller,
    query: HistoryQuery,
) -> Result<HistoryResponse, Error> {
    let times = time_range(query.from, query.to, query.last)?;
    let span = times.end.since(times.start).as_secs();
    let horizon = query
        .forecast
        .map(|seconds| duration("forecast", seconds))
        .transpose()?;
    let selectors = selectors(&query)?;
    let mut scope = queries
        .begin(&caller, query.nodes.as_deref(), query.source)
        .await?;
    let Scope { live, down, .. } = scope.matching(&selectors);
    let expected_series = (live.len() + down.len()) * selectors.len();
    let step = choose_step(&query, span, expected_series)?;
    // A client that polls, such as `history --follow`, asks again for what a skipped peer has.
    let has_fixed_step = query.step.is_some() || query.raw;
    if has_fixed_step && query.from.is_some() && query.to.is_none() && span <= POLL_SPAN_MAX {
        scope.probes = Some(Probes::new(PROBE_TIMEOUT));
    }

    let from = match step {
        0 => times.start,
        _ => timestamp(ceil_seconds(times.start) / step * step),
    };
    let window = Window {
        range: from..times.end,
        step: Duration::from_secs(step as u64),
        totals: query.aggregate == HistoryAggregate::Count,
    };
    let found = select(&scope, selectors, Some(window)).await?;
    if found.series.is_empty() {
        scope.require_member()?;
    }

    if query.bands {
        let points: usize = found.series.values().map(|data| data.buckets.len()).sum();
        found.memory.lock().grow(points * BAND_BYTES)?;
    }

    blocking(move || {
        let Selected {
            series,
            unanswered,
            memory: _memory,
        } = found;
        let groups = group(series, &scope, &query);
        let series = groups.into_iter().map(|(key, members)| {
            let mut series = combine(key, &members, &query, step);
            series.forecast =
                horizon.and_then(|horizon| forecast(&series, step, times.end + horizon));
            series
        });
        HistoryResponse {
            from,
            to: times.end,
            step: step as f64,
            // A series may have only an end marker in the range.
            series: series.filter(|one| !one.points.is_empty()).collect(),
            unanswered,
        }
    })
    .await
}

/// Collects the series that are combined into each result.
fn group(
    series: BTreeMap<SeriesKey, SeriesData>,
    scope: &Scope,
    query: &HistoryQuery,
) -> BTreeMap<SeriesKey, Vec<SeriesData>> {
    let records = scope
        .table
        .nodes
        .iter()
        .map(|node| (node.record.name.as_str(), &*node.record));
    let records: HashMap<_, _> = records.collect();
    let mut groups: BTreeMap<SeriesKey, Vec<SeriesData>> = BTreeMap::new();
    for (mut key, data) in series {
        if !query.by.is_empty() || query.aggregate == HistoryAggregate::Sum {
            key = group_key(&key, records.get(key.target.as_str()).copied(), &query.by);
        }
        groups.entry(key).or_default().push(data);
    }
    groups
}

fn selectors(query: &HistoryQuery) -> Result<Vec<Selector>, Error> {
    let mut selectors = Vec::new();
    for text in &query.selector {
        let parsed = text.parse::<Selector>();
        selectors.push(parsed.map_err(|error| Error::BadRequest(error.to_string()))?);
        check_selectors(&selectors)?;
    }
    Ok(selectors)
}

fn choose_step(query: &HistoryQuery, span: u64, expected_series: usize) -> Result<i64, Error> {
    if query.raw {
        if query.step.is_some() || !query.by.is_empty() || query.aggregate != HistoryAggregate::Mean
        {
            return Err(Error::BadRequest(
                "with `raw`, omit `step`, `aggregate` and `by`".into(),
            ));
        }
        return Ok(0);
    }
    if let Some(step) = query.step {
        if duration("step", step)?.subsec_nanos() != 0 || step < 1.0 {
            return Err(Error::BadRequest(
                "`step` must be a whole number of seconds".into(),
            ));
        }
        return Ok(step as i64);
    }

    let points = query.points.unwrap_or(DEFAULT_POINTS) as usize;
    let points = points.min(AUTOMATIC_POINTS_MAX / expected_series.max(1));
    let least = span.div_ceil(points.max(1) as u64);
    let step = STEPS.into_iter().find(|step| *step >= least);
    Ok(step.unwrap_or(least.next_multiple_of(86_400)) as i64)
}

/// Keeps only the metric name and the labels in `by`, which may be those of the node.
fn group_key(key: &SeriesKey, node: Option<&Record>, by: &[String]) -> SeriesKey {
    let mut group = SeriesKey::new("*", &key.metric);
    for name in by {
        match (name.as_str(), key.label(name)) {
            (INSTANCE | "node", _) => group.target.clone_from(&key.target),
            (NAME_LABEL, _) => {}
            ("zone", "") => {
                let zone = node.map(|node| node.zone.to_string());
                group = group.with_label(name, &zone.unwrap_or_default());
            }
            (_, "") => {
                let value = node.and_then(|node| node.facts.label(name));
                group = group.with_label(name, value.unwrap_or_default());
            }
            (_, value) => group = group.with_label(name, value),
        }
    }
    group
}

/// Reduces one or more series to one.
fn combine(
    key: SeriesKey,
    members: &[SeriesData],
    query: &HistoryQuery,
    step: i64,
) -> HistorySeries {
    let first = &members[0];
    let mut series = HistorySeries {
        node: key.target,
        metric: key.metric,
        labels: key.labels.into(),
        unit: first.series.unit,
        kind: first.series.kind,
        points: Vec::new(),
        bands: Vec::new(),
        forecast: None,
    };
    if step == 0 {
        series.points = first.measurements().collect();
        return series;
    }

    series.unit = match (series.kind, series.unit) {
        _ if query.aggregate == HistoryAggregate::Count => Unit::Count,
        (Kind::Counter, Unit::Bytes) => Unit::BytesPerSecond,
        (Kind::Counter, Unit::Seconds) => Unit::Ratio,
        (Kind::Counter, _) => Unit::PerSecond,
        (_, unit) => unit,
    };
    let mut buckets: Vec<_> = members.iter().flat_map(|member| &member.buckets).collect();
    buckets.sort_by_key(|bucket| bucket.time);
    let index = |bucket: &Bucket| bucket.time / (step * 1000);
    for buckets in buckets.chunk_by(|a, b| index(a) == index(b)) {
        let (value, band) = aggregate(buckets, query.aggregate);
        let start = timestamp(index(buckets[0]) * step);
        series.points.push((start, value));
        series.bands.extend(query.bands.then_some(band));
    }
    series
}

/// Returns the value and band of one step, from one bucket per series. Series without a finite
/// value count only if none has one.
fn aggregate(buckets: &[&Bucket], function: HistoryAggregate) -> (f64, (f64, f64)) {
    let has_finite = buckets.iter().any(|bucket| bucket.is_finite());
    let buckets = buckets.iter().copied();
    let buckets: Vec<_> = buckets.filter(|b| b.is_finite() == has_finite).collect();

    let sum = |field: fn(&Bucket) -> f64| buckets.iter().copied().map(field).sum::<f64>();
    let mut total = *buckets[0];
    buckets[1..].iter().for_each(|bucket| total.merge(bucket));

    let (band, count) = ((total.min, total.max), total.count as f64);
    match function {
        HistoryAggregate::Mean => (sum(Bucket::mean) / buckets.len() as f64, band),
        HistoryAggregate::Min => (total.min, band),
        HistoryAggregate::Max => (total.max, band),
        HistoryAggregate::Sum => (sum(Bucket::mean), (sum(|b| b.min), sum(|b| b.max))),
        HistoryAggregate::Count => (count, (count, count)),
    }
}

fn forecast(series: &HistorySeries, step: i64, time: Timestamp) -> Option<HistoryForecast> {
    let centre = (step - 1).max(0) as f64 / 2.0;
    let points = series
        .points
        .iter()
        .filter(|(_, value)| value.is_finite())
        .map(|(time, value)| (time.as_seconds() + centre, *value));
    let points: Vec<_> = points.collect();
    let trend = Trend::fit(&points)?;

    let last = points.last()?.1;
    let limit = match series.unit {
        Unit::Ratio if trend.slope > 0.0 && last < 1.0 => Some(1.0),
        _ if trend.slope < 0.0 && last > 0.0 => Some(0.0),
        _ => None,
    };
    Some(HistoryForecast {
        slope: trend.slope,
        r_squared: trend.r_squared,
        time,
        value: trend.value_at(time.as_seconds()),
        limit,
        limit_time: limit
            .and_then(|limit| trend.time_of(limit))
            .map(Timestamp::from_seconds),
    })
}
