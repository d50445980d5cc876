//! What befalls machines.

use crate::{cluster, ms, s, told_down, told_suspect};
use peermon_model::MemberState::{Alive, Down, Left, Suspect};
use peermon_node::Command;
use peermon_sim::World;

/// What each of 100 nodes may send while ten more come, in two seconds, of which 6 kB are what it sends anyway.
const JOIN_BYTES: u64 = 20_000;

/// So begin worlds that are too large to join.
#[test]
fn who_is_acquainted_from_the_start_knows_all_after_two_waves() {
    let mut world = World::new(1);
    world.start_acquainted(200);
    let took = world.run_until(s(3), "all know all", World::all_know_all);
    world.run_for(s(20));
    let (joined, sent) = (world.all_know_all(), world.hosts.iter().map(|h| h.tx_bytes).sum::<u64>());
    world.run_for(s(10));
    let sent = (world.hosts.iter().map(|h| h.tx_bytes).sum::<u64>() - sent) as f64 / 200.0 / 10.0;
    println!("all know all after {took:?}, then each sends {sent:.0} bytes a second");
    assert!(joined && told_suspect(&world) == 0 && told_down(&world) == 0 && sent < 4_500.0);
}

#[test]
fn a_killed_machine_is_down_everywhere_within_two_waves_and_comes_back() {
    for (seed, n) in [(1, 2), (2, 3), (3, 5), (4, 30), (5, 100)] {
        let mut world = cluster(seed, n);
        world.run_for(s(4) + ms(137 * seed));
        world.crash(n - 1);
        let suspected = world.run_until(ms(1_500), "suspect", |w| w.views_of(n - 1).iter().all(|v| matches!(v, Suspect | Down)));
        // of two alone, nobody bears the other out: it waits one wave more
        let most = ms(if n == 2 { 3_600 } else { 2_600 });
        let took = world.run_until(most - suspected, "down", |w| w.views_of(n - 1).iter().all(|v| *v == Down));
        assert_eq!(told_down(&world), n - 1, "nobody else is down");
        world.run_for(s(5));
        let seeds = vec![world.hosts[0].address];
        world.start(n - 1, seeds);
        let back = world.run_until_all_know_all(s(3));
        println!("{n} nodes: suspect after {suspected:?}, down after {:?}, back after {back:?}", suspected + took);
        let me = world.hosts[n - 1].node.as_ref().expect("it runs").id();
        let table = world.hosts[0].node.as_ref().expect("it runs").snapshot(world.local(0));
        assert_eq!(table.node(&me).expect("it is back").record.incarnation.0, 2);
    }
}

#[test]
fn leaving_is_known_at_once_and_is_not_dying() {
    let mut world = cluster(6, 20);
    world.run_for(s(3));
    world.leave(7);
    world.run_until(ms(200), "everybody knows it left", |w| w.views_of(7).iter().all(|v| *v == Left));
    world.run_for(s(10));
    assert_eq!((world.views_of(7), told_down(&world)), (vec![Left; 19], 0));
    let seeds = vec![world.hosts[3].address];
    world.start(7, seeds);
    world.run_until_all_know_all(s(3));
}

#[test]
fn a_seed_that_comes_late_is_enough() {
    let mut world = World::new(7);
    world.start_cluster(3);
    let late = world.hosts[0].address;
    world.crash(0);
    world.run_for(s(60));
    assert!(world.running().all(|i| world.views_of(i).is_empty()), "nobody knows anybody");
    world.start(0, vec![]);
    let took = world.run_until_all_know_all(s(15));
    println!("joined {took:?} after {late} came");
}

#[test]
fn a_stopped_process_is_not_dead() {
    let mut world = cluster(11, 60);
    world.run_for(s(5));
    for _ in 0..60 {
        let i = world.rng.below(60);
        let length = ms(100 + world.rng.below(800) as u64);
        world.stop_for(i, length);
        world.run_for(ms(500));
    }
    assert_eq!(told_down(&world), 0);
    world.stop_for(5, s(20));
    world.run_until(s(4), "a long stop is a death", |w| w.views_of(5).iter().all(|v| *v == Down));
    world.run_for(s(20));
    world.run_until_all_know_all(s(3));
}

#[test]
fn a_mass_join_is_over_soon() {
    let mut world = cluster(12, 100);
    world.run_for(s(5));
    for i in 0..10 {
        let seed = world.hosts[i * 7].address;
        world.add_host(vec![seed]);
        world.run_for(ms(20));
    }
    let took = world.run_until_all_know_all(s(3));
    println!("10 more: {took:?}");
    assert_eq!(told_down(&world), 0);
}

/// A joiner opened links to whoever was next to it in the part of the table that had come so far, and told each all that came; it had
/// the whole table from each of its seeds; and it missed its first wave.
#[test]
fn a_join_costs_little_and_the_next_wave_knows_all() {
    let mut world = cluster(15, 100);
    world.run_for(s(15));
    let sent = |w: &World| w.hosts.iter().map(|h| h.tx_bytes).sum::<u64>();
    let before = sent(&world);
    for i in 0..10 {
        let seeds = [i * 9, i * 9 + 3, i * 9 + 6].map(|k| world.hosts[k].address);
        world.add_host(seeds.to_vec());
        world.run_for(ms(20));
    }
    let took = world.run_until_all_know_all(ms(1_100));
    world.run_for(s(1) - ms(200));
    let each = (sent(&world) - before) / 110;
    println!("10 more: {took:?}, {each} bytes a node");
    assert!(each < JOIN_BYTES, "{each} bytes a node");
}

/// A joiner told its first row only over links that it had opened itself, the seed's own row came before its record, and a row that
/// overtook its record twice was not asked for again: each of these waited for the next wave.
#[test]
fn joiners_are_known_without_a_wave() {
    for seed in 1..=6 {
        let mut world = cluster(seed, 150);
        world.run_for(s(15));
        let phase = |w: &World| w.hosts[0].node.as_ref().map_or(0, |n| n.engine().cluster_time(w.local(0)).0 / 1_000 % 1_000);
        world.run_until(s(2), "a wave's checks are over", |w| (500..520).contains(&phase(w)));
        for i in 0..15 {
            world.add_host(vec![world.hosts[i * 9].address]);
            world.run_for(ms(10));
        }
        world.run_until_all_know_all(ms(200));
    }
}

/// A joiner that has no table yet told those who asked it for one what it had, and they took that for the whole.
#[test]
fn who_asks_a_joiner_is_sent_on_to_who_knows() {
    let mut world = cluster(16, 300);
    world.run_for(s(10));
    let mut seed = world.hosts[0].address;
    for _ in 0..4 {
        let i = world.add_host(vec![seed]);
        seed = world.hosts[i].address;
        world.run_for(ms(1));
    }
    let know = |w: &World| w.running().all(|i| w.hosts[i].node.as_ref().is_some_and(|x| x.engine().members_up() == 304));
    let took = world.run_until(s(5), "all have all records", know);
    println!("all have all records after {took:?}");
    // who meets nobody but joiners asks again after a second
    assert!(took < ms(2_500), "{took:?}");
}

#[test]
fn a_tenth_crashes_at_once() {
    let mut world = cluster(13, 100);
    world.run_for(s(10));
    for i in 0..10 {
        world.crash(i * 10 + 3);
    }
    world.run_until(ms(2_600), "all dead are known", |w| (0..10).all(|i| w.views_of(i * 10 + 3).iter().all(|v| *v == Down)));
    assert_eq!(told_down(&world), 900, "nobody else is down");
    let ages = world.measure_ages(5, 20);
    assert!(ages.quantile(0.99) < 1.3 && ages.max() < 2.5, "live rows stay fresh: {} {}", ages.quantile(0.99), ages.max());
}

#[test]
fn two_clusters_with_one_key_become_one() {
    let mut world = World::new(14);
    world.start_cluster(10);
    world.run_for(s(20));
    let first: Vec<usize> = (0..10).collect();
    // ten more that know nothing of the first ten
    let a = world.add_host(vec![]);
    let seed = world.hosts[a].address;
    let second: Vec<usize> = std::iter::once(a).chain((0..9).map(|_| world.add_host(vec![seed]))).collect();
    world.network.part(&first, &second);
    world.run_for(s(10));
    world.network.cut.clear();
    let other = world.hosts[0].address;
    world.command(a, Command::Contact(vec![other]));
    world.run_until_all_know_all(s(5));
    world.run_for(s(5));
    let ages = world.measure_ages(5, 20);
    assert!(ages.mean() < 0.55, "one clock: {}", ages.mean());
}

#[test]
fn discovery_needs_no_seed() {
    let mut world = World::new(18);
    world.template.discovery = true;
    (0..6).for_each(|_| {
        world.add_host(vec![]);
    });
    world.run_until_all_know_all(s(60));
}

#[test]
fn the_gone_are_hidden_and_later_forgotten() {
    let mut world = World::new(20);
    world.template.hide_after = s(20);
    world.template.remove_after = s(60);
    world.start_cluster(6);
    world.run_until_all_know_all(s(5));
    world.crash(5);
    let entry = |w: &World| {
        let table = w.hosts[0].node.as_ref().expect("it runs").snapshot(w.local(0));
        table.node(&w.hosts[5].id).map(|n| (n.state, n.hidden))
    };
    world.run_for(s(5));
    assert_eq!(entry(&world), Some((Down, false)));
    world.run_for(s(25));
    assert_eq!(entry(&world), Some((Down, true)));
    world.run_for(s(60));
    assert_eq!(entry(&world), None);
    let seeds = vec![world.hosts[1].address];
    world.start(5, seeds);
    world.run_until_all_know_all(s(5));
}

/// Each second 2 % of the machines stop for 0.5 to 1.3 s, as under a page storm or a virtual machine's migration. Who stops for longer is
/// down 1.31 s after the first wave that it misses.
#[test]
fn short_stalls_are_not_deaths() {
    for seed in [40, 41] {
        let mut world = cluster(seed, 100);
        world.run_for(s(5));
        let mut order: Vec<usize> = (0..100).collect();
        for k in 1..100 {
            order.swap(k, world.rng.below(k + 1));
        }
        // nobody twice in a row: two stalls that meet are one long one
        let stalls = 120;
        for i in order.into_iter().cycle().take(stalls) {
            let length = ms(500 + world.rng.below(800) as u64);
            world.stop_for(i, length);
            // at any moment between two waves
            let pause = ms(world.rng.below(1000) as u64);
            world.run_for(pause);
        }
        world.run_for(s(10));
        let (suspect, down) = (told_suspect(&world), told_down(&world));
        println!("seed {seed}: {stalls} stalls, told suspect {suspect} times, down {down} times, by 100 nodes");
        assert_eq!(down, 0, "none is declared down");
        assert!(world.all_know_all());
    }
}

#[test]
fn who_slept_for_half_a_minute_is_back_at_once() {
    let mut world = cluster(42, 40);
    world.run_for(s(5));
    world.suspend_for(9, s(30));
    let took = world.run_until(s(4), "asleep is down", |w| w.views_of(9).iter().all(|v| *v == Down));
    world.run_for(s(30) - took);
    let back = world.run_until_all_know_all(s(3));
    world.run_for(s(20));
    println!("down after {took:?}, back {back:?} after it woke; clocks {:?}", world.clock_spread());
    assert_eq!(told_down(&world), 39, "the sleeper alone, and it blames nobody");
    assert!(world.measure_ages(5, 40).quantile(0.99) < 1.1);
    assert!(world.clock_spread() < ms(5));
}

#[test]
fn an_upgrade_rolls_through_and_nobody_is_down() {
    let mut world = cluster(43, 60);
    world.run_for(s(5));
    world.rolling_restart(5..55, ms(300), ms(700));
    world.run_until_all_know_all(s(3));
    assert_eq!(told_down(&world), 0);
    world.run_for(s(10));
    let ages = world.measure_ages(5, 20);
    assert!(ages.quantile(0.99) < 1.1, "{}", ages.quantile(0.99));
    let lives = world.hosts[0].node.as_ref().expect("it runs").engine().states().filter(|m| m.incarnation.0 == 2).count();
    assert_eq!(lives, 50);
}

#[test]
fn two_grown_clusters_merge_without_a_false_death() {
    let mut world = World::new(44);
    world.start_cluster(40);
    world.run_for(s(20));
    world.start_cluster(30);
    world.run_for(s(20));
    assert!(world.clock_spread() > s(15), "they have clocks of their own");
    let there = world.hosts[50].address;
    world.command(3, Command::Contact(vec![there]));
    let took = world.run_until_all_know_all(s(5));
    world.run_for(s(30));
    let ages = world.measure_ages(5, 20);
    println!("40 and 30 are one after {took:?}; clocks {:?}", world.clock_spread());
    assert_eq!(told_down(&world), 0);
    assert!(world.clock_spread() < ms(5) && ages.quantile(0.99) < 1.1, "{:?} {}", world.clock_spread(), ages.quantile(0.99));
}

#[test]
fn as_many_again_join_at_once() {
    let mut world = cluster(45, 60);
    world.run_for(s(5));
    world.mass_join(60, 0);
    let took = world.run_until_all_know_all(s(10));
    println!("60 join 60: {took:?}");
    assert_eq!(told_down(&world), 0);
}

/// The machine that remembered both was asleep while the others began anew, with a clock of their own, whose versions came to those
/// of their former lives: it then told one of them changes between two rows of the former life, as if it had the first.
/// (Found as world 2077901189.)
#[test]
fn rows_of_two_lives_are_not_mixed() {
    for (seed, sleep) in (30..50).map(|n| (n, s(8) + ms(300 * (n - 30)))) {
        let mut world = cluster(seed, 4);
        world.run_for(s(10));
        world.crash(2);
        world.suspend_for(0, sleep + s(3));
        world.run_for(s(3));
        world.rolling_restart([1, 3], ms(50), ms(100));
        let seeds = [1, 3].map(|i| world.hosts[i].address).to_vec();
        world.start(2, seeds);
        world.run_for(sleep - ms(400));
        world.stop_for(3, s(3));
        world.run_for(s(10));
        world.run_until_all_know_all(s(20));
    }
}

/// The seed spent its byte rate on the tables of those who joined, on searching for differences with each of them and on nothing
/// else, so that it could not even tell them to send less; those who had its record but no row of it called it down.
#[test]
fn a_seed_on_which_all_start_at_once_is_heard() {
    for seed in 60..63 {
        let mut world = World::new(seed);
        let usual = std::mem::replace(&mut world.template.rate_max, 32e3);
        world.start_cluster(1);
        world.template.rate_max = usual;
        world.mass_join(199, 0);
        let took = world.run_until_all_know_all(s(15));
        world.run_for(s(10));
        let sent = world.hosts[0].tx_bytes / 1000;
        println!("all know all after {took:?}; the seed has sent {sent} kB after 10 s more");
        assert_eq!(told_down(&world), 0);
    }
}

/// A seed with hardly any byte rate owed so much of it that it told nobody of the last who had joined, nor asked for their rows; and it
/// told them off, though nothing of them came from anybody else. Then it called them down. Later it took on a dozen joiners, told
/// them no table and nobody of them, and they were alone for twenty seconds.
#[test]
fn a_seed_that_has_spent_its_rate_loses_nobody() {
    for seed in 60..66 {
        let mut world = World::new(seed);
        let usual = std::mem::replace(&mut world.template.rate_max, 8e3);
        world.start_cluster(1);
        world.template.rate_max = usual;
        world.mass_join(199, 0);
        let took = world.run_until_all_know_all(s(6));
        println!("all know all after {took:?}");
        assert_eq!(told_down(&world), 0);
    }
}

/// It had last heard of a node that left while it slept, told of it as of one that lives, and all others had forgotten it.
#[test]
fn who_slept_for_days_brings_nobody_back_who_left_meanwhile() {
    let mut world = World::new(46);
    world.template.remove_after = s(20);
    world.start_cluster(8);
    world.run_until_all_know_all(s(5));
    world.run_for(s(5));
    world.suspend_for(0, s(60));
    world.run_for(s(5));
    world.leave(5);
    world.run_for(s(50));
    assert_eq!(world.views_of(5), [Alive], "only the sleeper remembers it");
    let begun = world.now;
    world.run_for(s(25));
    let back = (1..8).flat_map(|i| world.hosts[i].told()).filter(|t| t.0 >= begun && t.1 == 5).count();
    assert_eq!(back, 0);
}

/// A machine behind a firewall that lets it talk to one other only, which mostly is none of its neighbours.
#[test]
fn who_reaches_a_single_member_is_alive() {
    for only in 0..6 {
        let mut world = World::new(47);
        world.template.discovery = false;
        world.start_cluster(15);
        world.run_until_all_know_all(s(5));
        for j in (0..14).filter(|j| *j != only) {
            world.network.cut.insert((14, j));
            world.network.cut.insert((j, 14));
        }
        world.run_for(s(20));
        let begun = world.now;
        world.run_for(s(60));
        let down = |i: usize| world.hosts[i].told().filter(|t| t.0 >= begun && t.1 == 14 && t.2 == Down).count();
        assert_eq!((0..14).map(down).sum::<usize>(), 0, "it reaches {only}");
    }
}
