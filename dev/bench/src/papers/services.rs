//! Measures the gossip traffic that services add, and the time for a new one to appear.

use super::estimate::Estimate;
use super::{Options, Part};
use crate::table::Table;
use anyhow::{Result, ensure};
use peermon_api::ConnectionExt;
use peermon_bench::fleet::Fleet;
use peermon_services::api::{ListServices, RegisterService};
use peermon_testbed::Daemon;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::sleep;
use std::time::{Duration, Instant};

pub(super) const PART: Part = Part {
    name: "services",
    title: "MonALISA: discovery of services",
    published: "no measurement in the talk.",
    needs_root: false,
    run,
};

const NODES: usize = 20;
const SERVICES_PER_NODE: u16 = 10;
/// Time for broadcast trees and clocks to stabilise, and for new records to spread.
const SETTLE: Duration = Duration::from_secs(15);
/// A third of the default TTL.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const DELAY_ROUNDS: usize = 20;

fn run(options: &Options) -> Result<Table> {
    let fleet = Fleet::start(&options.peermon, NODES)?;
    let daemons = fleet.daemons();
    let total = NODES * usize::from(SERVICES_PER_NODE);
    sleep(SETTLE);
    let before = traffic(&fleet)?;

    register_all(daemons)?;
    let (after, delays) = std::thread::scope(|scope| {
        let (running, stopped) = channel::<()>();
        let renewals = scope.spawn(move || {
            while stopped.recv_timeout(RENEWAL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                register_all(daemons)?;
            }
            anyhow::Ok(())
        });

        sleep(SETTLE);
        let after = traffic(&fleet)?;
        let listed = daemons[0].client().call(&ListServices::default())?;
        let count = listed.instances.len();
        ensure!(count == total, "{count} of {total} services are listed");
        let delays = delays(daemons, options.repetitions(DELAY_ROUNDS))?;

        drop(running);
        renewals.join().expect("renewals do not panic")?;
        anyhow::Ok((after, delays))
    })?;

    let note = format!("Daemons: {NODES}. New services: {}.", delays.len());
    let mut table = Table::new(&note, &["Measure", "Result"]);
    table.rows = vec![
        vec![
            "Time until another node lists a new service, ms".into(),
            Estimate::mean(delays).times(1e3).to_string(),
        ],
        vec![
            "Gossip per node without services, kB/s".into(),
            format!("{:.1}", before / 1e3),
        ],
        vec![
            format!("The same with {total} services, kB/s"),
            format!("{:.1}", after / 1e3),
        ],
    ];
    Ok(table)
}

/// Returns the mean bytes that a node sends per second, over a time that includes one renewal.
fn traffic(fleet: &Fleet) -> Result<f64> {
    let costs = fleet.cost(RENEWAL_INTERVAL)?;
    Ok(Estimate::mean(costs.iter().map(|cost| cost.bytes)).value)
}

fn register_all(daemons: &[Daemon]) -> Result<()> {
    for client in daemons.iter().map(Daemon::client) {
        for index in 0..SERVICES_PER_NODE {
            client.call(&request(format!("service-{index}"), 8000 + index))?;
        }
    }
    Ok(())
}

/// Returns the seconds until each of `rounds` new services is listed on another node.
fn delays(daemons: &[Daemon], rounds: usize) -> Result<Vec<f64>> {
    let reader = daemons[0].client();
    let mut delays = Vec::new();
    let writers = daemons[1..].iter().cycle().step_by(7).take(rounds);
    for (round, writer) in writers.enumerate() {
        let name = format!("round-{round}");
        let query = ListServices {
            name: Some(name.clone()),
            ..ListServices::default()
        };

        let started = Instant::now();
        writer.client().call(&request(name, 9000))?;
        while reader.call(&query)?.instances.is_empty() {
            ensure!(started.elapsed() < TIMEOUT, "a service was never listed");
            sleep(POLL_INTERVAL);
        }
        delays.push(started.elapsed().as_secs_f64());
    }
    Ok(delays)
}

fn request(name: String, port: u16) -> RegisterService {
    RegisterService {
        name,
        port,
        labels: [("version".into(), "1.2.3".into())].into(),
        api_url: Some(format!("http://example.org:{port}/openapi.json")),
        ..RegisterService::default()
    }
}
