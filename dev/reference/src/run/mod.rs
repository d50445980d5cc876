//! Runs a scenario on the subject and on the oracle at the same time, and records what both do.

mod clock;
mod daemons;
mod faults;
pub mod jobs;
mod observe;
mod services;
mod stack;
mod stalls;

use crate::api::Api;
use crate::record::Record;
use crate::scenario::Scenario;
use anyhow::{Result, anyhow};
use clock::Clock;
use daemons::Daemons;
use faults::Injector;
use observe::{Incarnations, Observer};
use peermon_testbed::{Family, TestDir, Testbed, wait_for};
use services::{Services, Side};
use stack::Stack;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::ScopedJoinHandle;
use std::time::Duration;

/// Prometheus discovers its targets after five seconds, and a busy machine takes longer.
const FIRST_SCRAPE_TIMEOUT: Duration = Duration::from_secs(60);

/// What is compared with Prometheus and Alertmanager.
#[derive(Clone, Debug)]
pub enum Subject {
    /// A cluster of this executable.
    Peermon(PathBuf),
    /// A second Prometheus and Alertmanager, which must show no difference.
    Control,
}

/// Runs `scenario` in real time, with the files of all programs in `directory`. Needs root.
///
/// # Errors
///
/// Fails if a program cannot be set up, exits by itself, refuses a command or does not answer.
pub fn run(scenario: &Scenario, subject: &Subject, directory: &TestDir) -> Result<Record> {
    let mut testbed = Testbed::shared(receiver_host(scenario) + 1, Family::Both)?;
    let hosts = testbed.hosts().to_vec();
    let target_host = &hosts[scenario.nodes];
    let receivers = &hosts[receiver_host(scenario)];

    let clock = Arc::new(Clock::default());
    let serve = |side| Services::start(scenario, side, &clock, target_host, receivers);
    let start_stack = |services: &Services, name: &str| {
        Stack::start(
            scenario,
            services,
            target_host,
            &directory.path().join(name),
        )
    };

    let oracle_services = serve(Side::Oracle)?;
    let mut stacks = vec![start_stack(&oracle_services, "oracle")?];
    let services;
    let mut daemons = None;
    let apis: Vec<Api> = match subject {
        Subject::Control => {
            services = serve(Side::Control)?;
            stacks.push(start_stack(&services, "control")?);
            vec![stacks[1].api()]
        }
        Subject::Peermon(binary) => {
            services = serve(Side::Peermon)?;
            let cluster = Daemons::start(scenario, binary, &hosts, directory, &services)?;
            let cluster = daemons.insert(cluster);
            (1..=scenario.nodes).map(|node| cluster.api(node)).collect()
        }
    };
    wait_for("the first scrapes", FIRST_SCRAPE_TIMEOUT, || {
        let is_ready = oracle_services.all_scraped() && services.all_scraped();
        is_ready.then_some(()).ok_or("a target is left".into())
    })?;

    let incarnations = Incarnations::new(scenario.nodes);
    let injector = Injector {
        scenario,
        clock: &clock,
        testbed: &mut testbed,
        stacks: &mut stacks,
        daemons: daemons.as_mut(),
        incarnations: &incarnations,
    };
    let mut record = inject_and_observe(injector, apis)?;

    let log = services.log();
    record.scrapes = log.scrapes;
    record.messages = log.messages;
    let log = oracle_services.log();
    record
        .stalls
        .extend(stalls::of_scrapes(scenario, &log.scrapes));
    record
        .stalls
        .extend(stalls::of_scrapes(scenario, &record.scrapes));
    let slow_rounds = record.rounds.iter().map(|round| round.asked);
    let limit = f64::from(observe::ROUND_PERIOD);
    record
        .stalls
        .extend(slow_rounds.filter(|asked| asked.length() > limit));
    record.stalls = stalls::merge(record.stalls);
    let api = stacks[0].api();
    record.oracle = observe::consult_oracle(&api, log, scenario, &clock, &mut record.rounds)?;
    Ok(record)
}

/// Returns the index of the receivers' host. The nodes come first, and then the host of the targets,
/// where Prometheus runs too.
fn receiver_host(scenario: &Scenario) -> usize {
    scenario.nodes + 1
}

/// Starts the clock, and blocks until the scenario ends.
fn inject_and_observe(mut injector: Injector<'_, '_>, apis: Vec<Api>) -> Result<Record> {
    let scenario = injector.scenario;
    let clock = injector.clock;
    let mut observers = Vec::new();
    for (node, api) in (1..).zip(apis) {
        observers.push(Observer {
            scenario,
            clock,
            incarnations: injector.incarnations,
            node,
            api,
        });
    }

    let mut record = Record {
        is_control: injector.daemons.is_none(),
        epoch: clock.start(scenario.interval),
        ..Record::default()
    };
    std::thread::scope(|scope| {
        let stalls = scope.spawn(|| stalls::of_harness(scenario, clock));
        let mut threads = Vec::new();
        for observer in &observers {
            let rounds = scope.spawn(|| observer.rounds());
            let listings = scope.spawn(|| observer.listings());
            threads.push((rounds, listings));
        }

        // A daemon ends with the thread that started it, so faults are injected on this one.
        let injected = injector.run();
        let mut observed = Vec::new();
        for (rounds, listings) in threads {
            observed.push((join(rounds)?, join(listings)?));
        }

        record.faults = injected?;
        record.stalls = join(stalls)?;
        for (rounds, listings) in observed {
            record.rounds.extend(rounds?);
            record.listings.extend(listings?);
        }
        Ok(record)
    })
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("an observer panicked"))
}
