//! All rules of a node, and the routing of samples to them.

use crate::config::AlertRule;
use crate::moment::{Moment, is_live, rank};
use crate::rule::{CompiledRule, Scope};
use peermon_api::{Alert, AlertState};
use peermon_model::{
    Instant, Metric, NodeEntry, Point, Series, SeriesId, SeriesKey, Timestamp, Unit,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The time between evaluations of a rule with an alert, if it gets no new data.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(500);
/// The same for a rule without alerts. Only the passing of time can change its result.
const IDLE_INTERVAL: Duration = Duration::from_secs(3);
/// Time for a starting node to learn the table, before which counts would be too low.
const CLUSTER_WARM_UP: Duration = Duration::from_secs(10);
/// An ID that the bus never assigns.
const ISOLATED_ID: SeriesId = SeriesId(u64::MAX);

/// A metric that only rules can read.
pub static ISOLATED: Metric = Metric::gauge(
    "peermon_cluster_isolated",
    Unit::None,
    "1 if the node has lost all its peers at once, otherwise 0.",
);

#[derive(Debug, Default)]
pub(crate) struct Rules {
    rules: Vec<Scheduled>,
    /// The indices of the rules that read each series.
    readers: BTreeMap<SeriesId, Box<[usize]>>,
}

#[derive(Debug)]
struct Scheduled {
    rule: CompiledRule,
    due: Instant,
    has_run: bool,
}

impl Rules {
    /// Replaces the rules. Returns the resolved alerts of removed rules, and the errors of rules
    /// that do not compile, whose previous versions stay active.
    pub(crate) fn configure(
        &mut self,
        rules: &BTreeMap<String, AlertRule>,
    ) -> (Vec<(Scope, Arc<Alert>)>, Vec<String>) {
        let mut previous: BTreeMap<_, _> = self
            .rules
            .drain(..)
            .map(|old| (old.rule.name().to_string(), old))
            .collect();
        self.readers.clear();

        let mut errors = Vec::new();
        for (name, rule) in rules.iter().filter(|(_, rule)| rule.enabled) {
            // Units were checked when the rule was added, and the series may not exist here yet.
            match CompiledRule::new(name, rule, &|_| None) {
                Ok(mut rule) => {
                    if let Some(old) = previous.remove(name) {
                        rule.inherit(old.rule);
                    }
                    self.rules.push(Scheduled {
                        rule,
                        due: Instant::ZERO,
                        has_run: false,
                    });
                }
                Err(error) => {
                    self.rules.extend(previous.remove(name));
                    errors.push(error);
                }
            }
        }

        let mut resolved = Vec::new();
        for Scheduled { rule, .. } in previous.values() {
            for alert in rule.alerts().filter(|alert| alert.state.is_firing()) {
                let alert = Alert {
                    state: AlertState::Resolved,
                    ..Alert::clone(alert)
                };
                resolved.push((rule.scope(), Arc::new(alert)));
            }
        }
        (resolved, errors)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &CompiledRule> {
        self.rules.iter().map(|scheduled| &scheduled.rule)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut CompiledRule> {
        self.rules.iter_mut().map(|scheduled| &mut scheduled.rule)
    }

    /// Returns whether the rule exists but has not been evaluated yet.
    pub(crate) fn is_warming_up(&self, name: &str) -> bool {
        self.rules
            .iter()
            .any(|scheduled| !scheduled.has_run && scheduled.rule.name() == name)
    }

    /// Passes a sample or the end of a series to the rules that read it, and returns whether there are any.
    pub(crate) fn push(&mut self, point: &Point) -> bool {
        let readers = self.readers.entry(point.series.id).or_insert_with(|| {
            (0..self.rules.len())
                .filter(|index| self.rules[*index].rule.wants(&point.series))
                .collect()
        });
        for index in &**readers {
            self.rules[*index].rule.push(point);
            self.rules[*index].due = Instant::ZERO;
        }
        let is_read = !readers.is_empty();
        if point.is_end() {
            self.readers.remove(&point.series.id);
        }
        is_read
    }

    pub(crate) fn retain(&mut self, now: Timestamp, exists: &dyn Fn(SeriesId) -> bool) {
        self.readers.retain(|id, _| exists(*id));
        for scheduled in &mut self.rules {
            scheduled
                .rule
                .retain(now, &|id| self.readers.contains_key(&id));
        }
    }

    pub(crate) fn handle_table_change(&mut self) {
        for scheduled in &mut self.rules {
            if scheduled.rule.scope() != Scope::Local {
                scheduled.due = Instant::ZERO;
            }
        }
    }

    /// Evaluates the rules that are due, and returns the alerts that fired or were resolved.
    pub(crate) fn evaluate(
        &mut self,
        moment: &Moment<'_>,
        uptime: Duration,
        unlisted: &[NodeEntry],
    ) -> Vec<(Scope, Arc<Alert>)> {
        let isolated_from = moment.isolated_from();
        if moment.table.nodes.len() > 1 {
            self.push(&isolation_point(moment, !isolated_from.is_empty()));
        }

        let mut changes = Vec::new();
        for Scheduled { rule, due, has_run } in &mut self.rules {
            let scope = rule.scope();
            if moment.now < *due || (scope == Scope::Cluster && uptime < CLUSTER_WARM_UP) {
                continue;
            }
            changes.extend(
                rule.evaluate(moment, &isolated_from, unlisted)
                    .into_iter()
                    .map(|alert| (scope, alert)),
            );

            let is_active = scope == Scope::Cluster || rule.alerts().next().is_some();
            *due = moment.now
                + if is_active {
                    ACTIVE_INTERVAL
                } else {
                    IDLE_INTERVAL
                };
            *has_run = true;
        }
        changes
    }
}

/// Keeps the changes that this node should record. Every node sees the changes of table rules, so
/// they are left to the first live node other than the one concerned.
pub(crate) fn keep_own_changes(moment: &Moment<'_>, changes: &mut Vec<(Scope, Arc<Alert>)>) {
    if changes.iter().all(|(scope, _)| *scope == Scope::Local) {
        return;
    }
    let ranked = rank(
        moment
            .members()
            .filter(|node| is_live(node))
            .map(|node| node.record.id),
    );
    changes.retain(|(scope, alert)| {
        let mut nodes = ranked.iter().filter_map(|id| moment.table.node(id));
        let recorder = nodes.find(|node| node.record.name.as_str() != alert.node);
        *scope == Scope::Local || recorder.is_none_or(|node| node.record.id == moment.table.me)
    });
}

fn isolation_point(moment: &Moment<'_>, is_isolated: bool) -> Point {
    let series = Arc::new(Series {
        id: ISOLATED_ID,
        key: SeriesKey::new(moment.name, &*ISOLATED.name),
        unit: ISOLATED.unit,
        kind: ISOLATED.kind,
        producer: None,
    });
    Point {
        series,
        time: moment.wall,
        value: f64::from(is_isolated),
    }
}
