//! Prints how long one processor takes for a minute of a cluster's life, from the start of all its daemons:
//! `cargo run --profile sim -p peermon-sim --example minute -- NODES [join]`. They know each other from the start, but for `join`.
#![allow(clippy::print_stdout)]

use peermon_sim::World;
use std::time::{Duration, Instant};

/// Simulated seconds after which it tells how long they took.
const TELL_EVERY: u64 = 10;

fn main() -> Result<(), String> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (n, joins) = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [n] => (n, false),
        [n, "join"] => (n, true),
        _ => return Err("usage: minute NODES [join]".into()),
    };
    let n: usize = n.parse().map_err(|_| format!("{n:?} is no number of nodes"))?;
    let mut world = World::new(1);
    let start = Instant::now();
    if joins {
        world.start_cluster(n);
        let joined = world.run_until_all_know_all(Duration::from_secs(120));
        println!("all know all after {:.1} simulated s, which took {:.0} s", joined.as_secs_f64(), start.elapsed().as_secs_f64());
    } else {
        world.start_acquainted(n);
    }
    let (start, from) = (Instant::now(), world.now);
    while world.now - from < Duration::from_secs(60) {
        world.run_for(Duration::from_secs(TELL_EVERY));
        println!("{:.0} simulated s took {:.0} s", (world.now - from).as_secs_f64(), start.elapsed().as_secs_f64());
    }
    Ok(())
}
