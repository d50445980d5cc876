//! Replays a rule over stored samples or membership events.

use crate::api::{AlertEpisode, AlertPreview, PreviewAlertRule, Seconds};
use crate::{settings, validate};
use peermon_alert::replay::{self, EPISODES_MAX};
use peermon_alert::{AlertRule, CompiledRule, Scope};
use peermon_api::history::{HistoryQuery, HistorySeries, StoredEventsQuery, UnansweredNode};
use peermon_api::{Caller, Error};
use peermon_model::{Kind, MemberState, Timestamp, Unit, units, vitals};
use peermon_runtime::{Context, NodeSelector, now};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

const DEFAULT_PERIOD: Duration = Duration::from_hours(6);
/// Points per metric over all nodes. Longer periods are replayed from averages.
const POINTS_MAX: usize = 200_000;

/// A replay that is ready to run on another thread.
type Job = Box<dyn FnOnce() -> Vec<AlertEpisode> + Send>;

pub(crate) fn register(cx: &Context) {
    // Replays take turns, which bounds their memory and CPU use.
    cx.router
        .call(&(cx.clone(), Arc::new(Mutex::new(()))), preview);
}

async fn preview(
    (cx, turn): (Context, Arc<Mutex<()>>),
    _: Caller,
    request: PreviewAlertRule,
) -> Result<AlertPreview, Error> {
    let rule = compile(&cx, &request)?;
    let to = now();
    let from = to - request.last.map_or(DEFAULT_PERIOD, Seconds::get);
    let range = from - rule.window() - rule.rule().hold.get()..to;

    let turn = turn.lock_owned().await;
    let mut warnings = Vec::new();
    let job = match rule.scope() {
        Scope::Local => series_job(&cx, rule, request.nodes, range, &mut warnings).await?,
        Scope::Members | Scope::Cluster => {
            membership_job(&cx, rule, request.nodes, range, &mut warnings).await?
        }
    };
    let finished = tokio::task::spawn_blocking(move || (job(), turn)).await;
    let (mut episodes, _) = finished.map_err(|error| Error::Unavailable(error.to_string()))?;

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
    let mixes_sources = match compiled.scope() {
        Scope::Local => compiled.has_aggregates() || compiled.selectors().is_empty(),
        Scope::Members | Scope::Cluster => vitals::VITALS
            .iter()
            .any(|vital| rule.when.contains(&*vital.metric.name)),
    };
    if mixes_sources {
        return Err(Error::BadRequest(
            "only rules about one node's metrics or about membership can be replayed; chart an \
             aggregate with `peermon history --aggregate`"
                .into(),
        ));
    }
    Ok(compiled)
}

async fn series_job(
    cx: &Context,
    rule: CompiledRule,
    nodes: Option<String>,
    range: Range<Timestamp>,
    warnings: &mut Vec<String>,
) -> Result<Job, Error> {
    let table = cx.host.table();
    let node_count = nodes
        .as_deref()
        .map_or(Ok(NodeSelector::all()), str::parse)?
        .names(&table)
        .len();
    let points = POINTS_MAX / node_count.max(1);
    let query = |raw: bool| HistoryQuery {
        selector: rule.selectors().iter().map(ToString::to_string).collect(),
        nodes: Some(nodes.clone().unwrap_or_else(|| "@all".into())),
        from: Some(range.start),
        to: Some(range.end),
        points: (!raw).then_some(points.min(2_000) as u32),
        raw,
        ..HistoryQuery::default()
    };
    let raw = range.end.since(range.start).as_secs() <= points as u64;
    let response = match cx.call(&query(raw)).await {
        Err(Error::TooMany(_)) if raw => cx.call(&query(false)).await?,
        result => result?,
    };

    warn_unanswered(&response.unanswered, warnings);
    if response.series.is_empty() {
        warnings.push("history has no samples of the rule's metrics in this period".into());
    } else if response.step > 0.0 {
        let step = units::seconds(response.step);
        warnings.push(format!(
            "averages over {step} were used; a shorter period or fewer nodes give exact results"
        ));
    }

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
    Ok(Box::new(move || {
        (by_target.iter())
            .flat_map(|(target, series)| {
                replay::over_series(rule.clone(), &table, target, series, &range)
            })
            .take(EPISODES_MAX + 1)
            .collect()
    }))
}

/// Turns the rates that history returns for a counter back into a total.
fn integrate(series: &mut HistorySeries, step: f64) {
    let mut total = 0.0;
    for (_, value) in &mut series.points {
        total += *value * step;
        *value = total;
    }
    series.unit = Unit::None;
}

async fn membership_job(
    cx: &Context,
    rule: CompiledRule,
    nodes: Option<String>,
    range: Range<Timestamp>,
    warnings: &mut Vec<String>,
) -> Result<Job, Error> {
    let query = StoredEventsQuery {
        kind: "member.".into(),
        from: Some(range.start),
        to: Some(range.end),
        brief: true,
        ..StoredEventsQuery::default()
    };
    let stored = cx.call(&query).await?;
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
        replay::over_membership(rule, &table, &changes, &range)
    }))
}

fn warn_unanswered(nodes: &[UnansweredNode], warnings: &mut Vec<String>) {
    warnings.extend(
        nodes
            .iter()
            .map(|node| format!("{} did not answer: {}", node.node, node.error)),
    );
}
