//! Measures the time for a cluster setting to reach every daemon.

use anyhow::{Result, ensure};
use peermon_admin::api::{Drain, ListDrains};
use peermon_api::ConnectionExt;
use peermon_bench::fleet::Fleet;
use peermon_testbed::Daemon;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

const TARGET: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(30);
/// Time between changes, in which the new digests spread.
const PAUSE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) fn run(peermon: &Path, nodes: usize, duration: Duration) -> Result<()> {
    let fleet = Fleet::start(peermon, nodes)?;
    let daemons = fleet.daemons();
    println!("time from the request until all {nodes} daemons have been seen to serve the value:");

    let started = Instant::now();
    let mut worst = Duration::ZERO;
    for (round, writer) in daemons.iter().cycle().step_by(7).enumerate() {
        sleep(PAUSE);
        let elapsed = measure(writer, daemons, &format!("round {round}"))?;
        println!("  written on {}: {elapsed:.0?}", writer.name());
        worst = worst.max(elapsed);
        if started.elapsed() >= duration {
            break;
        }
    }

    let verdict = if worst <= TARGET { "met" } else { "MISSED" };
    println!("worst: {worst:.0?}; target of {TARGET:?} {verdict}");
    Ok(())
}

fn measure(writer: &Daemon, daemons: &[Daemon], reason: &str) -> Result<Duration> {
    let started = Instant::now();
    writer.client().call(&Drain {
        nodes: writer.name().into(),
        reason: reason.into(),
        ..Drain::default()
    })?;

    for daemon in daemons {
        let client = daemon.client();
        while !client
            .call(&ListDrains {})?
            .iter()
            .any(|drain| drain.reason == reason)
        {
            ensure!(
                started.elapsed() < TIMEOUT,
                "{} did not receive the setting",
                daemon.name()
            );
            sleep(POLL_INTERVAL);
        }
    }
    Ok(started.elapsed())
}
