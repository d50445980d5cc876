//! Replays a rule over stored samples or membership events.

use crate::api::{AlertEpisode, AlertPreview, PreviewAlertRule, Seconds};
use crate::{settings, validate};
use peermon_alert::replay::{self, EPISODES_MAX};
use peermon_alert::{AlertRule, CompiledRule, Scope};
use peermon_api::history::{
    HistoryQuery, HistoryResponse, HistorySeries, StoredEventsQuery, UnansweredNode,
};
use peermon_api::{Caller, Error};
use peermon_model::names::PUSHED_BY;
use peermon_model::{Kind, MemberState, Selector, Timestamp, Unit, units, vitals};
use peermon_runtime::{Context, NodeSelector, Owner, Slots, blocking, now};
use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_PERIOD: Duration = Duration::from_hours(6);
/// Points per metric over all nodes. Longer periods are replayed from averages.
const POINTS_MAX: usize = 200_000;
/// Averages per series, unless the rule's window needs more.
const DEFAULT_POINTS: usize = 2_000;
/// Averages that a window should hold, so that rates and trends are known.
const POINTS_PER_WINDOW: usize = 6;
/// Replays in progress, and those of one caller.
const REPLAYS_MAX: usize = 3;
const REPLAYS_PER_CALLER_MAX: usize = 1;
/// The memory of a replay's samples and windows.
const REPLAY_BYTES: usize = 12 << 20;
/// Series times distinct sample times in one replay, which takes seconds.
const EVALUATIONS_MAX: usize = 5_000_000;

/// A replay that is ready to run on another thread.
type Job = Box<dyn FnOnce() -> Vec<AlertEpisode> + Send>;

pub(crate) fn register(cx: &Context) {
    let slots = Slots::new(REPLAYS_MAX, REPLAYS_PER_CALLER_MAX);
    cx.router.call(&(cx.clone(), slots), preview);
}

async fn preview(
    (cx, slots): (Context, Slots),
    caller: Caller,
    request: PreviewAlertRule,
) -> Result<AlertPreview, Error> {
    let rule = compile(&cx, &request)?;
    let to = now();
    let from = to - request.last.map_or(DEFAULT_PERIOD, Seconds::get);
    let range = from - rule.window() - rule.rule().hold.get()..to;

    let slot = slots.acquire(&caller.identity).await;
    let mut memory = cx.memory.reservation(Owner::from(&caller.identity));
    memory.grow(REPLAY_BYTES)?;
    let mut warnings = Vec::new();
    let job = match rule.scope() {
        Scope::Local => series_job(&cx, &caller, rule, request.nodes, range, &mut warnings).await?,
        Scope::Members | Scope::Cluster => {
            membership_job(&cx, &caller, rule, request.nodes, range, &mut warnings).await?
        }
    };
    let (mut episodes, ..) = blocking(move || (job(), slot, memory)).await?;

    if episodes.len() > EPISODES_MAX {
        episodes.truncate(EPISODES_MAX);
        warnings.push(format!("the replay stopped after {EPISODES_MAX} alerts"));
    }
    episodes.retain(|episode| episode.resolved.is_none_or(|resolved| resolved >= from));
    episodes.sort_by_key(|episode| episode.fired);
    Ok(AlertPreview {
        from,
        to,
        episodes,
        warnings,
    })
}

fn compile(cx: &Context, request: &PreviewAlertRule) -> Result<CompiledRule, Error> {
    let mut rule = match &request.name {
        Some(name) => settings::rules(cx).remove(name).ok_or_else(|| {
            Error::NotFound(format!(
                "there is no rule {name:?}; see `peermon alert rules`"
            ))
        })?,
        None => AlertRule::default(),
    };
    if let Some(when) = &request.when {
        (rule.when, rule.clear) = (when.clone(), None);
    }
    rule.clear = request.clear.clone().or(rule.clear);
    rule.hold = request.hold.unwrap_or(rule.hold);

    let name = request.name.as_deref().unwrap_or("test");
    let compiled = validate::rule(cx, name, &rule, &mut Vec::new()).map_err(Error::BadRequest)?;
    if compiled.scope() == Scope::Local
        && (compiled.has_aggregates() || compiled.selectors().is_empty())
    {
        return Err(Error::BadRequest(
            "a rule that reads no metric, or that compares a node with an aggregate, cannot be \
             replayed; chart its metrics with `peermon history`"
                .into(),
        ));
    }
    Ok(compiled)
}

/// Reads samples as stored if `exact` is set and there are few enough, and otherwise averages.
async fn read_history(
    cx: &Context,
    caller: &Caller,
    query: HistoryQuery,
    exact: bool,
    window: Duration,
    range: &Range<Timestamp>,
    warnings: &mut Vec<String>,
) -> Result<HistoryResponse, Error> {
    let nodes = query.nodes.as_deref();
    let selector = nodes.map_or(Ok(NodeSelector::all()), str::parse)?;
    let points_max = POINTS_MAX / selector.names(&cx.host.table()).len().max(1);
    let query = |points: Option<usize>| HistoryQuery {
        from: Some(range.start),
        to: Some(range.end),
        points: points.map(|points| points.min(points_max) as u32),
        raw: points.is_none(),
        ..query.clone()
    };

    let span = range.end.since(range.start).as_secs() as usize;
    let for_window = (span * POINTS_PER_WINDOW).checked_div(window.as_secs() as usize);
    let points = for_window.unwrap_or_default().max(DEFAULT_POINTS);
    let finest = query((!exact || span > points_max).then_some(points));
    let response = match cx.call_as(caller.clone(), &finest).await {
        Err(Error::TooMany(_)) => {
            cx.call_as(caller.clone(), &query(Some(DEFAULT_POINTS)))
                .await?
        }
        result => result?,
    };

    warn_unanswered(&response.unanswered, warnings);
    let step = units::seconds(response.step);
    if response.series.is_empty() {
        warnings.push("history has no samples of the rule's metrics in this period".into());
    } else if !window.is_zero() && response.step * 2.0 > window.as_secs_f64() {
        warnings.push(format!(
            "averages over {step} are too coarse for the rule's window, so the replay can miss \
             alerts; choose a shorter period or fewer nodes"
        ));
    } else if response.step > 1.0 {
        warnings.push(format!(
            "averages over {step} were used; a shorter period or fewer nodes give finer results"
        ));
    }
    Ok(response)
}

async fn series_job(
    cx: &Context,
    caller: &Caller,
    rule: CompiledRule,
    nodes: Option<String>,
    range: Range<Timestamp>,
    warnings: &mut Vec<String>,
) -> Result<Job, Error> {
    let table = cx.host.table();
    let selectors = rule.selectors();
    let ignored = |selector| validate::describe_ignored(cx, rule.name(), selector);
    warnings.extend(selectors.iter().filter_map(ignored));

    // Unlike `@all`, the default includes polled targets and nodes that have been down for long.
    let query = HistoryQuery {
        selector: selectors.iter().map(without_ignored).collect(),
        nodes,
        ..HistoryQuery::default()
    };
    let response = read_history(cx, caller, query, true, rule.window(), &range, warnings).await?;

    let mut by_target = BTreeMap::<String, Vec<HistorySeries>>::new();
    for mut series in response.series {
        if response.step > 0.0 && series.kind == Kind::Counter {
            integrate(&mut series, response.step);
        }
        by_target
            .entry(series.node.clone())
            .or_default()
            .push(series);
    }
    let evaluations = by_target.values().map(|series| evaluations(series));
    if evaluations.sum::<usize>() > EVALUATIONS_MAX {
        return Err(Error::TooMany(
            "the replay would take too long; choose a shorter period or fewer series".into(),
        ));
    }
    Ok(Box::new(move || {
        (by_target.iter())
            .flat_map(|(target, series)| {
                replay::over_series(rule.clone(), &table, target, series, &range)
            })
            .take(EPISODES_MAX + 1)
            .collect()
    }))
}

/// Leaves out the series that a rule ignores, so that they do not count towards any limit.
fn without_ignored(selector: &Selector) -> String {
    if selector.mentions(PUSHED_BY) {
        selector.to_string()
    } else {
        validate::with_pushed_by(selector, "")
    }
}

/// Returns the work of replaying one target, whose series are all evaluated at each sample time.
fn evaluations(series: &[HistorySeries]) -> usize {
    let points = series.iter().flat_map(|series| &series.points);
    let times: HashSet<_> = points.map(|(time, _)| time).collect();
    times.len() * series.len()
}

/// Turns the rates that history returns for a counter back into a total.
fn integrate(series: &mut HistorySeries, step: f64) {
    let mut total = 0.0;
    let values = series.points.iter_mut().map(|(_, value)| value);
    for value in values.filter(|value| value.is_finite()) {
        total += *value * step;
        *value = total;
    }
    series.unit = Unit::None;
}

async fn membership_job(
    cx: &Context,
    caller: &Caller,
    rule: CompiledRule,
    nodes: Option<String>,
    range: Range<Timestamp>,
    warnings: &mut Vec<String>,
) -> Result<Job, Error> {
    let AlertRule { when, clear, .. } = rule.rule();
    let is_read = |name: &str| clear.iter().chain([when]).any(|text| text.contains(name));
    let selector: Vec<_> = (vitals::VITALS.iter())
        .filter(|vital| is_read(vital.name) || is_read(&vital.metric.name))
        .map(|vital| vital.name.to_string())
        .collect();
    let mut series = Vec::new();
    if !selector.is_empty() {
        let query = HistoryQuery {
            selector,
            nodes: nodes.clone(),
            ..HistoryQuery::default()
        };
        // Every distinct time costs an evaluation over all nodes.
        let response =
            read_history(cx, caller, query, false, Duration::ZERO, &range, warnings).await?;
        if response.series.is_empty() {
            return Ok(Box::new(Vec::new));
        }
        series = response.series;
    }

    let query = StoredEventsQuery {
        kind: "member.".into(),
        from: Some(range.start),
        to: Some(range.end),
        brief: true,
        ..StoredEventsQuery::default()
    };
    let stored = cx.call_as(caller.clone(), &query).await?;
    warn_unanswered(&stored.unanswered, warnings);
    if stored.truncated {
        warnings
            .push("only the latest membership events were used; choose a shorter period".into());
    }

    let changes: Vec<_> = (stored.events.into_iter())
        .filter_map(|event| {
            let state = match event.kind.as_str() {
                "member.down" => MemberState::Down,
                "member.left" => MemberState::Left,
                "member.stale" => MemberState::Stale,
                "member.alive" | "member.joined" => MemberState::Alive,
                _ => return None,
            };
            Some((event.time, event.node, state))
        })
        .collect();
    let mut table = Arc::unwrap_or_clone(cx.host.table());
    if let Some(nodes) = nodes {
        let names = nodes.parse::<NodeSelector>()?.names(&table);
        table
            .nodes
            .retain(|node| names.contains(node.record.name.as_str()));
    }
    Ok(Box::new(move || {
        replay::over_membership(rule, &table, &changes, &series, &range)
    }))
}

fn warn_unanswered(nodes: &[UnansweredNode], warnings: &mut Vec<String>) {
    for node in nodes {
        let warning = format!("{} did not answer: {}", node.node, node.error);
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
}
