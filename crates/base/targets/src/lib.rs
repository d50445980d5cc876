//! Polled devices and hosts: their endpoints, and which nodes poll them.

mod holdings;
mod summary;

pub use holdings::{HeldJob, Holdings, ListHeld};
pub use summary::Summary;

use peermon_api::{Call, Route};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The description of a target whose series are a member's host metrics, in place of a scrape.
pub const FROM_DAEMON: &str = "host metrics from the daemon";

/// Lists the devices and hosts that nodes poll.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListTargets {
    /// Lists only this target, and includes its ports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Includes the labels before relabelling, and the dropped targets. A `name` does so too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub details: bool,
}

impl ListTargets {
    /// Returns the request for one target, or for all without their details.
    pub fn named(name: Option<String>) -> ListTargets {
        ListTargets {
            name,
            details: false,
        }
    }

    /// Returns whether the response has the details.
    pub fn has_details(&self) -> bool {
        self.details || self.name.is_some()
    }
}

impl Call for ListTargets {
    type Response = TargetList;
    const ROUTE: Route = Route::query("targets");
}

/// Describes the scrape jobs that this node knows, without anything that can be secret.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GetScrapeSummary {}

impl Call for GetScrapeSummary {
    type Response = ScrapeSummary;
    const ROUTE: Route = Route::query("targets/jobs");
}

/// The public part of what a `prometheus.yml` would say.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ScrapeSummary {
    /// The labels that series and alerts get when they leave the cluster.
    pub external_labels: BTreeMap<String, String>,
    /// The jobs, including those without targets.
    pub jobs: Vec<ScrapeJob>,
}

/// A source that scrapes exporters.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ScrapeJob {
    /// The name of the source.
    pub source: String,
    /// The label `job`, before relabelling.
    pub job: String,
    /// Seconds between scrapes.
    pub interval: f64,
    /// Seconds after which a scrape is stopped.
    pub timeout: f64,
    /// The major version of the Prometheus that it replaces, if that is known.
    pub prometheus_version: Option<u8>,
}

/// The devices and hosts that nodes poll.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TargetList {
    /// One entry for each target and source that reports it, sorted by name.
    pub targets: Vec<TargetView>,
    /// The targets of jobs that no node has reported. They have an `error` if none can poll them.
    #[serde(default)]
    pub pending: Vec<TargetView>,
    /// Up to 2,000 addresses that jobs do not poll, each with the reason as its `error`.
    #[serde(default)]
    pub dropped: Vec<TargetView>,
    /// The number of such addresses, also if the request did not ask for details.
    #[serde(default)]
    pub dropped_total: usize,
    /// The errors of nodes that did not answer, by node.
    pub unanswered: BTreeMap<String, String>,
}

/// A device or host, as one source reports it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TargetView {
    /// The name, which selects the target wherever a node's name does.
    pub name: String,
    /// Whether the last poll succeeded.
    pub up: bool,
    /// Why it did not.
    pub error: Option<String>,
    /// The name of the source.
    pub source: String,
    /// The kind of the source.
    pub kind: String,
    /// The node that runs the source.
    pub node: String,
    /// When the target was last up, in Unix seconds.
    pub last_seen: Option<Timestamp>,
    /// The URL or address that is read, without the parts that can be secret.
    #[serde(default)]
    pub address: String,
    /// The labels that its series get.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The labels before relabelling, if the request asked for details.
    #[serde(default)]
    pub discovered_labels: BTreeMap<String, String>,
    /// Seconds between polls.
    #[serde(default)]
    pub interval: f64,
    /// Seconds after which a poll is stopped.
    #[serde(default)]
    pub timeout: f64,
    /// When the last poll ended, in Unix seconds.
    pub last_run: Option<Timestamp>,
    /// Seconds that the last poll took.
    pub duration: Option<f64>,
    /// The number of series.
    pub series: usize,
    /// Descriptive text, such as the model and location.
    pub facts: BTreeMap<String, String>,
    /// The number of network ports.
    pub ports_total: usize,
    /// The number of ports that are up.
    pub ports_up: usize,
    /// The ports, if the request named the target.
    pub ports: Vec<TargetPort>,
}

impl TargetView {
    /// Returns whether the series are a member's host metrics, in place of a scrape.
    pub fn is_from_daemon(&self) -> bool {
        self.facts
            .get("description")
            .is_some_and(|text| text == FROM_DAEMON)
    }

    /// Returns the error of a target that is down, or else its description.
    pub fn detail(&self) -> &str {
        let description = || self.facts.get("description");
        self.error
            .as_ref()
            .or_else(description)
            .map_or("", String::as_str)
    }
}

/// A network port of a switch or host. Values that are not known are null.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TargetPort {
    /// The port's name.
    pub port: String,
    /// The description that an administrator gave it.
    pub alias: Option<String>,
    /// Whether it has a link.
    pub up: Option<bool>,
    /// The link speed in bytes per second.
    pub speed: Option<f64>,
    /// Bytes received per second.
    pub rx_bytes: Option<f64>,
    /// Bytes sent per second.
    pub tx_bytes: Option<f64>,
    /// Errors per second, in both directions.
    pub errors: Option<f64>,
    /// Dropped packets per second, in both directions.
    pub drops: Option<f64>,
}

impl TargetPort {
    /// Returns the fraction of the speed that the busier direction uses.
    pub fn utilisation(&self) -> Option<f64> {
        let speed = self.speed.filter(|speed| *speed > 0.0)?;
        Some(self.rx_bytes?.max(self.tx_bytes?) / speed)
    }
}
