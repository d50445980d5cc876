//! Carries out a scenario's actions on real daemons, through the command line.

use super::clock::Clock;
use super::daemons::Daemons;
use super::network::Network;
use super::runner::Subject;
use super::services::Services;
use crate::api::Api;
use anyhow::{Context, Result};
use parking_lot::Mutex;
use peermon_scenario::random::Random;
use peermon_scenario::steps::Action;
use peermon_scenario::{FaultKind, NodeFault, Scenario, node_name};
use peermon_testbed::Signal;
use serde_json::Value;
use std::ops::RangeInclusive;
use std::path::Path;

/// The milliseconds for which a starved daemon is stopped and then runs, as in the simulator.
const STARVED_PAUSE: RangeInclusive<u32> = 100..=3000;
const STARVED_TURN: RangeInclusive<u32> = 20..=200;

pub(super) struct Cluster<'a> {
    scenario: &'a Scenario,
    daemons: &'a Daemons<'a>,
    network: &'a Network<'a>,
    services: &'a Services,
    /// It is locked while a command reads its files.
    directory: Mutex<&'a Path>,
}

impl<'a> Cluster<'a> {
    /// Gives the daemons the scenario's routes and jobs, but not yet its rules.
    pub(super) fn configure(
        scenario: &'a Scenario,
        daemons: &'a Daemons<'a>,
        network: &'a Network<'a>,
        services: &'a Services,
        directory: &'a Path,
        has_default_rules: bool,
    ) -> Result<Cluster<'a>> {
        let cluster = Cluster {
            scenario,
            daemons,
            network,
            services,
            directory: directory.into(),
        };
        if !has_default_rules {
            cluster.disable_default_rules()?;
        }
        cluster.apply_routes()?;
        for job in scenario.scraped_jobs() {
            cluster.apply_job(&job.name, 1, 0)?;
        }
        Ok(cluster)
    }

    /// Imports the rules of `time` through the node `via`.
    pub(super) fn apply_rules(&self, via: usize, time: u32) -> Result<()> {
        let scenario = self.scenario;
        let removals = scenario
            .faults_at(time)
            .filter(|kind| matches!(kind, FaultKind::RuleRemoved { .. }));
        let may_be_empty = removals.count() >= scenario.alerts.len() + scenario.records.len();
        // A file on another node counts as another file.
        let mut command = vec!["import", "--replace"];
        command.extend(may_be_empty.then_some("--partial"));

        let rules = scenario.rule_file(time);
        let files = [
            ("site.yml", "rule_files: [site-rules.yml]"),
            ("site-rules.yml", &rules),
        ];
        self.apply_files(via, &command, &files)
    }

    /// Stops the process of `node` while it is suspended, and again and again while it is starved.
    /// Blocks until the end of the scenario.
    pub(super) fn pause_as_scheduled(&self, node: usize, clock: &Clock) {
        let mut random = Random::of_process(self.scenario.seed, node, 0);
        let mut sleep = |range| clock.sleep_until(clock.now() + random.number(range) / 1000.0);
        // Another fault may have ended the process.
        let signal = |signal| drop(self.daemons.signal(node, signal));

        clock.sleep_until(0.0);
        while clock.second() < self.scenario.duration {
            let time = clock.second();
            if self.scenario.has_fault(node, NodeFault::Suspend, time) {
                signal(Signal::STOP);
                clock.sleep_until((time + 1).into());
            } else if self.scenario.has_fault(node, NodeFault::Starve, time) {
                signal(Signal::STOP);
                sleep(STARVED_PAUSE);
                signal(Signal::CONT);
                sleep(STARVED_TURN);
            } else {
                signal(Signal::CONT);
                clock.sleep_until((time + 1).into());
            }
        }
    }

    /// Most default rules would be about the machine that runs the test.
    fn disable_default_rules(&self) -> Result<()> {
        let list = self.daemons.run(1, &["alert", "rule", "list", "--json"])?;
        let mut text = String::new();
        for rule in serde_json::from_str::<Vec<Value>>(&list)? {
            text += &format!(
                "[rules.{}]\nwhen = 'up < 0'\nenabled = false\n",
                rule["name"]
            );
        }
        self.apply_files(1, &["import"], &[("defaults.toml", &text)])
    }

    fn apply_routes(&self) -> Result<()> {
        let address = self.services.receivers;
        let routes = self.scenario.alertmanager_file(address);
        // The oracle lets ephemeral nodes send, so they need the URLs.
        self.apply_files(1, &["import", "--nodes=@all"], &[("routes.yml", &routes)])?;

        // The file has no place for the senders of each receiver.
        for receiver in &self.scenario.receivers {
            if let Some(nodes) = nodes_option(&receiver.senders) {
                let webhook = format!("--webhook=http://{address}/{}", receiver.name);
                let name = format!("{}.webhook", receiver.name);
                let mut command = vec!["alert", "receiver", "add", &name, &webhook, &nodes];
                command.extend(["--replace", "--routed-as", &receiver.name]);
                self.daemons.run(1, &command)?;
            }
        }
        Ok(())
    }

    fn apply_job(&self, name: &str, via: usize, time: u32) -> Result<()> {
        let job = self.scenario.job(name).context("unknown job")?;
        let config = self
            .scenario
            .scrape_config(job, self.services.targets, time);
        // An import would also write the other jobs and the rules through this node.
        let fields = toml::Table::try_from(config)?;
        let mut options = Vec::from_iter(
            fields
                .iter()
                .map(|(key, value)| format!("--set={key}={value}")),
        );
        options.extend(nodes_option(self.scenario.pollers(job, time)));
        let mut command = vec!["source", "add", "prometheus", "--replace"];
        command.extend(options.iter().map(String::as_str));
        self.daemons.run(via, &command).map(drop)
    }

    /// Writes `files`, which are names and texts, and runs `command` with the path of the first.
    fn apply_files(&self, via: usize, command: &[&str], files: &[(&str, &str)]) -> Result<()> {
        let directory = self.directory.lock();
        for (name, text) in files {
            std::fs::write(directory.join(name), text)?;
        }
        let path = directory.join(files[0].0).display().to_string();
        self.daemons
            .run(via, &[command, &[&path]].concat())
            .map(drop)
    }
}

impl Subject for Cluster<'_> {
    fn begin(&self, action: &Action) -> Result<()> {
        match *action {
            Action::ShutDown(node) => self.daemons.shut_down(node),
            Action::Kill(node) | Action::CutPower(node) => self.daemons.kill(node),
            Action::Start(node) => self.daemons.start(node),
            Action::Install { node, .. } => self.daemons.install(node),
            _ => Ok(()),
        }
    }

    fn finish(&self, time: u32, action: &Action) -> Result<()> {
        let daemons = self.daemons;
        match *action {
            Action::Start(node) => daemons.wait_until_ready(node)?,
            Action::Install { node, via } => {
                daemons.wait_until_ready(node)?;
                daemons.join(node, via, time)?;
            }
            Action::Forget { node, via } => {
                daemons.run(via, &["nodes", "remove", &node_name(node)])?;
            }
            Action::ApplyJob { ref job, via } => self.apply_job(job, via, time)?,
            Action::ApplyRules { via } => self.apply_rules(via, time)?,
            Action::Silence {
                ref rule,
                seconds,
                via,
            } => {
                let duration = format!("--for={seconds}s");
                daemons.run(via, &["alert", "silence", "add", rule, &duration])?;
            }
            Action::ApplyStates => self.network.apply(time)?,
            Action::Push(node) => {
                for (metric, value) in self.scenario.pushed_samples(node, time) {
                    daemons.run(node, &["push", metric, &value.to_string()])?;
                }
            }
            Action::ShutDown(_)
            | Action::Kill(_)
            | Action::CutPower(_)
            | Action::Ask(_)
            | Action::List(_) => {}
        }
        Ok(())
    }

    fn api(&self, node: usize) -> Option<Api> {
        self.daemons.is_ready(node).then(|| self.daemons.api(node))
    }
}

fn nodes_option(nodes: &[usize]) -> Option<String> {
    let names = Vec::from_iter(nodes.iter().copied().map(node_name));
    (!names.is_empty()).then(|| format!("--nodes={}", names.join(",")))
}
