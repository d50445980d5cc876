use crate::{AGE_MAX_PERIODS, By, Query, Reason, rank};
use peermon_model::{
    Facts, Incarnation, Instant, MemberState, NodeEntry, NodeId, Record, Sequence, Snapshot, Value, Vitals, vitals,
};
use proptest::prelude::*;
use std::sync::Arc;
use std::time::Duration;

mod crowd;
mod sight;
mod wanted;

const GB: f64 = 1e9;
const TAKEN: Instant = Instant::from_millis(100_000);

/// One machine as the tests write it down.
#[derive(Clone, Debug)]
struct Machine {
    load: Option<f64>,
    cores: Option<f64>,
    memory: Option<f64>,
    system: Option<f64>,
    health: Option<f64>,
    state: MemberState,
    age: Option<u64>,
    hidden: bool,
    listen_only: bool,
}

/// A machine that may be offered.
fn machine(load: f64, cores: f64, memory: f64) -> Machine {
    Machine {
        load: Some(load),
        cores: Some(cores),
        memory: Some(memory),
        system: Some(0.1),
        health: Some(1.0),
        state: MemberState::Alive,
        age: Some(500),
        hidden: false,
        listen_only: false,
    }
}

fn entry(number: u8, m: &Machine) -> NodeEntry {
    let mut facts = Facts::default();
    // 1 % of this is 2 codes of available memory.
    facts.put("mem.total", None, Value::Number(200.0 * GB));
    if let Some(cores) = m.cores {
        facts.put("cpu.threads", None, Value::Number(cores));
    }
    let record = Record {
        id: NodeId([number; 32]),
        incarnation: Incarnation(1),
        sequence: Sequence(1),
        salt: [0; 16],
        name: format!("n{number}").parse().expect("a name"),
        addresses: vec![],
        period: Duration::from_secs(1),
        budget: 0,
        zone: peermon_model::ZoneName::default(),
        left: m.state == MemberState::Left,
        listen_only: m.listen_only,
        key_held: 1,
        facts,
        custom: vec![],
        notices: vec![],
        facts_dropped: 0,
    };
    let mut row = Vitals::default();
    for (name, value) in [("load.1", m.load), ("mem.available", m.memory), ("cpu.system.max3m", m.system), ("health", m.health)] {
        let v = vitals::find(name).expect("a vital");
        if let Some(value) = value {
            row.put(v.slot, v.quantiser.encode(value, record.scale(&v.quantiser)));
        }
    }
    NodeEntry {
        period: Duration::from_secs(1),
        record: Arc::new(record),
        state: m.state,
        vitals: row,
        age: m.age.map(Duration::from_millis),
        avoided: None,
        in_state: Duration::from_secs(3),
        hidden: m.hidden,
    }
}

fn table(machines: &[Machine]) -> Snapshot {
    let nodes = machines.iter().enumerate().map(|(i, m)| entry(i as u8, m)).collect();
    Snapshot {
        taken: TAKEN,
        me: NodeId([0; 32]),
        nodes,
        edition: 0,
        zones: Vec::new(),
        claims: Vec::new(),
        clock: Duration::ZERO,
    }
}

fn all(by: By) -> Query {
    Query { n: usize::MAX, by, cpu_delta: 0.1, ..Query::default() }
}

/// The groups of a ranking: per group the indices, in order of number.
fn groups(machines: &[Machine], query: &Query, seed: u64) -> Vec<Vec<usize>> {
    let ranking = rank(&table(machines), query, TAKEN, seed);
    let mut groups: Vec<Vec<usize>> = Vec::new();
    for (i, c) in ranking.best.iter().enumerate() {
        if i == c.better {
            groups.push(Vec::new());
        }
        groups.last_mut().expect("the first node is better than none").push(c.index);
    }
    groups.iter_mut().for_each(|g| g.sort_unstable());
    groups
}

#[test]
fn better_nodes_come_first() {
    let machines = [
        machine(4.0, 4.0, 100.0 * GB), // load per core 1, score 50 / 3, as none is idle
        machine(0.0, 4.0, 40.0 * GB),  // score 40
        machine(8.0, 64.0, 60.0 * GB), // load per core 1/8, score 53
        machine(8.0, 1.0, 190.0 * GB), // load per core 8, score 21 / 3
    ];
    let check = |by, expected: &[usize]| {
        let got: Vec<_> = rank(&table(&machines), &all(by), TAKEN, 1).best.iter().map(|c| c.index).collect();
        assert_eq!(got, expected, "{by:?}");
    };
    check(By::Both, &[2, 1, 0, 3]);
    check(By::Mem, &[3, 0, 2, 1]);
    check(By::Cpu, &[1, 2, 0, 3]);
}

#[test]
fn small_differences_make_groups_led_by_their_best() {
    // Steps of 0.8 GB: each hardly differs from the next, but the groups end where the leader does.
    let chain: Vec<_> = (0..5).map(|i| machine(0.0, 4.0, 100.0 * GB - f64::from(i) * GB)).collect();
    assert_eq!(groups(&chain, &all(By::Mem), 1), [vec![0, 1], vec![2, 3], vec![4]]);
    assert_eq!(groups(&chain, &Query { mem_delta: 0.0, ..all(By::Mem) }, 1).len(), 5);
    assert_eq!(groups(&chain, &Query { mem_delta: f64::NAN, ..all(By::Mem) }, 1).len(), 5);
    assert_eq!(groups(&chain, &Query { mem_delta: f64::INFINITY, ..all(By::Both) }, 1).len(), 1);
    // Both must be near: node 1 has much less memory than node 0, though its score is nearer than node 2's.
    let mixed = [machine(0.0, 4.0, 100.0 * GB), machine(0.0, 4.0, 95.0 * GB), machine(0.25, 4.0, 99.0 * GB)];
    assert_eq!(groups(&mixed, &all(By::Both), 1), [vec![0, 2], vec![1]]);
}

#[test]
fn every_exclusion_has_its_reason() {
    let good = machine(0.0, 4.0, 50.0 * GB);
    let check = |by: By, m: Machine, reason: &str| {
        let ranking = rank(&table(&[good.clone(), m.clone()]), &all(by), TAKEN, 1);
        let said: Vec<_> = ranking.left_out.iter().map(|(i, r)| (*i, r.to_string())).collect();
        assert_eq!(ranking.best.len() + said.len(), 2);
        match reason {
            "" => assert_eq!(said, [], "{m:?}"),
            _ => assert!(matches!(&said[..], [(1, s)] if s.contains(reason)), "{reason}: {said:?}"),
        }
    };
    let m = || machine(0.0, 4.0, 150.0 * GB);
    check(By::Both, m(), "");
    check(By::Both, Machine { hidden: true, ..m() }, "hidden");
    check(By::Both, Machine { listen_only: true, ..m() }, "only listens");
    check(By::Both, Machine { state: MemberState::Suspect, ..m() }, "suspect: it was silent in its last period (for 3 s)");
    check(By::Both, Machine { state: MemberState::Down, ..m() }, "down");
    check(By::Both, Machine { state: MemberState::Left, ..m() }, "left");
    check(By::Both, Machine { age: None, ..m() }, "no values");
    check(By::Both, Machine { age: Some(10_000), ..m() }, "");
    check(By::Both, Machine { age: Some(10_100), ..m() }, "its values are 10.1 s old; more than 10 of its periods (10.0 s)");
    check(By::Both, Machine { health: Some(0.0), ..m() }, "health 0");
    check(By::Both, Machine { health: None, ..m() }, "");
    check(By::Both, Machine { system: Some(0.95), ..m() }, "");
    check(By::Both, Machine { system: Some(0.96), ..m() }, "its kernel used 96.0 %");
    check(By::Both, Machine { system: None, ..m() }, "");
    check(By::Both, Machine { load: None, ..m() }, "load.1");
    check(By::Both, Machine { memory: None, ..m() }, "mem.available");
    check(By::Cpu, Machine { memory: None, ..m() }, "");
    check(By::Mem, Machine { load: None, ..m() }, "");
    check(By::Both, Machine { cores: None, ..m() }, "");
}

#[test]
fn unknown_or_senseless_cores_count_as_one() {
    for cores in [None, Some(0.0), Some(-4.0), Some(f64::NAN), Some(f64::INFINITY)] {
        let m = Machine { cores, ..machine(2.0, 4.0, 50.0 * GB) };
        let load = rank(&table(&[m]), &all(By::Both), TAKEN, 1).best[0].load_per_core;
        assert!((load - 2.0).abs() < 0.1, "{cores:?} gave {load}");
    }
}

#[test]
fn values_go_stale_while_the_snapshot_is_held() {
    let t = table(&[machine(0.0, 4.0, 50.0 * GB)]);
    let later = TAKEN + Duration::from_secs(u64::from(AGE_MAX_PERIODS));
    assert_eq!(rank(&t, &all(By::Both), TAKEN, 1).best[0].age, Duration::from_millis(500));
    assert!(matches!(&rank(&t, &all(By::Both), later, 1).left_out[..], [(0, Reason::TooOld { .. })]));
}

#[test]
fn nodes_beyond_n_are_told_their_place() {
    let mut machines: Vec<_> = [80.0, 90.0, 100.0].into_iter().map(|gb| machine(0.0, 4.0, gb * GB)).collect();
    machines.push(Machine { listen_only: true, ..machine(0.0, 4.0, 0.0) });
    let ranking = rank(&table(&machines), &Query { n: 1, ..Query::default() }, TAKEN, 1);
    assert_eq!(ranking.best.len(), 1);
    let words: Vec<_> = ranking.left_out.iter().map(|(i, r)| format!("{i} {r}")).collect();
    assert_eq!(
        words,
        [
            "1 usable, but number 2 of 3 and 1 asked for",
            "0 usable, but number 3 of 3 and 1 asked for",
            "3 it only listens and offers nothing"
        ]
    );
    // The third of four has 80 GB of the 90 GB that count.
    let last = &rank(&table(&machines), &all(By::Both), TAKEN, 1).best[2];
    assert_eq!(
        last.reasons(&all(By::Both)),
        [
            "74.5 GiB of memory available / (1 + 1.00 load per core: 0.00 and 4 processes more) = 37.3 GiB",
            "2 usable nodes are better"
        ]
    );
}

#[test]
fn equals_share_the_first_place_fairly() {
    let machines: Vec<_> = (0..5).map(|i| machine(0.0, 4.0, if i < 4 { 100.0 } else { 50.0 } * GB)).collect();
    let t = table(&machines);
    let mut first = [0u32; 5];
    const CALLS: u32 = 4_000;
    for seed in 0..u64::from(CALLS) {
        first[rank(&t, &Query::default(), TAKEN, seed).best[0].index] += 1;
    }
    assert_eq!(first[4], 0, "it is worse than the four");
    // 1,000 expected with a deviation of 27; the seeds are fixed, so this never flickers.
    assert!(first[..4].iter().all(|n| (880..1120).contains(n)), "{first:?}");
}

#[test]
fn more_memory_than_most_have_is_no_reason_to_go_to_a_busy_node() {
    // 35 GB is what 60 % of them do not pass: all from there on count as that, and the last one's 190 GB as well.
    let mut machines: Vec<_> = (0..6).map(|i| machine(0.0, 16.0, f64::from(30 + i) * GB)).collect();
    machines.push(machine(0.0, 16.0, 64.0 * GB));
    machines.push(machine(0.0, 16.0, 64.0 * GB));
    machines.push(machine(16.0, 16.0, 190.0 * GB));
    let best = rank(&table(&machines), &all(By::Both), TAKEN, 1).best;
    let equal_first = |ranking: &[crate::Chosen]| -> Vec<usize> {
        let mut first: Vec<_> = ranking[..ranking[0].equals].iter().map(|c| c.index).collect();
        first.sort_unstable();
        first
    };
    assert_eq!(equal_first(&best), [4, 5, 6, 7]);
    // A job that takes several at once needs less on each: 32 GB is plenty.
    let together = rank(&table(&machines), &Query { together: true, ..all(By::Both) }, TAKEN, 1).best;
    assert_eq!(equal_first(&together), [1, 2, 3, 4, 5, 6, 7]);
    let busy = best.iter().find(|c| c.index == 8).expect("it is usable");
    assert!(busy.better >= 6 && busy.available_counted < 40.0 * GB, "{busy:?}");
    let said = busy.reasons(&all(By::Both));
    assert!(said[0].contains("of which 32.6 GiB count, / (1 + 1.2"), "{said:?}");
}

#[test]
fn a_small_idle_node_is_worse_than_a_large_one_and_lots_are_by_idle_processors() {
    let alike = |cores: f64| machine(0.0, cores, 100.0 * GB);
    let t = table(&[alike(2.0), alike(64.0), alike(64.0)]);
    assert_eq!(rank(&t, &all(By::Both), TAKEN, 1).best[2].index, 0);
    // Among equals the lot has a ticket for each idle processor: 48 - 16 and 64. Where memory counts, too, no node is likelier than
    // its share of that.
    let t = table(&[machine(16.0, 48.0, 100.0 * GB), alike(64.0)]);
    let large = |by| {
        let query = Query { cpu_delta: 0.5, ..all(by) };
        (0..6_000).filter(|seed| rank(&t, &query, TAKEN, *seed).best[0].index == 1).count()
    };
    // 4,000, 3,000 and 3,600 expected, with a deviation below 40.
    let got = [By::Cpu, By::Mem, By::Both].map(large);
    let near = |n: usize, expected: usize| n.abs_diff(expected) < 150;
    assert!(near(got[0], 4_000) && near(got[1], 3_000) && near(got[2], 3_600), "{got:?}");
}

fn any_machine() -> impl Strategy<Value = Machine> {
    let state = prop_oneof![
        6 => Just(MemberState::Alive),
        1 => Just(MemberState::Suspect),
        1 => Just(MemberState::Down),
        1 => Just(MemberState::Left),
    ];
    let mostly = |chance: f64, v| prop::option::weighted(chance, v);
    (
        (mostly(0.95, 0.0..64.0), mostly(0.9, -1.0..64.0), mostly(0.95, 0.0..200.0 * GB)),
        (mostly(0.9, 0.0..1.0f64), mostly(0.9, 0.0..1.0f64)),
        (state, mostly(0.95, 0.0..12_000.0), prop::bool::weighted(0.05), prop::bool::weighted(0.05)),
    )
        .prop_map(|((load, cores, memory), (system, health), (state, age, hidden, listen_only))| Machine {
            load,
            // Few distinct values, so that equals exist.
            cores: cores.map(f64::round),
            memory: memory.map(|m| (m / GB / 4.0).round() * 4.0 * GB),
            system,
            health: health.map(|h| (h * 4.0).round() / 4.0),
            state,
            age: age.map(|a| a as u64),
            hidden,
            listen_only,
        })
}

fn any_query() -> impl Strategy<Value = Query> {
    let by = prop_oneof![Just(By::Cpu), Just(By::Mem), Just(By::Both)];
    (0usize..40, by, 0.0..2.0f64, 0.0..20.0 * GB).prop_map(|(n, by, cpu_delta, mem_delta)| Query {
        n,
        by,
        cpu_delta,
        mem_delta,
        together: false,
    })
}

/// Straight from the rules: may this machine be offered?
fn allowed(m: &Machine, by: By) -> bool {
    m.state == MemberState::Alive
        && !m.hidden
        && !m.listen_only
        && m.age.is_some_and(|a| a <= 10_000)
        && m.health != Some(0.0)
        // Half a quantisation step above the bound still arrives as the bound.
        && m.system.is_none_or(|s| (s * 200.0).round() <= 190.0)
        && (by == By::Mem || m.load.is_some())
        && (by == By::Cpu || m.memory.is_some())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(500) })]

    #[test]
    fn rankings_keep_the_rules(machines in prop::collection::vec(any_machine(), 0..40), query in any_query(), seed: u64) {
        let t = table(&machines);
        let ranking = rank(&t, &query, TAKEN, seed);
        prop_assert_eq!(&ranking, &rank(&t, &query, TAKEN, seed), "the same arguments, the same answer");

        // Every node is in exactly one of the two lists, and only those the rules allow are offered.
        let mut named: Vec<_> = ranking.best.iter().map(|c| c.index).chain(ranking.left_out.iter().map(|l| l.0)).collect();
        named.sort_unstable();
        prop_assert_eq!(named, (0..machines.len()).collect::<Vec<_>>());
        let usable = machines.iter().filter(|m| allowed(m, query.by)).count();
        prop_assert_eq!(ranking.best.len(), usable.min(query.n));
        for c in &ranking.best {
            prop_assert!(allowed(&machines[c.index], query.by), "{:?}", machines[c.index]);
            prop_assert!(c.score.is_finite());
        }

        // Ordered up to the deltas: whoever stands before a better node differs from its own group's leader by at most one
        // delta, and that leader is no worse than anything behind.
        let full = rank(&t, &Query { n: usize::MAX, ..query }, TAKEN, seed).best;
        prop_assert_eq!(&full[..ranking.best.len()], &ranking.best[..]);
        for (i, c) in full.iter().enumerate() {
            let members = &full[c.better..c.better + c.equals];
            prop_assert!(members.iter().all(|m| m.better == c.better && m.equals == c.equals));
            let leader = members.iter().max_by(|a, b| a.score.total_cmp(&b.score)).expect("c itself");
            let behind = full[c.better..].iter().map(|m| m.score).fold(f64::NEG_INFINITY, f64::max);
            prop_assert!(leader.score >= behind, "place {}: a better node stands behind its group", i + 1);
            // The leader may be any of several of the same score.
            let near = members.iter().filter(|l| l.score == leader.score).any(|l| {
                (query.by == By::Mem || (c.load_counted - l.load_counted).abs() <= query.cpu_delta)
                    && (query.by == By::Cpu || (c.available_counted - l.available_counted).abs() <= query.mem_delta)
            });
            prop_assert!(near, "place {}: farther from its leader than a delta", i + 1);
        }
    }

    #[test]
    fn groups_do_not_depend_on_the_order_or_the_lot(
        machines in prop::collection::vec(any_machine(), 0..30), query in any_query(), seed: u64, turn in 0usize..30,
    ) {
        let query = Query { n: usize::MAX, ..query };
        // The same nodes, with their ids, in another order.
        let t = table(&machines);
        let mut turned = t.clone();
        turned.nodes.rotate_left(turn.min(machines.len()));
        let ids = |t: &Snapshot, seed| -> Vec<NodeId> {
            rank(t, &query, TAKEN, seed).best.iter().map(|c| t.nodes[c.index].record.id).collect()
        };
        prop_assert_eq!(ids(&t, seed), ids(&turned, seed));
        prop_assert_eq!(groups(&machines, &query, seed), groups(&machines, &query, seed.wrapping_add(1)));
    }
}
