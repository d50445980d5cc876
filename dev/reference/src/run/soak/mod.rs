//! What the soak test adds to its scenario: a workload over all features, and checks of resources.
//!
//! See `dev/docs/soak.md`.

mod load;
mod resources;
mod workload;

pub(crate) use workload::LOG as CLIENTS_LOG;

use super::clock::Clock;
use super::daemons::Daemons;
use super::soak_setup::Setup;
use anyhow::Result;
use load::Load;
use peermon_scenario::record::{Labels, Record};
use peermon_scenario::{Scenario, node_name};
use peermon_testbed::{Containers, Host, report};
use resources::Resources;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use workload::Workload;

/// A container starts on every tick, and runs for this many ticks.
const CONTAINERS: usize = 20;
const TICK: Duration = Duration::from_secs(1);
/// The measurements are divided into this many periods.
const PERIODS: usize = 6;
/// The default rules whose alerts follow from the scenario, besides those named `node-*`.
const CLUSTER_RULES: [&str; 3] = ["alerts-unreachable", "monitoring-problem", "target-down"];

/// The clients and containers of a soak test. They stop when dropped.
pub(super) struct Activity<'a> {
    setup: &'a Setup<'a>,
    daemons: &'a Daemons<'a>,
    workload: Workload,
    containers: Containers,
    failures: Vec<String>,
}

impl<'a> Activity<'a> {
    /// Starts the workload on the stable daemons.
    pub(super) fn start(
        setup: &'a Setup<'a>,
        daemons: &'a Daemons<'a>,
        binary: &Path,
        hosts: &[Host],
    ) -> Result<Activity<'a>> {
        Ok(Activity {
            setup,
            daemons,
            workload: Workload::start(&hosts[..setup.soak.nodes], binary, setup.directory)?,
            containers: Containers::new()?,
            failures: Vec::new(),
        })
    }

    /// Measures until the faults end, and then checks that every feature works on all nodes.
    pub(super) fn watch(&mut self, clock: &Clock) {
        if let Err(error) = self.measure(clock) {
            self.failures
                .push(format!("at {} s: {error:#}", clock.second()));
        }
        self.failures.extend(self.workload.finish());
    }

    /// Makes the checks that would disturb the scenario, and returns all failures.
    pub(super) fn finish(mut self) -> Vec<String> {
        if let Err(error) = self.check_end() {
            self.failures.push(format!("at the end: {error:#}"));
        }
        self.check_logs();
        self.failures
    }

    fn measure(&mut self, clock: &Clock) -> Result<()> {
        let soak = self.setup.soak;
        let mut load = Load::new(soak);
        let mut resources = Resources::default();
        clock.sleep_until(0.0);
        loop {
            let period = clock.second() as usize * PERIODS / soak.duration as usize;
            if period >= PERIODS {
                break;
            }
            self.workload.check_running()?;
            self.containers.start()?;
            self.containers.keep_newest(CONTAINERS);
            resources.sample(period, self.daemons, soak.nodes, self.workload.mount_pid())?;
            load.sample(clock.second().into(), period, self.daemons)?;
            std::thread::sleep(TICK);
        }

        report(&format!("churn: {} containers", self.containers.started()));
        load.report();
        resources.report();
        self.failures.extend(resources.excesses(soak.nodes - 1));
        Ok(())
    }

    fn check_end(&mut self) -> Result<()> {
        let mut peak = 0;
        for cgroup in &self.setup.cgroups {
            peak = peak.max(cgroup.peak()? >> 20);
        }
        report(&format!(
            "highest memory use of a daemon, with its page cache: {peak} MiB"
        ));

        let last = self.setup.soak.nodes;
        self.workload.check_running()?;
        self.daemons
            .wait_until_converged(&Vec::from_iter(1..=last))?;
        self.daemons.kill(last)?;
        self.workload.check_replicas(last)
    }

    /// Prints the errors that daemons and clients logged. A panic is a failure.
    fn check_logs(&mut self) {
        let mut errors = BTreeMap::<String, usize>::new();
        for node in (1..=self.setup.soak.nodes).map(node_name) {
            for file in ["log", CLIENTS_LOG] {
                let log = std::fs::read(self.setup.directory.join(&node).join(file));
                for line in String::from_utf8_lossy(&log.unwrap_or_default()).lines() {
                    if line.contains("panicked") {
                        self.failures.push(format!("{file} of {node}: {line}"));
                    } else if let Some((_, message)) = line.split_once(" ERROR ") {
                        let before_values = message.split('=').next().unwrap_or(message);
                        *errors.entry(before_values.into()).or_default() += 1;
                    }
                }
            }
        }
        report(&format!("errors in the logs: {errors:?}"));
    }
}

/// Removes the alerts that no oracle can predict: those of the workload, and those about the machine
/// that runs the test.
pub(super) fn remove_other_alerts(scenario: &Scenario, record: &mut Record) {
    let is_judged = |labels: &Labels| {
        labels.get("alertname").is_none_or(|name| {
            name.starts_with("node-")
                || CLUSTER_RULES.contains(&name.as_str())
                || scenario.alerts.iter().any(|rule| rule.name == *name)
        })
    };
    for answer in record
        .rounds
        .iter_mut()
        .flat_map(|round| &mut round.answers)
    {
        answer.series.retain(|labels, _| is_judged(labels));
    }
    for listing in &mut record.listings {
        listing.firing.retain(is_judged);
    }
    for notification in &mut record.notifications {
        notification.alerts.retain(|alert| is_judged(&alert.labels));
    }
}
