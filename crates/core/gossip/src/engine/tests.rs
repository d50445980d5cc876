//! What goes wrong only after days or years, or with few against many.

use super::clock::Clock;
use super::members::ME;
use super::testing::{Scene, address, engine, s};
use crate::time::Version;
use peermon_model::{Instant, MemberState};
use peermon_trust::{ClusterKey, Keyring, NodeKey};
use std::time::Duration;

const fn days(n: u64) -> Duration {
    s(n * 24 * 3600)
}

#[test]
fn after_a_year_without_one_forgotten_a_node_is_welcome() {
    let mut scene = Scene::new(&["a"; 3]);
    scene.engines[2] = None;
    scene.run(s(8));
    scene.now += days(2);
    scene.run(s(3));
    assert!(scene.engines.iter().flatten().all(|e| e.members.iter().count() == 2), "forgotten");
    for _ in 0..4 {
        scene.now += days(99);
        scene.run(s(10));
    }
    scene.engines[2] = Some(engine(scene.now, 2, "a", vec![address(0)]));
    scene.run(s(15));
    assert!(scene.all_know_all());
    assert!(scene.engine(0).snapshot(scene.now).nodes.iter().all(|n| n.age.is_some_and(|age| age < s(2))));
}

#[test]
fn two_who_slept_for_more_than_a_year_find_each_other() {
    let mut scene = Scene::new(&["a"; 2]);
    scene.now += days(400);
    scene.run(s(10));
    assert!(scene.all_know_all());
}

#[test]
fn who_has_room_for_few_understands_all_it_is_told() {
    let mut scene = Scene::new(&["a"; 12]);
    let mut small = engine(scene.now, 12, "a", vec![address(0)]);
    small.config.members_max = 3;
    scene.engines.push(Some(small));
    scene.run(s(10));
    let small = scene.engine(12);
    assert_eq!(small.members.len(), 3);
    assert_eq!(small.counters().dropped_malformed, 0);
    assert!(small.snapshot(scene.now).nodes.iter().all(|n| n.age.is_some_and(|age| age < s(2))));
}

#[test]
fn alarms_do_not_pile_up_where_the_way_is_closed_for_good() {
    let mut scene = Scene::new(&["a"; 6]);
    let peer = scene.engine(0).links.iter().flatten().find(|l| l.ring).and_then(|l| l.member).expect("a neighbour");
    let id = scene.engine(0).members.at(peer).record().id;
    let other = (1..6).find(|i| scene.engine(*i).record().id == id).expect("one of them");
    scene.closed = vec![(0, other), (other, 0)];
    scene.run(s(600));
    assert!(scene.all_know_all(), "the others bear nobody out");
    let waiting = |e: &super::Engine| e.links.iter().flatten().map(|l| l.alarms.len()).max();
    let most = scene.engines.iter().flatten().filter_map(waiting).max();
    assert!(most.is_some_and(|n| n <= 256), "{most:?}");
}

#[test]
fn a_zone_that_everybody_left_is_gone() {
    let mut scene = Scene::new(&["a", "a", "b", "b"]);
    let zones = |scene: &Scene| scene.engine(0).snapshot(scene.now).zones.len();
    scene.until(s(10), "its summary", |w| w.engine(0).snapshot(w.now).zones.iter().all(|z| z.own || z.summary.is_some()));
    assert_eq!(zones(&scene), 2);
    for i in [2, 3] {
        let now = scene.now;
        scene.at(i).leave(now);
        scene.run(s(1));
        scene.engines[i] = None;
    }
    let b = |w: &Scene| w.engine(0).members.iter().filter(|(_, m)| m.state == MemberState::Left).count();
    assert_eq!(b(&scene), 2);
    scene.until(s(10), "the zone is gone", |w| zones(w) == 1);
}

#[test]
fn zones_that_meet_an_older_cluster_go_on_hearing_of_each_other() {
    let mut scene = Scene::new(&["a", "a", "b", "b"]);
    // an only node whose cluster is 400 days older
    let start = scene.now;
    let mut older = engine(start, 4, "a", vec![]);
    older.step_clock(start, crate::time::ClusterTime(days(400).as_micros() as u64));
    scene.engines.push(Some(older));
    scene.run(s(3));
    let now = scene.now;
    scene.at(4).contact_addresses(now, &[address(0)]);
    scene.run(s(20));
    assert!(scene.all_know_all());
    for e in scene.engines.iter().flatten() {
        for zone in e.snapshot(scene.now).zones {
            assert!(!zone.stale && zone.age.is_some_and(|age| age < s(2)), "{zone:?}");
        }
        assert_ne!(e.members.at(super::members::ME).version, Version::NONE);
    }
}

#[test]
fn a_clock_that_steps_makes_no_round_trip_look_long() {
    let mut scene = Scene::new(&["a"; 6]);
    let (now, ahead) = (scene.now, Duration::from_millis(700));
    let time = scene.engine(0).cluster_time(now).0 + ahead.as_micros() as u64;
    scene.at(0).step_clock(now, crate::time::ClusterTime(time));
    for _ in 0..3_000 {
        scene.run(Duration::from_millis(1));
        let longest = scene.engines.iter().flatten().flat_map(|e| e.links.iter().flatten()).filter_map(|l| l.srtt).max();
        assert!(longest.is_some_and(|rtt| rtt < Duration::from_millis(20)), "{longest:?} after {:?}", scene.now - now);
    }
}

#[test]
fn the_dead_are_forgotten_though_nobody_lives_for_a_day() {
    let mut scene = Scene::new(&["a"; 3]);
    let dead = scene.engine(2).record().id.nid();
    scene.engines[2] = None;
    scene.run(s(8));
    let mut up = vec![0, 1];
    // Every half day the oldest makes room for a new one.
    for n in 3..9 {
        scene.now += s(12 * 3600);
        scene.run(s(5));
        scene.engines.push(Some(engine(scene.now, n, "a", vec![address(up[1])])));
        scene.run(s(5));
        scene.engines[up.remove(0)] = None;
        up.push(n);
        scene.run(s(8));
        assert_eq!(scene.engine(n).members_up(), 2);
        assert_eq!(scene.engine(n).members.handle(dead).is_some(), n < 4, "after {} half days", n - 2);
    }
}

#[test]
fn who_joins_is_told_since_when_others_are_gone() {
    let mut scene = Scene::new(&["a"; 3]);
    let dead = scene.engine(2).record().id;
    scene.engines[2] = None;
    scene.run(s(1200));
    scene.engines.push(Some(engine(scene.now, 3, "a", vec![address(0)])));
    scene.run(s(3));
    let seen = |i: usize| {
        let snapshot = scene.engine(i).snapshot(scene.now);
        let node = snapshot.nodes.iter().find(|n| n.record.id == dead).expect("it is remembered").clone();
        (node.in_state, node.hidden)
    };
    let ((first, _), (told, hidden)) = (seen(0), seen(3));
    assert!(hidden && first.abs_diff(told) < s(2), "{first:?} {told:?}");
}

#[test]
fn a_zone_that_comes_back_is_not_cut_off() {
    let mut scene = Scene::new(&["a", "a", "b"]);
    let now = scene.now;
    scene.at(2).leave(now);
    scene.run(s(1));
    scene.engines[2] = None;
    scene.run(s(10));
    // Its record comes some time before its first row.
    let now = scene.now;
    let back = engine(now, 2, "b", vec![]);
    let (time, record) = (scene.engine(0).cluster_time(now), std::sync::Arc::clone(back.published()));
    scene.at(0).know(now, time, &[record]);
    scene.at(0).tend_zones(now);
    assert!(scene.engine(0).snapshot(now).zones.iter().all(|z| !z.stale));
}

#[test]
fn a_key_of_the_other_half_of_a_cut_ends_too() {
    let start = Instant::ZERO;
    let mut e = engine(start, 0, "a", vec![]);
    for secret in [200, 100] {
        let body = [&2_u32.to_le_bytes()[..], &[secret; 32]].concat();
        e.read_key(start, 0, crate::wire::Reader(&body)).expect("a key");
    }
    e.tend_keys(start + s(24 * 3600 + 1));
    assert_eq!(e.keyring().iter().count(), 1);
}

#[test]
fn who_only_listens_is_no_relay() {
    let mut scene = Scene::new(&["a"; 3]);
    let config = crate::Config { seeds: vec![address(0)], discovery: false, listen_only: true, ..Default::default() };
    let record = engine(scene.now, 3, "a", vec![]).record().clone();
    let (keys, key) = (Keyring::new(1, ClusterKey::new([9; 32])), NodeKey::from_seed(&[4; 32]));
    let listener = crate::Engine::new(config, key, keys, record, crate::Bands::default(), [77; 32], scene.now);
    scene.engines.push(Some(listener));
    scene.run(s(5));
    scene.engines[2] = None;
    scene.run(s(8));
    assert_eq!(scene.engine(3).snapshot(scene.now).zones[0].relays.len(), 2);
}

#[test]
fn the_dead_make_room_for_the_living() {
    let mut scene = Scene::new(&["a"; 3]);
    scene.engines[2] = None;
    scene.run(s(8));
    scene.engines.push(Some(engine(scene.now, 3, "a", vec![address(0)])));
    scene.engines.iter_mut().flatten().for_each(|e| e.config.members_max = 3);
    scene.run(s(10));
    assert!(scene.all_know_all());
}

#[test]
fn a_later_life_that_is_over_is_no_sign_of_life() {
    let mut scene = Scene::new(&["a"; 3]);
    scene.engines[2] = None;
    scene.run(s(8));
    let now = scene.now;
    let later = engine(now, 2, "a", vec![]);
    let first = scene.at(0);
    let told = first.read_signed(&later.published().signed).expect("a record");
    first.take_record(now, told, Some(s(3600)), None);
    let node = first.snapshot(now).nodes.into_iter().find(|n| n.record.id == later.record().id).expect("it is remembered");
    assert!(node.state == MemberState::Down && node.in_state >= s(3600), "{:?} {:?}", node.state, node.in_state);
}

#[test]
fn who_only_listens_keeps_no_member_out() {
    let mut scene = Scene::new(&["a"; 3]);
    scene.engines[2] = None;
    scene.run(s(8));
    let now = scene.now;
    for e in scene.engines.iter_mut().flatten() {
        let key = e.keyring.sending();
        for n in 0..=255 {
            let half = peermon_trust::Half { id: peermon_model::NodeId([n; 32]), salt: [n; 16] };
            if let Some(l) = e.open_link(now, half, None, address(99), key) {
                (e.link(l).listener, e.link(l).ever_heard) = (true, true);
            }
        }
    }
    scene.engines[2] = Some(engine(now, 2, "a", vec![address(0)]));
    scene.run(s(3));
    assert!(scene.all_know_all());
}

#[test]
fn zones_that_come_and_go_do_not_keep_later_ones_out() {
    let mut scene = Scene::new(&["a", "b"]);
    let (now, e) = (scene.now, scene.at(0));
    let b = e.zone_index(&"b".parse().expect("a name"), now);
    for n in 0..2 * peermon_model::limits::ZONES_MAX {
        let place = e.zone_index(&format!("job-{n}").parse().expect("a name"), now);
        assert!(place.is_some() && place != b, "job-{n}: {place:?}, where b is at {b:?}");
    }
}

/// Its own clock does not tell it that it slept.
#[test]
fn whose_machine_was_saved_for_days_brings_nobody_back() {
    let mut scene = Scene::new(&["a"; 14]);
    scene.engines.iter_mut().flatten().for_each(|e| e.config.remove_after = s(20));
    let gone = scene.engine(13).members.at(ME).nid();
    let (saved, since) = (scene.engines[12].take(), scene.now);
    scene.run(s(5));
    scene.engines[13] = None;
    scene.run(s(50));
    assert!(scene.engines.iter().flatten().all(|e| e.members.len() == 12), "both are forgotten");
    scene.engines[12] = saved;
    scene.behind = Some((12, scene.now - since));
    for _ in 0..150 {
        scene.run(Duration::from_millis(100));
        let knows_it = |i: usize| scene.engine(i).members.handle(gone).is_some();
        assert!(!(0..12).any(knows_it));
    }
    assert!(scene.all_know_all());
}

/// Its packets have the numbers that former ones had.
#[test]
fn a_machine_that_was_set_back_is_heard() {
    let mut scene = Scene::new(&["a"; 5]);
    scene.run(s(100));
    let now = scene.now;
    let set_back = scene.at(4);
    set_back.clock = Clock::new(now);
    set_back.links.iter_mut().flatten().for_each(|l| l.next_counter = 1);
    scene.run(s(3));
    for _ in 0..100 {
        scene.run(Duration::from_millis(100));
        assert!(scene.all_know_all());
    }
}

/// They tell their new addresses by others, and neither asks the other at one.
#[test]
fn two_neighbours_with_one_address_each_that_move_together_talk_again() {
    let mut scene = Scene::new(&["a"; 3]);
    for i in 0..2 {
        scene.at(i).links.iter_mut().flatten().for_each(|l| l.addr = address(99));
    }
    scene.run(s(5));
    for i in 0..2 {
        assert!(scene.engine(i).links.iter().flatten().all(|l| l.addr != address(99)));
    }
}

#[test]
fn a_refreshed_snapshot_is_a_new_one_whatever_happened() {
    let mut scene = Scene::new(&["a", "a", "a", "b"]);
    scene.at(0).config.remove_after = s(6);
    let mut kept = scene.engine(1).snapshot(scene.now);
    type Change = fn(&mut Scene);
    let changes: [(Change, bool); 6] = [
        (|_| {}, true),
        (|w| w.engines[2] = None, false),
        (|w| w.run(s(6)), true),
        (|w| w.engines[1] = Some(engine(w.now, 1, "a", vec![address(0)])), true),
        (|w| w.engines[2] = Some(engine(w.now, 2, "a", vec![address(0)])), true),
        (|_| {}, false),
    ];
    for (n, (change, has_other_records)) in changes.into_iter().enumerate() {
        let edition = kept.edition;
        change(&mut scene);
        scene.run(s(4));
        scene.engine(0).refresh(scene.now, &mut kept);
        assert_eq!(format!("{kept:?}"), format!("{:?}", scene.engine(0).snapshot(scene.now)), "change {n}");
        assert_eq!(kept.edition != edition, has_other_records, "change {n}");
    }
}
