//! Measures how long one CPU takes to simulate a cluster for one minute.
//!
//! ```sh
//! cargo run --profile sim -p peermon-sim --example minute -- NODES [join]
//! ```
//!
//! The join phase is skipped unless `join` is given.
#![allow(clippy::print_stdout)]

use peermon_sim::World;
use std::time::{Duration, Instant};

/// Simulated seconds between progress reports.
const REPORT_INTERVAL: u64 = 10;

fn main() -> Result<(), String> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (n, joins) = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [n] => (n, false),
        [n, "join"] => (n, true),
        _ => return Err("usage: minute NODES [join]".into()),
    };
    let n: usize = n
        .parse()
        .map_err(|_| format!("expected a number of nodes, got {n:?}"))?;

    let mut world = World::new(1);
    let start = Instant::now();
    if joins {
        world.start_cluster(n);
        let joined = world.run_until_converged(Duration::from_secs(120));
        println!(
            "converged after {:.1} simulated s, which took {:.0} s",
            joined.as_secs_f64(),
            start.elapsed().as_secs_f64()
        );
    } else {
        world.start_prejoined(n);
    }

    let (start, from) = (Instant::now(), world.now);
    while world.now - from < Duration::from_secs(60) {
        world.run_for(Duration::from_secs(REPORT_INTERVAL));
        println!(
            "{:.0} simulated s took {:.0} s",
            (world.now - from).as_secs_f64(),
            start.elapsed().as_secs_f64()
        );
    }
    Ok(())
}
