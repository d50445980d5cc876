//! Links: encrypted, partially reliable connections to peers, and the table of open links.

mod black_hole;
pub(crate) mod dictionary;
mod liveness;
mod missing_bases;
mod peer_versions;
mod queue;
pub(crate) mod recovery;
mod session;
mod suspicions;

use crate::bitset::BitSet;
use crate::clock::{Clock, ClockSamples};
use crate::config::consts;
use crate::ids::{Handle, LOCAL_ZONE, LinkId, SuspicionMask, ZoneIndex, tag};
use crate::members::Members;
use crate::pace::PeerPace;
use crate::prefetch::prefetch;
use crate::time::Version;
use crate::wire::packet::LinkPreamble;
use dictionary::{Dictionary, HandleMapping};
use liveness::Liveness;
use peer_versions::PeerVersions;
use peermon_model::Instant;
use peermon_trust::SessionIdentity;
use queue::SendQueue;
use recovery::{Recovery, SentPacket};
use session::Session;
use std::net::SocketAddr;
use std::time::Duration;

/// Upper bound on a link's packets per second at [`Config::rate_max`](crate::Config::rate_max).
const PACKET_RATE_MAX: u64 = 8_000;
const ROLLBACK_MAX: Duration = Duration::from_secs(30 * 86_400);
/// Counters are not skipped beyond this value, which reserves half of their 40-bit range for
/// packets.
const COUNTER_SKIP_LIMIT: u64 = 1 << 39;

/// The connection to one peer. The fields that are scanned after every packet come first.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct Link {
    flush_at: Instant,
    /// The session tag in the peer's packets.
    tag: u32,
    /// The peer's handle, or `None` if it is a listener or its record has not arrived.
    member: Option<Handle>,
    liveness: Liveness,
    recovery: Recovery,
    session: Session,
    queue: SendQueue,
    dict: Dictionary,
    peer_versions: PeerVersions,
    timestamps: ClockSamples,
    /// Origins whose rows are forwarded to this peer (Plumtree's eager push).
    eager: BitSet,
    pace: Option<PeerPace>,
    /// Time at which trees started moving off this link, or `NEVER`.
    retiring_since: Instant,
    /// Start time of the last synchronisation.
    synced: Option<Instant>,
    addr: SocketAddr,
    /// The peer's zone, assumed to be local until its record arrives.
    zone: ZoneIndex,
    listener: bool,
    /// Whether this node considers the peer a ring neighbour.
    ring: bool,
    /// Whether the peer considers this node a ring neighbour.
    peer_ring: bool,
}

/// What to do with a link that is no longer needed.
#[derive(Debug)]
pub(crate) enum Expiry {
    Close,
    /// Move its trees to other links first.
    Retire,
}

impl Link {
    fn new(session: Session, addr: SocketAddr, now: Instant) -> Self {
        Link {
            flush_at: Instant::NEVER,
            tag: tag(&session.peer().salt),
            member: None,
            liveness: Liveness::new(now),
            recovery: Recovery::new(now),
            session,
            queue: SendQueue::default(),
            dict: Dictionary::default(),
            peer_versions: PeerVersions::default(),
            timestamps: ClockSamples::default(),
            eager: BitSet::default(),
            pace: None,
            retiring_since: Instant::NEVER,
            synced: None,
            addr,
            zone: LOCAL_ZONE,
            listener: false,
            ring: false,
            peer_ring: false,
        }
    }

    pub(crate) fn member(&self) -> Option<Handle> {
        self.member
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    pub(crate) fn zone(&self) -> ZoneIndex {
        self.zone
    }

    pub(crate) fn is_listener(&self) -> bool {
        self.listener
    }

    pub(crate) fn is_ring(&self) -> bool {
        self.ring
    }

    pub(crate) fn pace(&self) -> Option<PeerPace> {
        self.pace
    }

    pub(crate) fn synced(&self) -> Option<Instant> {
        self.synced
    }

    pub(crate) fn retiring_since(&self) -> Instant {
        self.retiring_since
    }

    pub(crate) fn peer_versions(&self) -> &PeerVersions {
        &self.peer_versions
    }

    pub(crate) fn timestamps(&self) -> &ClockSamples {
        &self.timestamps
    }

    pub(crate) fn liveness(&self) -> &Liveness {
        &self.liveness
    }

    pub(crate) fn liveness_mut(&mut self) -> &mut Liveness {
        &mut self.liveness
    }

    pub(crate) fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    pub(crate) fn recovery_mut(&mut self) -> &mut Recovery {
        &mut self.recovery
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    pub(crate) fn session_mut(&mut self) -> &mut Session {
        &mut self.session
    }

    pub(crate) fn queue(&self) -> &SendQueue {
        &self.queue
    }

    pub(crate) fn queue_mut(&mut self) -> &mut SendQueue {
        &mut self.queue
    }

    pub(crate) fn dict(&self) -> &Dictionary {
        &self.dict
    }

    pub(crate) fn dict_mut(&mut self) -> &mut Dictionary {
        &mut self.dict
    }

    pub(crate) fn set_addr(&mut self, addr: SocketAddr) {
        self.addr = addr;
    }

    pub(crate) fn set_pace(&mut self, pace: PeerPace) {
        self.pace = Some(pace);
    }

    /// Sets whether this node considers the peer a ring neighbour.
    pub(crate) fn set_ring(&mut self, ring: bool) {
        if std::mem::replace(&mut self.ring, ring) && !ring {
            self.cancel_flooded_records();
        }
    }

    pub(crate) fn begin_sync(&mut self, now: Instant) {
        self.synced = Some(now);
    }

    pub(crate) fn begin_retiring(&mut self, now: Instant) {
        self.retiring_since = now;
    }

    /// Associates the link with a member once its record is known.
    pub(crate) fn bind(&mut self, handle: Handle, zone: ZoneIndex) {
        self.member = Some(handle);
        self.zone = zone;
    }

    /// Returns whether this is a temporary inter-zone link, such as one to a seed in another zone.
    pub(crate) fn is_bootstrap(&self) -> bool {
        self.is_inter_zone() && !self.is_on_either_ring()
    }

    /// Returns whether either end considers the other a ring neighbour.
    pub(crate) fn is_on_either_ring(&self) -> bool {
        self.ring || self.peer_ring
    }

    /// Returns whether the peer is in another zone.
    pub(crate) fn is_inter_zone(&self) -> bool {
        self.zone != LOCAL_ZONE
    }

    /// Returns whether the peer is a ring neighbour in the local zone.
    pub(crate) fn is_monitored(&self) -> bool {
        self.ring && !self.is_inter_zone()
    }

    /// Returns whether the link can be part of a tree. Other links carry only requested rows.
    pub(crate) fn carries_rows(&self) -> bool {
        self.is_on_either_ring() && !self.listener
    }

    /// Returns whether loss is low enough for acknowledgements to wait for the peer's next row.
    pub(crate) fn can_defer_ack(&self, now: Instant) -> bool {
        !self.recovery.is_lossy(now) && self.carries_rows() && !self.is_inter_zone()
    }

    /// Schedules a flush no later than `at`.
    pub(crate) fn flush_by(&mut self, at: Instant) {
        self.flush_at = self.flush_at.min(at);
    }

    /// Queues suspicions against a member.
    ///
    /// A stalled link keeps only the most recent ones. Its peer detects the other failures by
    /// timeout.
    pub(crate) fn queue_suspicions(&mut self, handle: Handle, mask: SuspicionMask) {
        if self.is_stalled() && self.queue.suspicions().len() >= consts::STALLED_SUSPICIONS_MAX {
            self.queue.suspicions_mut().pop();
        }
        self.queue.suspicions_mut().push(handle, mask);
    }

    /// Drops an unusable row and asks the peer to define its handle again.
    pub(crate) fn reject_row(&mut self, peer_handle: u16, now: Instant) {
        self.dict.set_mapping(peer_handle, HandleMapping::Unknown);
        self.dict.record_dropped_row(peer_handle);
        self.dict.report_unknown(peer_handle, now);
        self.flush_by(now + consts::URGENT_DELAY);
    }

    /// Returns whether claims are flooded over this link.
    pub(crate) fn carries_claims(&self) -> bool {
        self.is_on_either_ring() || self.listener
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.recovery.is_stalled()
    }

    pub(crate) fn has_work(&self) -> bool {
        self.queue.has_work() || self.dict.has_reports()
    }

    /// Returns the link's earliest timer. A stalled link sends only acknowledgements and pings.
    pub(crate) fn deadline(&self) -> Instant {
        let deadline = self.recovery.deadline().min(self.liveness.ping_at());
        if self.is_stalled() {
            return deadline;
        }
        deadline.min(self.flush_at)
    }

    pub(crate) fn is_flush_due(&self, now: Instant) -> bool {
        self.flush_at <= now
    }

    pub(crate) fn clear_flush_timer(&mut self) {
        self.flush_at = Instant::NEVER;
    }

    /// Returns whether an origin's rows are forwarded to the peer.
    pub(crate) fn is_eager(&self, origin: Handle) -> bool {
        self.eager.get(origin)
    }

    pub(crate) fn start_forwarding(&mut self, origin: Handle) {
        self.eager.set(origin);
    }

    /// Stops forwarding an origin's rows, and returns whether they were forwarded.
    pub(crate) fn stop_forwarding(&mut self, origin: Handle) -> bool {
        self.eager.clear(origin)
    }

    /// Records that the peer has an origin's row, which can then be a delta base.
    pub(crate) fn on_row_received(&mut self, origin: Handle, version: Version) {
        self.peer_versions.advance(origin, version);
    }

    /// Forwards an origin's rows after `version`, which overrides the peer's stored version.
    pub(crate) fn on_graft(&mut self, origin: Handle, version: Version) {
        self.eager.set(origin);
        self.peer_versions.set(origin, version);
    }

    /// Disregards the rows in flight of these origins when they are acknowledged or lost.
    pub(crate) fn forget_rows_in_flight(&mut self, origins: &BitSet) {
        let in_flight = self.recovery.in_flight();
        in_flight.for_each(|s| s.rows.retain(|r| !origins.get(r.0)));
    }

    /// Queues a member's record and row, and forwards its future rows.
    pub(crate) fn introduce(&mut self, handle: Handle) {
        self.queue.push_record(handle);
        self.eager.set(handle);
        self.queue.push_row(handle);
    }

    /// Cancels queued records when the link leaves the rings. Keeps the local record and any table
    /// transfer.
    fn cancel_flooded_records(&mut self) {
        if self.synced.is_none() && !self.listener {
            self.queue.cancel_other_records();
        }
    }

    /// Discards all delta bases, so that the next rows are sent in full.
    pub(crate) fn reset_peer_versions(&mut self) {
        self.peer_versions = PeerVersions::default();
        self.recovery.in_flight().for_each(|s| s.rows.clear());
    }

    /// Sends a member's dictionary entry and a full row again, whatever the peer acknowledges.
    pub(crate) fn forget_sent(&mut self, handle: Handle) {
        self.dict.set_acked(handle, false);
        self.peer_versions.set(handle, Version::NONE);
        for packet in self.recovery.in_flight() {
            packet.rows.retain(|r| r.0 != handle);
            packet.dict.retain(|d| *d != handle);
        }
    }

    /// Discards the versions and mappings of a member that has started a new session.
    pub(crate) fn reset_member(&mut self, handle: Handle) {
        self.forget_sent(handle);
        self.dict.unmap(handle);
        self.queue.reset_member(handle);
        let sent = self.recovery.in_flight().flat_map(|s| &mut s.grafts);
        sent.filter(|g| g.0 == handle)
            .for_each(|g| g.1 = Version::NONE);
    }

    /// Removes all references to a handle before it is freed.
    pub(crate) fn remove_member(&mut self, handle: Handle) {
        self.forget_sent(handle);
        self.dict.unmap(handle);
        self.queue.remove_member(handle);
        self.eager.clear(handle);
        for packet in self.recovery.in_flight() {
            packet.suspicions.retain(|x| x.0 != handle);
            packet.prunes.retain(|x| *x != handle);
            packet.grafts.retain(|x| x.0 != handle);
            packet.records.retain(|x| *x != handle);
        }
    }

    /// Handles the peer's join message.
    pub(crate) fn on_join(&mut self, now: Instant, key_id: u8, listener: bool) {
        self.session.set_peer_key(key_id);
        self.listener = listener;
        self.on_packet_received(now);
    }

    /// Applies the header of an accepted packet, and returns whether it is the peer's newest.
    pub(crate) fn on_header(
        &mut self,
        now: Instant,
        from: SocketAddr,
        ring: bool,
        key_id: u8,
        counter: u64,
    ) -> bool {
        let newest = counter + 1 == self.session.received().next();
        if newest {
            // Only the newest packet may update the peer's address and flags.
            self.addr = from;
            if std::mem::replace(&mut self.peer_ring, ring) && !ring && !self.ring {
                self.cancel_flooded_records();
            }
            self.session.set_peer_key(key_id);
        }

        self.dict.begin_packet(counter);
        let was_stalled = self.is_stalled();
        self.on_packet_received(now);
        if was_stalled {
            self.flush_by(now + Duration::from_millis(1));
        }
        newest
    }

    /// Updates the clock offset and the RTT from a packet's timestamps.
    pub(crate) fn on_timestamps(&mut self, now: Instant, clock: &Clock, preamble: &LinkPreamble) {
        if let Some(rtt) = self.timestamps.record(now, clock, preamble) {
            self.recovery.update_rtt(rtt);
        }
    }

    /// Corrects the clock offset after the local clock was slewed by `adjustment` microseconds.
    pub(crate) fn on_clock_slew(&mut self, adjustment: i64) {
        self.timestamps.shift(adjustment);
    }

    pub(crate) fn on_clock_step(&mut self) {
        self.timestamps.clear_offsets();
    }

    /// Resets failure detection and ends any stall.
    fn on_packet_received(&mut self, now: Instant) {
        if self.is_stalled() {
            // The engine would mistake a deadline in the past for a local pause.
            self.flush_at = self.flush_at.max(now);
        }
        self.liveness.on_packet_received(now);
        self.recovery.end_stall();
    }

    /// Applies a packet's acknowledgements, and returns the number of packets found lost. Only the
    /// peer's `newest` packet can show a loss.
    pub(crate) fn on_ack(&mut self, now: Instant, preamble: &LinkPreamble, newest: bool) -> u64 {
        let was_full = !self.recovery.can_send();
        let ack = preamble.ack;
        let bitmap = preamble.ack_bitmap;
        for sent in self.recovery.on_ack_received(now, ack, bitmap) {
            prefetch(sent.rows.iter().map(|r| self.peer_versions.raw(r.0)));
            for (handle, version) in sent.rows {
                self.peer_versions.advance(handle, version);
            }
            sent.dict.iter().for_each(|h| self.dict.set_acked(*h, true));
        }

        let lost = newest.then(|| self.recovery.take_overdue(now));
        let lost = self.requeue(&lost.unwrap_or_default());
        if lost > 0 || was_full && self.recovery.can_send() && self.has_work() {
            self.flush_by(now);
        }
        lost
    }

    /// Requeues the packets whose retransmission timeout has expired, and returns their number.
    pub(crate) fn handle_loss_timeout(&mut self, now: Instant) -> u64 {
        let last_heard = self.liveness.last_heard();
        let Some((lost, back_off)) = self.recovery.on_timeout(now, last_heard) else {
            return 0;
        };
        let lost = self.requeue(&lost);
        if self.has_work() {
            self.flush_by(now + back_off);
        }
        lost
    }

    fn requeue(&mut self, lost: &[SentPacket]) -> u64 {
        lost.iter().for_each(|p| self.queue.requeue(p, &self.eager));
        lost.len() as u64
    }

    /// Decides whether the link is still needed. `listening` is set on a listener.
    pub(crate) fn check_expiry(
        &mut self,
        now: Instant,
        period: Duration,
        listening: bool,
    ) -> Option<Expiry> {
        let timeout = consts::IDLE_PERIODS * period.max(Duration::from_millis(500));
        let silence = now - self.liveness.last_heard();
        let on_ring = self.is_on_either_ring();
        if on_ring {
            self.retiring_since = Instant::NEVER;
        }

        if self.listener || self.member.is_none() || on_ring {
            let factor = if self.liveness.ever_heard() { 2 } else { 1 };
            ((!self.ring || listening) && silence > timeout * factor).then_some(Expiry::Close)
        } else if now - self.liveness.opened() <= consts::RETIRE_AFTER {
            None
        } else if silence > timeout && (self.is_stalled() || !self.has_work()) {
            Some(Expiry::Close)
        } else {
            Some(Expiry::Retire)
        }
    }
}

/// The open links. Indexing panics if the link is closed.
#[derive(Debug)]
pub(crate) struct Links {
    slots: Vec<Option<Box<Link>>>,
    opened: u64,
    /// First packet counter of a new link. Lower values may have been used as nonces.
    counter_floor: u64,
}

impl std::ops::Index<LinkId> for Links {
    type Output = Link;

    fn index(&self, link_id: LinkId) -> &Link {
        self.get(link_id).expect("link is open")
    }
}

impl std::ops::IndexMut<LinkId> for Links {
    fn index_mut(&mut self, link_id: LinkId) -> &mut Link {
        self.get_mut(link_id).expect("link is open")
    }
}

impl Links {
    pub(crate) fn new() -> Self {
        Links {
            slots: Vec::new(),
            opened: 0,
            counter_floor: 1,
        }
    }

    pub(crate) fn get(&self, link_id: LinkId) -> Option<&Link> {
        self.slots.get(usize::from(link_id))?.as_deref()
    }

    pub(crate) fn get_mut(&mut self, link_id: LinkId) -> Option<&mut Link> {
        self.slots.get_mut(usize::from(link_id))?.as_deref_mut()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Link> {
        self.slots.iter().filter_map(Option::as_deref)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Link> {
        self.slots.iter_mut().filter_map(Option::as_deref_mut)
    }

    /// Returns every id up to the highest one in use, without borrowing the table.
    pub(crate) fn slots(&self) -> impl Iterator<Item = LinkId> + use<> {
        (0..self.slots.len() as u8).map(LinkId)
    }

    /// Returns the ids of all open links, without borrowing the table.
    pub(crate) fn ids(&self) -> impl Iterator<Item = LinkId> + use<> {
        let mut is_open = [false; consts::LINKS_MAX];
        for (is_open, slot) in is_open.iter_mut().zip(&self.slots) {
            *is_open = slot.is_some();
        }
        self.slots().filter(move |id| is_open[usize::from(*id)])
    }

    /// Returns the ids of the links that match `filter`.
    pub(crate) fn select(&self, filter: impl Fn(&Link) -> bool) -> impl Iterator<Item = LinkId> {
        self.slots()
            .filter(move |id| self.get(*id).is_some_and(&filter))
    }

    pub(crate) fn to_member(&self, handle: Handle) -> Option<LinkId> {
        self.select(|l| l.member == Some(handle)).next()
    }

    pub(crate) fn to_session(&self, peer: &SessionIdentity) -> Option<LinkId> {
        self.select(|l| l.session.peer() == peer).next()
    }

    pub(crate) fn with_tag(&self, tag: u32) -> Option<LinkId> {
        self.select(|l| l.tag == tag).next()
    }

    /// Returns the link to close when the table is full: first joining peers and retired links,
    /// then listeners, which can use any other node whereas a member may have no alternative.
    pub(crate) fn victim(&self, for_member: bool) -> Option<LinkId> {
        let last_heard = |id: &LinkId| self[*id].liveness.last_heard();
        let extra = self.select(|l| !l.carries_claims()).min_by_key(last_heard);
        let listeners = self.select(|l| for_member && l.listener);
        extra.or_else(|| listeners.min_by_key(last_heard))
    }

    /// Opens a link in the first free slot. The table must not be full.
    pub(crate) fn open(
        &mut self,
        now: Instant,
        peer: SessionIdentity,
        member: Option<Handle>,
        addr: SocketAddr,
        key_id: u8,
        members: &Members,
    ) -> LinkId {
        self.opened += 1;
        let replay_floor = member.map_or(0, |h| members.at(h).replay_floor());
        let session = Session::new(peer, self.opened, key_id, self.counter_floor, replay_floor);
        let mut link = Box::new(Link::new(session, addr, now));
        if let Some(handle) = member {
            // Avoid fragmentation from incremental growth.
            link.peer_versions.reserve(members.len());
            link.dict.reserve(members.len());
            link.bind(handle, members.at(handle).zone());
        }

        let free = self.slots.iter().position(Option::is_none);
        let slot = free.unwrap_or(self.slots.len());
        if free.is_none() {
            self.slots.push(None);
        }
        self.slots[slot] = Some(link);
        LinkId(slot as u8)
    }

    /// Closes a link, keeping the counters that a later link must not reuse.
    pub(crate) fn close(&mut self, link_id: LinkId, members: &mut Members) {
        let slot = &mut self.slots[usize::from(link_id)];
        let mut link = slot.take().expect("link is open");
        self.counter_floor = self.counter_floor.max(link.session.take_counters(0));
        if let Some(member) = link.member.and_then(|h| members.get_mut(h)) {
            member.raise_replay_floor(link.session.received().next());
        }
        // Trim the empty slots left by a burst of joins.
        while self.slots.pop_if(|slot| slot.is_none()).is_some() {}
    }

    /// Skips the packet counters that could have been used during `step`.
    ///
    /// A VM restored from a snapshot has old counters, which peers would reject as replays.
    pub(crate) fn skip_counters(&mut self, step: Duration) {
        if self.counter_floor > COUNTER_SKIP_LIMIT {
            return;
        }
        let skipped = step.min(ROLLBACK_MAX).as_secs() * PACKET_RATE_MAX;
        // Preserve the low 16 bits, which acknowledgements refer to.
        let skipped = skipped.next_multiple_of(1 << 16);
        self.counter_floor += skipped;
        for link in self.iter_mut() {
            link.session.take_counters(skipped);
        }
    }
}
