use super::{GB, NOW, entry, machine, query_all};
use crate::{NodeFilter, Order, PlacementView, RankBy, drawback, rank};
use peermon_model::{Extension, MemberState, NodeEntry, Notice, Snapshot};
use std::sync::Arc;

/// Builds a node from words. Any unknown word is a failing probe. Lower numbers have more memory.
fn node(number: u8, words: &str) -> NodeEntry {
    let mut spec = machine(0.0, 8.0, f64::from(100 - 10 * number) * GB);
    let mut extensions = Vec::new();
    let mut notices = Vec::new();
    for word in words.split_whitespace() {
        match word {
            "busy" => spec.load = Some(16.0),
            "off" => spec.state = MemberState::Left,
            "console" => extensions.push((Extension::CONSOLE, Vec::new())),
            "critical" => extensions.push((Extension::CRITICAL, "disk-full".into())),
            probe => {
                spec.health = Some(0.0);
                notices.push(Notice::new(format!("health.{probe}"), "no response"));
            }
        }
    }

    let mut node = entry(number, &spec);
    let record = Arc::make_mut(&mut node.record);
    record.extensions.extend(extensions);
    record.notices = notices;
    node
}

fn snapshot(nodes: &[&str]) -> Snapshot {
    Snapshot {
        nodes: (0..).zip(nodes).map(|(i, words)| node(i, words)).collect(),
        ..super::snapshot_of(&[])
    }
}

fn check(by: RankBy, nodes: &[&str], expected: &[usize]) {
    let best = rank(&snapshot(nodes), &query_all(by), NOW, 1).best;
    let order = Vec::from_iter(best.iter().map(|node| node.index));
    assert_eq!(order, expected, "{nodes:?}");
}

#[test]
fn free_nodes_come_first_in_every_ranking() {
    let nodes = ["critical console", "critical", "console", ""];
    for by in [RankBy::Both, RankBy::Cpu, RankBy::Mem] {
        check(by, &nodes, &[3, 2, 1, 0]);
    }
    check(RankBy::Both, &["busy", "critical", "console"], &[2, 1, 0]);

    let snapshot = snapshot(&nodes);
    let random = Order::new(&[], 0.0, &snapshot).expect("no keys");
    let ordered = PlacementView::new(&snapshot, NOW).rank_by(4, &random, &NodeFilter::default(), 1);
    let ranks = Vec::from_iter(ordered.best.iter().map(|node| (node.index, node.rank)));
    assert_eq!(ranks, [(3, 1), (2, 2), (1, 3), (0, 4)]);
}

#[test]
fn fault_excludes_a_node_unless_most_running_nodes_share_it() {
    let check = |nodes: &[&str], expected: &[usize]| check(RankBy::Mem, nodes, expected);
    check(&["dns", "dns"], &[0, 1]);
    check(&["dns", "dns", "off", "off", "off"], &[0, 1]);
    check(&["dns console", "dns", ""], &[2, 1, 0]);
    check(&["dns ssh", "dns", "dns"], &[1, 2]);

    check(&["dns", "dns", "", ""], &[2, 3]);
    check(&["dns dns", ""], &[1]);
    check(&["dns", "ssh", "fork"], &[]);
    check(&["dns"], &[]);
}

#[test]
fn drawback_is_named() {
    for (words, expected) in [
        ("busy", None),
        ("console", Some("console in use")),
        ("console critical", Some("critical alert disk-full")),
        ("dns", Some("dns probe fails on most nodes")),
    ] {
        assert_eq!(drawback(&node(0, words)).as_deref(), expected);
    }
}
