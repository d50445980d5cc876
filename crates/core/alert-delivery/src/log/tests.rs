use super::episode::{End, Kind};
use super::merge::Rejected;
use super::*;
use peermon_alert_rules::cluster::snapshot::NodeSnapshot;
use peermon_api::{Alert, AlertState};
use peermon_model::{Snapshot, Timestamp};

pub(crate) const NOW: Timestamp = Timestamp(1_800_000_000_000_000);
const ORIGIN: u8 = 1;
const LIAR: u8 = 2;
const SENDER: u8 = 3;

pub(crate) fn episode(origin: u8, number: u32) -> Episode {
    let alert = Alert {
        id: format!("{origin}.{number}"),
        state: AlertState::Firing,
        since: NOW,
        ..Alert::default()
    };
    Episode {
        id: EpisodeId {
            origin: NodeId([origin; 32]),
            run: StartId(origin.into()),
            number,
        },
        version: 1,
        alert: Arc::new(alert),
        rule: String::new(),
        kind: Kind::Own,
        member: None,

        fired: NOW,
        is_observed: true,
        unreachable_peers: Vec::new(),
        end: None,
        settled: BTreeSet::new(),
        via: Vec::new(),
    }
}

fn empty(node: u8, ledger: &Ledger) -> Log {
    let (me, run) = (NodeId([node; 32]), StartId(node.into()));
    Log::new(Instant::ZERO, me, run, Changes::default(), ledger)
}

fn with_episodes(node: u8, count: u32) -> Log {
    let mut log = empty(node, &Ledger::default());
    for number in 0..count {
        assert!(log.open(Instant::ZERO, episode(node, number)));
    }
    log
}

/// Merges all of `from` into `to`, through JSON.
fn copy(from: &Log, to: &mut Log, is_sender: bool, revoked: &[u8]) -> Rejected {
    let receivers = BTreeSet::from(["ops".to_string()]);
    let trust = Trust {
        stream: Stream {
            node: from.me,
            token: 0,
        },
        sends_to: if is_sender {
            &receivers
        } else {
            &BTreeSet::new()
        },
        receivers: &receivers,
        keeps_episodes: true,
        revoked: &revoked.iter().map(|node| NodeId([*node; 32])).collect(),
    };
    let snapshot = NodeSnapshot {
        now: Instant::ZERO,
        wall: NOW,
        name: "n",
        table: &Snapshot::empty(to.me),
        usage: None,
        faults: &[],
        problems: None,
    };
    let json = serde_json::to_vec(&from.delta(0, None, usize::MAX).changes).expect("it encodes");
    to.merge(
        &snapshot,
        &trust,
        &serde_json::from_slice(&json).expect("it decodes"),
    )
}

#[test]
fn finished_episodes_take_no_room_and_do_not_return() {
    let mut origin = with_episodes(ORIGIN, 1_000);
    let mut stale = with_episodes(SENDER, 0);
    copy(&origin, &mut stale, false, &[]);
    for number in (0..1_000).filter(|number| *number != 7) {
        origin.finish(Instant::ZERO, episode(ORIGIN, number).id);
    }
    assert!(origin.bytes() < 2 * episode(ORIGIN, 7).size());

    copy(&stale, &mut origin, true, &[]);
    copy(&origin, &mut stale, false, &[]);
    for log in [origin, stale] {
        assert_eq!(Vec::from_iter(log.alerts()), ["1.7"]);
    }
}

#[test]
fn pages_have_each_change_once() {
    let mut log = with_episodes(ORIGIN, 10);
    let first = log.delta(0, None, 1);
    assert_eq!(first.changes.episodes.len(), 1);
    let rest = log.delta(first.upto, None, usize::MAX);
    assert_eq!(rest.changes.episodes.len(), 9);

    log.update_episode(Instant::ZERO, &episode(ORIGIN, 3).id, |e| e.version += 1);
    assert_eq!(
        log.delta(rest.upto, None, usize::MAX)
            .changes
            .episodes
            .len(),
        1
    );
}

#[test]
fn only_a_sender_can_end_the_episode_of_another_node_and_only_until_it_is_revoked() {
    let origin = with_episodes(ORIGIN, 2);
    let mut liar = with_episodes(LIAR, 0);
    copy(&origin, &mut liar, false, &[]);
    liar.finish(Instant::ZERO, episode(ORIGIN, 0).id);
    liar.update_episode(Instant::ZERO, &episode(ORIGIN, 1).id, |episode| {
        episode.end = Some(End {
            time: NOW,
            stated: None,
            reason: None,
            owed: BTreeSet::new(),
        });
    });
    let open = |log: &Log| log.episodes().filter(|episode| episode.is_open()).count();

    let mut relay = with_episodes(SENDER, 0);
    copy(&origin, &mut relay, false, &[]);
    copy(&liar, &mut relay, false, &[]);
    assert_eq!(open(&relay), 2);
    copy(&liar, &mut relay, true, &[]);
    let mut log = with_episodes(4, 0);
    copy(&relay, &mut log, true, &[]);
    assert_eq!(open(&log), 0);

    // The relay has not heard of the revocation yet.
    log.withdraw(Instant::ZERO, &[liar.me].into());
    copy(&origin, &mut log, false, &[LIAR]);
    copy(&relay, &mut log, true, &[LIAR]);
    assert_eq!(open(&log), 2);
}

#[test]
fn flood_from_one_node_leaves_room_for_the_others() {
    let mut log = empty(SENDER, &Ledger::new(4 << 20));
    let rejected = copy(&with_episodes(LIAR, 5_000), &mut log, false, &[]);
    assert!(rejected.over_limit > 4_000, "{rejected:?}");

    let rejected = copy(&with_episodes(ORIGIN, 20), &mut log, false, &[]);
    assert_eq!(rejected, Rejected::default());
    assert!(log.open(Instant::ZERO, episode(SENDER, 0)));
}

#[test]
fn entries_of_past_alerts_are_bounded_and_those_of_open_ones_stay() {
    let mut log = with_episodes(ORIGIN, 1);
    log.update_entry(Instant::ZERO, "ops", "1.0", |entry| {
        entry.set_firing(&episode(ORIGIN, 0));
    });
    for number in 0..2 * PAST_ENTRIES_MAX {
        log.update_entry(Instant::ZERO, "ops", &number.to_string(), |e| {
            e.set_resolved(NOW, NOW);
        });
    }
    for (age, expected) in [
        (Duration::ZERO, 2 * PAST_ENTRIES_MAX + 1),
        (SHARING, PAST_ENTRIES_MAX + 1),
        (RETENTION, 1),
    ] {
        log.expire(Instant::ZERO + age, &|_| true);
        assert_eq!(log.entries["ops"].len(), expected);
    }
}

#[test]
fn oldest_entries_of_past_alerts_are_removed_and_do_not_return() {
    let mut sender = with_episodes(SENDER, 0);
    for age in 0..=PAST_ENTRIES_MAX {
        sender.update_entry(Instant::ZERO, "ops", &age.to_string(), |entry| {
            entry.advance(StartId(1), NOW - Duration::from_secs(age as u64), true);
            entry.set_resolved(NOW, NOW);
        });
    }
    let oldest = PAST_ENTRIES_MAX.to_string();

    let mut log = with_episodes(ORIGIN, 0);
    copy(&sender, &mut log, true, &[]);
    log.expire(Instant::ZERO + SHARING, &|_| true);
    assert!(log.entry("ops", "0").is_some());
    assert!(log.entry("ops", &oldest).is_none());

    copy(&sender, &mut log, true, &[]);
    assert!(log.entry("ops", &oldest).is_none());
}

#[test]
fn episodes_cannot_grow_beyond_the_share_of_their_origin() {
    let mut log = empty(SENDER, &Ledger::new(4 << 20));
    let mut liar = with_episodes(LIAR, 100);
    copy(&liar, &mut log, false, &[]);
    for number in 0..100 {
        liar.update_episode(Instant::ZERO, &episode(LIAR, number).id, |episode| {
            episode.settled.insert("x".repeat(20_000));
        });
    }
    assert!(copy(&liar, &mut log, false, &[]).over_limit > 50);
    let rejected = copy(&with_episodes(ORIGIN, 200), &mut log, false, &[]);
    assert_eq!(rejected, Rejected::default());
}
