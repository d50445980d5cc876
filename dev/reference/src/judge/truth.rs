//! When an alert must fire, must not fire, or may do either.

use super::queries::is_near_threshold;
use super::samples::unscraped;
use super::timeline::{FAILOVER, Timeline, instance_of};
use crate::api::Labels;
use crate::scenario::{AlertingRule, NODE_DOWN, NODE_DOWN_FOR, node_name};
use crate::span::Span;

/// Labels that peermon adds to every alert, and that therefore do not identify one.
pub(super) const ADDED_LABELS: [&str; 3] = ["node", "severity", "zone"];

/// What is right for an alert at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Firing,
    Quiet,
    /// Two correct systems can disagree.
    Open,
}

/// The right state of one alert at each second of a run.
#[derive(Debug)]
pub(super) struct Truth {
    /// Whether the oracle had it as firing.
    fired: Vec<bool>,
    states: Vec<State>,
}

impl Truth {
    /// Combines the oracle's state at each second with the times at which it is not binding.
    pub(super) fn new(timeline: Timeline<'_>, alert: &Labels, fired: Vec<bool>) -> Truth {
        let mut open = vec![Span::at(0.0)];
        match rule_of(timeline, alert) {
            Some((index, rule)) => open.extend(open_periods(timeline, index, rule, alert)),
            None => open.extend(node_down_open_periods(timeline, alert)),
        }

        let mut states = Vec::new();
        for (second, is_firing) in fired.iter().enumerate() {
            let is_open = open.iter().any(|span| span.contains(second as f64));
            states.push(match (is_open, is_firing) {
                (true, _) => State::Open,
                (false, true) => State::Firing,
                (false, false) => State::Quiet,
            });
        }
        Truth { fired, states }
    }

    /// Returns whether the alert has `state` throughout `period`.
    pub(super) fn is_always(&self, state: State, period: Span) -> bool {
        self.states[self.seconds(period)]
            .iter()
            .all(|s| *s == state)
    }

    /// Returns whether the oracle had the alert as firing at some time in `period`.
    pub(super) fn has_fired(&self, period: Span) -> bool {
        self.fired[self.seconds(period)].contains(&true)
    }

    /// Returns the longest periods in which the alert has `state`.
    pub(super) fn runs(&self, state: State) -> Vec<Span> {
        let mut runs = Vec::new();
        let mut start = 0;
        for run in self.states.chunk_by(|a, b| a == b) {
            if run[0] == state {
                runs.push(Span::new(start as f64, (start + run.len() - 1) as f64));
            }
            start += run.len();
        }
        runs
    }

    /// Returns `run` together with the open seconds before it, when the change may have been seen.
    pub(super) fn with_lead(&self, run: Span) -> Span {
        let before = self.states[..run.start as usize].iter().rev();
        let lead = before.take_while(|state| **state == State::Open).count();
        run.widen(lead as f64, 0.0)
    }

    fn seconds(&self, period: Span) -> std::ops::RangeInclusive<usize> {
        let last = self.states.len() - 1;
        (period.start as usize).min(last)..=(period.end.ceil() as usize).min(last)
    }
}

/// Returns the labels that identify an alert on both sides.
pub(super) fn identity(labels: &Labels) -> Labels {
    let mut labels = labels.clone();
    if labels
        .get("alertname")
        .is_some_and(|name| name == NODE_DOWN)
    {
        labels.retain(|name, _| name == "alertname" || name == "instance");
    }
    for name in ADDED_LABELS.into_iter().chain(["__name__", "alertstate"]) {
        labels.remove(name);
    }
    labels
}

/// Returns the scenario's rule that raises `alert`, and its index.
pub(super) fn rule_of<'a>(
    timeline: Timeline<'a>,
    alert: &Labels,
) -> Option<(usize, &'a AlertingRule)> {
    let mut rules = timeline.scenario.alerts.iter().enumerate();
    rules.find(|(_, rule)| alert.get("alertname") == Some(&rule.name))
}

fn open_periods(
    timeline: Timeline<'_>,
    index: usize,
    rule: &AlertingRule,
    alert: &Labels,
) -> Vec<Span> {
    let instance = instance_of(&rule.query, alert);
    let holes = unscraped(timeline, &rule.query);
    let mut times = Vec::from_iter((0..=timeline.scenario.duration).map(f64::from));
    times.retain(|time| !timeline.is_comparable(&rule.query, instance, *time, &holes));

    for (labels, points) in &timeline.record.oracle.operands[index].series {
        let mut labels = identity(labels);
        labels.insert("alertname".into(), rule.name.clone());
        for (time, value) in points.iter().filter(|_| labels == *alert) {
            if is_near_threshold(&rule.query, *value) {
                times.push(timeline.record.time_of(*time));
            }
        }
    }

    // One evaluation decides the state until the next, and can restart the `for` timer.
    let effect = f64::from(rule.pending) + timeline.interval();
    let periods = times.into_iter().map(|t| Span::at(t).widen(1.0, effect));
    periods.collect()
}

/// Gossip takes longer than a scrape to notice that a node has gone or returned.
fn node_down_open_periods(timeline: Timeline<'_>, alert: &Labels) -> Vec<Span> {
    let mut open = Vec::new();
    for (kind, span) in timeline.faults() {
        let mut names = kind.absent_nodes().iter().copied().map(node_name);
        if names.any(|name| alert.get("instance") == Some(&name)) {
            let earliest = span.start + f64::from(NODE_DOWN_FOR);
            open.push(Span::at(earliest).widen(timeline.interval(), FAILOVER));
            open.push(Span::at(span.end).widen(timeline.interval(), FAILOVER));
        }
    }
    open
}
