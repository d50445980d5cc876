//! The cluster settings for alerting.

use super::silence::Silence;
use crate::routing::{Routing, RoutingConfig};
use peermon_alert_rules::definition::config::AlertRule;
use peermon_alert_template::Zone;
use peermon_api::Alert;
use peermon_model::{NodeId, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// The cluster settings that configure an `Alerter`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Policy {
    /// The rules by name, including the default rules.
    pub rules: BTreeMap<String, AlertRule>,
    /// When each stored rule was last changed, by name. An alert of the rule is not dated back to before that change,
    /// unless the recorded `ALERTS` series shows that it was already active.
    pub rule_times: BTreeMap<String, Timestamp>,
    /// Which alerts each receiver gets and when, by receiver name. A receiver either uses routes of the tree in
    /// `routing`, or has its own route outside the tree.
    pub receivers: BTreeMap<String, Routing>,
    /// The route tree, the inhibition rules and the time intervals.
    pub routing: RoutingConfig,
    /// The time zone that `.Local` means in the templates of rules.
    pub local_zone: Option<Zone>,
    /// The silences by ID.
    pub silences: BTreeMap<String, Silence>,
    /// How many nodes rules may drain. The default is a tenth of the cluster, and at least one.
    pub drain_limit: Option<usize>,
    /// A value that changes whenever an administrator undrains this node.
    pub undrain: String,
    /// The nodes that an administrator has forgotten.
    pub removed: BTreeSet<NodeId>,
    /// The former installations of machines that have been reinstalled.
    pub replaced: BTreeSet<NodeId>,
    /// The external labels, and the relabelling of alerts.
    pub site_labels: peermon_relabel::SiteLabels,
    /// The polled targets that duplicate a member's host metrics under their own labels. A selector that matches both
    /// copies sees only the target's, so that nothing is counted twice.
    pub host_targets: peermon_model::HostTargets,
}

impl Policy {
    /// Returns whether an alert is from a rule that was written for peermon, and not for Prometheus.
    pub(crate) fn is_native(&self, alert: &Alert) -> bool {
        self.rules
            .get(&alert.name)
            .is_some_and(|rule| rule.group.is_none())
    }

    /// Returns the names of the alerts of the enabled rules.
    pub(crate) fn alert_names(&self) -> impl Iterator<Item = &String> {
        let enabled = self.rules.iter().filter(|(_, rule)| rule.enabled);
        enabled.map(|(name, rule)| rule.alert_name.as_ref().unwrap_or(name))
    }
}
