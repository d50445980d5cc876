//! A complete node as a sans-IO state machine, shared by the daemon and the simulator.
//!
//! [`Node`] combines the gossip engine with health tracking. It quantises samples into rows,
//! publishes facts and notices in a signed record, and exposes the cluster state as snapshots.
//! [`best`] ranks the nodes in a snapshot, and a [`Bidder`] selects and claims them.
//!
//! The caller supplies time, randomness, datagrams and samples. After each `handle_*` call, drain
//! [`Node::poll_transmit`], [`Node::poll_event`] and [`Node::poll_self_probe`]. Call
//! [`Node::handle_timeout`] at [`Node::deadline`].
//!
//! ```
//! use peermon_model::{Incarnation, Instant, MemberState};
//! use peermon_node::{Config, Event, Identity, Node};
//! use peermon_trust::{ClusterKey, Keyring, NodeKey};
//!
//! let identity = Identity { key: NodeKey::from_seed(&[1; 32]), incarnation: Incarnation(1) };
//! let config = Config::named("node1".parse().unwrap());
//! let keyring = Keyring::new(1, ClusterKey::new([2; 32]));
//! let mut node = Node::new(config, identity, keyring, [3; 32], Instant::ZERO);
//!
//! let now = Instant::from_millis(1_100);
//! assert!(node.deadline() <= now);
//! node.handle_timeout(now);
//!
//! assert!(std::iter::from_fn(|| node.poll_event()).any(|e| e == Event::SampleDue));
//! assert_eq!(node.snapshot(now).nodes[0].state, MemberState::Alive);
//! ```

pub mod best;
mod bidder;
pub mod claims;
pub mod gpus;
mod health;
mod ledger;
mod names;
pub mod parameters;
mod probes;
mod record;
mod report;
mod roster;
mod row;
#[cfg(test)]
mod timer_tests;
pub mod turns;
mod zone;

pub use bidder::Bidder;
pub use ledger::ClaimLedger;
pub use probes::{HttpProbe, PeerSample, PeerSampler};
pub use report::HEALTH_METRICS;
pub use roster::Roster;

pub use peermon_gossip::{
    ClaimError, ClockInfo, Config as GossipConfig, Counters, Destination, EXTENSION_BYTES_MAX,
    Event, LinkInfo, LinkRole, PERIODS, PROTOCOL_VERSION, PaceInfo, SendError, SharedRecords,
    SignedRecord, TableStamp, Transmit, datagram_version,
};

pub use peermon_health::{
    DEPTH, History, ProbeId, ProbeOutcome, ProbeState, ProbeTarget, ProbeTiming,
};
pub use peermon_placement::SharedFaults;

use claims::ClaimOperation;
use peermon_api::HealthResponse;
use peermon_gossip::{ClusterTime, Engine};
use peermon_health::ProbeSchedule;
use peermon_model::{
    AllowList, CustomVital, Extension, Facts, Incarnation, Instant, NodeEntry, NodeId, NodeName,
    Notice, PeerFault, ProbeResult, Record, Resources, Samples, Sequence, Snapshot, Vitals,
    ZoneName, limits,
};
use peermon_trust::{ClusterKey, Keyring, NodeKey};
use record::RecordSpec;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The longest time that probes wait for the samples of a wave. They start when those arrive, so that they
/// need no wake-up of their own, and the collectors do not measure their sockets and processes.
const SAMPLES_WAIT_MAX: Duration = Duration::from_millis(100);

/// Initial settings of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// Node name.
    pub name: NodeName,
    /// Zone that the node belongs to.
    pub zone: ZoneName,
    /// Addresses to advertise, best first. Truncated to [`limits::ADDRESSES_MAX`].
    pub addresses: Vec<SocketAddr>,
    /// Options of the gossip engine, and the seeds to contact.
    pub gossip: GossipConfig,
    /// Custom vitals. Truncated to [`limits::CUSTOM_VITALS_MAX`].
    pub custom: Vec<CustomVital>,
    /// Static host information.
    pub facts: Facts,
    /// Notices to publish.
    pub notices: Vec<Notice>,
}

impl Config {
    /// Returns the default configuration, without addresses or seeds.
    pub fn named(name: NodeName) -> Self {
        Config {
            name,
            zone: ZoneName::default(),
            addresses: Vec::new(),
            gossip: GossipConfig::default(),
            custom: Vec::new(),
            facts: Facts::default(),
            notices: Vec::new(),
        }
    }
}

/// A node's key and current incarnation.
#[derive(Debug)]
pub struct Identity {
    /// The signing key.
    pub key: NodeKey,
    /// Must be greater than in any previous run.
    pub incarnation: Incarnation,
}

/// An administrative command for a node.
#[derive(Clone, Debug)]
pub enum Command {
    /// Contacts these addresses until one responds.
    Contact(Vec<SocketAddr>),
    /// Stops contacting these seed addresses.
    Forget(Vec<SocketAddr>),
    /// Leaves the cluster and stops publishing.
    Leave,
    /// Switches to a gossip key, and accepts the previous one for the given time.
    RotateKey(ClusterKey, Duration),
    /// Replaces the list of excluded nodes. See [`Engine::set_blocked`].
    Block(std::collections::BTreeMap<NodeId, Incarnation>),
}

/// The protocol state of one node.
#[derive(Debug)]
pub struct Node {
    engine: Engine,
    spec: RecordSpec,
    health: health::Health,
    self_probes: ProbeSchedule,
    http: probes::HttpSchedule,
    exporter: zone::ZoneExporter,
    absent: Arc<[NodeEntry]>,
}

impl Node {
    /// Creates a node with no peers. `seed` must be unpredictable, because salts, nonces and
    /// cookies are derived from it.
    pub fn new(
        config: Config,
        identity: Identity,
        keyring: Keyring,
        seed: [u8; 32],
        now: Instant,
    ) -> Self {
        let spec = RecordSpec {
            name: config.name,
            facts: config.facts,
            addresses: truncated(config.addresses, limits::ADDRESSES_MAX),
            custom: truncated(config.custom, limits::CUSTOM_VITALS_MAX),
            notices: truncated(config.notices.clone(), limits::NOTICES_MAX),
            extensions: BTreeMap::new(),
        };
        let record = Record {
            id: identity.key.id(),
            incarnation: identity.incarnation,
            sequence: Sequence::default(),
            salt: [0; 16],
            name: spec.name.clone(),
            zone: config.zone,
            addresses: spec.addresses.clone(),
            period: config.gossip.period,
            budget: config.gossip.budget,
            left: false,
            listen_only: config.gossip.listen_only,
            key_held: keyring.newest(),
            facts: spec.facts.clone(),
            custom: spec.custom.clone(),
            notices: spec.notices.clone(),
            facts_dropped: 0,
            extensions: Default::default(),
        };

        let health = health::Health::new(
            now,
            record.id,
            truncated(config.notices, limits::NOTICES_MAX),
        );
        let engine = Engine::new(
            config.gossip,
            identity.key,
            keyring,
            record,
            row::deadbands(),
            seed,
            now,
        );
        Node {
            engine,
            spec,
            health,
            self_probes: ProbeSchedule::default(),
            http: probes::HttpSchedule::new(now),
            exporter: zone::ZoneExporter::default(),
            absent: Arc::default(),
        }
    }

    /// Shares decoded records with other nodes in this process, to save memory in simulations.
    pub fn share_records(&mut self, shared: Arc<dyn SharedRecords>) {
        self.engine.share_records(shared);
    }

    /// Installs a cluster time and member records without joining, for simulations.
    pub fn preload(&mut self, now: Instant, time: ClusterTime, records: &[Arc<SignedRecord>]) {
        self.engine.preload(now, time, records);
    }

    /// Processes a received datagram, decrypting it in place.
    pub fn handle_datagram(&mut self, now: Instant, from: SocketAddr, datagram: &mut [u8]) {
        self.engine.handle_datagram(now, from, datagram);
    }

    /// Quantises a round of samples and publishes the row.
    ///
    /// An empty round publishes a row without values, so peers see that the node is alive but do
    /// not use stale data.
    pub fn handle_samples(&mut self, now: Instant, samples: &Samples) {
        let row = row::quantise(
            self.engine.record(),
            &self.spec.custom,
            samples,
            self.health.score_for_row(now),
        );
        self.handle_row(now, &row);
    }

    /// Takes the members that only the roster still lists, which the totals of the zone count as down.
    pub fn handle_roster(&mut self, roster: &Roster) {
        self.absent = roster.absent();
    }

    /// Publishes a row that is already quantised.
    pub fn handle_row(&mut self, now: Instant, row: &Vitals) {
        self.exporter.update(&mut self.engine, &self.absent, now);
        self.engine.publish(now, row);
        let latest = now + self.samples_wait();
        self.move_probes(now, |_, due| (due <= latest).then_some(now));
    }

    /// Updates the host's facts and publishes them if they changed.
    pub fn handle_facts(&mut self, now: Instant, facts: Facts) {
        self.spec
            .update(&mut self.engine, now, |spec| spec.facts = facts);
    }

    /// Replaces the user-defined notices.
    pub fn handle_notices(&mut self, now: Instant, notices: Vec<Notice>) {
        let notices = truncated(notices, limits::NOTICES_MAX);
        self.health
            .set_notices(&mut self.engine, &mut self.spec, now, notices);
    }

    /// Updates the advertised addresses.
    pub fn handle_addresses(&mut self, now: Instant, addresses: Vec<SocketAddr>) {
        self.spec.update(&mut self.engine, now, |spec| {
            spec.addresses = truncated(addresses, limits::ADDRESSES_MAX);
        });
    }

    /// Replaces the custom vital definitions.
    pub fn handle_custom(&mut self, now: Instant, custom: Vec<CustomVital>) {
        self.spec.update(&mut self.engine, now, |spec| {
            spec.custom = truncated(custom, limits::CUSTOM_VITALS_MAX);
        });
    }

    /// Replaces the list of allowed networks.
    pub fn handle_allow(&mut self, allow: AllowList) {
        self.engine.set_allow(allow);
    }

    /// Replaces the record's extensions. Values over [`EXTENSION_BYTES_MAX`] are omitted.
    pub fn handle_extensions(&mut self, now: Instant, extensions: BTreeMap<Extension, Vec<u8>>) {
        self.spec
            .update(&mut self.engine, now, |spec| spec.extensions = extensions);
    }

    /// Renames the node.
    pub fn handle_name(&mut self, now: Instant, name: NodeName) {
        self.spec
            .update(&mut self.engine, now, |spec| spec.name = name);
    }

    /// Executes a command.
    pub fn handle_command(&mut self, now: Instant, command: Command) {
        match command {
            Command::Contact(addresses) => self.engine.add_seeds(now, &addresses),
            Command::Forget(addresses) => self.engine.remove_seeds(&addresses),
            Command::Leave => self.engine.leave(now),
            Command::RotateKey(key, overlap) => self.engine.rotate_key(now, key, overlap),
            Command::Block(blocked) => self.engine.set_blocked(now, blocked),
        }
    }

    /// Replaces the self-probe targets that the node schedules, and discards the results of those
    /// that no longer exist.
    pub fn handle_probe_targets(&mut self, now: Instant, targets: &[ProbeTarget]) {
        let removed = self.self_probes.set_targets(now, targets);
        self.health.handle_reports(now, removed);
    }

    /// Returns a self-probe target to run. The node reports the run as late or failed until its
    /// result is passed to [`Node::handle_self_probe`].
    pub fn poll_self_probe(&mut self) -> Option<ProbeId> {
        self.self_probes.poll_run()
    }

    /// Ends a run that took `elapsed`. `result` is `None` if the run was inconclusive.
    pub fn handle_self_probe(
        &mut self,
        now: Instant,
        id: ProbeId,
        result: Option<ProbeOutcome>,
        elapsed: Duration,
    ) {
        let report = self.self_probes.handle_done(now, id, result, elapsed);
        self.health.handle_reports(now, report);
        self.align_probes(now);
    }

    /// Records the result of a self-probe that needs no schedule, because it only reads samples.
    pub fn handle_probe(&mut self, now: Instant, result: &ProbeResult) {
        self.health.handle_probe(now, result);
    }

    /// Discards the state of a probe whose target no longer exists.
    pub fn remove_probe(&mut self, now: Instant, probe: &'static str, instance: Option<&Arc<str>>) {
        self.health.remove_probe(now, probe, instance);
    }

    /// Passes the next HTTP probe to `start`, if one is due. Call about once a second.
    ///
    /// If `start` returns `false`, the same peer is offered again.
    pub fn poll_http_probe(
        &mut self,
        now: Instant,
        snapshot: &Snapshot,
        start: impl FnOnce(HttpProbe) -> bool,
    ) {
        for id in self.http.poll(now, snapshot, self.health.peers(), start) {
            self.handle_http_probe(now, &id, None);
        }
    }

    /// Records the result of an HTTP probe. `fault` is `None` on success.
    pub fn handle_http_probe(&mut self, now: Instant, id: &NodeId, fault: Option<PeerFault>) {
        self.health.handle_http_probe(&self.engine, now, id, fault);
    }

    /// Applies an operation on the local claims and returns the claim numbers.
    ///
    /// # Errors
    ///
    /// Fails if a node or claim is unknown, or a limit is reached. Nothing changes on error.
    pub fn handle_claim(
        &mut self,
        now: Instant,
        operation: ClaimOperation,
    ) -> Result<Vec<u16>, peermon_api::Error> {
        operation.apply(&mut self.engine, now)
    }

    /// Claims `resources` on each of `nodes` for `duration` and returns the claim numbers.
    ///
    /// # Errors
    ///
    /// See [`Engine::claim`]. No claims are created on error.
    pub fn claim(
        &mut self,
        now: Instant,
        nodes: &[NodeId],
        resources: &Resources,
        duration: Duration,
    ) -> Result<Vec<u16>, ClaimError> {
        self.engine.claim(now, nodes, resources, duration)
    }

    /// Replaces the local claims in `previous` and returns the new claim numbers.
    ///
    /// # Errors
    ///
    /// See [`Engine::replace_claims`]. Nothing changes on error.
    pub fn replace_claims(
        &mut self,
        now: Instant,
        previous: &[u16],
        nodes: &[NodeId],
        resources: &Resources,
        duration: Duration,
    ) -> Result<Vec<u16>, ClaimError> {
        self.engine
            .replace_claims(now, previous, nodes, resources, duration)
    }

    /// Sets a local claim to expire `duration` from now, optionally changing its resources.
    ///
    /// # Errors
    ///
    /// See [`Engine::renew_claim`].
    pub fn renew_claim(
        &mut self,
        now: Instant,
        number: u16,
        resources: Option<&Resources>,
        duration: Duration,
    ) -> Result<(), ClaimError> {
        self.engine.renew_claim(now, number, resources, duration)
    }

    /// Cancels a local claim.
    ///
    /// # Errors
    ///
    /// See [`Engine::cancel_claim`].
    pub fn cancel_claim(&mut self, now: Instant, number: u16) -> Result<(), ClaimError> {
        self.engine.cancel_claim(now, number)
    }

    /// Reports that a datagram could not be sent.
    pub fn handle_send_error(&mut self, now: Instant, to: SocketAddr, error: SendError) {
        self.engine.handle_send_error(now, to, error);
    }

    /// Processes expired timers.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.engine.handle_timeout(now);
        let overdue = self.self_probes.handle_timeout(now);
        self.health.handle_reports(now, overdue);
        self.health
            .handle_timeout(&mut self.engine, &mut self.spec, now);
        self.align_probes(now);
    }

    /// Lets the probes that are due near the next wave wait for its samples.
    fn align_probes(&mut self, now: Instant) {
        let wait = self.samples_wait();
        self.move_probes(now, |engine, due| {
            Some(engine.sample_near(due.before(wait))? + wait)
        });
    }

    fn samples_wait(&self) -> Duration {
        SAMPLES_WAIT_MAX.min(self.record().period / 4)
    }

    /// Gives each self-probe and round of peer probes that is not yet due the time that `change`
    /// returns, if any.
    fn move_probes(&mut self, now: Instant, change: impl Fn(&Engine, Instant) -> Option<Instant>) {
        let change = |due| {
            change(&self.engine, due)
                .filter(|_| due > now)
                .unwrap_or(due)
        };
        self.self_probes.move_next_runs(change);
        self.health.peers_mut().move_next_round(change);
    }

    /// Returns the time at which [`Node::handle_timeout`] must next be called.
    pub fn deadline(&self) -> Instant {
        self.engine
            .deadline()
            .min(self.health.deadline(&self.engine))
            .min(self.self_probes.deadline())
    }

    /// Returns the next datagram to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.engine.poll_transmit()
    }

    /// Returns the next event.
    pub fn poll_event(&mut self) -> Option<Event> {
        while let Some(event) = self.engine.poll_event() {
            if let Some(event) = self.health.intercept_event(&self.engine, event) {
                return Some(event);
            }
        }
        None
    }

    /// Returns the current cluster state.
    pub fn snapshot(&self, now: Instant) -> Snapshot {
        let mut snapshot = self.engine.snapshot(now);
        self.health.mark_avoided(&mut snapshot);
        snapshot
    }

    /// Updates an earlier snapshot in place, reusing its allocations.
    pub fn refresh(&self, now: Instant, snapshot: &mut Snapshot) {
        self.engine.refresh(now, snapshot);
        self.health.mark_avoided(snapshot);
    }

    /// Like [`Engine::table_stamp`], but also `None` while a peer is avoided.
    pub fn table_stamp(&self) -> Option<TableStamp> {
        let avoids_none = self.health.peers().avoided().next().is_none();
        self.engine.table_stamp().filter(|_| avoids_none)
    }

    /// Iterates over the self-probes as `(name, instance, state)`.
    pub fn probes(&self) -> impl Iterator<Item = (&'static str, Option<&Arc<str>>, &ProbeState)> {
        self.health.local().probes()
    }

    /// Returns `(reachable, total)` over the peers whose reachability is known.
    pub fn outbound(&self) -> (usize, usize) {
        self.health.peers().outbound()
    }

    /// Builds the health report for the local node and its peers in `snapshot`.
    pub fn health_report(&self, now: Instant, snapshot: &Snapshot) -> HealthResponse {
        report::build(&self.health, &self.engine, snapshot, now)
    }

    /// Appends the [`HEALTH_METRICS`] to `samples`.
    pub fn add_health_metrics(&self, now: Instant, samples: &mut Samples) {
        report::add_metrics(&self.health, now, samples);
    }

    /// Returns the health score, from 0 to 1. At 0, placement excludes the node.
    pub fn health_score(&self, now: Instant) -> f64 {
        self.health.local().score(now)
    }

    /// Returns the local node's ID.
    pub fn id(&self) -> NodeId {
        self.engine.record().id
    }

    /// Returns the most recently published local record.
    pub fn record(&self) -> &Record {
        self.engine.record()
    }

    /// Returns the cluster keys.
    pub fn keyring(&self) -> &Keyring {
        self.engine.keyring()
    }

    /// Returns all counters as `(name, value)` pairs.
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        self.engine
            .counters()
            .iter()
            .map(|(name, _, value)| (name, value))
            .collect()
    }

    /// Returns the state of each gossip link.
    pub fn links(&self) -> Vec<LinkInfo> {
        self.engine.links()
    }

    /// Returns the current publishing interval, its bandwidth cost and the resulting data age.
    pub fn pace(&self) -> PaceInfo {
        self.engine.pace()
    }

    /// Returns the synchronisation state of the cluster clock.
    pub fn clock(&self) -> ClockInfo {
        self.engine.clock()
    }

    /// Returns the seeds that have not responded yet.
    pub fn seeds_waiting(&self) -> Vec<SocketAddr> {
        self.engine.unreached_seeds()
    }

    /// Returns the gossip engine.
    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    /// Extracts the gossip engine for simulations. On its own, it responds to probes but sends
    /// none.
    pub fn into_engine(self) -> Engine {
        self.engine
    }
}

fn truncated<T>(mut list: Vec<T>, max_len: usize) -> Vec<T> {
    list.truncate(max_len);
    list
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::Value;

    /// Returns pseudo-random text that compresses poorly.
    fn noise(seed: u64, bytes: usize) -> String {
        let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
        let next = |_| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            char::from(b'!' + (state >> 57) as u8 % 90)
        };
        (0..bytes).map(next).collect()
    }

    #[test]
    fn notice_age_survives_cluster_clock_step() {
        let identity = Identity {
            key: NodeKey::from_seed(&[1; 32]),
            incarnation: Incarnation(1),
        };
        let config = Config::named("a".parse().expect("valid name"));
        let mut node = Node::new(
            config,
            identity,
            Keyring::new(1, ClusterKey::new([2; 32])),
            [3; 32],
            Instant::ZERO,
        );
        node.handle_notices(
            Instant::from_millis(5_000),
            vec![Notice::new("work", "new fan")],
        );

        let now = Instant::from_millis(10_000);
        node.preload(now, ClusterTime(30 * 86_400 * 1_000_000), &[]);
        node.handle_timeout(now);

        let clock = node.engine().cluster_time(now).0 / 1_000_000;
        assert_eq!(clock - u64::from(node.record().notices[0].since), 5);
    }

    #[test]
    fn dropped_facts_return_when_notice_is_removed() {
        let identity = Identity {
            key: NodeKey::from_seed(&[1; 32]),
            incarnation: Incarnation(1),
        };
        let config = Config::named("a".parse().expect("valid name"));
        let mut node = Node::new(
            config,
            identity,
            Keyring::new(1, ClusterKey::new([2; 32])),
            [3; 32],
            Instant::ZERO,
        );

        let mut facts = Facts::default();
        loop {
            let mut extended = facts.clone();
            let n = extended.len() as u64;
            extended.put(
                "label.{}",
                Some(&format!("l{n:02}")),
                Value::text(&noise(n, limits::FACT_TEXT_BYTES_MAX)),
            );
            node.handle_facts(Instant::ZERO, extended.clone());
            if node.record().facts_dropped > 0 {
                break;
            }
            facts = extended;
        }
        node.handle_facts(Instant::ZERO, facts.clone());
        assert_eq!(node.record().facts, facts, "all facts should fit");

        let notice = Notice {
            topic: "work".into(),
            text: noise(99, limits::NOTICE_TEXT_BYTES_MAX).into(),
            since: 1,
        };
        node.handle_notices(Instant::ZERO, vec![notice]);
        assert!(node.record().facts_dropped > 0 && node.record().notices.len() == 1);

        node.handle_notices(Instant::ZERO, Vec::new());
        assert_eq!(
            (node.record().facts_dropped, &node.record().facts),
            (0, &facts)
        );
    }
}
