//! The alerts of one rule, and how the results of its queries change them.

mod admission;
pub(crate) mod lookup;
mod trends;
mod verdict;

use super::describe::{self, Cause, Transition};
use super::lifecycle::{Lifecycle, Reading};
use crate::cluster::clock::ClockStep;
use crate::cluster::snapshot::NodeSnapshot;
use crate::definition::compiled::series_group::GroupFilter;
use crate::definition::compiled::{CompiledRule, Scope};
use crate::evaluation::context::EvalContext;
use crate::evaluation::gap::Gap;
use crate::evaluation::observation::{Element, Observation};
use crate::support::size::alert_size;
use lookup::Lookup;
use peermon_api::{Alert, AlertState};
use peermon_model::memory::Reservation;
use peermon_model::names::{INSTANCE, NO_INSTANCE};
use peermon_model::{LabelSet, NodeId, Point, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use trends::Trends;

/// The estimated size of a saved alert without its labels and texts.
const SAVED_BASE_BYTES: usize = 400;
/// The estimated size of a typical alert's labels and texts.
const TYPICAL_ALERT_BYTES: usize = 800;

/// The alerts of one rule, by the labels of their series.
#[derive(Debug, Default)]
pub struct Tracker {
    alerts: BTreeMap<LabelSet, Tracked>,
    trends: Trends,
    /// The number of alerts that were refused or closed because of a limit.
    dropped: u64,
    /// The memory reserved for the alerts. `None` in a temporary tracker, such as that of a replay.
    memory: Option<Reservation>,
    /// In a replay, the memory limit of the tracker into which the alerts will be merged.
    bytes_max: Option<usize>,
    /// The labels of the alerts removed since the last call of [`Tracker::take_unsaved`], which reports the removals.
    removed: Vec<LabelSet>,
}

/// A firing or flapping alert, with the details that are needed to record its episode.
#[derive(Clone, Copy)]
pub struct Firing<'a> {
    /// The alert's labels, state and texts.
    pub alert: &'a Arc<Alert>,
    /// The member that the alert is about.
    pub member: Option<NodeId>,
    /// How long the alert has been active, if the last evaluation confirmed the alert.
    pub active_for: Option<Duration>,
    /// Whether the last evaluation had the data to judge the alert.
    pub is_observed: bool,
    /// Whether another node can take over the alert's evaluation.
    pub can_move: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Tracked {
    /// The owner of the series, or `None` for the host.
    producer: Option<peermon_model::Principal>,
    /// Whether the alert depends on series from a listener or another node, and so must not start the rule's action.
    #[serde(rename = "is_from_listener")]
    is_untrusted: bool,
    /// The labels of the operand's series that this alert tests. For the rule `x > 5`, that is a series of `x`.
    #[serde(rename = "subject")]
    operand: Option<LabelSet>,
    /// The member that the alert is about.
    #[serde(default)]
    member: Option<NodeId>,
    lifecycle: Lifecycle,
    alert: Option<Arc<Alert>>,
    #[serde(skip)]
    last: Option<Verdict>,
    /// When the alert was restored from saved state, or began a similar wait for data because its source restarted or
    /// this node was renamed. `None` if the alert is not waiting for data.
    #[serde(skip)]
    restored: Option<Timestamp>,
    /// When this firing alert was restored, if the samples of the time before are missing.
    #[serde(skip)]
    refilling_since: Option<Timestamp>,
    /// When the alert's target was first polled after the alert was restored.
    #[serde(skip)]
    polled: Option<Timestamp>,
    /// When the evaluation of this restored alert resumed, because its first data arrived. `None` unless the alert was
    /// firing then.
    #[serde(skip)]
    resumed: Option<Timestamp>,
    /// Whether another node can take over the alert. Such an alert is not saved, because a replay recomputes its state.
    #[serde(skip)]
    can_move: bool,
    /// The labels and value of the alert's series, from the most recent evaluation that returned the series.
    #[serde(skip)]
    element: Option<Element>,
    /// Whether `element` is newer than the value and annotations in `alert`, which must then be rendered again.
    #[serde(skip)]
    has_new_value: bool,
    /// The names of the nodes and targets whose data was already missing when the alert began. The alert matched
    /// without that data, so these gaps do not hold it open.
    #[serde(skip)]
    old_gaps: BTreeSet<String>,
    /// If the alert is held because of a gap or a failed query, when the hold began.
    #[serde(skip)]
    held_since: Option<Timestamp>,
    /// Whether the alert lacks data because no node polls one of its targets.
    #[serde(skip)]
    is_unpolled: bool,
    /// Whether `alert` must be rebuilt at the next match, for example because the rule was edited after it was built.
    #[serde(skip)]
    is_outdated: bool,
    #[serde(skip)]
    is_saved: bool,
}

/// What one evaluation says about one alert.
#[derive(Clone, Copy, Debug)]
struct Verdict {
    reading: Reading,
    value: Option<f64>,
    /// The cause to report if this verdict ends the alert. `None` for a recovery, or if the reading ends no alert.
    cause: Option<Cause>,
}

/// An entry in a node's saved state, which is loaded after a restart. It has the state of one alert, or says that the
/// alert was removed if `tracked` is `None`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedAlert {
    labels: LabelSet,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tracked: Option<Tracked>,
}

impl SavedAlert {
    /// Estimates the size of the saved alert as JSON, in bytes.
    pub fn size(&self) -> usize {
        let alert = self
            .tracked
            .as_ref()
            .and_then(|tracked| tracked.alert.as_deref());
        SAVED_BASE_BYTES + alert.map_or(0, alert_size)
    }
}

/// The query results of one evaluation, indexed by labels so that each alert can find its series.
struct Results<'a> {
    when: Lookup<'a>,
    operand: Option<Lookup<'a>>,
    clear: Lookup<'a>,
    clear_operand: Option<Lookup<'a>>,
    lacks_input: bool,
    time: Timestamp,
    gaps: &'a [Gap],
}

impl Tracker {
    /// Creates a tracker whose alerts are charged to `memory`.
    pub(crate) fn new(memory: Reservation) -> Tracker {
        Tracker {
            memory: Some(memory),
            ..Tracker::default()
        }
    }

    /// Returns an empty tracker for a replay, with the same memory limit as `self`. After the replay,
    /// [`Tracker::merge`] moves the replayed alerts into `self`.
    pub(crate) fn for_replay(&self) -> Tracker {
        Tracker {
            bytes_max: Some(self.bytes_max()),
            ..Tracker::default()
        }
    }

    /// Estimates the memory of the alerts, in bytes.
    pub(crate) fn memory_bytes(&self, rule: &CompiledRule) -> usize {
        self.alerts
            .keys()
            .map(|labels| describe::memory_bytes(rule, labels))
            .sum()
    }

    /// Returns the pending, firing and flapping alerts.
    pub fn alerts(&self) -> impl Iterator<Item = &Arc<Alert>> + Clone {
        self.alerts
            .values()
            .filter_map(|tracked| tracked.alert.as_ref())
    }

    /// Returns the alerts to write to the `ALERTS` series: all except [`Tracker::unknown_alerts`].
    pub(crate) fn recorded_alerts(&self) -> impl Iterator<Item = &Arc<Alert>> + Clone {
        let known = self.alerts.values().filter(|tracked| tracked.is_known());
        known.filter_map(|tracked| tracked.alert.as_ref())
    }

    /// Returns the alerts whose state is unknown: those of unpolled targets, and pending alerts that were restored after
    /// a restart and have had no data since.
    pub(crate) fn unknown_alerts(&self) -> impl Iterator<Item = &Arc<Alert>> {
        let unknown = self.alerts.values().filter(|tracked| !tracked.is_known());
        unknown.filter_map(|tracked| tracked.alert.as_ref())
    }

    /// Returns all alerts, each with the labels of its series.
    pub(crate) fn by_series(&self) -> impl Iterator<Item = (&LabelSet, &Arc<Alert>)> {
        self.alerts
            .iter()
            .filter_map(|(labels, tracked)| Some((labels, tracked.alert.as_ref()?)))
    }

    /// Returns the latest query result of each alert, except for alerts whose last verdict was not a match.
    pub(crate) fn last_results(&self) -> impl Iterator<Item = &Element> {
        let current = self
            .alerts
            .values()
            .filter(|tracked| matches!(tracked.reading(), None | Some(Reading::Matched)));
        current.filter_map(|tracked| tracked.element.as_ref())
    }

    /// Returns the firing and flapping alerts. `now` is the wall-clock time up to which [`Firing::active_for`] is
    /// measured.
    pub fn firing(&self, now: Timestamp) -> impl Iterator<Item = Firing<'_>> {
        self.alerts.values().filter_map(move |tracked| {
            Some(Firing {
                alert: tracked
                    .alert
                    .as_ref()
                    .filter(|alert| alert.state.is_firing())?,
                member: tracked.member,
                active_for: tracked.active_since().map(|since| now.since(since)),
                can_move: tracked.can_move,
                is_observed: tracked.is_observed(),
            })
        })
    }

    /// Returns the alerts that the last evaluation had enough data to judge.
    pub fn observed_alerts(&self) -> impl Iterator<Item = &Arc<Alert>> {
        let observed = self.alerts.values().filter(|tracked| tracked.is_observed());
        observed.filter_map(|tracked| tracked.alert.as_ref())
    }

    /// Returns the alerts that may start the rule's action (a command or a drain): those that depend on no untrusted
    /// series.
    pub fn actionable_alerts(&self) -> impl Iterator<Item = &Arc<Alert>> {
        self.alerts
            .values()
            .filter(|tracked| !tracked.is_untrusted)
            .filter_map(|tracked| tracked.alert.as_ref())
    }

    /// Returns whether any alert is pending, firing or flapping.
    pub fn is_active(&self) -> bool {
        self.alerts().next().is_some()
    }

    /// Returns whether any alert is held, which means that a gap or a failed query keeps its state from being updated.
    pub(crate) fn has_held_alerts(&self) -> bool {
        self.alerts
            .values()
            .any(|tracked| tracked.held_since.is_some())
    }

    /// Forgets the held, movable alerts in `groups`, so that a replay can replace their state.
    pub(crate) fn forget_held(&mut self, rule: &CompiledRule, groups: &GroupFilter) {
        self.alerts.retain(|labels, tracked| {
            let is_replaced =
                tracked.can_move && tracked.held_since.is_some() && groups.includes(rule, labels);
            if is_replaced {
                tracing::debug!(
                    rule = rule.name(),
                    ?labels,
                    "no longer holding an alert, because a replay replaces it"
                );
            }
            !is_replaced
        });
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Returns whether the trends need a new point, so that the operand must be evaluated even if there is no alert.
    pub(crate) fn is_trend_due(&self, now: Timestamp) -> bool {
        self.trends.is_due(now)
    }

    /// Starts, updates and ends alerts according to `observation`, the results of one evaluation of the rule. Returns
    /// the alerts that fired, began to flap or were resolved.
    pub fn apply(&mut self, eval: &EvalContext<'_>, observation: &Observation) -> Vec<Transition> {
        let has_all = matches!(eval.group_filter, GroupFilter::Except(_))
            || eval.rule.scope() == Scope::Cluster;
        if let Some(operand) = observation.when.operand.as_ref().filter(|_| has_all) {
            let covered = operand
                .iter()
                .filter(|one| eval.group_filter.includes(eval.rule, &one.labels));
            let values =
                covered.map(|one| (describe::series_identity(eval, &one.labels), one.value));
            self.trends.record(observation.time, values);
        }

        // Most evaluations concern no alert, and need no index of the operand's series.
        let mut operand = observation.when.operand.iter().flatten();
        let is_quiet = self.alerts.is_empty()
            && observation.when.matches.is_empty()
            && !operand.any(|element| element.was_firing);
        let changes = match is_quiet {
            true => Vec::new(),
            false => self.apply_to_alerts(eval, observation),
        };
        let bytes = self.memory_bytes(eval.rule);
        if let Some(memory) = &mut self.memory {
            memory.set(bytes);
        }
        changes
    }

    fn apply_to_alerts(
        &mut self,
        eval: &EvalContext<'_>,
        observation: &Observation,
    ) -> Vec<Transition> {
        let results = Results::new(eval, observation);
        let now = observation.time;
        let mut changes = Vec::new();
        self.admit(eval, &results, &mut changes);
        let postponed = BTreeSet::from_iter(
            observation
                .postponed
                .iter()
                .map(|element| describe::series_identity(eval, &element.labels)),
        );
        self.update_all(eval, now, &mut changes, |labels, tracked| {
            if !postponed.is_empty() && postponed.contains(&describe::series_of(labels)) {
                return None;
            }
            let mut verdict = tracked.judge(eval, labels, &results)?;
            if tracked.awaits_data(eval, &verdict) || tracked.awaits_full_window(eval, &verdict) {
                return None;
            }
            if let Some(time) = tracked.restored.take() {
                // This restored alert has waited for data since `time`. If it no longer matches, date the recovery at
                // `time`, so that the wait counts towards `keep_firing_for`.
                if matches!(verdict.reading, Reading::Cleared | Reading::SeriesEnded) {
                    tracked.lifecycle.recover_at(time);
                }
                tracked.resumed = tracked.lifecycle.is_firing().then_some(now);
            }
            // If the alert's previous verdict had a cause, such as `Limit`, keep that cause. It explains why the series
            // is gone, which `MissingData` does not.
            if let (Some(Cause::MissingData), Some(last)) = (verdict.cause, tracked.last) {
                verdict.cause = last.cause.or(verdict.cause);
            }
            Some(verdict)
        });
        changes
    }

    /// Starts a replay with the alerts whose series are the matches of `observation`. `states` has the state of each at
    /// that time, and its reading.
    pub(crate) fn resume(
        &mut self,
        eval: &EvalContext<'_>,
        observation: &Observation,
        states: &BTreeMap<LabelSet, (Lifecycle, Reading)>,
    ) {
        let results = Results::new(eval, observation);
        let mut changes = Vec::new();
        self.admit(eval, &results, &mut changes);
        self.update_all(eval, observation.time, &mut changes, |labels, tracked| {
            let (lifecycle, reading) = states.get(labels)?;
            let verdict = tracked.judge(eval, labels, &results)?;
            tracked.lifecycle = lifecycle.clone();
            Some(Verdict {
                reading: *reading,
                ..verdict
            })
        });
    }

    /// Repeats each alert's last verdict at the current wall-clock time, so that `for` and `keep_firing_for` can expire
    /// between evaluations. Skips held alerts. Returns the alerts that fired, began to flap or were resolved.
    pub(crate) fn advance(&mut self, eval: &EvalContext<'_>) -> Vec<Transition> {
        let mut changes = Vec::new();
        self.update_all(eval, eval.snapshot.wall, &mut changes, |_, tracked| {
            tracked.last.filter(|_| tracked.held_since.is_none())
        });
        changes
    }

    fn update_all(
        &mut self,
        eval: &EvalContext<'_>,
        now: Timestamp,
        changes: &mut Vec<Transition>,
        judge: impl Fn(&LabelSet, &mut Tracked) -> Option<Verdict>,
    ) {
        self.alerts.retain(|labels, tracked| {
            if eval.group_filter.includes(eval.rule, labels)
                && let Some(verdict) = judge(labels, tracked)
            {
                changes.extend(tracked.update(eval, labels, now, verdict, &self.trends));
            }
            let is_idle = tracked.lifecycle.is_idle();
            self.removed
                .extend((is_idle && !tracked.can_move).then(|| labels.clone()));
            !is_idle
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.alerts.is_empty()
    }

    /// Lists the labels of each alert, and whether another node can take the alert over.
    pub(crate) fn labels(&self) -> impl Iterator<Item = (&LabelSet, bool)> {
        self.alerts
            .iter()
            .map(|(labels, tracked)| (labels, tracked.can_move))
    }

    /// Keeps only the alerts whose labels `keep` accepts. Use this only on the tracker of a replay, because the other
    /// alerts are dropped without a transition or a saved removal.
    pub(crate) fn retain(&mut self, keep: impl Fn(&LabelSet) -> bool) {
        self.alerts.retain(|labels, _| keep(labels));
    }

    /// Forgets the alerts in the series groups `groups` without ending them, so that the next node to evaluate those
    /// groups can continue them.
    pub(crate) fn release(&mut self, rule: &CompiledRule, groups: &GroupFilter) {
        let released = self
            .alerts
            .extract_if(.., |labels, _| groups.includes(rule, labels));
        self.removed.extend(
            released
                .filter(|(_, tracked)| !tracked.can_move)
                .map(|(labels, _)| labels),
        );
    }

    /// Holds the alerts of the series groups whose query has failed. A held alert is unobserved, so other nodes may end
    /// it.
    pub(crate) fn handle_failure(&mut self, eval: &EvalContext<'_>) {
        for (labels, tracked) in self
            .alerts
            .iter_mut()
            .filter(|(labels, _)| eval.group_filter.includes(eval.rule, labels))
            .filter(|(_, tracked)| tracked.held_since.is_none())
        {
            tracing::debug!(
                rule = eval.rule.name(),
                ?labels,
                "holding an alert, because its query has failed"
            );
            tracked.held_since = Some(eval.snapshot.wall);
        }
    }

    /// Moves the alerts of `replayed` into this tracker. If both trackers have an alert, the replayed one wins only if
    /// the existing one is not firing, and the replayed one is firing or became pending first. Returns a transition for
    /// each firing alert that was moved.
    pub(crate) fn merge(&mut self, replayed: Tracker) -> Vec<Transition> {
        let mut fired = Vec::new();
        for (labels, new) in replayed
            .alerts
            .into_iter()
            .filter(|(_, new)| new.alert.is_some())
        {
            let own = self.alerts.entry(labels).or_default();
            let is_ahead = new.lifecycle.is_firing()
                || own.alert.is_none()
                || new.lifecycle.since() < own.lifecycle.since();
            if is_ahead && !own.lifecycle.is_firing() {
                let firing = new.alert.clone().filter(|alert| alert.state.is_firing());
                fired.extend(firing.map(Transition::from));
                *own = Tracked { last: None, ..new };
            }
        }
        fired
    }

    /// Returns the alerts for which the caller should now run the command of the rule's action, each with the number of
    /// the attempt, counted from 1. Records those attempts as started. Skips alerts for which `is_allowed` returns
    /// false, such as silenced ones.
    pub fn start_attempts(
        &mut self,
        rule: &CompiledRule,
        now: Timestamp,
        is_allowed: &dyn Fn(&Alert) -> bool,
    ) -> Vec<(Arc<Alert>, u32)> {
        let action = &rule.rule().action;
        let start = |tracked: &mut Tracked| {
            let may_act = !tracked.is_untrusted && tracked.restored.is_none();
            let alert = tracked
                .alert
                .clone()
                .filter(|alert| may_act && is_allowed(alert))?;
            let attempt = tracked.lifecycle.start_attempt(now, action)?;
            tracked.is_saved = false;
            Some((alert, attempt))
        };
        match action.run {
            Some(_) => self.alerts.values_mut().filter_map(start).collect(),
            None => Vec::new(),
        }
    }

    /// Handles a point of `source.up` for a target that no other node can take over.
    ///
    /// An end marker (`is_moved`) means that the target's source is restarting. The target's alerts are then marked as
    /// restored, so that `Tracked::awaits_data` keeps them open. The first sample after the restart sets `polled`,
    /// which makes that wait end soon.
    pub(crate) fn handle_poll(&mut self, up: &Point) {
        for (labels, tracked) in &mut self.alerts {
            if labels.get(INSTANCE).unwrap_or(NO_INSTANCE) != up.series.key.target
                || tracked.producer != up.series.producer
            {
                continue;
            }
            tracked.polled = (!up.is_moved()).then_some(up.time);
            if up.is_moved() {
                tracked.restored = Some(up.time);
            }
        }
    }

    /// Handles an edit of the rule: forgets each alert's last verdict, and marks its labels and texts to be rebuilt at
    /// the next match. `has_new_query` means that the rule's `when` has changed. If so, also forgets the operand's
    /// series and trends, which came from the old query.
    pub(crate) fn handle_rule_change(&mut self, has_new_query: bool) {
        for tracked in self.alerts.values_mut() {
            tracked.is_outdated = true;
            tracked.last = None;
            if has_new_query {
                tracked.operand = None;
            }
        }
        if has_new_query {
            self.trends = Trends::default();
        }
    }

    /// Shifts the alerts' timestamps by a jump of the wall clock, so that the jump does not count as elapsed time.
    pub(crate) fn handle_clock_step(&mut self, step: ClockStep) {
        for tracked in self.alerts.values_mut() {
            tracked.lifecycle.handle_clock_step(step);
            tracked.is_saved = false;

            let times = tracked
                .restored
                .iter_mut()
                .chain(&mut tracked.resumed)
                .chain(&mut tracked.polled);
            for time in times.chain(&mut tracked.held_since) {
                step.apply(time);
            }
        }
    }

    /// Handles the renaming of this node from `old` to `snapshot.name`. Closes the alerts about the instance `old`, and
    /// returns those transitions. If the rule also selects the new name, each alert continues under the new name, with
    /// its timers and its count of action attempts.
    pub(crate) fn rename(
        &mut self,
        snapshot: &NodeSnapshot<'_>,
        rule: &CompiledRule,
        old: &str,
    ) -> Vec<Transition> {
        let relabel = |labels: &LabelSet| -> LabelSet {
            let pairs = labels.iter().map(|(name, value)| match name {
                INSTANCE => (name, snapshot.name),
                _ => (name, value),
            });
            pairs.collect()
        };
        let is_old = |labels: &LabelSet, _: &mut Tracked| labels.get(INSTANCE) == Some(old);
        let renamed: Vec<_> = self.alerts.extract_if(.., is_old).collect();

        let is_selected = rule
            .selectors()
            .any(|one| one.matches_label(INSTANCE, snapshot.name));

        let mut closed = Vec::new();
        for (labels, mut tracked) in renamed {
            self.removed.push(labels.clone());
            let labels = relabel(&labels);
            if let Some(alert) = &mut tracked.alert {
                closed.extend(describe::close(alert, Cause::NodeRenamed));
                let alert = Arc::make_mut(alert);
                alert.id = describe::id(rule, &labels);
                alert.node = snapshot.name.into();
                for name in [INSTANCE, "node"] {
                    if let Some(value) = alert.labels.get_mut(name).filter(|value| *value == old) {
                        *value = snapshot.name.into();
                    }
                }
            }
            tracked.operand = tracked.operand.as_ref().map(relabel);
            tracked.restored = Some(snapshot.wall);
            tracked.polled = None;
            tracked.last = None;
            tracked.is_outdated = true;
            tracked.is_saved = false;
            if is_selected {
                self.alerts.insert(labels, tracked);
            }
        }
        closed
    }

    /// Ends and returns the alerts about departed members. `cause` gets a member's ID and name, and returns why the
    /// member has departed, or `None` to keep its alerts.
    pub(crate) fn close_departed(
        &mut self,
        cause: &dyn Fn(NodeId, &str) -> Option<Cause>,
    ) -> Vec<Transition> {
        let mut closed = Vec::new();
        self.alerts.retain(|labels, tracked| {
            let (Some(alert), Some(member)) = (&tracked.alert, tracked.member) else {
                return true;
            };
            let cause = cause(member, &alert.node);
            closed.extend(cause.and_then(|cause| describe::close(alert, cause)));
            self.removed.extend(cause.map(|_| labels.clone()));
            cause.is_none()
        });
        closed
    }

    /// Returns the entries to write to this node's saved state, and marks their alerts as saved. If `is_complete`, the
    /// caller is rewriting the whole state and gets all alerts. Otherwise it gets the changes and removals since the
    /// last call. Movable alerts are never saved.
    pub fn take_unsaved(&mut self, is_complete: bool) -> Vec<SavedAlert> {
        let removed = self.removed.drain(..).filter(|_| !is_complete);
        let mut saved = Vec::from_iter(removed.map(|labels| SavedAlert {
            labels,
            tracked: None,
        }));
        for (labels, tracked) in &mut self.alerts {
            if !tracked.can_move && (!std::mem::replace(&mut tracked.is_saved, true) || is_complete)
            {
                saved.push(SavedAlert {
                    labels: labels.clone(),
                    tracked: Some(tracked.clone()),
                });
            }
        }
        saved
    }

    /// Returns about how many bytes all alerts take when they are saved.
    pub fn saved_size(&self) -> usize {
        SAVED_BASE_BYTES * self.alerts.len() + TYPICAL_ALERT_BYTES * self.alerts().count()
    }

    /// Rebuilds the alerts after a restart from `saved`, the entries from [`Tracker::take_unsaved`], oldest first.
    /// Unless `keeps_pending` is set, pending alerts are dropped, so their `for` counts from zero at the next match.
    /// If the daemon `has_lost_samples` while it was down, a firing alert ends only once the rule's window has filled again.
    pub fn restore(
        &mut self,
        now: Timestamp,
        saved: Vec<SavedAlert>,
        keeps_pending: bool,
        has_lost_samples: bool,
    ) {
        let is_kept = |tracked: &Tracked| {
            keeps_pending || tracked.lifecycle.state() != Some(AlertState::Pending)
        };
        for SavedAlert { labels, tracked } in saved {
            let Some(tracked) = tracked.filter(is_kept) else {
                self.alerts.remove(&labels);
                continue;
            };
            let tracked = Tracked {
                restored: Some(now),
                refilling_since: (has_lost_samples && tracked.lifecycle.is_firing()).then_some(now),
                last: None,
                ..tracked
            };
            self.alerts.insert(labels, tracked);
        }
    }
}

impl<'a> Results<'a> {
    fn new(eval: &EvalContext<'_>, observation: &'a Observation) -> Results<'a> {
        let covered = |elements: &'a [Element]| {
            elements
                .iter()
                .filter(|element| eval.group_filter.includes(eval.rule, &element.labels))
        };
        let lookup = |elements: &'a [Element]| {
            Lookup::new(covered(elements), |element| {
                describe::series_identity(eval, &element.labels)
            })
        };
        Results {
            when: Lookup::new(covered(&observation.when.matches), |element| {
                describe::identity(eval, element)
            }),
            operand: observation.when.operand.as_deref().map(lookup),
            clear: lookup(&observation.clear.matches),
            clear_operand: observation.clear.operand.as_deref().map(lookup),
            lacks_input: observation.lacks_input,
            time: observation.time,
            gaps: &observation.gaps,
        }
    }
}
