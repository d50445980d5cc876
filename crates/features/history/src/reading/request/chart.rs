//! Implements the `chart` option of a query. It chooses the chart's step. If the query is only a selector, it also
//! summarises each series per step, as the mean, minimum and maximum of a gauge's values or a counter's rates.
//!
//! PromQL cannot express these summaries. A bare selector would repeat the last value across a gap. A function such
//! as `avg_over_time` drops the metric name, which is needed if the selector matches several metrics. And whether to
//! apply `rate` depends on which series are counters, which only the stores know.

use super::select::{Selected, select};
use crate::reading::Queries;
use crate::reading::context::probes::{Probes, QUICK_PROBE_TIMEOUT};
use crate::reading::context::scope::{Scope, duration, time_range};
use crate::reading::types::window::Window;
use crate::{ceil_seconds, timestamp};
use peermon_api::chart::automatic_step;
use peermon_api::query::{ChartValues, Evaluate, ResultSeries};
use peermon_api::{Caller, Error};
use peermon_model::{Kind, LabelSet, Selector, Unit, labels_bytes};
use peermon_promql::{Query, STEPS_MAX, series_labels};
use peermon_storage::SeriesData;
use peermon_timeseries::Bucket;
use std::collections::BTreeMap;
use std::time::Duration;

const DEFAULT_POINTS: u32 = 1000;
/// If a request gives no step, [`window`] chooses one with which all series together are expected to have at most
/// this many points, so that they fit in memory.
const AUTOMATIC_POINTS_MAX: usize = 200_000;
/// If a chart request with a fixed step covers at most this long up to the present, [`read`] assumes that it comes
/// from a client that asks repeatedly for new values, such as `history --follow`.
const POLL_SPAN_MAX: Duration = Duration::from_mins(2);

/// Returns the time range and step of the chart that `request` asks for. `query` is the request's parsed PromQL. If
/// the request neither gives a step nor asks for raw samples, the step depends on how many members the query covers,
/// and counting them waits for one of the caller's query slots.
pub(super) async fn window(
    queries: &Queries,
    caller: &Caller,
    request: &Evaluate,
    query: &Query,
) -> Result<Window, Error> {
    let range = time_range(request.from, request.to, request.last)?;
    if request.chart == Some(ChartValues::Raw) {
        if request.step.is_some() || query.as_selector().is_none() {
            let message = "only a plain selector without a step has raw samples; omit `raw`";
            return Err(Error::BadRequest(message.into()));
        }
        return Ok(Window::raw(range));
    }

    let step = if let Some(step) = request.step {
        if duration("step", step)?.subsec_nanos() != 0 || step < 1.0 {
            let message = "`step` must be a whole number of seconds";
            return Err(Error::BadRequest(message.into()));
        }
        step as i64
    } else {
        let nodes = request.nodes.as_deref();
        let scope = queries.begin(caller, nodes, request.source).await?;
        let wanted = request.points.unwrap_or(DEFAULT_POINTS) as usize;
        let points = wanted.min(AUTOMATIC_POINTS_MAX / expected_series(query, &scope));
        let span = range.end.since(range.start).as_secs();
        // Stay one below `STEPS_MAX`, because the start of the range is rounded down to a multiple of the step below,
        // which can add one step.
        automatic_step(span, points.min(STEPS_MAX - 1)) as i64
    };
    Ok(Window {
        range: timestamp(ceil_seconds(range.start) / step * step)..range.end,
        step: Duration::from_secs(step as u64),
        totals: false,
    })
}

/// Estimates how many series `query` returns: one for each matching member in `scope` if the query has separate
/// results per instance, and otherwise one in total. Returns at least 1.
fn expected_series(query: &Query, scope: &Scope) -> usize {
    if !query.is_per_instance() {
        return 1;
    }
    let scope = scope.matching(&Vec::from_iter(query.selectors().into_iter().cloned()));
    (scope.live.len() + scope.down.len()).max(1)
}

/// Reads the series for the chart of a query that is only a selector. Each evaluator summarises its series per step
/// of `window`, and uses stored rollups if the step is a whole number of minutes or hours.
pub(super) async fn read(
    scope: &mut Scope,
    request: &Evaluate,
    selectors: Vec<Selector>,
    window: Window,
) -> Result<Selected, Error> {
    // A request with a fixed step for a short range up to the present probably comes from a client that asks
    // repeatedly, such as `history --follow`. For such a request, skip peers that do not answer a ping quickly. The
    // client can get their samples with a later request.
    let has_fixed_step = request.step.is_some() || window.step.is_zero();
    let is_recent = |from| window.range.end.since(from) <= POLL_SPAN_MAX;
    if has_fixed_step && request.to.is_none() && request.from.is_some_and(is_recent) {
        scope.probes = Some(Probes::new(QUICK_PROBE_TIMEOUT));
    }

    let found = select(scope, selectors, Some(window)).await?;
    if found.series.is_empty() {
        scope.require_member()?;
    }
    Ok(found)
}

/// Converts stored buckets to a chart series with one point per `step` seconds. A `step` of 0 keeps raw samples.
///
/// Each point is the mean of its step. If `has_bands` is true, each step's minimum and maximum are included too.
pub(super) fn series(data: &SeriesData, step: i64, has_bands: bool) -> ResultSeries {
    let mut series = ResultSeries {
        labels: series_labels(&data.series.key, &LabelSet::new()).to_map(),
        unit: data.series.unit,
        points: Vec::new(),
        kind: Some(data.series.kind),
        bands: Vec::new(),
    };
    // Remove the label `job="node"`, which `series_labels` has added.
    series.omit_node_labels("", &BTreeMap::new());
    if step == 0 {
        series.points = data.measurements().collect();
        return series;
    }

    series.unit = match (data.series.kind, series.unit) {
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
        if has_bands {
            series.bands.push((total.min, total.max));
        }
    }
    series
}

/// Estimates the bytes of memory that the labels, points and bands of a chart's `series` take.
pub(super) fn bytes(series: &ResultSeries) -> usize {
    let pairs = series.points.capacity() + series.bands.capacity();
    labels_bytes(&series.labels) + pairs * size_of::<(f64, f64)>()
}
