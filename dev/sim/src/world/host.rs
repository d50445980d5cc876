use super::World;
use crate::clock::HostClock;
use crate::machine::{Machine, facts};
use crate::probe::Mount;
use peermon_gossip::Version;
use peermon_model::{Incarnation, Instant, MemberState, NodeId, ZoneName};
use peermon_node::{Identity, Node};
use peermon_trust::{ClusterKey, Keyring, NodeKey};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::time::Duration;

/// A simulated machine and its daemon.
#[derive(Debug)]
pub struct Host {
    /// The node, if the daemon is running.
    pub node: Option<Node>,
    /// The gossip address.
    pub address: SocketAddr,
    /// The node ID, which persists across restarts.
    pub id: NodeId,
    /// The zone used the next time the daemon starts.
    pub zone: ZoneName,
    /// Bytes sent, with IP and UDP headers.
    pub tx_bytes: u64,
    /// Datagrams sent.
    pub tx_datagrams: u64,
    /// Bytes received by the daemon, with IP and UDP headers.
    pub rx_bytes: u64,
    /// Datagrams received by the daemon.
    pub rx_datagrams: u64,
    transitions: Vec<Transition>,
    /// Per member, whether its last reported state was anything but alive.
    not_alive: Vec<bool>,
    pub(super) seed: [u8; 32],
    pub(super) incarnation: u32,
    pub(super) clock: HostClock,
    /// The time at which a paused process resumes.
    pub(super) paused_until: Instant,
    /// Whether the pause is a system suspend, in which datagrams are dropped rather than buffered.
    pub(super) suspended: bool,
    /// Whether the process has been paused since it started.
    pub(super) was_paused: bool,
    pub(super) socket_buffer: Vec<(SocketAddr, Vec<u8>)>,
    pub(super) wake_at: Instant,
    /// The version of the last published row.
    pub(super) published: Version,
    pub(super) machine: Machine,
    pub(super) keyring: Keyring,
}

/// A member's state change, packed as time (in units of 10 us), host index (17 bits) and state (3
/// bits). Partitioning a large cluster produces about 10^8 of these.
#[derive(Clone, Copy, Debug)]
struct Transition(u64);

impl Transition {
    const TICK_NANOS: u64 = 10_000;
    const STATES: [MemberState; 5] = [
        MemberState::Alive,
        MemberState::Suspect,
        MemberState::Down,
        MemberState::Left,
        MemberState::Stale,
    ];

    fn new(at: Instant, member: usize, state: MemberState) -> Self {
        assert!(
            member < 1 << 17,
            "host {member} exceeds the limit of 131,072 hosts"
        );
        let state = Self::STATES
            .iter()
            .position(|s| *s == state)
            .expect("STATES lists every state");
        // Round up, so that the event never appears earlier than it occurred.
        Transition(
            at.as_nanos().div_ceil(Self::TICK_NANOS) << 20 | (member as u64) << 3 | state as u64,
        )
    }

    fn unpack(self) -> (Instant, usize, MemberState) {
        let at = Instant::ZERO + Duration::from_nanos((self.0 >> 20) * Self::TICK_NANOS);
        (
            at,
            (self.0 >> 3) as usize & ((1 << 17) - 1),
            Self::STATES[self.0 as usize & 7],
        )
    }
}

impl Host {
    pub(super) fn record_transition(&mut self, now: Instant, member: usize, state: MemberState) {
        if self.not_alive.len() <= member {
            self.not_alive.resize(member + 1, false);
        }

        let not_alive = state != MemberState::Alive;
        if not_alive || self.not_alive[member] {
            if self.transitions.len() == self.transitions.capacity() {
                // Grow slowly: doubling would waste gigabytes when a large cluster is partitioned.
                self.transitions
                    .reserve_exact(self.transitions.len() / 8 + 16);
            }
            self.transitions.push(Transition::new(now, member, state));
            self.not_alive[member] = not_alive;
        }
    }

    /// Discards the transitions recorded before `before`, to free memory.
    pub fn discard_transitions(&mut self, before: Instant) {
        self.transitions = self
            .transitions
            .iter()
            .copied()
            .filter(|t| t.unpack().0 >= before)
            .collect();
    }

    /// Returns the state changes reported by this host as `(time, member, state)`, oldest first.
    ///
    /// The initial discovery of a live member is omitted to save memory.
    pub fn transitions(&self) -> impl Iterator<Item = (Instant, usize, MemberState)> {
        self.transitions.iter().map(|t| t.unpack())
    }
}

/// The gossip port of every daemon.
const PORT: u16 = 19810;

/// Returns the address of a host.
fn address(host: usize) -> SocketAddr {
    let [_, a, b, c] = (host as u32 + 1).to_be_bytes();
    SocketAddr::from(([10, a, b, c], PORT))
}

/// Returns the host index that corresponds to `address`. The host may not exist.
pub(super) fn index_of(address: SocketAddr) -> Option<usize> {
    match address.ip() {
        IpAddr::V4(ip) if address.port() == PORT && ip.octets()[0] == 10 => {
            (u32::from_be_bytes(ip.octets()) as usize & 0xff_ffff).checked_sub(1)
        }
        _ => None,
    }
}

/// Maximum default clock drift, typical of a quartz oscillator.
const DRIFT_MAX: f64 = 50e-6;

impl World {
    /// Starts `n` hosts that use the first of them as their seed.
    pub fn start_cluster(&mut self, n: usize) {
        self.start_cluster_with_key(&self.key.clone(), n);
    }

    /// Like [`World::start_cluster`], with the given cluster key.
    pub fn start_cluster_with_key(&mut self, key: &ClusterKey, n: usize) {
        let first = self.hosts.len();
        for i in 0..n {
            let seeds = if i == 0 {
                vec![]
            } else {
                vec![self.hosts[first].address]
            };
            self.add_host_with_key(key.clone(), seeds);
        }
    }

    /// Starts `n` hosts that already have each other's records. This skips the join phase, which
    /// dominates memory use in large worlds.
    pub fn start_prejoined(&mut self, n: usize) {
        let first = self.hosts.len();
        for _ in 0..n {
            self.add_host(vec![]);
        }

        let clock = |w: &World, i: usize| {
            w.hosts[i]
                .node
                .as_ref()
                .expect("the node was just started")
                .engine()
                .cluster_time(w.local_time(i))
        };
        let time = (first..first + n)
            .map(|i| clock(self, i))
            .max()
            .expect("at least one host");
        let mut records: Vec<_> = self.hosts[first..]
            .iter()
            .filter_map(|h| Some(h.node.as_ref()?.engine().signed_record().clone()))
            .collect();
        // Insert in table order: 10^8 out-of-order insertions would take minutes.
        records.sort_by_key(|p| p.record.id.nid());

        for i in first..first + n {
            self.with_node(i, |node, now| node.preload(now, time, &records));
        }
    }

    /// Starts `n` hosts in the zone `name` and returns their indices. Their seeds are host 0 and
    /// the first of the new hosts.
    pub fn start_zone(&mut self, name: &str, n: usize) -> Range<usize> {
        let previous_zone =
            std::mem::replace(&mut self.template.zone, name.parse().expect("a valid name"));
        let first = self.hosts.len();
        for i in first..first + n {
            let seeds = [0, first]
                .into_iter()
                .filter(|s| *s < i)
                .map(address)
                .collect();
            self.add_host(seeds);
        }
        self.template.zone = previous_zone;
        first..first + n
    }

    /// Like [`World::start_zone`], but only the first new host contacts `via`, and the rest join
    /// through it. This avoids overloading host 0 in large worlds.
    pub fn start_zone_via(&mut self, name: &str, n: usize, via: usize) -> Range<usize> {
        let previous_zone =
            std::mem::replace(&mut self.template.zone, name.parse().expect("a valid name"));
        let first = self.hosts.len();
        for i in first..first + n {
            self.add_host(
                [if i == first { via } else { first }]
                    .into_iter()
                    .filter(|s| *s < i)
                    .map(address)
                    .collect(),
            );
        }
        self.template.zone = previous_zone;
        first..first + n
    }

    /// Adds a host, starts its daemon and returns its index.
    pub fn add_host(&mut self, seeds: Vec<SocketAddr>) -> usize {
        self.add_host_with_key(self.key.clone(), seeds)
    }

    /// Like [`World::add_host`], with the given cluster key.
    pub fn add_host_with_key(&mut self, key: ClusterKey, seeds: Vec<SocketAddr>) -> usize {
        let i = self.hosts.len();
        let mut seed = [0; 32];
        seed.chunks_mut(8)
            .for_each(|c| c.copy_from_slice(&self.rng.next_u64().to_le_bytes()));
        let id = NodeKey::from_seed(&seed).id();
        let mut machine = Machine::new(&mut self.rng, self.workload);
        machine.stress = self.stress;
        let drift = DRIFT_MAX * (2.0 * self.rng.next_f64() - 1.0);

        self.hosts.push(Host {
            node: None,
            address: address(i),
            id,
            zone: self.template.zone.clone(),
            tx_bytes: 0,
            tx_datagrams: 0,
            rx_bytes: 0,
            rx_datagrams: 0,
            transitions: Vec::new(),
            not_alive: Vec::new(),
            seed,
            incarnation: 0,
            clock: HostClock::new(Duration::from_secs_f64(1e6 * self.rng.next_f64()), drift),
            paused_until: Instant::ZERO,
            suspended: false,
            was_paused: false,
            socket_buffer: Vec::new(),
            wake_at: Instant::NEVER,
            published: Version::NONE,
            machine,
            keyring: Keyring::new(1, key),
        });

        self.model.add_host(id.nid());
        self.start(i, seeds);
        i
    }

    /// Gives host `i` a network file system for its node to probe, or changes the state of it.
    pub fn set_mount(&mut self, i: usize, mount: Mount) {
        self.hosts[i].machine.mount = Some(mount);
        self.with_node(i, |node, now| {
            node.handle_probe_targets(now, &[Mount::target()]);
        });
    }

    /// Starts or restarts the daemon on host `i`.
    pub fn start(&mut self, i: usize, seeds: Vec<SocketAddr>) {
        let mut config = self.template.clone();
        config.facts = facts(i);
        config.zone = self.hosts[i].zone.clone();
        config.name = format!("node-{i}").parse().expect("a valid name");
        let real = self.hosts[i].address;
        let unroutable = SocketAddr::from(([192, 168, (i >> 8) as u8, i as u8], PORT));
        config.addresses = if self.unroutable_first_address {
            vec![unroutable, real]
        } else {
            vec![real]
        };
        config.gossip.seeds = seeds;

        let mut entropy = [0; 32];
        entropy
            .chunks_mut(8)
            .for_each(|c| c.copy_from_slice(&self.rng.next_u64().to_le_bytes()));
        let now = self.local_time(i);
        let host = &mut self.hosts[i];
        host.incarnation += 1;
        host.published = Version::NONE;
        host.was_paused = false;
        host.not_alive.clear();
        self.model.record_start(self.now, i);

        let identity = Identity {
            key: NodeKey::from_seed(&host.seed),
            incarnation: Incarnation(host.incarnation),
        };
        let mut node = Node::new(config, identity, host.keyring.clone(), entropy, now);
        node.share_records(self.record_cache.clone());
        if host.machine.mount.is_some() {
            node.handle_probe_targets(now, &[Mount::target()]);
        }
        host.node = Some(node);
        host.wake_at = Instant::NEVER;
        self.drain(i);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_round_trips_to_host_index() {
        for host in [0, 1, 254, 255, 256, 65_535, 99_999] {
            assert_eq!(index_of(address(host)), Some(host));
        }
        for other in [
            "11.0.0.1:19810",
            "10.0.0.1:19811",
            "10.0.0.0:19810",
            "[::1]:19810",
        ] {
            assert_eq!(index_of(other.parse().expect("an address")), None);
        }
    }
}
