//! Clusters with several zones connected by relays.

use super::{down_reports, ms, secs};
use peermon_model::MemberState::{Alive, Down, Left, Stale};
use peermon_model::{Snapshot, ZoneEntry};
use peermon_sim::{Ages, Workload, World};
use std::ops::Range;
use std::time::Duration;

/// Returns a converged cluster with zones "a", "b", ... of the given sizes, 10 ms apart.
fn zoned_cluster(seed: u64, sizes: &[usize]) -> (World, Vec<Range<usize>>) {
    let mut world = World::new(seed);
    let zones = start_zones(&mut world, sizes);
    world.run_until_converged(secs(10));
    (world, zones)
}

fn start_zones(world: &mut World, sizes: &[usize]) -> Vec<Range<usize>> {
    let mut zones = Vec::new();
    for (z, n) in sizes.iter().enumerate() {
        let name = char::from(b'a' + z as u8).to_string();
        let hosts = world.start_zone(&name, *n);
        hosts.clone().for_each(|h| world.network.set_site(h, z));
        zones.push(hosts);
        for other in 0..z {
            world.network.set_site_latency(z, other, ms(10));
        }
    }
    zones
}

fn snapshot_of(world: &World, i: usize) -> Snapshot {
    world.hosts[i]
        .node
        .as_ref()
        .expect("the node is running")
        .snapshot(world.local_time(i))
}

fn zone(world: &World, i: usize, name: &str) -> ZoneEntry {
    snapshot_of(world, i)
        .zones
        .into_iter()
        .find(|z| z.name.as_str() == name)
        .expect("the entry exists")
}

fn relays(world: &World, hosts: Range<usize>) -> Vec<usize> {
    hosts
        .filter(|h| {
            world.hosts[*h]
                .node
                .as_ref()
                .is_some_and(|n| n.engine().is_relay())
        })
        .collect()
}

/// Runs for about `periods` seconds and samples the ages of the rows that `observers` hold for
/// `members`.
fn measure_ages(
    world: &mut World,
    periods: u32,
    observers: Range<usize>,
    members: Range<usize>,
) -> Ages {
    let mut samples = Vec::new();
    for _ in 0..periods * 13 {
        world.run_for(Duration::from_secs_f64(0.076_393_2));
        for i in observers.clone().filter(|i| world.hosts[*i].node.is_some()) {
            let table = snapshot_of(world, i);
            for j in members
                .clone()
                .filter(|j| *j != i && world.hosts[*j].node.is_some())
            {
                samples.push(
                    table
                        .node(&world.hosts[j].id)
                        .and_then(|n| n.age)
                        .unwrap_or(secs(3600)),
                );
            }
        }
    }
    Ages::from_samples(samples)
}

#[test]
fn relays_exchange_all_rows_between_zones() {
    let (mut world, zones) = zoned_cluster(1, &[20, 30, 25]);
    world.run_for(secs(10));
    for hosts in &zones {
        assert_eq!(relays(&world, hosts.clone()).len(), 3);
    }

    let inside = measure_ages(&mut world, 5, 0..20, 0..20);
    let across = measure_ages(&mut world, 5, 0..20, 20..75);
    println!(
        "ages inside: mean {:.3}, p99 {:.3}, max {:.3}",
        inside.mean(),
        inside.quantile(0.99),
        inside.max()
    );
    println!(
        "ages across: mean {:.3}, p99 {:.3}, max {:.3}",
        across.mean(),
        across.quantile(0.99),
        across.max()
    );
    assert!(inside.quantile(0.99) < 1.05 && across.quantile(0.99) < 1.15);

    // Each zone's summary has the right member count.
    for (name, n) in [("a", 20), ("b", 30), ("c", 25)] {
        let z = zone(&world, 40, name);
        assert_eq!(
            (z.summary.map(|s| s.up), z.stale, z.partial),
            (Some(n), false, false),
            "{name}"
        );
        assert_eq!(z.relays.len(), 3);
    }

    // Once temporary join links close, only relays have links to other zones.
    let cross_zone_non_relays = |w: &World| {
        let non_relays = zones.iter().flat_map(|hosts| {
            hosts
                .clone()
                .filter(|h| !relays(w, hosts.clone()).contains(h))
                .map(move |h| (h, hosts))
        });
        let has_remote_link = |(i, hosts): (usize, &Range<usize>)| {
            let links = w.hosts[i]
                .node
                .as_ref()
                .expect("the node is running")
                .links();
            links
                .iter()
                .any(|l| !hosts.clone().any(|h| w.hosts[h].address == l.address))
        };
        non_relays.filter(|x| has_remote_link(*x)).count()
    };
    world.run_until(secs(20), "only relays have inter-zone links", |w| {
        cross_zone_non_relays(w) == 0
    });
}

#[test]
fn crashed_relays_are_replaced() {
    let (mut world, zones) = zoned_cluster(2, &[20, 20, 20]);
    world.run_for(secs(5));
    for round in 0..3 {
        let old = relays(&world, zones[1].clone());
        // Crash one, then two, then all three relays.
        for i in &old[..=round] {
            world.crash(*i);
        }
        let elapsed = world.run_until(secs(4), "known as down everywhere", |w| {
            old[..=round]
                .iter()
                .all(|i| w.views_of(*i).iter().all(|v| *v == Down))
        });
        println!(
            "{} relays killed: known as down everywhere after {elapsed:?}",
            round + 1
        );

        let elapsed = world.run_until(secs(10), "fresh everywhere", |w| {
            (0..20).filter(|i| w.hosts[*i].node.is_some()).all(|i| {
                let table = snapshot_of(w, i);
                zones[1]
                    .clone()
                    .filter(|j| w.hosts[*j].node.is_some())
                    .all(|j| {
                        table.node(&w.hosts[j].id).is_some_and(|n| {
                            n.state == Alive && n.age.is_some_and(|a| a < ms(1_300))
                        })
                    })
            })
        });
        println!("all rows fresh {elapsed:?} later");

        world.run_for(secs(5));
        assert_eq!(relays(&world, zones[1].clone()).len(), 3);
        let ages = measure_ages(&mut world, 5, zones[0].clone(), zones[1].clone());
        assert!(ages.max() < 1.3, "{:.3}", ages.max());
    }
    assert!(down_reports(&world) <= 6 * 60);
}

#[test]
fn partitioned_zone_is_stale_rather_than_down() {
    let (mut world, zones) = zoned_cluster(3, &[15, 15, 15]);
    world.run_for(secs(5));

    let isolated: Vec<usize> = zones[2].clone().collect();
    let rest: Vec<usize> = (0..30).collect();
    world.network.partition(&isolated, &rest);
    let state_of = |w: &World, observer: usize, member: usize| {
        snapshot_of(w, observer)
            .node(&w.hosts[member].id)
            .map(|n| n.state)
    };
    let elapsed = world.run_until(secs(10), "stale everywhere", |w| {
        rest.iter().all(|i| {
            isolated
                .iter()
                .all(|j| state_of(w, *i, *j) == Some(Stale) && state_of(w, *j, *i) == Some(Stale))
        })
    });
    println!("stale everywhere after {elapsed:?}");

    world.run_for(secs(60));
    assert_eq!(
        down_reports(&world),
        0,
        "a partitioned zone must not be marked down"
    );
    assert!(
        zone(&world, 0, "c").stale && zone(&world, 44, "a").stale && zone(&world, 44, "b").stale
    );
    assert!(!zone(&world, 0, "b").stale);

    // Failure detection keeps working inside the isolated zone.
    world.crash(isolated[4]);
    world.run_until(secs(4), "down in its zone", |w| {
        isolated
            .iter()
            .filter(|j| **j != isolated[4])
            .all(|j| state_of(w, *j, isolated[4]) == Some(Down))
    });

    world.network.heal();
    let elapsed = world.run_until(secs(20), "healed", |w| {
        rest.iter().all(|i| {
            isolated
                .iter()
                .all(|j| state_of(w, *i, *j) == Some(if *j == isolated[4] { Down } else { Alive }))
        })
    });
    println!("healed after {elapsed:?}");

    world.run_for(secs(3));
    let ages = measure_ages(&mut world, 3, 0..15, zones[1].start..45);
    assert!(ages.max() < 1.4, "{:.3}", ages.max());
}

#[test]
fn absent_zone_is_removed_and_can_rejoin() {
    let mut world = World::new(8);
    world.template.gossip.remove_after = secs(30);
    let zones = start_zones(&mut world, &[6, 6, 6]);
    world.run_until_converged(secs(10));

    zones[2].clone().for_each(|i| world.crash(i));
    world.run_until(secs(10), "stale", |w| {
        (0..12).all(|i| zone(w, i, "c").stale)
    });
    world.run_until(secs(40), "forgotten", |w| {
        (0..12).all(|i| snapshot_of(w, i).nodes.len() == 12 && snapshot_of(w, i).zones.len() == 2)
    });

    for i in zones[2].clone() {
        let seeds = vec![world.hosts[0].address];
        world.start(i, seeds);
    }
    world.run_until_converged(secs(5));
}

#[test]
fn membership_changes_propagate_across_zones() {
    let (mut world, zones) = zoned_cluster(4, &[10, 10, 10]);
    world.run_for(secs(3));

    let relays = relays(&world, zones[1].clone());
    let non_relay = zones[1]
        .clone()
        .find(|h| !relays.contains(h))
        .expect("most nodes are not relays");
    world.leave(non_relay);
    let elapsed = world.run_until(secs(2), "left", |w| {
        w.views_of(non_relay).iter().all(|v| *v == Left)
    });
    println!("left: known after {elapsed:?}");

    world.run_for(secs(3));
    let seeds = vec![world.hosts[0].address];
    world.start(non_relay, seeds);
    let elapsed = world.run_until_converged(secs(4));
    println!("rejoined through another zone in {elapsed:?}");

    world.crash(non_relay);
    let elapsed = world.run_until(secs(4), "down", |w| {
        w.views_of(non_relay).iter().all(|v| *v == Down)
    });
    println!("down: known after {elapsed:?}");

    // Restart a relay with a seed in another zone.
    let relay = relays[0];
    world.crash(relay);
    world.run_for(secs(10));
    let seeds = vec![world.hosts[0].address];
    world.start(relay, seeds);
    let elapsed = world.run_until(secs(5), "the relay is back", |w| {
        w.views_of(relay).iter().all(|v| *v == Alive)
            && w.hosts[relay]
                .node
                .as_ref()
                .expect("the node is running")
                .engine()
                .states()
                .filter(|h| h.state == Alive)
                .count()
                == 29
    });
    println!("relay rejoined in {elapsed:?}");

    // Move a node to another zone.
    world.run_for(secs(3));
    world.hosts[non_relay].zone = "c".parse().expect("a valid name");
    let seeds = vec![world.hosts[non_relay + 1].address];
    world.start(non_relay, seeds);
    let elapsed = world.run_until_converged(secs(4));
    println!("changed zone in {elapsed:?}");
    world.run_for(secs(10));
    assert!(
        zone(&world, 0, "c").summary.expect("a summary").up == 11
            && zone(&world, 0, "b").summary.expect("a summary").up == 9
    );
}

#[test]
fn zones_of_mixed_sizes_stay_fresh() {
    // These seeds are sensitive to overestimating a small zone's period.
    for seed in [5, 10, 12, 16, 18, 21, 22] {
        let mut world = World::new(seed);
        start_zones(&mut world, &[1, 2, 1, 5, 3, 1, 12, 1]);
        let elapsed = world.run_until_converged(secs(15));
        world.run_for(secs(10));
        let ages = measure_ages(&mut world, 5, 0..26, 0..26);
        println!(
            "seed {seed}: converged after {elapsed:?}; ages: mean {:.3}, max {:.3}",
            ages.mean(),
            ages.max()
        );
        assert!(ages.max() < 1.4);
        assert_eq!(down_reports(&world), 0);
    }
}

#[test]
fn large_cluster_exports_only_best_nodes() {
    let mut world = World::new(6);
    world.template.gossip.members_full = 80;
    let zones = start_zones(&mut world, &[40, 50, 40]);

    let partial = |w: &World, i: usize, own: usize| {
        let table = snapshot_of(w, i);
        let seen = |z: &Range<usize>| {
            z.clone()
                .filter(|j| {
                    table
                        .node(&w.hosts[*j].id)
                        .is_some_and(|n| n.state == Alive)
                })
                .count()
        };
        zones.iter().enumerate().all(|(z, hosts)| {
            let visible = seen(hosts);
            if z == own {
                visible == hosts.len()
            } else {
                (16..=32).contains(&visible)
            }
        })
    };

    let elapsed = world.run_until(
        secs(40),
        "each knows its own zone and the best of the others",
        |w| {
            zones
                .iter()
                .enumerate()
                .all(|(z, hosts)| hosts.clone().all(|i| partial(w, i, z)))
        },
    );
    println!("settled after {elapsed:?}");

    world.run_for(secs(30));
    assert_eq!(down_reports(&world), 0);
    let z = zone(&world, 0, "b");
    assert!(z.partial && !z.stale);
    assert_eq!(z.summary.expect("a summary").up, 50);
    for (z, hosts) in zones.iter().enumerate() {
        for i in hosts.clone() {
            let known = snapshot_of(&world, i).nodes.len();
            assert!(
                known <= hosts.len() + 2 * 32,
                "host {i} of zone {z} holds {known} nodes"
            );
        }
    }
}

/// After a partition, a zone's rows are all so old that its nodes look as if they were no longer
/// exported.
#[test]
fn partially_exported_zone_recovers_from_partition() {
    let mut world = World::new(9);
    world.template.gossip.members_full = 80;
    let zones = start_zones(&mut world, &[40, 50, 40]);

    let fresh_count = |w: &World, observer: usize, z: usize, max_age| {
        let table = snapshot_of(w, observer);
        let fresh = |j: &usize| {
            table
                .node(&w.hosts[*j].id)
                .is_some_and(|n| n.state == Alive && n.age.is_some_and(|a| a < max_age))
        };
        zones[z].clone().filter(fresh).count()
    };
    let all_exported = |w: &World, max_age| {
        (0..3).all(|z| {
            zones[z].clone().all(|i| {
                (0..3).all(|other| {
                    if other == z {
                        fresh_count(w, i, other, max_age) >= 40
                    } else {
                        fresh_count(w, i, other, max_age) >= 16
                    }
                })
            })
        })
    };

    world.run_until(secs(40), "each knows the best of the others", |w| {
        all_exported(w, secs(3))
    });

    let (isolated, rest): (Vec<usize>, Vec<usize>) = (0..130).partition(|i| zones[1].contains(i));
    world.network.partition(&isolated, &rest);
    world.run_until(secs(10), "stale everywhere", |w| {
        rest.iter().all(|i| zone(w, *i, "b").stale)
    });
    world.run_for(secs(30));
    assert_eq!(down_reports(&world), 0);

    world.network.heal();
    let elapsed = world.run_until(secs(20), "back", |w| all_exported(w, secs(3)));
    println!("back after {elapsed:?}");
    world.run_for(secs(10));
    assert!(all_exported(&world, secs(4)) && down_reports(&world) == 0);
}

/// Neighbours must not keep reintroducing nodes that are no longer exported, since every node would
/// then request their rows indefinitely.
#[test]
#[ignore = "release/simulation: slow"]
fn unexported_nodes_are_removed_everywhere() {
    let mut world = World::new(1);
    world.template.gossip.members_full = 100;
    for z in 0..12 {
        world.start_zone_via(&format!("zone-{z}"), 20, z);
        world.run_for(Duration::from_millis(500));
    }
    world.run_for(secs(30));

    let grafts = |w: &World| -> u64 {
        w.hosts
            .iter()
            .filter_map(|h| h.node.as_ref())
            .map(|n| n.engine().counters().grafts)
            .sum()
    };
    let before = grafts(&world);
    world.run_for(secs(10));
    let per_second = (grafts(&world) - before) as f64 / 240.0 / 10.0;
    let entries = (0..240).flat_map(|i| snapshot_of(&world, i).nodes);
    let oldest = entries
        .map(|n| n.age.unwrap_or(secs(3600)))
        .max()
        .expect("there are nodes");
    println!("maximum row age {oldest:?}; {per_second:.3} grafts/s per node");
    // A change of exported nodes briefly causes about 4 grafts/s. Reintroducing removed nodes would
    // cause about 148.
    assert!(oldest < secs(12) && per_second < 8.0);
}

/// A joiner with a partial table must not conclude that it is the relay of a small zone and export
/// every node.
#[test]
#[ignore = "release/simulation: slow"]
fn joiner_does_not_export_before_initial_sync() {
    let mut world = World::new(1);
    world.template.gossip.members_full = 75;
    world.template.gossip.rate_max = 20e3;
    world.start_zone_via("zone-0", 100, 0);
    world.run_for(Duration::from_millis(250));
    for z in 1..20 {
        world.start_zone_via(&format!("zone-{z}"), 10, z);
        world.run_for(Duration::from_millis(250));
    }
    world.run_for(secs(5));

    let others = 100..290;
    let known = others
        .clone()
        .map(|i| {
            snapshot_of(&world, i)
                .nodes
                .iter()
                .filter(|n| n.record.zone.as_str() == "zone-0")
                .count()
        })
        .sum::<usize>();
    world.run_for(secs(5));
    let grafts: u64 = world.hosts[others]
        .iter()
        .filter_map(|h| h.node.as_ref())
        .map(|n| n.engine().counters().grafts)
        .sum();
    let known = known as f64 / 190.0;
    let grafts = grafts as f64 / 190.0;
    println!(
        "nodes in small zones know {known:.1} nodes of the large zone and sent {grafts:.0} grafts"
    );
    // Premature exports would raise these to 94.3 and 7,128.
    assert!(known < 60.0 && grafts < 2_500.0);
}

/// The exported set must be stable under changing load, and nodes must not probe remote peers that
/// do not know them.
#[test]
#[ignore = "release/simulation: slow"]
fn exported_nodes_are_stable_and_reachable() {
    let mut world = World::new(3);
    world.template.gossip.members_full = 100;
    for z in 0..4 {
        world.start_zone_via(&format!("zone-{z}"), 60, z);
        world.run_for(Duration::from_millis(500));
    }
    world.run_for(secs(40));

    let count = |w: &World| {
        let counters = w
            .hosts
            .iter()
            .filter_map(|h| h.node.as_ref())
            .map(|n| *n.engine().counters());
        counters.fold((0, 0), |sum, c| (sum.0 + c.grafts, sum.1 + c.probes))
    };
    let before = count(&world);
    let mut across = Vec::new();
    for _ in 0..260 {
        world.run_for(Duration::from_secs_f64(0.076_393_2));
        for i in (0..240).step_by(7) {
            let t = snapshot_of(&world, i);
            let own = &world.hosts[i]
                .node
                .as_ref()
                .expect("the node is running")
                .record()
                .zone;
            across.extend(
                t.nodes
                    .iter()
                    .filter(|n| n.record.zone != *own)
                    .map(|n| n.age.unwrap_or(secs(3600))),
            );
        }
    }

    let after = count(&world);
    let grafts = (after.0 - before.0) as f64 / 4_800.0;
    let probes = (after.1 - before.1) as f64 / 4_800.0;
    let avoided: usize = world
        .hosts
        .iter()
        .filter_map(|h| h.node.as_ref())
        .map(|n| n.outbound().1 - n.outbound().0)
        .sum();
    let known = across.len() / 260 / 35;
    let across = Ages::from_samples(across);
    println!(
        "per node: {grafts:.2} grafts/s, {probes:.2} probes/s, {known} remote nodes with mean age \
         {:.2} s; {avoided} avoided",
        across.mean()
    );
    assert!(grafts < 3.0 && probes < 1.1 && avoided == 0 && known < 80 && across.mean() < 0.8);
}

#[test]
fn unexported_seed_is_not_rejoined_repeatedly() {
    let mut world = World::new(11);
    world.template.gossip.members_full = 80;
    let zones = start_zones(&mut world, &[50, 22, 22, 22]);

    // Host 0 is every node's seed, but is too busy in this run to be exported.
    let knows_seed = |w: &World, i: usize| snapshot_of(w, i).node(&w.hosts[0].id).is_some();
    let others = zones[1].start..zones[3].end;
    let knows_own_zone = |w: &World, i: usize, z: &Range<usize>| {
        let t = snapshot_of(w, i);
        z.clone().all(|j| t.node(&w.hosts[j].id).is_some())
    };
    let zones_complete = |w: &World| {
        zones
            .iter()
            .all(|z| z.clone().all(|i| knows_own_zone(w, i, z)))
    };
    world.run_until(secs(20), "all know their zones", zones_complete);
    world.run_until(secs(60), "the other zones forget the seed", |w| {
        !others.clone().any(|i| knows_seed(w, i))
    });

    let served = |w: &World| -> u64 {
        let sync_count = |h: &peermon_sim::Host| {
            h.node.as_ref().map_or(0, |n| {
                n.counters()
                    .into_iter()
                    .find(|c| c.0 == "gossip.synchronisations")
                    .map_or(0, |c| c.1)
            })
        };
        w.hosts.iter().map(sync_count).sum()
    };
    let before = served(&world);
    let mut max_nodes = 0;
    for _ in 0..30 {
        world.run_for(Duration::from_millis(1_370));
        max_nodes = others
            .clone()
            .map(|i| snapshot_of(&world, i).nodes.len())
            .max()
            .unwrap_or(0)
            .max(max_nodes);
    }
    println!(
        "{} tables served; a table holds {max_nodes} nodes at most",
        served(&world) - before
    );
    assert!(served(&world) - before <= 20);
    // The local zone, 16 exported nodes and 3 relays per remote zone, and 16 more while one zone
    // changes its exports.
    assert!(max_nodes <= 22 + 3 * (16 + 3) + 16);
}

#[test]
#[ignore = "system: slow simulation"]
fn zones_stay_within_the_budget() {
    let mut world = World::new(7);
    world.template.gossip.budget = 2_000;
    world.workload = Workload::RandomWalk;
    let zones = start_zones(&mut world, &[40, 40, 40, 40]);
    world.run_until_converged(secs(20));
    world.run_for(secs(60));

    let relays = relays(&world, zones[2].clone());
    let before: Vec<u64> = world.hosts.iter().map(|h| h.tx_bytes).collect();
    world.run_for(secs(30));
    let sent = |i: usize| (world.hosts[i].tx_bytes - before[i]) as f64 / 30.0;
    let mean = (0..160).map(sent).sum::<f64>() / 160.0;
    println!(
        "sent per node: {mean:.0} B/s, by the relays of one zone {:?}",
        relays.iter().map(|r| sent(*r) as u32).collect::<Vec<_>>()
    );
    let pace = world.hosts[0]
        .node
        .as_ref()
        .expect("the node is running")
        .pace();
    println!(
        "every {:?}, from another zone every {:?}",
        pace.period,
        zone(&world, 0, "c").period
    );
    assert!(mean < 2_000.0);
    assert_eq!(down_reports(&world), 0);
}

/// A joining zone's clock lags by the one-way latency, and the lag accumulates along a chain.
#[test]
#[ignore = "release/simulation: slow"]
fn clocks_converge_across_a_chain_of_zones() {
    let mut world = World::new(77);
    for z in 0..4 {
        let via = world.hosts.len().saturating_sub(1);
        for h in world.start_zone_via(&format!("zone-{z}"), 40, via) {
            world.network.set_site(h, z);
        }
        for other in 0..z {
            world.network.set_site_latency(z, other, ms(20));
        }
        world.run_for(secs(2));
    }

    let initial_spread = world.clock_spread();
    let elapsed = world.run_until(secs(200), "clocks within 10 ms", |w| {
        w.clock_spread() < ms(10)
    });
    world.run_for(secs(10));
    println!(
        "{initial_spread:?} apart, less than 10 ms after {elapsed:?}, {:?} 10 s later",
        world.clock_spread()
    );
    assert!(initial_spread > ms(40) && world.clock_spread() < ms(10));
}

/// A relay that loses its own LAN can still reach other zones, and must not report its whole zone
/// as down.
#[test]
fn isolated_relay_does_not_mark_its_zone_down() {
    let (mut world, zones) = zoned_cluster(12, &[10, 10, 10]);
    world.run_for(secs(5));

    let relay = relays(&world, zones[1].clone())[0];
    let rest: Vec<usize> = zones[1].clone().filter(|i| *i != relay).collect();
    let start = world.now;
    world.network.partition(&[relay], &rest);
    world.run_for(secs(15));

    let remote_reports = (0..30)
        .filter(|i| !zones[1].contains(i))
        .flat_map(|i| world.hosts[i].transitions());
    let down = remote_reports
        .filter(|t| t.0 >= start && t.2 == Down && rest.contains(&t.1))
        .count();
    assert_eq!(down, 0);
}

/// Hosts often list a private address first, which other sites cannot reach.
#[test]
fn zones_connect_despite_unroutable_first_address() {
    let mut world = World::new(47);
    world.unroutable_first_address = true;
    start_zones(&mut world, &[12, 12]);
    world.run_until(secs(60), "convergence", World::is_converged);

    for _ in 0..90 {
        world.run_for(secs(1));
        let stale = (0..24)
            .filter(|i| snapshot_of(&world, *i).zones.iter().any(|z| z.stale))
            .count();
        assert_eq!(stale, 0, "at {:?}", world.now);
    }
    let avoided: Vec<_> = world
        .hosts
        .iter()
        .filter_map(|h| h.node.as_ref())
        .map(peermon_node::Node::outbound)
        .collect();
    assert!(
        avoided.iter().all(|(reachable, total)| reachable == total),
        "{avoided:?}"
    );
}

/// A restarted node learns about a dead zone later than its peers, and must not reintroduce it
/// after they remove it.
#[test]
fn restarted_node_does_not_resurrect_removed_zone() {
    let mut world = World::new(48);
    world.template.gossip.remove_after = secs(60);
    let zones = start_zones(&mut world, &[6, 6, 6]);
    world.run_until_converged(secs(10));

    zones[2].clone().for_each(|i| world.crash(i));
    world.run_for(secs(40));
    world.crash(3);
    world.run_for(secs(3));
    let seeds = vec![world.hosts[0].address];
    world.start(3, seeds);

    world.run_until(secs(40), "forgotten", |w| {
        (0..12).all(|i| snapshot_of(w, i).nodes.len() == 12)
    });
    for _ in 0..80 {
        world.run_for(secs(1));
        assert!(
            (0..12).all(|i| snapshot_of(&world, i).nodes.len() == 12),
            "the zone reappeared at {:?}",
            world.now
        );
    }
}

/// Probe failures during a partition must not count against a zone's nodes afterwards.
#[test]
fn zone_is_not_avoided_after_partition() {
    let (mut world, zones) = zoned_cluster(49, &[20, 20]);
    world.run_for(secs(5));

    let (a, b): (Vec<_>, Vec<_>) = (zones[0].clone().collect(), zones[1].clone().collect());
    world.network.partition(&a, &b);
    world.run_for(secs(120));

    world.network.heal();
    world.run_until(secs(60), "no zone is stale", |w| {
        (0..40).all(|i| snapshot_of(w, i).zones.iter().all(|z| !z.stale))
    });
    let avoided: usize = world
        .hosts
        .iter()
        .filter_map(|h| h.node.as_ref())
        .map(|n| n.outbound().1 - n.outbound().0)
        .sum();
    assert_eq!(avoided, 0);
}
