//! Tests for ranking by current contention.

use super::*;
use crate::{Claims, PlacementView, Requirements, decay};
use peermon_model::{ContentionCodes, Resources};

const GIB: f64 = (1u64 << 30) as f64;

type Sample<'a> = &'a [(&'a str, f64)];

const IDLE: Sample<'_> = &[("cpu.busy", 0.0)];
const SATURATED: Sample<'_> = &[("cpu.busy", 1.0), ("procs.running", 16.0)];
const THRASHING: Sample<'_> = &[("cpu.busy", 0.05), ("pressure.memory", 0.6)];

/// Returns a node with 8 CPUs and 100 GiB of memory that has published `samples`, oldest first.
fn node(load_average: f64, available_gib: f64, samples: &[Sample<'_>]) -> NodeEntry {
    let mut node = entry(0, &machine(load_average, 8.0, 0.0));
    let facts = &mut Arc::make_mut(&mut node.record).facts;
    facts.put("mem.total", None, Value::Number(100.0 * GIB));

    let base = node.vitals;
    for sample in samples {
        node.previous = ContentionCodes::from_row(node.vitals.codes());
        node.vitals = base;
        for (name, value) in sample
            .iter()
            .chain(&[("mem.available", available_gib * GIB)])
        {
            let vital = vitals::find(name).expect("a vital");
            let code = vital
                .quantiser
                .encode(*value, node.record.scale(&vital.quantiser));
            node.vitals.put(vital.slot, code);
        }
    }
    node
}

fn cluster(mut nodes: Vec<NodeEntry>) -> Snapshot {
    for (i, node) in nodes.iter_mut().enumerate() {
        Arc::make_mut(&mut node.record).id = NodeId([i as u8; 32]);
    }
    Snapshot {
        nodes,
        ..snapshot_of(&[])
    }
}

#[track_caller]
fn assert_wins(by: RankBy, winner: &NodeEntry, loser: &NodeEntry) {
    let snapshot = cluster(vec![loser.clone(), winner.clone()]);
    let best = rank(
        &snapshot,
        &Query {
            by,
            ..Query::default()
        },
        NOW,
        1,
    )
    .best;
    assert_eq!((best[0].index, best[0].tied), (1, 1), "{by:?}: {best:?}");
}

fn summary(node: &NodeEntry) -> String {
    PlacementView::new(&cluster(vec![]), NOW)
        .headroom(node)
        .to_string()
}

#[test]
fn thrashing_node_loses_despite_more_memory_and_lower_load() {
    let working = node(1.5, 8.0, &[&[("cpu.busy", 0.19)]]);
    let thrashing = node(0.5, 12.0, &[THRASHING, THRASHING]);
    for by in [RankBy::Both, RankBy::Cpu, RankBy::Mem] {
        assert_wins(by, &working, &thrashing);
    }
}

#[test]
fn new_job_counts_before_the_load_average_rises() {
    let idle = node(0.0, 12.0, &[IDLE, IDLE]);
    for by in [RankBy::Both, RankBy::Cpu] {
        for available_gib in [14.0, 99.0] {
            assert_wins(
                by,
                &idle,
                &node(0.2, available_gib, &[SATURATED, SATURATED]),
            );
        }
    }
}

#[test]
fn finished_job_stops_counting_before_the_load_average_falls() {
    let half_used = node(4.0, 12.0, &[&[("cpu.busy", 0.5)]]);
    assert_wins(RankBy::Both, &node(16.0, 12.0, &[IDLE, IDLE]), &half_used);
}

#[test]
fn every_contention_signal_lowers_the_rank() {
    for (usage, signal) in [
        (0.5, ("pressure.cpu", 0.6)),
        (0.5, ("pressure.memory", 0.2)),
        (0.5, ("pressure.io", 0.4)),
        (0.5, ("cpu.iowait", 0.4)),
        (0.5, ("cpu.steal", 0.2)),
        (1.0, ("procs.running", 20.0)),
    ] {
        let plain = node(1.0, 12.0, &[&[("cpu.busy", usage)]]);
        let contended = node(1.0, 12.0, &[&[("cpu.busy", usage), signal]]);
        assert_wins(RankBy::Both, &plain, &contended);
    }
}

#[test]
fn one_sample_spikes_and_dips_are_ignored() {
    for (load, usual, outlier) in [
        (0.0, IDLE, SATURATED),
        (0.0, IDLE, THRASHING),
        (16.0, SATURATED, IDLE),
    ] {
        let steady = summary(&node(load, 12.0, &[usual, usual]));
        assert_eq!(summary(&node(load, 12.0, &[usual, outlier])), steady);
        assert_eq!(summary(&node(load, 12.0, &[outlier, usual])), steady);
    }
}

#[test]
fn long_period_does_not_delay_confirmation() {
    let mut saturated = node(0.0, 12.0, &[IDLE, SATURATED]);
    saturated.period = Duration::from_secs(8);
    saturated.age = Some(Duration::from_secs(3));
    assert!(summary(&saturated).starts_with("busy"));
}

#[test]
fn summary_names_the_spare_capacity_and_any_contention() {
    let check = |available_gib, sample: Sample<'_>, expected: &str| {
        assert_eq!(summary(&node(0.0, available_gib, &[sample])), expected);
    };
    check(
        46.0,
        &[("cpu.busy", 0.25), ("pressure.io", 0.05)],
        "6/8 CPUs idle, 46.0 GiB available",
    );
    check(46.0, SATURATED, "busy: 0/8 CPUs idle, 46.0 GiB available");
    check(
        12.0,
        THRASHING,
        "busy: 8/8 CPUs idle, 12.0 GiB available, memory pressure 60 %",
    );
    check(0.0, IDLE, "busy: 8/8 CPUs idle, 0 B available");
    check(
        12.0,
        &[("health", 0.5)],
        "8/8 CPUs idle, 12.0 GiB available, health 50 %",
    );
}

#[test]
fn cpu_requirement_uses_current_capacity() {
    let has_four_cpus = |load, samples: &[Sample<'_>]| {
        let snapshot = cluster(vec![node(load, 12.0, samples)]);
        let requirements = Requirements {
            cpus: Some(4),
            ..Requirements::default()
        };
        let filter = requirements.compile(&snapshot).expect("valid requirements");
        PlacementView::new(&snapshot, NOW)
            .check(&filter, &snapshot.nodes[0])
            .is_ok()
    };
    assert!(has_four_cpus(16.0, &[IDLE, IDLE]));
    assert!(has_four_cpus(0.2, &[IDLE, SATURATED]));
    assert!(!has_four_cpus(0.2, &[SATURATED, SATURATED]));
    assert!(!has_four_cpus(0.2, &[THRASHING, THRASHING]));
}

#[test]
fn claimed_cpus_count_once_whether_or_not_the_job_has_started() {
    let idle_cpus = |claim_age: u64, load, usage| {
        let snapshot = cluster(vec![node(load, 12.0, &[&[("cpu.busy", usage)]])]);
        let resources = Resources {
            cpus: 4.0,
            ..Resources::default()
        };
        let age = Duration::from_secs(claim_age);
        let ttl = Duration::from_secs(60);
        let mut claims = Claims::default();
        claims.add_reservation(snapshot.me, decay::remaining(&resources, age, ttl));
        let view = PlacementView::new(&snapshot, NOW).with_claims(&claims);
        view.headroom(&snapshot.nodes[0])
            .idle_cpus()
            .map(f64::round)
    };
    assert_eq!(idle_cpus(5, 0.0, 0.0), Some(4.0), "not started");
    assert_eq!(idle_cpus(5, 0.3, 0.5), Some(4.0), "running");
    assert_eq!(idle_cpus(0, 0.3, 0.5), Some(0.0), "next to another new job");
}
