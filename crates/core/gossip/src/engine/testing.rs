//! Nodes for tests, and a network between them.

use crate::rng::Rng;
use crate::{Bands, Config, Destination, Engine, Event};
use peermon_model::{Facts, Incarnation, Instant, Record, Sequence, Vitals, ZoneSummary};
use peermon_trust::{ClusterKey, Keyring, NodeKey};
use std::net::SocketAddr;
use std::time::Duration;

pub(crate) const fn s(n: u64) -> Duration {
    Duration::from_secs(n)
}

pub(crate) fn address(n: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, n as u8 + 1], 19810))
}

/// The `n`th node, started now.
pub(crate) fn engine(now: Instant, n: usize, zone: &str, seeds: Vec<SocketAddr>) -> Engine {
    let key = NodeKey::from_seed(&[n as u8 + 1; 32]);
    let record = Record {
        id: key.id(),
        incarnation: Incarnation(now.as_micros() as u32 + 1),
        sequence: Sequence(0),
        salt: [0; 16],
        name: format!("node-{n}").parse().expect("a name"),
        addresses: vec![address(n)],
        period: Duration::from_secs(1),
        budget: 0,
        zone: zone.parse().expect("a name"),
        left: false,
        listen_only: false,
        key_held: 1,
        facts: Facts::default(),
        custom: vec![],
        notices: vec![],
        facts_dropped: 0,
    };
    let config = Config { seeds, discovery: false, ..Config::default() };
    let mut seed = [n as u8; 32];
    seed[..8].copy_from_slice(&now.as_micros().to_le_bytes());
    Engine::new(config, key, Keyring::new(1, ClusterKey::new([9; 32])), record, Bands::default(), seed, now)
}

/// Some nodes on a network that loses nothing, unless told to.
pub(crate) struct Scene {
    pub(crate) engines: Vec<Option<Engine>>,
    pub(crate) now: Instant,
    /// Which part of all datagrams is lost.
    pub(crate) lost: f64,
    /// Ways that are closed, from one to another.
    pub(crate) closed: Vec<(usize, usize)>,
    /// A node whose machine's clock stood still, and for how long.
    pub(crate) behind: Option<(usize, Duration)>,
    chance: Rng,
}

impl Scene {
    /// A node in each of these zones; all know all.
    pub(crate) fn new(zones: &[&str]) -> Self {
        let seeds = |i| if i == 0 { vec![] } else { vec![address(0)] };
        let engines = zones.iter().enumerate().map(|(i, zone)| Some(engine(Instant::ZERO, i, zone, seeds(i)))).collect();
        let mut scene = Scene { engines, now: Instant::ZERO, lost: 0.0, closed: vec![], behind: None, chance: Rng::new(5) };
        scene.run(s(5));
        assert!(scene.all_know_all());
        scene
    }

    pub(crate) fn all_know_all(&self) -> bool {
        let running = self.engines.iter().flatten();
        running.clone().all(|e| e.members_up() == running.clone().count())
    }

    pub(crate) fn run(&mut self, d: Duration) {
        let end = self.now + d;
        while self.now < end {
            self.now += Duration::from_millis(1);
            for i in 0..self.engines.len() {
                self.step(i);
            }
        }
    }

    /// What a node's clock shows.
    fn local(&self, i: usize) -> Instant {
        self.behind.filter(|b| b.0 == i).map_or(self.now, |b| self.now.before(b.1))
    }

    fn step(&mut self, i: usize) {
        let now = self.local(i);
        let Some(e) = &mut self.engines[i] else { return };
        e.handle_timeout(now);
        while let Some(event) = e.poll_event() {
            if event == Event::SampleDue {
                if e.wants_summary() {
                    let up = e.overlay.len() as u32;
                    e.set_summary(ZoneSummary { up, ..ZoneSummary::default() });
                }
                e.publish(now, &Vitals::default());
            }
        }
        let sent: Vec<_> = std::iter::from_fn(|| e.poll_transmit()).collect();
        let clocks: Vec<_> = (0..self.engines.len()).map(|j| self.local(j)).collect();
        for mut t in sent {
            let lost = self.lost > 0.0 && (self.chance.below(1000) as f64) < self.lost * 1000.0;
            let to = (0..self.engines.len()).find(|j| t.to == Destination::Peer(address(*j)));
            let to = to.filter(|j| !lost && !self.closed.contains(&(i, *j)));
            if let Some((j, e)) = to.and_then(|j| Some((j, self.engines[j].as_mut()?))) {
                e.handle_datagram(clocks[j], address(i), &mut t.payload);
            }
        }
    }

    /// Runs until it holds; how long that took.
    pub(crate) fn until(&mut self, most: Duration, what: &str, done: impl Fn(&Scene) -> bool) -> Duration {
        let start = self.now;
        while !done(self) {
            assert!(self.now - start < most, "not within {most:?}: {what}");
            self.run(Duration::from_millis(1));
        }
        self.now - start
    }

    pub(crate) fn engine(&self, i: usize) -> &Engine {
        self.engines[i].as_ref().expect("it runs")
    }

    pub(crate) fn at(&mut self, i: usize) -> &mut Engine {
        self.engines[i].as_mut().expect("it runs")
    }
}
