//! The series that a rule writes: its results, or `ALERTS`.

use super::tracker::Tracker;
use crate::definition::compiled::series_group::GroupFilter;
use crate::definition::compiled::{CompiledRule, RECORD_INTERVAL, Scope};
use crate::evaluation::observation::Element;
use peermon_api::{Alert, AlertState};
use peermon_model::{Timestamp, Unit};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The metric that has a series for each pending or firing alert, as in Prometheus.
pub const ALERTS: &str = "ALERTS";
/// The label of [`ALERTS`] whose value is `pending` or `firing`.
pub(crate) const ALERT_STATE: &str = "alertstate";

/// Samples for the caller to publish: the result of a recording rule, or the `ALERTS` series of an alerting rule.
#[derive(Clone, Debug)]
pub struct Recording {
    /// The rule that produced the samples.
    pub rule: Arc<CompiledRule>,
    /// The time of the samples.
    pub time: Timestamp,
    /// The expected time until the rule next writes samples of these series.
    pub interval: Duration,
    /// The labels and value of each series to publish.
    pub elements: Vec<Element>,
    /// The series groups that this recording covers. The rule's series in other groups stay as they are.
    pub group_filter: GroupFilter,
    /// Whether this node hands over the series that `group_filter` covers: it stops writing them, and another node
    /// continues them.
    pub is_handover: bool,
    /// After a takeover, the series that the rule's previous evaluator wrote. The caller must end those that are not
    /// among `elements`.
    pub previous: Vec<Element>,
    /// The series of the alerts whose state this node does not know, for example because it is unplugged. The caller
    /// must stop writing them without ending them, because another node may continue them.
    pub unknown: Vec<Element>,
    /// The names of the nodes and targets whose data the result lacks. `None` if the evaluation ran no query, in which
    /// case the names from the rule's last recording that had `Some` still apply.
    pub missing: Option<BTreeSet<String>>,
}

impl Recording {
    /// Returns an empty recording. Publishing it ends the rule's series that `group_filter` covers.
    pub(crate) fn new(
        rule: &Arc<CompiledRule>,
        time: Timestamp,
        group_filter: GroupFilter,
    ) -> Recording {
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
            group_filter,
            is_handover: false,
            previous: Vec::new(),
            unknown: Vec::new(),
            missing: None,
        }
    }

    /// Returns an empty recording which says that this node stops writing the rule's series in `group_filter`, because
    /// another node will continue them.
    pub(crate) fn handover(
        rule: &Arc<CompiledRule>,
        time: Timestamp,
        group_filter: GroupFilter,
    ) -> Recording {
        Recording {
            // A rule with the scope `Members` needs no handover. It reads only the cluster table, which every node has,
            // so the rule's next owner can write the series on its own.
            is_handover: rule.scope() != Scope::Members,
            missing: Some(BTreeSet::new()),
            ..Recording::new(rule, time, group_filter)
        }
    }
}

/// What a rule has written to [`ALERTS`].
#[derive(Debug, Default)]
pub(crate) struct WrittenAlerts {
    /// The ID of each alert at the last write of `ALERTS`, and whether the alert was firing then.
    states: Vec<(String, bool)>,
    time: Timestamp,
    /// After a takeover, the series that the previous evaluator wrote. This node must continue or end them.
    pub(crate) previous: Option<Vec<Element>>,
}

impl WrittenAlerts {
    /// Removes and returns the previous evaluator's series that `group_filter` covers. The other series stay, because
    /// only a result for their own series group can show that they have ended.
    pub(crate) fn take_previous(
        &mut self,
        rule: &CompiledRule,
        group_filter: &GroupFilter,
    ) -> Vec<Element> {
        let Some(previous) = &mut self.previous else {
            return Vec::new();
        };
        previous
            .extract_if(.., |element| group_filter.includes(rule, &element.labels))
            .collect()
    }

    /// Returns the `ALERTS` samples to publish, if any are due. They are due if the alerts have changed since the last
    /// recording, after a takeover, and once per recording interval while there are alerts. `tracker` has the rule's
    /// current alerts, and `group_filter` returns the series groups that the recording should cover.
    pub(crate) fn poll(
        &mut self,
        rule: &Arc<CompiledRule>,
        now: Timestamp,
        tracker: &Tracker,
        group_filter: impl FnOnce() -> GroupFilter,
    ) -> Option<Recording> {
        let alerts = tracker.recorded_alerts();
        if self.states.is_empty() && self.previous.is_none() && alerts.clone().next().is_none() {
            return None;
        }
        let mut recording = Recording::new(rule, now, GroupFilter::ALL);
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
        recording.group_filter = group_filter();
        recording.previous = self.take_previous(rule, &recording.group_filter);
        self.previous = None;
        // `group_filter` excludes series groups that await a replay. Leave out their pending alerts, because the replay
        // may show that these are really firing. Write all firing alerts, because a replay cannot change those.
        recording.elements = alerts
            .map(|alert| (alert.state.is_firing(), alert_series(alert)))
            .filter(|(is_firing, element)| {
                *is_firing || recording.group_filter.includes(rule, &element.labels)
            })
            .map(|(_, element)| element)
            .collect();
        recording.unknown = tracker
            .unknown_alerts()
            .map(|alert| alert_series(alert))
            .collect();
        Some(recording)
    }
}

/// Returns an alert's series in [`ALERTS`]. Its labels do not include the metric name.
pub(crate) fn alert_series(alert: &Alert) -> Element {
    let state = if alert.state == AlertState::Pending {
        "pending"
    } else {
        "firing"
    };
    let labels = alert
        .labels
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    Element {
        // An untrusted series may have caused the alert, so `ALERTS` must not start the action of another rule.
        is_untrusted: true,
        ..Element::new(
            labels.chain([(ALERT_STATE, state)]).collect(),
            Unit::None,
            1.0,
        )
    }
}
