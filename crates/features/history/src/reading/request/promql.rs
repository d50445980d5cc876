//! Evaluates PromQL on the nodes that have the data. `dev/docs/queries.md` describes how.

use super::incomplete::{self, Check};
use super::rest::Rest;
use super::{chart, inputs, labels};
use crate::reading::Queries;
use crate::reading::assign::choice::Choice;
use crate::reading::assign::distribute::{distribute, group_by_zone};
use crate::reading::context::evaluator::TIMEOUT_MAX;
use crate::reading::context::scope::{Scope, duration, warnings};
use crate::reading::context::task::Task;
use crate::reading::evaluate::dispatch;
use crate::reading::fetch::read;
use crate::reading::request::gap_points;
use crate::reading::types::assignment::Work;
use crate::reading::types::budget::{QueryBudget, api_error, engine_error};
use crate::reading::types::label_changes;
use crate::reading::types::node_labels::NodeLabels;
use crate::reading::types::outcome::{Combination, INLINE_BYTES_MAX, Report};
use crate::reading::types::window::Window;
use peermon_api::history::HistoryGap;
use peermon_api::prometheus::{self, EvaluateAsPrometheus};
use peermon_api::query::{
    ChartValues, Evaluate, Evaluation, Explain, ExplainedPart, Explanation, IncompleteRecord,
    ResultSeries, ResultType,
};
use peermon_api::{Caller, Error, codec};
use peermon_model::{Selector, Timestamp, labels_bytes};
use peermon_promql::{
    self as promql, Answer, Budget, Combine, Detail, Grid, Millis, Part, Plan, Query, Read, Value,
};
use peermon_runtime::{Context, Encoded, Reservation, blocking, now};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A query text of up to this many bytes is parsed on the current thread. A longer one is parsed on a blocking
/// thread.
const INLINE_QUERY_BYTES_MAX: usize = 512;
/// The most metric names that [`misspelling`] takes from the bus as possible corrections of an unknown name.
const KNOWN_NAMES_MAX: usize = 10_000;

pub(crate) fn register(queries: &Queries) {
    let router = &queries.cx.router;
    router.call_encoded(queries, serve);
    router.call_encoded(queries, serve_as_prometheus);
    router.call(queries, explain);
    router.call(queries, labels::serve);
    router.peer_call(&queries.evaluator, labels::serve_node);
    router.peer_subscribe(&queries.evaluator, dispatch::serve);
    router.peer_subscribe(&queries.evaluator, read::serve_tiers);
    router.peer_subscribe(&queries.evaluator, read::serve_window);
    router.peer_subscribe(queries, inputs::serve);
}

/// Evaluates a query over the cluster. First waits until one of the caller's query slots is free.
///
/// # Errors
///
/// Returns `BadRequest` for an invalid query or range, `Conflict` if the PromQL engine cannot evaluate the query over
/// the series that were found, `TooMany` if the query exceeds a limit, and `Unavailable` if it runs out of time.
pub(crate) async fn evaluate(
    queries: Queries,
    caller: Caller,
    request: Evaluate,
) -> Result<Evaluation, Error> {
    run(&queries, &caller, &request, UNCHANGED, false).await
}

async fn serve(queries: Queries, caller: Caller, request: Evaluate) -> Result<Encoded, Error> {
    let output: Output<Encoded> = |evaluation, mut memory| {
        let bytes = codec::to_json_within(&evaluation, Some(&mut memory))?;
        Ok(Encoded {
            bytes,
            memory: Some(memory),
        })
    };
    let is_client = caller.principal.client().is_some();
    run(&queries, &caller, &request, output, is_client).await
}

async fn serve_as_prometheus(
    queries: Queries,
    caller: Caller,
    EvaluateAsPrometheus(request): EvaluateAsPrometheus,
) -> Result<Encoded, Error> {
    let output: Output<Encoded> = |evaluation, mut memory| {
        let bytes = prometheus::encode(&evaluation, Some(&mut memory))?;
        Ok(Encoded {
            bytes,
            memory: Some(memory),
        })
    };
    let is_client = caller.principal.client().is_some();
    run(&queries, &caller, &request, output, is_client).await
}

/// Converts the result of a query to its response, for example by encoding it as JSON.
type Output<T> = fn(Evaluation, Reservation) -> Result<T, Error>;

const UNCHANGED: Output<Evaluation> = |evaluation, _| Ok(evaluation);

/// With `omits_gaps`, a result that combines series has no points where the history is not whole. Rules and analyses
/// judge a gap themselves.
async fn run<T: Send + 'static>(
    queries: &Queries,
    caller: &Caller,
    request: &Evaluate,
    output: Output<T>,
    omits_gaps: bool,
) -> Result<T, Error> {
    let limit = request.timeout.map(|seconds| duration("timeout", seconds));
    let deadline = Instant::now() + limit.transpose()?.unwrap_or(TIMEOUT_MAX).min(TIMEOUT_MAX);
    let work = async {
        let mut prepared = if request.chart.is_some() {
            let text = request.query.clone();
            let query = blocking(move || Query::parse_argument(&text)).await?;
            let query = query.map_err(api_error)?;
            let window = chart::window(queries, caller, request, &query).await?;
            if query.as_selector().is_some() {
                return Box::pin(summarise(queries, caller, request, query, window, output)).await;
            }
            Prepared::for_chart(&query, &window).await?
        } else {
            Prepared::new(request).await?
        };
        prepared.omits_gaps = omits_gaps && !prepared.query.is_per_series();
        let reads = || prepared.query.reads(prepared.grid).unwrap_or_default();
        let check = Check::new(&queries.cx, reads);
        prepared.incomplete = find_incomplete(queries, caller, check, deadline).await?;
        run_prepared(queries, caller, request, prepared, deadline, output).await
    };
    let result = timeout_at(deadline, Box::pin(work)).await;
    result.map_err(|_| api_error(promql::Error::Timeout))?
}

/// Answers a chart request whose `query` is only a selector, without the PromQL engine. Each matching series is
/// summarised per step of `window`, or keeps its raw samples if the step is zero. `output` converts the result to the
/// response, for example by encoding it as JSON.
async fn summarise<T: Send + 'static>(
    queries: &Queries,
    caller: &Caller,
    request: &Evaluate,
    query: Query,
    window: Window,
    output: Output<T>,
) -> Result<T, Error> {
    let selectors = Vec::from_iter(query.as_selector().cloned());
    let range = window.range.clone();
    let step = window.step.as_secs() as i64;
    // Call `incomplete_within` before `begin`, because each takes one of the caller's query slots. Requests that held
    // one slot while waiting for a second could deadlock.
    let incomplete = incomplete_within(queries, caller, selectors.clone(), range.clone()).await?;
    let nodes = request.nodes.as_deref();
    let mut scope = queries.begin(caller, nodes, request.source).await?;
    let mut found = chart::read(&mut scope, request, selectors, window).await?;

    let has_bands = request.chart == Some(ChartValues::Bands);
    blocking(move || {
        let stored = found.series.into_values();
        let mut series = Vec::from_iter(stored.map(|data| chart::series(&data, step, has_bands)));
        // Drop series without points. That happens if a series has nothing but an end marker in the range.
        series.retain(|one| !one.points.is_empty());
        // The stored buckets have been replaced by chart points, which take less memory. Shrink the reservation to
        // match, so that the freed memory is available for encoding the response.
        found.memory.resize(series.iter().map(chart::bytes).sum())?;

        let mut infos = Vec::new();
        if series.is_empty() {
            infos.extend(misspelling(&query, &scope.cx, &BTreeSet::new()));
        }
        let mut warnings = warnings(&found.unanswered);
        warnings.extend(found.gap.map(HistoryGap::warning));
        warnings.extend(incomplete.iter().map(incomplete::warning));
        warnings.extend(label_changes::warning(&scope.cx, || Some(range.start)));
        let evaluation = Evaluation {
            result_type: ResultType::Matrix,
            time: range.end,
            from: Some(range.start),
            step: (step > 0).then_some(step as f64),
            series,
            text: None,
            warnings,
            infos,
            unanswered: found.unanswered,
            gap: found.gap,
            incomplete,
        };
        output(evaluation, scope.reservation())
    })
    .await?
}

/// Lists the metrics matching `selectors` that a rule recorded from incomplete data within `times`. This serves
/// reads that bypass the PromQL engine, and takes one of the caller's query slots.
///
/// # Errors
///
/// Fails like [`evaluate`].
pub(crate) async fn incomplete_within(
    queries: &Queries,
    caller: &Caller,
    selectors: Vec<Selector>,
    times: Range<Timestamp>,
) -> Result<Vec<IncompleteRecord>, Error> {
    let end = times.end.min(now()).as_millis();
    let start = times.start.as_millis().min(end);
    let read = |selector| Read {
        index: 0,
        selector,
        start,
        end,
        step: None,
        window: end - start + 1,
        detail: Detail::Window,
        extremes_within: None,
    };
    let check = Check::new(&queries.cx, || selectors.into_iter().map(read).collect());
    let deadline = Instant::now() + TIMEOUT_MAX;
    let records = timeout_at(deadline, find_incomplete(queries, caller, check, deadline)).await;
    records.map_err(|_| api_error(promql::Error::Timeout))?
}

/// Runs the query of `check`, and returns the metrics that a recording rule computed while some node did not answer.
/// Returns an empty list if `check` is `None`.
async fn find_incomplete(
    queries: &Queries,
    caller: &Caller,
    check: Option<Check>,
    deadline: Instant,
) -> Result<Vec<IncompleteRecord>, Error> {
    let Some(check) = check else {
        return Ok(Vec::new());
    };
    let request = check.request();
    let prepared = Prepared::new(&request).await?;
    let answer = run_prepared(queries, caller, &request, prepared, deadline, UNCHANGED);
    Ok(check.records(&Box::pin(answer).await?))
}

async fn run_prepared<T: Send + 'static>(
    queries: &Queries,
    caller: &Caller,
    request: &Evaluate,
    prepared: Prepared,
    deadline: Instant,
    output: Output<T>,
) -> Result<T, Error> {
    let prepared = Arc::new(prepared);
    let nodes = request.nodes.as_deref();
    let scope = queries.begin(caller, nodes, request.source).await?;
    let task = Task::new(&scope, Work::Parts(prepared.plan.parts().to_vec()));

    match attempt(&task, &scope, &prepared, deadline, output).await {
        // The query exceeded a limit, perhaps only because the caller's other queries were using its memory quota.
        // Retry once. A caller's retries run one at a time, so that they do not compete with each other for memory.
        Err(Error::TooMany(_)) => {
            let _turn = queries.evaluator.retries.acquire(&caller.principal).await;
            attempt(&task, &scope, &prepared, deadline, output).await
        }
        result => result,
    }
}

async fn attempt<T: Send + 'static>(
    task: &Task,
    scope: &Scope,
    prepared: &Arc<Prepared>,
    deadline: Instant,
    output: Output<T>,
) -> Result<T, Error> {
    let Combination {
        combiners,
        mut report,
        budget,
    } = distribute(task, scope, deadline).await?;
    let rest = Rest::read(&prepared.plan, scope, &mut report).await?;

    let is_unknown = |name: &String| report.unanswered.iter().any(|entry| entry.node == *name);
    if scope.unknown.iter().all(is_unknown) {
        scope.require_member()?;
    }

    let cx = scope.cx.clone();
    let prepared = Arc::clone(prepared);
    let memory = scope.reservation();
    // Finish on the current thread if little work remains and the query is from a client, whose requests already run
    // on a worker thread where they cannot delay the daemon's other tasks. Otherwise use `budget.run`, which moves
    // the work to a blocking thread and can cancel it.
    let is_quick =
        scope.owner.is_client() && !prepared.plan.has_rest() && budget.used() <= INLINE_BYTES_MAX;
    let finish = move |budget: &QueryBudget| {
        let answer = prepared.plan.finish(combiners, &rest, budget)?;
        drop(rest);
        let evaluation = prepared.present(&cx, answer, report, budget)?;
        output(evaluation, memory).map_err(engine_error)
    };
    match is_quick {
        true => finish(&budget).map_err(api_error),
        false => budget.run(finish).await,
    }
}

/// A parsed query, with its evaluation times (`grid`) and its division into parts for the evaluators (`plan`).
struct Prepared {
    query: Query,
    grid: Grid,
    plan: Plan,
    /// The end of the requested range, as reported in the response. A chart's range excludes its end, so for a chart
    /// this is later than the last evaluation time in `grid`.
    end: Timestamp,
    /// The seconds between the evaluation times of a range query, or `None` for an instant query.
    step: Option<f64>,
    brief: bool,
    omits_gaps: bool,
    incomplete: Vec<IncompleteRecord>,
}

impl Prepared {
    async fn new(request: &Evaluate) -> Result<Prepared, Error> {
        let grid = grid(request)?;
        let text = request.query.clone();
        let Evaluate { step, brief, .. } = *request;
        let prepare = move || {
            let query = Query::parse_cached(&text)?;
            let plan = query.plan(grid)?;
            Ok(Prepared {
                query,
                grid,
                plan,
                end: Timestamp::from_millis(grid.end()),
                step,
                brief,
                omits_gaps: false,
                incomplete: Vec::new(),
            })
        };
        let prepared = match request.query.len() {
            ..=INLINE_QUERY_BYTES_MAX => prepare(),
            _ => blocking(prepare).await?,
        };
        prepared.map_err(api_error)
    }

    async fn for_chart(query: &Query, window: &Window) -> Result<Prepared, Error> {
        let Range { start, end } = window.range;
        let request = Evaluate {
            query: query.to_string(),
            from: Some(start),
            to: Some(start.max(end - Duration::from_millis(1))),
            step: Some(window.step.as_secs_f64()),
            brief: true,
            ..Evaluate::default()
        };
        let prepared = Prepared::new(&request).await?;
        Ok(Prepared { end, ..prepared })
    }

    /// Returns the earliest time whose node labels the result can have, unless the query selects nothing.
    fn first_time(&self) -> Option<Timestamp> {
        // An instant selector gives no value to the labels that a node had before its time.
        let first = |read: &Read| match read.detail {
            Detail::Latest => read.start + promql::LOOKBACK - 1,
            Detail::Window => read.start,
        };
        let reads = self.query.reads(self.grid).ok()?;
        reads.iter().map(first).min().map(Timestamp::from_millis)
    }

    fn present(
        &self,
        cx: &Context,
        answer: Answer,
        report: Report,
        budget: &dyn Budget,
    ) -> Result<Evaluation, promql::Error> {
        let (result_type, text) = match &answer.value {
            Value::Scalar(_) => (ResultType::Scalar, None),
            Value::String(text) => (ResultType::String, Some(text.clone())),
            Value::Vector(_) => (ResultType::Vector, None),
            Value::Matrix(_) => (ResultType::Matrix, None),
        };

        let mut series = Vec::new();
        for one in answer.value.into_series() {
            let labels = one.labels.to_map();
            budget.reserve(labels_bytes(&labels))?;
            let points = one.samples.into_iter();
            let points = points.map(|sample| (Timestamp::from_millis(sample.time), sample.value));
            series.push(ResultSeries {
                labels,
                unit: one.unit,
                points: points.collect(),
                kind: None,
                bands: Vec::new(),
            });
        }
        let mut gap_warning = report.gap.map(HistoryGap::warning);
        if let Some(gap) = report.gap.filter(|_| self.omits_gaps) {
            let reads = self.query.reads(self.grid)?;
            gap_points::remove(&mut series, result_type, &reads, self.grid, gap);
            gap_warning = Some(format!(
                "{gap}, so a result that combines series leaves out the points that need the missing samples"
            ));
        }
        if self.brief {
            let query = self.query.to_string();
            let start = self.first_time().unwrap_or(self.end);
            let node_labels = NodeLabels::since(cx, &cx.host.table(), start, |_| true);
            let node_labels = node_labels.into_unchanged();
            for one in &mut series {
                one.omit_node_labels(&query, &node_labels);
            }
        }

        let mut infos = Vec::from_iter(answer.notes.infos);
        if series.is_empty() {
            infos.extend(misspelling(&self.query, cx, &report.metrics));
        }
        let warnings = warnings(&report.unanswered).into_iter();
        let warnings = warnings.chain(gap_warning);
        let warnings = warnings.chain(label_changes::warning(cx, || self.first_time()));
        let warnings = warnings.chain(self.incomplete.iter().map(incomplete::warning));
        Ok(Evaluation {
            result_type,
            time: self.end,
            from: self.step.map(|_| Timestamp::from_millis(self.grid.start())),
            step: self.step,
            series,
            text,
            warnings: warnings.chain(answer.notes.warnings).collect(),
            infos,
            unanswered: report.unanswered,
            gap: report.gap,
            incomplete: self.incomplete.clone(),
        })
    }
}

/// Returns a hint with a similar metric name, if `query` has a name that seems misspelt: one that is not built in,
/// not on this node's bus, and not among the names for which the evaluators `found` series.
fn misspelling(query: &Query, cx: &Context, found: &BTreeSet<String>) -> Option<String> {
    let builtin = cx.bus.builtin();
    let selectors = query.selectors();
    let mut names = selectors.iter().filter_map(|selector| selector.name());
    if names.all(|name| found.contains(name) || builtin.find(name).is_some()) {
        return None;
    }

    let live = cx.bus.names(KNOWN_NAMES_MAX);
    let mut known: Vec<&str> = builtin.iter().map(|metric| &*metric.name).collect();
    known.extend(live.iter().chain(found).map(String::as_str));
    Some(query.misspelling(&known)?.to_string())
}

fn grid(request: &Evaluate) -> Result<Grid, Error> {
    if request.last.is_some() || request.points.is_some() {
        let message = "only a `chart` has `last` and `points`; give `from` and `step`";
        return Err(Error::BadRequest(message.into()));
    }
    let end = request.to.unwrap_or_else(now).as_millis();
    let grid = match (request.from, request.step) {
        (None, None) => Grid::instant(end),
        (Some(from), Some(step)) => {
            Grid::range(from.as_millis(), end, (step * 1000.0).round() as Millis)
        }
        _ => {
            let message = "a range query needs both `from` and `step`; give both or neither";
            return Err(Error::BadRequest(message.into()));
        }
    };
    grid.map_err(api_error)
}

async fn explain(
    queries: Queries,
    caller: Caller,
    Explain(request): Explain,
) -> Result<Explanation, Error> {
    let Prepared { query, plan, .. } = Prepared::new(&request).await?;
    let nodes = request.nodes.as_deref();
    let scope = queries.begin(&caller, nodes, request.source).await?;
    blocking(move || Explanation {
        expansion: query.expansion(),
        parts: Vec::from_iter(plan.parts().iter().map(|part| explain_part(&scope, part))),
        rest: plan.rest(),
        node: scope.cx.host.name(),
    })
    .await
}

fn explain_part(scope: &Scope, part: &Part) -> ExplainedPart {
    let selectors: Vec<_> = part.query.selectors().into_iter().cloned().collect();
    let choice = Choice::new(scope, &selectors, now());
    let nodes: Vec<_> = choice.live.values().copied().collect();
    let groups = group_by_zone(&scope.table, &nodes);
    let relays = groups.iter().filter(|group| group.len() > 1);
    let relays = relays.filter_map(|group| scope.table.node(&group[0]));
    let combine = match part.combine {
        Combine::Union => "union",
        Combine::Sum => "sum",
        Combine::Min => "min",
        Combine::Max => "max",
    };
    ExplainedPart {
        query: part.query.expansion(),
        combine: combine.into(),
        nodes: choice.live.into_keys().collect(),
        replaced: choice.down.into_iter().map(|entry| entry.node).collect(),
        zones: relays.map(|node| node.record.zone.to_string()).collect(),
    }
}
