//! Silences, and the alerts that they cover.

use peermon_alert_rules::cluster::clock::SilenceTime;
use peermon_api::Alert;
use peermon_model::{Matcher, Matchers, NodeId, NodeRefs, Snapshot, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use utoipa::ToSchema;

/// The labels of an alert that have the name of its node.
const NODE_LABELS: [&str; 2] = ["node", peermon_model::names::INSTANCE];

/// Stops the notifications and actions of matching alerts for a while.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Silence {
    /// The ID.
    pub id: String,
    /// What an alert must match, such as `team=~"a|b"`.
    #[serde(rename = "match")]
    #[schema(value_type = Vec<String>)]
    pub matchers: Matchers,
    /// The nodes, or empty for all.
    pub nodes: BTreeSet<String>,
    /// The members among them. The silence follows these through a rename.
    #[serde(default, skip_serializing_if = "NodeRefs::is_empty")]
    #[schema(required = false)]
    pub node_ids: NodeRefs,
    /// When it was created, in Unix seconds.
    #[serde(default)]
    pub created: Timestamp,
    /// The start, in Unix seconds, unless it began at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Timestamp>,
    /// The end, in Unix seconds.
    pub until: Timestamp,
    /// Who created it.
    pub author: peermon_model::Principal,
    /// The name that a client of Alertmanager's API gave as the creator. Nothing verifies it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The ID of the silence in an Alertmanager from which it was copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<String>,
    /// Why it was created.
    pub comment: String,
    /// Further texts, such as a link to a ticket. They have no effect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false)]
    pub annotations: BTreeMap<String, String>,
    /// The ID of the member that silenced itself. The silence covers no other member's alerts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub member: Option<NodeId>,
    /// Whether it was created with a drain. It then ends for each node whose drain is removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_drain: bool,
}

impl Silence {
    /// Returns the text that explains why an alert under this silence is not sent.
    pub(crate) fn reason(&self) -> String {
        format!("silenced by {}", self.id)
    }

    /// Returns whether the silence is in force at `time`.
    pub fn is_active(&self, time: Timestamp) -> bool {
        self.window(time)
            .is_some_and(|window| window.contains(&time))
    }

    /// Returns the period of the silence, unless that has ended by `time`.
    pub fn window(&self, time: Timestamp) -> Option<Range<Timestamp>> {
        // Let the silence apply from up to `CLOCK_LEAD_MAX` before `created`, because the clock of the node that
        // created it may be ahead of this node's. The limit matters if that clock was years ahead: `until` is then
        // years away too, and the silence would hide alerts for all those years.
        let earliest = self.created - CLOCK_LEAD_MAX;
        let start = self.start.map_or(earliest, |start| start.max(earliest));

        (start.max(time) < self.until).then_some(start..self.until)
    }

    /// Returns the node name that a matcher on `node` or `instance` requires, such as `n1` for `node="n1"`.
    pub fn matched_node(&self) -> Option<&str> {
        self.matchers.iter().find_map(node_name)
    }

    /// Returns whether the silence mutes `alert` at `time`.
    ///
    /// `origin` is the node that raised the alert, or `None` for an alert from the cluster table. `member` is the
    /// member that the alert is about, and `host` is the member that the alert's target names.
    pub(crate) fn covers(
        &self,
        alert: &Alert,
        origin: Option<NodeId>,
        member: Option<NodeId>,
        host: Option<TargetHost<'_>>,
        table: &Snapshot,
        time: SilenceTime,
    ) -> bool {
        // Match the member by ID as well as by name, because an alert can still have the name that its node had before
        // a rename.
        let has_id = member.is_some_and(|id| self.node_ids.contains(id));
        let has_name = |name: &str| {
            self.nodes.contains(name) && self.node_ids.current_name(name, table) == name
        };
        let has_host = host.is_some_and(|TargetHost { member, .. }| {
            self.node_ids.contains(member.record.id) || has_name(member.record.name.as_str())
        });
        let is_about_its_nodes =
            has_id || has_host || self.nodes.is_empty() || has_name(&alert.node);
        // A silence that a member created for itself (`self.member`) extends to a target with the member's host name
        // only if the member may poll that target. Otherwise a member could silence any target by taking its name.
        let poller = host
            .filter(|host| host.may_poll)
            .map(|host| host.member.record.id);
        let has_labels = self.matchers.iter().all(|matcher| {
            let value = alert.labels.get(matcher.label()).map_or("", String::as_str);
            match node_name(matcher).filter(|name| self.matched_node() == Some(name)) {
                Some(name) => {
                    (has_id && value == alert.node)
                        || value == self.node_ids.current_name(name, table)
                }
                None => matcher.matches(value),
            }
        });
        // `time.alternative` is a second estimate of the current time, and the silence applies if it is active at
        // either. Raise that estimate to at least `created`: the silence exists, so its creation cannot be in the
        // future.
        let alternative = time.alternative.map(|other| other.max(self.created));
        self.member
            .is_none_or(|only| [origin.or(member), poller].contains(&Some(only)))
            && is_about_its_nodes
            && has_labels
            && (self.is_active(time.now) || alternative.is_some_and(|other| self.is_active(other)))
    }
}

/// The member that a polled target names, as `n1:9100` names `n1`.
#[derive(Clone, Copy)]
pub(crate) struct TargetHost<'a> {
    pub(crate) member: &'a peermon_model::NodeEntry,
    /// Whether the member is among the nodes that may poll the target.
    pub(crate) may_poll: bool,
}

fn node_name(matcher: &Matcher) -> Option<&str> {
    let is_about_node = NODE_LABELS.contains(&matcher.label());
    matcher.required_value().filter(|_| is_about_node)
}

/// How far ahead of this node's clock another node's times may be. It allows for a wrong time zone.
pub(crate) const CLOCK_LEAD_MAX: std::time::Duration = std::time::Duration::from_hours(24);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_from_a_clock_that_was_far_ahead_hides_nothing() {
        let hour = |count: i64| Timestamp::from_millis(count * 3_600_000);
        let silence = Silence {
            created: hour(1000),
            until: hour(1001),
            ..Silence::default()
        };
        assert!(silence.is_active(hour(998)));
        assert!(!silence.is_active(hour(100)));
    }
}
