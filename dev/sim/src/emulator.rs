//! Emulates a large cluster around one real daemon (the *guest*), cheaply enough to run in real
//! time.
//!
//! Every emulated peer is a real gossip engine with its own key, record and workload, and responds
//! to probes. Only the peers linked to the guest keep a member table, and rows pass between
//! emulated peers without packets. The guest receives each row from one neighbour and forwards it
//! to one other, which is the average load on a node in a broadcast tree.

use crate::machine::{Machine, Workload, facts};
use crate::{Rng, record_cache::RecordCache};
use peermon_gossip::{Destination, Engine, Event, LinkRole};
use peermon_model::{Incarnation, Instant};
use peermon_node::{Config, GossipConfig, Identity, Node};
use peermon_trust::{Keyring, NodeKey};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Time for a row to travel one hop.
const HOP_DELAY: Duration = Duration::from_millis(9);
/// Growth in the number of rows per hop, tuned to match the datagram rate of a full simulation.
const FANOUT: usize = 3;
/// Time for which the guest is ignored while the seed finishes its initial sync. The seed would
/// otherwise redirect the guest to a peer that has no table.
const STARTUP_DELAY: Duration = Duration::from_millis(500);

/// A sans-IO state machine that plays every member of a cluster except the guest.
#[derive(Debug)]
pub struct ClusterEmulator {
    peers: Vec<Peer>,
    guest: SocketAddr,
    records: Arc<RecordCache>,
    /// Peers that keep a member table. The first is the seed.
    full_peers: Vec<usize>,
    /// The guest's ring neighbours, or just the seed until it has some.
    neighbours: Vec<usize>,
    /// Start of the current wave on the clock of the peers without a table. They receive no gossip,
    /// so the emulator keeps their clocks in sync.
    wave_start: Instant,
    ready_at: Instant,
    /// Deliveries that remain in the current wave.
    deliveries: VecDeque<(Instant, Delivery)>,
    out: VecDeque<(usize, Vec<u8>)>,
}

#[derive(Debug)]
struct Peer {
    engine: Engine,
    machine: Machine,
}

#[derive(Clone, Copy, Debug)]
enum Delivery {
    /// Deliver the rows from `hops` hops away to the given index in `neighbours`.
    Hop { hops: u32, neighbour: usize },
    /// Deliver to this peer all rows that it will not receive from the guest.
    Remaining(usize),
}

impl ClusterEmulator {
    /// Creates one peer per address, each publishing once a second with no bandwidth budget. The
    /// guest must use the first address as its seed.
    ///
    /// # Panics
    ///
    /// Panics if `addresses` is empty.
    pub fn new(addresses: &[SocketAddr], guest: SocketAddr, key: [u8; 32], now: Instant) -> Self {
        let mut rng = Rng::new(1);
        let records = Arc::<RecordCache>::default();
        let new_peer = |(i, address): (usize, &SocketAddr)| {
            let defaults = Config::named(format!("node-{i}").parse().expect("a valid name"));
            let config = Config {
                addresses: vec![*address],
                facts: facts(i),
                gossip: GossipConfig {
                    discovery: false,
                    budget: 0,
                    ..GossipConfig::default()
                },
                ..defaults
            };
            let seed = std::array::from_fn(|_| rng.next_u64() as u8);
            let identity = Identity {
                key: NodeKey::from_seed(&seed),
                incarnation: Incarnation(1),
            };
            let mut engine = Node::new(
                config,
                identity,
                Keyring::new(1, peermon_settings::RootSecret::new(&key).initial_key()),
                seed,
                now,
            )
            .into_engine();
            engine.share_records(records.clone());
            Peer {
                engine,
                machine: Machine::new(&mut rng, Workload::Mixed),
            }
        };
        let peers = addresses.iter().enumerate().map(new_peer).collect();

        let (deliveries, out) = Default::default();
        let mut emulator = ClusterEmulator {
            peers,
            guest,
            records,
            full_peers: vec![],
            neighbours: vec![0],
            wave_start: now,
            ready_at: now + STARTUP_DELAY,
            deliveries,
            out,
        };
        emulator.promote(now, 0);
        emulator
    }

    /// Handles a datagram from the guest to the peer with index `to`.
    pub fn handle_datagram(&mut self, now: Instant, to: usize, datagram: &[u8]) {
        if now < self.ready_at {
            return;
        }

        let at = if self.full_peers.contains(&to) {
            now
        } else {
            self.wave_start
        };
        let engine = &mut self.peers[to].engine;
        engine.handle_datagram(at, self.guest, &mut datagram.to_vec());
        if engine.counters().dropped_unknown_sender > 0 && !self.full_peers.contains(&to) {
            self.promote(now, to);
            return self.handle_datagram(now, to, datagram);
        }
        self.drain(at, to);
    }

    /// Runs the next due delivery and any expired timers.
    pub fn handle_timeout(&mut self, now: Instant) {
        if let Some((_, delivery)) = self.deliveries.pop_front_if(|(at, _)| *at <= now) {
            self.deliver(now, delivery);
        }

        for i in self.full_peers.clone() {
            if self.peers[i].engine.deadline() <= now {
                self.peers[i].engine.handle_timeout(now);
                if self.drain(now, i) && i == self.neighbours[0] {
                    self.begin_wave(now);
                }
            }
        }
    }

    /// Returns the time at which [`Self::handle_timeout`] must be called next.
    pub fn deadline(&self) -> Instant {
        let delivery = self
            .deliveries
            .front()
            .map_or(Instant::NEVER, |(at, _)| *at);
        self.full_peers
            .iter()
            .map(|i| self.peers[*i].engine.deadline())
            .fold(delivery, Instant::min)
    }

    /// Returns the next datagram for the guest, with the index of its sender.
    pub fn poll_transmit(&mut self) -> Option<(usize, Vec<u8>)> {
        self.out.pop_front()
    }

    /// Gives peer `i` a full member table.
    fn promote(&mut self, now: Instant, i: usize) {
        let time = self.peers[self.neighbours[0]].engine.cluster_time(now);
        self.peers[i].engine.preload(now, time, &self.records.all());
        self.full_peers.push(i);
    }

    /// Queues peer `i`'s datagrams for the guest. Returns `true` if the peer published a row.
    fn drain(&mut self, now: Instant, i: usize) -> bool {
        let Peer { engine, machine } = &mut self.peers[i];
        let sampled = std::iter::from_fn(|| engine.poll_event())
            .filter(|e| *e == Event::SampleDue)
            .count()
            > 0;
        if sampled {
            engine.publish(now, &machine.sample());
        }

        let sent = std::iter::from_fn(|| engine.poll_transmit());
        self.out.extend(
            sent.filter(|t| t.to == Destination::Peer(self.guest))
                .map(|t| (i, t.payload)),
        );
        sampled
    }

    fn begin_wave(&mut self, now: Instant) {
        let clock = self.peers[self.neighbours[0]].engine.cluster_time(now).0;
        if let Some(other) = (0..self.peers.len()).find(|i| !self.full_peers.contains(i)) {
            let behind =
                clock.saturating_sub(self.peers[other].engine.cluster_time(self.wave_start).0);
            self.wave_start += Duration::from_micros(behind) + HOP_DELAY / 2;
        }

        let links = |i: &usize| self.peers[*i].engine.links();
        let is_neighbour = |i: &usize| {
            links(i)
                .iter()
                .any(|l| l.address == self.guest && l.role == LinkRole::Ring)
        };
        let neighbours: Vec<usize> = self
            .full_peers
            .iter()
            .copied()
            .filter(is_neighbour)
            .collect();
        if !neighbours.is_empty() {
            self.neighbours = neighbours;
        }

        let neighbour_count = self.neighbours.len();
        let hops = (0..=self.hops(self.peers.len())).flat_map(|hops| {
            (0..neighbour_count).map(move |neighbour| Delivery::Hop { hops, neighbour })
        });
        // Stagger the deliveries, so that the guest wakes up for each datagram.
        let times = (0..).map(|n| now + HOP_DELAY + HOP_DELAY * n / neighbour_count as u32);
        self.deliveries = times.zip(hops).collect();
        let wave_end = self
            .deliveries
            .back()
            .map_or(now, |(at, _)| *at + 2 * HOP_DELAY);
        self.deliveries.extend(
            self.full_peers
                .iter()
                .map(|i| (wave_end, Delivery::Remaining(*i))),
        );
    }

    /// Returns the distance from `origin` to the neighbour that delivers its rows.
    fn hops(&self, origin: usize) -> u32 {
        (origin / self.neighbours.len() + 1).ilog(FANOUT)
    }

    fn deliver(&mut self, now: Instant, delivery: Delivery) {
        let peer_count = self.peers.len();
        let neighbour_count = self.neighbours.len();
        let (receiver, origins): (usize, Vec<usize>) = match delivery {
            Delivery::Hop { hops, neighbour } => (
                self.neighbours[neighbour],
                (neighbour..peer_count)
                    .step_by(neighbour_count)
                    .filter(|o| self.hops(*o) == hops)
                    .collect(),
            ),
            Delivery::Remaining(i) => (
                i,
                (0..peer_count)
                    .filter(|o| self.neighbours[(o + 1) % neighbour_count] != i)
                    .collect(),
            ),
        };

        for origin in origins {
            if matches!(delivery, Delivery::Hop { .. }) && !self.full_peers.contains(&origin) {
                self.peers[origin].engine.handle_timeout(self.wave_start);
                self.drain(self.wave_start, origin);
            }
            if let Ok([receiver, origin]) = self.peers.get_disjoint_mut([receiver, origin]) {
                receiver.engine.inject_row(
                    now,
                    &origin.engine,
                    matches!(delivery, Delivery::Hop { .. }),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{MemberState, Vitals};

    /// The guest's traffic should match that of a node in a fully simulated 500-node cluster.
    #[test]
    fn guest_receives_and_forwards_each_row_once() {
        let addresses: Vec<SocketAddr> = (0..500)
            .map(|i| ([10, 0, 0, 1], 1_000 + i).into())
            .collect();
        let (guest_address, others) = addresses.split_last().expect("the list is not empty");
        let mut now = Instant::ZERO;
        let mut emulator = ClusterEmulator::new(others, *guest_address, [2; 32], now);
        let config = Config {
            addresses: vec![*guest_address],
            gossip: GossipConfig {
                seeds: vec![others[0]],
                ..GossipConfig::default()
            },
            ..Config::named("guest".parse().expect("a valid name"))
        };
        let identity = Identity {
            key: NodeKey::from_seed(&[1; 32]),
            incarnation: Incarnation(1),
        };
        let mut guest = Node::new(
            config,
            identity,
            Keyring::new(1, peermon_settings::RootSecret::new(&[2; 32]).initial_key()),
            [3; 32],
            now,
        );

        let [before, after] = [30_500, 40_500].map(|end| {
            while now < Instant::from_millis(end) {
                now += Duration::from_micros(500);
                emulator.handle_timeout(now);
                while let Some((from, mut datagram)) = emulator.poll_transmit() {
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
                        emulator.handle_datagram(now, to, &sent.payload);
                    }
                }
            }

            let c = guest.engine().counters();
            [
                c.rows_new,
                c.rows_received,
                c.rows_sent,
                c.rx_datagrams,
                c.tx_datagrams,
            ]
        });

        let [new, received, sent, rx_datagrams, tx_datagrams] =
            std::array::from_fn(|i| (after[i] - before[i] + 5) / 10);
        assert_eq!(guest.engine().counters().clock_steps, 0);
        assert_eq!(new, 499);
        assert!(
            received < 510 && (480..530).contains(&sent),
            "{received} rows received, {sent} sent"
        );
        assert!(
            [rx_datagrams, tx_datagrams]
                .iter()
                .all(|n| (34..44).contains(n)),
            "{rx_datagrams} datagrams received, {tx_datagrams} sent"
        );
        let table = guest.snapshot(now);
        assert!(
            table
                .nodes
                .iter()
                .all(|n| n.state == MemberState::Alive && n.avoided.is_none())
        );
    }
}
