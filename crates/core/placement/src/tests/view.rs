//! Tests for the effect of staleness and claims on rankings.

use super::{GB, Machine, NOW, machine, query_all, snapshot_of};
use crate::{Claimed, Claims, NodeFilter, Order, PlacementView, Query, RankBy, Requirements};
use peermon_expr::Expression;
use peermon_model::{NodeId, Snapshot};
use proptest::prelude::*;
use std::sync::Arc;

fn claims(entries: &[(u8, Claimed)]) -> Claims {
    let mut claims = Claims::default();
    entries
        .iter()
        .for_each(|(n, c)| claims.add(NodeId([*n; 32]), *c));
    claims
}

const ZERO: Claimed = Claimed {
    cpus: 0.0,
    mem: 0.0,
    gpus: 0.0,
};

/// Returns the ranked node indices, with both tie tolerances set to 0.
fn exact_ranking(snapshot: &Snapshot, by: RankBy, claimed: &Claims) -> Vec<usize> {
    let query = Query {
        cpu_delta: 0.0,
        mem_delta: 0.0,
        ..query_all(by)
    };
    let view = PlacementView::new(snapshot, NOW).with_claims(claimed);
    view.rank(&query, &NodeFilter::default(), 1)
        .best
        .iter()
        .map(|c| c.index)
        .collect()
}

#[test]
fn stale_low_load_moves_towards_the_mean() {
    let aged = |load: f64, age: u64| Machine {
        age: Some(age),
        ..machine(load, 4.0, 50.0 * GB)
    };
    let no_claims = Claims::default();
    // The mean load per core is 0.5. A node that was idle 9 s ago is estimated at 0.07, so it ranks
    // below a node with a fresh load of 0.02.
    let snapshot = snapshot_of(&[aged(0.0, 9_000), aged(0.1, 0), aged(5.9, 0)]);
    assert_eq!(exact_ranking(&snapshot, RankBy::Cpu, &no_claims), [1, 0, 2]);

    let ranking =
        PlacementView::new(&snapshot, NOW).rank(&query_all(RankBy::Cpu), &NodeFilter::default(), 1);
    let old = ranking
        .best
        .iter()
        .find(|c| c.index == 0)
        .expect("the node is eligible");
    assert!(
        old.reported_load == 0.0 && (0.065..0.075).contains(&old.load_per_core),
        "{old:?}"
    );
    let reasons = old.reasons(&query_all(RankBy::Cpu));
    assert_eq!(
        reasons[1],
        "reported load per core 0.00 is 9.0 s old; adjusted towards the cluster mean"
    );

    // High loads are unchanged, and equally old reports keep their order.
    let busy = ranking
        .best
        .iter()
        .find(|c| c.index == 2)
        .expect("the node is eligible");
    assert_eq!(busy.load_per_core, busy.reported_load);
    assert_eq!(
        exact_ranking(
            &snapshot_of(&[aged(0.1, 9_000), aged(0.0, 9_000), aged(8.0, 9_000)]),
            RankBy::Cpu,
            &no_claims
        ),
        [1, 0, 2]
    );

    // Age has no effect in an idle cluster.
    let idle = PlacementView::new(&snapshot_of(&[aged(0.0, 9_000), aged(0.0, 0)]), NOW).rank(
        &query_all(RankBy::Cpu),
        &NodeFilter::default(),
        1,
    );
    assert!(idle.best.iter().all(|c| c.load_per_core == 0.0));
}

#[test]
fn claims_reduce_capacity() {
    let snapshot = snapshot_of(&[machine(0.0, 4.0, 100.0 * GB), machine(0.0, 4.0, 90.0 * GB)]);
    let check = |by, claimed: Claimed, expected: &[usize]| {
        assert_eq!(
            exact_ranking(&snapshot, by, &claims(&[(0, claimed)])),
            expected,
            "{by:?}"
        );
    };
    check(RankBy::Both, ZERO, &[0, 1]);
    check(RankBy::Both, Claimed { cpus: 2.0, ..ZERO }, &[1, 0]);
    check(
        RankBy::Both,
        Claimed {
            mem: 20.0 * GB,
            ..ZERO
        },
        &[1, 0],
    );
    check(
        RankBy::Both,
        Claimed {
            mem: 5.0 * GB,
            ..ZERO
        },
        &[0, 1],
    );
    check(RankBy::Cpu, Claimed { cpus: 1.0, ..ZERO }, &[1, 0]);
    // A CPU-only claim implies a quarter of the memory per CPU, here 12.5 GB.
    check(RankBy::Mem, Claimed { cpus: 0.7, ..ZERO }, &[0, 1]);
    check(RankBy::Mem, Claimed { cpus: 1.0, ..ZERO }, &[1, 0]);
    check(
        RankBy::Mem,
        Claimed {
            cpus: 1.0,
            mem: 1.0 * GB,
            ..ZERO
        },
        &[0, 1],
    );
    check(
        RankBy::Mem,
        Claimed {
            mem: f64::INFINITY,
            ..ZERO
        },
        &[1, 0],
    );
    check(
        RankBy::Both,
        Claimed {
            cpus: -5.0,
            mem: f64::NAN,
            gpus: f64::NAN,
        },
        &[0, 1],
    );

    let two_claims = claims(&[
        (
            0,
            Claimed {
                cpus: 1.5,
                mem: 50.0 * GB,
                ..ZERO
            },
        ),
        (0, Claimed { cpus: 0.5, ..ZERO }),
    ]);
    let view = PlacementView::new(&snapshot, NOW).with_claims(&two_claims);
    let ranking = view.rank(&query_all(RankBy::Both), &NodeFilter::default(), 1);
    let reasons = ranking.best[1].reasons(&query_all(RankBy::Both));
    assert_eq!(
        reasons[1],
        "reserved by claims: 2 CPUs, 46.6 GiB of memory, plus 5.8 GiB assumed for CPU-only claims"
    );

    // Requirements subtract explicitly claimed memory, but not assumed memory.
    let filter = Requirements {
        mem: Some(49.9 * GB),
        ..Requirements::default()
    }
    .compile(&snapshot)
    .expect("valid requirements");
    assert_eq!(view.check(&filter, &snapshot.nodes[0]), Ok(()));

    let order =
        Order::new(&["-load.1".parse().expect("an expression")], 0.0, &snapshot).expect("an order");
    let ranked = view.rank_by(2, &order, &NodeFilter::default(), 1).best;
    assert_eq!(ranked.iter().map(|p| p.index).collect::<Vec<_>>(), [1, 0]);
    assert_eq!(
        order.reasons(&view, &ranked[1]),
        [
            "-load.1 = -2.00 (load.1 is 2)",
            "reserved by claims: 2 CPUs, 46.6 GiB of memory",
            "1 eligible node is better"
        ]
    );
}

#[test]
fn saturated_node_ranks_below_idle_nodes() {
    // Node 0 outscores node 1, but has less than one idle CPU once 4.5 are claimed.
    let snapshot = snapshot_of(&[
        machine(3.0, 8.0, 80.0 * GB),
        machine(0.0, 8.0, 20.0 * GB),
        machine(0.0, 8.0, 80.0 * GB),
    ]);
    let claimed = |cpus: f64| {
        claims(&[(
            0,
            Claimed {
                cpus,
                mem: 1.0,
                ..ZERO
            },
        )])
    };
    assert_eq!(
        exact_ranking(&snapshot, RankBy::Both, &claimed(3.5)),
        [2, 0, 1]
    );
    assert_eq!(
        exact_ranking(&snapshot, RankBy::Both, &claimed(4.5)),
        [2, 1, 0]
    );

    let query = query_all(RankBy::Both);
    let claimed = claimed(4.5);
    let saturated = &PlacementView::new(&snapshot, NOW)
        .with_claims(&claimed)
        .rank(&query, &NodeFilter::default(), 1)
        .best[2];
    assert!(saturated.headroom.is_busy() && saturated.index == 0);

    // A lightly loaded single-CPU node is not saturated.
    let small = snapshot_of(&[machine(0.1, 1.0, 80.0 * GB), machine(0.9, 1.0, 80.0 * GB)]);
    let ranking = PlacementView::new(&small, NOW).rank(&query, &NodeFilter::default(), 1);
    assert_eq!(
        ranking
            .best
            .iter()
            .map(|c| (c.index, c.headroom.is_busy()))
            .collect::<Vec<_>>(),
        [(0, false), (1, true)]
    );

    // Saturated nodes are still ordered by load.
    assert_eq!(
        exact_ranking(
            &snapshot_of(&[machine(9.0, 8.0, 80.0 * GB), machine(8.0, 8.0, 80.0 * GB)]),
            RankBy::Both,
            &Claims::default()
        ),
        [1, 0]
    );
}

#[test]
fn claimed_gpus_are_not_counted_twice() {
    let check = |gpus: f64, offered: u8, assigned: u8, expected: u32| {
        let mut snapshot = snapshot_of(&[machine(0.0, 8.0, 100.0 * GB)]);
        let record = Arc::make_mut(&mut snapshot.nodes[0].record);
        super::offer_gpus(record, offered, assigned);
        let claims = claims(&[(0, Claimed { gpus, ..ZERO })]);
        let view = PlacementView::new(&snapshot, NOW).with_claims(&claims);

        for requested in 1..=8 {
            let by_option = Requirements {
                gpus: Some(requested),
                ..Requirements::default()
            };
            let condition = format!("gpu.free >= {requested}").parse();
            let by_expression = Requirements {
                conditions: vec![condition.expect("an expression")],
                ..Requirements::default()
            };
            for requirements in [by_option, by_expression] {
                let filter = requirements.compile(&snapshot).expect("requirements");
                let result = view.check(&filter, &snapshot.nodes[0]);
                assert_eq!(result.is_ok(), requested <= expected, "{requirements:?}");
            }
        }
    };

    check(0.0, 8, 0, 8);
    check(4.0, 8, 0, 4);
    // The node has assigned the devices, and no longer offers them.
    check(4.0, 4, 4, 4);
    check(6.0, 4, 4, 2);
    // Another job was already using half of the GPUs.
    check(4.0, 4, 0, 0);
}

#[test]
fn requirements_account_for_claims() {
    let mut snapshot = snapshot_of(&[machine(0.0, 8.0, 100.0 * GB)]);
    let record = Arc::make_mut(&mut snapshot.nodes[0].record);
    super::offer_gpus(record, 4, 0);

    let check = |claimed: Claimed, requirements: Requirements, met: bool| {
        let claims = claims(&[(0, claimed)]);
        let compiled = requirements.compile(&snapshot).expect("requirements");
        let result = PlacementView::new(&snapshot, NOW)
            .with_claims(&claims)
            .check(&compiled, &snapshot.nodes[0]);
        assert_eq!(
            result.is_ok(),
            met,
            "{requirements:?} with {claimed:?}: {result:?}"
        );
    };

    let r = Requirements::default;
    let conditions = |text: &str| vec![text.parse::<Expression>().expect("an expression")];
    check(
        Claimed { cpus: 2.0, ..ZERO },
        Requirements {
            cpus: Some(6),
            ..r()
        },
        true,
    );
    check(
        Claimed { cpus: 2.0, ..ZERO },
        Requirements {
            cpus: Some(7),
            ..r()
        },
        false,
    );
    check(
        Claimed {
            mem: 60.0 * GB,
            ..ZERO
        },
        Requirements {
            mem: Some(39.0 * GB),
            ..r()
        },
        true,
    );
    check(
        Claimed {
            mem: 60.0 * GB,
            ..ZERO
        },
        Requirements {
            mem: Some(41.0 * GB),
            ..r()
        },
        false,
    );
    check(
        Claimed { gpus: 1.0, ..ZERO },
        Requirements {
            gpus: Some(3),
            ..r()
        },
        true,
    );
    check(
        Claimed { gpus: 1.0, ..ZERO },
        Requirements {
            gpus: Some(4),
            ..r()
        },
        false,
    );
    check(
        Claimed { gpus: 1.0, ..ZERO },
        Requirements {
            gpus: Some(3),
            gpu_mem: Some(39.0 * GB),
            ..r()
        },
        true,
    );
    check(
        Claimed { gpus: 1.0, ..ZERO },
        Requirements {
            gpus: Some(1),
            gpu_mem: Some(41.0 * GB),
            ..r()
        },
        false,
    );
    check(
        Claimed { gpus: 9.0, ..ZERO },
        Requirements {
            gpus: Some(1),
            ..r()
        },
        false,
    );
    check(
        Claimed { cpus: 4.0, ..ZERO },
        Requirements {
            conditions: conditions("cpu.busy < 40%"),
            ..r()
        },
        false,
    );
    check(
        Claimed { cpus: 4.0, ..ZERO },
        Requirements {
            conditions: conditions("procs.running < 4"),
            ..r()
        },
        false,
    );

    let claims = claims(&[(0, Claimed { cpus: 2.0, ..ZERO })]);
    let filter = Requirements {
        cpus: Some(8),
        ..r()
    }
    .compile(&snapshot)
    .expect("requirements");
    let message = PlacementView::new(&snapshot, NOW)
        .with_claims(&claims)
        .check(&filter, &snapshot.nodes[0])
        .expect_err("two CPUs are claimed")
        .to_string();
    assert!(
        message.ends_with("spare capacity is 6.0 of 8); reserved for other jobs: 2 CPUs"),
        "{message}"
    );
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(300)
    })]

    /// A claim never moves the claimed node up, or any other node down.
    #[test]
    fn claim_never_improves_rank(
        machines in prop::collection::vec(
            (0.0..32.0f64, 1.0..64.0f64, 1.0..200.0f64, 0u64..10_000),
            2..20,
        ),
        target in 0usize..20,
        cpus in 0.0..16.0f64,
        mem in 0.0..100.0f64,
        by in prop_oneof![Just(RankBy::Cpu), Just(RankBy::Mem), Just(RankBy::Both)],
    ) {
        let machines: Vec<_> = machines
            .into_iter()
            .map(|(load, cores, memory, age)| Machine {
                age: Some(age),
                ..machine(load, cores.round(), memory * GB)
            })
            .collect();
        let target = target % machines.len();
        let snapshot = snapshot_of(&machines);
        // Count strictly better nodes, because the order within a tie group is random.
        let query = Query {
            cpu_delta: 0.0,
            mem_delta: 0.0,
            ..query_all(by)
        };
        let nodes_ahead = |claimed: &Claims, index: usize| {
            let best = PlacementView::new(&snapshot, NOW)
                .with_claims(claimed)
                .rank(&query, &NodeFilter::default(), 1)
                .best;
            best.iter().find(|c| c.index == index).map(|c| c.better)
        };
        let claimed = claims(&[(
            target as u8,
            Claimed {
                cpus,
                mem: mem * GB,
                gpus: 0.0,
            },
        )]);
        prop_assert!(nodes_ahead(&claimed, target) >= nodes_ahead(&Claims::default(), target));
        for other in (0..machines.len()).filter(|i| *i != target) {
            prop_assert!(nodes_ahead(&claimed, other) <= nodes_ahead(&Claims::default(), other));
        }
    }
}

#[test]
fn staleness_does_not_affect_requirements() {
    let busy = machine(128.0, 128.0, 50.0 * GB);
    let snapshot = snapshot_of(&[machine(0.0, 128.0, 50.0 * GB), busy.clone(), busy]);
    let filter = Requirements {
        cpus: Some(128),
        ..Requirements::default()
    }
    .compile(&snapshot)
    .expect("valid requirements");
    assert_eq!(
        PlacementView::new(&snapshot, NOW).check(&filter, &snapshot.nodes[0]),
        Ok(())
    );
}
