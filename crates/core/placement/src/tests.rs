use crate::{AGE_MAX_PERIODS, ExclusionReason, Query, RankBy, RankedNode, rank};
use peermon_model::{
    Facts, Instant, MemberState, NodeEntry, NodeId, Record, Snapshot, Value, Vitals, vitals,
};
use proptest::prelude::*;
use std::sync::Arc;
use std::time::Duration;

mod bidding;
mod headroom;
mod requirements;
mod tiers;
mod view;

const GB: f64 = 1e9;
const NOW: Instant = Instant::from_millis(100_000);

/// A compact description of a test node.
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

/// Returns an eligible machine.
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
    // With this total, available memory is quantised in steps of 1 GB.
    facts.put("mem.total", None, Value::Number(200.0 * GB));
    if let Some(cores) = m.cores {
        facts.put("cpu.threads", None, Value::Number(cores));
    }

    let record = Record {
        left: m.state == MemberState::Left,
        listen_only: m.listen_only,
        facts,
        ..Record::new(
            NodeId([number; 32]),
            format!("n{number}").parse().expect("a valid name"),
        )
    };

    let mut row = Vitals::default();
    for (name, value) in [
        ("load.1", m.load),
        ("mem.available", m.memory),
        ("cpu.system.max3m", m.system),
        ("health", m.health),
    ] {
        let v = vitals::find(name).expect("a vital");
        if let Some(value) = value {
            row.put(
                v.slot,
                v.quantiser.encode(value, record.scale(&v.quantiser)),
            );
        }
    }

    NodeEntry {
        state: m.state,
        age: m.age.map(Duration::from_millis),
        in_state: Duration::from_secs(3),
        hidden: m.hidden,
        ..NodeEntry::new(Arc::new(record), row)
    }
}

/// Gives a node `free` GPUs of 40 GB, and `assigned` ones that belong to claims.
fn offer_gpus(record: &mut peermon_model::Record, free: u8, assigned: u8) {
    let summary = crate::GpuSummary {
        free: [(crate::GpuOffer::new("nvidia", "A100", 40e9 as u64), free)].into(),
        others: [("in use".into(), assigned)].into(),
        assigned,
        ..crate::GpuSummary::default()
    };
    record
        .extensions
        .insert(peermon_model::Extension::GPUS, summary.encode());
    record
        .facts
        .put("gpu.free", None, peermon_model::Value::Number(free.into()));
}

fn snapshot_of(machines: &[Machine]) -> Snapshot {
    let nodes = machines
        .iter()
        .enumerate()
        .map(|(i, m)| entry(i as u8, m))
        .collect();
    Snapshot {
        taken: NOW,
        me: NodeId([0; 32]),
        nodes,
        generation: 0,
        zones: Vec::new(),
        claims: Vec::new(),
        clock: Duration::ZERO,
    }
}

fn query_all(by: RankBy) -> Query {
    Query {
        n: usize::MAX,
        by,
        cpu_delta: 0.1,
        ..Query::default()
    }
}

/// Returns the tie groups of a ranking, each as a sorted list of node indices.
fn groups(machines: &[Machine], query: &Query, seed: u64) -> Vec<Vec<usize>> {
    let ranking = rank(&snapshot_of(machines), query, NOW, seed);
    let mut groups: Vec<Vec<usize>> = Vec::new();
    for (i, c) in ranking.best.iter().enumerate() {
        if i == c.better {
            groups.push(Vec::new());
        }
        groups
            .last_mut()
            .expect("the first node starts a group")
            .push(c.index);
    }
    groups.iter_mut().for_each(|g| g.sort_unstable());
    groups
}

#[test]
fn better_nodes_come_first() {
    let machines = [
        machine(4.0, 4.0, 100.0 * GB), // load per core 1, busy
        machine(0.0, 4.0, 40.0 * GB),  // score 40
        machine(8.0, 64.0, 60.0 * GB), // load per core 1/8, score 53
        machine(8.0, 1.0, 190.0 * GB), // load per core 8, busy
    ];
    let check = |by, expected: &[usize]| {
        let actual: Vec<_> = rank(&snapshot_of(&machines), &query_all(by), NOW, 1)
            .best
            .iter()
            .map(|c| c.index)
            .collect();
        assert_eq!(actual, expected, "{by:?}");
    };

    check(RankBy::Both, &[2, 1, 0, 3]);
    check(RankBy::Mem, &[3, 0, 2, 1]);
    check(RankBy::Cpu, &[1, 2, 0, 3]);
}

#[test]
fn tie_groups_are_relative_to_their_leader() {
    // Each node is within one delta of the next, but ties do not chain.
    let chain: Vec<_> = (0..5)
        .map(|i| machine(0.0, 4.0, 100.0 * GB - f64::from(i) * GB))
        .collect();
    assert_eq!(
        groups(&chain, &query_all(RankBy::Mem), 1),
        [vec![0, 1], vec![2, 3], vec![4]]
    );
    assert_eq!(
        groups(
            &chain,
            &Query {
                mem_delta: 0.0,
                ..query_all(RankBy::Mem)
            },
            1
        )
        .len(),
        5
    );
    assert_eq!(
        groups(
            &chain,
            &Query {
                mem_delta: f64::NAN,
                ..query_all(RankBy::Mem)
            },
            1
        )
        .len(),
        5
    );
    assert_eq!(
        groups(
            &chain,
            &Query {
                mem_delta: f64::INFINITY,
                ..query_all(RankBy::Both)
            },
            1
        )
        .len(),
        1
    );

    // Node 1 has the closer score, but its memory differs from node 0's by more than the delta.
    let mixed = [
        machine(0.0, 4.0, 100.0 * GB),
        machine(0.0, 4.0, 95.0 * GB),
        machine(0.25, 4.0, 99.0 * GB),
    ];
    assert_eq!(
        groups(&mixed, &query_all(RankBy::Both), 1),
        [vec![0, 2], vec![1]]
    );
}

#[test]
fn excluded_nodes_have_a_reason() {
    let good = machine(0.0, 4.0, 50.0 * GB);
    let check = |by: RankBy, m: Machine, reason: &str| {
        let ranking = rank(
            &snapshot_of(&[good.clone(), m.clone()]),
            &query_all(by),
            NOW,
            1,
        );
        let reasons: Vec<_> = ranking
            .excluded
            .iter()
            .map(|(i, r)| (*i, r.to_string()))
            .collect();
        assert_eq!(ranking.best.len() + reasons.len(), 2);
        match reason {
            "" => assert_eq!(reasons, [], "{m:?}"),
            _ => assert!(
                matches!(&reasons[..], [(1, s)] if s.contains(reason)),
                "{reason}: {reasons:?}"
            ),
        }
    };

    let m = || machine(0.0, 4.0, 150.0 * GB);
    check(RankBy::Both, m(), "");
    check(
        RankBy::Both,
        Machine {
            hidden: true,
            ..m()
        },
        "hidden",
    );
    check(
        RankBy::Both,
        Machine {
            listen_only: true,
            ..m()
        },
        "listen-only",
    );
    check(
        RankBy::Both,
        Machine {
            state: MemberState::Suspect,
            ..m()
        },
        "suspect: missed its last update (for 3 s)",
    );
    check(
        RankBy::Both,
        Machine {
            state: MemberState::Down,
            ..m()
        },
        "down",
    );
    check(
        RankBy::Both,
        Machine {
            state: MemberState::Left,
            ..m()
        },
        "stopped",
    );
    check(RankBy::Both, Machine { age: None, ..m() }, "no metrics");
    check(
        RankBy::Both,
        Machine {
            age: Some(10_000),
            ..m()
        },
        "",
    );
    check(
        RankBy::Both,
        Machine {
            age: Some(10_100),
            ..m()
        },
        "metrics are 10.1 s old; the limit is 10 periods (10.0 s)",
    );
    check(
        RankBy::Both,
        Machine {
            health: Some(0.0),
            ..m()
        },
        "health 0",
    );
    check(
        RankBy::Both,
        Machine {
            health: None,
            ..m()
        },
        "",
    );
    check(
        RankBy::Both,
        Machine {
            system: Some(0.95),
            ..m()
        },
        "",
    );
    check(
        RankBy::Both,
        Machine {
            system: Some(0.96),
            ..m()
        },
        "system CPU usage reached 96.0 %",
    );
    check(
        RankBy::Both,
        Machine {
            system: None,
            ..m()
        },
        "",
    );
    check(RankBy::Both, Machine { load: None, ..m() }, "load.1");
    check(
        RankBy::Both,
        Machine {
            memory: None,
            ..m()
        },
        "mem.available",
    );
    check(
        RankBy::Cpu,
        Machine {
            memory: None,
            ..m()
        },
        "",
    );
    check(RankBy::Mem, Machine { load: None, ..m() }, "");
    check(RankBy::Both, Machine { cores: None, ..m() }, "");
}

#[test]
fn missing_or_invalid_cpu_count_defaults_to_one() {
    for cores in [
        None,
        Some(0.0),
        Some(-4.0),
        Some(f64::NAN),
        Some(f64::INFINITY),
    ] {
        let m = Machine {
            cores,
            ..machine(2.0, 4.0, 50.0 * GB)
        };
        let load = rank(&snapshot_of(&[m]), &query_all(RankBy::Both), NOW, 1).best[0].load_per_core;
        assert!((load - 2.0).abs() < 0.1, "{cores:?} gave {load}");
    }
}

#[test]
fn metrics_keep_ageing_after_the_snapshot() {
    let snapshot = snapshot_of(&[machine(0.0, 4.0, 50.0 * GB)]);
    let later = NOW + Duration::from_secs(u64::from(AGE_MAX_PERIODS));
    assert_eq!(
        rank(&snapshot, &query_all(RankBy::Both), NOW, 1).best[0].age,
        Duration::from_millis(500)
    );
    assert!(matches!(
        &rank(&snapshot, &query_all(RankBy::Both), later, 1).excluded[..],
        [(0, ExclusionReason::TooOld { .. })]
    ));
}

#[test]
fn outranked_nodes_report_their_rank() {
    let mut machines: Vec<_> = [80.0, 90.0, 100.0]
        .into_iter()
        .map(|gb| machine(0.0, 4.0, gb * GB))
        .collect();
    machines.push(Machine {
        listen_only: true,
        ..machine(0.0, 4.0, 0.0)
    });
    let ranking = rank(
        &snapshot_of(&machines),
        &Query {
            n: 1,
            ..Query::default()
        },
        NOW,
        1,
    );
    assert_eq!(ranking.best.len(), 1);
    let reasons: Vec<_> = ranking
        .excluded
        .iter()
        .map(|(i, r)| format!("{i} {r}"))
        .collect();
    assert_eq!(
        reasons,
        [
            "1 eligible, but ranked 2 of 3 with 1 requested",
            "0 eligible, but ranked 3 of 3 with 1 requested",
            "3 runs in listen-only mode"
        ]
    );

    // The third node's 80 GB is below the memory cap of 90 GB.
    let last = &rank(&snapshot_of(&machines), &query_all(RankBy::Both), NOW, 1).best[2];
    assert_eq!(
        last.reasons(&query_all(RankBy::Both)),
        [
            "score = memory / (1 + load) = 37.3 GiB: 74.5 GiB available, load per core 0.00 (1.00 \
             with 4 more threads)",
            "2 eligible nodes are better"
        ]
    );
}

#[test]
fn tied_nodes_win_equally_often() {
    let machines: Vec<_> = (0..5)
        .map(|i| machine(0.0, 4.0, if i < 4 { 100.0 } else { 50.0 } * GB))
        .collect();
    let snapshot = snapshot_of(&machines);
    let mut wins = [0u32; 5];
    const CALLS: u32 = 4_000;
    for seed in 0..u64::from(CALLS) {
        wins[rank(&snapshot, &Query::default(), NOW, seed).best[0].index] += 1;
    }

    assert_eq!(wins[4], 0, "node 4 is outside the tie group");
    // Each count has mean 1,000 and standard deviation 27.
    assert!(
        wins[..4].iter().all(|n| (880..1120).contains(n)),
        "{wins:?}"
    );
}

#[test]
fn memory_above_the_cap_does_not_outweigh_load() {
    // The 60th percentile is 35 GB, so 64 GB and 190 GB are both scored as 35 GB.
    let mut machines: Vec<_> = (0..6)
        .map(|i| machine(0.0, 16.0, f64::from(30 + i) * GB))
        .collect();
    machines.push(machine(0.0, 16.0, 64.0 * GB));
    machines.push(machine(0.0, 16.0, 64.0 * GB));
    machines.push(machine(16.0, 16.0, 190.0 * GB));
    let best = rank(&snapshot_of(&machines), &query_all(RankBy::Both), NOW, 1).best;
    let top_group = |ranking: &[RankedNode]| -> Vec<usize> {
        let mut first: Vec<_> = ranking[..ranking[0].tied].iter().map(|c| c.index).collect();
        first.sort_unstable();
        first
    };
    assert_eq!(top_group(&best), [4, 5, 6, 7]);

    // For a parallel job the cap drops to 32 GB.
    let parallel = rank(
        &snapshot_of(&machines),
        &Query {
            parallel_job: true,
            ..query_all(RankBy::Both)
        },
        NOW,
        1,
    )
    .best;
    assert_eq!(top_group(&parallel), [1, 2, 3, 4, 5, 6, 7]);

    let busy = best
        .iter()
        .find(|c| c.index == 8)
        .expect("the node is eligible");
    assert!(
        busy.better >= 6 && busy.scored_memory < 40.0 * GB,
        "{busy:?}"
    );
    let reasons = busy.reasons(&query_all(RankBy::Both));
    assert!(
        reasons[0].contains("(scored as 32.6 GiB), load per core"),
        "{reasons:?}"
    );
}

#[test]
fn ranking_and_tie_break_favour_more_idle_cpus() {
    let idle = |cores: f64| machine(0.0, cores, 100.0 * GB);
    let snapshot = snapshot_of(&[idle(2.0), idle(64.0), idle(64.0)]);
    assert_eq!(
        rank(&snapshot, &query_all(RankBy::Both), NOW, 1).best[2].index,
        0
    );

    // The tie-break weights are 32:64 by idle CPUs, 1:1 by memory, and the smaller of the two
    // fractions for both.
    let snapshot = snapshot_of(&[machine(16.0, 48.0, 100.0 * GB), idle(64.0)]);
    let large_node_wins = |by| {
        let query = Query {
            cpu_delta: 0.5,
            ..query_all(by)
        };
        (0..6_000)
            .filter(|seed| rank(&snapshot, &query, NOW, *seed).best[0].index == 1)
            .count()
    };
    // The standard deviation is below 40.
    let actual = [RankBy::Cpu, RankBy::Mem, RankBy::Both].map(large_node_wins);
    let near = |n: usize, expected: usize| n.abs_diff(expected) < 150;
    assert!(
        near(actual[0], 4_000) && near(actual[1], 3_000) && near(actual[2], 3_600),
        "{actual:?}"
    );
}

fn any_machine() -> impl Strategy<Value = Machine> {
    let state = prop_oneof![
        6 => Just(MemberState::Alive),
        1 => Just(MemberState::Suspect),
        1 => Just(MemberState::Down),
        1 => Just(MemberState::Left),
    ];
    let optional = |probability: f64, v| prop::option::weighted(probability, v);
    (
        (
            optional(0.95, 0.0..64.0),
            optional(0.9, -1.0..64.0),
            optional(0.95, 0.0..200.0 * GB),
        ),
        (optional(0.9, 0.0..1.0f64), optional(0.9, 0.0..1.0f64)),
        (
            state,
            optional(0.95, 0.0..12_000.0),
            prop::bool::weighted(0.05),
            prop::bool::weighted(0.05),
        ),
    )
        .prop_map(
            |((load, cores, memory), (system, health), (state, age, hidden, listen_only))| {
                Machine {
                    load,
                    // Round to a few distinct values to produce ties.
                    cores: cores.map(f64::round),
                    memory: memory.map(|m| (m / GB / 4.0).round() * 4.0 * GB),
                    system,
                    health: health.map(|h| (h * 4.0).round() / 4.0),
                    state,
                    age: age.map(|a| a as u64),
                    hidden,
                    listen_only,
                }
            },
        )
}

fn any_query() -> impl Strategy<Value = Query> {
    let by = prop_oneof![Just(RankBy::Cpu), Just(RankBy::Mem), Just(RankBy::Both)];
    (0usize..40, by, 0.0..2.0f64, 0.0..20.0 * GB).prop_map(|(n, by, cpu_delta, mem_delta)| Query {
        n,
        by,
        cpu_delta,
        mem_delta,
        parallel_job: false,
    })
}

/// Reference implementation of the eligibility rules.
fn is_eligible(m: &Machine, by: RankBy) -> bool {
    m.state == MemberState::Alive
        && !m.hidden
        && !m.listen_only
        && m.age.is_some_and(|a| a <= 10_000)
        && m.health != Some(0.0)
        // Values up to half a quantisation step above the limit round down to it.
        && m.system.is_none_or(|s| (s * 200.0).round() <= 190.0)
        && (by == RankBy::Mem || m.load.is_some())
        && (by == RankBy::Cpu || m.memory.is_some())
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(500)
    })]

    #[test]
    fn ranking_invariants_hold(
        machines in prop::collection::vec(any_machine(), 0..40),
        query in any_query(),
        seed: u64,
    ) {
        let snapshot = snapshot_of(&machines);
        let ranking = rank(&snapshot, &query, NOW, seed);
        prop_assert_eq!(
            &ranking,
            &rank(&snapshot, &query, NOW, seed),
            "ranking is deterministic"
        );

        // Every node is in exactly one list, and only eligible nodes are selected.
        let mut listed: Vec<_> = ranking
            .best
            .iter()
            .map(|c| c.index)
            .chain(ranking.excluded.iter().map(|l| l.0))
            .collect();
        listed.sort_unstable();
        prop_assert_eq!(listed, (0..machines.len()).collect::<Vec<_>>());
        let eligible = machines.iter().filter(|m| is_eligible(m, query.by)).count();
        prop_assert_eq!(ranking.best.len(), eligible.min(query.n));
        for c in &ranking.best {
            prop_assert!(
                is_eligible(&machines[c.index], query.by),
                "{:?}",
                machines[c.index]
            );
            prop_assert!(c.score.is_finite());
        }

        // Each node is within one delta of its group's leader, and no later node scores higher than
        // that leader.
        let full = rank(
            &snapshot,
            &Query {
                n: usize::MAX,
                ..query
            },
            NOW,
            seed,
        )
        .best;
        prop_assert_eq!(&full[..ranking.best.len()], &ranking.best[..]);
        for (i, c) in full.iter().enumerate() {
            let members = &full[c.better..c.better + c.tied];
            prop_assert!(
                members
                    .iter()
                    .all(|m| m.better == c.better && m.tied == c.tied)
            );
            let leader = members
                .iter()
                .max_by(|a, b| a.score.total_cmp(&b.score))
                .expect("the group is not empty");
            let is_demoted = |n: &RankedNode| query.by == RankBy::Both && n.headroom.is_busy();
            prop_assert!(!is_demoted(c) || full[i..].iter().all(is_demoted));
            let best_remaining = full[c.better..]
                .iter()
                .filter(|m| is_demoted(m) == is_demoted(c))
                .map(|m| m.score)
                .fold(f64::NEG_INFINITY, f64::max);
            prop_assert!(
                leader.score >= best_remaining,
                "rank {}: a later node outscores the group leader",
                i + 1
            );
            // Any member with the top score may be the leader.
            let near = members.iter().filter(|l| l.score == leader.score).any(|l| {
                (query.by == RankBy::Mem
                    || (c.scored_load - l.scored_load).abs() <= query.cpu_delta)
                    && (query.by == RankBy::Cpu
                        || (c.scored_memory - l.scored_memory).abs() <= query.mem_delta)
            });
            prop_assert!(
                near,
                "rank {}: more than one delta from the group leader",
                i + 1
            );
        }
    }

    #[test]
    fn tie_groups_are_independent_of_input_order_and_seed(
        machines in prop::collection::vec(any_machine(), 0..30),
        query in any_query(),
        seed: u64,
        rotation in 0usize..30,
    ) {
        let query = Query {
            n: usize::MAX,
            ..query
        };
        let snapshot = snapshot_of(&machines);
        let mut rotated = snapshot.clone();
        rotated.nodes.rotate_left(rotation.min(machines.len()));
        let ids = |snapshot: &Snapshot, seed| -> Vec<NodeId> {
            rank(snapshot, &query, NOW, seed)
                .best
                .iter()
                .map(|c| snapshot.nodes[c.index].record.id)
                .collect()
        };
        prop_assert_eq!(ids(&snapshot, seed), ids(&rotated, seed));
        prop_assert_eq!(
            groups(&machines, &query, seed),
            groups(&machines, &query, seed.wrapping_add(1))
        );
    }
}
