//! Measures the simulator's run time and memory while a cluster starts, partitions and heals.
//!
//! ```sh
//! cargo run --profile sim -p peermon-sim --example partition -- NODES [THREADS]
//! ```
//!
//! The `bytes sent` column depends only on the protocol, so an optimisation must not change it.
#![allow(clippy::print_stdout)]

use peermon_sim::World;
use std::time::{Duration, Instant};

/// The timeline, in simulated seconds.
const PARTITION_AT: u32 = 6;
const HEAL_AT: u32 = 20;
const END_AT: u32 = 23;

fn main() -> Result<(), String> {
    let parse = |arg: String| {
        arg.parse::<usize>()
            .ok()
            .filter(|n| *n > 0)
            .ok_or(format!("expected a positive integer, got {arg}"))
    };
    let (n, threads) = match std::env::args()
        .skip(1)
        .map(parse)
        .collect::<Result<Vec<_>, _>>()?[..]
    {
        [n] => (n, 1),
        [n, threads] => (n, threads),
        _ => return Err("usage: partition NODES [THREADS]".into()),
    };

    let mut world = World::new(1);
    world.threads = threads;
    let start = Instant::now();
    world.start_prejoined(n);

    println!("second  elapsed  peak RSS per pair    links/node    bytes sent");
    for second in 0..=END_AT {
        let sent: u64 = world.hosts.iter().map(|h| h.tx_bytes).sum();
        let links: usize = world
            .hosts
            .iter()
            .flat_map(|h| &h.node)
            .map(|node| node.engine().links_open())
            .sum();
        let (elapsed, bytes_per_pair) = (
            start.elapsed().as_secs_f64(),
            peak_rss().ok_or("cannot read VmHWM from /proc/self/status")? / (n * n),
        );
        println!(
            "{second:6} {elapsed:8.1} {bytes_per_pair:18} {:13.1} {sent:13}",
            links as f64 / n as f64
        );

        match second {
            PARTITION_AT => {
                let (a, b): (Vec<usize>, Vec<usize>) = (0..n).partition(|i| i % 2 == 0);
                world.network.partition(&a, &b);
            }
            HEAL_AT => world.network.partitions.clear(),
            END_AT => break,
            _ => {}
        }
        world.run_for(Duration::from_secs(1));
    }
    Ok(())
}

/// Returns the peak resident set size of this process, in bytes.
fn peak_rss() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib: usize = status
        .split_once("VmHWM:")?
        .1
        .split_whitespace()
        .next()?
        .parse()
        .ok()?;
    Some(kib * 1024)
}
