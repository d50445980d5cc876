//! Prints a digest of all packets for ten fixed seeds, to check that a refactoring of the gossip
//! engine leaves its behaviour unchanged. Compare the output of two builds with the same compiler.
//!
//! ```sh
//! cargo run -p peermon-sim --example digest [NODES]
//! ```
//!
//! With `NODES`, it runs one cluster of that size without faults instead, which is useful for timing.
#![allow(clippy::print_stdout)]

use peermon_model::{Incarnation, Resources};
use peermon_node::Command;
use peermon_sim::World;
use peermon_trust::ClusterKey;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

const fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

fn main() {
    if let Some(nodes) = std::env::args().nth(1) {
        return report(0, |world| {
            world.start_prejoined(nodes.parse().expect("a number of nodes"));
            world.run_for(secs(12));
        });
    }
    for seed in 0..10 {
        report(seed, |world| run_faults(world, seed));
    }
}

/// Runs a scenario and prints the digests of its packets and of the nodes' final counters.
fn report(seed: u64, scenario: impl FnOnce(&mut World)) {
    let mut world = World::new(seed);
    world.packet_digest = Some(DefaultHasher::new());
    world.allow_false_positives();
    scenario(&mut world);

    let mut counters = DefaultHasher::new();
    let nodes = world.hosts.iter().filter_map(|host| host.node.as_ref());
    nodes.for_each(|node| node.counters().hash(&mut counters));
    println!(
        "seed {seed}: {} packets, digest {:016x}, counters {:016x}",
        world.hosts.iter().map(|h| h.tx_datagrams).sum::<u64>(),
        world.packet_digest.unwrap_or_default().finish(),
        counters.finish()
    );
}

/// Starts a cluster whose configuration depends on the seed, and injects every fault twice.
fn run_faults(world: &mut World, seed: u64) {
    world.template.gossip.remove_after = secs(25);
    world.template.gossip.discovery = seed % 4 == 2;
    world.unroutable_first_address = seed == 4 || seed == 5;
    match seed {
        2 | 3 => world.template.gossip.budget = 600,
        6 => world.template.gossip.rate_max = 8e3,
        7 | 9 => world.template.gossip.members_full = 15,
        8 => world.template.gossip.members_max = 20,
        _ => {}
    }
    if seed % 2 == 1 {
        for zone in ["a", "b", "c"] {
            world.start_zone(zone, 8);
        }
    } else {
        world.start_cluster(4 + 3 * seed as usize);
    }
    world.run_for(secs(5));

    for step in 0..28 {
        inject_fault(world, (step * 3 + seed) % 14);
        make_claim(world);
        let pause = 500 + world.rng.below(5_000) as u64;
        world.run_for(Duration::from_millis(pause));
    }
}

fn random_host(world: &mut World) -> usize {
    let running: Vec<usize> = world.running().collect();
    running[world.rng.below(running.len())]
}

fn inject_fault(world: &mut World, fault: u64) {
    let host = random_host(world);
    let other = random_host(world);
    let all: Vec<usize> = (0..world.hosts.len()).collect();
    match fault {
        0 => world.crash(host),
        1 => world.restart(host),
        2 => world.leave(host),
        3 => {
            world
                .network
                .partition(&all[..8.min(host)], &all[8.min(host)..]);
            world.run_for(secs([8, 32][other % 2]));
        }
        4 => drop(world.mass_join(4, host)),
        5 => (world.network.loss, world.network.reorder) = (0.2, 0.1),
        6 => world.pause_for(host, secs(2)),
        7 => world.suspend_for(host, secs(30)),
        8 => world.rotate_key(&ClusterKey::new([world.now.as_micros() as u8; 32])),
        9 | 10 => {
            world.network.heal();
            world.set_attack((fault == 9).then_some(20.0));
        }
        11 => world.network.path(host, other).payload_max = 600,
        12 => {
            world.template.gossip.listen_only = true;
            world.mass_join(1, host);
            world.template.gossip.listen_only = false;
        }
        _ => {
            let blocked = [(world.hosts[other].id, Incarnation(1))];
            world.leave(other);
            world.command(host, Command::Block(blocked.into()));
        }
    }
}

/// Claims a node, then renews or cancels an earlier claim. Requests may fail during a fault.
fn make_claim(world: &mut World) {
    let host = random_host(world);
    let target = random_host(world);
    let nodes = [world.hosts[target].id, world.hosts[host].id];
    let resources = Resources {
        cpus: 2.0,
        mem: 1e9,
        gpus: 0.0,
    };
    world.with_node(host, |node, now| {
        let numbers = node.claim(now, &nodes[..1], &resources, secs(20))?;
        let numbers = node.replace_claims(now, &numbers, &nodes[1..], &resources, secs(15))?;
        node.renew_claim(now, numbers[0], None, secs(30))?;
        node.cancel_claim(now, 2)
    });
}
