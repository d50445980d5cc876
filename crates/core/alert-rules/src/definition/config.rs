//! A rule as an administrator writes it.

use peermon_api::AlertSeverity;
use peermon_model::{Labels, units};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;
use utoipa::ToSchema;

/// Returns the rules that apply until an administrator replaces them.
pub fn default_rules() -> BTreeMap<String, AlertRule> {
    DEFAULT_RULES.clone()
}

/// The built-in rules from `defaults.toml`, by name.
pub static DEFAULT_RULES: LazyLock<BTreeMap<String, AlertRule>> = LazyLock::new(|| {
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
