//! An in-memory cluster for testing the engine, and a context for testing a component alone.

use crate::config::Config;
use crate::context::Context;
use crate::engine::Engine;
use crate::ids::{Handle, LOCAL, LOCAL_ZONE, LinkId};
use crate::keys::Keys;
use crate::members::Member;
use crate::outbox::{Destination, Event, Transmit};
use crate::protocol::publisher::Deadbands;
use crate::rng::Rng;
use crate::time::Version;
use crate::wire::packet::{HELLO_HEADER, Header, Kind, LINK_HEADER};
use crate::wire::rows::Row;
use peermon_model::{Incarnation, Instant, MemberState, Record, Snapshot, Vitals, ZoneSummary};
use peermon_trust::{ClusterKey, HelloKey, Keyring, NodeKey, PairKeys};
use std::net::SocketAddr;
use std::time::Duration;

pub(crate) const fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

pub(crate) fn address(n: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, n as u8 + 1], 19810))
}

/// Returns the key and record of node `n`.
fn identity(now: Instant, n: usize, zone: &str) -> (NodeKey, Record) {
    let key = NodeKey::from_seed(&[n as u8 + 1; 32]);
    let record = Record {
        incarnation: Incarnation(now.as_micros() as u32 + 1),
        addresses: vec![address(n)],
        zone: zone.parse().expect("valid zone name"),
        ..Record::new(
            key.id(),
            format!("node-{n}").parse().expect("valid node name"),
        )
    };
    (key, record)
}

/// Creates the context of node 0, for testing a component without an engine.
pub(crate) fn context() -> Context {
    context_of(0)
}

/// Creates the context of node `n`.
pub(crate) fn context_of(n: usize) -> Context {
    let (key, record) = identity(Instant::ZERO, n, "a");
    let keyring = Keyring::new(1, ClusterKey::new([9; 32]));
    let keys = Keys::new(key, keyring, [n as u8; 32]);
    Context::new(Config::default(), keys, record, Rng::new(1), Instant::ZERO)
}

/// Adds node `n` as a live member with a ring link.
pub(crate) fn add_peer(cx: &mut Context, n: usize) -> (Handle, LinkId) {
    let now = Instant::ZERO;
    let signed = context_of(n).members.at(LOCAL).signed().clone();
    let mut member = Member::new(signed, LOCAL_ZONE, now);
    member.set_state(MemberState::Alive, now);
    let peer = member.identity();
    let handle = cx.members.insert(member);
    cx.add_to_rings(now, handle);
    let link_id = cx
        .links
        .open(now, peer, Some(handle), address(n), 1, &cx.members);
    cx.links[link_id].set_ring(true);
    (handle, link_id)
}

/// Stores a row without values for a member.
pub(crate) fn set_row(cx: &mut Context, handle: Handle, version: Version) {
    cx.members.at_mut(handle).apply_row(&Row {
        handle: handle.0,
        version,
        mask: 0,
        full: true,
        codes: [0; _],
    });
}

/// Drains the events of a context.
pub(crate) fn events(cx: &mut Context) -> Vec<Event> {
    std::iter::from_fn(|| cx.outbox.poll_event()).collect()
}

/// A datagram as its receiver sees it after decryption.
pub(crate) struct Datagram {
    pub(crate) to: Destination,
    pub(crate) kind: Kind,
    pub(crate) body: Vec<u8>,
}

/// Drains and decrypts the datagrams of a context.
pub(crate) fn sent(cx: &mut Context) -> Vec<Datagram> {
    let transmits: Vec<_> = std::iter::from_fn(|| cx.outbox.poll_transmit()).collect();
    transmits.into_iter().map(|t| decrypt(cx, t)).collect()
}

fn decrypt(cx: &Context, Transmit { to, mut payload }: Transmit) -> Datagram {
    let ring = cx.keys.ring();
    let key = ring.key(ring.sending()).expect("key is in the keyring");
    let (kind, body) = match Header::read(&payload).expect("valid header") {
        Header::Hello { kind, nonce, .. } => {
            let key = HelloKey::derive(key);
            (kind, key.open(nonce, &mut payload, HELLO_HEADER))
        }
        Header::Link { kind, counter, .. } => {
            let link = cx.links.iter().find(|l| to == Destination::Peer(l.addr()));
            let peer = link.expect("link is open").session().peer();
            let keys = PairKeys::derive(key, peer, &cx.keys.identity());
            (kind, keys.open(counter, &mut payload, LINK_HEADER))
        }
    };
    let body = body.expect("authentic datagram").to_vec();
    Datagram { to, kind, body }
}

/// Creates the engine of node `n`.
pub(crate) fn engine(now: Instant, n: usize, zone: &str, seeds: Vec<SocketAddr>) -> Engine {
    let config = Config {
        seeds,
        discovery: false,
        ..Config::default()
    };
    engine_with(now, n, zone, config)
}

pub(crate) fn engine_with(now: Instant, n: usize, zone: &str, config: Config) -> Engine {
    let (key, record) = identity(now, n, zone);
    let mut seed = [n as u8; 32];
    seed[..8].copy_from_slice(&now.as_micros().to_le_bytes());
    let keyring = Keyring::new(1, ClusterKey::new([9; 32]));
    let deadbands = Deadbands::default();
    Engine::new(config, key, keyring, record, deadbands, seed, now)
}

/// Engines connected by a simulated network, which is lossless by default.
pub(crate) struct TestCluster {
    pub(crate) engines: Vec<Option<Engine>>,
    pub(crate) now: Instant,
    /// Fraction of datagrams to drop.
    pub(crate) loss_ratio: f64,
    /// Blocked paths, as sender and receiver.
    pub(crate) blocked: Vec<(usize, usize)>,
    /// A node whose monotonic clock lags, and by how much.
    pub(crate) clock_lag: Option<(usize, Duration)>,
    rng: Rng,
}

impl TestCluster {
    /// Starts one node per entry of `zones` and runs until the cluster has converged.
    pub(crate) fn new(zones: &[&str]) -> Self {
        let seeds = |i| if i == 0 { vec![] } else { vec![address(0)] };
        let engines = zones
            .iter()
            .enumerate()
            .map(|(i, zone)| Some(engine(Instant::ZERO, i, zone, seeds(i))))
            .collect();
        let mut cluster = TestCluster {
            engines,
            now: Instant::ZERO,
            loss_ratio: 0.0,
            blocked: vec![],
            clock_lag: None,
            rng: Rng::new(5),
        };
        cluster.run(secs(5));
        assert!(cluster.is_converged());
        cluster
    }

    pub(crate) fn is_converged(&self) -> bool {
        let count = self.running().count();
        self.running().all(|e| e.members_up() == count)
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = &Engine> {
        self.engines.iter().flatten()
    }

    pub(crate) fn running_mut(&mut self) -> impl Iterator<Item = &mut Engine> {
        self.engines.iter_mut().flatten()
    }

    pub(crate) fn snapshot(&self, i: usize) -> Snapshot {
        self.engine(i).snapshot(self.now)
    }

    /// Adds a node to zone `a`, with node `seed` as its seed.
    pub(crate) fn start(&mut self, seed: usize) {
        let node = engine(self.now, self.engines.len(), "a", vec![address(seed)]);
        self.engines.push(Some(node));
    }

    pub(crate) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now += Duration::from_millis(1);
            for i in 0..self.engines.len() {
                self.step(i);
            }
        }
    }

    /// Returns the monotonic time of node `i`.
    fn local_time(&self, i: usize) -> Instant {
        self.clock_lag
            .filter(|b| b.0 == i)
            .map_or(self.now, |b| self.now.before(b.1))
    }

    fn step(&mut self, i: usize) {
        let now = self.local_time(i);
        let Some(engine) = &mut self.engines[i] else {
            return;
        };
        engine.handle_timeout(now);
        while let Some(event) = engine.poll_event() {
            if event == Event::SampleDue {
                if engine.wants_summary() {
                    let nodes = engine.snapshot(now).nodes;
                    let zone = &engine.record().zone;
                    let up = nodes
                        .iter()
                        .filter(|n| n.record.zone == *zone && n.state == MemberState::Alive)
                        .count() as u32;
                    engine.set_summary(ZoneSummary {
                        up,
                        ..ZoneSummary::default()
                    });
                }
                engine.publish(now, &Vitals::default());
            }
        }

        let sent: Vec<_> = std::iter::from_fn(|| engine.poll_transmit()).collect();
        let clocks: Vec<_> = (0..self.engines.len())
            .map(|j| self.local_time(j))
            .collect();
        for mut transmit in sent {
            let lost =
                self.loss_ratio > 0.0 && (self.rng.below(1000) as f64) < self.loss_ratio * 1000.0;
            let to =
                (0..self.engines.len()).find(|j| transmit.to == Destination::Peer(address(*j)));
            let to = to.filter(|j| !lost && !self.blocked.contains(&(i, *j)));
            if let Some((j, receiver)) = to.and_then(|j| Some((j, self.engines[j].as_mut()?))) {
                receiver.handle_datagram(clocks[j], address(i), &mut transmit.payload);
            }
        }
    }

    /// Runs until `done` holds and returns the elapsed time. Panics after `timeout`.
    pub(crate) fn run_until(
        &mut self,
        timeout: Duration,
        description: &str,
        done: impl Fn(&TestCluster) -> bool,
    ) -> Duration {
        let start = self.now;
        while !done(self) {
            assert!(
                self.now - start < timeout,
                "timed out after {timeout:?}: {description}"
            );
            self.run(Duration::from_millis(1));
        }
        self.now - start
    }

    pub(crate) fn engine(&self, i: usize) -> &Engine {
        self.engines[i].as_ref().expect("node is running")
    }

    pub(crate) fn engine_mut(&mut self, i: usize) -> &mut Engine {
        self.engines[i].as_mut().expect("node is running")
    }
}
