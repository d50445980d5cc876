//! Replayed, truncated, modified and forged datagrams must be counted and dropped without changing
//! any state.

use peermon_gossip::{Config, Deadbands, Destination, Engine, Transmit};
use peermon_model::{Instant, NodeId, Record, Vitals, vitals::Slot};
use peermon_trust::{ClusterKey, Keyring, NodeKey};
use proptest::prelude::*;
use std::net::SocketAddr;
use std::time::Duration;

fn address(n: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, n], 19810))
}

fn engine(n: u8, secret: u8, seeds: Vec<SocketAddr>) -> Engine {
    engine_at(Instant::ZERO, n, secret, seeds)
}

fn engine_at(now: Instant, n: u8, secret: u8, seeds: Vec<SocketAddr>) -> Engine {
    let key = NodeKey::from_seed(&[n; 32]);
    let record = Record {
        addresses: vec![address(n)],
        ..Record::new(
            key.id(),
            format!("node-{n}").parse().expect("valid node name"),
        )
    };
    let config = Config {
        seeds,
        discovery: false,
        ..Config::default()
    };
    Engine::new(
        config,
        key,
        Keyring::new(1, ClusterKey::new([secret; 32])),
        record,
        Deadbands::default(),
        [n; 32],
        now,
    )
}

/// A small cluster that captures every datagram.
struct TestCluster {
    engines: Vec<Engine>,
    now: Instant,
    captured: Vec<(SocketAddr, SocketAddr, Vec<u8>)>,
}

impl TestCluster {
    fn new() -> Self {
        let engines = vec![
            engine(1, 9, vec![]),
            engine(2, 9, vec![address(1)]),
            engine(3, 9, vec![address(1)]),
        ];
        let mut cluster = TestCluster {
            engines,
            now: Instant::ZERO,
            captured: Vec::new(),
        };
        cluster.run(Duration::from_secs(4));
        assert!(cluster.engines.iter().all(|e| e.members_up() == 3));
        cluster
    }

    fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now += Duration::from_millis(1);
            for i in 0..self.engines.len() {
                self.engines[i].handle_timeout(self.now);
                let row = row(self.now.as_micros() as u8);
                while let Some(event) = self.engines[i].poll_event() {
                    if event == peermon_gossip::Event::SampleDue {
                        self.engines[i].publish(self.now, &row);
                    }
                }
                while let Some(Transmit {
                    to: Destination::Peer(to),
                    payload,
                }) = self.engines[i].poll_transmit()
                {
                    let from = address(i as u8 + 1);
                    self.captured.push((from, to, payload.clone()));
                    if let Some(receiver) =
                        (1..=self.engines.len()).find(|n| address(*n as u8) == to)
                    {
                        self.engines[receiver - 1].handle_datagram(
                            self.now,
                            from,
                            &mut payload.clone(),
                        );
                    }
                }
            }
        }
    }

    /// Returns the first node's state as a string, for comparison.
    fn table(&self) -> String {
        let engine = &self.engines[0];
        let nodes: Vec<_> = engine
            .snapshot(self.now)
            .nodes
            .iter()
            .map(|n| (n.record.id, n.state, n.record.rank()))
            .collect();
        format!(
            "{nodes:?} {:?} {:?}",
            engine.rows().collect::<Vec<_>>(),
            engine.cluster_time(self.now)
        )
    }

    /// Delivers a datagram to the first node and returns the drop counters that increased.
    fn inject(&mut self, from: SocketAddr, mut datagram: Vec<u8>) -> Vec<&'static str> {
        let drop_counters = |e: &Engine| -> Vec<(&'static str, u64)> {
            e.counters()
                .iter()
                .filter(|c| c.0.starts_with("gossip.dropped."))
                .map(|c| (c.0, c.2))
                .collect()
        };
        let before = drop_counters(&self.engines[0]);
        self.engines[0].handle_datagram(self.now, from, &mut datagram);
        drop_counters(&self.engines[0])
            .iter()
            .zip(&before)
            .filter(|(a, b)| a.1 > b.1)
            .map(|(a, _)| a.0)
            .collect()
    }
}

fn row(value: u8) -> Vitals {
    let mut vitals = Vitals::default();
    vitals.put(Slot::new(0).expect("valid slot"), value % 200);
    vitals
}

/// Returns the last 50 link packets sent to the first node.
fn recent_link_packets(cluster: &TestCluster) -> Vec<(SocketAddr, Vec<u8>)> {
    let to_first = cluster
        .captured
        .iter()
        .filter(|(_, to, p)| *to == address(1) && p[0] & 7 < 3);
    to_first
        .rev()
        .take(50)
        .map(|(from, _, p)| (*from, p.clone()))
        .collect()
}

#[test]
fn clusters_merge_across_half_the_version_range() {
    let mut cluster = TestCluster {
        engines: vec![engine(1, 9, vec![])],
        now: Instant::ZERO,
        captured: Vec::new(),
    };
    cluster.run(Duration::from_secs(3));

    // Two new nodes meet one whose clock is 400 days ahead, so their versions are incomparable.
    cluster.now += Duration::from_secs(400 * 24 * 3600);
    cluster.engines.push(engine_at(cluster.now, 2, 9, vec![]));
    cluster
        .engines
        .push(engine_at(cluster.now, 3, 9, vec![address(2)]));
    cluster.run(Duration::from_secs(3));

    let now = cluster.now;
    cluster.engines[1].add_seeds(now, &[address(1)]);
    // Run long enough to overflow the change log.
    cluster.run(Duration::from_secs(9));

    for engine in &cluster.engines {
        let ages: Vec<_> = engine
            .snapshot(cluster.now)
            .nodes
            .iter()
            .map(|n| n.age)
            .collect();
        assert!(
            ages.len() == 3
                && ages
                    .iter()
                    .all(|a| a.is_some_and(|a| a < Duration::from_millis(1_200))),
            "{ages:?}"
        );
        assert_eq!(engine.members_up(), 3);
    }
}

#[test]
fn replayed_packets_are_dropped() {
    let mut cluster = TestCluster::new();
    let before = cluster.table();
    for (from, datagram) in recent_link_packets(&cluster) {
        assert_eq!(cluster.inject(from, datagram), ["gossip.dropped.replayed"]);
    }
    assert_eq!(cluster.table(), before);

    // Replaying them to a different node fails too.
    let datagrams = recent_link_packets(&cluster);
    for (from, datagram) in &datagrams {
        let mut second = datagram.clone();
        cluster.engines[1].handle_datagram(cluster.now, *from, &mut second);
    }
    let counters = *cluster.engines[1].counters();
    assert_eq!(
        counters.dropped_forged + counters.dropped_unknown_sender + counters.dropped_replayed,
        datagrams.len() as u64
    );
}

#[test]
fn truncated_or_modified_packets_are_dropped() {
    let mut cluster = TestCluster::new();
    // Generate packets that the first node has not yet received.
    cluster.captured.clear();
    let mut engines = std::mem::take(&mut cluster.engines);
    engines[1].handle_timeout(cluster.now + Duration::from_secs(1));
    engines[1].publish(cluster.now + Duration::from_secs(1), &row(7));
    cluster.engines = engines;
    let fresh: Vec<Vec<u8>> = std::iter::from_fn(|| cluster.engines[1].poll_transmit())
        .filter(|t| t.to == Destination::Peer(address(1)))
        .map(|t| t.payload)
        .collect();
    assert!(!fresh.is_empty());

    let before = cluster.table();
    for datagram in &fresh {
        for i in 0..datagram.len() {
            let mut altered = datagram.clone();
            altered[i] ^= 0x10;
            let reasons = cluster.inject(address(2), altered);
            assert_eq!(reasons.len(), 1, "byte {i}: {reasons:?}");
            let reasons = cluster.inject(address(2), datagram[..i].to_vec());
            assert_eq!(reasons.len(), 1, "truncated at {i}: {reasons:?}");
        }
    }
    assert_eq!(cluster.table(), before);

    // The unmodified packets are accepted.
    for datagram in fresh {
        assert!(cluster.inject(address(2), datagram).is_empty());
    }
    assert_ne!(cluster.table(), before);
}

#[test]
fn wrong_cluster_key_is_rejected() {
    let mut cluster = TestCluster::new();
    let before = cluster.table();
    let mut outsider = engine(4, 8, vec![address(1)]);
    outsider.handle_timeout(cluster.now);
    let hello = outsider
        .poll_transmit()
        .expect("outsider contacts its seed");
    assert_eq!(
        cluster.inject(address(4), hello.payload.clone()),
        ["gossip.dropped.key"]
    );

    // A matching key id is not enough.
    let mut same_id = hello.payload;
    same_id[1] = ClusterKey::new([9; 32]).id();
    assert_eq!(
        cluster.inject(address(4), same_id),
        ["gossip.dropped.forged"]
    );
    assert_eq!(cluster.table(), before);
    assert!(
        cluster.engines[0].poll_transmit().is_none(),
        "outsider must get no response"
    );
}

#[test]
fn disallowed_source_is_dropped_before_parsing() {
    let mut cluster = TestCluster::new();
    let allow = peermon_model::AllowList(vec!["10.0.0.0/30".parse().expect("a prefix")]);
    cluster.engines[0].set_allow(allow);
    assert_eq!(
        cluster.inject("192.168.0.1:1".parse().expect("valid"), vec![0x10; 100]),
        ["gossip.dropped.address"]
    );
}

#[test]
fn cookie_is_bound_to_source_address() {
    let mut cluster = TestCluster::new();
    let join = cluster
        .captured
        .iter()
        .find(|(f, to, p)| *f == address(2) && *to == address(1) && p[0] & 7 == 3 && p.len() > 200)
        .cloned();
    let (_, _, join) = join.expect("join message was captured");
    let before = cluster.table();
    assert_eq!(
        cluster.inject("10.9.9.9:5".parse().expect("valid"), join),
        ["gossip.dropped.cookie"]
    );
    assert_eq!(cluster.table(), before);
}

#[test]
fn cloned_node_key_is_detected() {
    let mut cluster = TestCluster::new();
    // Start a clone of the third node at another address.
    let clone = engine(3, 9, vec![address(1)]);
    cluster.engines.push({
        let key = NodeKey::from_seed(&[3; 32]);
        let record = Record {
            addresses: vec![address(4)],
            ..clone.record().clone()
        };
        let config = Config {
            seeds: vec![address(1)],
            discovery: false,
            ..Config::default()
        };
        Engine::new(
            config,
            key,
            Keyring::new(1, ClusterKey::new([9; 32])),
            record,
            Deadbands::default(),
            [77; 32],
            cluster.now,
        )
    });

    let mut duplicate_events = 0;
    for _ in 0..6_000 {
        cluster.now += Duration::from_millis(10);
        for i in 0..4 {
            cluster.engines[i].handle_timeout(cluster.now);
            while let Some(event) = cluster.engines[i].poll_event() {
                match event {
                    peermon_gossip::Event::SampleDue => {
                        cluster.engines[i].publish(cluster.now, &row(3));
                    }
                    peermon_gossip::Event::DuplicateId { .. } => duplicate_events += 1,
                    _ => {}
                }
            }
            while let Some(Transmit {
                to: Destination::Peer(to),
                payload,
            }) = cluster.engines[i].poll_transmit()
            {
                if let Some(receiver) = (1..=4).find(|n| address(*n) == to) {
                    cluster.engines[receiver as usize - 1].handle_datagram(
                        cluster.now,
                        address(i as u8 + 1),
                        &mut payload.clone(),
                    );
                }
            }
        }
    }

    assert!(
        duplicate_events > 0,
        "one clone should report a duplicate id"
    );
    let ids: Vec<NodeId> = cluster.engines.iter().map(|e| e.record().id).collect();
    assert_eq!(ids[2], ids[3]);
}

/// Returns a probe from the second node to `target`.
fn probe_to(cluster: &mut TestCluster, target: usize) -> Vec<u8> {
    let now = cluster.now;
    let id = cluster.engines[target].record().id;
    cluster.engines[1].probe(now, &id, Some(false));
    std::iter::from_fn(|| cluster.engines[1].poll_transmit())
        .find(|t| t.payload[0] & 7 == 6)
        .expect("probe was sent")
        .payload
}

#[test]
fn replayed_misdirected_and_expired_probes_are_dropped() {
    let mut cluster = TestCluster::new();
    let valid = probe_to(&mut cluster, 0);
    let misdirected = probe_to(&mut cluster, 2);
    assert_eq!(
        cluster.inject(address(2), misdirected),
        ["gossip.dropped.replayed"]
    );
    assert!(cluster.inject(address(2), valid.clone()).is_empty());
    assert_eq!(
        cluster.inject(address(2), valid),
        ["gossip.dropped.replayed"]
    );

    let late = probe_to(&mut cluster, 0);
    cluster.now += Duration::from_secs(4);
    assert_eq!(
        cluster.inject(address(2), late),
        ["gossip.dropped.replayed"]
    );
}

#[test]
fn flood_with_unknown_key_does_not_exhaust_rate_limit() {
    let mut cluster = TestCluster::new();
    let other = ClusterKey::new([8; 32]).id();
    for n in 0..6_000_u32 {
        cluster.inject(
            address(77),
            [&[0x33, other][..], &n.to_le_bytes(), &[0; 8]].concat(),
        );
    }
    let probe = probe_to(&mut cluster, 0);
    assert!(cluster.inject(address(2), probe).is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn arbitrary_datagrams_are_dropped(
        datagrams in prop::collection::vec(
            (prop::collection::vec(any::<u8>(), 0..200), 0..8u8),
            1..40,
        ),
    ) {
        let mut cluster = TestCluster {
            engines: vec![engine(1, 9, vec![])],
            now: Instant::from_millis(10),
            captured: vec![],
        };
        let before = cluster.table();
        for (mut datagram, kind) in datagrams {
            if let Some(first) = datagram.first_mut() {
                *first = 0x30 | kind;
            }
            let reasons = cluster.inject(address(2), datagram);
            prop_assert_eq!(reasons.len(), 1);
        }
        prop_assert_eq!(cluster.table(), before);
    }
}

#[test]
fn junk_flood_does_not_block_probes() {
    let mut cluster = TestCluster::new();
    let now = cluster.now;
    let target = cluster.engines[0].record().id;
    cluster.engines[1].probe(now, &target, None);
    let probe = cluster.engines[1].poll_transmit().expect("a probe").payload;

    // An outsider can copy the plaintext header, which includes the key ID.
    for _ in 0..10_000 {
        let mut junk = probe.clone();
        junk[20] ^= 1;
        cluster.engines[0].handle_datagram(now, address(9), &mut junk);
    }

    assert_eq!(cluster.inject(address(2), probe), [""; 0]);
    assert!(cluster.engines[0].poll_transmit().is_some());
}
