//! Measures the gossip traffic that services add, and the time for a new one to appear.

use anyhow::{Result, ensure};
use peermon_api::ConnectionExt;
use peermon_bench::fleet::Fleet;
use peermon_services::api::{ListServices, RegisterService};
use peermon_testbed::Daemon;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::sleep;
use std::time::{Duration, Instant};

const SERVICES_PER_NODE: u16 = 10;
const TRAFFIC_TARGET: f64 = 0.10;
const DELAY_TARGET: Duration = Duration::from_secs(2);
/// Time for broadcast trees and clocks to stabilise, and for new records to spread.
const SETTLE: Duration = Duration::from_secs(15);
/// A third of the default TTL.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const DELAY_ROUNDS: usize = 10;

pub(crate) fn run(peermon: &Path, nodes: usize, duration: Duration) -> Result<()> {
    let fleet = Fleet::start(peermon, nodes)?;
    let daemons = fleet.daemons();
    let total = nodes * usize::from(SERVICES_PER_NODE);
    sleep(SETTLE);
    let before = traffic(&fleet, duration)?;

    register_all(daemons)?;
    let (after, delay) = std::thread::scope(|scope| {
        let (running, stopped) = channel::<()>();
        let renewals = scope.spawn(move || {
            while stopped.recv_timeout(RENEWAL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                register_all(daemons)?;
            }
            anyhow::Ok(())
        });

        sleep(SETTLE);
        let after = traffic(&fleet, duration)?;
        let listed = daemons[0].client().call(&ListServices::default())?;
        let count = listed.instances.len();
        ensure!(count == total, "{count} of {total} services are listed");
        let delay = worst_delay(daemons)?;

        drop(running);
        renewals.join().expect("renewals do not panic")?;
        anyhow::Ok((after, delay))
    })?;

    let verdict = |is_met| if is_met { "met" } else { "MISSED" };
    let increase = after / before - 1.0;
    println!("mean gossip traffic of {nodes} daemons, with IP and UDP headers:");
    println!("  without services: {before:.0} B/s");
    println!("  with {total} services, renewed every {RENEWAL_INTERVAL:?}: {after:.0} B/s");
    println!(
        "change: {:+.1} %; target of {:.0} % {}",
        increase * 100.0,
        TRAFFIC_TARGET * 100.0,
        verdict(increase < TRAFFIC_TARGET)
    );
    println!(
        "worst time for a new service to be listed on another node: {delay:.0?}; target of \
         {DELAY_TARGET:?} {}",
        verdict(delay <= DELAY_TARGET)
    );
    Ok(())
}

fn traffic(fleet: &Fleet, duration: Duration) -> Result<f64> {
    let costs = fleet.cost(duration)?;
    Ok(costs.iter().map(|cost| cost.bytes).sum::<f64>() / costs.len() as f64)
}

fn register_all(daemons: &[Daemon]) -> Result<()> {
    for client in daemons.iter().map(Daemon::client) {
        for index in 0..SERVICES_PER_NODE {
            client.call(&request(format!("service-{index}"), 8000 + index))?;
        }
    }
    Ok(())
}

fn worst_delay(daemons: &[Daemon]) -> Result<Duration> {
    let reader = daemons[0].client();
    let mut worst = Duration::ZERO;
    let writers = daemons[1..].iter().cycle().step_by(7).take(DELAY_ROUNDS);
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
        worst = worst.max(started.elapsed());
    }
    Ok(worst)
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
