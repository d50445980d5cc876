//! The simulation's event loop.

mod driver;
mod host;
mod inspect;
mod lifecycle;
mod parallel;

pub use host::Host;

use crate::attacker::{AttackStats, Attacker};
use crate::machine::Workload;
use crate::model::{Model, ObservedRow};
use crate::queue::Queue;
use crate::{Network, Rng, network::DropReason};
use driver::{Effect, Input};
use peermon_gossip::Version;
use peermon_model::{Instant, MemberState};
use peermon_node::{Config, Destination, Node, Transmit};
use std::net::SocketAddr;
use std::time::Duration;

#[derive(Debug)]
enum Step {
    /// A datagram reaches the receiver's rate limiter.
    Ingress {
        to: usize,
        from: SocketAddr,
        payload: Vec<u8>,
    },
    /// A datagram leaves the rate limiter and is delivered.
    Deliver {
        to: usize,
        from: SocketAddr,
        payload: Vec<u8>,
    },
    /// A node's timer fires, or a paused node resumes.
    Wake { host: usize },
    /// The attacker sends a datagram.
    Attack,
}

/// A simulated cluster: hosts, a network and a clock. Hosts are identified by their index.
#[derive(Debug)]
pub struct World {
    /// The current simulated time.
    pub now: Instant,
    /// All hosts, including those without a running daemon.
    pub hosts: Vec<Host>,
    /// The network that connects the hosts.
    pub network: Network,
    /// The main random number generator.
    pub rng: Rng,
    /// The configuration for newly started nodes. Name, addresses and seeds are set per node.
    pub template: Config,
    /// The gossip key of newly added hosts.
    key: peermon_trust::ClusterKey,
    /// The workload of newly added hosts.
    pub workload: Workload,
    /// Whether every vital of newly added hosts changes in every period.
    pub stress: bool,
    /// Whether newly started nodes advertise an unreachable address before their real one, like a
    /// private address seen from another site.
    pub unroutable_first_address: bool,
    /// Number of threads used for large worlds. It does not affect the results.
    pub threads: usize,
    queue: Queue<Step>,
    attacker: Option<Attacker>,
    model: Model,
    record_cache: std::sync::Arc<crate::record_cache::RecordCache>,
    /// A separate generator for checks and measurements, so that they do not alter the run.
    observer_rng: Rng,
    last_check: Instant,
    /// Scratch buffer, reused to avoid allocation.
    effects: Vec<Effect>,
    /// The host that failed the previous convergence check.
    last_unconverged: std::cell::Cell<usize>,
}

/// Number of version ticks (two seconds) by which a row may lag and still count as fresh.
const FRESH_TICKS: i32 = 128;
/// Additional latency of multicast discovery datagrams.
const MULTICAST_DELAY: Duration = Duration::from_millis(1);
/// Largest world in which the affected host's table is checked after every step.
const FULL_CHECK_HOSTS_MAX: usize = 60;
/// Interval between checks of clocks, link counts and, in large worlds, sampled tables.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum payload that a node may send: 1,400 bytes minus IPv6 and UDP headers.
const PAYLOAD_LIMIT: usize = 1_352;
/// Datagrams buffered for a paused process. This approximates a 200 kB socket buffer, including the
/// kernel's per-packet overhead.
const SOCKET_BUFFER: usize = 256;

impl World {
    /// Creates a world without hosts.
    pub fn new(seed: u64) -> Self {
        let mut template = Config::named("template".parse().expect("a valid name"));
        template.gossip.discovery = false;
        World {
            now: Instant::ZERO,
            hosts: Vec::new(),
            network: Network::default(),
            rng: Rng::new(seed),
            template,
            key: peermon_trust::ClusterKey::new([7; 32]),
            workload: Workload::default(),
            stress: false,
            unroutable_first_address: false,
            threads: 1,
            queue: Queue::new(),
            attacker: None,
            model: Model::default(),
            record_cache: std::sync::Arc::default(),
            observer_rng: Rng::new(!seed),
            last_check: Instant::ZERO,
            effects: Vec::new(),
            last_unconverged: std::cell::Cell::new(0),
        }
    }

    /// Stops the reference model from panicking when a healthy node is declared down, so that
    /// benchmarks can count such events.
    pub fn allow_false_positives(&mut self) {
        self.model.allow_false_positives = true;
    }

    /// Advances the simulation by `duration`.
    pub fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        if !self.try_run_parallel(end) {
            while let Some((at, step)) = self.queue.pop_until(end) {
                self.now = at;
                self.step(step);
            }
        }
        self.now = end;
    }

    /// Runs until `done` returns `true`, polling every 10 ms, and returns the simulated time taken.
    ///
    /// # Panics
    ///
    /// Panics with `description` after `timeout`.
    pub fn run_until(
        &mut self,
        timeout: Duration,
        description: &str,
        mut done: impl FnMut(&World) -> bool,
    ) -> Duration {
        let start = self.now;
        while !done(self) {
            assert!(
                self.now - start < timeout,
                "timed out after {timeout:?}: {description}"
            );
            self.run_for(Duration::from_millis(10));
        }
        self.now - start
    }

    /// Injects malicious datagrams at `rate` per second, or stops if `rate` is `None`.
    pub fn set_attack(&mut self, rate: Option<f64>) {
        let was_active = self.attacker.as_ref().is_some_and(Attacker::is_active);
        let seed = self.hosts.len() as u64 ^ self.now.as_nanos();
        self.attacker
            .get_or_insert_with(|| Attacker::new(seed))
            .set_rate(rate.unwrap_or(0.0));
        if rate.is_some() && !was_active {
            self.queue.push(self.now, Step::Attack);
        }
    }

    /// Returns the number of malicious datagrams sent so far.
    pub fn attack_stats(&self) -> AttackStats {
        self.attacker.as_ref().map(|a| a.sent).unwrap_or_default()
    }

    fn step(&mut self, step: Step) {
        let host = match step {
            Step::Ingress { to, from, payload } if self.network.is_rate_limited(to) => {
                if let Some(at) = self.network.receive(self.now, to, payload.len()) {
                    self.queue.push(at, Step::Deliver { to, from, payload });
                }
                to
            }
            Step::Ingress { to, from, payload } | Step::Deliver { to, from, payload } => {
                self.dispatch(to, Input::Datagram { from, payload });
                to
            }
            Step::Wake { host } => {
                self.dispatch(host, Input::Wake);
                host
            }
            Step::Attack => return self.inject_attack(),
        };

        if self.hosts.len() <= FULL_CHECK_HOSTS_MAX {
            self.check(host);
        }
        if self.is_check_due(self.now) {
            self.run_periodic_checks(self.now);
        }
    }

    fn inject_attack(&mut self) {
        let Some(attacker) = &mut self.attacker else {
            return;
        };
        let addresses: Vec<_> = self.hosts.iter().map(|host| host.address).collect();
        if let Some((from, to, payload)) = attacker.forge(self.now, &addresses) {
            self.queue
                .push(self.now, Step::Ingress { to, from, payload });
        }
        if let Some(delay) = attacker.next_delay() {
            self.queue.push(self.now + delay, Step::Attack);
        }
    }

    fn dispatch(&mut self, i: usize, input: Input) {
        self.run_host(i, |host, now, effects| {
            host.handle_input(now, input, effects);
        });
    }

    /// Processes the pending output of host `i`.
    fn drain(&mut self, i: usize) {
        self.run_host(i, Host::drain);
    }

    /// Runs `action` on host `i` and applies the resulting effects.
    fn run_host(&mut self, i: usize, action: impl FnOnce(&mut Host, Instant, &mut Vec<Effect>)) {
        let mut effects = std::mem::take(&mut self.effects);
        action(&mut self.hosts[i], self.now, &mut effects);
        effects
            .drain(..)
            .for_each(|effect| self.apply_effect(i, effect));
        self.effects = effects;
    }

    fn apply_effect(&mut self, i: usize, effect: Effect) {
        match effect {
            Effect::Dropped(reason) => self.network.drops.count(reason),
            Effect::Transition {
                id,
                incarnation,
                state,
            } => {
                let j = self.model.host(id.nid());
                self.hosts[i].record_transition(self.now, j, state);
                self.model
                    .check_transition(self.now, &self.network, i, j, incarnation.0, state);
            }
            Effect::Published {
                incarnation,
                version,
                row,
                offset,
            } => {
                self.model
                    .record_published(self.now, i, incarnation, version, row, offset);
            }
            Effect::Sent(transmit) => self.send(i, transmit),
            Effect::WakeAt(at) => self.queue.push(at, Step::Wake { host: i }),
        }
    }

    fn send(&mut self, i: usize, transmit: Transmit) {
        let from = self.hosts[i].address;
        let bytes = transmit.payload.len();
        assert!(
            bytes <= PAYLOAD_LIMIT,
            "host {i} sent an oversized datagram of {bytes} bytes"
        );

        match transmit.to {
            Destination::Peer(address) => {
                let Some(to) = host::index_of(address).filter(|to| *to < self.model.hosts()) else {
                    return self.network.drops.count(DropReason::NoHost);
                };
                if let Some(attacker) = &mut self.attacker {
                    attacker.observe(self.now, from, to, &transmit.payload);
                }

                let [first, second] = self.network.send(&mut self.rng, self.now, i, to, bytes);
                if let Some(delay) = second {
                    self.queue.push(
                        self.now + delay,
                        Step::Ingress {
                            to,
                            from,
                            payload: transmit.payload.clone(),
                        },
                    );
                }
                if let Some(delay) = first {
                    self.queue.push(
                        self.now + delay,
                        Step::Ingress {
                            to,
                            from,
                            payload: transmit.payload,
                        },
                    );
                }
            }
            Destination::Discovery => {
                for to in (0..self.model.hosts()).filter(|to| *to != i) {
                    let copies = self.network.send(&mut self.rng, self.now, i, to, bytes);
                    for delay in copies.into_iter().flatten() {
                        self.queue.push(
                            self.now + delay + MULTICAST_DELAY,
                            Step::Ingress {
                                to,
                                from,
                                payload: transmit.payload.clone(),
                            },
                        );
                    }
                }
            }
        }
    }

    /// Checks one host's table against the reference model.
    fn check(&mut self, i: usize) {
        let host = &self.hosts[i];
        let Some(node) = &host.node else { return };
        let local = host.clock.to_local(self.now);
        let clock = node.engine().cluster_time(local);
        let offset = clock_offset(node, local, self.now);

        for (k, member) in node
            .engine()
            .states()
            .enumerate()
            .filter(|(_, h)| h.version != Version::NONE)
        {
            let j = self.model.host_cached(i, k, member.nid);
            let age = member.version.age(clock);
            self.model.check_row(
                self.now,
                i,
                j,
                ObservedRow {
                    version: member.version,
                    codes: member.codes,
                    age,
                    offset,
                },
            );
        }
    }

    /// Checks every table against the reference model, and panics on a violation.
    pub fn check_all(&mut self) {
        for i in 0..self.hosts.len() {
            self.check(i);
        }
    }

    fn is_check_due(&self, now: Instant) -> bool {
        now - self.last_check >= CHECK_INTERVAL
    }

    /// Runs the periodic checks that became due at `due`.
    fn run_periodic_checks(&mut self, due: Instant) {
        self.last_check = due;
        self.model.record_network(self.now, &self.network);
        for (i, host) in self.hosts.iter().enumerate() {
            let Some(node) = &host.node else { continue };
            let local = host.clock.to_local(self.now);
            self.model
                .check_clock(self.now, i, clock_offset(node, local, self.now));
            self.model.check_links(i, node.engine().links_open());
        }

        if self.hosts.len() <= FULL_CHECK_HOSTS_MAX {
            for i in 0..self.hosts.len() {
                self.check_agreement(i);
            }
            return;
        }

        // In large worlds, check one random host and one tracked observer.
        let random = self.observer_rng.below(self.hosts.len());
        let tracked = self
            .model
            .nearest_tracked(self.observer_rng.below(self.hosts.len()));
        for i in [random, tracked] {
            self.check(i);
            self.check_agreement(i);
        }
    }

    /// Checks that host `i`'s cluster clock agrees with those of its live members.
    fn check_agreement(&mut self, i: usize) {
        let host = &self.hosts[i];
        let Some(node) = &host.node else { return };
        let own_offset = clock_offset(node, host.clock.to_local(self.now), self.now);
        let skewed = node.engine().states().any(|member| {
            let j = self.model.host(member.nid);
            let other = &self.hosts[j];
            if self.model.has_recent_fault(self.now, j) {
                return false;
            }

            // Skip old rows, which may belong to an earlier incarnation.
            let is_fresh = member.state == MemberState::Alive
                && member.version != Version::NONE
                && other.published.ticks_since(member.version) < FRESH_TICKS;
            let peer = other
                .node
                .as_ref()
                .filter(|_| is_fresh && other.paused_until <= self.now);
            peer.is_some_and(|n| {
                (clock_offset(n, other.clock.to_local(self.now), self.now) - own_offset).abs()
                    > crate::model::CLOCK_TOLERANCE_MICROS
            })
        });
        self.model.check_agreement(self.now, i, skewed);
    }
}

/// Returns a node's cluster clock minus world time, in microseconds.
fn clock_offset(node: &Node, local: Instant, now: Instant) -> i64 {
    node.engine().cluster_time(local).0 as i64 - now.as_micros() as i64
}
