//! The series that a rule writes: its results, or `ALERTS`.

use crate::gaps::LOOKBACK;
use crate::observation::Element;
use crate::protocol::Recording;
use crate::query::EvaluateRule;
use crate::rule::{CompiledRule, RECORD_INTERVAL};
use crate::targets::Coverage;
use crate::tracker::Tracker;
use peermon_api::{Alert, AlertState};
use peermon_model::names::NAME_LABEL;
use peermon_model::{LabelSet, Timestamp, Unit};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The metric that has a series for each pending or firing alert, as in Prometheus.
pub const ALERTS: &str = "ALERTS";
/// Its label that is `pending` or `firing`.
pub(crate) const ALERT_STATE: &str = "alertstate";

impl Recording {
    /// Returns a recording without series, which ends those of `coverage`.
    pub(crate) fn new(rule: &Arc<CompiledRule>, time: Timestamp, coverage: Coverage) -> Recording {
        let interval = match rule.rule().interval {
            _ if rule.is_recording() => rule.interval(),
            Some(interval) => interval.get().min(RECORD_INTERVAL),
            None => RECORD_INTERVAL,
        };
        Recording {
            rule: Arc::clone(rule),
            time,
            interval,
            elements: Vec::new(),
            coverage,
            is_handover: false,
            previous: Vec::new(),
            missing: None,
        }
    }

    /// Returns a recording that leaves the series of `coverage` to another node.
    pub(crate) fn handover(
        rule: &Arc<CompiledRule>,
        time: Timestamp,
        coverage: Coverage,
    ) -> Recording {
        Recording {
            // Every node has the results of a rule over the table, so the next one continues them at once.
            is_handover: rule.scope() != crate::Scope::Members,
            missing: Some(BTreeSet::new()),
            ..Recording::new(rule, time, coverage)
        }
    }
}

/// What a rule has written to [`ALERTS`].
#[derive(Debug, Default)]
pub(crate) struct WrittenAlerts {
    /// The IDs of the alerts, and whether each is firing.
    states: Vec<(String, bool)>,
    time: Timestamp,
    /// What the previous evaluator has left, after a takeover.
    pub(crate) previous: Option<Vec<Element>>,
}

impl WrittenAlerts {
    /// Takes what the `previous` evaluator has left. Returns recordings for the time in which some targets were
    /// `waiting` for a slow takeover, because a pause would end their series. They also have the alerts that only the
    /// `tracker` knows, as when the previous evaluator did not answer.
    pub(crate) fn inherit(
        &mut self,
        request: &EvaluateRule,
        waiting: &Coverage,
        previous: Vec<Element>,
        tracker: &Tracker,
        now: Timestamp,
    ) -> Vec<Recording> {
        let rule = &request.rule;
        let known = BTreeSet::from_iter(previous.iter().map(identity));
        let count = now
            .since(request.taken)
            .min(LOOKBACK)
            .div_duration_f64(RECORD_INTERVAL) as u32;
        let mut recordings = Vec::new();
        for time in (0..count).map(|index| request.taken + RECORD_INTERVAL * index) {
            let mut elements = previous.clone();
            for alert in tracker
                .recorded_alerts()
                .filter(|alert| alert.since <= time)
            {
                let element = series(
                    alert,
                    alert.state.is_firing() && time.since(alert.since) >= rule.rule().hold.get(),
                );
                if !known.contains(&identity(&element)) {
                    elements.push(element);
                }
            }
            elements.retain(|element| waiting.includes(rule, &element.labels));
            for element in &mut elements {
                element.is_from_listener = true;
            }
            recordings.push(Recording {
                elements,
                ..Recording::new(rule, time, waiting.clone())
            });
        }
        self.previous = Some(previous);
        recordings
    }

    /// Removes what the previous evaluator has left of some targets. Only a result for its own target can
    /// show that a series has ended.
    pub(crate) fn take_previous(
        &mut self,
        rule: &CompiledRule,
        coverage: &Coverage,
    ) -> Vec<Element> {
        let Some(previous) = &mut self.previous else {
            return Vec::new();
        };
        previous
            .extract_if(.., |element| coverage.includes(rule, &element.labels))
            .collect()
    }

    /// Returns a recording when the alerts have changed, and regularly while there are any.
    pub(crate) fn poll<'a>(
        &mut self,
        rule: &Arc<CompiledRule>,
        now: Timestamp,
        alerts: impl Iterator<Item = &'a Arc<Alert>> + Clone,
        coverage: impl FnOnce() -> Coverage,
    ) -> Option<Recording> {
        if self.states.is_empty() && self.previous.is_none() && alerts.clone().next().is_none() {
            return None;
        }
        let mut recording = Recording::new(rule, now, Coverage::ALL);
        let states = alerts
            .clone()
            .map(|alert| (&alert.id, alert.state.is_firing()));
        let is_same = states
            .clone()
            .eq(self.states.iter().map(|(id, is_firing)| (id, *is_firing)));
        let is_recent = (self.time..self.time + recording.interval).contains(&now);
        if is_same && is_recent && self.previous.is_none() {
            return None;
        }

        self.states = states
            .map(|(id, is_firing)| (id.clone(), is_firing))
            .collect();
        self.time = now;
        recording.coverage = coverage();
        recording.previous = self.take_previous(rule, &recording.coverage);
        self.previous = None;
        // The past can make a pending alert fire, but cannot change one that does.
        recording.elements = alerts
            .map(|alert| (alert.state.is_firing(), alert_series(alert)))
            .filter(|(is_firing, element)| {
                *is_firing || recording.coverage.includes(rule, &element.labels)
            })
            .map(|(_, element)| element)
            .collect();
        Some(recording)
    }
}

/// Returns an alert's series in [`ALERTS`], without the name.
pub(crate) fn alert_series(alert: &Alert) -> Element {
    series(alert, alert.state != AlertState::Pending)
}

/// Returns the labels that the pending and the firing series of an alert share.
fn identity(element: &Element) -> LabelSet {
    element
        .labels
        .iter()
        .filter(|(name, _)| ![ALERT_STATE, NAME_LABEL].contains(name))
        .collect()
}

fn series(alert: &Alert, is_firing: bool) -> Element {
    let state = if is_firing { "firing" } else { "pending" };
    let labels = alert
        .labels
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    Element {
        // An alert can have any cause, so it must not start the action of another rule.
        is_from_listener: true,
        ..Element::new(
            labels.chain([(ALERT_STATE, state)]).collect(),
            Unit::None,
            1.0,
        )
    }
}
