//! Alerts, as frontends show them.

use crate::{Call, Route};
use peermon_model::{Timestamp, Unit};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Lists the cluster's pending, firing and flapping alerts, most severe first.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListAlerts {
    /// List only what this node evaluates, without contacting other nodes.
    pub local: bool,
}

impl Call for ListAlerts {
    type Response = AlertList;
    const ROUTE: Route = Route::query("alerts");
}

/// The current alerts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AlertList {
    /// The alerts.
    pub alerts: Vec<Alert>,
    /// The ID of the silence that suppresses an alert, by the alert's ID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub silenced_by: BTreeMap<String, String>,
    /// Nodes that have alerts but did not answer in time.
    pub unreachable: Vec<String>,
    /// Nodes that are down or cut off. If they are running, they can have alerts that are not listed.
    #[serde(default)]
    pub lost: Vec<String>,
    /// Whether the node has only just started, and may not have learnt of all alerts yet.
    #[serde(default)]
    pub is_starting: bool,
}

/// A rule's condition holding for one node and set of labels.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Alert {
    /// A hash of the rule's name, the node and the series labels. It is the same on every node.
    pub id: String,
    /// The name of the rule.
    pub name: String,
    /// The node or target concerned. Empty for a rule about the whole cluster.
    pub node: String,
    /// The state.
    pub state: AlertState,
    /// The rule's severity.
    pub severity: AlertSeverity,
    /// The labels of the node, series and rule, with `alertname`, `node` and `severity`.
    pub labels: BTreeMap<String, String>,
    /// The labels that external labels and relabelling have changed, with the values that the rule
    /// gave them. An empty value means that it had no such label.
    #[serde(default)]
    pub relabelled: BTreeMap<String, String>,
    /// The source, module or user whose series raised the alert, or null for the host.
    pub producer: Option<peermon_model::Principal>,
    /// When the condition became true, in Unix seconds.
    pub since: Timestamp,
    /// The rule's `for`, in seconds.
    #[serde(default, rename = "for")]
    pub hold: f64,
    /// What is wrong, in one line.
    pub message: String,
    /// What to check.
    pub advice: String,
    /// The rule's annotations, with their templates expanded.
    pub annotations: BTreeMap<String, String>,
    /// The number that the rule compared when the state last changed, in base units. Null if it is
    /// unknown or infinite.
    pub value: Option<f64>,
    /// The unit of `value` and of the trend.
    pub unit: Option<Unit>,
    /// What the node observed when the alert fired.
    pub evidence: AlertEvidence,
    /// For an alert that another program sent, the address of its page about it.
    #[serde(default)]
    pub link: Option<String>,
    /// Why no notification is sent, such as a silence or another alert that inhibits it.
    pub suppressed: Option<String>,
}

impl Alert {
    /// Returns the end of its `for`, which Prometheus gives to Alertmanager as `startsAt`.
    pub fn starts_at(&self) -> Timestamp {
        Timestamp::from_seconds(self.since.as_seconds() + self.hold)
    }

    /// Returns the labels before external labels and relabelling, as Prometheus lists them.
    pub fn rule_labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.labels.clone();
        labels.extend(self.relabelled.clone());
        labels.retain(|_, value| !value.is_empty());
        labels
    }
}

/// What a node observed when an alert fired.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AlertEvidence {
    /// Values from up to five minutes before, oldest first.
    pub trend: Vec<f64>,
    /// The processes that used the most CPU or memory, if the rule is about that.
    pub processes: Vec<String>,
    /// A selector for the metric to chart.
    pub metric: Option<String>,
}

/// The state of an alert.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlertState {
    /// The condition has not yet held for the rule's `for` duration.
    #[default]
    Pending,
    /// The condition has held for long enough.
    Firing,
    /// The alert fired repeatedly, and counts as firing until the condition is stable.
    Flapping,
    /// The alert has ended.
    Resolved,
}

impl AlertState {
    /// Returns whether the state is firing or flapping.
    pub const fn is_firing(self) -> bool {
        matches!(self, AlertState::Firing | AlertState::Flapping)
    }

    /// Returns the name used in JSON and for display.
    pub const fn name(self) -> &'static str {
        match self {
            AlertState::Pending => "pending",
            AlertState::Firing => "firing",
            AlertState::Flapping => "flapping",
            AlertState::Resolved => "resolved",
        }
    }
}

/// How urgent an alert is.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum AlertSeverity {
    /// Needs no response.
    Info,
    /// Needs attention soon.
    #[default]
    Warning,
    /// Needs attention now.
    Critical,
}

impl AlertSeverity {
    /// Returns the name used in JSON and for display.
    pub const fn name(self) -> &'static str {
        match self {
            AlertSeverity::Info => "info",
            AlertSeverity::Warning => "warning",
            AlertSeverity::Critical => "critical",
        }
    }
}

impl std::str::FromStr for AlertSeverity {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Info, Self::Warning, Self::Critical]
            .into_iter()
            .find(|severity| severity.name() == text)
            .ok_or("expected info, warning or critical")
    }
}
