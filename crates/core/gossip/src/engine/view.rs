//! Snapshots and other views of the engine's state.

use super::Engine;
use super::members::{Handle, LOCAL};
use super::zones::LOCAL_ZONE;
use crate::prefetch::prefetch;
use crate::time::Version;
use peermon_model::vitals::SLOTS;
use peermon_model::{
    Incarnation, Instant, MemberState, NodeEntry, NodeName, Record, Snapshot, Vitals,
};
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
    /// Time since the last packet from the peer.
    pub silent: Duration,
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

/// Creates an entry for `record` whose other fields the caller must fill in.
fn placeholder_entry(record: &Arc<Record>) -> NodeEntry {
    let (vitals, previous, period, age, in_state, hidden, avoided) = Default::default();
    NodeEntry {
        record: Arc::clone(record),
        state: MemberState::Down,
        vitals,
        previous,
        period,
        age,
        in_state,
        hidden,
        avoided,
    }
}

impl Engine {
    /// Returns a snapshot of the cluster table.
    pub fn snapshot(&self, now: Instant) -> Snapshot {
        let mut snapshot = Snapshot::empty(self.identity.id);
        self.refresh(now, &mut snapshot);
        snapshot
    }

    /// Updates a snapshot in place. Several times faster than [`Engine::snapshot`] if no record has
    /// changed.
    pub fn refresh(&self, now: Instant, snapshot: &mut Snapshot) {
        let clock = self.clock.at(now);
        let listed = self
            .members
            .sorted()
            .iter()
            .filter(|(h, _)| self.is_listed(*h));
        let (mut nodes, generation) = (
            std::mem::take(&mut snapshot.nodes),
            self.members.generation(),
        );

        // Prefetch in memory order, because the loop below runs in id order.
        prefetch(self.members.iter().map(|(_, m)| m.prefetch_hint()));
        if snapshot.generation != generation {
            nodes.clear();
            nodes.reserve_exact(self.members.len());
            nodes.extend(
                listed
                    .clone()
                    .map(|(h, _)| placeholder_entry(&self.members.at(*h).signed.record)),
            );
        }

        let local_period = self.zone_period(LOCAL_ZONE);
        for (node, &(handle, period)) in nodes.iter_mut().zip(listed) {
            let member = self.members.at(handle);
            node.state = self.visible_state(handle, member);
            node.period = Duration::from_micros(period.into()).max(if member.zone == LOCAL_ZONE {
                local_period
            } else {
                self.zone_period(member.zone)
            });
            node.vitals = member.codes.into();
            node.previous = member.previous;
            node.age = (member.version != Version::NONE).then(|| member.version.age(clock));
            node.in_state = member.time_in_state(now);
            node.hidden = !member.is_up() && node.in_state > self.config.hide_after;
            node.avoided = None;
        }

        let (zones, claims) = (self.zone_entries(now), self.claim_entries(now));
        *snapshot = Snapshot {
            taken: now,
            me: self.identity.id,
            nodes,
            generation,
            zones,
            claims,
            clock: Duration::from_micros(clock.0),
        };
    }

    fn visible_state(
        &self,
        handle: super::members::Handle,
        member: &super::members::Member,
    ) -> MemberState {
        match member.state {
            _ if handle == LOCAL && self.leaving => MemberState::Left,
            MemberState::Alive | MemberState::Suspect if self.zones.is_stale(member.zone) => {
                MemberState::Stale
            }
            state => state,
        }
    }

    /// Returns `false` only for the local node when it is a listener.
    pub(super) fn is_listed(&self, handle: Handle) -> bool {
        handle != LOCAL || !self.config.listen_only
    }

    /// Returns whether a member is expected to respond. Stale zones are excluded, so that their
    /// nodes are not penalised after a partition heals.
    fn is_probe_target(&self, handle: Handle, member: &super::members::Member) -> bool {
        member.is_up() && self.is_listed(handle) && !self.zones.is_stale(member.zone)
    }

    /// Returns when a live member entered its current state, or `None` if it is not up or its zone
    /// is stale.
    pub fn up_since(&self, id: &peermon_model::NodeId) -> Option<Instant> {
        let handle = self.members.handle(id.nid())?;
        let member = self.members.at(handle);
        self.is_probe_target(handle, member)
            .then_some(member.state_since)
    }

    /// Returns the next live peer after `id` in nid order, wrapping around and skipping stale
    /// zones.
    pub fn next_up_after(&self, id: &peermon_model::NodeId) -> Option<peermon_model::NodeId> {
        self.members
            .next_after(id.nid(), |h, m| h != LOCAL && self.is_probe_target(h, m))
            .map(|m| m.record().id)
    }

    /// Returns the number of other live members, excluding stale zones.
    pub fn peers_up(&self) -> usize {
        self.members
            .iter()
            .filter(|(h, m)| *h != LOCAL && self.is_probe_target(*h, m))
            .count()
    }

    /// Replaces the list of allowed address prefixes.
    pub fn set_allow(&mut self, allow: peermon_model::AllowList) {
        self.config.allow = allow;
    }

    /// Returns the status of all open links.
    pub fn links(&self, now: Instant) -> Vec<LinkInfo> {
        let role = |l: &super::Link| match (l.listener, l.ring || l.peer_ring) {
            (true, _) => LinkRole::Listener,
            (_, true) => LinkRole::Ring,
            _ => LinkRole::Extra,
        };
        self.links
            .iter()
            .flatten()
            .map(|l| LinkInfo {
                name: l
                    .member
                    .and_then(|h| self.members.get(h))
                    .map(|m| m.record().name.clone()),
                short_id: l.peer.id.short(),
                address: l.addr,
                rtt: l.srtt,
                role: role(l),
                silent: now - l.last_heard,
                blocked_size: l.black_hole.blocked_size(),
            })
            .collect()
    }

    /// Returns the synchronisation state of the cluster clock.
    pub fn clock(&self) -> ClockInfo {
        ClockInfo {
            locked: self.clock.is_locked(),
            error: self.clock.error(),
        }
    }

    /// Returns whether peers refuse this node's timestamps, which only a hostile member can cause.
    /// The caller must then create a new engine, whose clock starts again.
    pub fn is_clock_exhausted(&self, now: Instant) -> bool {
        self.clock.at(now) > crate::time::ClusterTime::MAX
    }

    /// Returns the cluster time at `now`.
    pub fn cluster_time(&self, now: Instant) -> crate::time::ClusterTime {
        self.clock.at(now)
    }

    /// Returns the origin, version and values of every stored row.
    pub fn rows(
        &self,
    ) -> impl Iterator<Item = (peermon_model::NodeId, Version, peermon_model::Vitals)> + '_ {
        self.members
            .iter()
            .filter(|(_, m)| m.version != Version::NONE)
            .map(|(h, m)| (m.record().id, m.version, self.row_of(h)))
    }

    /// Returns a borrowed view of every member.
    pub fn states(&self) -> impl Iterator<Item = MemberRef<'_>> + '_ {
        self.members.iter().map(|(_, m)| MemberRef {
            nid: m.nid(),
            state: m.state,
            incarnation: m.record().incarnation,
            version: m.version,
            codes: &m.codes,
        })
    }

    /// Returns the state and row version of the member with this nid.
    pub fn state_of(&self, nid: u64) -> Option<(MemberState, Version)> {
        self.members
            .handle(nid)
            .map(|h| self.members.at(h))
            .map(|m| (m.state, m.version))
    }

    /// Returns the last published row and its version, which is [`Version::NONE`] before the first.
    pub fn local_row(&self) -> (Version, Vitals) {
        (self.members.at(LOCAL).version, self.row_of(LOCAL))
    }

    /// Returns the version of the last published row.
    pub fn local_version(&self) -> Version {
        self.members.at(LOCAL).version
    }

    /// Returns the number of open links.
    pub fn links_open(&self) -> usize {
        self.links.iter().flatten().count()
    }

    /// Returns the seed addresses at which no live member is known.
    pub fn unreached_seeds(&self) -> Vec<SocketAddr> {
        self.contacts.unreached_seeds()
    }

    /// Returns the number of live members, including this node unless it is a listener.
    pub fn members_up(&self) -> usize {
        self.overlay.len() + self.zones.remote_members()
    }
}
