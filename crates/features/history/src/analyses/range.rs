//! The `history` endpoint. A plain selector is summarised by the nodes, and any other query runs on
//! the PromQL engine.

use crate::api::StoredMetricsQuery;
use crate::reading::choice::NodeLabels;
use crate::reading::probes::{PROBE_TIMEOUT, Probes};
use crate::reading::scope::{Scope, duration, time_range, warnings};
use crate::reading::select::{POINT_BYTES, select};
use crate::reading::window::Window;
use crate::reading::{Queries, promql};
use crate::{ceil_seconds, timestamp};
use peermon_api::history::{
    HistoryForecast, HistoryQuery, HistoryResponse, HistorySeries, UnansweredNode, automatic_step,
};
use peermon_api::query::{Evaluate, Evaluation};
use peermon_api::select::{SELECTORS_MAX, check_selectors};
use peermon_api::{Caller, Error};
use peermon_model::{Kind, Labels, Selector, SeriesKey, Timestamp, Unit, labels_bytes};
use peermon_promql::{Query, STEPS_MAX};
use peermon_runtime::{Reservation, blocking};
use peermon_storage::SeriesData;
use peermon_timeseries::{Bucket, Trend};
use std::collections::BTreeSet;
use std::time::Duration;

const DEFAULT_POINTS: u32 = 1000;
/// An automatic step keeps all nodes and queries together below this, so that they fit in memory.
const AUTOMATIC_POINTS_MAX: usize = 200_000;
/// The additional memory of a point that has a band.
const BAND_BYTES: usize = 48;
/// The longest range, in seconds, that counts as a poll for new values.
const POLL_SPAN_MAX: u64 = 120;

pub(super) async fn serve(
    queries: Queries,
    caller: Caller,
    request: HistoryQuery,
) -> Result<HistoryResponse, Error> {
    let times = time_range(request.from, request.to, request.last)?;
    let span = times.end.since(times.start).as_secs();
    let horizon = request
        .forecast
        .map(|seconds| duration("forecast", seconds))
        .transpose()?;
    let mut scope = queries
        .begin(&caller, request.nodes.as_deref(), request.source)
        .await?;
    let texts = request.selector.clone();
    let arguments = blocking(move || Arguments::parse(&texts)).await??;
    let step = choose_step(&request, &arguments, span, &scope)?;
    // A client that polls, such as `history --follow`, asks again for what a skipped peer has.
    let has_fixed_step = request.step.is_some() || request.raw;
    if has_fixed_step && request.from.is_some() && request.to.is_none() && span <= POLL_SPAN_MAX {
        scope.probes = Some(Probes::new(PROBE_TIMEOUT));
    }

    let mut response = HistoryResponse {
        from: match step {
            0 => times.start,
            _ => timestamp(ceil_seconds(times.start) / step * step),
        },
        to: times.end,
        step: step as f64,
        ..HistoryResponse::default()
    };
    let mut memory = scope.reservation();
    let node_labels = NodeLabels::new(&scope.table, |_| true);
    if !arguments.plain.is_empty() {
        read(&scope, &arguments, &request, &mut response).await?;
        reserve(&mut memory, &response.series)?;
    }
    if response.series.is_empty() && !arguments.plain.is_empty() {
        response.infos = misspellings(&scope, &arguments.plain).await;
    }

    // Each evaluation waits for a turn of its own, so this one must end first.
    drop(scope);
    let (selectors, range) = (arguments.plain_selectors(), response.from..response.to);
    response.warnings = promql::warn_of_incomplete(&queries, &caller, selectors, range).await?;
    for query in &arguments.expressions {
        let range = Evaluate {
            query: query.to_string(),
            from: Some(response.from),
            to: Some(response.from.max(response.to - Duration::from_millis(1))),
            step: Some(response.step),
            nodes: request.nodes.clone(),
            timeout: None,
            source: request.source,
        };
        let evaluation = promql::evaluate(queries.clone(), caller.clone(), range).await?;
        let known = response.series.len();
        // A series without a name is named after its query.
        let copies = query.to_string().len() * evaluation.series.len();
        memory.grow(copies)?;
        add_evaluation(&mut response, query, evaluation, &node_labels);
        memory.shrink(copies);
        reserve(&mut memory, &response.series[known..])?;
    }

    blocking(move || {
        let _memory = memory;
        response.unanswered.sort_by(|a, b| a.node.cmp(&b.node));
        response
            .series
            .sort_by(|a, b| identity(a).cmp(&identity(b)));
        for series in &mut response.series {
            series.forecast =
                horizon.and_then(|horizon| forecast(series, step, times.end + horizon));
        }
        response
    })
    .await
}

/// The queries of one request.
#[derive(Default)]
struct Arguments {
    /// Those that are only a selector.
    plain: Vec<Query>,
    /// The others.
    expressions: Vec<Query>,
}

impl Arguments {
    fn parse(texts: &[String]) -> Result<Arguments, Error> {
        if texts.is_empty() {
            let message = "give at least one selector, such as cpu.busy";
            return Err(Error::BadRequest(message.into()));
        }
        if texts.len() > SELECTORS_MAX {
            let message = format!("give at most {SELECTORS_MAX} selectors or queries");
            return Err(Error::BadRequest(message));
        }

        let mut arguments = Arguments::default();
        let mut selectors = Vec::new();
        for text in texts {
            let parsed = Query::parse_argument(text);
            let query = parsed.map_err(|error| Error::BadRequest(error.to_string()))?;
            selectors.extend(query.selectors().into_iter().cloned());
            check_selectors(&selectors)?;
            if query.as_selector().is_some() {
                arguments.plain.push(query);
            } else if !arguments.expressions.contains(&query) {
                arguments.expressions.push(query);
            }
        }
        Ok(arguments)
    }

    fn plain_selectors(&self) -> Vec<Selector> {
        let selectors = self.plain.iter().filter_map(Query::as_selector);
        selectors.cloned().collect()
    }

    /// Estimates the series of the result, if each node has one for each query.
    fn expected_series(&self, scope: &Scope) -> usize {
        let count_nodes = |selectors: &[Selector]| {
            let Scope { live, down, .. } = scope.matching(selectors);
            live.len() + down.len()
        };
        let evaluated = self.expressions.iter().map(|query| {
            if query.is_per_instance() {
                count_nodes(&Vec::from_iter(query.selectors().into_iter().cloned()))
            } else {
                1
            }
        });
        count_nodes(&self.plain_selectors()) * self.plain.len() + evaluated.sum::<usize>()
    }
}

/// Returns the step in seconds, or zero for raw samples.
fn choose_step(
    request: &HistoryQuery,
    arguments: &Arguments,
    span: u64,
    scope: &Scope,
) -> Result<i64, Error> {
    if request.raw {
        if request.step.is_some() {
            return Err(Error::BadRequest("with `raw`, omit `step`".into()));
        }
        if !arguments.expressions.is_empty() {
            let message = "only a plain selector has raw samples; omit `raw`";
            return Err(Error::BadRequest(message.into()));
        }
        return Ok(0);
    }
    if let Some(step) = request.step {
        if duration("step", step)?.subsec_nanos() != 0 || step < 1.0 {
            return Err(Error::BadRequest(
                "`step` must be a whole number of seconds".into(),
            ));
        }
        return Ok(step as i64);
    }

    let mut points = request.points.unwrap_or(DEFAULT_POINTS) as usize;
    points = points.min(AUTOMATIC_POINTS_MAX / arguments.expected_series(scope).max(1));
    if !arguments.expressions.is_empty() {
        // Rounding the start down adds a step.
        points = points.min(STEPS_MAX - 1);
    }
    Ok(automatic_step(span, points) as i64)
}

/// Reads the plain selectors into `response`, which gives the range and the step.
async fn read(
    scope: &Scope,
    arguments: &Arguments,
    request: &HistoryQuery,
    response: &mut HistoryResponse,
) -> Result<(), Error> {
    let step = response.step as i64;
    let window = Window {
        range: response.from..response.to,
        step: Duration::from_secs(step as u64),
        totals: false,
    };
    let mut found = select(scope, arguments.plain_selectors(), Some(window)).await?;
    if found.series.is_empty() {
        scope.require_member()?;
    }
    if request.bands {
        let points: usize = found.series.values().map(|data| data.buckets.len()).sum();
        found.memory.grow(points * BAND_BYTES)?;
    }

    let has_bands = request.bands;
    response.unanswered = std::mem::take(&mut found.unanswered);
    response.series = blocking(move || {
        let _memory = found.memory;
        let matching = found.series.into_iter();
        let series = matching.map(|(key, data)| resampled(key, &data, step, has_bands));
        // A series may have only an end marker in the range.
        series.filter(|one| !one.points.is_empty()).collect()
    })
    .await?;
    Ok(())
}

/// Converts the buckets of a series, which has one for each step with samples.
fn resampled(key: SeriesKey, data: &SeriesData, step: i64, has_bands: bool) -> HistorySeries {
    let mut series = HistorySeries {
        node: key.target,
        metric: key.metric,
        labels: key.labels.into(),
        unit: data.series.unit,
        kind: data.series.kind,
        points: Vec::new(),
        bands: Vec::new(),
        forecast: None,
    };
    if step == 0 {
        series.points = data.measurements().collect();
        return series;
    }

    series.unit = match (series.kind, series.unit) {
        (Kind::Counter, Unit::Bytes) => Unit::BytesPerSecond,
        (Kind::Counter, Unit::Seconds) => Unit::Ratio,
        (Kind::Counter, _) => Unit::PerSecond,
        (_, unit) => unit,
    };
    let index = |bucket: &Bucket| bucket.time / (step * 1000);
    for buckets in data.buckets.chunk_by(|a, b| index(a) == index(b)) {
        let mut total = buckets[0];
        buckets[1..].iter().for_each(|bucket| total.merge(bucket));
        let start = timestamp(index(&total) * step);
        series.points.push((start, total.mean()));
        series
            .bands
            .extend(has_bands.then_some((total.min, total.max)));
    }
    series
}

/// Suggests names for selectors that found nothing.
async fn misspellings(scope: &Scope, plain: &[Query]) -> Vec<String> {
    // If this node has no store, the built-in names remain.
    let stored = scope.cx.call(&StoredMetricsQuery {}).await;
    let mut names = stored.unwrap_or_default();
    let builtin = scope.cx.bus.builtin().iter();
    names.extend(builtin.map(|metric| metric.name.to_string()));

    let plain = plain.to_vec();
    let found = blocking(move || {
        let known: Vec<_> = names.iter().map(String::as_str).collect();
        plain.iter().find_map(|query| query.misspelling(&known))
    });
    Vec::from_iter(found.await.ok().flatten().map(|error| error.to_string()))
}

/// Appends the result of `query` and its remarks.
fn add_evaluation(
    response: &mut HistoryResponse,
    query: &Query,
    evaluation: Evaluation,
    node_labels: &NodeLabels,
) {
    let text = query.to_string();
    let results = evaluation.series.into_iter();
    let mut added: Vec<_> = results
        .map(|result| HistorySeries::from_result(result, &text, node_labels.by_instance()))
        .collect();
    // `x offset 1d` keeps the name of `x`, so the two could not be told apart.
    let taken: BTreeSet<_> = response.series.iter().map(identity).collect();
    if added.iter().any(|one| taken.contains(&identity(one))) {
        for series in &mut added {
            series.metric.clone_from(&text);
        }
    }
    response.series.append(&mut added);

    let repeated = warnings(&evaluation.unanswered);
    for warning in evaluation.warnings {
        if !repeated.contains(&warning) && !response.warnings.contains(&warning) {
            response.warnings.push(warning);
        }
    }
    for info in evaluation.infos {
        if !response.infos.contains(&info) {
            response.infos.push(info);
        }
    }
    for entry in evaluation.unanswered {
        add_unanswered(&mut response.unanswered, entry);
    }
}

/// Lists a node once. It counts as covered only if a copy answered every query.
fn add_unanswered(entries: &mut Vec<UnansweredNode>, new: UnansweredNode) {
    match entries.iter_mut().find(|entry| entry.node == new.node) {
        Some(entry) if new.covered_by.is_empty() => *entry = new,
        Some(_) => {}
        None => entries.push(new),
    }
}

fn identity(series: &HistorySeries) -> (&str, &str, &Labels) {
    (&series.node, &series.metric, &series.labels)
}

/// Counts series that are kept while further queries run.
fn reserve(memory: &mut Reservation, series: &[HistorySeries]) -> Result<(), Error> {
    let bytes = series.iter().map(|one| {
        one.metric.len()
            + labels_bytes(&one.labels)
            + one.points.len() * POINT_BYTES
            + one.bands.len() * BAND_BYTES
    });
    memory.grow(bytes.sum())?;
    Ok(())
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
