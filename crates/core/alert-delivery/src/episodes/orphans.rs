//! Evaluates the rules of open episodes that have lost their evaluator.
//!
//! The state of an alert can be computed from its rule and the stored samples, so a sender need not find out which node
//! evaluates the alert now. The sender runs the rule as a query itself, until the result ends the episode or another
//! node reports the alert.

use crate::log::Log;
use crate::log::episode::Episode;
use crate::protocol::output::Output;
use crate::replication::sync::Links;
use peermon_alert_rules::cluster::snapshot::is_live;
use peermon_alert_rules::definition::compiled::series_group::SeriesGroup;
use peermon_alert_rules::definition::compiled::{CompiledRule, Scope};
use peermon_alert_rules::evaluation::context::EvalContext;
use peermon_alert_rules::evaluation::gap::{self, GapCause, HOLD_MAX, LOOKBACK};
use peermon_alert_rules::query::episode_id::EpisodeId;
use peermon_alert_rules::query::{EvaluateRule, Purpose, RuleResult, Steps};
use peermon_alert_rules::scheduling::active::Round;
use peermon_alert_rules::tracking::describe::Cause;
use peermon_model::names::NO_INSTANCE;
use peermon_model::{Instant, LabelSet, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The open episodes that have lost their evaluator, and whose state any node can find by a query.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    all: BTreeMap<EpisodeId, Orphan>,
    /// The names of the rules whose queries are in progress.
    busy: BTreeSet<String>,
}

#[derive(Debug)]
struct Orphan {
    /// When it became an orphan, or when its target was last found without a poller. New samples count from then.
    since: Instant,
    /// Whether a query for this orphan has found the alert firing. That shows that the alert's samples can be read, so
    /// if they disappear afterwards, the episode ends without waiting for new samples.
    was_found: bool,
    /// The rule's tick at the last query for this orphan, or at the time when the episode became an orphan. The next
    /// query is due once the rule's current tick differs from this one.
    tick: Timestamp,
    /// Since when missing data has held the episode open, and a description of the missing data.
    held: Option<(Instant, String)>,
    end: Option<(Timestamp, Option<Cause>)>,
}

impl Orphans {
    /// Replaces the set of orphans with `episodes`, and starts the queries that are due.
    pub(crate) fn follow(
        &mut self,
        round: &Round<'_>,
        episodes: &[(&Episode, &Arc<CompiledRule>)],
        outputs: &mut Vec<Output>,
    ) {
        let mut previous = std::mem::take(&mut self.all);
        let mut requests = BTreeMap::new();
        for (episode, rule) in episodes {
            let tick = round.tick(rule);
            let mut orphan = previous.remove(&episode.id).unwrap_or(Orphan {
                since: round.snapshot.now,
                was_found: false,
                tick,
                held: None,
                end: None,
            });
            if orphan.tick != tick && !self.busy.contains(rule.name()) {
                orphan.tick = tick;
                let request = requests
                    .entry(rule.name())
                    .or_insert_with(|| request(round, rule, tick));
                request.episodes.push(episode.id);
                if let Some(instances) = &mut request.instances {
                    let node = &episode.alert.node;
                    instances.insert(if node.is_empty() { NO_INSTANCE } else { node }.into());
                }
            }
            self.all.insert(episode.id, orphan);
        }
        for (name, request) in requests {
            self.busy.insert(name.into());
            outputs.push(Output::Evaluate(Box::new(request)));
        }
    }

    /// Returns when an orphan ended, and the cause. The cause is `None` for a normal recovery.
    pub(crate) fn end(&self, id: &EpisodeId) -> Option<(Timestamp, Option<Cause>)> {
        self.all.get(id)?.end
    }

    /// If missing data is keeping the orphan `id` open, returns a description of the missing data for the alert list.
    pub(crate) fn held_because(&self, id: &EpisodeId) -> Option<&String> {
        self.all.get(id)?.held.as_ref().map(|(_, reason)| reason)
    }

    /// Updates the orphans of `request` with the result of its query, which is `None` on failure. Returns the series
    /// groups that this node should start to evaluate, because their alerts keep firing without an evaluator. That
    /// happens, for example, if a target was removed but its samples are still within the rule's window. An episode
    /// stays open if it `may_be_hidden` by a blackout, given whether its series is missing.
    pub(crate) fn handle_result(
        &mut self,
        round: &Round<'_>,
        log: &Log,
        links: &Links,
        request: &EvaluateRule,
        result: Option<RuleResult>,
        may_be_hidden: impl Fn(&Episode, bool) -> bool,
    ) -> BTreeSet<SeriesGroup> {
        let rule = &*request.rule;
        self.busy.remove(rule.name());
        let mut unclaimed = BTreeSet::new();
        let Some(mut result) = result.filter(|_| !round.snapshot.is_in_safe_mode()) else {
            return unclaimed;
        };
        let eval = EvalContext {
            is_past: true,
            ..round.eval_context(rule)
        };
        result.complete(&eval, request);
        let firing = still_firing(&eval, request, &result);
        let with_data = result.present.when.operand.as_ref().map(|operand| {
            BTreeSet::from_iter(
                operand
                    .iter()
                    .map(|element| rule.series_group_of(&element.labels)),
            )
        });

        let now = round.snapshot.now;

        for episode in request.episodes.iter().filter_map(|id| log.episode(id)) {
            let Some(orphan) = self.all.get_mut(&episode.id) else {
                continue;
            };
            let held_since = orphan.held.take().map_or(now, |(since, _)| since);
            let labels = LabelSet::from(episode.alert.rule_labels());
            if firing.contains(&episode.alert.id) {
                if orphan.was_found
                    && rule.scope() == Scope::Local
                    && result.present.gaps.is_empty()
                {
                    tracing::debug!(episode = ?episode.id, ?labels, "an orphan still fires without an evaluator, so this node takes its target");
                    unclaimed.insert(rule.series_group_of(&labels));
                }
                orphan.was_found = true;
                continue;
            }

            let gaps = Vec::from_iter(
                result
                    .present
                    .gaps
                    .iter()
                    .filter(|gap| gap.affects(&labels)),
            );
            if gaps.iter().any(|gap| gap.cause == GapCause::Unpolled) {
                orphan.since = now;
                orphan.was_found = false;
            }
            let lacks_data = with_data
                .as_ref()
                .is_some_and(|targets| !targets.contains(&rule.series_group_of(&labels)));
            // The query did not return the alert, but missing samples may be the reason, so the end may have to wait.
            // If the past evaluations are missing (`lacks_past`), wait for `keep_firing_for`. If the series has no data
            // and no query has found the alert yet, wait for new samples to fill the rule's window.
            let wait = match (lacks_data && !orphan.was_found, result.lacks_past) {
                (_, true) => rule.rule().keep_firing_for.get(),
                (true, _) => rule.window().min(LOOKBACK),
                _ => Default::default(),
            };
            // If gossip shows a node as up but requests to it fail, as behind a blocked port, the alert may still fire
            // there. A gap from such a node therefore holds the episode open even beyond `HOLD_MAX`.
            let is_blocked = |name: &str| {
                let node = eval.member(name);
                node.is_some_and(|node| is_live(node) && links.is_failing(node.record.id))
            };
            if gaps.iter().any(|gap| {
                is_blocked(&gap.name)
                    || gap.cause == GapCause::Unpolled
                    || now - held_since < HOLD_MAX
            }) {
                if held_since == now {
                    tracing::debug!(episode = ?episode.id, ?labels, ?gaps, "holding an orphan, because its data is missing");
                }
                orphan.held = Some((
                    held_since,
                    gap::describe(gaps.iter().map(|gap| gap.name.as_str())),
                ));
            } else if may_be_hidden(episode, lacks_data || with_data.is_none()) {
                orphan.held = Some((
                    now,
                    "no node was running for a part of the rule's window".into(),
                ));
            } else if now - orphan.since >= wait {
                let cause = gaps
                    .first()
                    .map(|_| Cause::MissingNode)
                    .or(lacks_data.then_some(Cause::MissingData));
                tracing::debug!(episode = ?episode.id, ?labels, ?cause, ?gaps, "ending an orphan, because a query no longer returns it");
                orphan.end = Some((request.time, cause));
            }
        }
        unclaimed
    }
}

fn request(round: &Round<'_>, rule: &Arc<CompiledRule>, time: Timestamp) -> EvaluateRule {
    let keep = Some(rule.rule().keep_firing_for.get()).filter(|keep| !keep.is_zero());
    let (earlier, past) = keep.map_or((None, None), |keep| {
        Steps::of_replay(rule, time - keep - 2 * rule.interval(), time..time)
    });
    EvaluateRule {
        reach: round.dependence(rule).reach + keep.unwrap_or_default(),
        reads_records: round.dependence(rule).reads_records(),
        past,
        earlier,
        purpose: Purpose::Orphans,
        has_unpolled: !round.placement.unpolled.is_empty(),
        ..EvaluateRule::present(rule, BTreeSet::new(), time)
    }
}

/// Replays `result` in a new tracker, and returns the IDs of the alerts that remain at the end. An orphan is known to
/// have fired, so each matching series is treated as already firing, without waiting for the rule's `for` time.
fn still_firing(
    eval: &EvalContext<'_>,
    request: &EvaluateRule,
    result: &RuleResult,
) -> BTreeSet<String> {
    let mut tracker = result.resume_firing(eval);
    let past = result.past_at(eval.rule, request.past.into_iter().flat_map(Steps::times));
    for (index, mut observation) in past.chain([result.present.clone()]).enumerate() {
        observation
            .when
            .matches
            .iter_mut()
            .for_each(|element| element.was_firing = true);
        observation
            .elements_mut()
            .for_each(|element| element.was_firing |= index == 0 && result.earlier.is_none());
        observation.gaps.clear();
        tracker.apply(eval, &observation);
    }
    tracker.alerts().map(|alert| alert.id.clone()).collect()
}
