//! Claims in small clusters, and the limits on received claims.

use super::*;
use crate::engine::Engine;
use crate::testing::{TestCluster, add_peer, address, context, engine, secs};
use crate::wire::Reader;
use peermon_trust::NodeKey;
use proptest::prelude::*;

fn cpus(cpus: f64) -> Resources {
    Resources {
        cpus,
        ..Resources::default()
    }
}

impl TestCluster {
    fn id(&self, i: usize) -> NodeId {
        NodeKey::from_seed(&[i as u8 + 1; 32]).id()
    }

    fn claim(&mut self, claimant: usize, target: usize, seconds: u64) -> Result<u16, ClaimError> {
        let now = self.now;
        let id = self.id(target);
        let resources = Resources {
            cpus: 1.3,
            mem: 3e9,
            gpus: 1.0,
        };
        self.engine_mut(claimant)
            .claim(now, &[id], &resources, Duration::from_secs(seconds))
            .map(|n| n[0])
    }

    /// Returns the claims in each running node's snapshot.
    fn visible_claims(&self) -> impl Iterator<Item = Vec<ClaimEntry>> + '_ {
        self.running().map(|e| e.snapshot(self.now).claims)
    }

    fn all_see(&self, n: usize) -> bool {
        self.visible_claims().all(|claims| claims.len() == n)
    }
}

#[test]
fn claim_propagates_renews_cancels_and_expires() {
    let mut cluster = TestCluster::new(&["default"; 8]);
    let number = cluster.claim(2, 5, 3).expect("claim succeeds");
    let elapsed = cluster.run_until(secs(1), "seen everywhere", |state| state.all_see(1));
    assert!(elapsed < Duration::from_millis(100), "{elapsed:?}");
    let claimant = Some(cluster.id(2));
    let node = cluster.id(5);
    for claims in cluster.visible_claims() {
        let claim = &claims[0];
        assert_eq!(
            (claim.by, claim.node, claim.number, claim.ttl),
            (claimant, node, number, secs(3))
        );
        // CPUs are rounded up to eighths and memory to MiB.
        assert_eq!(
            claim.resources,
            Resources {
                cpus: 1.375,
                mem: 2862.0 * MIB,
                gpus: 1.0
            }
        );
        assert!(claim.age < Duration::from_millis(150));
    }

    // Two renewals within one tick must still be ordered.
    let now = cluster.now;
    let reduced = cpus(1.0);
    cluster
        .engine_mut(2)
        .renew_claim(now, number, Some(&reduced), secs(5))
        .expect("renewed");
    cluster
        .engine_mut(2)
        .renew_claim(now, number, None, secs(4))
        .expect("renewed");
    cluster.run_until(secs(1), "renewed everywhere", |state| {
        state
            .visible_claims()
            .all(|c| c[0].resources == reduced && c[0].ttl == secs(4))
    });

    let now = cluster.now;
    assert_eq!(
        cluster.engine_mut(3).cancel_claim(now, number),
        Err(ClaimError::NoSuchClaim),
        "claim belongs to another node"
    );
    cluster
        .engine_mut(2)
        .cancel_claim(now, number)
        .expect("cancelled");
    cluster.run_until(secs(1), "cancelled everywhere", |state| state.all_see(0));
    assert_eq!(
        cluster.engine_mut(2).cancel_claim(now, number),
        Err(ClaimError::NoSuchClaim)
    );
    assert_eq!(
        cluster
            .engine_mut(2)
            .renew_claim(now, number, None, secs(4)),
        Err(ClaimError::NoSuchClaim)
    );

    // The tombstone lasts until the claim would have expired.
    assert!(cluster.running().all(|e| e.claims().table.len() == 1));
    cluster.run_until(secs(6), "tombstone expires", |state| {
        state.running().all(|e| e.claims().table.is_empty())
    });

    // A claim that is not cancelled expires after its TTL.
    cluster.claim(2, 5, 2).expect("claim succeeds");
    cluster.run_until(secs(1), "seen everywhere", |state| state.all_see(1));
    let elapsed = cluster.run_until(secs(3), "claim expires", |state| state.all_see(0));
    assert!(
        elapsed > Duration::from_millis(1_800) && elapsed < Duration::from_millis(2_050),
        "{elapsed:?}"
    );
}

#[test]
fn replace_reuses_matching_claims_and_cancels_the_rest() {
    let mut cluster = TestCluster::new(&["default"; 8]);
    let now = cluster.now;
    let ids = [3, 4, 5, 6].map(|i| cluster.id(i));
    let small = cpus(1.0);
    let large = cpus(2.0);
    let bid = cluster
        .engine_mut(2)
        .claim(now, &ids[..3], &small, Duration::from_millis(500))
        .expect("claim succeeds");
    cluster.run_until(secs(1), "initial claims propagate", |state| {
        state.all_see(3)
    });

    let now = cluster.now;
    let replaced = cluster
        .engine_mut(2)
        .replace_claims(now, &bid, &[ids[3], ids[1]], &large, secs(60))
        .expect("replacement succeeds");
    assert_eq!(
        replaced[1], bid[1],
        "claim on the same node keeps its number"
    );
    assert!(!bid.contains(&replaced[0]));
    cluster.run_until(secs(1), "replacements propagate", |state| state.all_see(2));
    for claims in cluster.visible_claims() {
        let found = |number: u16| {
            claims
                .iter()
                .find(|c| c.number == number)
                .map(|c| (c.node, c.resources, c.ttl))
        };
        assert_eq!(found(replaced[0]), Some((ids[3], large, secs(60))));
        assert_eq!(found(replaced[1]), Some((ids[1], large, secs(60))));
    }

    // A failed replacement has no effect, and claims that have already ended are ignored.
    let now = cluster.now;
    assert_eq!(
        cluster
            .engine_mut(2)
            .replace_claims(now, &replaced, &[NodeId([7; 32])], &small, secs(9)),
        Err(ClaimError::NoSuchNode)
    );
    assert!(cluster.all_see(2));
    cluster
        .engine_mut(2)
        .replace_claims(now, &[bid[0], bid[2]], &[ids[0]], &small, secs(9))
        .expect("replacement succeeds");
    cluster.run_until(secs(1), "third claim propagates", |state| state.all_see(3));
}

#[test]
fn claim_is_sent_about_once_per_link() {
    let mut cluster = TestCluster::new(&["default"; 12]);
    let sent = |state: &TestCluster| {
        state
            .running()
            .map(|e| e.counters().claims_sent)
            .sum::<u64>()
    };
    let before = sent(&cluster);
    cluster.claim(0, 1, 60).expect("claim succeeds");
    cluster.run(secs(3));
    assert!(cluster.all_see(1));

    let links: usize = cluster.running().map(Engine::links_open).sum::<usize>() / 2;
    let transmissions = sent(&cluster) - before;
    // Both ends of a link occasionally send at the same time.
    assert!(
        transmissions >= 11 && transmissions as usize <= links * 3 / 2,
        "sent {transmissions} times over {links} links"
    );
}

#[test]
fn claims_survive_loss_and_reach_new_members() {
    let mut cluster = TestCluster::new(&["default"; 6]);
    cluster.loss_ratio = 0.2;
    let numbers: Vec<u16> = (0..20)
        .map(|i| {
            cluster
                .claim(i % 6, (i + 1) % 6, 60)
                .expect("claim succeeds")
        })
        .collect();
    cluster.run_until(secs(3), "seen everywhere", |state| state.all_see(20));

    let now = cluster.now;
    cluster
        .engine_mut(1)
        .cancel_claim(now, numbers[1])
        .expect("cancelled");
    cluster.run_until(secs(3), "cancelled everywhere", |state| state.all_see(19));

    let newcomer = engine(cluster.now, 6, "default", vec![address(0)]);
    cluster.engines.push(Some(newcomer));
    cluster.run_until(secs(10), "the newcomer sees them", |state| {
        state.all_see(19)
    });
    let stored = cluster.engine(6).claims().table.len();
    assert_eq!(stored, 20, "new member should receive the tombstone");
}

#[test]
fn claims_end_with_claimant_or_target_session() {
    let mut cluster = TestCluster::new(&["default"; 6]);
    cluster.claim(4, 1, 60).expect("claim succeeds");
    cluster.claim(3, 4, 60).expect("claim succeeds");
    cluster.claim(5, 1, 60).expect("claim succeeds");
    cluster.run_until(secs(1), "seen everywhere", |state| state.all_see(3));

    cluster.engines[4] = None;
    let crashed = cluster.id(4);
    let down = peermon_model::MemberState::Down;
    cluster.run_until(secs(5), "down", |state| {
        state.running().all(|e| {
            e.snapshot(state.now)
                .node(&crashed)
                .is_some_and(|n| n.state == down)
        })
    });
    assert!(
        cluster
            .visible_claims()
            .all(|c| c.len() == 2 && c.iter().all(|c| c.by != Some(crashed)))
    );

    // A claimant leaves.
    let now = cluster.now;
    cluster.engine_mut(5).leave(now);
    cluster.run_until(secs(2), "gone", |state| {
        state.engines[..4]
            .iter()
            .flatten()
            .all(|e| e.snapshot(state.now).claims.len() == 1)
    });

    // A target restarts.
    let restarted = engine(cluster.now, 4, "default", vec![address(0)]);
    cluster.engines[4] = Some(restarted);
    cluster.run_until(secs(10), "forgotten", |state| {
        state.engines[..4]
            .iter()
            .flatten()
            .all(|e| e.snapshot(state.now).claims.is_empty())
    });
}

#[test]
fn local_claims_are_limited() {
    let mut cluster = TestCluster::new(&["default"; 2]);
    let now = cluster.now;
    let id = cluster.id(1);
    let one_cpu = cpus(1.0);
    let unknown = NodeId([3; 32]);
    assert_eq!(
        cluster
            .engine_mut(0)
            .claim(now, &[id, unknown], &one_cpu, secs(60)),
        Err(ClaimError::NoSuchNode)
    );
    assert_eq!(
        cluster.snapshot(0).claims.len(),
        0,
        "failed request must make no claim"
    );

    let burst = consts::CLAIM_BURST as usize;
    let numbers = cluster
        .engine_mut(0)
        .claim(now, &vec![id; burst], &one_cpu, secs(600))
        .expect("claim succeeds");
    assert_eq!(
        cluster.engine_mut(0).claim(now, &[id], &one_cpu, secs(600)),
        Err(ClaimError::RateLimited)
    );

    // Cancellation bypasses the rate limit.
    cluster
        .engine_mut(0)
        .cancel_claim(now, numbers[0])
        .expect("cancellation succeeds");
    cluster.run(secs(16));
    assert!(cluster.all_see(burst - 1));

    let now = cluster.now;
    cluster
        .engine_mut(0)
        .claim(now, &vec![id; burst - 1], &one_cpu, secs(600))
        .expect("claim succeeds");
    cluster.run(secs(1));
    let now = cluster.now;
    assert_eq!(
        cluster
            .engine_mut(0)
            .claim(now, &[id; 2], &one_cpu, secs(600)),
        Err(ClaimError::TooMany)
    );

    // Out-of-range resources and TTLs are clamped.
    let invalid = Resources {
        cpus: 1e99,
        mem: f64::NAN,
        gpus: -3.0,
    };
    cluster
        .engine_mut(1)
        .claim(now, &[id], &invalid, secs(1_000_000))
        .expect("claim succeeds");
    let mut claims = cluster.snapshot(1).claims.into_iter();
    let shown = claims.find(|c| c.by == Some(id));
    let shown = shown.expect("claim is in the snapshot");
    assert_eq!(
        (shown.resources, shown.ttl),
        (cpus(65535.0 / 8.0), secs(600))
    );
}

/// Returns an empty claim table, and a context with one link.
fn with_link() -> (Claims, Context, LinkId) {
    let mut cx = context();
    let (_, link_id) = add_peer(&mut cx, 1);
    (Claims::new(Instant::ZERO), cx, link_id)
}

#[test]
fn received_claims_are_limited() {
    let (mut table, mut cx, link_id) = with_link();
    let now = Instant::ZERO + secs(2_000);
    let version = cx.now_version(now);
    let local_tag = cx.keys.tag();
    let claim = |claimant: u32, number: u32, version: Version, ttl: u32| Claim {
        claimant,
        number: number as u16,
        node: 7,
        version,
        ttl,
        cpus: 8,
        ..Claim::default()
    };
    let mut receive = |claimant, number, version, ttl| {
        table.handle_claim(&mut cx, now, link_id, claim(claimant, number, version, ttl));
        (table.table.len(), cx.counters.dropped_claims)
    };

    assert_eq!(
        receive(1, 0, Version(version.0 + 65), 640),
        (0, 1),
        "from the future"
    );
    assert_eq!(
        receive(1, 0, version.earlier(640), 640),
        (0, 1),
        "already expired"
    );
    assert_eq!(
        receive(local_tag, 1, version, 640),
        (0, 2),
        "forged local claim"
    );

    let last = (0..600).map(|n| receive(1, n, version, 640)).last();
    assert_eq!(
        last,
        Some((CLAIMS_PER_NODE_MAX, 2 + 600 - CLAIMS_PER_NODE_MAX as u64))
    );
    let last = (0..5_000).map(|n| receive(100 + n, 1, version, 640)).last();
    assert_eq!(last.map(|l| l.0), Some(CLAIMS_MAX));

    // Repeated updates of one claim.
    let before = receive(100, 1, version, 640).1;
    let old = |n| version.earlier(60_000).later(n);
    let after = (1..2_000).map(|n| receive(100, 1, old(n), 70_000)).last();
    assert_eq!(
        after.map(|l| l.1),
        Some(before),
        "older versions are ignored, not counted"
    );
    table.updates.insert(100, consts::CLAIM_UPDATES_PER_SECOND);
    table.handle_claim(&mut cx, now, link_id, claim(100, 1, version.later(1), 640));
    assert_eq!(cx.counters.dropped_claims, before + 1, "rate limit applies");

    // Claims on unknown nodes are hidden and expire normally.
    assert!(table.claim_entries(&cx, now).is_empty());
    table.maintain_claims(&mut cx, now + secs(12));
    assert!(table.table.is_empty() && table.updates.is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn arbitrary_claim_sections_respect_limits(
        claims in prop::collection::vec(
            (
                0..4u32,
                0..2000u16,
                any::<u32>(),
                any::<u32>(),
                0..70_000u32,
                any::<u16>(),
                any::<u32>(),
                any::<u16>(),
            ),
            0..200,
        ),
        bytes in prop::collection::vec(any::<u8>(), 0..300),
    ) {
        let (mut table, mut cx, link_id) = with_link();
        let now = Instant::ZERO + secs(2_000);
        let node = cx.keys.tag();
        let now_version = cx.now_version(now);
        let mut out = Vec::new();
        for (claimant, number, near, version, ttl, cpus, mem, gpus) in claims {
            let version = if near % 2 == 0 {
                Version(now_version.0.wrapping_sub(version % 40_000))
            } else {
                Version(version)
            };
            Claim {
                claimant,
                number,
                node,
                version,
                ttl,
                cpus,
                mem,
                gpus}
            .write(&mut out);
        }

        let _ = table.read(&mut cx, Section(now, link_id, Reader(&out)));
        let _ = table.read(&mut cx, Section(now, link_id, Reader(&bytes)));
        prop_assert!(
            (0..4).all(|claimant| table.by_claimant(claimant).count() <= CLAIMS_PER_NODE_MAX)
                && table.table.len() <= CLAIMS_MAX
        );
        for claim in table.claim_entries(&cx, now) {
            prop_assert!(
                claim.ttl <= secs(600) && claim.age < claim.ttl && !claim.resources.is_empty()
            );
        }
        table.maintain_claims(&mut cx, now + secs(1));
    }
}
