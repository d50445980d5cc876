//! Applies the results of a rule's queries, and replays its past.

use super::budget::RuleBudget;
use super::{ActiveRule, Duty, Effects, MissedEpisode, QueryError, Round};
use crate::cluster::snapshot::is_live;
use crate::definition::compiled::Scope;
use crate::definition::compiled::series_group::{GroupFilter, SeriesGroup};
use crate::evaluation::buffer::Buffered;
use crate::evaluation::context::EvalContext;
use crate::evaluation::gap::{Gap, GapCause, LOOKBACK};
use crate::evaluation::observation::{Element, Observation};
use crate::query::checkpoint::Checkpoint;
use crate::query::{EvaluateRule, RuleResult, Steps};
use crate::scheduling::groups::{Completeness, Progress, TakeoverTurn, Turn};
use crate::scheduling::output::RuleOutput;
use crate::tracking::describe::{self, Transition};
use crate::tracking::expansion::Expansion;
use crate::tracking::recording::Recording;
use peermon_model::{MemberState, Principal, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How the result of a query compares with what this node's own samples give.
struct ResultQuality {
    completeness: Completeness,
    /// Whether a running node did not answer.
    lacks_running_node: bool,
    /// Whether this node's own store did not answer.
    lacks_own_store: bool,
    /// The series groups for which this node's own samples give another result.
    differing: BTreeSet<SeriesGroup>,
    /// The gaps that this node's own samples would have too, such as an unpolled target. Only queries can detect gaps.
    lasting_gaps: Vec<Gap>,
}

impl ResultQuality {
    fn new(
        eval: &EvalContext<'_>,
        result: &RuleResult,
        differing: BTreeSet<SeriesGroup>,
    ) -> ResultQuality {
        let lacks_running_node = result
            .unanswered
            .iter()
            .any(|name| eval.member(name).is_some_and(is_live));
        let gaps = result.present.gaps.iter();
        let lasting = gaps.filter(|gap| gap.cause == GapCause::Unpolled || gap.is_in_window);
        ResultQuality {
            completeness: if lacks_running_node || result.lacks_past {
                Completeness::Partial
            } else {
                Completeness::Complete
            },
            lacks_running_node,
            lacks_own_store: result.unanswered.contains(eval.snapshot.name),
            differing,
            lasting_gaps: lasting.cloned().collect(),
        }
    }

    /// Returns whether this node's own samples are as good as the query, so that a series group needs no more queries.
    fn can_use_own_samples(
        &self,
        request: &EvaluateRule,
        group: &SeriesGroup,
        progress: &Progress,
    ) -> bool {
        if self
            .lasting_gaps
            .iter()
            .any(|gap| gap.is_about(&group.instance))
        {
            return false;
        }
        let is_same = !self.differing.contains(group);
        if !self.lacks_running_node {
            return is_same && self.has_full_windows(request, progress);
        }
        if is_same {
            return true;
        }
        if !progress.has_series() {
            return false;
        }
        // A running node did not answer, so the query is incomplete too. Prefer the query only if it could read this
        // node's store and the buffer lacks part of the window.
        self.lacks_own_store || self.has_full_windows(request, progress)
    }

    /// Returns whether the buffer has all the past samples that the rule reads of a series group.
    fn has_full_windows(&self, request: &EvaluateRule, progress: &Progress) -> bool {
        if request.rule.window().is_zero() {
            return true;
        }
        if request.is_takeover {
            return self.completeness == Completeness::Complete;
        }
        !progress.is_taking()
    }
}

impl ActiveRule {
    /// Starts the next query, if one is due.
    pub(super) fn query_if_due(
        &mut self,
        round: &Round<'_>,
        eval: &EvalContext<'_>,
        effects: &mut Effects,
    ) {
        let rule = &self.rule;
        let tick = round.tick(rule);
        let takeover = match self.deferred {
            Some(deferred) if deferred == tick => TakeoverTurn::Later,
            Some(_) => TakeoverTurn::AsScheduled,
            None if round.may_take_over || rule.scope() == Scope::Cluster => TakeoverTurn::Now,
            None => TakeoverTurn::Later,
        };
        let turn = Turn {
            tick,
            takeover,
            is_resting: self.pace.is_resting(round.snapshot.now),
        };
        let Some(mut request) = self.groups.poll_query(eval, rule, turn) else {
            return;
        };

        request.is_active = self.tracker.is_active() || self.query_error.is_some();
        request.reach = round.dependence(rule).reach;
        request.reads_records = round.dependence(rule).reads_records();
        if request.is_takeover {
            self.deferred = None;
            effects.has_begun_takeover |= rule.scope() == Scope::Local;
            request.reach = request
                .reach
                .saturating_add(rule.memory().unwrap_or_default());
            if let Some(live) = &self.live
                && !self.groups.select(Progress::needs_windows).is_empty()
            {
                request.windows = live.missing(round.snapshot.wall, true);
            }
        } else {
            self.pace.handle_query(round.snapshot.now);
            if self.pace.slowed().is_some() {
                request.past = None;
            }
            request
                .nodes_without_gaps
                .clone_from(&self.nodes_without_gaps);
        }
        effects
            .outputs
            .push(RuleOutput::Evaluate(Box::new(request)));
    }

    /// Slows the rule down if its scheduled query over long windows took too much time.
    fn note_cost(&mut self, round: &Round<'_>, request: &EvaluateRule) {
        // Other rules apply their own windows to recorded series, which must therefore keep their interval.
        if request.is_long()
            && !request.is_takeover
            && !request.is_settling
            && !self.rule.is_recording()
        {
            self.pace.handle_answer(&self.rule, round.snapshot.now);
        }
    }

    /// Handles a failed [`RuleOutput::Evaluate`] by falling back to this node's own samples where possible. In a
    /// takeover, a rule with a window first waits for one more attempt.
    pub(crate) fn handle_failure(
        &mut self,
        round: &Round<'_>,
        request: &EvaluateRule,
        error: &peermon_api::Error,
    ) {
        self.note_cost(round, request);
        let can_wait = !self.rule.window().is_zero();
        self.groups.finish_query(
            request,
            round.snapshot.wall,
            Completeness::Failed,
            |_, progress| !(can_wait && progress.is_waiting()),
        );
        let group_filter = &GroupFilter::Only(self.groups.select(|progress| progress.by_query));
        self.tracker.handle_failure(&EvalContext {
            group_filter,
            ..round.eval_context(&request.rule)
        });
        self.query_error = Some(QueryError::Failed(error.to_string()));
        self.written.previous.get_or_insert_default();
        self.schedule.has_new_data = true;
    }

    /// Prepares the deferred templates for all series of a result that can have an alert.
    pub fn expansion(
        &self,
        round: &Round<'_>,
        request: &EvaluateRule,
        result: &RuleResult,
    ) -> Option<Expansion> {
        let past = &result.past.when;
        let past = past.matches.iter().chain(
            past.operand
                .iter()
                .flatten()
                .filter(|_| request.is_takeover),
        );
        let past = past.filter_map(|series| {
            Some(Element::new(
                (&series.labels).into(),
                series.unit,
                series.points.last()?.1,
            ))
        });
        let mut results = result.present.when.matches.iter().cloned().chain(past);
        Expansion::new(
            &round.eval_context(&self.rule),
            &self.rule,
            &self.tracker,
            request.time,
            &mut results,
        )
    }

    /// Takes the result of [`RuleOutput::Evaluate`].
    pub(crate) fn handle_result(
        &mut self,
        round: &Round<'_>,
        request: &EvaluateRule,
        mut result: RuleResult,
        effects: &mut Effects,
    ) {
        let rule = &*request.rule;
        let excess = result
            .present
            .apply_limit(rule)
            .err()
            .map(|error| error.to_string());
        // As in Prometheus, exceeding `limit` ends a rule's alerts, but writes no end markers for recorded series.
        if let Some(excess) = excess.clone()
            && rule.is_recording()
        {
            return self.handle_failure(round, request, &peermon_api::Error::TooMany(excess));
        }

        let asked = GroupFilter::Only(self.groups.select(Progress::is_in_query));
        let group_filter = &GroupFilter::Only(
            self.groups
                .select(|progress| progress.is_in_query() && progress.by_query),
        );
        let eval = EvalContext {
            group_filter,
            ..round.eval_context(rule)
        };
        result.complete(&eval, request);
        result.present.gaps.extend(round.gaps_in_records(rule));
        if self.is_outdated(&result) {
            tracing::debug!(
                rule = rule.name(),
                "a rule has its data again, and takes over from whoever had it"
            );
            self.groups.finish_query(
                request,
                round.snapshot.wall,
                Completeness::Failed,
                |_, _| false,
            );
            self.query_error = None;
            return self.take_again(round.snapshot.wall, effects);
        }
        if result.are_windows_too_large
            && let Some(live) = &mut self.live
        {
            live.spill(Buffered::BuiltIn);
        }
        self.note_gaps(&eval, &result);
        if let Some(excess) = excess {
            self.query_error = Some(QueryError::Failed(excess));
        }
        // A takeover is about only some of the series groups, so the others may still have gaps.
        if request.is_takeover {
            self.nodes_without_gaps.clear();
        }
        result
            .previous
            .retain(|element| asked.includes(rule, &element.labels));
        let differing = self.compare(&eval, &mut result.present);
        let mut quality = ResultQuality::new(&eval, &result, differing);
        self.note_cost(round, request);

        if !rule.is_recording() {
            self.update_alerts(round, &eval, request, result, effects);
        } else if let Some(recording) = self.record(&eval, result) {
            effects.outputs.push(RuleOutput::Publish(recording));
        } else {
            // Nothing was recorded, so repeat the takeover. The rules that read this rule's output depend on its first
            // result.
            quality.completeness = Completeness::Partial;
        }
        self.groups.finish_query(
            request,
            round.snapshot.wall,
            quality.completeness,
            |group, progress| quality.can_use_own_samples(request, group, progress),
        );
    }

    /// Applies the result of an alerting rule: first the past, and then the present.
    fn update_alerts(
        &mut self,
        round: &Round<'_>,
        eval: &EvalContext<'_>,
        request: &EvaluateRule,
        result: RuleResult,
        effects: &mut Effects,
    ) {
        if request.is_takeover {
            for by_query in [false, true] {
                self.replay(round, request, &result, by_query, effects);
            }
            self.schedule.has_new_data = true;
        }
        let past = if result.lacks_past {
            None
        } else {
            request.past
        };
        self.catch_up(eval, past, &result, effects);
        if request.is_takeover && self.duty == Duty::Owner {
            self.written.previous = Some(result.previous);
        }
    }

    /// Returns whether a rule that spans instances needs a replay, because its timers ran while data was missing and
    /// the data is now back. For example, an unplugged node can miss a short recovery that should have restarted `for`.
    fn is_outdated(&self, result: &RuleResult) -> bool {
        let has_timers = self.rule.memory().is_some() && self.tracker.is_active();
        let has_lacked_data = self.query_error.is_some() || self.tracker.has_held_alerts();
        self.rule.scope() == Scope::Cluster
            && has_timers
            && has_lacked_data
            && result.present.gaps.is_empty()
    }

    fn note_gaps(&mut self, eval: &EvalContext<'_>, result: &RuleResult) {
        let names = BTreeSet::from_iter(result.present.gaps.iter().map(|gap| gap.name.as_str()));
        let is_running = |name: &str| eval.member(name).is_some_and(is_live);
        let silent = names.iter().copied().filter(|name| is_running(name));
        let silent = BTreeSet::from_iter(silent.map(String::from));
        self.query_error = (!silent.is_empty()).then_some(QueryError::Incomplete(silent));

        if result.inputs.as_ref().is_some_and(|one| !one.is_unknown) {
            self.nodes_without_gaps.clone_from(&result.unanswered);
        }
        self.nodes_without_gaps.retain(|name| {
            result.unanswered.contains(name) && !is_running(name) && !names.contains(name.as_str())
        });
    }

    /// Evaluates the rule over this node's own samples, and returns the series groups whose results differ from
    /// `queried`. A result that both evaluations have gets its producer and trust from the local evaluation.
    fn compare(
        &mut self,
        eval: &EvalContext<'_>,
        queried: &mut Observation,
    ) -> BTreeSet<SeriesGroup> {
        let budget = RuleBudget::new(&self.ledger);
        let own = self.live.as_mut().and_then(|live| {
            live.observe(eval.rule, queried.time, &budget, false, false)
                .ok()
        });
        let identify = |element: &Element| describe::series_identity(eval, &element.labels);
        let mut own = BTreeMap::from_iter(
            own.iter()
                .flat_map(|own| &own.when.matches)
                .map(|element| (identify(element), element)),
        );

        self.mark_foreign(queried);
        let mut differing = BTreeSet::new();
        for element in &mut queried.when.matches {
            if let Some(own) = own.remove(&identify(element)) {
                element.is_untrusted = own.is_untrusted;
                element.producer.clone_from(&own.producer);
            } else {
                differing.insert(self.rule.series_group_of(&element.labels));
            }
        }
        differing.extend(own.keys().map(|labels| self.rule.series_group_of(labels)));
        differing
    }

    /// Marks all results of a query as untrusted and as not produced by the host. Queries do not report producers, so
    /// their results must neither start actions nor get the host's priority under the alert limits.
    fn mark_foreign(&self, observation: &mut Observation) {
        for element in observation.elements_mut() {
            let known = self
                .groups
                .get(&self.rule.series_group_of(&element.labels))
                .and_then(|progress| progress.producer.clone());
            element.producer = Some(
                known
                    .filter(|producer| !producer.is_built_in())
                    .unwrap_or_else(|| Principal::Rule(self.rule.name().into())),
            );
            element.is_untrusted = true;
        }
    }

    /// Returns the series that a recording rule should publish for `result`. Publishing pauses while the result rests
    /// on stale samples: for up to [`LOOKBACK`], or for as long as this node is cut off.
    fn record(&mut self, eval: &EvalContext<'_>, result: RuleResult) -> Option<Recording> {
        let RuleResult {
            mut present,
            previous,
            missing_in_records: mut missing,
            ..
        } = result;
        // In the minority of a partition, drop results with incomplete windows. The majority records the correct
        // values, and later queries could not tell which of two values to believe.
        if eval.snapshot.is_minority() {
            let lacks_window = |element: &Element| {
                present
                    .gaps
                    .iter()
                    .any(|gap| gap.is_in_window && gap.affects(&element.labels))
            };
            present
                .when
                .matches
                .retain(|element| !lacks_window(element));
        }
        let has_old_values = present
            .gaps
            .iter()
            .any(|gap| gap.cause != GapCause::Down && !gap.is_in_window);
        // A live member may never answer, for example if it keeps no history. A new rule must not wait for such a
        // member.
        let is_alive = |name: &str| {
            eval.member(name)
                .is_some_and(|node| node.state == MemberState::Alive)
        };
        let can_wait = !previous.is_empty() || !present.gaps.iter().all(|gap| is_alive(&gap.name));
        if !has_old_values || (self.last_current.is_none() && can_wait) {
            self.last_current = Some(present.time);
        }
        self.written
            .previous
            .get_or_insert_default()
            .extend(previous);
        let is_recent = self
            .last_current
            .is_some_and(|time| present.time.since(time) < LOOKBACK);
        if has_old_values && (is_recent || eval.placement.is_cut_off) {
            // If all inputs are stale, withdraw the recorded series, so that other rules stop using the last value.
            let lacks_all = self.rule.scope() == Scope::Cluster
                && present.gaps.iter().any(|gap| gap.has_only_stale_samples);
            return lacks_all
                .then(|| Recording::handover(&self.rule, present.time, GroupFilter::ALL));
        }

        missing.extend(present.gaps.iter().map(|gap| gap.name.clone()));
        Some(Recording {
            missing: Some(missing),
            ..self.recording(eval, present)
        })
    }

    /// Returns the time up to which the series groups that wait for the query have been evaluated.
    fn evaluated(&self) -> Option<Timestamp> {
        let groups = self
            .groups
            .select(|progress| progress.is_in_query() && progress.by_query);
        groups
            .iter()
            .filter_map(|group| Some(self.groups.get(group)?.evaluated))
            .max()
    }

    /// Computes the state that the alerts of new series groups had when this node began to evaluate them.
    fn replay(
        &mut self,
        round: &Round<'_>,
        request: &EvaluateRule,
        result: &RuleResult,
        by_query: bool,
        effects: &mut Effects,
    ) {
        let groups = self
            .groups
            .select(|progress| progress.is_in_query() && progress.by_query == by_query);
        let Some(steps) = request.past else {
            return;
        };
        let has_state = by_query || self.rule.memory().is_some();
        if groups.is_empty() || !has_state {
            return;
        }
        let end = match self.evaluated() {
            Some(evaluated) if by_query => evaluated,
            _ => request.time,
        };
        let eval = EvalContext {
            group_filter: &GroupFilter::Only(groups),
            is_past: true,
            ..round.eval_context(&request.rule)
        };
        let changed = round
            .site
            .rule_times
            .get(self.rule.name())
            .copied()
            .unwrap_or_default();
        let mut checkpoint = Checkpoint::new(&eval, result, steps.step, changed);

        let mut tracker = self.tracker.for_replay();
        for mut observation in
            result.past_at(eval.rule, steps.times().take_while(|time| *time <= end))
        {
            checkpoint.apply(&eval, &mut observation);
            self.mark_foreign(&mut observation);
            tracker.apply(&eval, &observation);
            tracker.retain(|labels| checkpoint.allows(labels, observation.time));
        }
        if self.rule.memory().is_some() && result.present.gaps.is_empty() && !result.lacks_past {
            self.tracker.forget_held(eval.rule, eval.group_filter);
        }
        effects.add_changes(self.rule.scope(), self.tracker.merge(tracker));
    }

    /// Applies the evaluations that were missed since the last result, and then the present one.
    fn catch_up(
        &mut self,
        eval: &EvalContext<'_>,
        past: Option<Steps>,
        result: &RuleResult,
        effects: &mut Effects,
    ) {
        let Some(evaluated) = self.evaluated() else {
            return;
        };
        let times = past
            .into_iter()
            .flat_map(Steps::times)
            .filter(|time| *time > evaluated);
        let mut fired = BTreeMap::new();
        for mut observation in result
            .past_at(eval.rule, times)
            .chain([result.present.clone()])
        {
            let is_past = observation.time < result.present.time;
            if is_past {
                observation.gaps.clone_from(&result.present.gaps);
                self.mark_foreign(&mut observation);
            }
            let changes = self.apply(&EvalContext { is_past, ..*eval }, &observation);
            for Transition { alert, .. } in &changes {
                if alert.state.is_firing() {
                    fired
                        .entry(alert.id.clone())
                        .or_insert((Arc::clone(alert), observation.time));
                } else if let Some((alert, fired)) = fired.remove(&alert.id) {
                    effects.missed.push(MissedEpisode {
                        rule: Arc::clone(&self.rule),
                        alert,
                        fired,
                        ended: observation.time,
                    });
                }
            }
            effects.add_changes(self.rule.scope(), changes);
        }
    }
}

#[cfg(test)]
mod tests;
