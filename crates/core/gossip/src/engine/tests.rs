//! Engine tests for long time spans, clock jumps and resource limits.

use crate::clock::Clock;
use crate::config::Config;
use crate::ids::LOCAL;
use crate::members::Member;
use crate::testing::{TestCluster, address, engine, engine_with, secs};
use crate::time::{ClusterTime, Version};
use peermon_model::MemberState;
use std::time::Duration;

const fn days(n: u64) -> Duration {
    secs(n * 24 * 3600)
}

fn has_fresh_rows(cluster: &TestCluster, i: usize) -> bool {
    let nodes = cluster.snapshot(i).nodes;
    nodes.iter().all(|n| n.age.is_some_and(|age| age < secs(2)))
}

#[test]
fn removed_node_can_rejoin_after_a_year() {
    let mut cluster = TestCluster::new(&["a"; 3]);
    cluster.engines[2] = None;
    cluster.run(secs(8));
    cluster.now += days(2);
    cluster.run(secs(3));
    assert!(
        cluster.running().all(|e| e.cx.members.iter().count() == 2),
        "failed node should be removed"
    );

    for _ in 0..4 {
        cluster.now += days(99);
        cluster.run(secs(10));
    }

    cluster.engines[2] = Some(engine(cluster.now, 2, "a", vec![address(0)]));
    cluster.run(secs(15));
    assert!(cluster.is_converged());
    assert!(has_fresh_rows(&cluster, 0));
}

#[test]
fn table_stamp_changes_with_every_row_and_record() {
    let mut cluster = TestCluster::new(&["a"; 3]);
    cluster.loss_ratio = 0.1;
    cluster.start(0);
    let view = |cluster: &TestCluster| {
        let engine = cluster.engine(0);
        let nodes = cluster.snapshot(0).nodes;
        let records = Vec::from_iter(nodes.iter().map(|n| (n.record.id, n.record.sequence)));
        let content = (records, Vec::from_iter(engine.rows()));
        (engine.table_stamp().expect("no claims or zones"), content)
    };

    for _ in 0..3_000 {
        let before = view(&cluster);
        cluster.run(Duration::from_millis(1));
        let after = view(&cluster);
        assert_eq!(before.0 == after.0, before.1 == after.1);
    }
}

#[test]
fn nodes_reconnect_after_year_long_pause() {
    let mut cluster = TestCluster::new(&["a"; 2]);
    cluster.now += days(400);
    cluster.run(secs(10));
    assert!(cluster.is_converged());
}

#[test]
fn full_table_still_parses_packets_from_larger_cluster() {
    let mut cluster = TestCluster::new(&["a"; 12]);
    let mut small = engine(cluster.now, 12, "a", vec![address(0)]);
    small.cx.config.members_max = 3;
    cluster.engines.push(Some(small));
    cluster.run(secs(10));

    let small = cluster.engine(12);
    assert_eq!(small.cx.members.len(), 3);
    assert_eq!(small.counters().dropped_malformed, 0);
    assert!(has_fresh_rows(&cluster, 12));
}

#[test]
fn suspicion_queue_is_bounded_on_blocked_link() {
    let mut cluster = TestCluster::new(&["a"; 6]);
    let neighbour = cluster.engine(0).cx.links.iter().find(|l| l.is_ring());
    let id = neighbour.expect("a ring neighbour").session().peer().id;
    let other = (1..6)
        .find(|i| cluster.engine(*i).record().id == id)
        .expect("neighbour is in the cluster");

    cluster.blocked = vec![(0, other), (other, 0)];
    cluster.run(secs(600));
    assert!(cluster.is_converged(), "one monitor is not a quorum");
    let links = cluster.running().flat_map(|e| e.cx.links.iter());
    let max = links.map(|l| l.queue().suspicions().len()).max();
    assert!(max.is_some_and(|n| n <= 256), "{max:?}");
}

#[test]
fn zone_is_removed_when_all_members_leave() {
    let mut cluster = TestCluster::new(&["a", "a", "b", "b"]);
    let zones = |cluster: &TestCluster| cluster.snapshot(0).zones.len();
    cluster.run_until(secs(10), "zone summary arrives", |c| {
        c.snapshot(0)
            .zones
            .iter()
            .all(|z| z.is_local || z.summary.is_some())
    });
    assert_eq!(zones(&cluster), 2);

    for i in [2, 3] {
        let now = cluster.now;
        cluster.engine_mut(i).leave(now);
        cluster.run(secs(1));
        cluster.engines[i] = None;
    }
    let departed = |m: &Member| m.state() == MemberState::Left;
    assert_eq!(cluster.engine(0).cx.members.peers(departed).len(), 2);
    cluster.run_until(secs(10), "the zone is gone", |c| zones(c) == 1);
}

#[test]
fn zones_stay_fresh_after_merging_with_older_cluster() {
    let mut cluster = TestCluster::new(&["a", "a", "b", "b"]);
    // A single-node cluster whose clock is 400 days ahead.
    let start = cluster.now;
    let mut older = engine(start, 4, "a", vec![]);
    older.step_clock(start, ClusterTime(days(400).as_micros() as u64));
    cluster.engines.push(Some(older));
    cluster.run(secs(3));

    let now = cluster.now;
    cluster.engine_mut(4).add_seeds(now, &[address(0)]);
    cluster.run(secs(20));

    assert!(cluster.is_converged());
    for engine in cluster.running() {
        for zone in engine.snapshot(cluster.now).zones {
            assert!(
                !zone.stale && zone.age.is_some_and(|age| age < secs(2)),
                "{zone:?}"
            );
        }
        assert_ne!(engine.local_version(), Version::NONE);
    }
}

#[test]
fn clock_step_does_not_inflate_rtt() {
    let mut cluster = TestCluster::new(&["a"; 6]);
    let now = cluster.now;
    let ahead = Duration::from_millis(700);
    let time = cluster.engine(0).cluster_time(now).0 + ahead.as_micros() as u64;
    cluster.engine_mut(0).step_clock(now, ClusterTime(time));

    for _ in 0..3_000 {
        cluster.run(Duration::from_millis(1));
        let links = cluster.running().flat_map(|e| e.cx.links.iter());
        let longest = links.filter_map(|l| l.recovery().srtt()).max();
        assert!(
            longest.is_some_and(|rtt| rtt < Duration::from_millis(20)),
            "{longest:?} after {:?}",
            cluster.now - now
        );
    }
}

#[test]
fn down_member_expires_despite_node_turnover() {
    let mut cluster = TestCluster::new(&["a"; 3]);
    let dead = cluster.engine(2).record().id.nid();
    cluster.engines[2] = None;
    cluster.run(secs(8));
    let mut up = vec![0, 1];
    // Replace the oldest node every 12 hours.
    for n in 3..9 {
        cluster.now += secs(12 * 3600);
        cluster.run(secs(5));
        cluster.start(up[1]);
        cluster.run(secs(5));
        cluster.engines[up.remove(0)] = None;
        up.push(n);
        cluster.run(secs(8));
        assert_eq!(cluster.engine(n).members_up(), 2);
        assert_eq!(
            cluster.engine(n).cx.members.handle(dead).is_some(),
            n < 4,
            "after {} half days",
            n - 2
        );
    }
}

#[test]
fn joining_node_learns_downtime_of_members() {
    let mut cluster = TestCluster::new(&["a"; 3]);
    let dead = cluster.engine(2).record().id;
    cluster.engines[2] = None;
    cluster.run(secs(1200));

    cluster.start(0);
    cluster.run(secs(3));

    let view_from = |i: usize| {
        let snapshot = cluster.snapshot(i);
        let node = snapshot.node(&dead).expect("member is in the table");
        (node.in_state, node.hidden)
    };
    let ((at_seed, _), (at_joiner, hidden)) = (view_from(0), view_from(3));
    assert!(
        hidden && at_seed.abs_diff(at_joiner) < secs(2),
        "{at_seed:?} {at_joiner:?}"
    );
}

#[test]
fn time_in_state_starts_again_when_a_zone_falls_silent_and_returns() {
    let mut cluster = TestCluster::new(&["a", "a", "b"]);
    let remote = cluster.engine(2).record().id;
    let check = |cluster: &TestCluster, state, most| {
        let snapshot = cluster.snapshot(0);
        let node = snapshot.node(&remote).expect("a known member");
        assert_eq!(node.state, state);
        assert!((secs(1)..most).contains(&node.in_state), "{node:?}");
    };
    cluster.run(secs(60));

    let silent = cluster.engines[2].take();
    cluster.run(secs(30));
    check(&cluster, MemberState::Stale, secs(30));

    cluster.engines[2] = silent;
    cluster.run(secs(15));
    check(&cluster, MemberState::Alive, secs(15));
}

#[test]
fn returning_zone_is_not_stale() {
    let mut cluster = TestCluster::new(&["a", "a", "b"]);
    let now = cluster.now;
    cluster.engine_mut(2).leave(now);
    cluster.run(secs(1));
    cluster.engines[2] = None;
    cluster.run(secs(10));

    // Deliver the record without a row.
    let now = cluster.now;
    let returning = engine(now, 2, "b", vec![]);
    let time = cluster.engine(0).cluster_time(now);
    let record = std::sync::Arc::clone(returning.signed_record());
    cluster.engine_mut(0).preload(now, time, &[record]);
    cluster.engine_mut(0).maintain_zones(now);
    assert!(cluster.snapshot(0).zones.iter().all(|z| !z.stale));
}

#[test]
fn listener_is_never_a_relay() {
    let mut cluster = TestCluster::new(&["a"; 3]);
    let config = Config {
        seeds: vec![address(0)],
        discovery: false,
        listen_only: true,
        ..Config::default()
    };
    let listener = engine_with(cluster.now, 3, "a", config);
    cluster.engines.push(Some(listener));
    cluster.run(secs(5));

    cluster.engines[2] = None;
    cluster.run(secs(8));
    assert_eq!(cluster.snapshot(3).zones[0].relays.len(), 2);
}

#[test]
fn full_table_evicts_down_member() {
    let mut cluster = TestCluster::new(&["a"; 3]);
    cluster.engines[2] = None;
    cluster.run(secs(8));
    cluster.start(0);
    cluster
        .running_mut()
        .for_each(|e| e.cx.config.members_max = 3);
    cluster.run(secs(10));
    assert!(cluster.is_converged());
}

#[test]
fn record_of_ended_session_does_not_revive_member() {
    let mut cluster = TestCluster::new(&["a"; 3]);
    cluster.engines[2] = None;
    cluster.run(secs(8));

    let now = cluster.now;
    let later = engine(now, 2, "a", vec![]);
    let first = cluster.engine_mut(0);
    let received = first
        .records
        .decode_record(&later.signed_record().bytes)
        .expect("valid record");
    first.apply_record(now, received, Some(secs(3600)), None);
    let snapshot = first.snapshot(now);
    let node = snapshot.node(&later.record().id).expect("a known member");
    assert_eq!(node.state, MemberState::Down);
    assert!(node.in_state >= secs(3600), "{:?}", node.in_state);
}

#[test]
fn member_evicts_listener_at_link_limit() {
    let mut cluster = TestCluster::new(&["a"; 3]);
    cluster.engines[2] = None;
    cluster.run(secs(8));

    let now = cluster.now;
    for engine in cluster.running_mut() {
        let key = engine.keyring().sending();
        for n in 0..=255 {
            let identity = peermon_trust::SessionIdentity {
                id: peermon_model::NodeId([n; 32]),
                salt: [n; 16],
            };
            if let Some(link_id) = engine.open_link(now, identity, None, address(99), key) {
                let link = &mut engine.cx.links[link_id];
                link.on_join(now, link.session().peer_key(), true);
            }
        }
    }

    cluster.engines[2] = Some(engine(now, 2, "a", vec![address(0)]));
    cluster.run(secs(3));
    assert!(cluster.is_converged());
}

#[test]
fn unused_zone_indices_are_reused() {
    let mut cluster = TestCluster::new(&["a", "b"]);
    let now = cluster.now;
    let engine = cluster.engine_mut(0);
    let zone_b = engine.zone_index(&"b".parse().expect("valid zone name"), now);
    for n in 0..2 * peermon_model::limits::ZONES_MAX {
        let index = engine.zone_index(&format!("job-{n}").parse().expect("valid zone name"), now);
        assert!(
            index.is_some() && index != zone_b,
            "job-{n}: {index:?}, where b is at {zone_b:?}"
        );
    }
}

/// The monotonic clock of a suspended VM does not show the pause.
#[test]
fn resumed_vm_does_not_reintroduce_removed_members() {
    let mut cluster = TestCluster::new(&["a"; 14]);
    cluster
        .running_mut()
        .for_each(|e| e.cx.config.remove_after = secs(20));
    let gone = cluster.engine(13).cx.members.at(LOCAL).nid();
    let saved = cluster.engines[12].take();
    let since = cluster.now;
    cluster.run(secs(5));
    cluster.engines[13] = None;
    cluster.run(secs(50));
    assert!(
        cluster.running().all(|e| e.cx.members.len() == 12),
        "both nodes should be removed"
    );

    cluster.engines[12] = saved;
    cluster.clock_lag = Some((12, cluster.now - since));
    for _ in 0..150 {
        cluster.run(Duration::from_millis(100));
        let knows_removed = |i: usize| cluster.engine(i).cx.members.handle(gone).is_some();
        assert!(!(0..12).any(knows_removed));
    }
    assert!(cluster.is_converged());
}

/// A restored VM reuses packet counters that its peers have already seen.
#[test]
fn vm_restored_from_snapshot_stays_alive() {
    let mut cluster = TestCluster::new(&["a"; 5]);
    cluster.run(secs(100));

    let now = cluster.now;
    let restored = cluster.engine_mut(4);
    restored.cx.clock = Clock::new(now);
    let links = restored.cx.links.iter_mut();
    links.for_each(|l| l.session_mut().rewind());

    cluster.run(secs(3));
    for _ in 0..100 {
        cluster.run(Duration::from_millis(100));
        assert!(cluster.is_converged());
    }
}

/// Both links point to outdated addresses, so each node must use the address in the other's record.
#[test]
fn neighbours_reconnect_after_both_change_address() {
    let mut cluster = TestCluster::new(&["a"; 3]);
    for i in 0..2 {
        let links = cluster.engine_mut(i).cx.links.iter_mut();
        links.for_each(|l| l.set_addr(address(99)));
    }
    cluster.run(secs(5));
    for i in 0..2 {
        let links = &cluster.engine(i).cx.links;
        assert!(links.iter().all(|l| l.addr() != address(99)));
    }
}

#[test]
fn refreshed_snapshot_equals_new_snapshot() {
    let mut cluster = TestCluster::new(&["a", "a", "a", "b"]);
    cluster.engine_mut(0).cx.config.remove_after = secs(6);
    let mut reused = cluster.engine(1).snapshot(cluster.now);
    type Change = fn(&mut TestCluster);
    let changes: [(Change, bool); 6] = [
        (|_| {}, true),
        (|c| c.engines[2] = None, false),
        (|c| c.run(secs(6)), true),
        (
            |c| c.engines[1] = Some(engine(c.now, 1, "a", vec![address(0)])),
            true,
        ),
        (
            |c| c.engines[2] = Some(engine(c.now, 2, "a", vec![address(0)])),
            true,
        ),
        (|_| {}, false),
    ];

    for (n, (change, records_changed)) in changes.into_iter().enumerate() {
        let generation = reused.generation;
        change(&mut cluster);
        cluster.run(secs(4));
        cluster.engine(0).refresh(cluster.now, &mut reused);
        assert_eq!(
            format!("{reused:?}"),
            format!("{:?}", cluster.snapshot(0)),
            "change {n}"
        );
        assert_eq!(
            reused.generation != generation,
            records_changed,
            "change {n}"
        );
    }
}
