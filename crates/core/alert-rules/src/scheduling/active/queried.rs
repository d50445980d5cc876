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
use crate::query::earlier::EarlierResults;
use crate::query::{EvaluateRule, RuleResult, Steps};
use crate::scheduling::groups::{TakeoverTurn, Turn};
use crate::scheduling::output::RuleOutput;
use crate::scheduling::progress::{Completeness, Progress};
use crate::tracking::describe::{self, Transition};
use crate::tracking::expansion::Expansion;
use crate::tracking::recording::Recording;
use peermon_model::{MemberState, Principal, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How complete a query's result is, and where it differs from an evaluation over this node's own samples. This decides
/// which series groups can stop using queries.
struct ResultQuality {
    completeness: Completeness,
    /// Whether the result lacks the data of a running node, because that node did not answer the query.
    lacks_running_node: bool,
    /// Whether the result lacks the data in this node's own store, because the store did not answer the query.
    lacks_own_store: bool,
    /// The series groups in which the rule matches different series over this node's own samples than in the query.
    differing: BTreeSet<SeriesGroup>,
    /// The query's gaps that would remain after a switch to this node's own samples, such as an unpolled target. The
    /// affected series groups must keep using queries, because only queries detect these gaps.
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

    /// Returns whether `group` can switch from queries to this node's own samples, because those samples give a result
    /// at least as complete as that of the query for `request`.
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
        // The query and the buffer give different results, but the query lacks the data of a running node, so it may be
        // the wrong one. Keep using queries only if the query could read this node's store and the buffer lacks part of
        // the window.
        self.lacks_own_store || self.has_full_windows(request, progress)
    }

    /// Returns whether the buffer has all the past samples that the rule reads of one series group. `progress` is the
    /// state of that group, and `request` is the query that has just ended.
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
    /// If a takeover or a scheduled evaluation by queries is due for this rule, adds a [`RuleOutput::Evaluate`] to
    /// `effects`, which asks the caller to run the queries.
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
            request.last_complete = self.last_complete.unwrap_or(request.time);
        }
        effects
            .outputs
            .push(RuleOutput::Evaluate(Box::new(request)));
    }

    /// Tells [`Pace`](super::pace::Pace) that the query `request` has ended, so that it can lengthen the rule's
    /// interval if the query was slow. Does so only for an alerting rule's regular queries over many samples.
    fn note_cost(&mut self, round: &Round<'_>, request: &EvaluateRule) {
        // A recording rule is never slowed down: other rules read its output with windows such as `[1m]`, which could
        // be empty if it wrote samples less often.
        if request.is_long()
            && !request.is_takeover
            && !request.is_settling
            && !self.rule.is_recording()
        {
            self.pace.handle_answer(&self.rule, round.snapshot.now);
        }
    }

    /// Handles a failed [`RuleOutput::Evaluate`] by switching the queried series groups to this node's own samples
    /// where possible. If the rule has a window, a group whose takeover has failed for the first time does not switch
    /// yet, because the buffer lacks the group's past samples.
    pub(crate) fn handle_failure(
        &mut self,
        round: &Round<'_>,
        request: &EvaluateRule,
        error: &peermon_api::Error,
    ) {
        self.note_cost(round, request);
        // A takeover has its own retries, with a backoff. If it counted here, one that always fails would displace every
        // scheduled query.
        if !request.is_takeover {
            self.groups.note_incomplete(request);
        }
        let can_wait = !self.rule.window().is_zero();
        self.groups.finish_query(
            request,
            round.snapshot.wall,
            Completeness::Failed,
            |_, progress| !(can_wait && progress.is_waiting()),
        );
        let group_filter = &GroupFilter::Only(self.groups.select(Progress::by_query));
        self.tracker.handle_failure(&EvalContext {
            group_filter,
            ..round.eval_context(&request.rule)
        });
        self.query_error = Some(QueryError::Failed(error.to_string()));
        self.written.previous.get_or_insert_default();
        self.schedule.has_new_data = true;
    }

    /// Returns the work of expanding the rule's deferred templates for each series in `result`, present or past, that
    /// can have an alert. Returns `None` if nothing needs to be expanded.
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
                series.labels.clone(),
                series.unit,
                series.points.last()?.1,
            ))
        });
        let earlier = result.earlier.iter().flat_map(EarlierResults::matches);
        let present = result.present.when.matches.iter().cloned();
        let mut results = present.chain(past).chain(earlier.cloned());
        Expansion::new(
            &round.eval_context(&self.rule),
            &self.rule,
            &self.tracker,
            request.time,
            &mut results,
        )
    }

    /// Applies the `result` of a successful [`RuleOutput::Evaluate`]: updates the alerts of an alerting rule, or
    /// publishes the series of a recording rule.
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
        // If `limit` was exceeded, `apply_limit` has discarded all results. As in Prometheus, an alerting rule
        // continues with none, which ends its alerts. A recording rule fails here instead, so its series get no end
        // markers.
        if let Some(excess) = excess.clone()
            && rule.is_recording()
        {
            return self.handle_failure(round, request, &peermon_api::Error::TooMany(excess));
        }

        let asked = GroupFilter::Only(self.groups.select(Progress::is_in_query));
        let eval = round.eval_context(rule);
        result.complete(&eval, request);
        result.present.gaps.extend(round.gaps_in_records(rule));
        if result.are_windows_too_large
            && let Some(live) = &mut self.live
        {
            live.spill(Buffered::BuiltIn);
        }
        self.note_gaps(&eval, &result);
        if request.is_takeover || self.query_error.is_none() {
            self.last_complete = Some(request.time);
        }
        let gaps = result.present.gaps.clone();
        if !self.lacks_inputs(&gaps) {
            self.groups.note_complete(request);
        }
        let eval = EvalContext {
            group_filter: &GroupFilter::Only(self.groups.select(Progress::awaits_result)),
            ..eval
        };
        if let Some(excess) = excess {
            self.query_error = Some(QueryError::Failed(excess));
        }
        // `note_gaps` has listed the stopped nodes that caused no gap in this result. If the query was a takeover,
        // forget that list: it covered only some series groups, and those nodes may cause gaps in the other groups.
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
            self.update_alerts(round, &eval, request, result, quality.completeness, effects);
        } else if let Some(recording) = self.record(&eval, result) {
            effects.outputs.push(RuleOutput::Publish(recording));
        } else {
            // `record` withheld the result because it used stale samples. If this query was a takeover, `Partial` makes
            // `finish_query` schedule a retry, since the rules that read this rule's output need its first result.
            quality.completeness = Completeness::Partial;
        }
        // Ask again, because this result may have begun to hold an alert.
        if self.lacks_inputs(&gaps) {
            self.groups.note_incomplete(request);
        }
        self.groups.finish_query(
            request,
            round.snapshot.wall,
            quality.completeness,
            |group, progress| quality.can_use_own_samples(request, group, progress),
        );
    }

    /// Updates the alerts from a query's `result`. The results at past ticks are applied first, and then the result at
    /// `request.time`.
    fn update_alerts(
        &mut self,
        round: &Round<'_>,
        eval: &EvalContext<'_>,
        request: &EvaluateRule,
        result: RuleResult,
        completeness: Completeness,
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
            // A gap cannot show that an alert has ended, and another node may still be writing its series. An end marker
            // would leave a hole in `ALERTS`, at which a later replay would restart `for`.
            let mut previous = result.previous;
            if completeness == Completeness::Partial {
                let gaps = &result.present.gaps;
                previous.retain(|series| !gaps.iter().any(|gap| gap.affects(&series.labels)));
            }
            self.written.previous = Some(previous);
        }
    }

    /// Returns whether the last result, which had `gaps`, lacked inputs that may return. A gap of a dead node counts only
    /// while it holds an alert, because it can last forever.
    fn lacks_inputs(&self, gaps: &[Gap]) -> bool {
        matches!(self.query_error, Some(QueryError::Incomplete(_)))
            || gaps.iter().any(|gap| gap.cause == GapCause::Unpolled)
            || (!gaps.is_empty() && self.tracker.has_held_alerts())
    }

    fn note_gaps(&mut self, eval: &EvalContext<'_>, result: &RuleResult) {
        let names = BTreeSet::from_iter(result.present.gaps.iter().map(|gap| gap.name.as_str()));
        let is_running = |name: &str| eval.member(name).is_some_and(is_live);
        let silent = names.iter().copied().filter(|name| is_running(name));
        let silent = BTreeSet::from_iter(silent.map(String::from));
        self.query_doubt = self.doubt(result.history_gap, &result.present);
        self.query_error = (!silent.is_empty()).then_some(QueryError::Incomplete(silent));

        if result.inputs.as_ref().is_some_and(|one| !one.is_unknown) {
            self.nodes_without_gaps.clone_from(&result.unanswered);
        }
        self.nodes_without_gaps.retain(|name| {
            result.unanswered.contains(name) && !is_running(name) && !names.contains(name.as_str())
        });
    }

    /// Evaluates the rule over this node's own samples, and returns the series groups in which that evaluation and
    /// `queried` match different series. If both match a series, copies `producer` and `is_untrusted` from the local
    /// element to the one in `queried`, because queries do not report producers.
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

    /// Marks all elements of a query's `observation` as untrusted and as not produced by the host, because queries do
    /// not report who produced a series. The elements then start no actions, and do not get the priority that host
    /// metrics have when there are too many alerts.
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

    /// Returns the series that a recording rule should publish for `result`. If `result` may have been computed from
    /// stale samples, its values are withheld: for up to [`LOOKBACK`] after the last result without stale samples, or
    /// for as long as this node seems to have lost its network.
    fn record(&mut self, eval: &EvalContext<'_>, result: RuleResult) -> Option<Recording> {
        let RuleResult {
            mut present,
            previous,
            missing_in_records: mut missing,
            ..
        } = result;
        // If this node is in the minority of a partition, drop the results whose windows lack samples. The majority
        // records the same series correctly, and a query that later finds both values could not tell which is right.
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
        // `can_wait` decides whether even the first result may be withheld until its gaps close. It may not if the rule
        // is new (`previous` is empty) and all gaps are due to members that are alive. Such a member may never answer,
        // for example if it keeps no history.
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
            // Publish no values. If a cluster-scope rule has only stale inputs, also publish a handover. That removes
            // the rule's series from this node's bus, so that other rules stop using their last values.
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

    /// Returns the time up to which queries have already evaluated the series groups of the query in progress. Only
    /// groups with `by_query` count, and the latest of their times is returned. Returns `None` if there are no such
    /// groups.
    fn evaluated(&self) -> Option<Timestamp> {
        let groups = self
            .groups
            .select(|progress| progress.is_in_query() && progress.by_query());
        groups
            .iter()
            .filter_map(|group| Some(self.groups.get(group)?.evaluated))
            .max()
    }

    /// Replays the rule over the past in `result`, to compute the state that the alerts had when this node took their
    /// series groups over. Covers only the queried groups whose [`Progress::by_query`] equals `by_query`.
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
            .select(|progress| progress.is_in_query() && progress.by_query() == by_query);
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
        checkpoint.resume(&eval, &mut tracker, |series| self.mark_foreign(series));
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

    /// Updates the alerts with the results at those steps of `past` that have not been evaluated yet, and then with
    /// `result.present`. If an alert both fires and ends during this call, it is added to `effects.missed`.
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
