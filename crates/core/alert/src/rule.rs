//! The evaluation of one rule.

use crate::config::AlertRule;
use crate::describe::{alert_labels, message, top_processes};
use crate::fairness::{Claim, interleave};
use crate::moment::Moment;
use crate::state::{Lifecycle, Reading};
use peermon_api::{Alert, AlertEvidence, AlertState};
use peermon_expr::series::{Environment, Evaluator, Instance, Outcome, Units, share_name};
use peermon_model::names::JOB;
use peermon_model::{
    Labels, NodeEntry, Point, ProducerKind, Selector, Series, SeriesId, Timestamp,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The alerts of a rule that are remembered after their series have ended.
const ENDED_MAX: usize = 4_096;
const TREND_POINTS: usize = 10;
const TREND_INTERVAL: Duration = Duration::from_secs(30);
/// The least time that a restored alert waits for its data to return.
const RESTORE_GRACE: Duration = Duration::from_mins(5);
/// How long a restored alert waits for its node to appear in the table.
const RESTORE_GRACE_MEMBER: Duration = Duration::from_hours(24);

/// The advice of an alert whose action was not taken.
const ACTION_WITHHELD: &str = "The rule's action was not taken, because anyone can send this series \
                               to a listener. To allow it, select the series' job in the rule.";

/// Where a rule is evaluated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// On each node, over its own series.
    Local,
    /// Over the table, for each member. Such a rule tests `state`, `state.age` or `age`.
    Members,
    /// Over the table, once. Such a rule uses only aggregates.
    Cluster,
}

/// A checked rule and the states of its alerts.
#[derive(Clone, Debug)]
pub struct CompiledRule {
    name: String,
    rule: AlertRule,
    scope: Scope,
    when: Evaluator,
    clear: Option<Evaluator>,
    /// Whether the action ignores listeners. A name alone does not show that the rule is about one.
    guards_action: bool,
    instances: BTreeMap<Arc<Instance>, Tracked>,
    round: u64,
    /// The alerts that were forgotten because of [`ENDED_MAX`].
    forgotten: u64,
}

#[derive(Clone, Debug, Default)]
struct Tracked {
    /// The owner of the instance's series, or `None` for the host.
    producer: Option<Arc<str>>,
    /// Whether that owner is a listener, which accepts samples from anyone.
    is_from_listener: bool,
    lifecycle: Lifecycle,
    alert: Option<Arc<Alert>>,
    trend: Vec<f64>,
    trend_time: Timestamp,
    /// The last evaluation that had a result for the instance.
    round: u64,
    /// Until this time, missing data leaves the state unchanged.
    restored_until: Option<Timestamp>,
    /// Whether `alert` describes an earlier version of the rule.
    outdated: bool,
}

/// The state of one alert across a restart.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SavedAlert {
    target: String,
    labels: Labels,
    producer: Option<Arc<str>>,
    is_from_listener: bool,
    lifecycle: Lifecycle,
    alert: Option<Arc<Alert>>,
}

impl CompiledRule {
    /// Checks and compiles a rule.
    ///
    /// # Errors
    ///
    /// Returns a message that names the rule, the field and the position of the mistake.
    pub fn new(name: &str, rule: &AlertRule, units: Units<'_>) -> Result<CompiledRule, String> {
        let compile = |field: &str, text: &str| {
            text.parse()
                .and_then(|expression| Evaluator::condition(&expression, units))
                .map(Evaluator::ignoring_pushed_series)
                .map_err(|error| format!("rule {name}, `{field}`, {error}"))
        };
        let when = compile("when", &rule.when)?;
        let clear = rule
            .clear
            .as_ref()
            .map(|text| compile("clear", text))
            .transpose()?;

        let properties = when.properties();
        let scope = if properties
            .iter()
            .any(|name| matches!(*name, "state" | "state.age" | "age"))
        {
            Scope::Members
        } else if when.has_aggregates() && properties.is_empty() && when.selectors().is_empty() {
            Scope::Cluster
        } else {
            Scope::Local
        };

        let has_action = rule.action.run.is_some() || rule.action.drain;
        let compiled = CompiledRule {
            guards_action: has_action && !when.selectors().iter().any(|s| s.mentions(JOB)),
            name: name.into(),
            rule: rule.clone(),
            scope,
            when,
            clear,
            instances: BTreeMap::new(),
            round: 0,
            forgotten: 0,
        };
        compiled
            .check()
            .map_err(|problem| format!("rule {name}: {problem}"))?;
        Ok(compiled)
    }

    fn check(&self) -> Result<(), String> {
        if let Some(template) = &self.rule.message {
            let environment = minijinja::Environment::new();
            let template = environment
                .template_from_str(template)
                .map_err(|e| format!("`message`: {e}"))?;
            let known = ["node", "value", "number", "labels", "unreachable"];
            let used = template.undeclared_variables(false);
            if let Some(name) = used
                .iter()
                .filter(|name| !known.contains(&name.as_str()))
                .min()
            {
                return Err(format!(
                    "`message` has no variable {name}; use {}",
                    known.join(", ")
                ));
            }
        }

        let (action, from_table) = (&self.rule.action, self.scope != Scope::Local);
        let problem = if from_table && !self.evaluators().all(Evaluator::reads_only_table) {
            "a rule about membership or the cluster can use only facts and vitals, without windows"
        } else if self.scope == Scope::Members && self.has_aggregates() {
            "a rule about each node's state cannot use aggregates; write two rules"
        } else if self
            .evaluators()
            .any(|evaluator| evaluator.properties().contains(&"value"))
        {
            "`value` exists only in subscriptions; write the name of the metric"
        } else if from_table && (action.drain || action.run.is_some()) {
            "actions need a rule about a node's own metrics; use a command receiver instead"
        } else if action.escalate && action.run.is_none() {
            "`escalate` needs a command to run"
        } else if self.rule.flap_limit == 1 {
            "`flap_limit` must be at least 2, or 0 to turn detection off"
        } else {
            return Ok(());
        };
        Err(problem.into())
    }

    /// Returns where the rule is evaluated.
    pub fn scope(&self) -> Scope {
        self.scope
    }

    /// Returns the rule's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the definition.
    pub fn rule(&self) -> &AlertRule {
        &self.rule
    }

    /// Returns the rule's selectors. One that does not mention `pushed_by` ignores series with it.
    pub fn selectors(&self) -> Vec<Selector> {
        let mut selectors: Vec<_> = self.evaluators().flat_map(Evaluator::selectors).collect();
        selectors.sort();
        selectors.dedup();
        selectors
    }

    /// Returns the longest window.
    pub fn window(&self) -> Duration {
        self.evaluators()
            .map(Evaluator::window)
            .max()
            .unwrap_or_default()
    }

    /// Returns the number of samples ignored because the rule matches too many series.
    pub fn dropped(&self) -> u64 {
        self.when.dropped() + self.forgotten
    }

    /// Returns whether the rule aggregates over the cluster table.
    pub fn has_aggregates(&self) -> bool {
        self.evaluators().any(Evaluator::has_aggregates)
    }

    fn evaluators(&self) -> impl Iterator<Item = &Evaluator> {
        std::iter::once(&self.when).chain(&self.clear)
    }

    pub(crate) fn wants(&self, series: &Series) -> bool {
        self.scope == Scope::Local && self.evaluators().any(|evaluator| evaluator.wants(series))
    }

    pub(crate) fn push(&mut self, point: &Point) {
        self.when.push(point);
        if let Some(clear) = &mut self.clear {
            clear.push(point);
        }
    }

    pub(crate) fn retain(&mut self, now: Timestamp, exists: &dyn Fn(SeriesId) -> bool) {
        self.when.retain(now, exists);
        if let Some(clear) = &mut self.clear {
            clear.retain(now, exists);
        }
    }

    /// Returns the pending, firing and flapping alerts.
    pub fn alerts(&self) -> impl Iterator<Item = &Arc<Alert>> {
        self.instances
            .values()
            .filter_map(|tracked| tracked.alert.as_ref())
    }

    /// Returns the alerts for which the rule's action may be taken.
    pub(crate) fn actionable_alerts(&self) -> impl Iterator<Item = &Arc<Alert>> {
        self.instances
            .values()
            .filter(|tracked| !(self.guards_action && tracked.is_from_listener))
            .filter_map(|tracked| tracked.alert.as_ref())
    }

    /// Evaluates the rule, and returns the alerts that fired, began to flap or were resolved.
    pub(crate) fn evaluate(
        &mut self,
        moment: &Moment<'_>,
        isolated_from: &BTreeSet<&str>,
        unlisted: &[NodeEntry],
    ) -> Vec<Arc<Alert>> {
        self.round += 1;
        let mut changes = Vec::new();
        let me = moment.table.node(&moment.table.me);
        let subjects: Vec<_> = match self.scope {
            Scope::Local => vec![(moment.name, me)],
            Scope::Cluster => vec![("", me.or(moment.table.nodes.first()))],
            Scope::Members => {
                let mut members = moment.members_by_name();
                for node in unlisted {
                    members.entry(node.record.name.as_str()).or_insert(node);
                }
                members
                    .into_iter()
                    .map(|(name, node)| (name, Some(node)))
                    .collect()
            }
        };

        for (target, node) in subjects {
            let is_unreliable = match self.scope {
                Scope::Local => false,
                Scope::Members => isolated_from.contains(target),
                Scope::Cluster => !isolated_from.is_empty(),
            };
            let environment = moment.environment(target, node);
            for outcome in self.when.evaluate(environment) {
                let reading = if is_unreliable {
                    Reading::Between
                } else {
                    self.read(&outcome, environment)
                };
                let node = node.filter(|node| node.record.name.as_str() == outcome.instance.target);
                changes.extend(self.update(moment, &outcome, reading, node));
            }
        }

        self.update_ended(moment, &mut changes);
        changes
    }

    /// Updates the instances that had no result in this round.
    fn update_ended(&mut self, moment: &Moment<'_>, changes: &mut Vec<Arc<Alert>>) {
        let mut ended: Vec<_> = (self.instances.iter())
            .filter(|(_, tracked)| tracked.round != self.round)
            .collect();
        ended.sort_by_key(|(_, tracked)| !tracked.lifecycle.is_firing());
        let ended = interleave(ended, |(_, tracked)| Claim {
            producer: tracked.producer.as_deref(),
            weight: 1,
        });
        let ended: Vec<_> = ended.into_iter().map(|(i, _)| Arc::clone(i)).collect();

        for (position, instance) in ended.into_iter().enumerate() {
            let outcome = Outcome {
                instance,
                producer: None,
                value: None,
                subject: None,
            };
            changes.extend(self.update(moment, &outcome, Reading::Unknown, None));

            let tracked = &self.instances[&outcome.instance];
            if tracked.lifecycle.is_idle() {
                self.instances.remove(&outcome.instance);
            } else if position >= ENDED_MAX && tracked.producer.is_some() {
                changes.extend(tracked.alert.clone().and_then(resolve));
                self.instances.remove(&outcome.instance);
                self.forgotten += 1;
            }
        }
    }

    fn read(&self, outcome: &Outcome, environment: Environment<'_>) -> Reading {
        // Unlike a missing series, NaN does not end an alert after a while.
        let unknown = || {
            if self.evaluators().any(|e| e.reads_nan(&outcome.instance)) {
                Reading::Between
            } else {
                Reading::Unknown
            }
        };
        let is_clear = match (outcome.holds(), &self.clear) {
            (Some(true), _) => return Reading::Bad,
            (None, _) if self.when.reads_nan(&outcome.instance) => return Reading::Between,
            (holds, None) => holds.map(|_| true),
            (_, Some(clear)) => clear
                .evaluate_at(&outcome.instance, environment)
                .map(|value| value != 0.0),
        };
        match is_clear {
            Some(true) => Reading::Good,
            Some(false) => Reading::Between,
            None => unknown(),
        }
    }

    /// Applies a reading to one instance. Returns its alert if the change is worth recording.
    fn update(
        &mut self,
        moment: &Moment<'_>,
        outcome: &Outcome,
        reading: Reading,
        node: Option<&NodeEntry>,
    ) -> Option<Arc<Alert>> {
        let instance = &outcome.instance;
        if self.scope == Scope::Members
            && reading == Reading::Good
            && !self.instances.contains_key(instance)
        {
            return None;
        }
        let tracked = self.instances.entry(Arc::clone(instance)).or_default();
        tracked.round = self.round;
        if let Some(producer) = &outcome.producer {
            tracked.producer = share_name(Some(producer)).cloned();
            tracked.is_from_listener = producer.kind == ProducerKind::Listener;
        }
        let is_withheld = self.guards_action && tracked.is_from_listener;
        if reading == Reading::Unknown && tracked.restored_until > Some(moment.wall) {
            return None;
        }
        tracked.restored_until = None;
        // JSON has no infinities, so only the message shows them.
        let value = outcome.subject.filter(|value| value.is_finite());
        tracked.record_trend(moment.wall, value);

        let before = tracked.lifecycle.state();
        tracked.lifecycle.update(moment.wall, reading, &self.rule);
        let Some(state) = tracked.lifecycle.state() else {
            return tracked.alert.take().and_then(resolve);
        };

        let suppressed = (!is_withheld && tracked.lifecycle.is_remediating(&self.rule.action))
            .then(|| "action in progress".to_string());
        let is_current = !(tracked.outdated && reading == Reading::Bad)
            && tracked
                .alert
                .as_ref()
                .is_some_and(|alert| alert.state == state && alert.suppressed == suppressed);
        if is_current {
            return None;
        }

        let labels = instance
            .labels
            .iter()
            .flat_map(|(name, value)| [name, value]);
        let id = crate::stable_hash([&self.name, &instance.target].into_iter().chain(labels));
        let usage = moment
            .usage
            .filter(|_| self.scope == Scope::Local && node.is_some());
        let mut alert = Alert {
            id: format!("{id:016x}"),
            name: self.name.clone(),
            node: instance.target.clone(),
            state,
            severity: self.rule.severity,
            labels: alert_labels(&self.name, &self.rule, instance, node),
            producer: tracked.producer.as_deref().map(Into::into),
            since: tracked.lifecycle.since(),
            message: String::new(),
            advice: if is_withheld {
                ACTION_WITHHELD.into()
            } else {
                self.rule.advice.clone()
            },
            value,
            unit: Some(self.when.unit()),
            evidence: AlertEvidence {
                trend: tracked
                    .trend
                    .iter()
                    .copied()
                    .chain(value.filter(|_| tracked.trend_time != moment.wall))
                    .collect(),
                processes: usage.map(top_processes).unwrap_or_default(),
                metric: self.when.selectors().first().map(ToString::to_string),
            },
            suppressed,
        };
        alert.message = message(&self.rule, &alert, outcome, moment);
        (tracked.alert, tracked.outdated) = (Some(Arc::new(alert)), false);
        tracked
            .alert
            .clone()
            .filter(|_| state.is_firing() && before != Some(state))
    }

    /// Returns the alerts whose command should run now, with the number of the attempt.
    pub(crate) fn start_attempts(
        &mut self,
        now: Timestamp,
        is_allowed: &dyn Fn(&Alert) -> bool,
    ) -> Vec<(Arc<Alert>, u32)> {
        let action = &self.rule.action;
        let start = |tracked: &mut Tracked| {
            if self.guards_action && tracked.is_from_listener {
                return None;
            }
            let has_data = tracked.restored_until.is_none();
            let alert = tracked
                .alert
                .clone()
                .filter(|alert| has_data && is_allowed(alert))?;
            Some((alert, tracked.lifecycle.start_attempt(now, action)?))
        };
        match action.run {
            Some(_) => self.instances.values_mut().filter_map(start).collect(),
            None => Vec::new(),
        }
    }

    /// Takes over the alerts of the rule's previous version, and its windows if they still apply.
    pub(crate) fn inherit(&mut self, previous: CompiledRule) {
        if self.rule.when == previous.rule.when {
            self.when = previous.when;
        }
        if self.rule.clear == previous.rule.clear {
            self.clear = previous.clear;
        }
        (self.instances, self.round) = (previous.instances, previous.round);
        if self.rule != previous.rule {
            self.instances
                .values_mut()
                .for_each(|tracked| tracked.outdated = true);
        }
    }

    /// Returns the state to keep across a restart. Pending alerts start again, because nothing is
    /// known about the time in which the daemon was stopped.
    pub(crate) fn save(&self) -> Vec<SavedAlert> {
        let kept = self.instances.iter().filter(|(_, tracked)| {
            !tracked.lifecycle.is_idle() && tracked.lifecycle.state() != Some(AlertState::Pending)
        });
        kept.map(|(instance, tracked)| SavedAlert {
            target: instance.target.clone(),
            labels: instance.labels.clone(),
            producer: tracked.producer.clone(),
            is_from_listener: tracked.is_from_listener,
            lifecycle: tracked.lifecycle.clone(),
            alert: tracked.alert.clone(),
        })
        .collect()
    }

    pub(crate) fn restore(&mut self, now: Timestamp, saved: Vec<SavedAlert>) {
        let restored_until = Some(
            now + match self.scope {
                Scope::Members => RESTORE_GRACE_MEMBER,
                Scope::Local | Scope::Cluster => RESTORE_GRACE + self.window(),
            },
        );
        for SavedAlert {
            target,
            labels,
            producer,
            is_from_listener,
            lifecycle,
            alert,
        } in saved
        {
            let tracked = Tracked {
                producer,
                is_from_listener,
                lifecycle,
                alert,
                restored_until,
                ..Tracked::default()
            };
            self.instances
                .insert(Arc::new(Instance { target, labels }), tracked);
        }
    }
}

/// Returns the resolution of an alert that was firing.
fn resolve(mut alert: Arc<Alert>) -> Option<Arc<Alert>> {
    if !alert.state.is_firing() {
        return None;
    }
    Arc::make_mut(&mut alert).state = AlertState::Resolved;
    Some(alert)
}

impl Tracked {
    fn record_trend(&mut self, now: Timestamp, value: Option<f64>) {
        let is_due = !(self.trend_time..self.trend_time + TREND_INTERVAL).contains(&now);
        if let Some(value) = value.filter(|_| is_due) {
            if self.trend.len() == TREND_POINTS {
                self.trend.remove(0);
            }
            self.trend.push(value);
            self.trend_time = now;
        }
    }
}
