//! The gossip state machine. Each submodule implements one part of `docs/internals/gossip.md`.

mod black_hole;
mod changes;
mod claims;
mod clock;
mod failure_detector;
mod flush;
mod index;
mod join;
mod keys;
mod link;
mod members;
mod missing_bases;
mod overlay;
mod pace;
mod peer_versions;
mod probe;
mod receive;
mod records;
mod repair;
mod rows;
mod suspicions;
mod sync;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod view;
mod wave;
mod zones;

pub use claims::ClaimError;
pub use view::{ClockInfo, LinkInfo, LinkRole, MemberRef};

use crate::config::{Config, consts};
use crate::counters::Counters;
use crate::rng::Rng;
use crate::time::Version;
use crate::wire::packet::{Header, HeaderError, Hello, Kind, LINK_HEADER};
use clock::Clock;
use join::Contacts;
use keys::Rotation;
use link::Link;
pub use members::SignedRecord;
use members::{Handle, LOCAL, Members};
use overlay::Overlay;
pub use pace::{Deadbands, PaceInfo};
use peermon_model::vitals::SLOTS;
use peermon_model::{
    Incarnation, Instant, MemberState, NodeId, NodeName, Record, Sequence, TokenBucket, ZoneName,
    ZoneSummary,
};
use peermon_trust::{CookieKey, Keyring, NodeKey, SessionIdentity};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The destination of a datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Destination {
    /// A unicast address.
    Peer(SocketAddr),
    /// The multicast discovery group.
    Discovery,
}

/// A datagram to send.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transmit {
    /// The destination.
    pub to: Destination,
    /// The UDP payload.
    pub payload: Vec<u8>,
}

/// A notification from the engine, returned by [`Engine::poll_event`].
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// A sample is due. The caller should collect vitals and call [`Engine::publish`].
    SampleDue,
    /// A member joined or changed state.
    Member {
        /// The member's id.
        id: NodeId,
        /// The member's name.
        name: NodeName,
        /// The new state.
        state: MemberState,
        /// The member's incarnation.
        incarnation: Incarnation,
    },
    /// A member published a new record.
    Record {
        /// The member's id.
        id: NodeId,
        /// The member's name.
        name: NodeName,
        /// The member's incarnation.
        incarnation: Incarnation,
        /// The record's sequence number.
        sequence: Sequence,
    },
    /// A remote zone became stale or recovered.
    Zone {
        /// The zone's name.
        name: ZoneName,
        /// Whether rows from the zone have stopped arriving.
        stale: bool,
    },

    /// The local incarnation was raised to supersede a conflicting record. The caller should
    /// persist it.
    Incarnation(Incarnation),
    /// A member acknowledged a probe.
    ProbeAcked {
        /// The member's id.
        id: NodeId,
        /// Arrival time of the acknowledgement.
        at: Instant,
        /// Round-trip time of the probe.
        rtt: Duration,
        /// Whether the member considers this node reachable, if it knows.
        reaches_local: Option<bool>,
    },
    /// A member has probed this node.
    Probed {
        /// The member's id.
        id: NodeId,
        /// Arrival time of the probe.
        at: Instant,
        /// Whether the member considers this node reachable, if it knows.
        reaches_local: Option<bool>,
    },
    /// Another machine uses this node's key, typically from a cloned disk image. The caller should
    /// generate a new key.
    DuplicateId {
        /// The other machine's addresses.
        addresses: Vec<SocketAddr>,
    },
}

/// The reason a datagram could not be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SendError {
    /// The datagram exceeds the path MTU (`EMSGSIZE`).
    TooBig,
    /// There is no route (`ENETUNREACH`, `EHOSTUNREACH` and similar).
    Unreachable,
    /// The send buffer is full (`ENOBUFS`, `EAGAIN`).
    NoBuffers,
}

/// A cache of verified records, shared by the engines of one process.
///
/// It saves thousands of simulated nodes from verifying and storing the same records.
pub trait SharedRecords: Send + Sync + std::fmt::Debug {
    /// Returns the cached record with exactly this encoding.
    fn find(&self, signed: &[u8]) -> Option<Arc<SignedRecord>>;
    /// Caches a record whose signature has been verified.
    fn insert(&self, record: &Arc<SignedRecord>);
}

/// Publishing state of the local node.
#[derive(Debug)]
pub(crate) struct LocalState {
    /// The latest sample, which may not have been published.
    measured: [u8; SLOTS],
    /// Periods since the published value of each slot changed.
    periods_since_change: [u32; SLOTS],
    deadbands: Deadbands,
    /// The zone summary to attach to the next row.
    summary: Option<ZoneSummary>,
    /// Whether the next row must be sent in full. After a restart or clock step, the versions that
    /// peers hold are not valid delta bases.
    send_full_row: bool,
    rows_published: u32,
    /// The value of `rows_published` at which to flood a row and rebuild the tree.
    explore_at: u32,
    /// Number of conflicts with another session that uses this node's key.
    conflicts: u32,
    last_conflict: Instant,
}

/// The gossip state machine of one node.
///
/// The engine does no I/O and never blocks. The `now` passed to its methods must be monotonic.
/// After each `handle_*` call, drain [`Engine::poll_transmit`] and [`Engine::poll_event`], and
/// arrange to call [`Engine::handle_timeout`] at [`Engine::deadline`].
#[derive(Debug)]
pub struct Engine {
    config: Config,
    key: NodeKey,
    keyring: Keyring,
    rotation: Rotation,
    /// The highest refused incarnation of revoked and forgotten nodes.
    blocked: BTreeMap<NodeId, Incarnation>,
    identity: SessionIdentity,
    members: Members,
    overlay: Overlay,
    zones: zones::Zones,
    claims: claims::Claims,
    /// Open links, indexed by link id.
    links: Vec<Option<Link>>,
    links_opened: u64,
    /// First packet counter of a new link. Lower values may have been used as nonces.
    counter_floor: u64,
    /// Number of origins whose parent is each link.
    origins_per_link: Vec<u32>,
    clock: Clock,
    rng: Rng,
    shared: Option<Arc<dyn SharedRecords>>,
    fact_cache: crate::wire::record::FactCache,
    secret: [u8; 32],
    secrets_used: u64,
    cookie_key: CookieKey,
    contacts: Contacts,
    probes: probe::ProbeState,
    local: LocalState,
    pace: pace::Pace,
    /// Fingerprints of all live members and of those in the local zone.
    set_hash: (u64, u64),
    /// Cached median budget of the live members.
    median_budget: OnceLock<Option<f64>>,
    /// Times at which records were rejected, by nid.
    rejected: BTreeMap<u64, Instant>,
    /// The newest row version among removed members.
    removed_version: Version,
    /// Token bucket for `rate_max`, in bytes.
    send_limit: TokenBucket,
    publish_at: Instant,
    /// Deadline for repeating the last row if the caller supplies no sample.
    republish_at: Instant,
    check_at: Instant,
    check_stage: u8,
    repair: repair::TreeRepair,
    /// Lower bound on `last_heard` of the live peers in this zone, which avoids most table scans.
    oldest_heard: Instant,
    housekeep_at: Instant,
    /// Suspicions are suppressed until this time after a local pause.
    stalled_until: Instant,
    /// End of the last local pause that was longer than `remove_after`.
    resumed_at: Option<Instant>,
    leaving: bool,
    initial_sync: join::InitialSync,
    builder: flush::PacketBuilder,
    // Scratch buffers for receiving and forwarding rows.
    row_batch: Vec<crate::wire::rows::Row>,
    forwards: Vec<rows::PendingForward>,
    forward_indices: Vec<usize>,
    transmits: VecDeque<Transmit>,
    events: VecDeque<Event>,
    counters: Counters,
}

impl Engine {
    /// Creates an engine whose table contains only the local node.
    ///
    /// The id, salt, sequence and flags of `record` are overwritten. `seed` must be
    /// cryptographically random, because salts, nonces and cookies derive from it.
    pub fn new(
        mut config: Config,
        key: NodeKey,
        keyring: Keyring,
        mut record: Record,
        deadbands: Deadbands,
        seed: [u8; 32],
        now: Instant,
    ) -> Self {
        let mut salt = [0; 16];
        salt.copy_from_slice(&derive_secret(&seed, b"salt", 0)[..16]);
        let identity = SessionIdentity { id: key.id(), salt };

        record.id = identity.id;
        record.salt = salt;
        record.sequence = Sequence(1);
        record.left = false;
        record.listen_only = config.listen_only;
        record.period = config.period;
        if config.budget > 0 {
            // Leave bandwidth for records, or new nodes could not join.
            config.budget = config
                .budget
                .min((config.rate_max * consts::ROWS_RATIO_MAX) as u32)
                .max(1);
        }
        record.budget = config.budget;
        record.key_held = keyring.newest();
        let signed = crate::wire::record::sign(&mut record, &key);

        let mut members = Members::default();
        let mut zones = zones::Zones::new(record.zone.clone(), now);
        let signed_record = SignedRecord::new(record, signed);
        let local_member =
            members::Member::new(signed_record, zones::LOCAL_ZONE, MemberState::Alive, now);
        let mut overlay = Overlay::new(local_member.nid());
        let set_hash = local_member.fingerprint();
        if !config.listen_only {
            overlay.insert(local_member.nid(), LOCAL);
            zones.insert(zones::LOCAL_ZONE, local_member.nid(), LOCAL, now);
        }
        members.insert(local_member);

        let mut rng_seed = [0; 8];
        rng_seed.copy_from_slice(&derive_secret(&seed, b"rng", 0)[..8]);
        let mut engine = Engine {
            contacts: Contacts::new(&config, now),
            probes: probe::ProbeState::new(now),
            key,
            rotation: Rotation::default(),
            blocked: BTreeMap::new(),
            keyring,
            identity,
            members,
            overlay,
            zones,
            claims: claims::Claims::new(now),
            links: Vec::new(),
            links_opened: 0,
            counter_floor: 1,
            origins_per_link: vec![0; consts::LINKS_MAX],
            clock: Clock::new(now),
            rng: Rng::new(u64::from_le_bytes(rng_seed)),
            cookie_key: CookieKey::new(&derive_secret(&seed, b"cookies", 0)),
            shared: None,
            fact_cache: Default::default(),
            secret: seed,
            secrets_used: 0,
            local: LocalState {
                measured: [peermon_model::quantity::ABSENT; SLOTS],
                periods_since_change: [0; SLOTS],
                deadbands,
                summary: None,
                send_full_row: true,
                rows_published: 0,
                explore_at: consts::EXPLORE_FIRST,
                conflicts: 0,
                last_conflict: now,
            },
            pace: pace::Pace::new(),
            median_budget: OnceLock::new(),
            rejected: BTreeMap::new(),
            removed_version: Version::NONE,
            set_hash: if config.listen_only {
                (0, 0)
            } else {
                (set_hash, set_hash)
            },
            send_limit: TokenBucket::new(
                config.rate_max,
                config.rate_max * consts::BURST_SECONDS,
                now,
            ),
            publish_at: Instant::NEVER,
            republish_at: Instant::NEVER,
            check_at: Instant::NEVER,
            check_stage: 0,
            repair: repair::TreeRepair::default(),
            oldest_heard: now,
            housekeep_at: now,
            stalled_until: Instant::ZERO,
            resumed_at: None,
            leaving: false,
            initial_sync: join::InitialSync::finished(now),
            builder: flush::PacketBuilder::default(),
            row_batch: Vec::new(),
            forwards: Vec::new(),
            forward_indices: Vec::new(),
            transmits: VecDeque::new(),
            events: VecDeque::new(),
            counters: Counters::default(),
            config,
        };

        // Delay the first sample so that rates cover a meaningful interval.
        engine.schedule_wave(now, engine.config.period / 4);
        engine
    }

    /// Installs a record cache shared with other engines in this process.
    pub fn share_records(&mut self, shared: Arc<dyn SharedRecords>) {
        shared.insert(&self.members.at(LOCAL).signed);
        self.shared = Some(shared);
    }

    /// Processes a received datagram, decrypting it in place. Invalid datagrams are counted and
    /// dropped.
    pub fn handle_datagram(&mut self, now: Instant, from: SocketAddr, datagram: &mut [u8]) {
        self.counters.rx_datagrams += 1;
        self.counters.rx_bytes += (datagram.len() + consts::IP_UDP_HEADER_BYTES) as u64;

        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        if !self.config.allow.allows(from.ip()) {
            self.counters.dropped_address += 1;
            return;
        }

        match Header::read(datagram) {
            Err(HeaderError::Truncated) => self.counters.dropped_short += 1,
            Err(HeaderError::UnsupportedVersion) => self.counters.dropped_version += 1,
            Ok(Header::Link {
                kind,
                ring,
                key_id: key,
                tag,
                counter,
            }) => {
                if let Some((link_id, body)) = self.decrypt(now, from, datagram, key, tag, counter)
                {
                    self.handle_link_packet(now, link_id, from, kind, ring, key, counter, body);
                }
            }
            Ok(Header::Hello {
                kind,
                key_id,
                nonce,
            }) => self.handle_connectionless(now, from, kind, key_id, nonce, datagram),
        }
    }

    /// Runs all timers that have expired at `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        let deadline = self.deadline();
        if deadline != Instant::NEVER && now - deadline > consts::TIMER_TOLERANCE {
            self.handle_local_pause(now, now - deadline);
        }

        if now >= self.publish_at {
            self.start_wave(now);
        }
        if now >= self.republish_at {
            self.republish(now);
        }
        // Several checks can be due after a pause.
        while now >= self.check_at {
            self.run_wave_check(now);
        }

        self.handle_contact_timers(now);
        if now >= self.initial_sync.idle_deadline {
            self.finish_initial_sync(now);
        }
        if now >= self.housekeep_at {
            self.housekeep(now);
        }

        // Links go last because the steps above may have queued data.
        for link_id in 0..self.links.len() {
            self.handle_link_timers(now, link_id);
        }
    }

    /// Returns the time at which [`Engine::handle_timeout`] must next be called.
    pub fn deadline(&self) -> Instant {
        let links = self.links.iter().flatten().map(Link::deadline);
        links
            .chain([
                self.publish_at,
                self.republish_at,
                self.check_at,
                self.contacts.deadline,
                self.housekeep_at,
                self.initial_sync.idle_deadline,
            ])
            .min()
            .expect("the list is not empty")
    }

    /// Returns the next datagram to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.transmits.pop_front()
    }

    /// Returns the next event.
    pub fn poll_event(&mut self) -> Option<Event> {
        if self.events.is_empty() && self.events.capacity() > consts::EVENTS_IDLE_CAPACITY {
            // Release the memory: a large partition produces thousands of events at once.
            self.events = VecDeque::new();
        }
        self.events.pop_front()
    }

    /// Records a failed send. [`SendError::TooBig`] lowers the payload limit for that peer.
    pub fn handle_send_error(&mut self, _now: Instant, to: SocketAddr, error: SendError) {
        match error {
            SendError::NoBuffers => self.counters.send_no_buffers += 1,
            SendError::Unreachable => self.counters.send_unreachable += 1,
            SendError::TooBig => {
                self.counters.send_too_big += 1;
                self.links
                    .iter_mut()
                    .flatten()
                    .filter(|l| l.addr == to)
                    .for_each(Link::reduce_payload);
            }
        }
    }

    /// Returns the protocol counters.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    fn now_version(&self, now: Instant) -> Version {
        self.clock.at(now).version()
    }

    fn link(&mut self, link_id: usize) -> &mut Link {
        self.links[link_id].as_mut().expect("link is open")
    }

    /// Returns a link, or `None` if it has been closed.
    fn try_link(&mut self, link_id: usize) -> Option<&mut Link> {
        self.links.get_mut(link_id)?.as_mut()
    }

    /// Returns the ids of all open links, without borrowing the engine.
    fn link_indices(&self) -> impl Iterator<Item = usize> + use<> {
        let mut present = [false; consts::LINKS_MAX];
        present
            .iter_mut()
            .zip(&self.links)
            .for_each(|(is_open, link)| *is_open = link.is_some());
        (0..self.links.len()).filter(move |l| present[*l])
    }

    fn link_to_member(&self, handle: Handle) -> Option<usize> {
        self.links
            .iter()
            .position(|l| l.as_ref().is_some_and(|l| l.member == Some(handle)))
    }

    fn link_to_session(&self, peer: &SessionIdentity) -> Option<usize> {
        self.links
            .iter()
            .position(|l| l.as_ref().is_some_and(|l| l.peer == *peer))
    }

    /// Opens a link to `peer` and returns its id, or `None` if no slot can be freed.
    fn open_link(
        &mut self,
        now: Instant,
        peer: SessionIdentity,
        member: Option<Handle>,
        addr: SocketAddr,
        key_id: u8,
    ) -> Option<usize> {
        if self.is_revoked(peer.id) {
            self.counters.dropped_refused += 1;
            return None;
        }

        let slot = match self.links.iter().position(Option::is_none) {
            Some(i) => i,
            None if self.links.len() < consts::LINKS_MAX => {
                self.links.push(None);
                self.links.len() - 1
            }
            None => {
                // Evict joining peers and retired links first.
                let is_evictable = |l: &Link| !l.ring && !l.peer_ring && !l.listener;
                let last_heard = |l: &usize| self.links[*l].as_ref().map(|l| l.last_heard);
                let victim = self
                    .link_indices()
                    .filter(|l| self.links[*l].as_ref().is_some_and(is_evictable))
                    .min_by_key(last_heard);
                // A listener can use any other node, whereas a member may have no alternative.
                let is_listener = |l: &usize| self.links[*l].as_ref().is_some_and(|l| l.listener);
                let oldest_listener = || {
                    self.link_indices()
                        .filter(is_listener)
                        .min_by_key(last_heard)
                };
                let Some(victim) = victim.or_else(|| member.and_then(|_| oldest_listener())) else {
                    self.counters.dropped_links += 1;
                    return None;
                };
                self.drop_link(now, victim);
                self.links
                    .resize_with(self.links.len().max(victim + 1), || None);
                victim
            }
        };

        self.links_opened += 1;
        let replay_floor = member
            .and_then(|h| self.members.get(h))
            .map_or(0, members::Member::replay_floor);
        let mut link = Link::new(
            peer,
            addr,
            key_id,
            self.counter_floor,
            replay_floor,
            self.links_opened,
            now,
        );
        if let Some(handle) = member {
            link.reserve(self.members.len());
            link.bind(handle, self.members.at(handle).zone);
        }
        self.links[slot] = Some(link);
        Some(slot)
    }

    /// Closes a link and requests the rows that it delivered from other links.
    fn drop_link(&mut self, now: Instant, link_id: usize) {
        let Some(link) = self.links.get_mut(link_id).and_then(Option::take) else {
            return;
        };
        self.counter_floor = self.counter_floor.max(link.next_counter);
        if let Some(member) = link.member.and_then(|h| self.members.get_mut(h)) {
            member.raise_replay_floor(link.replay_window.next());
        }

        self.regraft_orphans(now, link_id);
        self.origins_per_link[link_id] = 0;
        // Trim the empty slots left by a burst of joins.
        while self.links.last().is_some_and(Option::is_none) {
            self.links.pop();
        }
    }

    /// Encrypts and queues a link packet. Returns its counter and its length in bytes.
    fn send_on(
        &mut self,
        now: Instant,
        link_id: usize,
        kind: Kind,
        dict: &[u8],
        sections: &[u8],
    ) -> (u64, usize) {
        let time = self.clock.at(now);
        let (sending, identity) = (self.keyring.sending(), self.identity);
        let link = self.links[link_id].as_mut().expect("link is open");
        let peer_has_key = link.peer_key == sending
            || link
                .member
                .and_then(|h| self.members.get(h))
                .is_some_and(|m| m.record().key_held == sending);
        let key_id = if peer_has_key || self.keyring.key(link.peer_key).is_none() {
            sending
        } else {
            link.peer_key
        };
        let cluster_key = self.keyring.key(key_id).expect("key is in the keyring");

        let counter = link.next_counter;
        link.next_counter += 1;
        let (ack, ack_bitmap) = link.acks();
        let (echo, echo_delay) = link.echo(now);

        let mut payload = Vec::with_capacity(
            LINK_HEADER
                + crate::wire::packet::PREAMBLE_BYTES
                + dict.len()
                + 4
                + sections.len()
                + 16,
        );
        Header::Link {
            kind,
            ring: link.ring,
            key_id,
            tag: members::tag(&identity.salt),
            counter,
        }
        .write(&mut payload);
        crate::wire::packet::LinkPreamble {
            time,
            echo,
            echo_delay,
            ack,
            ack_bitmap,
        }
        .write(&mut payload);
        if !dict.is_empty() {
            crate::wire::packet::put_section(
                &mut payload,
                crate::wire::packet::section::DICT,
                dict,
            );
        }
        payload.extend_from_slice(sections);

        link.keys(&identity, key_id, cluster_key)
            .seal(counter, &mut payload, LINK_HEADER);
        link.on_ack_sent();
        let (to, bytes) = (link.addr, payload.len());
        self.transmit(Destination::Peer(to), payload);
        (counter, bytes)
    }

    /// Returns a batching delay of `delay.0` plus uniform jitter below `delay.1`.
    fn jittered(&mut self, delay: (Duration, Duration)) -> Duration {
        delay.0 + delay.1.mul_f64(self.rng.below(256) as f64 / 256.0)
    }

    /// Encrypts and queues a handshake message.
    fn send_hello(&mut self, to: Destination, key_id: u8, hello: &Hello<'_>) {
        let Some(cluster_key) = self.keyring.key(key_id) else {
            return;
        };
        let hello_key = peermon_trust::HelloKey::derive(cluster_key);
        let nonce = self.next_nonce();

        let mut payload = Vec::new();
        Header::Hello {
            kind: hello.kind(),
            key_id,
            nonce,
        }
        .write(&mut payload);
        hello.write(&mut payload);
        hello_key.seal(nonce, &mut payload, crate::wire::packet::HELLO_HEADER);
        self.transmit(to, payload);
    }

    fn next_nonce(&mut self) -> [u8; peermon_trust::NONCE_BYTES] {
        let mut nonce = [0; peermon_trust::NONCE_BYTES];
        self.secrets_used += 1;
        nonce.copy_from_slice(
            &derive_secret(&self.secret, b"nonce", self.secrets_used)[..peermon_trust::NONCE_BYTES],
        );
        nonce
    }

    fn transmit(&mut self, to: Destination, payload: Vec<u8>) {
        let bytes = payload.len() + consts::IP_UDP_HEADER_BYTES;
        // Cap the debt so that urgent traffic cannot block other traffic for long.
        self.send_limit
            .charge(bytes as f64, consts::DEBT_SECONDS * self.config.rate_max);
        self.counters.tx_datagrams += 1;
        self.counters.tx_bytes += bytes as u64;
        self.transmits.push_back(Transmit { to, payload });
    }

    fn emit_member_event(&mut self, handle: Handle) {
        let member = self.members.at(handle);
        let record = member.record();
        self.events.push_back(Event::Member {
            id: record.id,
            name: record.name.clone(),
            state: member.state,
            incarnation: record.incarnation,
        });
    }

    /// Shifts liveness timestamps after the local process was paused, so that peers are not blamed
    /// for the silence.
    fn handle_local_pause(&mut self, now: Instant, pause: std::time::Duration) {
        self.counters.stalls += 1;
        self.stalled_until = now + self.period();
        if pause > self.config.remove_after {
            self.resumed_at = Some(now);
        }

        for (_, member) in self.members.iter_mut() {
            member.last_heard = (member.last_heard + pause).min(now);
        }
        self.zones.handle_local_pause(now, pause);
        self.reset_versions_after_gap(pause);
        for link in self.links.iter_mut().flatten() {
            link.pings = 0;
            link.ping_at = Instant::NEVER;
        }
    }
}

/// Derives the `n`th independent secret for `label` from the seed.
fn derive_secret(seed: &[u8; 32], label: &[u8], n: u64) -> [u8; 32] {
    peermon_trust::derive_secret(seed, label, n)
}
