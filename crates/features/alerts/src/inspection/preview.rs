//! Replays a rule over stored samples or membership events.

use crate::api::{AlertEpisode, AlertPreview, PreviewAlertRule, Seconds};
use crate::configuration::settings;
use crate::editing::validate;
use peermon_alert::preview::{self, EPISODES_MAX, PastResults, RangeSeries, Ranges, Replay};
use peermon_alert::{AlertAction, AlertRule, CompiledRule, Condition, Scope, Steps};
use peermon_api::history::StoredEventsQuery;
use peermon_api::query::Evaluate;
use peermon_api::{Caller, Error};
use peermon_model::{MemberState, Timestamp, labels_bytes, units};
use peermon_promql::Query;
use peermon_runtime::{Context, NodeSelector, Reservation, Slot, Slots, blocking, now};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const DEFAULT_PERIOD: Duration = Duration::from_hours(6);
/// The evaluations of a replay: every second of two days, or every 5 s of eleven.
const EVALUATIONS_MAX: u64 = 200_000;
/// A replay that would take longer continues with longer steps.
const TIME_MAX: Duration = Duration::from_secs(40);
/// The steps of one query are this divided by the number of nodes, within the next two limits.
const POINTS_PER_METRIC: usize = 200_000;
const STEPS_MIN: usize = 100;
const STEPS_MAX: usize = 3_600;
/// The points of one result. Replaying them takes seconds.
const POINTS_MAX: usize = 2_000_000;
/// Replays in progress, and those of one caller.
const REPLAYS_MAX: usize = 3;
const REPLAYS_PER_CALLER_MAX: usize = 1;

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
    let range = from - rule.rule().for_duration.get()..to;

    let slot = slots.acquire(&caller.principal).await;
    let mut reader = Reader {
        cx: &cx,
        caller: &caller,
        nodes: request.nodes,
        slot: Arc::new(slot),
        memory: cx.memory.for_request(&caller.principal),
        replay_memory: cx.memory.for_request(&caller.principal),
        has_samples: false,
        warnings: Vec::new(),
    };
    let mut episodes = match rule.scope() {
        Scope::Local | Scope::Cluster => reader.replay_series(rule, range).await?,
        Scope::Members => reader.replay_membership(rule, range).await?,
    };
    let mut warnings = reader.warnings;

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
    rule.for_duration = request.hold.unwrap_or(rule.for_duration);

    let name = request.name.as_deref().unwrap_or("test");
    if rule.record.is_some() {
        return Err(Error::BadRequest(format!(
            "{name} is a recording rule, and raises no alerts; try its query with `peermon query`"
        )));
    }
    // A replay runs no action, so the query need not suit it.
    rule.action = AlertAction::default();
    validate::rule(cx, name, &rule, &mut Vec::new())
        .map_err(|error| Error::BadRequest(error.to_string()))
}

/// Divides the period of a replay into range queries.
struct Schedule {
    /// The last time that was evaluated, or one just before the period.
    after: Timestamp,
    end: Timestamp,
    step: Duration,
    steps_per_part: u32,
}

impl Schedule {
    fn new(range: &Range<Timestamp>, interval: Duration, nodes: usize) -> Schedule {
        let seconds = range.end.since(range.start).as_secs();
        let step = interval.max(Duration::from_secs(seconds.div_ceil(EVALUATIONS_MAX)));
        Schedule {
            after: range.start - step,
            end: range.end,
            step,
            steps_per_part: (POINTS_PER_METRIC / nodes.max(1)).clamp(STEPS_MIN, STEPS_MAX) as u32,
        }
    }

    fn next_part(&mut self) -> Option<Steps> {
        // With steps at multiples of their length, a repeated replay finds the same episodes.
        let step = self.step.as_micros() as i64;
        let start = Timestamp(self.after.0 - self.after.0.rem_euclid(step) + step);
        if start > self.end {
            return None;
        }
        let steps = ((self.end.0 - start.0) / step + 1).min(self.steps_per_part.into()) as u32;
        self.after = start + self.step * (steps - 1);
        Some(Steps {
            start,
            step: self.step,
            count: steps,
        })
    }

    /// Lengthens the step if the remaining parts, each as slow as the last, would exceed `time_left`.
    fn keep_pace(&mut self, last_part: Duration, time_left: Duration) {
        let affordable = time_left.div_duration_f64(last_part).max(1.0);
        let remaining = self.end.since(self.after).as_secs_f64();
        let seconds = remaining / (affordable * f64::from(self.steps_per_part));
        self.step = self.step.max(Duration::from_secs(seconds.ceil() as u64));
    }
}

/// Reads the history for one replay.
struct Reader<'a> {
    cx: &'a Context,
    caller: &'a Caller,
    nodes: Option<String>,
    slot: Arc<Slot>,
    /// The results of one part, and the alerts and episodes.
    memory: Reservation,
    replay_memory: Reservation,
    /// Whether history may have samples of the rule's metrics.
    has_samples: bool,
    warnings: Vec<String>,
}

impl Reader<'_> {
    /// Evaluates the rule at its own interval, with one range query for each part of the period.
    async fn replay_series(
        &mut self,
        rule: CompiledRule,
        range: Range<Timestamp>,
    ) -> Result<Vec<AlertEpisode>, Error> {
        let table = self.cx.host.table();
        let nodes = self.nodes.as_deref();
        let nodes = nodes
            .map_or(Ok(NodeSelector::all()), str::parse)?
            .names(&table);
        let interval = preview::interval(&rule);
        let mut schedule = Schedule::new(&range, interval, nodes.len());

        let rule = Arc::new(rule);
        let started = Instant::now();
        let mut replay = Replay::default();
        let mut has_room = true;
        while has_room && let Some(part) = schedule.next_part() {
            let part_started = Instant::now();
            if let Some(ranges) = self.read_part(&rule, part, replay.is_active()).await? {
                let (rule, table) = (Arc::clone(&rule), Arc::clone(&table));
                let advance = self.run(move || {
                    let has_room = replay.advance(&rule, &table, &ranges, part.times());
                    has_room.map(|has_room| (replay, has_room))
                });
                (replay, has_room) = advance
                    .await?
                    .map_err(|error| Error::TooMany(error.to_string()))?;
            }
            self.replay_memory.set(replay.memory_bytes(&rule));
            self.memory.set(0);
            schedule.keep_pace(
                part_started.elapsed(),
                TIME_MAX.saturating_sub(started.elapsed()),
            );
        }

        if let Ok(written) = Query::parse(&rule.rule().when) {
            let selectors = written.selectors().into_iter();
            let ignored = |selector| validate::describe_ignored(self.cx, rule.name(), selector);
            self.warnings.extend(selectors.filter_map(ignored));
        }
        if !self.has_samples {
            self.warn("history has no samples of the rule's metrics in this period".into());
        }
        if schedule.step > interval {
            let [step, interval] =
                [schedule.step, interval].map(|t| units::seconds(t.as_secs_f64()));
            self.warn(format!(
                "the rule runs every {interval}, but was replayed in steps of up to {step}, so the \
                 replay can miss alerts and recoveries that are shorter than that; a shorter \
                 period or fewer nodes give exact results"
            ));
        }
        Ok(replay.into_episodes())
    }

    /// Returns the results of `when` and `clear`, or `None` if they can change no alert.
    async fn read_part(
        &mut self,
        rule: &CompiledRule,
        part: Steps,
        is_active: bool,
    ) -> Result<Option<PastResults>, Error> {
        let request = Evaluate {
            from: Some(part.start),
            to: part.times().last(),
            step: Some(part.step.as_secs_f64()),
            nodes: self.nodes.clone(),
            ..Evaluate::default()
        };
        let matches = self.evaluate(&rule.when().query, &request).await?;
        let is_quiet = matches.is_empty() && !is_active;
        if is_quiet && self.has_samples {
            return Ok(None);
        }

        let when = self.with_operand(matches, rule.when(), &request).await?;
        self.has_samples |= !is_quiet || !when.operand.as_ref().is_some_and(Vec::is_empty);
        if is_quiet {
            return Ok(None);
        }
        let mut clear = Ranges::default();
        if let Some(condition) = rule.clear() {
            let matches = self.evaluate(&condition.query, &request).await?;
            clear = self.with_operand(matches, condition, &request).await?;
        }
        Ok(Some(PastResults { when, clear }))
    }

    async fn with_operand(
        &mut self,
        matches: Vec<RangeSeries>,
        condition: &Condition,
        request: &Evaluate,
    ) -> Result<Ranges, Error> {
        let mut operand = None;
        if let Some(query) = &condition.operand {
            match self.evaluate(query, request).await {
                Ok(series) => operand = Some(series),
                Err(Error::TooMany(_)) => self.warn(
                    "the rule selects too many series to tell missing data from a recovery".into(),
                ),
                Err(error) => return Err(error),
            }
        }
        Ok(Ranges { matches, operand })
    }

    async fn evaluate(
        &mut self,
        query: &Query,
        range: &Evaluate,
    ) -> Result<Vec<RangeSeries>, Error> {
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
        let labels: usize = evaluation
            .series
            .iter()
            .map(|s| labels_bytes(&s.labels))
            .sum();
        self.memory
            .grow(labels + points * size_of::<(Timestamp, f64)>())?;
        Ok(evaluation.series.into_iter().map(Into::into).collect())
    }

    async fn replay_membership(
        &mut self,
        rule: CompiledRule,
        range: Range<Timestamp>,
    ) -> Result<Vec<AlertEpisode>, Error> {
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

        let changes: Vec<_> = stored
            .events
            .into_iter()
            .filter_map(|event| {
                let state = match event.kind.as_str() {
                    "member.down" => MemberState::Down,
                    "member.left" => MemberState::Left,
                    "member.off" => MemberState::Off,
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
            table
                .nodes
                .retain(|node| names.contains(node.record.name.as_str()));
        }
        let episodes = self.run(move || preview::over_membership(&rule, &table, &changes, &range));
        episodes
            .await?
            .map_err(|error| Error::Conflict(error.to_string()))
    }

    /// Runs `work` on another thread, where it keeps its slot and memory even if the request is cancelled.
    async fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.replay_memory.resize(preview::BYTES_MAX)?;
        let slot = Arc::clone(&self.slot);
        let memory = std::mem::replace(
            &mut self.replay_memory,
            self.cx.memory.for_request(&self.caller.principal),
        );
        let (result, _, memory) = blocking(move || (work(), slot, memory)).await?;
        self.replay_memory = memory;
        Ok(result)
    }

    fn warn(&mut self, warning: String) {
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the times of a replay of one day, in which each query takes `cost`.
    fn times(interval: Duration, cost: Duration) -> Vec<Timestamp> {
        let start = Timestamp(0) + Duration::from_hours(1);
        let mut schedule = Schedule::new(&(start..start + Duration::from_hours(24)), interval, 10);
        let mut times = Vec::new();
        let mut time_left = TIME_MAX;
        while let Some(part) = schedule.next_part() {
            times.extend(part.times());
            time_left = time_left.saturating_sub(cost);
            schedule.keep_pace(cost, time_left);
        }
        times
    }

    #[test]
    fn long_replay_has_every_evaluation_once() {
        for seconds in [1, 5, 60] {
            let times = times(SECOND * seconds, SECOND);
            assert_eq!(times.len() as u32, 86_400 / seconds + 1);
            assert!(times.is_sorted_by(|a, b| b.since(*a) == SECOND * seconds));
        }
    }

    #[test]
    fn slow_replay_takes_longer_steps_and_still_reaches_the_end() {
        let times = times(SECOND, TIME_MAX / 4);
        assert!(times.len() <= 4 * STEPS_MAX && times.is_sorted_by(|a, b| a < b));
        assert!(times[times.len() - 1].as_seconds() > 25.0 * 3600.0 - 10.0);
    }
}
