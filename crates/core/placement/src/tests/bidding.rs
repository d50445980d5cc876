//! Tests for concurrent placement with bids.

use super::*;
use crate::bidding::{BID_TTL, BID_WAIT, predict_claims};
use crate::{Claims, NodeFilter, PlacementView};
use peermon_model::{ClaimEntry, Resources};

const JOB: Resources = Resources {
    cpus: 4.0,
    mem: 4.0 * GB,
    gpus: 0.0,
};

/// Returns a claim by node `claimant` on node `target`.
fn claim(claimant: u8, number: u16, target: u8, age: Duration, ttl: Duration) -> ClaimEntry {
    ClaimEntry {
        by: Some(NodeId([claimant; 32])),
        claimant: claimant.into(),
        number,
        node: NodeId([target; 32]),
        resources: JOB,
        age,
        ttl,
    }
}

/// Returns the `n` nodes that `bidder` selects, given the claim numbers of its own bid.
fn select(snapshot: &Snapshot, bidder: u8, own_bid: &[u16], n: usize) -> Vec<NodeId> {
    let snapshot = Snapshot {
        me: NodeId([bidder; 32]),
        ..snapshot.clone()
    };
    let choose = |claims: &Claims, n: usize, seed: u64| -> Vec<NodeId> {
        let view = PlacementView::new(&snapshot, NOW).with_claims(claims);
        let best = view
            .rank(
                &Query {
                    n,
                    parallel_job: n > 1,
                    ..Query::default()
                },
                &NodeFilter::default(),
                seed,
            )
            .best;
        best.iter()
            .map(|c| snapshot.nodes[c.index].record.id)
            .collect()
    };
    let prediction = predict_claims(&snapshot, NOW, own_bid, 77 + u64::from(bidder), choose);
    choose(&prediction.claims, n, prediction.seed)
}

/// Makes every node bid for the same `n` nodes, and returns how many jobs each node receives.
fn jobs_per_node(machines: &[Machine], n: usize, age: impl Fn(u8) -> Duration) -> Vec<usize> {
    let mut snapshot = snapshot_of(machines);
    let ids = 0..machines.len() as u8;
    for claimant in ids.clone() {
        snapshot.claims.extend((0..n as u8).map(|target| {
            claim(
                claimant,
                5 + u16::from(target),
                target,
                age(claimant),
                BID_TTL,
            )
        }));
    }

    let own_bid: Vec<u16> = (5..5 + n as u16).collect();
    let selected: Vec<NodeId> = ids
        .clone()
        .flat_map(|bidder| select(&snapshot, bidder, &own_bid, n))
        .collect();
    ids.map(|i| selected.iter().filter(|t| **t == NodeId([i; 32])).count())
        .collect()
}

#[test]
fn concurrent_bidders_spread_evenly() {
    let identical = vec![machine(0.0, 16.0, 64.0 * GB); 12];
    let simultaneous = |_| BID_WAIT;
    let staggered =
        |claimant: u8| BID_WAIT.saturating_sub(Duration::from_millis(u64::from(claimant) * 3));
    assert_eq!(jobs_per_node(&identical, 1, simultaneous), [1; 12]);
    assert_eq!(jobs_per_node(&identical, 1, staggered), [1; 12]);
    assert_eq!(jobs_per_node(&identical, 4, simultaneous), [4; 12]);

    // A larger node receives more jobs.
    let mut mixed = vec![machine(0.0, 8.0, 64.0 * GB); 12];
    mixed[0] = machine(0.0, 64.0, 64.0 * GB);
    let jobs = jobs_per_node(&mixed, 1, simultaneous);
    assert!(
        jobs[0] >= 2 && jobs.iter().all(|n| *n <= jobs[0]),
        "{jobs:?}"
    );
}

#[test]
fn oldest_bid_wins() {
    // All bidders want node 0, which is by far the best.
    let mut machines = vec![machine(2.0, 4.0, 32.0 * GB); 6];
    machines[0] = machine(0.0, 4.0, 64.0 * GB);
    let mut snapshot = snapshot_of(&machines);
    for claimant in 1..6 {
        snapshot.claims.push(claim(
            claimant,
            9,
            0,
            BID_WAIT + Duration::from_millis(u64::from(claimant)),
            BID_TTL,
        ));
    }

    let won: Vec<bool> = (1..6)
        .map(|bidder| select(&snapshot, bidder, &[9], 1) == [NodeId([0; 32])])
        .collect();
    assert_eq!(won, [false, false, false, false, true]);

    // A caller without a bid has the lowest priority.
    assert_ne!(select(&snapshot, 0, &[], 1), [NodeId([0; 32])]);

    // Expired bids and bids on unrelated nodes do not compete.
    snapshot.claims.iter_mut().for_each(|c| c.age = BID_TTL);
    assert_eq!(select(&snapshot, 0, &[], 1), [NodeId([0; 32])]);
    snapshot
        .claims
        .iter_mut()
        .for_each(|c| (c.age, c.node) = (BID_WAIT, NodeId([99; 32])));
    assert_eq!(select(&snapshot, 0, &[], 1), [NodeId([0; 32])]);

    // A regular claim applies immediately.
    snapshot.claims = vec![claim(3, 1, 0, Duration::ZERO, Duration::from_secs(60))];
    assert_ne!(select(&snapshot, 0, &[], 1), [NodeId([0; 32])]);
}

#[test]
fn simultaneous_bids_from_one_daemon_are_distinguished() {
    let free = vec![machine(0.0, 16.0, 64.0 * GB); 6];
    // One daemon makes two bids at the same time, each for two nodes.
    let mut snapshot = snapshot_of(&free);
    for (number, target) in [(7, 0), (8, 1), (9, 0), (10, 1)] {
        snapshot
            .claims
            .push(claim(3, number, target, BID_WAIT, BID_TTL));
    }

    let first = select(&snapshot, 3, &[7, 8], 2);
    let second = select(&snapshot, 3, &[9, 10], 2);
    assert!(
        first.iter().all(|n| !second.contains(n)),
        "{first:?} {second:?}"
    );
    let third = select(&snapshot, 5, &[], 2);
    assert!(
        third
            .iter()
            .all(|n| !first.contains(n) && !second.contains(n)),
        "{third:?}"
    );
}
