use super::election::*;
use super::exchange::{ExchangeError, RecordSet};
use super::*;
use peermon_api::{BestNode, NodeView, NoticeView, State};
use peermon_model::Instant;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;
use std::time::Duration;

const NAME: &str = "best.example.org";

fn node(id: &str, state: State, announces: bool) -> NodeView {
    let notice = NoticeView {
        topic: TOPIC.into(),
        text: NAME.into(),
        seconds: None,
    };
    NodeView {
        name: format!("node-{id}"),
        id: id.into(),
        addresses: vec![
            format!("10.0.0.{}:19810", id.len()),
            "[fe80::1]:19810".into(),
            format!("[fd00::{}]:19810", id.len()),
        ],
        state,
        state_seconds: 1.0,
        age_seconds: Some(0.5),
        incarnation: 1,
        period_seconds: 1.0,
        facts: BTreeMap::new(),
        vitals: BTreeMap::new(),
        avoided: None,
        drained: None,
        notices: if announces { vec![notice] } else { vec![] },
        this: false,
        zone: String::new(),
    }
}

/// Returns three node IDs, lowest election rank first.
fn ids_by_rank() -> Vec<&'static str> {
    let mut ids = vec!["a", "bb", "ccc"];
    ids.sort_by_key(|id| election_rank(NAME, id));
    ids
}

fn election() -> Election {
    Election::new(&parse_name(NAME).expect("a name"), Instant::ZERO)
}

fn nodes_seen_by(states: &[(&str, State, bool)], me: &str) -> Vec<NodeView> {
    let to_node = |(id, state, announces): &(&str, State, bool)| NodeView {
        this: *id == me,
        ..node(id, *state, *announces)
    };
    states.iter().map(to_node).collect()
}

const LATER: Instant = Instant::from_millis(60_000);

#[test]
fn lowest_ranked_live_updater_leads() {
    use State::{Alive, Down, Left, Stale, Suspect};
    let ids = ids_by_rank();
    let check = |states: [State; 3], announces: [bool; 3], expected: Option<usize>| {
        let members: Vec<_> = (0..3).map(|i| (ids[i], states[i], announces[i])).collect();
        for i in (0..3).filter(|i| states[*i] == Alive) {
            let nodes = nodes_seen_by(&members, ids[i]);
            let role = election().leadership(
                ClusterView {
                    nodes: &nodes,
                    best: &[],
                },
                LATER,
            );
            let expected_role = match expected {
                _ if !announces[i] => Leadership::NotAnnounced,
                Some(leader) if leader != i => {
                    Leadership::Follower(format!("node-{}", ids[leader]), ids[leader].into())
                }
                _ => Leadership::Leader,
            };
            assert_eq!(role, expected_role, "{members:?} from {i}");
        }
    };

    check([Alive, Alive, Alive], [true, true, true], Some(0));
    check([Down, Alive, Alive], [true, true, true], Some(1));
    check([Left, Alive, Alive], [true, true, true], Some(1));
    check([Stale, Down, Alive], [true, true, true], Some(2));
    check([Suspect, Alive, Alive], [true, true, true], Some(0));
    check([Alive, Alive, Alive], [false, true, true], Some(1));
    check([Alive, Alive, Alive], [false, false, false], None);
}

#[test]
fn leading_requires_the_startup_delay_and_a_matching_notice() {
    let nodes = nodes_seen_by(&[("a", State::Alive, true)], "a");
    let mut election = election();
    let view = ClusterView {
        nodes: &nodes,
        best: &[],
    };
    assert_eq!(
        election.leadership(view, Instant::from_millis(10)),
        Leadership::Starting
    );
    assert_eq!(
        election.leadership(view, Instant::ZERO + STARTUP_DELAY),
        Leadership::Leader
    );

    let other = NodeView {
        notices: vec![NoticeView {
            topic: TOPIC.into(),
            text: "other.example.org".into(),
            seconds: None,
        }],
        ..nodes[0].clone()
    };
    assert_eq!(
        election.leadership(
            ClusterView {
                nodes: &[other],
                best: &[]
            },
            LATER
        ),
        Leadership::NotAnnounced
    );
}

fn written_by(id: &str) -> RecordSet {
    exchange::tests::record_set(&["10.0.0.9"], Some(id))
}

#[test]
fn one_of_two_partitioned_leaders_yields() {
    let ids = ids_by_rank();
    let low = ids[0];
    let high = ids[1];
    for (me, other, yields) in [(high, low, true), (low, high, false)] {
        let mut election = election();
        let nodes = nodes_seen_by(&[(me, State::Alive, true), (other, State::Down, true)], me);
        let view = ClusterView {
            nodes: &nodes,
            best: &[],
        };
        assert!(
            election.may_overwrite(&written_by(other), view, me, LATER),
            "a marker found before the first write is not a conflict"
        );
        election.record_write();
        assert!(election.may_overwrite(&written_by(me), view, me, LATER));
        assert_eq!(
            election.may_overwrite(&written_by(other), view, me, LATER),
            !yields
        );
        let expected = if yields {
            Leadership::Yielding(other.into())
        } else {
            Leadership::Leader
        };
        assert_eq!(election.leadership(view, LATER), expected);
        assert_eq!(
            election.leadership(view, LATER + YIELD_DURATION),
            Leadership::Leader
        );

        // If the other updater is visible, the election resolves the conflict instead.
        let nodes = nodes_seen_by(&[(me, State::Alive, true), (other, State::Alive, true)], me);
        election.record_write();
        assert!(election.may_overwrite(
            &written_by(other),
            ClusterView {
                nodes: &nodes,
                best: &[]
            },
            me,
            LATER
        ));
    }
}

#[test]
fn leadership_of_many_names_is_spread_across_nodes() {
    let ids: Vec<String> = (0..10_u8).map(|i| format!("{i:02x}").repeat(32)).collect();
    let leader = |name: usize| {
        ids.iter()
            .min_by_key(|id| election_rank(&format!("n{name}.example.org"), id))
            .expect("some")
    };
    let leaders: HashSet<_> = (0..100).map(leader).collect();
    assert!(
        leaders.len() >= 8,
        "only {} of 10 nodes lead any of 100 names",
        leaders.len()
    );
}

fn best(id: &str) -> BestNode {
    BestNode {
        name: String::new(),
        id: id.into(),
        address: String::new(),
        score: 1.0,
        busy: false,
        drawback: None,
        reasons: vec![],
        age_seconds: 0.0,
    }
}

#[test]
fn each_node_contributes_one_address_per_family() {
    let nodes = nodes_seen_by(
        &[("a", State::Alive, true), ("bb", State::Alive, false)],
        "a",
    );
    let both = [best("bb"), best("a")];
    let text = |set: BTreeSet<IpAddr>| {
        set.iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(" ")
    };

    let mut election = election();
    assert_eq!(
        text(election.desired_addresses(
            ClusterView {
                nodes: &nodes,
                best: &both[1..]
            },
            1
        )),
        "10.0.0.1 fd00::1"
    );
    assert_eq!(
        text(election.desired_addresses(
            ClusterView {
                nodes: &nodes,
                best: &both
            },
            1
        )),
        "10.0.0.1 fd00::1",
        "a node within tolerance should stay"
    );
    assert_eq!(
        text(election.desired_addresses(
            ClusterView {
                nodes: &nodes,
                best: &both[..1]
            },
            1
        )),
        "10.0.0.2 fd00::2"
    );
    assert_eq!(
        text(election.desired_addresses(
            ClusterView {
                nodes: &nodes,
                best: &both
            },
            2
        )),
        "10.0.0.1 10.0.0.2 fd00::1 fd00::2"
    );
    assert_eq!(
        text(election.desired_addresses(
            ClusterView {
                nodes: &nodes,
                best: &[]
            },
            2
        )),
        ""
    );
}

fn later(seconds: u64) -> Instant {
    LATER + Duration::from_secs(seconds)
}

/// Returns an updater that wins the election and selects its own node.
fn leader(standby: State) -> Updater {
    let settings = Settings {
        name: NAME.into(),
        count: 1,
        ttl: 5,
        adopt: false,
    };
    let mut updater = Updater::new(&parse_name(NAME).expect("a name"), settings, Instant::ZERO);
    let ids = ids_by_rank();
    let members = [(ids[0], State::Alive, true), (ids[1], standby, true)];
    updater.handle_nodes(LATER, nodes_seen_by(&members, ids[0]));
    updater.handle_ranking(LATER, vec![best(ids[0])]);
    updater
}

fn timeout() -> Result<RecordSet, ExchangeError> {
    Err(ExchangeError::Timeout(([10, 0, 0, 53], 53).into()))
}

#[track_caller]
fn check_report(action: Action, expected: &str) {
    let Action::Done(Some(message)) = action else {
        panic!("expected a message, got {action:?}");
    };
    assert!(message.contains(expected), "{message}");
}

#[test]
fn leader_writes_once_and_then_verifies_periodically() {
    let mut updater = leader(State::Alive);
    assert_eq!(updater.poll(LATER), Action::Read);
    let Action::Write(update) = updater.handle_read(LATER, Ok(RecordSet::default())) else {
        panic!("expected a write");
    };
    let mut records = written_by(&update.writer);
    records.addresses.clone_from(&update.addresses);
    check_report(
        updater.handle_write(LATER, update, Ok(())),
        "(was no address)",
    );

    assert_eq!(updater.poll(later(4)), Action::Done(None));
    assert_eq!(updater.poll(later(5)), Action::Read);
    assert_eq!(
        updater.handle_read(later(5), Ok(records.clone())),
        Action::Done(None)
    );

    records.addresses.clear();
    assert_eq!(updater.poll(later(10)), Action::Read);
    assert!(matches!(
        updater.handle_read(later(10), Ok(records)),
        Action::Write(_)
    ));
}

#[test]
fn failing_leader_hands_over_and_backs_off() {
    let mut updater = leader(State::Alive);
    let mut now = 0;
    for backoff in [2, 4, 8] {
        assert_eq!(updater.poll(later(now)), Action::Read);
        let Action::Withdraw(message) = updater.handle_read(later(now), timeout()) else {
            panic!("expected a withdrawal");
        };
        check_report(
            updater.handle_withdrawal(later(now), message, true),
            "handing over",
        );
        assert!(updater.begin_round(later(now)).is_none());

        now += backoff;
        assert_eq!(updater.poll(later(now - 1)), Action::Done(None));
        assert_eq!(updater.poll(later(now)), Action::Check);
        check_report(updater.handle_check(later(now), Ok(())), "resuming");
        assert!(updater.begin_round(later(now)).is_some());
        now += STARTUP_DELAY.as_secs();
    }
}

#[test]
fn only_updater_retries_and_reports_an_error_once() {
    let mut updater = leader(State::Down);
    assert_eq!(updater.poll(LATER), Action::Read);
    check_report(
        updater.handle_read(LATER, timeout()),
        "could not be updated",
    );
    assert_eq!(updater.poll(later(1)), Action::Done(None));
    assert_eq!(updater.poll(later(2)), Action::Read);
    assert_eq!(updater.handle_read(later(2), timeout()), Action::Done(None));
}

#[test]
fn unmanaged_addresses_cause_no_write_and_no_handover() {
    let mut updater = leader(State::Alive);
    assert_eq!(updater.poll(LATER), Action::Read);
    let records = exchange::tests::record_set(&["10.0.0.9"], None);
    check_report(updater.handle_read(LATER, Ok(records)), "--adopt");
}

#[test]
fn burst_of_events_begins_one_round() {
    let mut updater = leader(State::Alive);
    assert!(!updater.needs_nodes(later(1)) && !updater.needs_ranking(later(1)));
    assert!(updater.handle_event(later(1)));
    assert!(!updater.handle_event(later(1)));
    assert!(updater.needs_nodes(later(1)));
}
