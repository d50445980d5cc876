//! Rules and silences.

use crate::clock::SilenceTime;
use crate::routing::{Routing, RoutingConfig};
use crate::{CLOCK_LEAD_MAX, Recurrence};
use peermon_api::{Alert, AlertSeverity};
use peermon_model::{Labels, Matcher, Matchers, NodeId, Timestamp, units};
use peermon_model::{NodeRefs, Snapshot};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;
use utoipa::ToSchema;

/// The labels of an alert that have the name of its node.
const NODE_LABELS: [&str; 2] = ["node", peermon_model::names::INSTANCE];

/// The cluster settings that an [`Alerter`](crate::Alerter) follows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Policy {
    /// The rules by name, including the default rules.
    pub rules: BTreeMap<String, AlertRule>,
    /// When each stored rule was last changed. No alert of it can have begun earlier, unless `ALERTS` says so.
    pub rule_times: BTreeMap<String, Timestamp>,
    /// The routing of each receiver, by name.
    pub receivers: BTreeMap<String, Routing>,
    /// The route tree, the inhibition rules and the time intervals.
    pub routing: RoutingConfig,
    /// The time zone that `.Local` means in the templates of rules.
    pub local_zone: Option<crate::routing::Zone>,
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
    /// The targets that stand for members.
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

/// Returns the rules that apply until an administrator replaces them.
pub fn default_rules() -> BTreeMap<String, AlertRule> {
    DEFAULT_RULES.clone()
}

pub(crate) static DEFAULT_RULES: LazyLock<BTreeMap<String, AlertRule>> = LazyLock::new(|| {
    toml::from_str(include_str!("defaults.toml")).expect("the default rules are valid")
});

/// A condition to alert on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AlertRule {
    /// A PromQL query, such as `peermon_filesystem_used_ratio > 90%`. Each series that it returns is
    /// an alert.
    pub when: String,
    /// How long the query must return a series before the alert fires.
    #[serde(rename = "for")]
    pub for_duration: Seconds,
    /// How long the alert keeps firing after the query has stopped returning its series.
    pub keep_firing_for: Seconds,
    /// A PromQL query that must also return the series before the alert is resolved.
    pub clear: Option<String>,
    /// The severity.
    pub severity: AlertSeverity,
    /// Labels to add to the alerts, whose values are Go templates, or to the recorded series.
    pub labels: BTreeMap<String, String>,
    /// Texts to add to the alerts, as Go templates with `$labels` and `$value`.
    pub annotations: BTreeMap<String, String>,
    /// The one-line text of the alerts, as a Go template. Defaults to the annotation `summary`.
    pub message: Option<String>,
    /// What to check. Defaults to the annotation `description`.
    pub advice: String,
    /// Makes this a recording rule, which publishes the result of `when` under this metric name.
    pub record: Option<String>,
    /// The name of the alerts, if it is not that of the rule. Several rules can share it.
    pub alert_name: Option<String>,
    /// The group of a Prometheus rule file that the rule came from.
    pub group: Option<String>,
    /// Whether `peermon import` added it, and so removes it once the files no longer have it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub imported: bool,
    /// Whether it was imported with scrape jobs, and so sees what Prometheus would: neither the daemons' own
    /// series nor the labels of nodes. This has no effect if `when` names one of peermon's metrics.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ignores_daemons: bool,
    /// The time between evaluations of a recording rule, or of a rule that spans nodes.
    pub interval: Option<Seconds>,
    /// An evaluation fails if it returns more series than this in the whole cluster. Its alerts then end.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub limit: Option<std::num::NonZeroUsize>,
    /// An alert that fires this many times in ten minutes is flapping. 0 turns detection off.
    pub flap_limit: u8,
    /// What the node does while the alert fires.
    pub action: AlertAction,
    /// Whether the rule is evaluated.
    pub enabled: bool,
}

impl Default for AlertRule {
    fn default() -> Self {
        AlertRule {
            when: String::new(),
            for_duration: Seconds::default(),
            keep_firing_for: Seconds::default(),
            clear: None,
            severity: AlertSeverity::default(),
            labels: Labels::new(),
            annotations: BTreeMap::new(),
            message: None,
            advice: String::new(),
            record: None,
            alert_name: None,
            group: None,
            imported: false,
            ignores_daemons: false,
            interval: None,
            limit: None,
            flap_limit: 6,
            action: AlertAction::default(),
            enabled: true,
        }
    }
}

/// What a node does about its own alert.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AlertAction {
    /// Take the node out of placement until the alert is resolved.
    pub drain: bool,
    /// The name of a command under `[alerts.commands]` in the node's configuration.
    pub run: Option<String>,
    /// How many times to run the command while the alert keeps firing.
    pub attempts: u32,
    /// The minimum time between runs.
    pub cooldown: Seconds,
    /// The time after which the command is killed.
    pub timeout: Seconds,
    /// Notify and drain only if the alert still fires one cooldown after the last attempt.
    pub escalate: bool,
}

impl Default for AlertAction {
    fn default() -> Self {
        AlertAction {
            drain: false,
            run: None,
            attempts: 1,
            cooldown: Seconds(300.0),
            timeout: Seconds(30.0),
            escalate: false,
        }
    }
}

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
    /// Limits it to recurring windows between the start and the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recurrence: Option<Recurrence>,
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
    /// The ID of the member that silenced itself. The silence covers no other member's alerts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub member: Option<NodeId>,
    /// Whether it was created with a drain. It then ends for each node whose drain is removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_drain: bool,
}

impl Silence {
    /// Says why an alert that it covers is not sent.
    pub(crate) fn reason(&self) -> String {
        format!("silenced by {}", self.id)
    }

    /// Returns whether the silence is in force at `time`.
    pub fn is_active(&self, time: Timestamp) -> bool {
        self.window(time)
            .is_some_and(|window| window.contains(&time))
    }

    /// Returns the period of silence that contains `time`, or else the next one, if there is any.
    pub fn window(&self, time: Timestamp) -> Option<Range<Timestamp>> {
        // The author's clock may be a little ahead. If it was years ahead, the silence must not hide
        // alerts for all those years.
        let earliest = self.created - CLOCK_LEAD_MAX;
        let start = self.start.map_or(earliest, |start| start.max(earliest));

        let mut window = start..self.until;
        if let Some(recurrence) = &self.recurrence {
            let next = recurrence.window(time.max(start))?;
            window = next.start.max(start)..next.end.min(self.until);
        }
        (window.start.max(time) < window.end).then_some(window)
    }

    /// Returns the name that `node` or `instance` must equal.
    pub fn matched_node(&self) -> Option<&str> {
        self.matchers.iter().find_map(node_name)
    }

    /// `origin` raised the alert, unless it is from the cluster table. `member` is the member that
    /// it is about, and `host` the one that its target names.
    pub(crate) fn covers(
        &self,
        alert: &Alert,
        origin: Option<NodeId>,
        member: Option<NodeId>,
        host: Option<TargetHost<'_>>,
        table: &Snapshot,
        time: SilenceTime,
    ) -> bool {
        // An alert can still have the name that its node had before a rename.
        let has_id = member.is_some_and(|id| self.node_ids.contains(id));
        let has_name = |name: &str| {
            self.nodes.contains(name) && self.node_ids.current_name(name, table) == name
        };
        let has_host = host.is_some_and(|TargetHost { member, .. }| {
            self.node_ids.contains(member.record.id) || has_name(member.record.name.as_str())
        });
        let is_about_its_nodes =
            has_id || has_host || self.nodes.is_empty() || has_name(&alert.node);
        // A member chooses its names, so it can silence only the targets whose samples it could forge.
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
        // Whatever the clocks say, a silence that exists has been created.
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
    /// Whether it is among the nodes that may poll the target.
    pub(crate) may_poll: bool,
}

fn node_name(matcher: &Matcher) -> Option<&str> {
    let is_about_node = NODE_LABELS.contains(&matcher.label());
    matcher.required_value().filter(|_| is_about_node)
}

/// A duration in seconds. Requests and files may also use a string such as `"5m"`.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd, Serialize, ToSchema)]
#[schema(as = AlertDuration)]
pub struct Seconds(f64);

impl Seconds {
    /// Returns the duration.
    pub fn get(self) -> Duration {
        Duration::from_secs_f64(self.0)
    }
}

impl From<Duration> for Seconds {
    fn from(duration: Duration) -> Self {
        Seconds(duration.as_secs_f64())
    }
}

impl std::str::FromStr for Seconds {
    type Err = units::ParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        units::parse_duration(text).map(Seconds::from)
    }
}

impl<'de> Deserialize<'de> for Seconds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "expected a duration such as \"5m\"")]
        enum Written {
            Number(f64),
            Text(String),
        }

        let text = match Written::deserialize(deserializer)? {
            Written::Number(seconds) => seconds.to_string(),
            Written::Text(text) => text,
        };
        text.parse().map_err(serde::de::Error::custom)
    }
}
