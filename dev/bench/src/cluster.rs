//! Measures the resource use, traffic and data age of many daemons on one machine.

use crate::table;
use anyhow::{Error, Result, ensure};
use peermon_bench::fleet::{Cost, Fleet};
use std::path::Path;
use std::time::{Duration, Instant};

/// Results of the reference simulation with no loss, 6-byte rows and a 1 s period: (nodes, [mean,
/// p99, maximum] age in seconds, bytes/s per node, packets/s per node).
const REFERENCE: (usize, [f64; 3], f64, f64) = (100, [0.51, 1.00, 1.04], 2200.0, 24.0);

/// Time for broadcast trees and clocks to stabilise.
const SETTLE: Duration = Duration::from_secs(15);

pub(crate) fn run(peermon: &Path, nodes: usize, duration: Duration) -> Result<()> {
    let started = Instant::now();
    let fleet = Fleet::start(peermon, nodes)?;
    println!(
        "{nodes} daemons converged {:.1} s after the first one started",
        started.elapsed().as_secs_f64()
    );
    std::thread::sleep(SETTLE);

    // Measure cost separately from ages, so that it excludes the API requests.
    let costs = fleet.cost(duration)?;
    let mut ages = fleet.ages(duration)?;
    ensure!(
        ages.false_positives == 0,
        "{} samples showed a running daemon as not alive",
        ages.false_positives
    );
    ages.seconds.sort_by(f64::total_cmp);
    fleet.check_converged().map_err(Error::msg)?;
    report(nodes, duration, &costs, &ages.seconds);
    Ok(())
}

fn report(nodes: usize, duration: Duration, costs: &[Cost], ages: &[f64]) {
    let (reference_nodes, reference_age, reference_bytes, reference_datagrams) = REFERENCE;
    let mean_and_max = |field: fn(&Cost) -> f64| {
        let sum: f64 = costs.iter().map(field).sum();
        (
            sum / costs.len() as f64,
            costs.iter().map(field).fold(0.0, f64::max),
        )
    };
    let line =
        |name: &str, (mean, max): (f64, f64), scale: f64, digits: usize, reference: String| {
            vec![
                name.to_string(),
                format!("{:.digits$}", mean * scale),
                format!("{:.digits$}", max * scale),
                reference,
            ]
        };

    println!(
        "\ncost per daemon over {} s without API requests (all {nodes} share this machine's CPUs):",
        duration.as_secs()
    );
    table::print(
        &["", "mean", "busiest", "reference simulation"],
        &[
            line(
                "% of one core",
                mean_and_max(|c| c.cpu),
                100.0,
                3,
                String::new(),
            ),
            line(
                "resident, MB",
                mean_and_max(|c| c.resident),
                1e-6,
                1,
                String::new(),
            ),
            line(
                "wake-ups/s",
                mean_and_max(|c| c.wakeups),
                1.0,
                1,
                String::new(),
            ),
            line(
                "sent, kB/s (with IP and UDP headers)",
                mean_and_max(|c| c.bytes),
                1e-3,
                2,
                format!("{:.1}", reference_bytes / 1e3),
            ),
            line(
                "sent, datagrams/s",
                mean_and_max(|c| c.datagrams),
                1.0,
                1,
                format!("{reference_datagrams:.0}"),
            ),
            line(
                "bytes per row",
                mean_and_max(|c| c.row_bytes),
                1.0,
                2,
                "6".into(),
            ),
            line(
                "rows received / rows new",
                mean_and_max(|c| c.redundancy),
                1.0,
                2,
                "1.00".into(),
            ),
            line(
                "clock steps/s",
                mean_and_max(|c| c.clock_steps),
                1.0,
                2,
                String::new(),
            ),
        ],
    );

    let quantile = |q: f64| {
        ages.get(((ages.len() as f64 * q) as usize).min(ages.len().saturating_sub(1)))
            .copied()
            .unwrap_or(f64::NAN)
    };
    let mean = ages.iter().sum::<f64>() / ages.len() as f64;
    println!(
        "\nage of vitals at other nodes, s ({} samples over {} s):",
        ages.len(),
        duration.as_secs()
    );
    let row = |name: &str, values: [f64; 3]| {
        std::iter::once(name.to_string())
            .chain(values.iter().map(|a| format!("{a:.2}")))
            .collect()
    };
    table::print(
        &["", "mean", "p99", "max"],
        &[
            row("measured", [mean, quantile(0.99), quantile(1.0)]),
            row(
                &format!("reference simulation, {reference_nodes} nodes"),
                reference_age,
            ),
        ],
    );
}
