//! The whole world: what happens next, step by step.

mod ask;
mod host;
mod life;
mod side;
mod turn;

pub use host::Host;

use crate::hostile::{Attack, Attacker};
use crate::machine::Workload;
use crate::model::{Model, Shown};
use crate::queue::Queue;
use crate::{Network, Rng, network::DropReason};
use peermon_gossip::Version;
use peermon_model::{Instant, MemberState};
use peermon_node::{Config, Destination, Node, Transmit};
use std::net::SocketAddr;
use std::time::Duration;
use turn::{Deed, Input};

#[derive(Debug)]
enum Step {
    /// A datagram reaches a host's line.
    Reach { to: usize, from: SocketAddr, payload: Vec<u8> },
    /// It has passed the line and is in the host.
    Arrive { to: usize, from: SocketAddr, payload: Vec<u8> },
    /// A node may have something due, or a stopped one goes on.
    Wake { host: usize },
    /// The attacker sends something.
    Attack,
}

/// The whole world.
#[derive(Debug)]
pub struct World {
    /// Its time.
    pub now: Instant,
    /// Its machines.
    pub hosts: Vec<Host>,
    /// What lies between them.
    pub network: Network,
    /// Its chance.
    pub rng: Rng,
    /// How nodes are configured that start from now on: name, addresses and seeds are set for each.
    pub template: Config,
    /// What machines do that are added from now on.
    pub workload: Workload,
    /// Every vital of every machine changes every period.
    pub stress: bool,
    /// Hosts that start from now on tell an address first that leads nowhere, as a private one does at another site.
    pub two_addresses: bool,
    /// Processors that large worlds may take. What happens does not depend on it.
    pub threads: usize,
    queue: Queue<Step>,
    attacker: Option<Attacker>,
    model: Model,
    shared: std::sync::Arc<crate::shared::Shared>,
    /// Chance of whoever looks on: looking changes nothing.
    looker: Rng,
    looked_at: Instant,
    /// Used again and again.
    deeds: Vec<Deed>,
    /// The host that did not know all when last asked.
    ignorant: std::cell::Cell<usize>,
}

/// Rows up to this many ticks behind the newest are fresh: two seconds.
const FRESH_TICKS: i32 = 128;
/// The discovery group reaches every host that nothing cuts off.
const GATEWAY: Duration = Duration::from_millis(1);
/// Up to so many hosts, the table of the host that moved is checked after every step.
const CHECKED_EACH_STEP: usize = 60;
/// How often the rest is checked: clocks, limits, and in large worlds a table.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Datagram payloads are never larger: IPv6 and UDP headers make 1,400 bytes.
const PAYLOAD_LIMIT: usize = 1_352;
/// Datagrams a socket's buffer of some 200 kB holds while the process is stopped: small ones take most of their room for
/// the kernel's own notes.
const SOCKET_BUFFER: usize = 256;

impl World {
    /// An empty world.
    pub fn new(seed: u64) -> Self {
        let mut template = Config::named("template".parse().expect("a name"));
        template.discovery = false;
        World {
            now: Instant::ZERO,
            hosts: Vec::new(),
            network: Network::default(),
            rng: Rng::new(seed),
            template,
            workload: Workload::default(),
            stress: false,
            two_addresses: false,
            threads: 1,
            queue: Queue::new(),
            attacker: None,
            model: Model::default(),
            shared: std::sync::Arc::default(),
            looker: Rng::new(!seed),
            looked_at: Instant::ZERO,
            deeds: Vec::new(),
            ignorant: std::cell::Cell::new(0),
        }
    }

    /// From now on a running node that somebody calls down does not end the run: whoever measures counts those.
    pub fn count_false_alarms(&mut self) {
        self.model.alarms_are_counted = true;
    }

    /// Runs for a while.
    pub fn run_for(&mut self, d: Duration) {
        let end = self.now + d;
        if !self.run_side_by_side(end) {
            while let Some((at, step)) = self.queue.pop_until(end) {
                self.now = at;
                self.step(step);
            }
        }
        self.now = end;
    }

    /// Runs until `done` holds, checking every 10 ms; how long it took.
    ///
    /// # Panics
    /// If it does not hold in time.
    pub fn run_until(&mut self, most: Duration, what: &str, mut done: impl FnMut(&World) -> bool) -> Duration {
        let start = self.now;
        while !done(self) {
            assert!(self.now - start < most, "not within {most:?}: {what}");
            self.run_for(Duration::from_millis(10));
        }
        self.now - start
    }

    /// Begins to send hostile datagrams into the cluster, or ends it. What was sent so far can be asked of
    /// [`World::attack`].
    pub fn set_attack(&mut self, rate: Option<f64>) {
        let was_on = self.attacker.as_ref().is_some_and(Attacker::is_on);
        let seed = self.hosts.len() as u64 ^ self.now.as_nanos();
        self.attacker.get_or_insert_with(|| Attacker::new(seed)).set_rate(rate.unwrap_or(0.0));
        if rate.is_some() && !was_on {
            self.queue.push(self.now, Step::Attack);
        }
    }

    /// Hostile datagrams sent so far, by kind.
    pub fn attack(&self) -> Attack {
        self.attacker.as_ref().map(|a| a.sent).unwrap_or_default()
    }

    fn step(&mut self, step: Step) {
        let host = match step {
            Step::Reach { to, from, payload } if self.network.is_narrow(to) => {
                if let Some(at) = self.network.receive(self.now, to, payload.len()) {
                    self.queue.push(at, Step::Arrive { to, from, payload });
                }
                to
            }
            Step::Reach { to, from, payload } | Step::Arrive { to, from, payload } => {
                self.turn(to, Input::Datagram { from, payload });
                to
            }
            Step::Wake { host } => {
                self.turn(host, Input::Wake);
                host
            }
            Step::Attack => return self.strike(),
        };
        if self.hosts.len() <= CHECKED_EACH_STEP {
            self.check(host);
        }
        if self.is_look_due(self.now) {
            self.look_around(self.now);
        }
    }

    fn strike(&mut self) {
        let Some(attacker) = &mut self.attacker else { return };
        if let Some((from, to, payload)) = attacker.strike(self.now, &self.hosts) {
            self.queue.push(self.now, Step::Reach { to, from, payload });
        }
        if let Some(pause) = attacker.pause() {
            self.queue.push(self.now + pause, Step::Attack);
        }
    }

    fn turn(&mut self, i: usize, input: Input) {
        self.take_up(i, |host, now, deeds| host.take(now, input, deeds));
    }

    /// Takes what a node has to say after something was done to it.
    fn drain(&mut self, i: usize) {
        self.take_up(i, Host::drain);
    }

    /// Lets a host do something, and takes up what it did.
    fn take_up(&mut self, i: usize, what: impl FnOnce(&mut Host, Instant, &mut Vec<Deed>)) {
        let mut deeds = std::mem::take(&mut self.deeds);
        what(&mut self.hosts[i], self.now, &mut deeds);
        deeds.drain(..).for_each(|deed| self.carry_out(i, deed));
        self.deeds = deeds;
    }

    fn carry_out(&mut self, i: usize, deed: Deed) {
        match deed {
            Deed::Dropped(why) => self.network.drops.count(why),
            Deed::Told { id, incarnation, state } => {
                let j = self.model.host(id.nid());
                self.hosts[i].tell(self.now, j, state);
                self.model.check_told(self.now, &self.network, i, j, incarnation.0, state);
            }
            Deed::Published { life, version, row, offset } => {
                self.model.note_published(self.now, i, life, version, row, offset);
            }
            Deed::Sent(transmit) => self.send(i, transmit),
            Deed::Waits(at) => self.queue.push(at, Step::Wake { host: i }),
        }
    }

    fn send(&mut self, i: usize, t: Transmit) {
        let (from, bytes) = (self.hosts[i].address, t.payload.len());
        assert!(bytes <= PAYLOAD_LIMIT, "host {i} sends a datagram of {bytes} bytes");
        match t.to {
            Destination::Peer(address) => {
                let Some(to) = host::at(address).filter(|to| *to < self.model.hosts()) else {
                    return self.network.drops.count(DropReason::NoHost);
                };
                if let Some(attacker) = &mut self.attacker {
                    attacker.overhear(self.now, from, to, &t.payload);
                }
                let [first, second] = self.network.send(&mut self.rng, self.now, i, to, bytes);
                if let Some(delay) = second {
                    self.queue.push(self.now + delay, Step::Reach { to, from, payload: t.payload.clone() });
                }
                if let Some(delay) = first {
                    self.queue.push(self.now + delay, Step::Reach { to, from, payload: t.payload });
                }
            }
            Destination::Discovery => {
                for to in (0..self.model.hosts()).filter(|to| *to != i) {
                    let copies = self.network.send(&mut self.rng, self.now, i, to, bytes);
                    for delay in copies.into_iter().flatten() {
                        self.queue.push(self.now + delay + GATEWAY, Step::Reach { to, from, payload: t.payload.clone() });
                    }
                }
            }
        }
    }

    /// Holds one host's table against the reference model.
    fn check(&mut self, i: usize) {
        let host = &self.hosts[i];
        let Some(node) = &host.node else { return };
        let local = host.clock.at(self.now);
        let clock = node.engine().cluster_time(local);
        let offset = offset(node, local, self.now);
        for (k, held) in node.engine().states().enumerate().filter(|(_, h)| h.version != Version::NONE) {
            let j = self.model.host_of(i, k, held.nid);
            let age = held.version.age(clock);
            self.model.check_row(self.now, i, j, Shown { version: held.version, codes: held.codes, age, offset });
        }
    }

    /// Holds every table against the reference model.
    pub fn check_all(&mut self) {
        for i in 0..self.hosts.len() {
            self.check(i);
        }
    }

    fn is_look_due(&self, now: Instant) -> bool {
        now - self.looked_at >= LOOK_EVERY
    }

    /// What is checked now and then; it was due at `due`.
    fn look_around(&mut self, due: Instant) {
        self.looked_at = due;
        self.model.note_network(self.now, &self.network);
        for (i, host) in self.hosts.iter().enumerate() {
            let Some(node) = &host.node else { continue };
            let local = host.clock.at(self.now);
            self.model.check_clock(self.now, i, offset(node, local, self.now));
            self.model.check_links(i, node.engine().links_open());
        }
        if self.hosts.len() <= CHECKED_EACH_STEP {
            for i in 0..self.hosts.len() {
                self.check_agreement(i);
            }
            return;
        }
        // one table anywhere, and one of those whose past is remembered
        let anyone = self.looker.below(self.hosts.len());
        let watched = self.model.watched(self.looker.below(self.hosts.len()));
        for i in [anyone, watched] {
            self.check(i);
            self.check_agreement(i);
        }
    }

    /// Nodes that have been showing each other as alive agree on the clock.
    fn check_agreement(&mut self, i: usize) {
        let host = &self.hosts[i];
        let Some(node) = &host.node else { return };
        let mine = offset(node, host.clock.at(self.now), self.now);
        let apart = node.engine().states().any(|held| {
            let j = self.model.host(held.nid);
            let other = &self.hosts[j];
            if self.model.is_troubled(self.now, j) {
                return false;
            }
            // what it shows may be a former life's row
            let is_fresh = held.state == MemberState::Alive
                && held.version != Version::NONE
                && other.published.ticks_since(held.version) < FRESH_TICKS;
            let theirs = other.node.as_ref().filter(|_| is_fresh && other.stopped_until <= self.now);
            theirs.is_some_and(|n| (offset(n, other.clock.at(self.now), self.now) - mine).abs() > crate::model::AGREED)
        });
        self.model.check_agreement(self.now, i, apart);
    }
}

/// Microseconds by which a node's cluster clock is ahead of the world's.
fn offset(node: &Node, local: Instant, now: Instant) -> i64 {
    node.engine().cluster_time(local).0 as i64 - now.as_micros() as i64
}
