//! Measures bandwidth and row age in a cluster with several zones.
//!
//! ```sh
//! cargo run --release -p peermon-sim --example zones -- ZONE_SIZE ZONES
//! ```
//!
//! Optional further arguments, in order:
//!
//! - `BUDGET`: bytes per second and node; 0 keeps the default.
//! - `WARM_UP`: seconds before the measurement.
//! - `MEMBERS_FULL`: the cluster size above which zones export only their best nodes.
//! - `FULL_ZONES`: the number of zones to simulate completely. The others are stubs that contain
//!   only the nodes they would export, which looks the same from outside.
//!
//! Set `COUNTERS=1` to print the protocol counters as well.
#![allow(clippy::print_stdout)]

use peermon_sim::World;
use std::time::Duration;

const MEASURED_SECONDS: u32 = 20;
/// Delay between zone starts, so that the run does not turn into a mass-join test.
const STAGGER: Duration = Duration::from_millis(250);
/// A stub zone has three relays, 16 exported nodes and one spare node.
const STUB_ZONE_SIZE: usize = 20;

fn main() -> Result<(), String> {
    let parse = |a: String| {
        a.parse()
            .map_err(|_| format!("expected an integer, got {a:?}"))
    };
    let args: Vec<usize> = std::env::args()
        .skip(1)
        .map(parse)
        .collect::<Result<_, _>>()?;
    let zone_size = args.first().copied().unwrap_or(50);
    let zones = args.get(1).copied().unwrap_or(4);
    let mut world = World::new(1);
    world.allow_false_positives();
    let full_zones = args.get(5).copied().unwrap_or(zones);
    if let Some(budget) = args.get(2).filter(|b| **b > 0) {
        world.template.gossip.budget = *budget as u32;
    }
    let warm_up = args.get(3).map_or(60, |s| *s as u64);
    if let Some(full) = args.get(4) {
        world.template.gossip.members_full = *full;
    }

    for z in 0..zones {
        let size = if z < full_zones {
            zone_size
        } else {
            zone_size.min(STUB_ZONE_SIZE)
        };
        // Join every zone through the first one, as is usual in practice. A chain of zones would
        // accumulate clock offsets.
        let via = z % zone_size;
        for h in world.start_zone_via(&format!("zone-{z}"), size, via) {
            world.network.set_site(h, z);
        }
        for other in 0..z {
            world
                .network
                .set_site_latency(z, other, Duration::from_millis(5));
        }
        world.run_for(STAGGER);
    }
    world.run_for(Duration::from_secs(warm_up));

    let counters_before = counters(&world);
    let before: Vec<(u64, u64)> = world
        .hosts
        .iter()
        .map(|h| (h.tx_bytes, h.tx_datagrams))
        .collect();
    // Index 0 is the observer's own zone, and index 1 covers the others.
    let mut ages = [Vec::new(), Vec::new()];
    let mut missing = [0, 0];
    for step in 0..MEASURED_SECONDS * 13 {
        world.run_for(Duration::from_secs_f64(0.076_393_2));
        let i = step as usize * 37 % (zone_size * full_zones.min(zones));
        let Some(node) = world.hosts[i].node.as_ref() else {
            continue;
        };
        let table = node.snapshot(world.local_time(i));
        for n in table.nodes.iter().filter(|n| n.record.id != node.id()) {
            let is_remote = usize::from(n.record.zone != node.record().zone);
            match n.age {
                Some(age) => ages[is_remote].push(age),
                None => missing[is_remote] += 1,
            }
        }
    }

    let seconds = f64::from(MEASURED_SECONDS) * 13.0 * 0.076_393_2;
    let sent = |i: usize| {
        let h = &world.hosts[i];
        (
            (h.tx_bytes - before[i].0) as f64 / seconds,
            (h.tx_datagrams - before[i].1) as f64 / seconds,
        )
    };
    let is_relay = |i: &usize| {
        world.hosts[*i]
            .node
            .as_ref()
            .is_some_and(|n| n.engine().is_relay())
    };
    let full_zone_hosts = zone_size * full_zones.min(zones);
    println!(
        "{} simulated nodes ({} in {full_zones} full zones) represent {}",
        world.hosts.len(),
        full_zone_hosts,
        zone_size * zones
    );
    for (label, hosts) in [
        (
            "relays in full zones",
            (0..full_zone_hosts).filter(is_relay).collect::<Vec<_>>(),
        ),
        (
            "other nodes in full zones",
            (0..full_zone_hosts).filter(|i| !is_relay(i)).collect(),
        ),
        (
            "relays in stub zones",
            (full_zone_hosts..world.hosts.len())
                .filter(is_relay)
                .collect(),
        ),
    ] {
        if hosts.is_empty() {
            continue;
        }
        let n = hosts.len().max(1) as f64;
        let bytes: Vec<f64> = hosts.iter().map(|i| sent(*i).0).collect();
        let max = bytes.iter().copied().fold(0.0, f64::max);
        println!(
            "{} {label}: mean {:.2} kB/s sent, max {:.2}, {:.0} datagrams/s",
            hosts.len(),
            bytes.iter().sum::<f64>() / n / 1e3,
            max / 1e3,
            hosts.iter().map(|i| sent(*i).1).sum::<f64>() / n
        );
    }

    let node = world.hosts[0].node.as_ref().expect("the node is running");
    let snapshot = node.snapshot(world.local_time(0));
    println!(
        "a table holds {} nodes and {} zones; period {:?}",
        snapshot.nodes.len(),
        snapshot.zones.len(),
        node.pace().period
    );

    for ((label, ages), missing) in ["inside", "across"].iter().zip(&mut ages).zip(missing) {
        ages.sort_unstable();
        if let Some(max) = ages.last() {
            let mean = ages.iter().map(Duration::as_secs_f64).sum::<f64>() / ages.len() as f64;
            println!(
                "ages {label}: mean {mean:.3}, p99 {:.3}, max {:.3} s; {:.4} % of rows missing",
                ages[ages.len() * 99 / 100].as_secs_f64(),
                max.as_secs_f64(),
                100.0 * f64::from(missing) / (ages.len() as f64 + f64::from(missing))
            );
        }
    }

    println!("clock spread: {:?}", world.clock_spread());
    let [suspect, down, _] = world.transitions_since(peermon_model::Instant::ZERO);
    println!("reports: {suspect} suspect, {down} down");

    if std::env::var_os("COUNTERS").is_some() {
        let unconverged = (0..full_zone_hosts).filter(|i| {
            let node = world.hosts[*i].node.as_ref().expect("the node is running");
            let snapshot = node.snapshot(world.local_time(*i));
            snapshot
                .nodes
                .iter()
                .filter(|n| n.record.zone == node.record().zone)
                .count()
                < zone_size
        });
        println!(
            "{} nodes in full zones have an incomplete view of their zone",
            unconverged.count()
        );

        println!("counters per node per second:");
        for (name, n) in counters(&world) {
            println!(
                "{name}: {:.3}",
                (n - counters_before[name]) / world.hosts.len() as f64 / seconds
            );
        }

        let mut transitions = std::collections::BTreeMap::<(u64, String, bool), usize>::new();
        for (i, host) in world.hosts.iter().enumerate() {
            for (at, j, state) in host.transitions() {
                *transitions
                    .entry((
                        at.as_micros() / 500_000,
                        format!("{state:?}"),
                        i / zone_size == j / zone_size,
                    ))
                    .or_default() += 1;
            }
        }
        println!("{transitions:?}");

        let mut periods = std::collections::BTreeMap::<Duration, usize>::new();
        for host in &world.hosts {
            *periods
                .entry(
                    host.node
                        .as_ref()
                        .expect("the node is running")
                        .pace()
                        .period,
                )
                .or_default() += 1;
        }
        println!("{periods:?}");
    }
    Ok(())
}

/// Returns each counter summed over all nodes.
fn counters(world: &World) -> std::collections::BTreeMap<&'static str, f64> {
    let mut sum = std::collections::BTreeMap::new();
    for (name, value) in world
        .hosts
        .iter()
        .filter_map(|h| h.node.as_ref())
        .flat_map(peermon_node::Node::counters)
    {
        *sum.entry(name).or_default() += value as f64;
    }
    sum
}
