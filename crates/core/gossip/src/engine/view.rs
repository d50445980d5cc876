//! What the engine shows to the node around it.

use super::Engine;
use super::members::{Handle, ME};
use super::zones::HERE;
use crate::cache::fetch;
use crate::time::Version;
use peermon_model::vitals::SLOTS;
use peermon_model::{Incarnation, Instant, MemberState, NodeEntry, NodeName, Record, Snapshot, Vitals};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Why there is a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkRole {
    /// The rings want it.
    Ring,
    /// A joiner, a healed peer, or one whose view of the rings differs; it ends by itself.
    Extra,
    /// The peer only listens.
    Listener,
}

/// One peer.
#[derive(Clone, PartialEq, Debug)]
pub struct LinkInfo {
    /// Its label, once its record is known.
    pub name: Option<NodeName>,
    /// Its id's first digits.
    pub short_id: String,
    /// Where packets to it go.
    pub address: SocketAddr,
    /// Smoothed round-trip time, once measured.
    pub rtt: Option<Duration>,
    /// Why it is there.
    pub role: LinkRole,
    /// Time since it was last heard.
    pub silent: Duration,
}

/// The state of the cluster clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockInfo {
    /// Whether waves are aligned with the peers'.
    pub locked: bool,
    /// Distance to the median of the peers' clocks.
    pub error: Duration,
}

/// What is held of one member.
#[derive(Clone, Copy, Debug)]
pub struct Held<'a> {
    /// The first 8 bytes of its id.
    pub nid: u64,
    /// How membership sees it.
    pub state: MemberState,
    /// Which life of it.
    pub incarnation: Incarnation,
    /// Which row; [`Version::NONE`]: none yet.
    pub version: Version,
    /// The row, by slot.
    pub codes: &'a [u8; SLOTS],
}

/// An entry of which only the record is right yet.
fn blank(record: &Arc<Record>) -> NodeEntry {
    let (vitals, period, age, in_state, hidden, avoided) = Default::default();
    NodeEntry { record: Arc::clone(record), state: MemberState::Down, vitals, period, age, in_state, hidden, avoided }
}

impl Engine {
    /// The table as it is now.
    pub fn snapshot(&self, now: Instant) -> Snapshot {
        let mut snapshot = Snapshot::empty(self.me.id);
        self.refresh(now, &mut snapshot);
        snapshot
    }

    /// Makes a former snapshot the table as it is now, which is several times cheaper than a new one while records stay the same.
    pub fn refresh(&self, now: Instant, snapshot: &mut Snapshot) {
        let clock = self.clock.at(now);
        let listed = self.members.in_order().iter().filter(|(h, _)| self.is_listed(*h));
        let (mut nodes, edition) = (std::mem::take(&mut snapshot.nodes), self.members.edition());
        // in the order in which they lie, which the processor foresees
        fetch(self.members.iter().map(|(_, m)| m.ends()));
        if snapshot.edition != edition {
            nodes.clear();
            nodes.reserve_exact(self.members.len());
            nodes.extend(listed.clone().map(|(h, _)| blank(&self.members.at(*h).published.record)));
        }
        let here = self.zone_period(HERE);
        for (node, &(h, period)) in nodes.iter_mut().zip(listed) {
            let m = self.members.at(h);
            node.state = self.shown_state(h, m);
            node.period = Duration::from_micros(period.into()).max(if m.zone == HERE { here } else { self.zone_period(m.zone) });
            node.vitals = m.codes.into();
            node.age = (m.version != Version::NONE).then(|| m.version.age(clock));
            node.in_state = m.in_state(now);
            node.hidden = !m.is_up() && node.in_state > self.config.hide_after;
            node.avoided = None;
        }
        let (zones, claims) = (self.zone_entries(now), self.claim_entries(now));
        *snapshot = Snapshot { taken: now, me: self.me.id, nodes, edition, zones, claims, clock: Duration::from_micros(clock.0) };
    }

    fn shown_state(&self, h: super::members::Handle, m: &super::members::Member) -> MemberState {
        match m.state {
            _ if h == ME && self.leaving => MemberState::Left,
            MemberState::Alive | MemberState::Suspect if self.zones.is_stale(m.zone) => MemberState::Stale,
            state => state,
        }
    }

    /// Whether others have it in their tables: the only listener in this one can be this node itself.
    pub(super) fn is_listed(&self, h: Handle) -> bool {
        h != ME || !self.config.listen_only
    }

    /// Whether it should answer. Of a zone that is cut off nobody can: who held that against its nodes would avoid them long after.
    fn is_there(&self, h: Handle, m: &super::members::Member) -> bool {
        m.is_up() && self.is_listed(h) && !self.zones.is_stale(m.zone)
    }

    /// Since when a node is up, if it is, does not only listen, and its zone is not cut off.
    pub fn up_since(&self, id: &peermon_model::NodeId) -> Option<Instant> {
        let h = self.members.handle(id.nid())?;
        let m = self.members.at(h);
        self.is_there(h, m).then_some(m.since)
    }

    /// The other node that is up, and does not only listen, and that follows this one in order of nid, round about.
    pub fn up_after(&self, id: &peermon_model::NodeId) -> Option<peermon_model::NodeId> {
        self.members.after(id.nid(), |h, m| h != ME && self.is_there(h, m)).map(|m| m.record().id)
    }

    /// How many other nodes are up and do not only listen.
    pub fn others_up(&self) -> usize {
        self.members.iter().filter(|(h, m)| *h != ME && self.is_there(*h, m)).count()
    }

    /// Takes another list of allowed address prefixes.
    pub fn set_allow(&mut self, allow: peermon_model::AllowList) {
        self.config.allow = allow;
    }

    /// All peers.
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
                name: l.member.and_then(|h| self.members.get(h)).map(|m| m.record().name.clone()),
                short_id: l.peer.id.short(),
                address: l.addr,
                rtt: l.srtt,
                role: role(l),
                silent: now - l.last_heard,
            })
            .collect()
    }

    /// The cluster clock's state.
    pub fn clock(&self) -> ClockInfo {
        ClockInfo { locked: self.clock.is_locked(), error: self.clock.error() }
    }

    /// The cluster clock itself, for tests that compare nodes.
    pub fn cluster_time(&self, now: Instant) -> crate::time::ClusterTime {
        self.clock.at(now)
    }

    /// All rows held: whose, which version, which codes. For tests and the simulator's reference model.
    pub fn rows(&self) -> impl Iterator<Item = (peermon_model::NodeId, Version, peermon_model::Vitals)> + '_ {
        self.members.iter().filter(|(_, m)| m.version != Version::NONE).map(|(h, m)| (m.record().id, m.version, self.row_of(h)))
    }

    /// What is held of every member, without copies, for the simulator.
    pub fn states(&self) -> impl Iterator<Item = Held<'_>> + '_ {
        self.members.iter().map(|(_, m)| Held {
            nid: m.nid(),
            state: m.state,
            incarnation: m.record().incarnation,
            version: m.version,
            codes: &m.codes,
        })
    }

    /// As [`Engine::states`], of one member, by the first 8 bytes of its id.
    pub fn state_of(&self, nid: u64) -> Option<(MemberState, Version)> {
        self.members.handle(nid).map(|h| self.members.at(h)).map(|m| (m.state, m.version))
    }

    /// The row this node published last, with its version; [`Version::NONE`] before the first.
    pub fn own_row(&self) -> (Version, Vitals) {
        (self.members.at(ME).version, self.row_of(ME))
    }

    /// Which row this node published last.
    pub fn own_version(&self) -> Version {
        self.members.at(ME).version
    }

    /// Links open now, 200 at most.
    pub fn links_open(&self) -> usize {
        self.links.iter().flatten().count()
    }

    /// Seeds that no living member answers for.
    pub fn seeds_waiting(&self) -> Vec<SocketAddr> {
        self.contacts.waiting()
    }

    /// Members that are up, this node among them unless it only listens.
    pub fn members_up(&self) -> usize {
        self.overlay.len() + self.zones.remote()
    }
}
