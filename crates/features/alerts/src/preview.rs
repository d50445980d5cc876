//! Replays a rule over stored samples or membership events.

use crate::api::{AlertEpisode, AlertPreview, PreviewAlertRule, Seconds};
use crate::{settings, validate};
use peermon_alert::replay::{self, EPISODES_MAX, Ranges};
use peermon_alert::{AlertAction, AlertRule, CompiledRule, Condition, Scope};
use peermon_api::history::StoredEventsQuery;
use peermon_api::query::{Evaluate, ResultSeries};
use peermon_api::{Caller, Error};
use peermon_model::{MemberState, Timestamp, units};
use peermon_promql::Query;
use peermon_runtime::{Context, NodeSelector, Reservation, Slots, blocking, now};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_PERIOD: Duration = Duration::from_hours(6);
/// The steps of a replay are this divided by the number of nodes, within the next two limits.
const POINTS_PER_METRIC: usize = 200_000;
const STEPS_MIN: usize = 100;
const STEPS_MAX: usize = 3_600;
/// The points of one result. Replaying them takes seconds.
const POINTS_MAX: usize = 2_000_000;
/// Replays in progress, and those of one caller.
const REPLAYS_MAX: usize = 3;
const REPLAYS_PER_CALLER_MAX: usize = 1;
/// The memory of a replay's alerts.
const REPLAY_BYTES: usize = 8 << 20;

/// A replay that is ready to run on another thread.
type Job = Box<dyn FnOnce() -> Result<Vec<AlertEpisode>, peermon_promql::Error> + Send>;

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
    let range = from - rule.rule().hold.get()..to;

    let slot = slots.acquire(&caller.principal).await;
    let mut memory = cx.memory.for_request(&caller.principal);
    memory.grow(REPLAY_BYTES)?;
    let mut reader = Reader {
        cx: &cx,
        caller: &caller,
        nodes: request.nodes,
        memory,
        warnings: Vec::new(),
    };
    let job = match rule.scope() {
        Scope::Local | Scope::Cluster => reader.series_job(rule, range).await?,
        Scope::Members => reader.membership_job(rule, range).await?,
    };
    let mut warnings = reader.warnings;
    let memory = reader.memory;
    let (episodes, ..) = blocking(move || (job(), slot, memory)).await?;
    let mut episodes = episodes.map_err(|error| Error::Conflict(error.to_string()))?;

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
                "there is no rule {name:?}; see `peermon alert rule list`"
            ))
        })?,
        None => AlertRule::default(),
    };
    if let Some(when) = &request.when {
        rule.when = when.clone();
        rule.clear = None;
    }
    rule.clear = request.clear.clone().or(rule.clear);
    rule.hold = request.hold.unwrap_or(rule.hold);

    let name = request.name.as_deref().unwrap_or("test");
    if rule.record.is_some() {
        return Err(Error::BadRequest(format!(
            "{name} is a recording rule, and raises no alerts; try its query with `peermon query`"
        )));
    }
    // A replay runs no action, so the query need not suit it.
    rule.action = AlertAction::default();
    validate::rule(cx, name, &rule, &mut Vec::new()).map_err(Error::BadRequest)
}

/// Reads the history for one replay.
struct Reader<'a> {
    cx: &'a Context,
    caller: &'a Caller,
    nodes: Option<String>,
    memory: Reservation,
    warnings: Vec<String>,
}

impl Reader<'_> {
    async fn series_job(
        &mut self,
        rule: CompiledRule,
        range: Range<Timestamp>,
    ) -> Result<Job, Error> {
        let table = self.cx.host.table();
        let nodes = self.nodes.as_deref();
        let nodes = nodes
            .map_or(Ok(NodeSelector::all()), str::parse)?
            .names(&table);
        let steps = (POINTS_PER_METRIC / nodes.len().max(1)).clamp(STEPS_MIN, STEPS_MAX);
        let seconds = range
            .end
            .since(range.start)
            .as_secs()
            .div_ceil(steps as u64);
        let step = Duration::from_secs(seconds.max(1));
        // With steps at multiples of their length, a repeated replay finds the same episodes.
        let start = Timestamp(range.start.0 - range.start.0.rem_euclid(step.as_micros() as i64));
        let request = Evaluate {
            from: Some(start),
            to: Some(range.end),
            step: Some(step.as_secs_f64()),
            nodes: self.nodes.clone(),
            ..Evaluate::default()
        };

        let when = self.ranges(rule.when(), &request).await?;
        let clear = match rule.clear().filter(|_| !when.holds.is_empty()) {
            Some(clear) => self.ranges(clear, &request).await?,
            None => Ranges::default(),
        };
        if let Ok(written) = Query::parse(&rule.rule().when) {
            let selectors = written.selectors().into_iter();
            let ignored = |selector| validate::describe_ignored(self.cx, rule.name(), selector);
            self.warnings.extend(selectors.filter_map(ignored));
        }
        if when.holds.is_empty() && when.subject.as_ref().is_some_and(Vec::is_empty) {
            self.warn("history has no samples of the rule's metrics in this period".into());
        }
        if step
            > rule
                .rule()
                .hold
                .get()
                .max(rule.window())
                .max(Duration::from_secs(1))
        {
            self.warn(format!(
                "the rule was evaluated every {}, so the replay can miss alerts; a shorter period \
                 or fewer nodes give finer results",
                units::seconds(step.as_secs_f64())
            ));
        }

        let times = (0..).map(move |index| start + step * index);
        let times = times.take_while(move |time| *time <= range.end);
        Ok(Box::new(move || {
            Ok(replay::over_ranges(&rule, &table, [&when, &clear], times))
        }))
    }

    async fn ranges(&mut self, condition: &Condition, request: &Evaluate) -> Result<Ranges, Error> {
        let holds = self.evaluate(&condition.query, request).await?;
        let mut subject = None;
        if let Some(query) = &condition.subject {
            match self.evaluate(query, request).await {
                Ok(series) => subject = Some(series),
                Err(Error::TooMany(_)) => self.warn(
                    "the rule selects too many series to tell missing data from a recovery".into(),
                ),
                Err(error) => return Err(error),
            }
        }
        Ok(Ranges { holds, subject })
    }

    async fn evaluate(
        &mut self,
        query: &Query,
        range: &Evaluate,
    ) -> Result<Vec<ResultSeries>, Error> {
        let request = Evaluate {
            query: query.to_string(),
            ..range.clone()
        };
        let evaluation = self.cx.call_as(self.caller.clone(), &request).await?;
        evaluation
            .warnings
            .into_iter()
            .for_each(|text| self.warn(text));

        let points: usize = evaluation.series.iter().map(|s| s.points.len()).sum();
        if points > POINTS_MAX {
            return Err(Error::TooMany(
                "the replay would take too long; choose fewer nodes or series".into(),
            ));
        }
        self.memory.grow(points * size_of::<(Timestamp, f64)>())?;
        Ok(evaluation.series)
    }

    async fn membership_job(
        &mut self,
        rule: CompiledRule,
        range: Range<Timestamp>,
    ) -> Result<Job, Error> {
        let query = StoredEventsQuery {
            kind: "member.".into(),
            from: Some(range.start),
            to: Some(range.end),
            brief: true,
            ..StoredEventsQuery::default()
        };
        let stored = self.cx.call_as(self.caller.clone(), &query).await?;
        for node in &stored.unanswered {
            self.warn(format!("{} did not answer: {}", node.node, node.error));
        }
        if stored.truncated {
            self.warn(
                "only the latest membership events were used; choose a shorter period".into(),
            );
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
        let mut table = Arc::unwrap_or_clone(self.cx.host.table());
        if let Some(nodes) = &self.nodes {
            let names = nodes.parse::<NodeSelector>()?.names(&table);
            (table.nodes).retain(|node| names.contains(node.record.name.as_str()));
        }
        Ok(Box::new(move || {
            replay::over_membership(&rule, &table, &changes, &range)
        }))
    }

    fn warn(&mut self, warning: String) {
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}
