//! The contents of a scenario file.

use crate::{Fault, FaultKind, Series};
use anyhow::{Context, Result, ensure};
use peermon_promql::Query;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// The job whose instances are the nodes. Its series are not scraped, but measured or pushed.
pub const NODE_JOB: &str = "node";
pub(crate) const NODES_MAX: usize = 32;

/// A site, and what happens to it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Determines the node IDs, and in the simulator every other random choice.
    pub seed: u32,
    /// The number of nodes, including any that joins later.
    pub nodes: usize,
    /// This many of the first nodes may change settings. The others are plain members.
    pub administrators: usize,
    /// The nodes with the label `ephemeral=true`.
    #[serde(default)]
    pub ephemeral: Vec<usize>,
    /// The node on whose machine the receivers run, as a mail relay may. Without one, they have a machine of their own.
    #[serde(default)]
    pub receiver_host: Option<usize>,
    /// The time between scrapes, and by default between evaluations of rules.
    pub interval: u32,
    /// A shorter time between evaluations of rules. The oracle's bounds still follow from `interval`.
    #[serde(default)]
    pub evaluation_interval: Option<u32>,
    /// The length of the run.
    pub duration: u32,
    /// Whether every difference fails the run, whatever its faults and even if it does no harm.
    #[serde(default)]
    pub is_strict: bool,
    /// PromQL about the scraped series, which the nodes are asked during the run and at its end.
    #[serde(default)]
    pub queries: Vec<String>,
    /// The grouping and timing of notifications.
    pub route: Route,
    /// What goes wrong or is changed, in order of time.
    #[serde(default, rename = "fault")]
    pub faults: Vec<Fault>,
    /// Webhooks.
    #[serde(default, rename = "receiver")]
    pub receivers: Vec<Receiver>,
    /// Recording rules, which come first in the one rule group.
    #[serde(default, rename = "record")]
    pub records: Vec<RecordingRule>,
    /// Alerting rules, besides peermon's default rules.
    #[serde(default, rename = "alert")]
    pub alerts: Vec<AlertingRule>,
    /// Inhibition rules.
    #[serde(default, rename = "inhibition")]
    pub inhibitions: Vec<Inhibition>,
    /// Where the samples come from.
    #[serde(default, rename = "job")]
    pub jobs: Vec<Job>,
}

/// Targets that have the same series.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Job {
    /// The label `job`.
    pub name: String,
    /// The number of targets, which are numbered from 1.
    pub targets: usize,
    /// The nodes that may poll them. Without any, all may.
    #[serde(default)]
    pub pollers: Vec<usize>,
    /// How long each target takes to answer. Keep it below the scrape timeout.
    #[serde(default)]
    pub scrape_duration: u32,
    /// What each target returns.
    pub series: Vec<Series>,
}

/// The options of Alertmanager's root route.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "the fields are Alertmanager's")]
pub struct Route {
    pub group_by: Vec<String>,
    pub group_wait: u32,
    pub group_interval: u32,
    pub repeat_interval: u32,
}

/// A webhook, and the route to it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Receiver {
    /// Its name.
    pub name: String,
    /// Whether it gets only critical alerts.
    #[serde(default)]
    pub only_critical: bool,
    /// The nodes that may send to it. Without any, all may.
    #[serde(default)]
    pub senders: Vec<usize>,
}

/// A rule that raises alerts. Their annotation `value` is `$value`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AlertingRule {
    /// The label `alertname`.
    pub name: String,
    /// The condition.
    pub expr: String,
    /// How long the condition must hold.
    #[serde(default, rename = "for")]
    pub hold: u32,
    /// How long an alert outlasts its condition.
    #[serde(default)]
    pub keep_firing_for: u32,
    /// Whether the label `severity` is `critical` instead of `warning`.
    #[serde(default)]
    pub is_critical: bool,
}

/// A rule that stores its result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordingRule {
    /// The name of the new metric.
    pub name: String,
    /// Its value.
    pub expr: String,
}

/// An alert of one rule mutes alerts of another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inhibition {
    /// The rule that mutes.
    pub source: String,
    /// The rule that is muted.
    pub target: String,
    /// The labels in which both alerts must agree. The default is `instance`.
    #[serde(default = "same_instance")]
    pub equal: Vec<String>,
}

pub(crate) fn same_instance() -> Vec<String> {
    vec!["instance".into()]
}

impl Scenario {
    /// Parses a scenario file.
    ///
    /// # Errors
    ///
    /// Fails if it is not TOML of this shape, or like [`Scenario::validate`].
    pub fn parse(text: &str) -> Result<Scenario> {
        let scenario: Scenario = toml::from_str(text)?;
        scenario.validate()?;
        Ok(scenario)
    }

    /// Returns the text of the scenario's file.
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("a scenario has only values that TOML supports")
    }

    /// Checks that the scenario can be run.
    ///
    /// # Errors
    ///
    /// Fails if a query is invalid, if something that is named does not exist, or if faults exclude
    /// each other.
    pub fn validate(&self) -> Result<()> {
        ensure!(
            (1..=NODES_MAX).contains(&self.nodes),
            "nodes must be 1 to {NODES_MAX}"
        );
        ensure!(
            self.all_nodes().contains(&self.administrators),
            "administrators must be 1 to {}",
            self.nodes
        );
        ensure!(
            (1..=300).contains(&self.interval),
            "interval must be 1 to 300 s"
        );
        ensure!(
            (1..=self.interval).contains(&self.evaluation_interval.unwrap_or(self.interval)),
            "evaluation_interval must be 1 s to interval"
        );
        ensure!(
            self.route.group_interval > 0 && self.route.repeat_interval > 0,
            "group_interval and repeat_interval must be positive"
        );
        ensure!(
            self.duration >= 30.max(4 * self.interval),
            "duration must be at least 30 s and four intervals"
        );
        ensure!(
            self.duration / self.interval <= 10_000,
            "duration must be at most 10,000 intervals"
        );

        let alerts = self.alerts.iter().map(|rule| &rule.expr);
        let records = self.records.iter().map(|rule| &rule.expr);
        for expr in alerts.chain(records).chain(&self.queries) {
            Query::parse(expr).with_context(|| format!("in the expression {expr}"))?;
        }

        let pollers = self.jobs.iter().flat_map(|job| &job.pollers);
        let senders = self.receivers.iter().flat_map(|receiver| &receiver.senders);
        let named = self.faults.iter().flat_map(|fault| fault.kind.nodes());
        let special = self.ephemeral.iter().chain(&self.receiver_host);
        for node in pollers.chain(senders).chain(named).chain(special) {
            ensure!(self.all_nodes().contains(node), "there is no node {node}");
        }
        let local = self.job(NODE_JOB).map_or(0, |job| job.targets);
        ensure!(
            local <= self.nodes,
            "the job {NODE_JOB} has more targets than there are nodes"
        );
        self.check_jobs()?;
        for inhibition in &self.inhibitions {
            self.check_rule(&inhibition.source)?;
            self.check_rule(&inhibition.target)?;
        }
        for fault in &self.faults {
            ensure!(
                fault.at < self.duration,
                "the fault at {} s is after the end",
                fault.at
            );
            self.check_names(&fault.kind)
                .with_context(|| format!("in the fault at {} s", fault.at))?;
        }
        self.check_schedule()
    }

    /// Returns the numbers of the nodes.
    pub fn all_nodes(&self) -> RangeInclusive<usize> {
        1..=self.nodes
    }

    /// Returns the job of this name.
    pub fn job(&self, name: &str) -> Option<&Job> {
        self.jobs.iter().find(|job| job.name == name)
    }

    /// Returns all jobs but [`NODE_JOB`].
    pub fn scraped_jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.iter().filter(|job| job.name != NODE_JOB)
    }

    /// Returns the label that the series of a target get from its node, if it is one.
    pub(crate) fn node_label(&self, job: &Job, target: usize) -> Option<(&str, &str)> {
        (job.name == NODE_JOB && self.ephemeral.contains(&target)).then_some(("ephemeral", "true"))
    }

    fn check_jobs(&self) -> Result<()> {
        for (index, job) in self.jobs.iter().enumerate() {
            let name = &job.name;
            ensure!(
                self.jobs[..index].iter().all(|other| other.name != *name),
                "two jobs are named {name}"
            );
            let incidents = job.series.iter().flat_map(|series| &series.incidents);
            for target in incidents.flat_map(|incident| &incident.targets) {
                ensure!(
                    (1..=job.targets).contains(target),
                    "an incident names target {target}, which {name} does not have"
                );
            }
        }
        Ok(())
    }

    fn check_rule(&self, name: &str) -> Result<()> {
        ensure!(
            self.alerts.iter().any(|rule| rule.name == name),
            "there is no rule {name}"
        );
        Ok(())
    }

    fn check_names(&self, kind: &FaultKind) -> Result<()> {
        if let Some(name) = kind.job() {
            let job = self.scraped_jobs().find(|job| job.name == name);
            let job = job.with_context(|| format!("there is no scraped job {name}"))?;
            let target = kind.target().unwrap_or(1);
            ensure!(
                (1..=job.targets).contains(&target),
                "{name} has no target {target}"
            );
        }
        if let Some(name) = kind.receiver() {
            ensure!(
                self.receivers.iter().any(|receiver| receiver.name == name),
                "there is no receiver {name}"
            );
        }
        kind.rule()
            .or(kind.failed_rule())
            .map_or(Ok(()), |name| self.check_rule(name))
    }
}

impl Job {
    /// Returns the label `instance` of a target. Scraped jobs share their instances.
    pub fn instance(&self, target: usize) -> String {
        match self.name.as_str() {
            NODE_JOB => node_name(target),
            _ => format!("server-{target}"),
        }
    }
}

/// Returns the name of the node with the given number.
pub fn node_name(node: usize) -> String {
    format!("node-{node}")
}

/// Parses one seed, or a range such as `1..20` that includes its end.
///
/// # Errors
///
/// Fails if the text is neither, or if the range is empty.
pub fn parse_seeds(text: &str) -> Result<RangeInclusive<u32>> {
    const FORM: &str = "expected a seed or a range, such as 7 or 1..20";
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    let seeds = first.parse().context(FORM)?..=last.parse().context(FORM)?;
    ensure!(!seeds.is_empty(), "the range ends before it starts");
    Ok(seeds)
}
