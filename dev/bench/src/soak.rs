//! A soak test for memory growth.
//!
//! Daemons run at eight times the normal rate. One is measured and serves API requests, and one of
//! its peers restarts every minute.

use crate::footprint;
use crate::table;
use anyhow::{Context, Result, bail};
use peermon_api::{NodesQuery, Service};
use peermon_bench::process::ProcessMonitor;
use peermon_testbed::{Daemon, DaemonSpec, TestDir, wait_for};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

/// Cluster size: the measured daemon and its peers.
const DAEMONS: usize = 6;
/// The minimum period, giving eight rounds per second.
const PERIOD: Duration = Duration::from_millis(125);
/// The round rate relative to the default period.
const SPEEDUP: f64 = 8.0;
/// History retention, scaled to hold as many rows as the default of one hour.
const RETENTION: &str = "450s";
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const RESTART_INTERVAL: Duration = Duration::from_secs(60);
const REPORT_ROWS: u32 = 16;
const TIMEOUT: Duration = Duration::from_secs(30);
/// Growth between the last two quarters of the run that is tolerated as allocator noise.
const GROWTH_BYTES_MAX: f64 = 256.0 * 1024.0;

/// Memory use in bytes at one point in the run.
struct MemorySample {
    at: Duration,
    resident: f64,
    anonymous: f64,
}

pub(crate) fn run(peermon: &Path, duration: Duration) -> Result<()> {
    let directory = TestDir::new()?;
    let mut daemons: Vec<Daemon> = Vec::new();
    let http = footprint::free_address()?;
    let mut seed: Option<SocketAddr> = None;
    for i in 0..DAEMONS {
        let spec = DaemonSpec {
            name: format!("node-{i}"),
            listen: (Ipv4Addr::LOCALHOST, 0).into(),
            http: (i == 0).then_some(http),
            join: seed.into_iter().collect(),
            key: [4; 32],
            config: format!(
                "discovery.enabled = false\nperiod = \"{}ms\"\nsparklines.retention = \
                 \"{RETENTION}\"\nbudget = \"0\"\ncpu_budget = \"off\"\n",
                PERIOD.as_millis()
            ),
            flags: Vec::new(),
        };
        let daemon = Daemon::start(peermon, None, &directory, spec)?;
        if seed.is_none() {
            wait_for("the first daemon", TIMEOUT, || {
                let status = daemon
                    .client()
                    .status()
                    .map_err(|e| format!("{e}\n{}", daemon.log()))?;
                seed = status.listen.first().and_then(|a| a.parse().ok());
                seed.map(drop).ok_or_else(|| "not listening yet".into())
            })?;
        }
        daemons.push(daemon);
    }

    let pid = daemons[0].pid().context("the daemon exited")?;
    wait_for("the cluster to converge", TIMEOUT, || {
        let nodes = daemons[0]
            .client()
            .nodes(&NodesQuery::default())
            .map_err(|e| e.to_string())?;
        if nodes.len() == DAEMONS {
            Ok(())
        } else {
            Err(format!("{} of {DAEMONS}", nodes.len()))
        }
    })?;

    println!(
        "{DAEMONS} daemons, period {} ms, sparklines.retention {RETENTION}, for {:.0} min \
         (equivalent to {:.1} h)\none peer restarts every minute; the node list and /metrics are \
         read every {} s",
        PERIOD.as_millis(),
        duration.as_secs_f64() / 60.0,
        duration.as_secs_f64() * SPEEDUP / 3600.0,
        SAMPLE_INTERVAL.as_secs()
    );
    let samples = sample_memory(&mut daemons, pid, http, duration)?;
    report(&samples, duration)
}

fn sample_memory(
    daemons: &mut [Daemon],
    pid: u32,
    http: SocketAddr,
    duration: Duration,
) -> Result<Vec<MemorySample>> {
    let mut monitor = ProcessMonitor::new(pid);
    let before = monitor.sample()?;
    let start = Instant::now();
    let (mut samples, mut restarts, mut failures) = (Vec::new(), 0_u32, 0_u32);

    while start.elapsed() < duration {
        std::thread::sleep(SAMPLE_INTERVAL);
        footprint::scrape(http)?;
        // Count failed requests instead of aborting: a peer may be restarting.
        failures += u32::from(daemons[0].client().nodes(&NodesQuery::default()).is_err());
        let memory = monitor.memory()?;
        samples.push(MemorySample {
            at: start.elapsed(),
            resident: memory.resident as f64,
            anonymous: memory.anonymous as f64,
        });

        if start.elapsed() >= RESTART_INTERVAL * (restarts + 1) {
            let peer = 1 + restarts as usize % (DAEMONS - 1);
            // Alternate between a graceful stop and SIGKILL.
            if restarts % 2 == 0 {
                daemons[peer].stop()
            } else {
                daemons[peer].kill()
            }?;
            daemons[peer].restart()?;
            restarts += 1;
        }
    }

    let cost = before.rates_until(&monitor.sample()?);
    println!(
        "{restarts} peer restarts, {failures} failed requests, {:.2}% of one core",
        cost.cpu * 100.0
    );
    Ok(samples)
}

fn report(samples: &[MemorySample], duration: Duration) -> Result<()> {
    let mean = |from: f64, to: f64, field: fn(&MemorySample) -> f64| {
        let within = samples
            .iter()
            .filter(|s| (from..to).contains(&(s.at.as_secs_f64() / duration.as_secs_f64())))
            .map(field);
        let (n, sum) = within.fold((0, 0.0), |(n, sum), v| (n + 1, sum + v));
        if n == 0 { f64::NAN } else { sum / f64::from(n) }
    };

    let rows = (0..REPORT_ROWS).map(|i| {
        let (from, to) = (
            f64::from(i) / f64::from(REPORT_ROWS),
            f64::from(i + 1) / f64::from(REPORT_ROWS),
        );
        vec![
            format!(
                "up to {:.1} h",
                duration.as_secs_f64() * to * SPEEDUP / 3600.0
            ),
            format!("{:.2} MB", mean(from, to, |s| s.resident) / 1e6),
            format!("{:.2} MB", mean(from, to, |s| s.anonymous) / 1e6),
        ]
    });
    println!();
    table::print(
        &["", "resident, mean", "heap, stacks"],
        &rows.collect::<Vec<_>>(),
    );

    let growth = mean(0.75, 1.1, |s| s.anonymous) - mean(0.5, 0.75, |s| s.anonymous);
    println!(
        "\nheap and stack growth from the third to the last quarter: {:+.0} kB",
        growth / 1e3
    );
    if growth > GROWTH_BYTES_MAX {
        bail!("memory grew by {:.0} kB in the last quarter", growth / 1e3);
    }
    Ok(())
}
