//! A scenario: targets, rules, receivers, queries and a schedule of faults, as a TOML file.
//!
//! Times are in seconds since the targets began to return samples. Nodes are numbered from 1.

mod exposition;
mod fault;
mod generate;
mod placement;
mod schedule;

pub use exposition::{Function, Series};
pub use fault::{Fault, FaultKind};

use crate::grammar::Query;
use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

/// The time by which a sample's timestamp may precede the target's response, in seconds.
pub const SCRAPE_LATENCY_MAX: f64 = 0.3;
/// The default rule that reports a dead node. It is the only default rule that scenarios keep.
pub const NODE_DOWN: &str = "node-down";
/// The `for` duration of [`NODE_DOWN`] in seconds.
pub const NODE_DOWN_FOR: u32 = 15;

/// Everything that one run of the differential test does.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Determines the node IDs, and with them which of several nodes polls or sends.
    pub seed: u32,
    /// The number of nodes, from 3 to 5.
    pub nodes: usize,
    /// The time between scrapes, and between evaluations of rules.
    pub interval: u32,
    /// The length of the run.
    pub duration: u32,
    /// What goes wrong, and when.
    #[serde(default, rename = "fault")]
    pub faults: Vec<Fault>,
    /// What is scraped.
    #[serde(rename = "target")]
    pub targets: Vec<Target>,
    /// Webhooks, which all get every alert.
    #[serde(default, rename = "receiver")]
    pub receivers: Vec<Receiver>,
    /// Alerting rules.
    #[serde(default, rename = "alert")]
    pub alerts: Vec<AlertingRule>,
    /// Recording rules.
    #[serde(default, rename = "record")]
    pub records: Vec<RecordingRule>,
    /// What every node is asked, during and after the run.
    #[serde(default, rename = "query")]
    pub queries: Vec<Query>,
}

/// An exporter, which is one source in peermon.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Target {
    /// The label `job`, which is unique.
    pub job: String,
    /// The label `instance`, which several targets can share.
    pub instance: String,
    /// The nodes that may poll it.
    pub pollers: Vec<usize>,
    /// What it returns.
    pub series: Vec<Series>,
}

/// A webhook.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Receiver {
    /// Its name.
    pub name: String,
    /// The nodes that may send to it.
    pub senders: Vec<usize>,
}

/// A rule that raises alerts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AlertingRule {
    /// The label `alertname`.
    pub name: String,
    /// How long the condition must hold.
    #[serde(default, rename = "for")]
    pub pending: u32,
    /// The condition.
    pub query: Query,
}

/// A rule that stores its result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordingRule {
    /// The name of the new metric.
    pub name: String,
    /// Its value.
    pub query: Query,
}

impl Scenario {
    /// Parses a scenario file.
    ///
    /// # Errors
    ///
    /// Fails if it is invalid, or refers to a node, job or receiver that it does not have.
    pub fn parse(text: &str) -> Result<Scenario> {
        let scenario: Scenario = toml::from_str(text)?;
        ensure!((3..=5).contains(&scenario.nodes), "nodes must be 3 to 5");
        ensure!(scenario.interval > 0, "interval must be positive");

        let pollers = scenario.targets.iter().flat_map(|target| &target.pollers);
        let senders = scenario.receivers.iter().flat_map(|r| &r.senders);
        let victims = scenario.faults.iter().flat_map(|fault| fault.kind.nodes());
        for node in pollers.chain(senders).chain(victims) {
            let exists = (1..=scenario.nodes).contains(node);
            ensure!(exists, "there is no node {node}");
        }

        for job in scenario.faults.iter().filter_map(|fault| fault.kind.job()) {
            let exists = scenario.targets.iter().any(|target| target.job == job);
            ensure!(exists, "there is no job {job}");
        }
        for name in scenario.faults.iter().filter_map(|f| f.kind.receiver()) {
            let exists = scenario.receivers.iter().any(|r| r.name == name);
            ensure!(exists, "there is no receiver {name}");
        }
        Ok(scenario)
    }

    /// Returns the text of the scenario's file.
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("a scenario has only values that TOML supports")
    }

    /// Returns by how many seconds the clock of `node` is ahead.
    pub fn clock_error(&self, node: usize) -> f64 {
        let offsets = self.faults.iter().map(|fault| match fault.kind {
            FaultKind::ClockError { node: wrong, ahead } if wrong == node => ahead,
            _ => 0.0,
        });
        offsets.sum()
    }

    /// Returns the largest difference between the errors of two timestamps, in seconds.
    pub fn timestamp_error(&self) -> f64 {
        let errors = (1..=self.nodes).map(|node| self.clock_error(node).abs());
        SCRAPE_LATENCY_MAX + errors.sum::<f64>()
    }

    /// Returns the faults of the target `job`.
    pub fn faults_of(&self, job: &str) -> impl Iterator<Item = &Fault> {
        let faults = self.faults.iter();
        faults.filter(move |fault| fault.kind.job() == Some(job))
    }

    /// Returns the nodes that may poll `target` at `time`.
    pub fn pollers_at<'a>(&'a self, target: &'a Target, time: f64) -> &'a [usize] {
        let mut current = &target.pollers;
        for fault in self.faults_of(&target.job).filter(|fault| fault.at <= time) {
            if let FaultKind::SourceMoved { pollers, .. } = &fault.kind {
                current = pollers;
            }
        }
        current
    }
}

/// Returns the name of the node with the given number.
pub fn node_name(node: usize) -> String {
    format!("node-{node}")
}
