//! The alerts of one rule, and how the results of its queries change them.

mod lookup;
mod trends;

use crate::clock::ClockStep;
use crate::describe::{self, Cause, Occurrence};
use crate::episode::alert_size;
use crate::fairness::{Claim, interleave};
use crate::moment::Moment;
use crate::observation::{Element, Observation};
use crate::rule::{CompiledRule, Scope};
use crate::setting::{Doubt, Setting};
use crate::shared::Coverage;
use crate::state::{Lifecycle, Reading};
use lookup::Lookup;
use peermon_api::{Alert, AlertState};
use peermon_model::names::{INSTANCE, NAME_LABEL, NO_INSTANCE};
use peermon_model::{LabelSet, NodeId, Timestamp, Unit};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use trends::Trends;

/// The alerts of a rule that are remembered, unless they are all the host's.
const ALERTS_MAX: usize = 10_240;
/// The least time that a restored alert waits for its data to return.
const RESTORE_GRACE: Duration = Duration::from_mins(5);
/// How long it waits after the first poll of its target, besides the rule's window.
const RESTORE_GRACE_POLLED: Duration = Duration::from_secs(5);
/// How long it waits for its node to appear in the table.
const RESTORE_GRACE_MEMBER: Duration = Duration::from_hours(24);
/// How long it waits if missing data looks the same as a recovery.
const RESTORE_GRACE_WITHOUT_SUBJECT: Duration = Duration::from_mins(1);
/// How long after that a gap in the data does not make a pending alert start again.
const REJOIN_GRACE: Duration = Duration::from_secs(30);
/// How long an alert waits for a node whose series are missing from the result.
const MISSING_NODE_GRACE: Duration = Duration::from_mins(15);

/// The size of a saved alert without its texts, and that of typical texts.
const SAVED_BASE_BYTES: usize = 400;
const TYPICAL_ALERT_BYTES: usize = 800;

/// The alerts of one rule, by the labels of their series.
#[derive(Debug, Default)]
pub(crate) struct Tracker {
    alerts: BTreeMap<LabelSet, Tracked>,
    trends: Trends,
    /// The alerts that were refused or closed because of [`ALERTS_MAX`].
    dropped: u64,
    /// The alerts that have been removed since the last save.
    removed: Vec<LabelSet>,
}

/// An alert that fires.
#[derive(Clone, Copy)]
pub(crate) struct Firing<'a> {
    pub(crate) alert: &'a Arc<Alert>,
    /// The member that it is about.
    pub(crate) member: Option<NodeId>,
    /// For how long the condition has held, if it did at the last evaluation.
    pub(crate) holds_for: Option<Duration>,
    /// Whether the last evaluation had its data.
    pub(crate) is_observed: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Tracked {
    /// The owner of the series, or `None` for the host.
    producer: Option<peermon_model::Principal>,
    /// Whether the rule's action may not be taken, because a listener caused the alert.
    is_from_listener: bool,
    /// The labels of the alert's series in the rule's subject.
    subject: Option<LabelSet>,
    /// The member that the alert is about.
    #[serde(default)]
    member: Option<NodeId>,
    lifecycle: Lifecycle,
    alert: Option<Arc<Alert>>,
    #[serde(skip)]
    last: Option<Verdict>,
    /// When the alert was restored, if no data has arrived since.
    #[serde(skip)]
    restored: Option<Timestamp>,
    /// When its target was first polled after that.
    #[serde(skip)]
    polled: Option<Timestamp>,
    /// When its data first returned after that, and whether the alert was firing then.
    #[serde(skip)]
    resumed: Option<(Timestamp, bool)>,
    /// Since when a missing node has kept the alert from being resolved.
    #[serde(skip)]
    doubted_since: Option<Timestamp>,
    /// Whether `alert` describes an earlier version of the rule.
    #[serde(skip)]
    is_outdated: bool,
    #[serde(skip)]
    is_saved: bool,
}

/// What one evaluation says about one alert.
#[derive(Clone, Copy, Debug)]
struct Verdict {
    reading: Reading,
    value: Option<(f64, Unit)>,
    /// Why the alert would end without a recovery.
    cause: Option<Cause>,
}

/// The state of one alert across a restart, or its removal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SavedAlert {
    labels: LabelSet,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tracked: Option<Tracked>,
}

impl SavedAlert {
    /// Returns about how many bytes it takes as JSON.
    pub(crate) fn size(&self) -> usize {
        let alert = self
            .tracked
            .as_ref()
            .and_then(|tracked| tracked.alert.as_deref());
        SAVED_BASE_BYTES + alert.map_or(0, alert_size)
    }
}

/// The results of one evaluation.
struct Results<'a> {
    when: Lookup<'a>,
    subject: Option<Lookup<'a>>,
    clear: Lookup<'a>,
    clear_subject: Option<Lookup<'a>>,
    lacks_input: bool,
}

impl Tracker {
    /// Returns the pending, firing and flapping alerts.
    pub(crate) fn alerts(&self) -> impl Iterator<Item = &Arc<Alert>> {
        (self.alerts.values()).filter_map(|tracked| tracked.alert.as_ref())
    }

    /// Returns the firing and flapping alerts.
    pub(crate) fn firing(&self, now: Timestamp) -> impl Iterator<Item = Firing<'_>> {
        self.alerts.values().filter_map(move |tracked| {
            let is_bad = tracked.reading() == Some(Reading::Bad);
            // What was restored may be from an earlier episode, whose end was not saved.
            let resumed = tracked
                .resumed
                .and_then(|(time, was_firing)| was_firing.then_some(time));
            let since = tracked.lifecycle.holds_since().filter(|_| is_bad);
            let since = since.map(|since| since.max(resumed.unwrap_or(since)));
            Some(Firing {
                alert: tracked
                    .alert
                    .as_ref()
                    .filter(|alert| alert.state.is_firing())?,
                member: tracked.member,
                holds_for: since.map(|since| now.since(since)),
                is_observed: tracked.is_observed(),
            })
        })
    }

    /// Returns the alerts whose data the last evaluation had.
    pub(crate) fn observed_alerts(&self) -> impl Iterator<Item = &Arc<Alert>> {
        let observed = self.alerts.values().filter(|tracked| tracked.is_observed());
        observed.filter_map(|tracked| tracked.alert.as_ref())
    }

    /// Returns the alerts for which the rule's action may be taken.
    pub(crate) fn actionable_alerts(&self) -> impl Iterator<Item = &Arc<Alert>> {
        (self.alerts.values())
            .filter(|tracked| !tracked.is_from_listener)
            .filter_map(|tracked| tracked.alert.as_ref())
    }

    pub(crate) fn is_active(&self) -> bool {
        self.alerts().next().is_some()
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Returns whether the next observation should have the subject, even if there is no alert.
    pub(crate) fn is_trend_due(&self, now: Timestamp) -> bool {
        self.trends.is_due(now)
    }

    /// Applies an evaluation, and returns the alerts that fired, began to flap or were resolved.
    /// Without `may_add`, it only follows the existing alerts to their end.
    pub(crate) fn apply(
        &mut self,
        setting: &Setting<'_>,
        observation: &Observation,
        may_add: bool,
    ) -> Vec<Arc<Alert>> {
        let results = Results::new(setting, observation);
        let now = setting.moment.wall;
        if let (Some(subject), Coverage::Except(_)) = (&results.subject, setting.coverage) {
            self.trends.record(now, subject);
        }

        let mut changes = Vec::new();
        if may_add {
            self.admit(&results.when, &mut changes);
        }
        self.alerts.retain(|labels, tracked| {
            if !setting.coverage.includes(labels) {
                return true;
            }
            let mut verdict = tracked.judge(setting, labels, &results);
            if tracked.awaits_data(setting, &verdict) {
                return true;
            }
            if tracked.restored.take().is_some() {
                tracked.resumed = Some((now, tracked.lifecycle.is_firing()));
            }
            // The first reason for the loss of the data remains the reason.
            if let (Some(Cause::MissingData), Some(last)) = (verdict.cause, tracked.last) {
                verdict.cause = last.cause.or(verdict.cause);
            }
            changes.extend(tracked.update(setting, labels, verdict, &self.trends));
            self.removed
                .extend(tracked.lifecycle.is_idle().then(|| labels.clone()));
            !tracked.lifecycle.is_idle()
        });
        changes
    }

    /// Lets time pass between evaluations, and returns the same as [`Tracker::apply`].
    pub(crate) fn advance(&mut self, setting: &Setting<'_>) -> Vec<Arc<Alert>> {
        let mut changes = Vec::new();
        self.alerts.retain(|labels, tracked| {
            if let Some(verdict) = tracked.last {
                changes.extend(tracked.update(setting, labels, verdict, &self.trends));
            }
            self.removed
                .extend(tracked.lifecycle.is_idle().then(|| labels.clone()));
            !tracked.lifecycle.is_idle()
        });
        changes
    }

    /// Starts to track new results. At the limit, producers get equal shares, in which the alerts
    /// that still have a result come first.
    fn admit(&mut self, when: &Lookup<'_>, changes: &mut Vec<Arc<Alert>>) {
        let new = when
            .iter()
            .filter(|(labels, _)| !self.alerts.contains_key(labels));
        let new: Vec<_> = new.collect();
        let mut refused = std::collections::BTreeSet::new();
        if !new.is_empty() && self.alerts.len() + new.len() > ALERTS_MAX {
            let old = self.alerts.iter().map(|(labels, tracked)| {
                let rank = match when.get(labels) {
                    Some(_) => 0,
                    None if tracked.lifecycle.is_firing() => 2,
                    None => 3,
                };
                (rank, labels, tracked.producer.as_ref())
            });
            let added = new
                .iter()
                .map(|(labels, e)| (1, *labels, e.producer.as_ref()));
            let mut candidates: Vec<_> = old.chain(added).collect();
            candidates.sort_by_key(|(rank, ..)| *rank);
            let candidates = interleave(candidates, |(_, _, producer)| Claim {
                producer: *producer,
                weight: 1,
            });
            let excess = candidates.into_iter().skip(ALERTS_MAX);
            refused.extend(excess.filter_map(|(_, labels, p)| p.map(|_| labels.clone())));
        }

        self.dropped += refused.len() as u64;
        for labels in &refused {
            let Some(Tracked { alert, .. }) = self.alerts.remove(labels) else {
                continue;
            };
            self.removed.push(labels.clone());
            changes.extend(alert.and_then(|alert| describe::close(&alert, Cause::Limit)));
        }
        for (labels, _) in new.into_iter().filter(|(l, _)| !refused.contains(*l)) {
            self.alerts.insert(labels.clone(), Tracked::default());
        }
    }

    /// Returns the alerts whose command should run now, with the number of the attempt.
    pub(crate) fn start_attempts(
        &mut self,
        rule: &CompiledRule,
        now: Timestamp,
        is_allowed: &dyn Fn(&Alert) -> bool,
    ) -> Vec<(Arc<Alert>, u32)> {
        let action = &rule.rule().action;
        let start = |tracked: &mut Tracked| {
            let may_act = !tracked.is_from_listener && tracked.restored.is_none();
            let alert = (tracked.alert.clone()).filter(|alert| may_act && is_allowed(alert))?;
            let attempt = tracked.lifecycle.start_attempt(now, action)?;
            tracked.is_saved = false;
            Some((alert, attempt))
        };
        match action.run {
            Some(_) => self.alerts.values_mut().filter_map(start).collect(),
            None => Vec::new(),
        }
    }

    /// Takes the first poll of an instance, after which its restored alerts have little to wait for.
    pub(crate) fn handle_first_poll(&mut self, instance: &str, now: Timestamp) {
        for (labels, tracked) in &mut self.alerts {
            if tracked.restored.is_some() && labels.get(INSTANCE).unwrap_or(NO_INSTANCE) == instance
            {
                tracked.polled = Some(now);
            }
        }
    }

    /// Prepares the alerts for a new version of their rule.
    pub(crate) fn handle_rule_change(&mut self, has_new_query: bool) {
        for tracked in self.alerts.values_mut() {
            tracked.is_outdated = true;
            tracked.last = None;
            if has_new_query {
                tracked.subject = None;
            }
        }
        if has_new_query {
            self.trends = Trends::default();
        }
    }

    /// Keeps the timers running across a jump of the wall clock.
    pub(crate) fn handle_clock_step(&mut self, step: ClockStep) {
        for tracked in self.alerts.values_mut() {
            tracked.lifecycle.handle_clock_step(step);
            tracked.is_saved = false;
            let resumed = tracked.resumed.iter_mut().map(|(time, _)| time);
            let times = tracked
                .restored
                .iter_mut()
                .chain(resumed)
                .chain(&mut tracked.polled);
            for time in times.chain(&mut tracked.doubted_since) {
                step.apply(time);
            }
        }
    }

    /// Continues the alerts about the instance `old` under this node's present name, with their
    /// timers and attempts, if the rule selects that name. Returns the ends of the alerts under the
    /// old name.
    pub(crate) fn rename(
        &mut self,
        moment: &Moment<'_>,
        rule: &CompiledRule,
        old: &str,
    ) -> Vec<Arc<Alert>> {
        let relabel = |labels: &LabelSet| -> LabelSet {
            let pairs = labels.iter().map(|(name, value)| match name {
                INSTANCE => (name, moment.name),
                _ => (name, value),
            });
            pairs.collect()
        };
        let is_old = |labels: &LabelSet, _: &mut Tracked| labels.get(INSTANCE) == Some(old);
        let renamed: Vec<_> = self.alerts.extract_if(.., is_old).collect();

        let is_selected = (rule.selectors()).any(|one| one.matches_label(INSTANCE, moment.name));

        let mut closed = Vec::new();
        for (labels, mut tracked) in renamed {
            self.removed.push(labels.clone());
            let labels = relabel(&labels);
            if let Some(alert) = &mut tracked.alert {
                closed.extend(describe::close(alert, Cause::NodeRenamed));
                let alert = Arc::make_mut(alert);
                alert.id = describe::id(rule, &labels);
                alert.node = moment.name.into();
                for name in [INSTANCE, "node"] {
                    alert.labels.insert(name.into(), moment.name.into());
                }
            }
            tracked.subject = tracked.subject.as_ref().map(relabel);
            tracked.restored = Some(moment.wall);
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

    /// Ends the alerts about members for whose ID and name `cause` gives a cause, and returns them.
    pub(crate) fn close_departed(
        &mut self,
        cause: &dyn Fn(NodeId, &str) -> Option<Cause>,
    ) -> Vec<Arc<Alert>> {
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

    /// Returns what has changed since the last call, or else all alerts.
    pub(crate) fn take_unsaved(&mut self, is_complete: bool) -> Vec<SavedAlert> {
        let removed = self.removed.drain(..).filter(|_| !is_complete);
        let mut saved = Vec::from_iter(removed.map(|labels| SavedAlert {
            labels,
            tracked: None,
        }));
        for (labels, tracked) in &mut self.alerts {
            if !std::mem::replace(&mut tracked.is_saved, true) || is_complete {
                saved.push(SavedAlert {
                    labels: labels.clone(),
                    tracked: Some(tracked.clone()),
                });
            }
        }
        saved
    }

    /// Returns about how many bytes all alerts take when they are saved.
    pub(crate) fn saved_size(&self) -> usize {
        SAVED_BASE_BYTES * self.alerts.len() + TYPICAL_ALERT_BYTES * self.alerts().count()
    }

    /// Takes all changes that were saved, oldest first. Unless `keeps_pending` is set, pending alerts
    /// start again.
    pub(crate) fn restore(&mut self, now: Timestamp, saved: Vec<SavedAlert>, keeps_pending: bool) {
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
                last: None,
                ..tracked
            };
            self.alerts.insert(labels, tracked);
        }
    }
}

impl<'a> Results<'a> {
    fn new(setting: &Setting<'_>, observation: &'a Observation) -> Results<'a> {
        let keeps_names = setting.rule.keeps_names();
        // An alert continues when its node gets other labels.
        let identify = |labels: &LabelSet| {
            let node = labels.get(INSTANCE).and_then(setting.member);
            let attached = node.map(|node| node.record.target_labels());
            let is_own = |&(name, value): &(&str, &str)| {
                !value.is_empty()
                    && (keeps_names || name != NAME_LABEL)
                    && attached.as_ref().is_none_or(|a| a.get(name) != Some(value))
            };
            labels.iter().filter(is_own).collect()
        };
        let lookup = |elements: &'a [Element]| Lookup::new(elements, identify);
        Results {
            when: lookup(&observation.when.holds),
            subject: observation.when.subject.as_deref().map(lookup),
            clear: lookup(&observation.clear.holds),
            clear_subject: observation.clear.subject.as_deref().map(lookup),
            lacks_input: observation.lacks_input,
        }
    }
}

impl Tracked {
    fn reading(&self) -> Option<Reading> {
        self.last.map(|verdict| verdict.reading)
    }

    fn is_observed(&self) -> bool {
        // A change of the rule clears the last verdict until the next evaluation.
        self.restored.is_none() && self.reading() != Some(Reading::Unknown)
    }

    fn judge(
        &mut self,
        setting: &Setting<'_>,
        labels: &LabelSet,
        results: &Results<'_>,
    ) -> Verdict {
        let instance = labels.get(INSTANCE).unwrap_or_default();
        let doubt = (setting.doubt)(instance);
        let now = setting.moment.wall;
        let mut verdict = Verdict {
            reading: Reading::Between,
            value: None,
            cause: None,
        };
        if doubt == Some(Doubt::Isolated) {
            return verdict;
        }

        if let Some(element) = results.when.get(labels) {
            self.note_result(labels, element, results);
            if self.lifecycle.state().is_none() && !element.holds_for.is_zero() {
                self.lifecycle.begin_at(now - element.holds_for);
            }
            self.member = (setting.member)(instance).map(|node| node.record.id);
            verdict.reading = Reading::Bad;
            verdict.value = Some((element.value, element.unit));
            return verdict;
        }

        if doubt == Some(Doubt::Incomplete) {
            return verdict;
        }
        if doubt == Some(Doubt::MissingNode) {
            if now.since(*self.doubted_since.get_or_insert(now)) >= MISSING_NODE_GRACE {
                verdict.reading = Reading::Unknown;
                verdict.cause = Some(Cause::MissingNode);
            }
            return verdict;
        }
        self.doubted_since = None;

        let series = self.subject.as_ref().unwrap_or(labels);
        let subject = results.subject.as_ref().and_then(|all| all.get(series));
        verdict.value = subject.map(|element| (element.value, element.unit));
        verdict.reading = self.read_absence(setting.rule, labels, subject, results);
        verdict.cause = match verdict.reading {
            Reading::Unknown if setting.was_incomplete => Some(Cause::Limit),
            Reading::Unknown => Some(Cause::MissingData),
            Reading::Good if subject.is_none() && setting.was_incomplete => Some(Cause::Limit),
            Reading::Good if subject.is_none() && self.is_outdated => Some(Cause::RuleChanged),
            _ => None,
        };
        verdict
    }

    /// Remembers where the alert's result came from.
    fn note_result(&mut self, labels: &LabelSet, element: &Element, results: &Results<'_>) {
        self.producer.clone_from(&element.producer);
        self.is_outdated |= self.is_from_listener != element.is_from_listener;
        self.is_from_listener = element.is_from_listener;
        self.doubted_since = None;
        if let Some(subject) = &results.subject
            && self
                .subject
                .as_ref()
                .is_none_or(|known| subject.get(known).is_none())
        {
            self.subject = subject.related(labels).cloned();
        }
    }

    /// Decides what it means that `when` did not return the alert's series.
    fn read_absence(
        &self,
        rule: &CompiledRule,
        labels: &LabelSet,
        subject: Option<&Element>,
        results: &Results<'_>,
    ) -> Reading {
        // A sample of NaN is a failed measurement, whereas `errors / requests` is NaN when idle.
        let is_measured = (rule.when().subject.as_ref()).is_some_and(|s| s.as_selector().is_some());
        if is_measured && subject.is_some_and(|element| element.value.is_nan()) {
            return Reading::Between;
        }

        let is_missing = match results.subject {
            Some(_) => self.subject.is_some() && subject.is_none(),
            None => results.lacks_input && rule.when().query.is_conditional(),
        };
        let has_series = |all: &Lookup<'_>| all.related(labels).is_some();
        match rule.clear() {
            Some(_) if has_series(&results.clear) => Reading::Good,
            _ if is_missing => Reading::Unknown,
            None => Reading::Good,
            Some(_) if results.clear_subject.as_ref().is_none_or(has_series) => Reading::Between,
            Some(_) => Reading::Unknown,
        }
    }

    /// Returns whether the alert was restored, and its data may still arrive.
    fn awaits_data(&self, setting: &Setting<'_>, verdict: &Verdict) -> bool {
        // A target can move back and forth while its poller rejoins.
        let is_rejoining = |(time, _)| setting.moment.wall < time + REJOIN_GRACE;
        if self.lifecycle.state() == Some(AlertState::Pending)
            && verdict.reading == Reading::Unknown
            && self.resumed.is_some_and(is_rejoining)
        {
            return true;
        }

        let grace = match (verdict.reading, setting.rule.scope()) {
            (Reading::Unknown, Scope::Members) => RESTORE_GRACE_MEMBER,
            (Reading::Unknown, _) => RESTORE_GRACE + setting.rule.window(),
            (Reading::Good, _) if setting.rule.when().query.is_absence() => return false,
            (Reading::Good | Reading::Between, _) if verdict.value.is_none() => {
                RESTORE_GRACE_WITHOUT_SUBJECT
            }
            _ => return false,
        };
        let now = setting.moment.wall;
        let grace_polled = RESTORE_GRACE_POLLED + setting.rule.window();
        (self.restored).is_some_and(|time| now < time + grace)
            && self.polled.is_none_or(|time| now < time + grace_polled)
    }

    /// Applies a verdict. Returns the alert if the change is worth recording.
    fn update(
        &mut self,
        setting: &Setting<'_>,
        labels: &LabelSet,
        verdict: Verdict,
        trends: &Trends,
    ) -> Option<Arc<Alert>> {
        let before = (self.lifecycle.holds_since(), self.alert.clone());
        if verdict.reading == Reading::Bad && self.lifecycle.state().is_none() {
            self.backdate(setting, labels);
        }
        let change = self.apply_verdict(setting, labels, verdict, trends);

        let is_same_alert =
            before.1.as_ref().map(Arc::as_ptr) == self.alert.as_ref().map(Arc::as_ptr);
        self.is_saved &= is_same_alert && before.0 == self.lifecycle.holds_since();
        change
    }

    /// Lets `for` count from when the member went, if that was before this node started.
    fn backdate(&mut self, setting: &Setting<'_>, labels: &LabelSet) {
        let node = setting.uptime.and_then(|uptime| {
            let node = (setting.member)(labels.get(INSTANCE)?)?;
            (!node.state.is_live() && node.in_state > uptime).then_some(node)
        });
        if let Some(node) = node {
            self.lifecycle.begin_at(setting.moment.wall - node.in_state);
        }
    }

    fn apply_verdict(
        &mut self,
        setting: &Setting<'_>,
        labels: &LabelSet,
        verdict: Verdict,
        trends: &Trends,
    ) -> Option<Arc<Alert>> {
        let rule = setting.rule.rule();
        let now = setting.moment.wall;
        self.last = Some(verdict);
        let before = self.lifecycle.state();
        let is_unpolled = |alert: &Arc<Alert>| setting.unpolled.includes(alert);
        let reading = match verdict.reading {
            Reading::Unknown if self.alert.as_ref().is_some_and(is_unpolled) => Reading::Between,
            reading => reading,
        };
        self.lifecycle.update(now, reading, rule);
        let trend = |value| trends.get(self.subject.as_ref(), now, value);

        let Some(state) = self.lifecycle.state() else {
            let mut alert = self.alert.take().filter(|alert| alert.state.is_firing())?;
            if let Some(cause) = verdict.cause {
                return describe::close(&alert, cause);
            }
            let resolved = Arc::make_mut(&mut alert);
            resolved.state = AlertState::Resolved;
            if let Some((value, _)) = verdict.value {
                resolved.value = Some(value).filter(|value| value.is_finite());
                resolved.evidence.trend = trend(value);
            }
            return Some(alert);
        };

        let is_remediating = !self.is_from_listener && self.lifecycle.is_remediating(&rule.action);
        let suppressed = is_remediating.then(|| "action in progress".to_string());
        let is_current =
            |alert: &Arc<Alert>| alert.state == state && alert.suppressed == suppressed;
        match (verdict.reading, verdict.value, &mut self.alert) {
            (Reading::Bad, Some((value, unit)), alert)
                if self.is_outdated || !alert.as_ref().is_some_and(is_current) =>
            {
                let occurrence = Occurrence {
                    labels,
                    value,
                    unit,
                    trend: trend(value),
                    is_withheld: self.is_from_listener,
                };
                *alert = Some(Arc::new(Alert {
                    state,
                    suppressed,
                    since: self.lifecycle.since(),
                    producer: self.producer.clone(),
                    ..describe::alert(setting, occurrence)
                }));
                self.is_outdated = false;
            }
            (_, _, Some(alert)) if !is_current(alert) => {
                let alert = Arc::make_mut(alert);
                alert.state = state;
                alert.suppressed = suppressed;
            }
            _ => {}
        }
        (self.alert.clone()).filter(|_| state.is_firing() && before != Some(state))
    }
}
