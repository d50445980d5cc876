//! What one evaluation means for one alert.

use super::lookup::Lookup;
use super::trends::Trends;
use super::{Results, Tracked, Verdict};
use crate::definition::compiled::{CompiledRule, Scope};
use crate::evaluation::context::EvalContext;
use crate::evaluation::gap::{self, Gap, GapCause, HOLD_MAX, LOOKBACK};
use crate::evaluation::observation::Element;
use crate::tracking::describe::{self, Cause, HELD_BECAUSE, Occurrence, Transition};
use crate::tracking::lifecycle::Reading;
use peermon_api::{Alert, AlertState};
use peermon_model::names::INSTANCE;
use peermon_model::{LabelSet, Timestamp};
use peermon_promql::Missing;
use std::sync::Arc;
use std::time::Duration;

/// How long a restored alert waits for its missing series to reappear, in addition to the rule's window.
const RESTORE_GRACE: Duration = Duration::from_mins(5);
/// How long a restored alert waits for data after the first poll of its target, in addition to the rule's window.
const RESTORE_GRACE_POLLED: Duration = Duration::from_secs(5);
/// How long a restored alert waits for its member to appear in the cluster table.
const RESTORE_GRACE_MEMBER: Duration = Duration::from_hours(24);
/// How long a restored alert waits for data if there is no operand to tell missing data from a recovery.
const RESTORE_GRACE_WITHOUT_OPERAND: Duration = Duration::from_mins(1);

/// The verdict if an evaluation shows neither a match nor a recovery. With it, `Lifecycle::update` keeps a firing alert
/// firing, but drops a pending alert, so that `for` counts from zero at the next match.
const UNDECIDED: Verdict = Verdict {
    reading: Reading::Undecided,
    value: None,
    cause: None,
};

impl Tracked {
    pub(super) fn reading(&self) -> Option<Reading> {
        self.last.map(|verdict| verdict.reading)
    }

    /// Returns whether the alert's state is certain enough to be written to `ALERTS`.
    pub(super) fn is_known(&self) -> bool {
        !self.is_unpolled && (self.restored.is_none() || self.lifecycle.is_firing())
    }

    pub(super) fn is_observed(&self) -> bool {
        // `reading()` is `None` just after the rule was edited, because `Tracker::handle_rule_change` clears the
        // verdicts. No data is missing in that case, so `None` counts as observed.
        self.restored.is_none()
            && self.held_since.is_none()
            && (self.can_move || self.reading() != Some(Reading::SeriesEnded))
    }

    /// Returns when the alert became active, or `None` if the last evaluation did not confirm that it still is.
    pub(super) fn active_since(&self) -> Option<Timestamp> {
        if self.can_move {
            return self.is_observed().then(|| self.lifecycle.since());
        }
        // If the alert was restored after a restart, it may have ended and begun anew since its start time was saved.
        // So return no time before `resumed`, which is when data first arrived after the restart.
        let since = self
            .lifecycle
            .matches_since()
            .filter(|_| self.reading() == Some(Reading::Matched))?;
        Some(since.max(self.resumed.unwrap_or(since)))
    }

    /// Returns the verdict of one evaluation's `results` on this alert, which `labels` identify. Returns `None` if
    /// missing data prevents a verdict, in which case the caller leaves the alert's state and timers as they are.
    pub(super) fn judge(
        &mut self,
        eval: &EvalContext<'_>,
        labels: &LabelSet,
        results: &Results<'_>,
    ) -> Option<Verdict> {
        if is_about_unreachable_member(eval, labels) {
            return Some(UNDECIDED);
        }

        let gaps = Vec::from_iter(results.gaps.iter().filter(|gap| gap.affects(labels)));
        self.old_gaps
            .retain(|name| gaps.iter().any(|gap| gap.name == *name));
        // If only stale samples are available, treat a match as missing data. A node that this node cannot reach may
        // have newer samples, which show that the target has recovered.
        let is_stale = gaps.iter().any(|gap| gap.has_only_stale_samples);
        match results.when.get(labels) {
            Some(element) if !is_stale => {
                self.is_unpolled = false;
                self.judge_match(eval, labels, element, results, &gaps)
            }
            _ => {
                self.is_unpolled = gaps.iter().any(|gap| gap.cause == GapCause::Unpolled);
                self.judge_no_match(eval, labels, results, gaps)
            }
        }
    }

    /// Returns the verdict if `when` has returned `element`, the alert's series. `gaps` are the gaps that affect the
    /// alert. The verdict is `Matched`, or `None` if the alert has not fired yet and missing data alone could have
    /// caused the match.
    fn judge_match(
        &mut self,
        eval: &EvalContext<'_>,
        labels: &LabelSet,
        element: &Element,
        results: &Results<'_>,
        gaps: &[&Gap],
    ) -> Option<Verdict> {
        let has_fired = self.lifecycle.is_firing() || element.was_firing;
        if !has_fired && can_missing_data_match(eval, gaps) {
            tracing::debug!(
                rule = eval.rule.name(),
                ?labels,
                ?gaps,
                "missing data could explain a result, so it starts no alert"
            );
            return None;
        }
        if !has_fired && self.lifecycle.state().is_none() {
            self.old_gaps = gaps
                .iter()
                .filter(|gap| gap.cause != GapCause::Unpolled && !gap.has_last_values)
                .map(|gap| gap.name.clone())
                .collect();
        }
        self.note_result(eval, labels, element, results);
        Some(Verdict {
            reading: Reading::Matched,
            value: Some(element.value),
            cause: None,
        })
    }

    /// Returns the verdict if `when` has not returned the alert's series, or only from stale samples. `gaps` are the
    /// gaps that affect the alert. Returns `None` if one of them holds the alert open.
    fn judge_no_match(
        &mut self,
        eval: &EvalContext<'_>,
        labels: &LabelSet,
        results: &Results<'_>,
        mut gaps: Vec<&Gap>,
    ) -> Option<Verdict> {
        let rule = eval.rule;
        if eval.is_incomplete {
            return Some(UNDECIDED);
        }
        if may_lack_any_series(eval) && self.lifecycle.is_firing() {
            return Some(UNDECIDED);
        }

        let series = self.operand.as_ref().unwrap_or(labels);
        let operand = results.operand.as_ref().and_then(|all| all.get(series));
        if let Some(element) =
            operand.filter(|element| element.was_firing && self.element.is_none())
        {
            self.note_result(eval, labels, element, results);
        }
        let reading = self.read_absence(rule, labels, operand, results);

        // If a query such as `absent(x)` no longer matches, then `x` exists. Missing data cannot change that answer, so
        // no gap may hold the alert open. But `keep_firing_for` asks whether `x` has stayed, which the last samples of
        // an unpolled target cannot show. Once those have expired, the query matches again or has found newer ones.
        if rule.when().query.is_absence() && results.when.get(labels).is_none() {
            let held_for = self.held_since.map(|since| results.time.since(since));
            let may_have_left = !rule.rule().keep_firing_for.get().is_zero()
                && held_for.unwrap_or_default() <= LOOKBACK + rule.window();
            gaps.retain(|gap| may_have_left && gap.cause == GapCause::Unpolled);
        }
        gaps.retain(|gap| self.is_held_by(gap));
        if gaps.iter().any(|gap| self.may_wait_for(gap, results.time)) {
            if self.held_since.is_none() {
                tracing::debug!(
                    rule = rule.name(),
                    ?labels,
                    state = ?self.lifecycle.state(),
                    matches_stale_samples = results.when.get(labels).is_some(),
                    ?gaps,
                    "holding an alert, because its current data is missing"
                );
            }
            self.hold(
                results.time,
                gap::describe(gaps.iter().map(|gap| gap.name.as_str())),
            );
            return None;
        }
        if self.held_since.is_some() {
            tracing::debug!(rule = rule.name(), ?labels, ?reading, remaining = ?gaps, "no longer holding an alert");
        }
        let cause = if gaps.is_empty() {
            self.end_hold();
            self.cause_of_end(eval, reading, operand)
        } else {
            Some(Cause::MissingNode)
        };
        Some(Verdict {
            reading,
            value: operand.map(|element| element.value),
            cause,
        })
    }

    /// Returns whether `gap` should keep the alert in its current state, because the missing data may be the reason
    /// that `when` no longer returns the alert's series.
    fn is_held_by(&self, gap: &Gap) -> bool {
        // A match from stale samples is disregarded, so it must not count as a recovery either.
        if gap.has_only_stale_samples {
            return true;
        }
        // If the gap already existed when the alert began, the alert matched without that data and does not need it.
        if self.old_gaps.contains(&gap.name) {
            return false;
        }
        if self.lifecycle.is_firing() {
            return true;
        }
        // From here on, the alert is pending. If the data is missing because a node is down, do not hold the alert: as
        // in Prometheus, it is dropped, and `for` counts from zero at the next match.
        if gap.cause == GapCause::Down {
            return false;
        }
        // If the query had the missing node's last samples, they did not match, so the gap is not why the pending alert
        // has lost its result. Hold the alert only if the query lacked those samples.
        !gap.has_last_values
    }

    /// Returns whether `gap` may still hold the alert open. It may until the alert has been held for [`HOLD_MAX`], or
    /// without a time limit if the gap is that of an unpolled target.
    fn may_wait_for(&self, gap: &Gap, now: Timestamp) -> bool {
        gap.cause == GapCause::Unpolled
            || self
                .held_since
                .is_none_or(|since| now.since(since) < HOLD_MAX)
    }

    /// Returns the cause to report if `reading` ends the alert. Returns `None` if the reading is a recovery, or does
    /// not end alerts. `operand` is the alert's series in the operand's result, if it is there.
    fn cause_of_end(
        &self,
        eval: &EvalContext<'_>,
        reading: Reading,
        operand: Option<&Element>,
    ) -> Option<Cause> {
        match reading {
            Reading::Matched | Reading::Undecided => None,
            Reading::Cleared if operand.is_some() => None,
            _ if eval.was_incomplete => Some(Cause::Limit),
            Reading::SeriesEnded => Some(Cause::MissingData),
            Reading::Cleared if self.is_outdated => Some(Cause::RuleChanged),
            Reading::Cleared => None,
        }
    }

    fn hold(&mut self, now: Timestamp, reason: String) {
        self.held_since.get_or_insert(now);
        if let Some(alert) = self
            .alert
            .as_mut()
            .filter(|alert| alert.annotations.get(HELD_BECAUSE) != Some(&reason))
        {
            Arc::make_mut(alert)
                .annotations
                .insert(HELD_BECAUSE.into(), reason);
        }
    }

    fn end_hold(&mut self) {
        if let (Some(_), Some(alert)) = (self.held_since.take(), &mut self.alert) {
            Arc::make_mut(alert).annotations.remove(HELD_BECAUSE);
        }
    }

    /// Stores `element` as the alert's latest result, with its member, producer and operand series. Ends any hold.
    fn note_result(
        &mut self,
        eval: &EvalContext<'_>,
        labels: &LabelSet,
        element: &Element,
        results: &Results<'_>,
    ) {
        let instance = labels.get(INSTANCE).unwrap_or_default();
        self.member = eval.member(instance).map(|node| node.record.id);
        self.producer.clone_from(&element.producer);
        self.can_move = eval.placement.can_move(
            eval.rule,
            instance == eval.snapshot.name,
            element.producer.as_ref(),
        );
        self.is_outdated |= self.is_untrusted != element.is_untrusted;
        self.is_untrusted = element.is_untrusted;
        if self.element.as_ref().is_none_or(|old| {
            old.value.to_bits() != element.value.to_bits() || old.texts != element.texts
        }) {
            self.element = Some(element.clone());
            self.has_new_value = true;
        }
        if element.was_firing {
            self.lifecycle.resume(results.time);
        }
        if self.held_since.is_some() {
            tracing::debug!(
                rule = eval.rule.name(),
                ?labels,
                "no longer holding an alert, because it matches again"
            );
        }
        self.end_hold();

        if let Some(operand) = &results.operand
            && self
                .operand
                .as_ref()
                .is_none_or(|known| operand.get(known).is_none())
        {
            self.operand = operand.related(labels).cloned();
        }
    }

    /// Returns the reading for an alert whose series is absent from the result of `when`: cleared, series ended or
    /// undecided. `labels` identify the alert. `operand` is the alert's series in the operand's result (of `x` in
    /// `x > 5`), if it is there.
    fn read_absence(
        &self,
        rule: &CompiledRule,
        labels: &LabelSet,
        operand: Option<&Element>,
        results: &Results<'_>,
    ) -> Reading {
        // Find out whether the operand is a plain selector. If so, a NaN value means a failed measurement. In a
        // computed operand, NaN can be normal: `errors / requests` is NaN while there are no requests.
        let is_measured = rule
            .when()
            .operand
            .as_ref()
            .is_some_and(|s| s.as_selector().is_some());
        // A measured NaN is no evidence of a recovery, so it does not resolve the alert. A rule from a Prometheus file
        // (which has a `group`) is exempt, because Prometheus would resolve the alert.
        if is_measured
            && rule.rule().group.is_none()
            && operand.is_some_and(|element| element.value.is_nan())
        {
            return Reading::Undecided;
        }

        let is_missing = match results.operand {
            Some(_) => self.operand.is_some() && operand.is_none(),
            None => results.lacks_input && rule.when().query.is_conditional(),
        };
        let has_series = |all: &Lookup<'_>| all.related(labels).is_some();
        match rule.clear() {
            Some(_) if has_series(&results.clear) => Reading::Cleared,
            _ if is_missing => Reading::SeriesEnded,
            None => Reading::Cleared,
            Some(_) if results.clear_operand.as_ref().is_none_or(has_series) => Reading::Undecided,
            Some(_) => Reading::SeriesEnded,
        }
    }

    /// Returns whether this restored alert is still waiting for its data, in which case the caller ignores `verdict`.
    /// An alert waits for a limited time, if it matched before the restart and `verdict` may be due to missing data.
    pub(super) fn awaits_data(&self, eval: &EvalContext<'_>, verdict: &Verdict) -> bool {
        let grace = match (verdict.reading, eval.rule.scope()) {
            (Reading::SeriesEnded, Scope::Members) => RESTORE_GRACE_MEMBER,
            (Reading::SeriesEnded, _) => RESTORE_GRACE + eval.rule.window(),
            (Reading::Cleared, _) if eval.rule.when().query.is_absence() => return false,
            (Reading::Cleared | Reading::Undecided, _) if verdict.value.is_none() => {
                RESTORE_GRACE_WITHOUT_OPERAND
            }
            _ => return false,
        };
        let now = eval.snapshot.wall;
        let grace_polled = RESTORE_GRACE_POLLED + eval.rule.window();
        self.lifecycle.matches_since().is_some()
            && self.restored.is_some_and(|time| now < time + grace)
            && self.polled.is_none_or(|time| now < time + grace_polled)
    }

    /// Returns whether `verdict` would end this restored alert while the rule's window still includes the daemon's downtime.
    pub(super) fn awaits_full_window(&self, eval: &EvalContext<'_>, verdict: &Verdict) -> bool {
        let window = eval.rule.window().min(HOLD_MAX);
        verdict.reading != Reading::Matched
            && self.lifecycle.is_firing()
            && (self.refilling_since).is_some_and(|time| eval.snapshot.wall < time + window)
    }

    /// Updates the alert's state, timers and texts according to `verdict`, from the evaluation for the time `now`.
    /// Returns a transition if the alert has fired, begun to flap or ended.
    pub(super) fn update(
        &mut self,
        eval: &EvalContext<'_>,
        labels: &LabelSet,
        now: Timestamp,
        verdict: Verdict,
        trends: &Trends,
    ) -> Option<Transition> {
        let before = self.alert.as_ref().map(|alert| alert.state);
        let matches_since = self.lifecycle.matches_since();
        if verdict.reading == Reading::Matched && self.lifecycle.state().is_none() {
            self.backdate(eval, labels);
        }
        debug_assert!(
            self.held_since.is_none()
                || verdict.reading != Reading::Cleared
                || verdict.cause.is_some(),
            "a held alert does not recover: {labels:?}"
        );
        self.last = Some(verdict);
        self.lifecycle
            .update(now, verdict.reading, eval.rule.rule());
        self.is_saved &=
            before == self.lifecycle.state() && matches_since == self.lifecycle.matches_since();

        let Some(state) = self.lifecycle.state() else {
            return self.resolve(now, verdict, trends);
        };
        self.describe(eval, labels, now, state, trends);
        self.alert
            .clone()
            .filter(|_| state.is_firing() && before != Some(state))
            .map(Transition::from)
    }

    /// If the alert is about a member that stopped before this node started, makes the rule's `for` count from when the
    /// member stopped. Does nothing if `eval.uptime` is `None`, which turns backdating off.
    fn backdate(&mut self, eval: &EvalContext<'_>, labels: &LabelSet) {
        let node = eval.uptime.and_then(|uptime| {
            let node = eval.member(labels.get(INSTANCE)?)?;
            (!node.state.is_live() && node.in_state > uptime).then_some(node)
        });
        if let Some(node) = node {
            self.lifecycle.begin_at(eval.snapshot.wall - node.in_state);
        }
    }

    /// Removes the alert. If it was firing, returns its transition to resolved. That transition reports the cause in
    /// `verdict` or, for a recovery, the final value and trend.
    fn resolve(&mut self, now: Timestamp, verdict: Verdict, trends: &Trends) -> Option<Transition> {
        self.end_hold();
        let mut alert = self.alert.take().filter(|alert| alert.state.is_firing())?;
        if let Some(cause) = verdict.cause {
            return describe::close(&alert, cause);
        }
        let resolved = Arc::make_mut(&mut alert);
        resolved.state = AlertState::Resolved;
        if let Some(value) = verdict.value {
            resolved.value = Some(value).filter(|value| value.is_finite());
            resolved.evidence.trend = trends.get(self.operand.as_ref(), now, value);
        }
        Some(alert.into())
    }

    /// Rebuilds `self.alert`, the description of the alert that users see, from `state` and the latest query result.
    /// Does nothing if the description is already up to date. `labels` identify the alert.
    fn describe(
        &mut self,
        eval: &EvalContext<'_>,
        labels: &LabelSet,
        now: Timestamp,
        state: AlertState,
        trends: &Trends,
    ) {
        let is_remediating =
            !self.is_untrusted && self.lifecycle.is_remediating(&eval.rule.rule().action);
        let suppressed = is_remediating.then(|| "action in progress".to_string());
        let has_state = self
            .alert
            .as_ref()
            .is_some_and(|alert| alert.state == state && alert.suppressed == suppressed);
        let has_new_rule = self.is_outdated && self.reading() == Some(Reading::Matched);
        if has_state && !has_new_rule && (!self.has_new_value || eval.is_past) {
            return;
        }
        let id = self.alert.as_ref().map(|alert| &alert.id);
        debug_assert!(
            !self.can_move
                || self.is_outdated
                || id.is_none_or(|id| *id == describe::id(eval.rule, labels)),
            "an alert that can move has the same ID on every node: {labels:?}"
        );
        self.is_saved &= has_state && !has_new_rule;
        self.is_outdated &= !has_new_rule;
        self.has_new_value = false;

        if let Some(element) = &self.element {
            let occurrence = Occurrence {
                labels,
                element,
                trend: trends.get(self.operand.as_ref(), now, element.value),
                is_withheld: self.is_untrusted,
            };
            self.alert = Some(Arc::new(Alert {
                since: self.lifecycle.since(),
                producer: self.producer.clone(),
                ..describe::alert(eval, occurrence)
            }));
        }
        if let Some(alert) = self.alert.as_mut().map(Arc::make_mut) {
            alert.state = state;
            alert.suppressed = suppressed;
        }
    }
}

/// Returns whether this node is isolated, and the alert depends on the cluster table's state of a member that this node
/// cannot reach. Such an alert, for example `node-down`, may be caused by a fault in this node's own network.
fn is_about_unreachable_member(eval: &EvalContext<'_>, labels: &LabelSet) -> bool {
    let unreachable = eval.isolated_from;
    if eval.rule.scope() != Scope::Members || unreachable.is_empty() {
        return false;
    }
    if !eval.rule.is_per_instance() {
        return true;
    }
    unreachable.contains(labels.get(INSTANCE).unwrap_or_default())
}

/// Returns whether any series that the rule selects could be missing without a known gap. That is so in safe mode, in
/// which a daemon that has crashed repeatedly runs without history and sources. Rules with the scope `Members` are not
/// affected, because they read only the cluster table.
fn may_lack_any_series(eval: &EvalContext<'_>) -> bool {
    eval.rule.scope() != Scope::Members && eval.snapshot.is_in_safe_mode()
}

/// Returns whether the rule may have matched only because data is missing, as `sum(x) < 10` can.
fn can_missing_data_match(eval: &EvalContext<'_>, gaps: &[&Gap]) -> bool {
    let rule = eval.rule;
    if gaps.iter().any(|gap| gap.can_explain(rule)) {
        return true;
    }
    may_lack_any_series(eval) && rule.when().query.can_follow_from(Missing::Series)
}

#[cfg(test)]
mod tests;
