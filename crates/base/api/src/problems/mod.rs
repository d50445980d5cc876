//! What is wrong with nodes. The web UI, `top` and `status` all show this one list.

mod node;
#[cfg(test)]
mod tests;

use crate::hardware::FaultView;
use crate::{Alert, AlertSeverity, Call, NodeView, Route, State, ZoneView};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use utoipa::ToSchema;

/// Lists what is wrong with nodes, zones and targets, from their state, vitals, probes and alerts.
///
/// Something that shows in several of these is listed once.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListProblems {
    /// A node name or ID. Lists only its problems, and adds the details of its hardware faults.
    pub node: Option<String>,
}

impl Call for ListProblems {
    type Response = ProblemList;
    const ROUTE: Route = Route::query("problems").timeout(Duration::from_secs(30));
}

/// The current problems.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ProblemList {
    /// The problems, most severe first.
    pub problems: Vec<Problem>,
    /// Why problems may be missing.
    pub warnings: Vec<String>,
}

/// Something that is wrong with a node, a target, a zone or the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// The name of the node or target. Empty for a zone or the whole cluster.
    pub node: String,
    /// The node's ID, if it is in the cluster table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<String>,
    /// The zone, for a problem of nodes that a summarised zone does not list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// A heading that is the same wherever the problem occurs, such as `down` or a rule's name.
    pub kind: String,
    /// One word, for a small tile.
    pub tag: String,
    /// What is wrong, without the name of the node.
    pub message: String,
    /// How urgent it is. A suppressed alert and an acknowledged fault are `info`.
    pub severity: AlertSeverity,
    /// How long it has lasted, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seconds: Option<f64>,
    /// The alert that reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alert: Option<ProblemAlert>,
    /// The hardware fault behind it. Only the list of one node has these.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<Box<FaultView>>,
}

/// Refers to an entry in the list of alerts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProblemAlert {
    /// The alert's ID.
    pub id: String,
    /// The name of its rule.
    pub name: String,
    /// Why no notification is sent, such as a silence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suppressed: Option<String>,
}

impl Problem {
    /// Returns whether this is only an alert that is silenced or inhibited.
    pub fn is_suppressed(&self) -> bool {
        let is_muted = |alert: &ProblemAlert| alert.suppressed.is_some();
        self.severity == AlertSeverity::Info && self.alert.as_ref().is_some_and(is_muted)
    }

    fn new(kind: &str, tag: &str, message: impl Into<String>, severity: AlertSeverity) -> Problem {
        Problem {
            kind: kind.into(),
            tag: tag.into(),
            message: message.into(),
            severity,
            ..Problem::default()
        }
    }
}

/// Returns the problems of a cluster, most severe first.
pub fn of_cluster(
    nodes: &[NodeView],
    zones: &[ZoneView],
    alerts: &[Alert],
    now: Timestamp,
) -> Vec<Problem> {
    let mut by_node = BTreeMap::<&str, Vec<&Alert>>::new();
    for alert in alerts.iter().filter(|alert| alert.state.is_firing()) {
        by_node.entry(&alert.node).or_default().push(alert);
    }

    let mut problems = Vec::new();
    for view in nodes {
        let alerts = by_node.get(view.name.as_str());
        let alerts = alerts.map(Vec::as_slice).unwrap_or_default();
        problems.extend(node::problems(view, alerts, &[], now));
    }
    problems.extend(zones.iter().filter_map(|zone| unlisted_down(zone, nodes)));

    let listed = BTreeSet::from_iter(nodes.iter().map(|view| view.name.as_str()));
    by_node.retain(|name, _| !listed.contains(name));
    let others = by_node.into_values().flatten();
    problems.extend(others.map(|alert| node::from_alert(alert, now)));

    problems.sort_by_key(|problem| Reverse(problem.severity));
    problems
}

/// Returns the problems of one node, most severe first. `faults` are that node's.
pub fn of_node(
    view: &NodeView,
    alerts: &[Alert],
    faults: &[FaultView],
    now: Timestamp,
) -> Vec<Problem> {
    let is_own = |alert: &&Alert| alert.state.is_firing() && alert.node == view.name;
    let alerts = Vec::from_iter(alerts.iter().filter(is_own));
    node::problems(view, &alerts, faults, now)
}

/// Reports the nodes of a summarised zone that only its totals show to be missing.
fn unlisted_down(zone: &ZoneView, nodes: &[NodeView]) -> Option<Problem> {
    let totals = zone.totals.as_ref().filter(|_| zone.partial)?;
    let is_missing = |view: &&NodeView| {
        view.zone == zone.name && matches!(view.state, State::Down | State::Left)
    };
    let listed = nodes.iter().filter(is_missing).count();
    let message = match (totals.down as usize).saturating_sub(listed) {
        0 => return None,
        1 => "1 unlisted node is down or stopped".into(),
        count => format!("{count} unlisted nodes are down or stopped"),
    };
    Some(Problem {
        zone: Some(zone.name.clone()),
        ..Problem::new("unlisted nodes", "down", message, AlertSeverity::Warning)
    })
}
