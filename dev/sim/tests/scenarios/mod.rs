//! Deterministic cluster scenarios, checked against the reference model as they run.

#![allow(clippy::print_stdout)] // Tests print their measurements.

mod claims;
mod clocks;
mod hosts;
mod network;
mod performance;
mod probes;
mod security;
mod settings;
mod zones;

use peermon_model::MemberState::Down;
use peermon_sim::World;
use std::time::Duration;

const fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

const fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Returns a converged cluster of `n` nodes.
fn cluster(seed: u64, n: usize) -> World {
    let mut world = World::new(seed);
    world.start_cluster(n);
    world.run_until_converged(secs(5));
    world
}

/// Counts how often any node has marked a member as down.
fn down_reports(world: &World) -> usize {
    world
        .hosts
        .iter()
        .flat_map(peermon_sim::Host::transitions)
        .filter(|t| t.2 == Down)
        .count()
}

/// Counts how often any node has marked a member as suspect.
fn suspect_reports(world: &World) -> usize {
    world.transitions_since(peermon_model::Instant::ZERO)[0]
}

/// Returns the value of the named counter.
fn counter(node: &peermon_node::Node, name: &str) -> u64 {
    node.counters()
        .into_iter()
        .find(|c| c.0 == name)
        .expect("the counter exists")
        .1
}
