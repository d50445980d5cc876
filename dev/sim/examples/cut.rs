//! Prints what each second costs the simulator while a cluster starts, is cut in two and heals:
//! `cargo run --profile sim -p peermon-sim --example cut -- NODES [THREADS]`.
//!
//! The bytes sent are a function of the protocol alone: a change that is only to be faster or smaller leaves that column as it is.
#![allow(clippy::print_stdout)]

use peermon_sim::World;
use std::time::{Duration, Instant};

/// Simulated seconds at which the cut begins and ends, and the run.
const CUT_AT: u32 = 6;
const HEAL_AT: u32 = 20;
const END_AT: u32 = 23;

fn main() -> Result<(), String> {
    let number = |word: String| word.parse::<usize>().ok().filter(|n| *n > 0).ok_or(format!("{word} is no number above 0"));
    let (n, threads) = match std::env::args().skip(1).map(number).collect::<Result<Vec<_>, _>>()?[..] {
        [n] => (n, 1),
        [n, threads] => (n, threads),
        _ => return Err("usage: cut NODES [THREADS]".into()),
    };
    let mut world = World::new(1);
    world.threads = threads;
    let start = Instant::now();
    world.start_acquainted(n);
    println!("second  took, s  most bytes a pair  links a node    bytes sent");
    for second in 0..=END_AT {
        let sent: u64 = world.hosts.iter().map(|h| h.tx_bytes).sum();
        let links: usize = world.hosts.iter().flat_map(|h| &h.node).map(|node| node.engine().links_open()).sum();
        let (took, pair) = (start.elapsed().as_secs_f64(), resident_most().ok_or("/proc/self/status tells no VmHWM")? / (n * n));
        println!("{second:6} {took:8.1} {pair:18} {:13.1} {sent:13}", links as f64 / n as f64);
        match second {
            CUT_AT => {
                let (a, b): (Vec<usize>, Vec<usize>) = (0..n).partition(|i| i % 2 == 0);
                world.network.part(&a, &b);
            }
            HEAL_AT => world.network.cut.clear(),
            END_AT => break,
            _ => {}
        }
        world.run_for(Duration::from_secs(1));
    }
    Ok(())
}

/// The most bytes that this process has had resident.
fn resident_most() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib: usize = status.split_once("VmHWM:")?.1.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}
