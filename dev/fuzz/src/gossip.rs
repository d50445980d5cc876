//! Gossip datagrams, including the records, rows and claims in them.
//!
//! A mutated datagram would never pass authentication, so the input is the first header byte and
//! the plaintext. The target encrypts it as a member would, and delivers it to a new cluster.

use crate::Target;
use peermon_gossip::{Config, Deadbands, Destination, Engine, Event};
use peermon_model::{
    Extension, Facts, Instant, Record, Slot, Snapshot, Value, Vitals, ZoneSummary,
};
use peermon_trust::{
    ClusterKey, HelloKey, Keyring, NONCE_BYTES, NodeKey, PairKeys, SessionIdentity, TAG_BYTES,
};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

pub(crate) const LINK: Target = Target {
    name: "gossip-link",
    run: |input| {
        let (&first, body) = input.split_first()?;
        let cluster = Cluster::start();
        let receiver = cluster.identity(0);
        let sender = cluster.identity(1);
        let counter = cluster.last_counter + 1;

        let mut datagram = [&[first, KEY_ID], &sender.salt[..4]].concat();
        datagram.extend(&counter.to_le_bytes()[..5]);
        datagram.extend(body);
        PairKeys::derive(&cluster_key(), &sender, &receiver).seal(
            counter,
            &mut datagram,
            LINK_HEADER,
        );
        cluster.inject(datagram)
    },
    seeds: || captured_plaintexts(true),
};

pub(crate) const HELLO: Target = Target {
    name: "gossip-hello",
    run: |input| {
        let (&first, body) = input.split_first()?;
        let nonce = [0; NONCE_BYTES];
        let mut datagram = [&[first, KEY_ID][..], &nonce, body].concat();
        HelloKey::derive(&cluster_key()).seal(nonce, &mut datagram, HELLO_HEADER);
        Cluster::start().inject(datagram)
    },
    seeds: || captured_plaintexts(false),
};

/// Datagrams from an outsider.
pub(crate) const RAW: Target = Target {
    name: "gossip-raw",
    run: |input| {
        engine(0).handle_datagram(Instant::ZERO, address(1), &mut input.to_vec());
        peermon_gossip::datagram_version(input).map(drop)
    },
    seeds: || {
        let captured = Cluster::start().captured.into_iter();
        Vec::from_iter(BTreeMap::from_iter(captured.map(|d| (d[0], d))).into_values())
    },
};

/// A cluster table for other targets.
pub(crate) static TABLE: LazyLock<Snapshot> = LazyLock::new(|| {
    let cluster = Cluster::start();
    cluster.engines[0].snapshot(cluster.now)
});

const ZONES: [&str; 3] = ["a", "a", "b"];
const KEY_ID: u8 = 1;
/// The header sizes in `docs/internals/gossip.md`.
const LINK_HEADER: usize = 11;
const HELLO_HEADER: usize = 2 + NONCE_BYTES;

/// Three nodes on a lossless network. Every run is the same.
struct Cluster {
    engines: Vec<Engine>,
    now: Instant,
    /// The datagrams from node 1 to node 0, and those without a link, after decryption.
    captured: Vec<Vec<u8>>,
    /// The packet counter of node 1's link to node 0.
    last_counter: u64,
}

impl Cluster {
    fn start() -> Cluster {
        let mut cluster = Cluster {
            engines: (0..ZONES.len()).map(engine).collect(),
            now: Instant::ZERO,
            captured: Vec::new(),
            last_counter: 0,
        };
        cluster.run(Duration::from_secs(2));
        assert!(
            cluster
                .engines
                .iter()
                .all(|e| e.members_up() == ZONES.len())
        );
        cluster
    }

    /// Delivers a datagram from node 1 to node 0, and runs the cluster for another period.
    fn inject(mut self, mut datagram: Vec<u8>) -> Option<()> {
        let rejected = |engine: &Engine| engine.counters().dropped_forged;
        let before = rejected(&self.engines[0]);
        self.engines[0].handle_datagram(self.now, address(1), &mut datagram);
        let is_authentic = rejected(&self.engines[0]) == before;

        self.run(Duration::from_millis(1100));
        self.engines[0].snapshot(self.now);
        is_authentic.then_some(())
    }

    fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            (0..ZONES.len()).for_each(|node| self.step(node));
            let deadlines = self.engines.iter().map(Engine::deadline);
            let next = deadlines.fold(end, Instant::min);
            self.now = next.max(self.now + Duration::from_millis(1));
        }
    }

    fn step(&mut self, node: usize) {
        let now = self.now;
        let engine = &mut self.engines[node];
        if engine.deadline() <= now {
            engine.handle_timeout(now);
        }
        while let Some(event) = engine.poll_event() {
            if event == Event::SampleDue {
                if engine.wants_summary() {
                    engine.set_summary(ZoneSummary::default());
                }
                let mut vitals = Vitals::default();
                for slot in (0..8).filter_map(Slot::new) {
                    vitals.put(slot, (now.as_micros() % 199) as u8);
                }
                engine.publish(now, &vitals);
            }
        }

        while let Some(transmit) = self.engines[node].poll_transmit() {
            let is_receiver = |n: &usize| transmit.to == Destination::Peer(address(*n));
            if let Some(receiver) = (0..ZONES.len()).find(is_receiver) {
                self.deliver(node, receiver, transmit.payload);
            }
        }
    }

    fn deliver(&mut self, sender: usize, receiver: usize, mut datagram: Vec<u8>) {
        self.engines[receiver].handle_datagram(self.now, address(sender), &mut datagram);
        if !is_link(&datagram) {
            self.captured.push(datagram);
        } else if (sender, receiver) == (1, 0) {
            let counter = datagram[6..LINK_HEADER].iter();
            self.last_counter = counter.rfold(0, |sum, byte| sum << 8 | u64::from(*byte));
            self.captured.push(datagram);
        }
        // The receiver answers at once, whatever its deadline.
        self.step(receiver);
    }

    fn identity(&self, node: usize) -> SessionIdentity {
        let Record { id, salt, .. } = *self.engines[node].record();
        SessionIdentity { id, salt }
    }
}

fn captured_plaintexts(of_links: bool) -> Vec<Vec<u8>> {
    let header = if of_links { LINK_HEADER } else { HELLO_HEADER };
    let captured = Cluster::start().captured.into_iter();
    captured
        .filter(|datagram| is_link(datagram) == of_links)
        .map(|d| [&d[..1], &d[header..d.len() - TAG_BYTES]].concat())
        .collect()
}

fn is_link(datagram: &[u8]) -> bool {
    datagram[0] & 7 < 3
}

fn cluster_key() -> ClusterKey {
    ClusterKey::new([9; 32])
}

fn address(node: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, node as u8 + 1], 19810))
}

fn engine(node: usize) -> Engine {
    let seed = [node as u8 + 1; 32];
    let key = NodeKey::from_seed(&seed);
    let mut facts = Facts::default();
    facts.put("label.{}", Some("rack"), Value::text("r1"));
    let record = Record {
        addresses: vec![address(node)],
        zone: ZONES[node].parse().expect("a valid zone"),
        key_held: KEY_ID,
        facts,
        extensions: [(Extension::SETTINGS, vec![1; 8])].into(),
        ..Record::new(key.id(), format!("n{node}").parse().expect("a valid name"))
    };
    let config = Config {
        seeds: Vec::from_iter((node > 0).then(|| address(0))),
        discovery: false,
        ..Config::default()
    };
    let keyring = Keyring::new(KEY_ID.into(), cluster_key());
    let deadbands = Deadbands::default();
    Engine::new(config, key, keyring, record, deadbands, seed, Instant::ZERO)
}
