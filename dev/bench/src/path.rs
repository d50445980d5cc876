//! Compares the throughput that `peermon path` and iperf3 measure on the same links.

use anyhow::{Context, Result, ensure};
use peermon_testbed::{Family, RoutedPath, Testbed, find_program};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

/// Rate limits in Mbit/s.
const LINKS: [Option<u32>; 3] = [Some(50), Some(500), None];

pub(crate) fn run(peermon: &Path, duration: Duration) -> Result<()> {
    Testbed::available().map_err(anyhow::Error::msg)?;
    find_program("iperf3").context("install the iperf3 package")?;
    // Each link has four transfers, and about as long again for the other sub-tests.
    let seconds = (duration.as_secs() / 20).clamp(2, 30);

    println!("One TCP stream for {seconds} s, in Mbit/s, as the mean of both directions.\n");
    println!(
        "{:10} {:>10} {:>10} {:>7}  target",
        "link", "peermon", "iperf3", "ratio"
    );
    let mut all_met = true;
    for limit in LINKS {
        let (ours, theirs) = measure(peermon, limit, seconds)?;
        let ratio = ours / theirs;
        let (link, target, met) = match limit {
            Some(megabits) => (
                megabits.to_string(),
                "0.95 to 1.05",
                (0.95..=1.05).contains(&ratio),
            ),
            None => ("unshaped".into(), "at least 0.90", ratio >= 0.9),
        };
        let result = if met { "met" } else { "missed" };
        println!("{link:10} {ours:10.1} {theirs:10.1} {ratio:7.3}  {target}: {result}");
        all_met &= met;
    }
    ensure!(all_met, "a target was missed");
    Ok(())
}

fn measure(peermon: &Path, limit: Option<u32>, seconds: u64) -> Result<(f64, f64)> {
    let path = RoutedPath::new()?;
    for (side, host) in path.hosts.iter().enumerate() {
        if let Some(megabits) = limit {
            path.shape(side, megabits, 30)?;
        }
        host.shell("iperf3 --server --daemon")?;
    }
    let daemons = path.start_daemons(peermon, Family::Both, "")?;

    let program = peermon.to_string_lossy();
    let socket = daemons[0].socket();
    let report = path.hosts[0].run(&[
        &program,
        "--api",
        &socket.to_string_lossy(),
        "path",
        "a",
        "b",
        "--quick",
        "--json",
        &format!("--duration={seconds}"),
    ])?;

    let mut ours = 0.0;
    let mut theirs = 0.0;
    for (side, leg) in ["forward", "reverse"].into_iter().enumerate() {
        let server = path.hosts[1 - side].address().to_string();
        // Both programs leave out the warm-up.
        let result = path.hosts[side].run(&[
            "iperf3",
            "--json",
            "--omit=1",
            &format!("--time={}", seconds - 1),
            "--client",
            &server,
        ])?;
        ours += megabits(&report, &format!("/measurements/{leg}/tcp"))? / 2.0;
        theirs += megabits(&result, "/end/sum_received")? / 2.0;
    }
    Ok((ours, theirs))
}

fn megabits(json: &str, pointer: &str) -> Result<f64> {
    let value: Value = serde_json::from_str(json)?;
    let rate = value
        .pointer(pointer)
        .and_then(|transfer| transfer["bits_per_second"].as_f64());
    Ok(rate.with_context(|| format!("no throughput in {json}"))? / 1e6)
}
