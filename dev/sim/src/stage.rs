//! A large cluster as one member sees it, cheap enough to be played in real time: so a real daemon can be measured among thousands.
//!
//! All others are real engines with keys, signed records and recorded machines, and each answers when it is probed. But only those to whom
//! the guest has a link hold a table, and what would travel among the others is handed over without packets. Each row reaches the guest
//! from one neighbour, hop by hop, and one other neighbour gets it from the guest: a node's mean share in a tree.

use crate::machine::{Machine, Workload, facts};
use crate::{Rng, shared::Shared};
use peermon_gossip::{Destination, Engine, Event, LinkRole};
use peermon_model::{Incarnation, Instant};
use peermon_node::{Config, Identity, Node};
use peermon_trust::{ClusterKey, Keyring, NodeKey};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// What a row takes from one node to the next.
const HOP: Duration = Duration::from_millis(9);
/// Each hop brings so many times the rows of the one before. It is set so that as many datagrams come as in a whole simulated cluster.
const SPREAD: usize = 3;

/// The others of a cluster around one guest. Like a node it does no I/O.
#[derive(Debug)]
pub struct Stage {
    actors: Vec<Actor>,
    guest: SocketAddr,
    shared: Arc<Shared>,
    /// Those who hold a table, the seed first.
    informed: Vec<usize>,
    /// Those of them whom the guest's rings want; the seed until there are some.
    neighbours: Vec<usize>,
    /// When this wave began, on the clock of those without a table: they hear nobody, and are kept in step from outside.
    wave: Instant,
    /// What is still to come in it.
    cues: VecDeque<(Instant, Cue)>,
    out: VecDeque<(usize, Vec<u8>)>,
}

#[derive(Debug)]
struct Actor {
    engine: Engine,
    machine: Machine,
}

#[derive(Clone, Copy, Debug)]
enum Cue {
    /// The rows that are so many hops away reach the neighbour in this place.
    Hop { hops: u32, place: usize },
    /// This one gets all that it is not to get from the guest.
    Rest(usize),
}

impl Stage {
    /// A node at each of these addresses, one at least, publishing once a second whatever it costs. The guest joins through the first.
    pub fn new(addresses: &[SocketAddr], guest: SocketAddr, key: [u8; 32], now: Instant) -> Self {
        let (mut rng, shared) = (Rng::new(1), Arc::<Shared>::default());
        let actor = |(i, address): (usize, &SocketAddr)| {
            let named = Config::named(format!("node-{i}").parse().expect("a name"));
            let config = Config { addresses: vec![*address], facts: facts(i), discovery: false, budget: 0, ..named };
            let seed = std::array::from_fn(|_| rng.bits() as u8);
            let identity = Identity { key: NodeKey::from_seed(&seed), incarnation: Incarnation(1) };
            let mut engine = Node::new(config, identity, Keyring::new(1, ClusterKey::new(key)), seed, now).into_engine();
            engine.share_records(shared.clone());
            Actor { engine, machine: Machine::new(&mut rng, Workload::Mixed) }
        };
        let actors = addresses.iter().enumerate().map(actor).collect();
        let (cues, out) = Default::default();
        let mut stage = Stage { actors, guest, shared, informed: vec![], neighbours: vec![0], wave: now, cues, out };
        stage.inform(now, 0);
        stage
    }

    /// Takes a datagram of the guest to the node at this place among the addresses.
    pub fn handle_datagram(&mut self, now: Instant, to: usize, datagram: &[u8]) {
        let at = if self.informed.contains(&to) { now } else { self.wave };
        let engine = &mut self.actors[to].engine;
        engine.handle_datagram(at, self.guest, &mut datagram.to_vec());
        if engine.counters().dropped_stranger > 0 && !self.informed.contains(&to) {
            self.inform(now, to);
            return self.handle_datagram(now, to, datagram);
        }
        self.drain(at, to);
    }

    /// Does what is due.
    pub fn handle_timeout(&mut self, now: Instant) {
        if let Some((_, cue)) = self.cues.pop_front_if(|(at, _)| *at <= now) {
            self.play(now, cue);
        }
        for i in self.informed.clone() {
            if self.actors[i].engine.deadline() <= now {
                self.actors[i].engine.handle_timeout(now);
                if self.drain(now, i) && i == self.neighbours[0] {
                    self.begin_wave(now);
                }
            }
        }
    }

    /// When [`Stage::handle_timeout`] must be called next.
    pub fn deadline(&self) -> Instant {
        let cue = self.cues.front().map_or(Instant::NEVER, |(at, _)| *at);
        self.informed.iter().map(|i| self.actors[*i].engine.deadline()).fold(cue, Instant::min)
    }

    /// The next datagram for the guest, and whose it is.
    pub fn poll_transmit(&mut self) -> Option<(usize, Vec<u8>)> {
        self.out.pop_front()
    }

    /// Gives one of them the table.
    fn inform(&mut self, now: Instant, i: usize) {
        let time = self.actors[self.neighbours[0]].engine.cluster_time(now);
        self.actors[i].engine.know(now, time, &self.shared.all());
        self.informed.push(i);
    }

    /// Takes what one has to say to the guest; whether it sampled.
    fn drain(&mut self, now: Instant, i: usize) -> bool {
        let Actor { engine, machine } = &mut self.actors[i];
        let samples = std::iter::from_fn(|| engine.poll_event()).filter(|e| *e == Event::SampleDue).count() > 0;
        if samples {
            engine.publish(now, &machine.sample());
        }
        let sent = std::iter::from_fn(|| engine.poll_transmit());
        self.out.extend(sent.filter(|t| t.to == Destination::Peer(self.guest)).map(|t| (i, t.payload)));
        samples
    }

    fn begin_wave(&mut self, now: Instant) {
        let clock = self.actors[self.neighbours[0]].engine.cluster_time(now).0;
        if let Some(other) = (0..self.actors.len()).find(|i| !self.informed.contains(i)) {
            let behind = clock.saturating_sub(self.actors[other].engine.cluster_time(self.wave).0);
            self.wave += Duration::from_micros(behind) + HOP / 2;
        }
        let links = |i: &usize| self.actors[*i].engine.links(now);
        let is_near = |i: &usize| links(i).iter().any(|l| l.address == self.guest && l.role == LinkRole::Ring);
        let near: Vec<usize> = self.informed.iter().copied().filter(is_near).collect();
        if !near.is_empty() {
            self.neighbours = near;
        }
        let places = self.neighbours.len();
        let hops = (0..=self.hops(self.actors.len())).flat_map(|hops| (0..places).map(move |place| Cue::Hop { hops, place }));
        // one after the other, so that the guest wakes for each datagram
        let moments = (0..).map(|n| now + HOP + HOP * n / places as u32);
        self.cues = moments.zip(hops).collect();
        let passed = self.cues.back().map_or(now, |(at, _)| *at + 2 * HOP);
        self.cues.extend(self.informed.iter().map(|i| (passed, Cue::Rest(*i))));
    }

    /// How far an origin is from the neighbour that brings its rows.
    fn hops(&self, origin: usize) -> u32 {
        (origin / self.neighbours.len() + 1).ilog(SPREAD)
    }

    fn play(&mut self, now: Instant, cue: Cue) {
        let (all, places) = (self.actors.len(), self.neighbours.len());
        let (hearer, origins): (usize, Vec<usize>) = match cue {
            Cue::Hop { hops, place } => {
                (self.neighbours[place], (place..all).step_by(places).filter(|o| self.hops(*o) == hops).collect())
            }
            Cue::Rest(i) => (i, (0..all).filter(|o| self.neighbours[(o + 1) % places] != i).collect()),
        };
        for origin in origins {
            if matches!(cue, Cue::Hop { .. }) && !self.informed.contains(&origin) {
                self.actors[origin].engine.handle_timeout(self.wave);
                self.drain(self.wave, origin);
            }
            if let Ok([hearer, origin]) = self.actors.get_disjoint_mut([hearer, origin]) {
                hearer.engine.overhear(now, &origin.engine, matches!(cue, Cue::Hop { .. }));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{MemberState, Vitals};

    /// A guest among 499 others sees and does what a node of a whole simulated cluster does.
    #[test]
    fn a_guest_gets_each_row_once_and_passes_it_on_once() {
        let addresses: Vec<SocketAddr> = (0..500).map(|i| ([10, 0, 0, 1], 1_000 + i).into()).collect();
        let (own, others) = addresses.split_last().expect("there are some");
        let mut now = Instant::ZERO;
        let mut stage = Stage::new(others, *own, [2; 32], now);
        let config = Config { addresses: vec![*own], seeds: vec![others[0]], ..Config::named("guest".parse().expect("a name")) };
        let identity = Identity { key: NodeKey::from_seed(&[1; 32]), incarnation: Incarnation(1) };
        let mut guest = Node::new(config, identity, Keyring::new(1, ClusterKey::new([2; 32])), [3; 32], now);
        let [before, after] = [30_500, 40_500].map(|end| {
            while now < Instant::from_millis(end) {
                now += Duration::from_micros(500);
                stage.handle_timeout(now);
                while let Some((from, mut datagram)) = stage.poll_transmit() {
                    guest.handle_datagram(now, others[from], &mut datagram);
                }
                guest.handle_timeout(now);
                while let Some(event) = guest.poll_event() {
                    if event == Event::SampleDue {
                        guest.handle_row(now, &Vitals::default());
                    }
                }
                while let Some(sent) = guest.poll_transmit() {
                    if let Some(to) = others.iter().position(|a| sent.to == Destination::Peer(*a)) {
                        stage.handle_datagram(now, to, &sent.payload);
                    }
                }
            }
            let c = guest.engine().counters();
            [c.rows_new, c.rows_received, c.rows_sent, c.rx_datagrams, c.tx_datagrams]
        });
        let [new, received, sent, came, went] = std::array::from_fn(|i| (after[i] - before[i] + 5) / 10);
        assert_eq!(new, 499);
        assert!(received < 510 && (480..530).contains(&sent), "{received} rows received, {sent} sent");
        assert!([came, went].iter().all(|n| (34..44).contains(n)), "{came} datagrams came, {went} went");
        let table = guest.snapshot(now);
        assert!(table.nodes.iter().all(|n| n.state == MemberState::Alive && n.avoided.is_none()));
    }
}
