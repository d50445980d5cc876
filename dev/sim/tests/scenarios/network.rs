//! Partitions, loss, latency, reordering and rate limits.

use super::{cluster, down_reports, ms, secs, suspect_reports};
use peermon_model::Instant;
use peermon_model::MemberState::{Alive, Down, Left};
use peermon_sim::{BurstLoss, BurstScope, DropReason, RateLimit, World};
use std::time::Duration;

#[test]
fn both_sides_of_partition_keep_working_and_heal() {
    for (seed, n) in [(8, 5), (9, 40)] {
        let mut world = cluster(seed, n);
        world.run_for(secs(3));

        let (a, b): (Vec<usize>, Vec<usize>) = (0..n).partition(|i| i % 5 < 2);
        world.network.partition(&a, &b);
        world.run_for(secs(30));

        for i in 0..n {
            let table = world.hosts[i]
                .node
                .as_ref()
                .expect("the node is running")
                .snapshot(world.local_time(i));
            let own_side = if a.contains(&i) { &a } else { &b };
            for (j, host) in world.hosts.iter().enumerate() {
                let entry = table.node(&host.id).expect("the entry exists");
                if own_side.contains(&j) {
                    assert_eq!(entry.state, Alive, "{j} for {i}");
                    assert!(
                        entry.age.expect("a row") < ms(1_300),
                        "{j} for {i}: {:?}",
                        entry.age
                    );
                } else {
                    assert_eq!(entry.state, Down, "{j} for {i}");
                }
            }
        }

        world.network.partitions.clear();
        let elapsed = world.run_until_converged(secs(5));
        println!("{n} nodes: healed in {elapsed:?}");
        world.run_for(secs(5));
        assert!(world.measure_ages(5, n).quantile(0.99) < 1.1);
    }
}

/// The other side has marked the node as down, and fingerprints only cover live members.
#[test]
fn leave_during_partition_propagates_after_healing() {
    let mut world = cluster(52, 20);
    world.run_for(secs(3));
    world
        .network
        .partition(&(0..10).collect::<Vec<_>>(), &(10..20).collect::<Vec<_>>());
    world.run_for(secs(10));
    world.leave(4);
    world.run_for(secs(10));
    let views = world.views_of(4);
    assert!(views.contains(&Down) && views.contains(&Left), "{views:?}");

    world.network.partitions.clear();
    world.run_until(secs(30), "every node sees the departure", |w| {
        w.views_of(4).iter().all(|s| *s == Left)
    });
}

/// Many nodes lose most of their neighbours, but confirmations from other monitors keep them from
/// assuming that they are isolated.
#[test]
#[ignore = "release/simulation: slow"]
fn large_partition_is_detected_quickly() {
    let n = 200;
    let mut world = cluster(60, n);
    for (divisor, min_ratio) in [(2, 0.85), (3, 0.7), (5, 0.4)] {
        // Wait for temporary join links to close.
        world.run_for(secs(25));
        let is_minority = |i: usize| i.is_multiple_of(divisor);
        let (a, b): (Vec<usize>, Vec<usize>) = (0..n).partition(|i| is_minority(*i));
        let clock = world.hosts[0]
            .node
            .as_ref()
            .expect("the node is running")
            .engine()
            .cluster_time(world.local_time(0));
        world.run_for(ms((1_050 - clock.0 / 1_000 % 1_000) % 1_000));

        let at = world.now;
        world.network.partition(&a, &b);
        let count_down = |w: &World| {
            let transitions = w
                .hosts
                .iter()
                .enumerate()
                .flat_map(|(observer, h)| h.transitions().map(move |t| (observer, t)));
            let down = transitions.filter(|(_, t)| t.0 >= at && t.2 == Down);
            down.fold((0, 0), |n, (observer, t)| {
                if is_minority(observer) == is_minority(t.1) {
                    (n.0 + 1, n.1)
                } else {
                    (n.0, n.1 + 1)
                }
            })
        };

        world.run_for(ms(2_500));
        let (_, early) = count_down(&world);
        world.run_for(ms(4_500));
        let (same_side, other_side) = count_down(&world);
        let cross_pairs = 2 * a.len() * b.len();
        println!(
            "1/{divisor} partitioned: of {cross_pairs} pairs, {early} down after 2.5 s and \
             {other_side} after 7 s; {same_side} false positives"
        );
        assert!(early as f64 > min_ratio * cross_pairs as f64 && other_side == cross_pairs);
        // In a small minority, many nodes have no neighbour left until they contact random members.
        let minority_pairs = a.len().min(b.len()).pow(2);
        assert!(
            if divisor < 5 {
                same_side == 0
            } else {
                same_side < minority_pairs / 20
            },
            "too many false positives within one side"
        );

        world.network.partitions.clear();
        world.run_until_converged(secs(5));
    }
}

/// An overloaded peer may send without acknowledging. Retransmitting at full rate would add to its
/// load.
#[test]
fn retransmissions_back_off_without_acks() {
    let mut world = cluster(62, 6);
    world.network.common.latency = ms(100);
    world.run_for(secs(10));

    let retransmissions = |w: &World| {
        w.hosts[0]
            .node
            .as_ref()
            .map_or(0, |n| n.engine().counters().resent)
    };
    (1..6).for_each(|i| world.network.partitions.insert((0, i)));
    let before = retransmissions(&world);
    world.run_for(secs(3));
    println!(
        "retransmissions in 3 s: {}",
        retransmissions(&world) - before
    );
    assert!(
        retransmissions(&world) - before < 50,
        "too many retransmissions (79 without backoff)"
    );
}

/// On a satellite link, the RTT exceeds half the range of the 16-bit timestamps. It must still be
/// measured, or every packet would be retransmitted.
#[test]
fn long_rtt_causes_few_retransmissions() {
    let mut world = cluster(63, 12);
    world.network.common.latency = ms(300);
    world.run_for(secs(30));

    let retransmissions = |w: &World| {
        w.hosts
            .iter()
            .filter_map(|h| h.node.as_ref())
            .map(|n| n.engine().counters().resent)
            .sum::<u64>()
    };
    let before = retransmissions(&world);
    world.run_for(secs(20));
    let rate = (retransmissions(&world) - before) as f64 / 12.0 / 20.0;
    println!("retransmissions: {rate:.2}/s per node");
    assert!(rate < 2.0, "{rate}");
    assert_eq!(world.transitions_since(Instant::ZERO), [0; 3]);
}

/// Retrying a join request must not invalidate the response to an earlier attempt.
#[test]
fn join_accepts_late_response() {
    let mut world = cluster(61, 2);
    world.network.set_site(2, 1);
    world.network.set_site_latency(0, 1, secs(1));
    let seed = world.hosts[0].address;
    let joiner = world.add_host(vec![seed]);

    let joined = |w: &World| {
        w.hosts[joiner]
            .node
            .as_ref()
            .is_some_and(|n| n.engine().members_up() == 3)
    };
    let elapsed = world.run_until(secs(30), "the join completes", joined);
    println!("2 s RTT: joined in {elapsed:?}");
    assert!(elapsed < ms(5_500), "{elapsed:?}");
}

/// Repair must adapt to jitter instead of requesting rows that are merely late.
#[test]
#[ignore = "release/simulation: slow"]
fn jitter_causes_few_duplicate_rows() {
    let mut world = cluster(77, 100);
    world.run_for(secs(5));
    world.network.common.jitter = ms(60);
    world.run_for(secs(30));

    let rows = |w: &World| {
        let counters = w
            .hosts
            .iter()
            .filter_map(|h| h.node.as_ref())
            .map(|n| *n.engine().counters());
        counters.fold((0, 0), |sum, c| {
            (sum.0 + c.rows_received, sum.1 + c.rows_new)
        })
    };
    let before = rows(&world);
    let ages = world.measure_ages(10, 10);
    let after = rows(&world);
    let redundancy = (after.0 - before.0) as f64 / (after.1 - before.1) as f64;
    println!(
        "rows received per new one: {redundancy:.2}; age {:.3} s, p99 {:.3}",
        ages.mean(),
        ages.quantile(0.99)
    );
    assert!(
        redundancy < 1.5,
        "too many duplicates (2.7 without adaptive repair)"
    );
    assert!(ages.quantile(0.99) < 1.6 && world.transitions_since(Instant::ZERO) == [0; 3]);
}

/// On loss-free links, acknowledgements are piggybacked on the next wave.
#[test]
fn lossless_links_send_few_standalone_acks() {
    let mut world = cluster(78, 100);
    world.run_for(secs(20));
    let acks = |w: &World| {
        w.hosts
            .iter()
            .filter_map(|h| h.node.as_ref())
            .map(|n| n.engine().counters().acks)
            .sum::<u64>()
    };
    let before = acks(&world);
    world.run_for(secs(10));
    let rate = (acks(&world) - before) as f64 / 100.0 / 10.0;
    println!("standalone acks: {rate:.2}/s per node");
    assert!(rate < 1.7, "{rate} acks/s (2.7 without deferral)");
}

/// Even with deferred acknowledgements, a later acknowledgement or a repair request must reveal a
/// loss before the next wave.
#[test]
fn sudden_loss_is_repaired_within_the_wave() {
    let mut world = cluster(79, 100);
    world.run_for(secs(20));

    let clock = world.hosts[0]
        .node
        .as_ref()
        .expect("the node is running")
        .engine()
        .cluster_time(world.local_time(0));
    world.run_for(secs(1) - Duration::from_micros(clock.0 % 1_000_000) + ms(20));
    world.network.loss = 1.0;
    world.run_for(ms(5));
    world.network.loss = 0.0;

    let lost_at = world.now;
    while world.ages(100).into_iter().max().expect("rows are held") > ms(700) {
        assert!(
            world.now - lost_at < ms(300),
            "rows from this wave are still missing"
        );
        world.run_for(ms(10));
    }
    println!("all rows arrived after {:?}", world.now - lost_at);
}

#[test]
#[ignore = "system: slow simulation"]
fn random_loss_causes_no_false_positives() {
    for loss in [0.05, 0.2, 0.3] {
        let mut world = cluster(10, 60);
        world.run_for(secs(5));
        world.network.loss = loss;
        world.network.duplicates = 0.02;
        world.run_for(secs(60));

        let ages = world.measure_ages(20, 10);
        println!(
            "loss {loss}: mean {:.3} p99 {:.3} max {:.3}",
            ages.mean(),
            ages.quantile(0.99),
            ages.max()
        );
        assert_eq!(down_reports(&world), 0, "at {loss} loss");
        assert!(
            ages.mean() < 0.60 && ages.quantile(0.99) < 1.25,
            "at {loss} loss: {} {}",
            ages.mean(),
            ages.quantile(0.99)
        );
        world.check_all();
    }
}

#[test]
fn burst_loss_causes_no_false_positives() {
    // Each path fails for 0.1 s every second, or each host for 0.1 s every 5 s.
    let pair = BurstLoss {
        good: ms(900),
        bad: ms(100),
        loss_good: 0.01,
        loss_bad: 0.9,
        scope: BurstScope::Pair,
    };
    let host = BurstLoss {
        good: ms(4_900),
        bad: ms(100),
        loss_good: 0.0,
        loss_bad: 1.0,
        scope: BurstScope::Host,
    };
    for burst in [pair, host] {
        let mut world = cluster(30, 50);
        world.run_for(secs(3));
        world.network.burst = Some(burst);
        world.run_for(secs(60));

        let ages = world.measure_ages(10, 10);
        println!(
            "{:?} {:.1} %: age {:.3} / {:.3} / {:.3}, {} suspect reports",
            burst.scope,
            100.0 * burst.mean_loss(),
            ages.mean(),
            ages.quantile(0.99),
            ages.max(),
            suspect_reports(&world)
        );
        assert!(world.network.drops.get(DropReason::Burst) > 1_000);
        assert_eq!(down_reports(&world), 0, "{burst:?}");
        assert!(
            ages.mean() < 0.58 && ages.quantile(0.99) < 1.3,
            "{} {}",
            ages.mean(),
            ages.quantile(0.99)
        );
    }
}

/// A node that cannot receive suspects all of its peers, but must not get them declared down.
#[test]
fn inbound_failure_does_not_affect_other_nodes() {
    check_one_way_fault(31, "inbound blocked", |w| {
        w.network.drop_inbound = [7].into();
    });
}

#[test]
fn outbound_failure_marks_node_down_without_flapping() {
    let views = check_one_way_fault(32, "outbound blocked", |w| {
        w.network.drop_outbound = [7].into();
    });
    assert_eq!(views, vec![Down; 29]);
}

/// Applies a one-way fault to host 7 of 30 for a minute, and returns the others' final views of it.
fn check_one_way_fault(
    seed: u64,
    label: &str,
    change: impl Fn(&mut World),
) -> Vec<peermon_model::MemberState> {
    let mut world = cluster(seed, 30);
    world.run_for(secs(5));
    let start = world.now;
    change(&mut world);
    world.run_for(secs(60));

    let views = world.views_of(7);
    let count_reports = |about_faulty: bool| {
        let others = world.hosts.iter().enumerate().filter(|(i, _)| *i != 7);
        let transitions = others
            .flat_map(|(_, h)| h.transitions())
            .filter(|t| t.0 >= start && (t.1 == 7) == about_faulty);
        transitions.fold((0, 0), |(total, down), t| {
            (total + 1, down + usize::from(t.2 == Down))
        })
    };
    let about_faulty = count_reports(true);
    let about_others = count_reports(false);
    println!(
        "{label}: seen as {:?}; (total, down) reports about it {about_faulty:?}, about others \
         {about_others:?}",
        views[0]
    );
    assert!(
        views.iter().all(|v| *v == views[0]),
        "views differ: {views:?}"
    );
    assert_eq!(about_others.1, 0, "no other node should be declared down");
    // Each peer should report little more than suspect followed by down.
    assert!(
        about_faulty.0 <= 29 * 3,
        "the state flaps: {} transitions",
        about_faulty.0
    );

    world.network.heal();
    world.run_until_converged(secs(65));
    views
}

#[test]
fn one_way_paths_cause_no_false_positives() {
    let mut world = cluster(33, 40);
    world.run_for(secs(5));
    for i in 0..10 {
        world.network.partitions.insert((i, 39 - i));
        // Block more pairs, so that some active gossip links are affected.
        world.network.partitions.insert((2 * i, (2 * i + 1) % 40));
    }
    world.run_for(secs(60));

    let ages = world.measure_ages(5, 40);
    println!("{} suspect reports in a minute", suspect_reports(&world));
    assert_eq!(down_reports(&world), 0);
    assert!(ages.quantile(0.99) < 1.3, "{}", ages.quantile(0.99));
}

#[test]
fn reordering_is_tolerated() {
    let mut world = cluster(34, 50);
    world.network.reorder = 0.2;
    world.network.reorder_delay = ms(20);
    world.run_for(secs(30));
    let ages = world.measure_ages(10, 10);
    println!(
        "reordered: {:.3} / {:.3} / {:.3}",
        ages.mean(),
        ages.quantile(0.99),
        ages.max()
    );
    assert_eq!((down_reports(&world), suspect_reports(&world)), (0, 0));
    assert!(
        ages.mean() < 0.56 && ages.quantile(0.99) < 1.1,
        "{} {}",
        ages.mean(),
        ages.quantile(0.99)
    );
}

#[test]
fn rate_limited_hosts_keep_up() {
    // The queue holds 0.2 s of traffic.
    let limit = RateLimit {
        rate: 64e3,
        queue: 12_800,
    };
    let mut world = cluster(35, 100);
    world.run_for(secs(5));
    world.network.set_rate_limit(42, Some(limit));
    // The joiner has to fetch the whole table over its slow link.
    world.network.set_rate_limit(100, Some(limit));
    let seed = world.hosts[3].address;
    world.add_host(vec![seed]);
    let elapsed = world.run_until_converged(secs(20));
    world.run_for(secs(15));

    let before = [42, 100].map(|i: usize| world.hosts[i].rx_bytes);
    let dropped = world.network.drops.get(DropReason::QueueFull);
    let ages = world.measure_ages(10, 101);
    let [old, new] = [(42, before[0]), (100, before[1])]
        .map(|(i, b): (usize, u64)| (world.hosts[i].rx_bytes - b) as f64 / 10.0);
    println!(
        "64 kB/s: joined in {elapsed:?}, {dropped} dropped; {old:.0} and {new:.0} B/s in; age \
         {:.3} / {:.3}",
        ages.mean(),
        ages.quantile(0.99)
    );
    assert_eq!(down_reports(&world), 0);
    assert_eq!(
        world.network.drops.get(DropReason::QueueFull),
        dropped,
        "no drops expected in the steady state"
    );
    assert!(
        ages.mean() < 0.56 && ages.quantile(0.99) < 1.1,
        "{} {}",
        ages.mean(),
        ages.quantile(0.99)
    );
}

#[test]
fn cluster_spans_three_sites() {
    let mut world = World::new(36);
    (0..60).for_each(|i| world.network.set_site(i, i % 3));
    world.network.set_site_latency(0, 1, ms(10));
    world.network.set_site_latency(0, 2, ms(40));
    world.network.set_site_latency(1, 2, ms(40));
    world.start_cluster(60);
    world.run_until_converged(secs(10));
    world.run_for(secs(30));

    let ages = world.measure_ages(10, 20);
    println!(
        "three sites: {:.3} / {:.3} / {:.3}, clocks {:?}",
        ages.mean(),
        ages.quantile(0.99),
        ages.max(),
        world.clock_spread()
    );
    assert_eq!((down_reports(&world), suspect_reports(&world)), (0, 0));
    assert!(
        ages.mean() < 0.7 && ages.quantile(0.99) < 1.3,
        "{} {}",
        ages.mean(),
        ages.quantile(0.99)
    );
}

#[test]
fn packet_loss_rarely_makes_nodes_unhealthy() {
    let mut world = World::new(11);
    world.start_cluster(80);
    world.run_until_converged(secs(20));
    world.run_for(secs(20));
    world.network.loss = 0.2;

    let mut unhealthy = 0;
    let mut avoided = 0;
    for _ in 0..60 {
        world.run_for(secs(1));
        let nodes = || world.hosts.iter().filter_map(|h| h.node.as_ref());
        unhealthy += nodes()
            .filter(|n| {
                n.record()
                    .notices
                    .iter()
                    .any(|n| n.topic.starts_with("health."))
            })
            .count();
        avoided += nodes()
            .map(|n| n.outbound().1 - n.outbound().0)
            .sum::<usize>();
    }

    let unhealthy = f64::from(unhealthy as u32) / 60.0;
    let avoided = f64::from(avoided as u32) / 60.0 / 80.0;
    println!("{unhealthy:.2} of 80 nodes report health problems; each avoids {avoided:.1} peers");
    assert!(unhealthy < 1.0 && avoided < 8.0);
}
