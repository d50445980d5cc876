//! Zones: each knows all of the others, through a few relays.

use crate::{ms, s, told_down};
use peermon_model::MemberState::{Alive, Down, Left, Stale};
use peermon_model::{Snapshot, ZoneEntry};
use peermon_sim::{Ages, Workload, World};
use std::ops::Range;
use std::time::Duration;

/// Zones "a", "b", ... of these sizes, far apart.
fn zones(seed: u64, sizes: &[usize]) -> (World, Vec<Range<usize>>) {
    let mut world = World::new(seed);
    let zones = grow(&mut world, sizes);
    world.run_until_all_know_all(s(10));
    (world, zones)
}

fn grow(world: &mut World, sizes: &[usize]) -> Vec<Range<usize>> {
    let mut zones = Vec::new();
    for (z, n) in sizes.iter().enumerate() {
        let name = char::from(b'a' + z as u8).to_string();
        let hosts = world.start_zone(&name, *n);
        hosts.clone().for_each(|h| world.network.place(h, z));
        zones.push(hosts);
        for other in 0..z {
            world.network.set_distance(z, other, ms(10));
        }
    }
    zones
}

fn table(world: &World, i: usize) -> Snapshot {
    world.hosts[i].node.as_ref().expect("it runs").snapshot(world.local(i))
}

fn zone(world: &World, i: usize, name: &str) -> ZoneEntry {
    table(world, i).zones.into_iter().find(|z| z.name.as_str() == name).expect("it is known")
}

fn relays(world: &World, hosts: Range<usize>) -> Vec<usize> {
    hosts.filter(|h| world.hosts[*h].node.as_ref().is_some_and(|n| n.engine().is_relay())).collect()
}

/// Ages of the rows that hosts hold of others.
fn ages(world: &mut World, periods: u32, by: Range<usize>, of: Range<usize>) -> Ages {
    let mut all = Vec::new();
    for _ in 0..periods * 13 {
        world.run_for(Duration::from_secs_f64(0.076_393_2));
        for i in by.clone().filter(|i| world.hosts[*i].node.is_some()) {
            let table = table(world, i);
            for j in of.clone().filter(|j| *j != i && world.hosts[*j].node.is_some()) {
                all.push(table.node(&world.hosts[j].id).and_then(|n| n.age).unwrap_or(s(3600)));
            }
        }
    }
    Ages::of(all)
}

#[test]
fn zones_know_all_of_each_other_through_their_relays() {
    let (mut world, zones) = zones(1, &[20, 30, 25]);
    world.run_for(s(10));
    for hosts in &zones {
        assert_eq!(relays(&world, hosts.clone()).len(), 3);
    }
    let inside = ages(&mut world, 5, 0..20, 0..20);
    let across = ages(&mut world, 5, 0..20, 20..75);
    println!("ages inside: mean {:.3}, p99 {:.3}, max {:.3}", inside.mean(), inside.quantile(0.99), inside.max());
    println!("ages across: mean {:.3}, p99 {:.3}, max {:.3}", across.mean(), across.quantile(0.99), across.max());
    assert!(inside.quantile(0.99) < 1.05 && across.quantile(0.99) < 1.15);
    // summaries say how many there are
    for (name, n) in [("a", 20), ("b", 30), ("c", 25)] {
        let z = zone(&world, 40, name);
        assert_eq!((z.summary.map(|s| s.up), z.stale, z.partial), (Some(n), false, false), "{name}");
        assert_eq!(z.relays.len(), 3);
    }
    // only relays speak to other zones, once the links of those who joined through one have ended
    let abroad = |w: &World| {
        let all = zones
            .iter()
            .flat_map(|hosts| hosts.clone().filter(|h| !relays(w, hosts.clone()).contains(h)).map(move |h| (h, hosts)));
        let speaks = |(i, hosts): (usize, &Range<usize>)| {
            let links = w.hosts[i].node.as_ref().expect("it runs").links(w.local(i));
            links.iter().any(|l| !hosts.clone().any(|h| w.hosts[h].address == l.address))
        };
        all.filter(|x| speaks(*x)).count()
    };
    world.run_until(s(20), "only relays speak to other zones", |w| abroad(w) == 0);
}

#[test]
fn relays_that_die_are_replaced() {
    let (mut world, zones) = zones(2, &[20, 20, 20]);
    world.run_for(s(5));
    for round in 0..3 {
        let old = relays(&world, zones[1].clone());
        // one, two, all of them at once
        for i in &old[..=round] {
            world.crash(*i);
        }
        let took = world.run_until(s(4), "known as down everywhere", |w| {
            old[..=round].iter().all(|i| w.views_of(*i).iter().all(|v| *v == Down))
        });
        println!("{} relays killed: known as down everywhere after {took:?}", round + 1);
        let took = world.run_until(s(10), "fresh everywhere", |w| {
            (0..20).filter(|i| w.hosts[*i].node.is_some()).all(|i| {
                let table = table(w, i);
                zones[1]
                    .clone()
                    .filter(|j| w.hosts[*j].node.is_some())
                    .all(|j| table.node(&w.hosts[j].id).is_some_and(|n| n.state == Alive && n.age.is_some_and(|a| a < ms(1_300))))
            })
        });
        println!("all rows fresh {took:?} later");
        world.run_for(s(5));
        assert_eq!(relays(&world, zones[1].clone()).len(), 3);
        let ages = ages(&mut world, 5, zones[0].clone(), zones[1].clone());
        assert!(ages.max() < 1.3, "{:.3}", ages.max());
    }
    assert!(told_down(&world) <= 6 * 60);
}

#[test]
fn a_zone_that_is_cut_off_is_stale_and_not_gone() {
    let (mut world, zones) = zones(3, &[15, 15, 15]);
    world.run_for(s(5));
    let lost: Vec<usize> = zones[2].clone().collect();
    let rest: Vec<usize> = (0..30).collect();
    world.network.part(&lost, &rest);
    let shown = |w: &World, by: usize, of: usize| table(w, by).node(&w.hosts[of].id).map(|n| n.state);
    let took = world.run_until(s(10), "stale everywhere", |w| {
        rest.iter().all(|i| lost.iter().all(|j| shown(w, *i, *j) == Some(Stale) && shown(w, *j, *i) == Some(Stale)))
    });
    println!("stale everywhere after {took:?}");
    world.run_for(s(60));
    assert_eq!(told_down(&world), 0, "a cut zone is not down");
    assert!(zone(&world, 0, "c").stale && zone(&world, 44, "a").stale && zone(&world, 44, "b").stale);
    assert!(!zone(&world, 0, "b").stale);
    // and life goes on there
    world.crash(lost[4]);
    world.run_until(s(4), "down in its zone", |w| {
        lost.iter().filter(|j| **j != lost[4]).all(|j| shown(w, *j, lost[4]) == Some(Down))
    });
    world.network.mend();
    let took = world.run_until(s(20), "healed", |w| {
        rest.iter().all(|i| lost.iter().all(|j| shown(w, *i, *j) == Some(if *j == lost[4] { Down } else { Alive })))
    });
    println!("healed after {took:?}");
    world.run_for(s(3));
    let ages = ages(&mut world, 3, 0..15, zones[1].start..45);
    assert!(ages.max() < 1.4, "{:.3}", ages.max());
}

#[test]
fn a_zone_that_stays_away_is_forgotten_in_the_end_and_welcome_again() {
    let mut world = World::new(8);
    world.template.remove_after = s(30);
    let zones = grow(&mut world, &[6, 6, 6]);
    world.run_until_all_know_all(s(10));
    zones[2].clone().for_each(|i| world.crash(i));
    world.run_until(s(10), "stale", |w| (0..12).all(|i| zone(w, i, "c").stale));
    world.run_until(s(40), "forgotten", |w| (0..12).all(|i| table(w, i).nodes.len() == 12 && table(w, i).zones.len() == 2));
    for i in zones[2].clone() {
        let seeds = vec![world.hosts[0].address];
        world.start(i, seeds);
    }
    world.run_until_all_know_all(s(5));
}

#[test]
fn what_happens_in_a_zone_is_known_in_the_others() {
    let (mut world, zones) = zones(4, &[10, 10, 10]);
    world.run_for(s(3));
    let relays = relays(&world, zones[1].clone());
    let plain = zones[1].clone().find(|h| !relays.contains(h)).expect("most are none");
    world.leave(plain);
    let took = world.run_until(s(2), "left", |w| w.views_of(plain).iter().all(|v| *v == Left));
    println!("left: known after {took:?}");
    world.run_for(s(3));
    let seeds = vec![world.hosts[0].address];
    world.start(plain, seeds);
    let took = world.run_until_all_know_all(s(4));
    println!("back, its seed in another zone: all know all after {took:?}");
    world.crash(plain);
    let took = world.run_until(s(4), "down", |w| w.views_of(plain).iter().all(|v| *v == Down));
    println!("down: known after {took:?}");
    // a relay that comes back, with a seed elsewhere
    let relay = relays[0];
    world.crash(relay);
    world.run_for(s(10));
    let seeds = vec![world.hosts[0].address];
    world.start(relay, seeds);
    let took = world.run_until(s(5), "the relay is back", |w| {
        w.views_of(relay).iter().all(|v| *v == Alive)
            && w.hosts[relay].node.as_ref().expect("it runs").engine().states().filter(|h| h.state == Alive).count() == 29
    });
    println!("a relay is back: all know it after {took:?}");
    // it moves
    world.run_for(s(3));
    world.hosts[plain].zone = "c".parse().expect("a name");
    let seeds = vec![world.hosts[plain + 1].address];
    world.start(plain, seeds);
    let took = world.run_until_all_know_all(s(4));
    println!("moved: all know all after {took:?}");
    world.run_for(s(10));
    assert!(zone(&world, 0, "c").summary.expect("it spoke").up == 11 && zone(&world, 0, "b").summary.expect("it spoke").up == 9);
}

#[test]
fn zones_of_one_and_two_and_many() {
    // in most of these a row was once two seconds old, since a zone seemed to tell only every other wave
    for seed in [5, 10, 12, 16, 18, 21, 22] {
        let mut world = World::new(seed);
        grow(&mut world, &[1, 2, 1, 5, 3, 1, 12, 1]);
        let took = world.run_until_all_know_all(s(15));
        world.run_for(s(10));
        let ages = ages(&mut world, 5, 0..26, 0..26);
        println!("seed {seed}: all know all after {took:?}; ages: mean {:.3}, max {:.3}", ages.mean(), ages.max());
        assert!(ages.max() < 1.4);
        assert_eq!(told_down(&world), 0);
    }
}

#[test]
fn beyond_a_limit_zones_tell_of_their_best_nodes_only() {
    let mut world = World::new(6);
    world.template.members_full = 80;
    let zones = grow(&mut world, &[40, 50, 40]);
    let partial = |w: &World, i: usize, own: usize| {
        let table = table(w, i);
        let seen = |z: &Range<usize>| z.clone().filter(|j| table.node(&w.hosts[*j].id).is_some_and(|n| n.state == Alive)).count();
        zones.iter().enumerate().all(|(z, hosts)| {
            let told = seen(hosts);
            if z == own { told == hosts.len() } else { (16..=32).contains(&told) }
        })
    };
    let took = world.run_until(s(40), "each knows its own zone and the best of the others", |w| {
        zones.iter().enumerate().all(|(z, hosts)| hosts.clone().all(|i| partial(w, i, z)))
    });
    println!("settled after {took:?}");
    world.run_for(s(30));
    assert_eq!(told_down(&world), 0);
    let z = zone(&world, 0, "b");
    assert!(z.partial && !z.stale);
    assert_eq!(z.summary.expect("it spoke").up, 50);
    for (z, hosts) in zones.iter().enumerate() {
        for i in hosts.clone() {
            let known = table(&world, i).nodes.len();
            assert!(known <= hosts.len() + 2 * 32, "host {i} of zone {z} holds {known} nodes");
        }
    }
}

/// After a cut all rows of a zone are as old as those of nodes that it no longer tells of.
#[test]
fn beyond_a_limit_a_zone_that_was_cut_off_comes_back() {
    let mut world = World::new(9);
    world.template.members_full = 80;
    let zones = grow(&mut world, &[40, 50, 40]);
    let told = |w: &World, by: usize, z: usize, max_age| {
        let table = table(w, by);
        let fresh =
            |j: &usize| table.node(&w.hosts[*j].id).is_some_and(|n| n.state == Alive && n.age.is_some_and(|a| a < max_age));
        zones[z].clone().filter(fresh).count()
    };
    let all_told = |w: &World, max_age| {
        (0..3).all(|z| {
            zones[z]
                .clone()
                .all(|i| (0..3).all(|of| if of == z { told(w, i, of, max_age) >= 40 } else { told(w, i, of, max_age) >= 16 }))
        })
    };
    world.run_until(s(40), "each knows the best of the others", |w| all_told(w, s(3)));
    let (lost, rest): (Vec<usize>, Vec<usize>) = (0..130).partition(|i| zones[1].contains(i));
    world.network.part(&lost, &rest);
    world.run_until(s(10), "stale everywhere", |w| rest.iter().all(|i| zone(w, *i, "b").stale));
    world.run_for(s(30));
    assert_eq!(told_down(&world), 0);
    world.network.mend();
    let took = world.run_until(s(20), "back", |w| all_told(w, s(3)));
    println!("back after {took:?}");
    world.run_for(s(10));
    assert!(all_told(&world, s(4)) && told_down(&world) == 0);
}

/// Neighbours once taught each other for ever whom each of them forgot: of such nodes no rows came, and all asked for them.
#[test]
fn who_is_no_longer_told_of_is_forgotten_everywhere() {
    let mut world = World::new(1);
    world.template.members_full = 100;
    for z in 0..12 {
        world.start_zone_through(&format!("zone-{z}"), 20, z);
        world.run_for(Duration::from_millis(500));
    }
    world.run_for(s(30));
    let asked = |w: &World| -> u64 { w.hosts.iter().filter_map(|h| h.node.as_ref()).map(|n| n.engine().counters().grafts).sum() };
    let before = asked(&world);
    world.run_for(s(10));
    let per_second = (asked(&world) - before) as f64 / 240.0 / 10.0;
    let shown = (0..240).flat_map(|i| table(&world, i).nodes);
    let oldest = shown.map(|n| n.age.unwrap_or(s(3600))).max().expect("there are nodes");
    println!("rows up to {oldest:?} old, {per_second:.3} asked for by a node and second");
    // those who have just ceased to be told of are asked for until they are forgotten: 4 a second where a zone chose anew just then,
    // which it does in one of ten worlds. With the fault it was 148.
    assert!(oldest < s(12) && per_second < 8.0);
}

/// A joiner with a part of its zone's table once took itself for a relay of a zone small enough to be told of whole.
#[test]
fn who_joins_a_large_zone_tells_the_others_nothing_of_it_before_it_knows_it() {
    let mut world = World::new(1);
    world.template.members_full = 75;
    world.template.rate_max = 20e3;
    world.start_zone_through("zone-0", 100, 0);
    world.run_for(Duration::from_millis(250));
    for z in 1..20 {
        world.start_zone_through(&format!("zone-{z}"), 10, z);
        world.run_for(Duration::from_millis(250));
    }
    world.run_for(s(5));
    let others = 100..290;
    let known = others
        .clone()
        .map(|i| table(&world, i).nodes.iter().filter(|n| n.record.zone.as_str() == "zone-0").count())
        .sum::<usize>();
    world.run_for(s(5));
    let asked: u64 = world.hosts[others].iter().filter_map(|h| h.node.as_ref()).map(|n| n.engine().counters().grafts).sum();
    let (known, asked) = (known as f64 / 190.0, asked as f64 / 190.0);
    println!("a node of a small zone knows {known:.1} of the large one; it has asked for {asked:.0} rows");
    // with the fault 94.3 and 7,128
    assert!(known < 60.0 && asked < 2_500.0);
}

/// The loads of sixty machines change all the time, and of who is told of nobody probes one that does not know the other.
#[test]
fn zones_that_tell_of_their_best_tell_of_the_same_for_long_and_those_answer() {
    let mut world = World::new(3);
    world.template.members_full = 100;
    for z in 0..4 {
        world.start_zone_through(&format!("zone-{z}"), 60, z);
        world.run_for(Duration::from_millis(500));
    }
    world.run_for(s(40));
    let count = |w: &World| {
        let all = w.hosts.iter().filter_map(|h| h.node.as_ref()).map(|n| *n.engine().counters());
        all.fold((0, 0), |sum, c| (sum.0 + c.grafts, sum.1 + c.probes))
    };
    let before = count(&world);
    let mut across = Vec::new();
    for _ in 0..260 {
        world.run_for(Duration::from_secs_f64(0.076_393_2));
        for i in (0..240).step_by(7) {
            let t = table(&world, i);
            let own = &world.hosts[i].node.as_ref().expect("it runs").record().zone;
            across.extend(t.nodes.iter().filter(|n| n.record.zone != *own).map(|n| n.age.unwrap_or(s(3600))));
        }
    }
    let after = count(&world);
    let (asked, probed) = ((after.0 - before.0) as f64 / 4_800.0, (after.1 - before.1) as f64 / 4_800.0);
    let avoided: usize = world.hosts.iter().filter_map(|h| h.node.as_ref()).map(|n| n.sees().1 - n.sees().0).sum();
    let (known, across) = (across.len() / 260 / 35, Ages::of(across));
    println!(
        "a node and second: {asked:.2} rows asked for, {probed:.2} probes; {avoided} avoided; each knows {known} others, {:.2} s old in the mean",
        across.mean()
    );
    assert!(asked < 3.0 && probed < 1.1 && avoided == 0 && known < 80 && across.mean() < 0.8);
}

#[test]
fn a_seed_that_other_zones_are_not_told_of_is_not_joined_again_and_again() {
    let mut world = World::new(11);
    world.template.members_full = 80;
    let zones = grow(&mut world, &[50, 22, 22, 22]);
    // host 0 is the seed of all, and with this world's loads not among the best of its zone
    let knows_it = |w: &World, i: usize| table(w, i).node(&w.hosts[0].id).is_some();
    let others = zones[1].start..zones[3].end;
    let knows_its_own = |w: &World, i: usize, z: &Range<usize>| {
        let t = table(w, i);
        z.clone().all(|j| t.node(&w.hosts[j].id).is_some())
    };
    let all = |w: &World| zones.iter().all(|z| z.clone().all(|i| knows_its_own(w, i, z)));
    world.run_until(s(20), "all know their zones", all);
    world.run_until(s(60), "the other zones forget the seed", |w| !others.clone().any(|i| knows_it(w, i)));
    let served = |w: &World| -> u64 {
        let of = |h: &peermon_sim::Host| {
            h.node.as_ref().map_or(0, |n| n.counters().into_iter().find(|c| c.0 == "gossip.synchronisations").map_or(0, |c| c.1))
        };
        w.hosts.iter().map(of).sum()
    };
    let (before, mut most) = (served(&world), 0);
    for _ in 0..30 {
        world.run_for(Duration::from_millis(1_370));
        most = others.clone().map(|i| table(&world, i).nodes.len()).max().unwrap_or(0).max(most);
    }
    println!("{} tables served; a table holds {most} nodes at most", served(&world) - before);
    assert!(served(&world) - before <= 20);
    // its own, the relays and the 16 best of the others, and as many again of one of them while those change
    assert!(most <= 22 + 3 * (16 + 3) + 16);
}

#[test]
fn zones_stay_within_the_budget() {
    let mut world = World::new(7);
    world.template.budget = 2_000;
    world.workload = Workload::Wandering;
    let zones = grow(&mut world, &[40, 40, 40, 40]);
    world.run_until_all_know_all(s(20));
    world.run_for(s(60));
    let relays = relays(&world, zones[2].clone());
    let before: Vec<u64> = world.hosts.iter().map(|h| h.tx_bytes).collect();
    world.run_for(s(30));
    let sent = |i: usize| (world.hosts[i].tx_bytes - before[i]) as f64 / 30.0;
    let mean = (0..160).map(sent).sum::<f64>() / 160.0;
    println!(
        "sent per node: {mean:.0} B/s, by the relays of one zone {:?}",
        relays.iter().map(|r| sent(*r) as u32).collect::<Vec<_>>()
    );
    let pace = world.hosts[0].node.as_ref().expect("it runs").pace();
    println!("every {:?}, from another zone every {:?}", pace.period, zone(&world, 0, "c").period);
    assert!(mean < 2_000.0);
    assert_eq!(told_down(&world), 0);
}

/// Who joins another zone begins behind it by the way there, so that a chain of zones is apart by the sum.
#[test]
fn clocks_of_zones_that_joined_one_after_another_meet() {
    let mut world = World::new(77);
    for z in 0..4 {
        let through = world.hosts.len().saturating_sub(1);
        for h in world.start_zone_through(&format!("zone-{z}"), 40, through) {
            world.network.place(h, z);
        }
        for other in 0..z {
            world.network.set_distance(z, other, ms(20));
        }
        world.run_for(s(2));
    }
    let begins = world.clock_spread();
    let met = world.run_until(s(200), "clocks within 10 ms", |w| w.clock_spread() < ms(10));
    world.run_for(s(10));
    println!("{begins:?} apart, less than 10 ms after {met:?}, {:?} 10 s later", world.clock_spread());
    assert!(begins > ms(40) && world.clock_spread() < ms(10));
}

/// A head node whose network towards its own zone fails still speaks to the others, and told them that all of its zone was down.
#[test]
fn a_relay_that_has_lost_its_zone_does_not_have_the_others_call_it_down() {
    let (mut world, zones) = zones(12, &[10, 10, 10]);
    world.run_for(s(5));
    let relay = relays(&world, zones[1].clone())[0];
    let rest: Vec<usize> = zones[1].clone().filter(|i| *i != relay).collect();
    let begun = world.now;
    world.network.part(&[relay], &rest);
    world.run_for(s(15));
    let abroad = (0..30).filter(|i| !zones[1].contains(i)).flat_map(|i| world.hosts[i].told());
    let down = abroad.filter(|t| t.0 >= begun && t.2 == Down && rest.contains(&t.1)).count();
    assert_eq!(down, 0);
}

/// Sites often have private addresses that come first and lead nowhere from elsewhere, beside others that do.
#[test]
fn zones_whose_first_addresses_lead_nowhere_stay_together() {
    let mut world = World::new(47);
    world.two_addresses = true;
    grow(&mut world, &[12, 12]);
    world.run_until(s(60), "all know all", World::all_know_all);
    for _ in 0..90 {
        world.run_for(s(1));
        let stale = (0..24).filter(|i| table(&world, *i).zones.iter().any(|z| z.stale)).count();
        assert_eq!(stale, 0, "at {:?}", world.now);
    }
    let avoided: Vec<_> = world.hosts.iter().filter_map(|h| h.node.as_ref()).map(peermon_node::Node::sees).collect();
    assert!(avoided.iter().all(|(viable, all)| viable == all), "{avoided:?}");
}

/// One that started after the zone's end had heard of it later than the others, and taught them when they had forgotten it.
#[test]
fn who_starts_after_a_zones_end_does_not_bring_it_back() {
    let mut world = World::new(48);
    world.template.remove_after = s(60);
    let zones = grow(&mut world, &[6, 6, 6]);
    world.run_until_all_know_all(s(10));
    zones[2].clone().for_each(|i| world.crash(i));
    world.run_for(s(40));
    world.crash(3);
    world.run_for(s(3));
    let seeds = vec![world.hosts[0].address];
    world.start(3, seeds);
    world.run_until(s(40), "forgotten", |w| (0..12).all(|i| table(w, i).nodes.len() == 12));
    for _ in 0..80 {
        world.run_for(s(1));
        assert!((0..12).all(|i| table(&world, i).nodes.len() == 12), "it is back at {:?}", world.now);
    }
}

/// While a zone is away nobody can tell whether its nodes answer; once it is back they are as good as any.
#[test]
fn a_zone_that_was_away_is_not_avoided_afterwards() {
    let (mut world, zones) = zones(49, &[20, 20]);
    world.run_for(s(5));
    let (a, b): (Vec<_>, Vec<_>) = (zones[0].clone().collect(), zones[1].clone().collect());
    world.network.part(&a, &b);
    world.run_for(s(120));
    world.network.mend();
    world.run_until(s(60), "heard again", |w| (0..40).all(|i| table(w, i).zones.iter().all(|z| !z.stale)));
    let avoided: usize = world.hosts.iter().filter_map(|h| h.node.as_ref()).map(|n| n.sees().1 - n.sees().0).sum();
    assert_eq!(avoided, 0);
}
