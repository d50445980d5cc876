//! Measures the run time of each collector on this host.
//!
//! ```sh
//! cargo run --release -p peermon-collector --example cost [ROUNDS]
//! ```
//!
//! Simulated time advances by one second per round, so collectors with longer intervals run at
//! their normal frequency.
#![allow(clippy::print_stdout)]

use peermon_collector::{Config, Root, Runner, Source};
use peermon_model::Instant;
use std::collections::BTreeMap;
use std::error::Error;
use std::time::{Duration, Instant as Clock};

/// Real delay between rounds, which lets CPU caches cool as they would in production.
const PAUSE: Duration = Duration::from_millis(20);

fn main() -> Result<(), Box<dyn Error>> {
    let rounds: usize = std::env::args().nth(1).map_or(Ok(200), |n| n.parse())?;
    let mut host = Runner::new(&Root::host(), Config::default())?;
    let mut second = 0;
    let mut now = || {
        second += 1;
        Instant::from_millis(second * 1000)
    };

    let mut costs: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
    let mut round_times = Vec::new();
    let mut samples = 0;

    // The first round opens every file.
    host.round(now());
    let cpu_time = || rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    let before = cpu_time();
    for _ in 0..rounds {
        std::thread::sleep(PAUSE);
        let started = Clock::now();
        let round = host.round(now());
        round_times.push(started.elapsed());
        samples = round.list.len();
        for report in round.reports {
            costs
                .entry(report.collector)
                .or_default()
                .push(report.duration);
            if let Some(error) = report.failure {
                println!("{} failed: {error}", report.collector);
            }
        }
    }
    let after = cpu_time();
    let spent =
        (after.tv_sec - before.tv_sec) as f64 + (after.tv_nsec - before.tv_nsec) as f64 / 1e9;

    let mut table: Vec<_> = costs
        .into_iter()
        .map(|(name, durations)| {
            (
                mean(&durations),
                median(durations.clone()),
                max(&durations),
                name,
            )
        })
        .collect();
    table.sort_by(|a, b| b.cmp(a));
    println!("collector       mean µs  median µs     max µs");
    let micros = |d: Duration| d.as_nanos() as f64 / 1e3;
    let print_row = |name: &str, values: [Duration; 3]| {
        let [a, b, c] = values.map(micros);
        println!("{name:<12} {a:>10.1} {b:>10.1} {c:>10.1}");
    };
    table
        .iter()
        .for_each(|(mean, median, max, name)| print_row(name, [*mean, *median, *max]));
    print_row(
        "all",
        [
            table.iter().map(|t| t.0).sum(),
            table.iter().map(|t| t.1).sum(),
            table.iter().map(|t| t.2).sum(),
        ],
    );
    println!(
        "{:<12} {:>10.1} {:>10.1}             (caller latency, including thread hand-offs)",
        "round",
        mean(&round_times).as_nanos() as f64 / 1e3,
        median(round_times).as_nanos() as f64 / 1e3
    );
    println!(
        "{samples} samples; {:.1} µs of CPU time per round across all threads",
        spent / rounds as f64 * 1e6
    );
    Ok(())
}

fn mean(durations: &[Duration]) -> Duration {
    durations.iter().sum::<Duration>() / durations.len().max(1) as u32
}

fn max(durations: &[Duration]) -> Duration {
    durations.iter().max().copied().unwrap_or_default()
}

fn median(mut durations: Vec<Duration>) -> Duration {
    durations.sort();
    durations[durations.len() / 2]
}
