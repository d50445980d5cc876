//! Runs a scenario on real daemons and on Prometheus at the same time, and records what both do.

mod clock;
mod cluster;
mod daemons;
pub mod jobs;
mod network;
mod runner;
mod services;
mod soak;
mod soak_setup;
mod stack;
mod stalls;

pub(crate) use soak::CLIENTS_LOG;
pub use stalls::Stalls;

use crate::reduce;
use anyhow::Result;
use clock::Clock;
use cluster::Cluster;
use daemons::Daemons;
use network::Network;
use peermon_scenario::record::Record;
use peermon_scenario::{Scenario, Soak};
use peermon_testbed::TestDir;
use serde::{Deserialize, Serialize};
use services::Services;
use soak::Activity;
use soak_setup::Setup;
use stack::Stack;
use std::path::Path;
use std::sync::Arc;

/// The ports of the targets and receivers of each side.
const PEERMON_PORT: u16 = 9100;
const PROMETHEUS_PORT: u16 = 9101;

/// The result of a scenario in real time.
#[derive(Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// What the daemons did.
    pub peermon: Record,
    /// What one undisturbed Prometheus and its Alertmanager did.
    pub prometheus: Record,
    /// When the machine was too busy.
    pub stalls: Stalls,
    /// The failed checks of features and resources, which only a soak test has.
    pub failures: Vec<String>,
}

/// Runs `scenario` with the files of all programs in `directory`. Needs root.
///
/// Fails if a program cannot be set up. Later errors are in the records.
pub(crate) fn run(
    scenario: &Scenario,
    soak: Option<Soak>,
    binary: &Path,
    directory: &TestDir,
) -> Result<Outcome> {
    let network = Network::new(scenario)?;
    let clock = Arc::new(Clock::default());

    let single = reduce::for_prometheus(scenario);
    let stack_services = Services::start(&single, &clock, &network, PROMETHEUS_PORT)?;
    let stack = Stack::start(
        &single,
        &stack_services,
        network.target_host(),
        directory.path(),
    )?;

    let services = Services::start(scenario, &clock, &network, PEERMON_PORT)?;
    let setup = soak
        .map(|soak| Setup::new(soak, directory.path()))
        .transpose()?;
    let daemons = Daemons::form(scenario, binary, network.hosts(), directory, setup.as_ref())?;
    let cluster = Cluster::configure(
        scenario,
        &daemons,
        &network,
        &services,
        directory.path(),
        soak.is_some(),
    )?;
    let mut activity = setup
        .as_ref()
        .map(|setup| Activity::start(setup, &daemons, binary, network.hosts()))
        .transpose()?;

    // A rule with `absent` would fire before the first scrapes.
    stack_services.wait_for_scrapes()?;
    services.wait_for_scrapes()?;
    stack.reload(0)?;
    cluster.apply_rules(1, 0)?;

    clock.start(scenario.interval);
    let mut outcome = std::thread::scope(|scope| {
        let clock = &*clock;
        let cluster = &cluster;
        for node in scenario.all_nodes() {
            scope.spawn(move || cluster.pause_as_scheduled(node, clock));
        }
        if let Some(activity) = &mut activity {
            scope.spawn(move || activity.watch(clock));
        }
        let stalls = scope.spawn(|| Stalls::watch(clock, scenario.duration));
        let prometheus = scope.spawn(|| runner::run(&single, &stack, &stack_services, clock));

        let mut peermon = runner::run(scenario, cluster, &services, clock);
        peermon.errors.extend(
            daemons
                .panics()
                .into_iter()
                .map(|text| (scenario.duration, text)),
        );
        Outcome {
            peermon,
            prometheus: prometheus.join().expect("the runner does not panic"),
            stalls: stalls.join().expect("the watcher does not panic"),
            failures: Vec::new(),
        }
    });

    if let Some(failures) = activity.map(Activity::finish) {
        outcome.failures = failures;
        outcome.peermon.has_default_rules = true;
        soak::remove_other_alerts(scenario, &mut outcome.peermon);
    }
    Ok(outcome)
}
