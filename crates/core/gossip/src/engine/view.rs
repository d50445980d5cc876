//! Snapshots and other views of the engine's state.

use super::Engine;
use crate::counters::Counters;
use crate::ids::{Handle, LOCAL, LOCAL_ZONE};
use crate::link::Link;
use crate::members::{Member, SignedRecord};
use crate::pace::PaceInfo;
use crate::prefetch::prefetch;
use crate::time::{ClusterTime, Version};
use peermon_model::vitals::SLOTS;
use peermon_model::{
    Incarnation, Instant, MemberState, NodeEntry, NodeId, NodeName, Record, Snapshot, Vitals,
};
use peermon_trust::Keyring;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The purpose of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkRole {
    /// The peer is a ring neighbour.
    Ring,
    /// A temporary link, for example to a joining or reconnecting peer.
    Extra,
    /// The peer receives the table without being a member.
    Listener,
}

/// The status of a link.
#[derive(Clone, PartialEq, Debug)]
pub struct LinkInfo {
    /// The peer's name, once its record is known.
    pub name: Option<NodeName>,
    /// The peer's abbreviated id.
    pub short_id: String,
    /// The peer's current address.
    pub address: SocketAddr,
    /// Smoothed round-trip time, once measured.
    pub rtt: Option<Duration>,
    /// The purpose of the link.
    pub role: LinkRole,
    /// The payload size from which packets are lost, if the path's MTU is too small for gossip.
    pub blocked_size: Option<usize>,
}

/// The state of the cluster clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockInfo {
    /// Whether waves are aligned with the peers'.
    pub locked: bool,
    /// Distance to the median of the peers' clocks.
    pub error: Duration,
}

/// A borrowed view of a member table entry.
#[derive(Clone, Copy, Debug)]
pub struct MemberRef<'a> {
    /// The first 8 bytes of the node id.
    pub nid: u64,
    /// The membership state.
    pub state: MemberState,
    /// The current incarnation.
    pub incarnation: Incarnation,
    /// The row's version, or [`Version::NONE`] before the first row.
    pub version: Version,
    /// The row's quantised values, by slot.
    pub codes: &'a [u8; SLOTS],
}

/// Identifies the records and rows of the table. See [`Engine::table_stamp`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TableStamp {
    generation: u64,
    rows_received: u64,
    local_row: Version,
    period: Duration,
}

/// Creates an entry for `record` whose other fields the caller must fill in.
fn placeholder_entry(record: &Arc<Record>) -> NodeEntry {
    NodeEntry {
        state: MemberState::Down,
        period: Duration::ZERO,
        age: None,
        ..NodeEntry::new(Arc::clone(record), Default::default())
    }
}

impl Engine {
    /// Returns a snapshot of the cluster table.
    pub fn snapshot(&self, now: Instant) -> Snapshot {
        let mut snapshot = Snapshot::empty(self.cx.keys.identity().id);
        self.refresh(now, &mut snapshot);
        snapshot
    }

    /// Updates a snapshot in place. Several times faster than [`Engine::snapshot`] if no record has
    /// changed.
    pub fn refresh(&self, now: Instant, snapshot: &mut Snapshot) {
        let cx = &self.cx;
        let clock = self.cx.clock.at(now);
        let listed = cx.members.sorted().iter().filter(|(h, _)| cx.is_listed(*h));
        let mut nodes = std::mem::take(&mut snapshot.nodes);
        let generation = cx.members.generation();

        // Prefetch in memory order, because the loop below runs in id order.
        prefetch(self.cx.members.iter().map(|(_, m)| m.prefetch_hint()));
        if snapshot.generation != generation {
            nodes.clear();
            nodes.reserve_exact(self.cx.members.len());
            let members = listed.clone().map(|(h, _)| cx.members.at(*h));
            nodes.extend(members.map(|m| placeholder_entry(&m.signed().record)));
        }

        let local_period = self.cx.period();
        for (node, &(handle, period)) in nodes.iter_mut().zip(listed) {
            let member = self.cx.members.at(handle);
            node.state = self.visible_state(handle, member);
            let zone_period = self.cx.zones.period(member.zone(), local_period);
            node.period = Duration::from_micros(period.into()).max(zone_period);
            node.vitals = (*member.codes()).into();
            node.previous = member.previous();
            node.age = (member.version() != Version::NONE).then(|| member.version().age(clock));
            node.in_state = self.time_in_visible_state(member, now);
            node.hidden = !member.is_up() && node.in_state > self.cx.config.hide_after;
            node.avoided = None;
        }

        let partial = cx.is_partial();
        let zones = cx.zones.entries(clock, local_period, partial, &cx.members);
        let claims = self.claims.claim_entries(cx, now);
        *snapshot = Snapshot {
            taken: now,
            me: self.cx.keys.identity().id,
            nodes,
            generation,
            zones,
            claims,
            clock: Duration::from_micros(clock.0),
        };
    }

    /// Returns a value that changes whenever a snapshot would, apart from ages and from the states
    /// that events announce. Returns `None` while there are claims or other zones, which it does not
    /// cover, and on a node that publishes no rows.
    pub fn table_stamp(&self) -> Option<TableStamp> {
        let cx = &self.cx;
        let publishes = !cx.leaving && !cx.config.listen_only;
        (publishes && self.claims.is_empty() && !cx.zones.has_remote()).then(|| TableStamp {
            generation: cx.members.generation(),
            rows_received: cx.counters.rows_new,
            local_row: self.local_version(),
            period: cx.period(),
        })
    }

    fn visible_state(&self, handle: Handle, member: &Member) -> MemberState {
        match member.state() {
            _ if handle == LOCAL && self.cx.leaving => MemberState::Left,
            MemberState::Alive | MemberState::Suspect if self.cx.zones.is_stale(member.zone()) => {
                MemberState::Stale
            }
            state => state,
        }
    }

    /// The visible state of a member that is up also changes with that of its zone.
    fn time_in_visible_state(&self, member: &Member, now: Instant) -> Duration {
        let own = member.time_in_state(now);
        match self.cx.zones.changed_at(member.zone()) {
            Some(changed_at) if member.is_up() => own.min(now - changed_at),
            _ => own,
        }
    }

    /// Returns whether a member is expected to respond. Stale zones are excluded, so that their
    /// nodes are not penalised after a partition heals.
    fn is_probe_target(&self, handle: Handle, member: &Member) -> bool {
        member.is_up() && self.cx.is_listed(handle) && !self.cx.zones.is_stale(member.zone())
    }

    /// Returns when a live member entered its current state, or `None` if it is not up or its zone
    /// is stale.
    pub fn up_since(&self, id: &NodeId) -> Option<Instant> {
        let handle = self.cx.members.handle(id.nid())?;
        let member = self.cx.members.at(handle);
        self.is_probe_target(handle, member)
            .then_some(member.state_since())
    }

    /// Returns the next live peer after `id` in nid order, wrapping around and skipping stale
    /// zones.
    pub fn next_up_after(&self, id: &NodeId) -> Option<NodeId> {
        let is_candidate = |h, m: &Member| h != LOCAL && self.is_probe_target(h, m);
        let next = self.cx.members.next_after(id.nid(), is_candidate)?;
        Some(next.record().id)
    }

    /// Returns the number of other live members, excluding stale zones.
    pub fn peers_up(&self) -> usize {
        let peers = self.cx.members.iter().filter(|(h, _)| *h != LOCAL);
        peers.filter(|(h, m)| self.is_probe_target(*h, m)).count()
    }

    /// Returns the status of all open links.
    pub fn links(&self) -> Vec<LinkInfo> {
        let role = |l: &Link| match (l.is_listener(), l.is_on_either_ring()) {
            (true, _) => LinkRole::Listener,
            (_, true) => LinkRole::Ring,
            _ => LinkRole::Extra,
        };
        let name = |h| self.cx.members.at(h).record().name.clone();
        let info = |l: &Link| LinkInfo {
            name: l.member().map(name),
            short_id: l.session().peer().id.short(),
            address: l.addr(),
            rtt: l.recovery().srtt(),
            role: role(l),
            blocked_size: l.recovery().blocked_size(),
        };
        self.cx.links.iter().map(info).collect()
    }

    /// Returns the synchronisation state of the cluster clock.
    pub fn clock(&self) -> ClockInfo {
        ClockInfo {
            locked: self.cx.clock.is_locked(),
            error: self.cx.clock.error(),
        }
    }

    /// Returns whether peers refuse this node's timestamps, which only a hostile member can cause.
    /// The caller must then create a new engine, whose clock starts again.
    pub fn is_clock_exhausted(&self, now: Instant) -> bool {
        self.cx.clock.at(now) > ClusterTime::MAX
    }

    /// Returns the cluster time at `now`.
    pub fn cluster_time(&self, now: Instant) -> ClusterTime {
        self.cx.clock.at(now)
    }

    /// Returns the origin, version and values of every stored row.
    pub fn rows(&self) -> impl Iterator<Item = (NodeId, Version, Vitals)> + '_ {
        let members = self.cx.members.iter().map(|(_, m)| m);
        let with_row = members.filter(|m| m.version() != Version::NONE);
        with_row.map(|m| (m.record().id, m.version(), (*m.codes()).into()))
    }

    /// Returns a borrowed view of every member.
    pub fn states(&self) -> impl Iterator<Item = MemberRef<'_>> + '_ {
        self.cx.members.iter().map(|(_, m)| MemberRef {
            nid: m.nid(),
            state: m.state(),
            incarnation: m.record().incarnation,
            version: m.version(),
            codes: m.codes(),
        })
    }

    /// Returns the state and row version of the member with this nid.
    pub fn state_of(&self, nid: u64) -> Option<(MemberState, Version)> {
        let member = self.cx.members.by_nid(nid)?;
        Some((member.state(), member.version()))
    }

    /// Returns the last published row and its version, which is [`Version::NONE`] before the first.
    pub fn local_row(&self) -> (Version, Vitals) {
        let local = self.cx.members.at(LOCAL);
        (local.version(), (*local.codes()).into())
    }

    /// Returns the version of the last published row.
    pub fn local_version(&self) -> Version {
        self.cx.members.at(LOCAL).version()
    }

    /// Returns the number of live members, including this node unless it is a listener.
    pub fn members_up(&self) -> usize {
        self.cx.overlay.len() + self.cx.zones.remote_members()
    }

    /// Returns the number of open links.
    pub fn links_open(&self) -> usize {
        self.cx.links.iter().count()
    }

    /// Returns the seed addresses at which no live member is known.
    pub fn unreached_seeds(&self) -> Vec<SocketAddr> {
        self.joiner.unreached_seeds()
    }

    /// Returns the protocol counters.
    pub fn counters(&self) -> &Counters {
        &self.cx.counters
    }

    /// Returns the current keyring.
    pub fn keyring(&self) -> &Keyring {
        self.cx.keys.ring()
    }

    /// Returns the publishing period with estimates of traffic and row age.
    pub fn pace(&self) -> PaceInfo {
        let budget = self.cx.members.median_budget();
        self.cx.pace.info(self.cx.load(), budget)
    }

    /// Returns the current local record.
    pub fn record(&self) -> &Record {
        self.cx.record()
    }

    /// Returns the current local record with its signed encoding.
    pub fn signed_record(&self) -> &Arc<SignedRecord> {
        self.cx.members.at(LOCAL).signed()
    }

    /// Returns a member's record with its signed encoding.
    pub fn signed_record_of(&self, id: &NodeId) -> Option<&Arc<SignedRecord>> {
        Some(self.cx.members.by_nid(id.nid())?.signed())
    }

    /// Returns whether a record is refused, because its node was forgotten or revoked.
    pub fn is_blocked(&self, record: &Record) -> bool {
        self.cx.keys.is_blocked(record.id, record.incarnation)
    }

    /// Returns whether this node relays rows to other zones.
    pub fn is_relay(&self) -> bool {
        self.cx.is_relay()
    }

    /// Returns whether zones export only the members chosen with [`Engine::set_exports`].
    pub fn is_partial(&self) -> bool {
        self.cx.is_partial()
    }

    /// Returns the export list, or `None` if none is set.
    pub fn exports(&self) -> Option<Vec<NodeId>> {
        let handles = self.cx.zones.exports()?.iter();
        let members = handles.filter_map(|h| self.cx.members.get(*h));
        Some(members.map(|m| m.record().id).collect())
    }

    /// Returns whether the caller should call [`Engine::set_summary`] before publishing the next
    /// row.
    pub fn wants_summary(&self) -> bool {
        self.cx.zones.has_remote()
            && self.cx.zones.relay_index(LOCAL_ZONE, LOCAL) == Some(0)
            && self.cx.pace.is_summary_round()
    }
}
