//! Tests for requirements and ranking by expression.

use super::{GB, Machine, NOW, machine, query_all, snapshot_of};
use crate::{Label, NodeFilter, Order, PlacementView, Query, RankBy, Requirements};
use peermon_expr::Expression;
use peermon_model::{Snapshot, Value};
use proptest::prelude::*;
use std::sync::Arc;

/// `n0` is small and idle, `n1` is large and busy, `n2` has GPUs and labels, and `n3` reports
/// neither load nor memory.
fn four_nodes() -> Snapshot {
    let unknown = Machine {
        load: None,
        memory: None,
        ..machine(0.0, 4.0, 0.0)
    };
    let mut snapshot = snapshot_of(&[
        machine(0.0, 4.0, 20.0 * GB),
        machine(32.0, 64.0, 150.0 * GB),
        machine(4.0, 16.0, 80.0 * GB),
        unknown,
    ]);
    let record = Arc::make_mut(&mut snapshot.nodes[2].record);
    record.zone = "rack-7".parse().expect("a zone");
    record.facts.put("gpu.count", None, Value::Number(4.0));
    record
        .facts
        .put("gpu.mem.total", None, Value::Number(160.0 * GB));
    record
        .facts
        .put("label.{}", Some("gpu-type"), Value::text("a\"100\\"));
    record
        .facts
        .put("label.{}", Some("big"), Value::text("yes"));
    super::offer_gpus(record, 2, 0);
    snapshot
}

fn matching(snapshot: &Snapshot, filter: &NodeFilter) -> Vec<usize> {
    (0..snapshot.nodes.len())
        .filter(|i| {
            PlacementView::new(snapshot, NOW)
                .check(filter, &snapshot.nodes[*i])
                .is_ok()
        })
        .collect()
}

#[test]
fn requirements_filter_nodes() {
    let snapshot = four_nodes();
    let check = |r: Requirements, expected: &[usize]| {
        let filter = r.compile(&snapshot).unwrap_or_else(|e| panic!("{e}"));
        assert_eq!(matching(&snapshot, &filter), expected, "{r:?}");
    };
    let r = Requirements::default;
    let labels = |l: &[&str]| {
        l.iter()
            .map(|l| l.parse().expect("a label"))
            .collect::<Vec<Label>>()
    };
    let condition = |c: &str| vec![c.parse::<Expression>().expect("an expression")];

    check(r(), &[0, 1, 2, 3]);
    check(
        Requirements {
            cpus: Some(4),
            ..r()
        },
        &[0, 1, 2],
    );
    check(
        Requirements {
            cpus: Some(12),
            ..r()
        },
        &[1, 2],
    );
    check(
        Requirements {
            cpus: Some(13),
            ..r()
        },
        &[1],
    );
    check(
        Requirements {
            mem: Some(20.0 * GB),
            ..r()
        },
        &[0, 1, 2],
    );
    check(
        Requirements {
            mem: Some(100.0 * GB),
            ..r()
        },
        &[1],
    );
    check(
        Requirements {
            mem: Some(f64::INFINITY),
            ..r()
        },
        &[],
    );
    let zero = Requirements {
        cpus: Some(0),
        mem: Some(0.0),
        gpus: Some(0),
        gpu_mem: Some(0.0),
        ..r()
    };
    check(zero, &[0, 1, 2, 3]);
    // Node 2 has two free GPUs of 40 GB.
    check(
        Requirements {
            gpus: Some(2),
            ..r()
        },
        &[2],
    );
    check(
        Requirements {
            gpus: Some(3),
            ..r()
        },
        &[],
    );
    check(
        Requirements {
            gpus: Some(2),
            gpu_mem: Some(39.0 * GB),
            ..r()
        },
        &[2],
    );
    check(
        Requirements {
            gpus: Some(1),
            gpu_mem: Some(41.0 * GB),
            ..r()
        },
        &[],
    );
    check(
        Requirements {
            labels: labels(&["big"]),
            ..r()
        },
        &[2],
    );
    check(
        Requirements {
            labels: labels(&["big=yes", "gpu-type=a\"100\\"]),
            ..r()
        },
        &[2],
    );
    check(
        Requirements {
            labels: labels(&["big=no"]),
            ..r()
        },
        &[],
    );
    check(
        Requirements {
            zone: Some("rack-7".parse().expect("a zone")),
            ..r()
        },
        &[2],
    );
    check(
        Requirements {
            zone: Some("default".parse().expect("a zone")),
            ..r()
        },
        &[0, 1, 3],
    );
    check(
        Requirements {
            conditions: condition("name ~ 'n?' && load.1 < 5"),
            ..r()
        },
        &[0, 2],
    );
    check(
        Requirements {
            cpus: Some(8),
            conditions: condition("mem.available < 100GB"),
            ..r()
        },
        &[2],
    );

    let invalid = Requirements {
        conditions: condition("mem.free > 1GB"),
        ..r()
    };
    assert!(
        invalid
            .compile(&snapshot)
            .is_err_and(|e| e.message() == "unknown metric mem.free")
    );
    // This parses as `label.gpu` minus `type`.
    let invalid = Requirements {
        conditions: condition("label.gpu-type == 'a100'"),
        ..r()
    };
    assert!(
        invalid
            .compile(&snapshot)
            .is_err_and(|e| e.hint().is_some_and(|h| h.contains("quote name segments")))
    );
}

#[test]
fn parses_labels() {
    assert!(
        "=x".parse::<Label>()
            .is_err_and(|e| e.to_string().contains("KEY=VALUE"))
    );
    assert!("a\nb".parse::<Label>().is_err());
}

#[test]
fn exclusion_names_the_unmet_requirement() {
    let snapshot = four_nodes();
    let condition = "cpu.threads - load.1 > 8"
        .parse::<Expression>()
        .expect("an expression");
    let requirements = Requirements {
        mem: Some(30.0 * GB),
        conditions: vec![condition],
        ..Requirements::default()
    };
    let filter = requirements.compile(&snapshot).expect("requirements");

    let ranking = PlacementView::new(&snapshot, NOW).rank(&query_all(RankBy::Cpu), &filter, 1);
    assert_eq!(
        ranking.best.iter().map(|c| c.index).collect::<Vec<_>>(),
        [2, 1]
    );
    let reasons: Vec<_> = ranking
        .excluded
        .iter()
        .map(|(i, r)| format!("{i} {r}"))
        .collect();
    assert_eq!(
        reasons,
        [
            "0 does not meet requirement: 27.9 GiB of memory available (mem.available is 18.6 \
             GiB)",
            "3 no valid value for load.1",
        ]
    );

    let ranking = PlacementView::new(&snapshot, NOW).rank(
        &Query {
            n: 9,
            by: RankBy::Mem,
            ..Query::default()
        },
        &filter,
        1,
    );
    assert!(
        ranking.excluded[1]
            .1
            .to_string()
            .contains("no valid value for mem.available")
    );

    let gpus = Requirements {
        gpus: Some(1),
        ..Requirements::default()
    }
    .compile(&snapshot)
    .expect("requirements");
    let message = PlacementView::new(&snapshot, NOW)
        .check(&gpus, &snapshot.nodes[0])
        .expect_err("node 0 has no GPU")
        .to_string();
    assert_eq!(
        message,
        "does not meet requirement: 1 free GPU (it reports no GPUs)"
    );
}

fn ordered(snapshot: &Snapshot, order: &Order, seed: u64) -> Vec<usize> {
    PlacementView::new(snapshot, NOW)
        .rank_by(usize::MAX, order, &NodeFilter::default(), seed)
        .best
        .iter()
        .map(|p| p.index)
        .collect()
}

#[test]
fn order_sorts_descending_with_unknown_values_last() {
    let snapshot = four_nodes();
    let check = |keys: &[&str], expected: &[usize]| {
        let keys: Vec<Expression> = keys
            .iter()
            .map(|k| k.parse().expect("an expression"))
            .collect();
        let order =
            Order::new(&keys, Order::DEFAULT_DELTA, &snapshot).unwrap_or_else(|e| panic!("{e}"));
        assert_eq!(ordered(&snapshot, &order, 1), expected, "{keys:?}");
    };

    check(&["mem.available"], &[1, 2, 0]);
    check(&["-mem.available"], &[0, 2, 1]);
    check(&["mem.available / (1 + load.1 / cpu.threads)"], &[1, 2, 0]);
    check(&["cpu.threads", "load.1"], &[1, 2, 0, 3]);
    // Three nodes tie on the first key, so the second key orders them.
    check(&["if(zone == 'default', 1, 0)", "-load.1"], &[0, 1, 3, 2]);
    check(&["gpu.count"], &[2]);

    let gpu = Order::new(
        &["gpu.count".parse().expect("an expression")],
        0.0,
        &snapshot,
    )
    .expect("an order");
    let result = PlacementView::new(&snapshot, NOW).rank_by(1, &gpu, &NodeFilter::default(), 1);
    assert!(
        result
            .excluded
            .iter()
            .all(|(_, r)| r.to_string() == "no value for any sort expression")
    );

    let text = ["name".parse().expect("an expression")];
    assert!(
        Order::new(&text, 0.0, &snapshot)
            .is_err_and(|e| e.message() == "expected a number, found a string")
    );
}

#[test]
fn order_breaks_ties_randomly() {
    // Three nearly idle nodes and one busy node.
    let snapshot = snapshot_of(&[
        machine(0.0, 4.0, GB),
        machine(0.1, 4.0, GB),
        machine(0.05, 4.0, GB),
        machine(4.0, 4.0, GB),
    ]);
    let order = Order::new(
        &["-load.1 / cpu.threads".parse().expect("an expression")],
        Order::DEFAULT_DELTA,
        &snapshot,
    )
    .expect("an order");
    let mut wins = [0; 4];
    for seed in 0..300 {
        let list = ordered(&snapshot, &order, seed);
        assert_eq!(list[3], 3, "the busy node is last");
        wins[list[0]] += 1;
    }
    // Each count has mean 100 and standard deviation 8.
    assert!(wins[..3].iter().all(|n| (70..130).contains(n)), "{wins:?}");

    let result = PlacementView::new(&snapshot, NOW).rank_by(2, &order, &NodeFilter::default(), 5);
    assert!(result.best.iter().all(|p| (p.tied, p.better) == (3, 0)));
    assert!(
        result
            .excluded
            .iter()
            .any(|(_, r)| r.to_string() == "eligible, but ranked 4 of 4 with 2 requested")
    );
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(500)
    })]

    #[test]
    fn order_is_independent_of_snapshot_order(
        loads in prop::collection::vec(0.0..64.0f64, 1..20),
        seed: u64,
        rotation in 0usize..20,
    ) {
        let machines: Vec<_> = loads.iter().map(|l| machine(*l, 8.0, 10.0 * GB)).collect();
        let snapshot = snapshot_of(&machines);
        let mut rotated = snapshot.clone();
        rotated.nodes.rotate_left(rotation.min(machines.len()));
        let order = Order::new(
            &["-load.1".parse().expect("an expression")],
            0.05,
            &snapshot,
        )
        .expect("an order");
        let ids = |snapshot: &Snapshot| {
            ordered(snapshot, &order, seed)
                .iter()
                .map(|i| snapshot.nodes[*i].record.id)
                .collect::<Vec<_>>()
        };
        prop_assert_eq!(ids(&snapshot), ids(&rotated));
        prop_assert_eq!(ids(&snapshot).len(), loads.len());
    }
}
