//! Per-peer connection state: send queues, handle mappings, loss recovery and RTT estimation.

use super::claims::ClaimKey;
use super::members::{Handle, LOCAL, NO_LINK, entry};
use super::missing_bases::MissingBases;
use super::peer_versions::PeerVersions;
use super::suspicions::{PendingSuspicions, SuspicionMask};
use super::zones::{LOCAL_ZONE, ZoneIndex};
use crate::bitset::BitSet;
use crate::config::consts;
use crate::time::Version;
use crate::wire::packet::section;
use peermon_model::Instant;
use peermon_trust::{ClusterKey, PairKeys, ReplayWindow, SessionIdentity};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

/// The contents of a packet, kept until it is acknowledged or declared lost.
#[derive(Debug, Default)]
pub(crate) struct SentPacket {
    pub(crate) counter: u64,
    pub(crate) sent_at: Instant,
    /// Additional time by which the peer may defer its acknowledgement.
    pub(crate) max_ack_delay: Duration,
    pub(crate) bytes: usize,
    pub(crate) rows: Vec<(Handle, Version)>,
    pub(crate) dict: Vec<Handle>,
    pub(crate) prunes: Vec<Handle>,
    pub(crate) grafts: Vec<(Handle, Version)>,
    pub(crate) suspicions: Vec<(Handle, SuspicionMask)>,
    pub(crate) claims: Vec<ClaimKey>,
    pub(crate) records: Vec<Handle>,
}

/// The translation of a peer's member handle to the local one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HandleMapping {
    Unknown,
    /// The peer defined the handle as this session id, whose record has not arrived.
    Pending(u64),
    Member(Handle),
}

/// Per-peer connection state.
///
/// Fields scanned after every packet are stored inline for cache locality. The others are boxed.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) flush_at: Instant,
    pub(crate) ack_at: Instant,
    pub(crate) ping_at: Instant,
    /// Retransmission deadline of the earliest packet in flight.
    pub(crate) lost_at: Instant,
    /// Consecutive retransmission timeouts during which the peer was silent.
    pub(crate) timeouts: u8,
    /// The session tag in the peer's packets.
    pub(crate) tag: u32,
    /// The peer's handle, or `None` if it is a listener or its record has not arrived.
    pub(crate) member: Option<Handle>,
    /// Whether rows have been queued since the last flush.
    pub(crate) is_dirty: bool,
    /// A unique number for this link. Unlike link ids, serials are never reused.
    pub(crate) serial: u64,
    state: Box<LinkState>,
}

impl Deref for Link {
    type Target = LinkState;

    fn deref(&self) -> &LinkState {
        &self.state
    }
}

impl DerefMut for Link {
    fn deref_mut(&mut self) -> &mut LinkState {
        &mut self.state
    }
}

/// The boxed fields of a [`Link`].
#[derive(Debug)]
pub(crate) struct LinkState {
    pub(crate) peer: SessionIdentity,
    /// The peer's zone, assumed to be local until its record arrives.
    pub(crate) zone: ZoneIndex,
    pub(crate) listener: bool,
    pub(crate) addr: SocketAddr,
    /// Whether this node considers the peer a ring neighbour.
    pub(crate) ring: bool,
    /// Whether the peer considers this node a ring neighbour.
    pub(crate) peer_ring: bool,
    pub(crate) opened: Instant,
    /// Acknowledgements may not be deferred before this time, because of recent loss.
    pub(crate) lossy_until: Instant,
    /// Time at which trees started moving off this link, or `NEVER`.
    pub(crate) retiring_since: Instant,
    /// Start time of the last synchronisation.
    pub(crate) synced: Option<Instant>,

    keys: Vec<(u8, PairKeys)>,
    /// Id of the cluster key that the peer last used.
    pub(crate) peer_key: u8,
    pub(crate) next_counter: u64,
    pub(crate) replay_window: ReplayWindow,
    /// Lower counters predate this link. They may have been lost, so they are never acknowledged.
    replay_floor: u64,
    /// Counter of the packet being processed.
    pub(crate) current_packet: u64,

    /// Origins whose rows are forwarded to this peer (Plumtree's eager push).
    pub(crate) eager: BitSet,
    /// Origins whose next row is marked for flooding.
    pub(crate) explore: BitSet,
    /// Origins whose row is queued.
    dirty: BitSet,
    record_bits: BitSet,
    pub(crate) records: Vec<Handle>,
    pub(crate) prunes: Vec<Handle>,
    /// Origins to request, with the locally stored version. Sorted by handle, without duplicates.
    pub(crate) grafts: Vec<(Handle, Version)>,
    pub(crate) suspicions: PendingSuspicions,
    pub(crate) claims: BTreeSet<ClaimKey>,
    /// Whether all existing claims have been sent or queued.
    pub(crate) claims_synced: bool,
    pub(crate) unknown_handles: Vec<u16>,
    /// Sections that are not retransmitted if lost, as type and body.
    pub(crate) unreliable: Vec<(u8, Vec<u8>)>,

    pub(super) peer_versions: PeerVersions,
    pub(crate) dict_acked: BitSet,
    /// The local handle, `UNKNOWN` or `PENDING`, indexed by the peer's handle.
    handle_map: Vec<Handle>,
    /// Session ids of the `PENDING` entries in `handle_map`.
    pending_handles: BTreeMap<u16, u64>,
    unknown_reported: Vec<(u16, Instant)>,
    missing_bases: MissingBases,

    pub(crate) unacked: VecDeque<SentPacket>,
    /// Consecutive timeouts during which the peer sent packets but acknowledged none, a sign of
    /// overload.
    pub(crate) busy_timeouts: u8,
    data_since_ack: u32,

    pub(crate) last_heard: Instant,
    pub(crate) ever_heard: bool,
    echo: Option<(u16, Instant)>,
    pub(crate) srtt: Option<Duration>,
    rttvar: Duration,
    /// Samples of RTT and clock offset (peer minus local) in microseconds, oldest first.
    pub(crate) offsets: VecDeque<(i64, i64)>,
    pub(crate) max_payload: usize,
    large_packets_lost: u8,
    pub(crate) black_hole: super::black_hole::BlackHoleDetector,

    pub(crate) pings: u8,
    /// Packets sent since the statistics were last taken.
    pub(crate) packets_sent: u32,
    pub(crate) packets_lost: u32,
    pub(crate) silent_waves: u8,
    pub(crate) hash_mismatches: u8,
    /// The peer's advertised pacing step: it publishes every `period << step`.
    pub(crate) step: Option<u8>,
    /// The peer's estimate of the mean row size.
    pub(crate) row_bytes: Option<f64>,
}

impl Link {
    /// Number of clock offset samples retained.
    const OFFSETS_MAX: usize = 16;
    /// Sentinel in `handle_map`. The member table never grows this large.
    const UNKNOWN: Handle = Handle::MAX;
    const PENDING: Handle = Handle::MAX - 1;

    pub(crate) fn new(
        peer: SessionIdentity,
        addr: SocketAddr,
        key: u8,
        counter: u64,
        replay_floor: u64,
        serial: u64,
        now: Instant,
    ) -> Self {
        let state = LinkState {
            peer,
            zone: LOCAL_ZONE,
            listener: false,
            addr,
            ring: false,
            peer_ring: false,
            lossy_until: now,
            opened: now,
            retiring_since: Instant::NEVER,
            synced: None,
            keys: Vec::new(),
            peer_key: key,
            next_counter: counter,
            replay_window: if replay_floor == 0 {
                ReplayWindow::default()
            } else {
                ReplayWindow::starting_at(replay_floor)
            },
            replay_floor,
            current_packet: 0,
            missing_bases: MissingBases::default(),
            eager: BitSet::default(),
            explore: BitSet::default(),
            dirty: BitSet::default(),
            record_bits: BitSet::default(),
            records: Vec::new(),
            prunes: Vec::new(),
            grafts: Vec::new(),
            suspicions: PendingSuspicions::default(),
            claims: BTreeSet::new(),
            claims_synced: false,
            unknown_handles: Vec::new(),
            unreliable: Vec::new(),
            peer_versions: PeerVersions::default(),
            dict_acked: BitSet::default(),
            handle_map: Vec::new(),
            pending_handles: BTreeMap::new(),
            unknown_reported: Vec::new(),
            unacked: VecDeque::new(),
            busy_timeouts: 0,
            data_since_ack: 0,
            last_heard: now,
            ever_heard: false,
            echo: None,
            srtt: None,
            rttvar: Duration::ZERO,
            offsets: VecDeque::new(),
            max_payload: consts::PAYLOAD_MAX,
            large_packets_lost: 0,
            black_hole: Default::default(),
            pings: 0,
            packets_sent: 0,
            packets_lost: 0,
            silent_waves: 0,
            hash_mismatches: 0,
            step: None,
            row_bytes: None,
        };
        Link {
            flush_at: Instant::NEVER,
            ack_at: Instant::NEVER,
            ping_at: Instant::NEVER,
            lost_at: Instant::NEVER,
            timeouts: 0,
            tag: super::members::tag(&peer.salt),
            member: None,
            is_dirty: false,
            serial,
            state: Box::new(state),
        }
    }

    /// Reserves capacity for `members` entries, to avoid fragmentation from incremental growth.
    pub(crate) fn reserve(&mut self, members: usize) {
        self.peer_versions.reserve(members);
        self.handle_map.reserve_exact(members);
    }

    /// Returns the pairwise keys for a cluster key, deriving them on first use.
    pub(crate) fn keys(
        &mut self,
        local: &SessionIdentity,
        id: u8,
        cluster_key: &ClusterKey,
    ) -> &PairKeys {
        let index = match self.keys.iter().position(|k| k.0 == id) {
            Some(i) => i,
            None => {
                // Evict the oldest entry. It can be derived again.
                if self.keys.len() >= 4 {
                    self.keys.remove(0);
                }
                let derived = PairKeys::derive(cluster_key, local, &self.peer);
                self.keys.reserve_exact(1);
                self.keys.push((id, derived));
                self.keys.len() - 1
            }
        };
        &self.keys[index].1
    }

    /// Discards the derived keys and the packet counters that were received with them.
    pub(crate) fn reset_keys(&mut self) {
        self.keys.clear();
        self.replay_window = ReplayWindow::default();
        self.replay_floor = 0;
    }

    /// Associates the link with a member once its record is known.
    pub(crate) fn bind(&mut self, handle: Handle, zone: ZoneIndex) {
        self.member = Some(handle);
        self.zone = zone;
    }

    /// Returns whether this is a temporary inter-zone link, such as one to a seed in another zone.
    pub(crate) fn is_bootstrap(&self) -> bool {
        self.is_inter_zone() && !self.ring && !self.peer_ring
    }

    /// Returns whether the peer is in another zone.
    pub(crate) fn is_inter_zone(&self) -> bool {
        self.zone != LOCAL_ZONE
    }

    // Send queues

    pub(crate) fn queue_row(&mut self, handle: Handle) {
        self.dirty.set(handle);
        self.is_dirty = true;
    }

    pub(crate) fn cancel_row(&mut self, handle: Handle) {
        self.explore.clear(handle);
        self.dirty.clear(handle);
    }

    pub(crate) fn is_row_queued(&self, handle: Handle) -> bool {
        self.dirty.get(handle)
    }

    /// Drains the queued rows and returns their handles in ascending order.
    pub(crate) fn take_dirty(&mut self) -> Vec<Handle> {
        if std::mem::take(&mut self.is_dirty) {
            self.dirty.take()
        } else {
            Vec::new()
        }
    }

    pub(crate) fn queue_record(&mut self, handle: Handle) {
        if self.record_bits.set(handle) {
            self.records.push(handle);
        }
    }

    pub(crate) fn cancel_record(&mut self, handle: Handle) {
        self.record_bits.clear(handle);
    }

    pub(crate) fn is_record_queued(&self, handle: Handle) -> bool {
        self.record_bits.get(handle)
    }

    /// Cancels queued records when the link leaves the rings. Keeps the local record and any table
    /// transfer.
    pub(crate) fn cancel_flooded_records(&mut self) {
        if self.synced.is_none() && !self.listener {
            let state = &mut *self.state;
            state
                .records
                .retain(|h| *h == LOCAL || !state.record_bits.clear(*h));
        }
    }

    /// Queues suspicions against a member.
    ///
    /// A stalled link keeps only the most recent ones. Its peer detects the other failures by
    /// timeout.
    pub(crate) fn queue_suspicions(&mut self, handle: Handle, mask: SuspicionMask) {
        if self.is_stalled() && self.suspicions.len() >= consts::STALLED_SUSPICIONS_MAX {
            self.suspicions.pop();
        }
        self.suspicions.push(handle, mask);
    }

    /// Queues a HASH section unless one is already queued.
    pub(crate) fn queue_hash(&mut self, hash: &[u8]) {
        if !self.unreliable.iter().any(|s| s.0 == section::HASH) {
            self.unreliable.push((section::HASH, hash.to_vec()));
        }
    }

    /// Removes and returns the next record to send.
    pub(crate) fn pop_record(&mut self) -> Option<Handle> {
        while let Some(handle) = self.records.pop() {
            if self.record_bits.clear(handle) {
                return Some(handle);
            }
        }
        None
    }

    pub(crate) fn has_work(&self) -> bool {
        self.is_dirty
            || !(self.records.is_empty()
                && self.prunes.is_empty()
                && self.grafts.is_empty()
                && self.suspicions.is_empty()
                && self.claims.is_empty()
                && self.unknown_handles.is_empty()
                && self.unreliable.is_empty())
    }

    /// Returns whether the link can be part of a tree. Other links carry only requested rows.
    pub(crate) fn carries_rows(&self) -> bool {
        (self.ring || self.peer_ring) && !self.listener
    }

    /// Returns whether loss is low enough for acknowledgements to wait for the peer's next row.
    pub(crate) fn can_defer_ack(&self, now: Instant) -> bool {
        self.lossy_until <= now && self.carries_rows() && !self.is_inter_zone()
    }

    /// Schedules a flush no later than `at`.
    pub(crate) fn flush_by(&mut self, at: Instant) {
        self.flush_at = self.flush_at.min(at);
    }

    // Peer versions and handle mappings

    /// Discards all delta bases, so that the next rows are sent in full.
    pub(crate) fn reset_peer_versions(&mut self) {
        self.peer_versions = PeerVersions::default();
        self.unacked.iter_mut().for_each(|s| s.rows.clear());
    }

    /// Ignores future acknowledgements of a member's in-flight rows and dictionary entries.
    pub(crate) fn discard_in_flight(&mut self, handle: Handle) {
        for packet in &mut self.unacked {
            packet.rows.retain(|r| r.0 != handle);
            packet.dict.retain(|d| *d != handle);
        }
    }

    /// Returns the local handle or a sentinel, for [`crate::prefetch::prefetch`].
    pub(crate) fn raw_mapping(&self, peer_handle: u16) -> Handle {
        self.handle_map
            .get(peer_handle as usize)
            .copied()
            .unwrap_or(Self::UNKNOWN)
    }

    pub(crate) fn mapping(&self, peer_handle: u16) -> HandleMapping {
        match self.raw_mapping(peer_handle) {
            Self::UNKNOWN => HandleMapping::Unknown,
            Self::PENDING => self
                .pending_handles
                .get(&peer_handle)
                .map_or(HandleMapping::Unknown, |session| {
                    HandleMapping::Pending(*session)
                }),
            handle => HandleMapping::Member(handle),
        }
    }

    pub(crate) fn set_mapping(&mut self, peer_handle: u16, mapping: HandleMapping) {
        if self.raw_mapping(peer_handle) == Self::PENDING {
            self.pending_handles.remove(&peer_handle);
        }
        *entry(&mut self.handle_map, peer_handle, Self::UNKNOWN) = match mapping {
            HandleMapping::Unknown => Self::UNKNOWN,
            HandleMapping::Member(handle) => handle,
            HandleMapping::Pending(session) => {
                self.pending_handles.insert(peer_handle, session);
                Self::PENDING
            }
        };
    }

    /// Resolves pending mappings once the record of `session` has arrived.
    pub(crate) fn resolve(&mut self, session: u64, handle: Handle) {
        let LinkState {
            handle_map,
            pending_handles,
            ..
        } = &mut *self.state;
        pending_handles.retain(|peer_handle, pending| {
            let resolved = *pending == session;
            if resolved {
                handle_map[*peer_handle as usize] = handle;
            }
            !resolved
        });
    }

    /// Drops an unusable row and asks the peer to define its handle again.
    pub(crate) fn reject_row(&mut self, peer_handle: u16, now: Instant) {
        self.set_mapping(peer_handle, HandleMapping::Unknown);
        self.record_dropped_row(peer_handle);
        self.report_unknown(peer_handle, now);
        self.flush_by(now + consts::URGENT_DELAY);
    }

    pub(crate) fn record_dropped_row(&mut self, peer_handle: u16) {
        let packet = self.current_packet;
        self.missing_bases.insert(peer_handle, packet);
    }

    /// Returns whether a row in the current packet may depend on a dropped row.
    pub(crate) fn lacks_base(&mut self, peer_handle: u16, full: bool) -> bool {
        let packet = self.current_packet;
        self.missing_bases.lacks_base(peer_handle, full, packet)
    }

    /// Queues an UNKNOWN report, at most twice a second per handle.
    pub(crate) fn report_unknown(&mut self, peer_handle: u16, now: Instant) {
        // 256 handles per second are enough to recover a link's state. Entries are in time order.
        let is_recent = |at: Instant| now - at < Duration::from_secs(1);
        if self.unknown_reported.len() >= 2 * 256
            && self
                .unknown_reported
                .first()
                .is_some_and(|(_, at)| is_recent(*at))
        {
            return;
        }

        self.unknown_reported.retain(|(_, at)| is_recent(*at));
        // Allow a second report, because the row may overtake its record again.
        let reports = self
            .unknown_reported
            .iter()
            .filter(|(h, _)| *h == peer_handle)
            .count();
        if reports < 2 && !self.unknown_handles.contains(&peer_handle) {
            self.unknown_reported.push((peer_handle, now));
            self.unknown_handles.push(peer_handle);
        }
    }

    /// Queues a GRAFT, which requests an origin's rows newer than `version`. Ignores duplicates.
    pub(crate) fn graft(&mut self, handle: Handle, version: Version) {
        // Fast path: grafts are usually queued in handle order.
        if self.grafts.last().is_none_or(|last| last.0 < handle) {
            self.grafts.push((handle, version));
        } else if let Err(i) = self.grafts.binary_search_by_key(&handle, |g| g.0) {
            self.grafts.insert(i, (handle, version));
        }
    }

    /// Discards the versions and mappings of a member that has started a new session.
    pub(crate) fn reset_member(&mut self, handle: Handle) {
        self.discard_in_flight(handle);
        self.dict_acked.clear(handle);
        self.peer_versions.set(handle, Version::NONE);
        self.handle_map
            .iter_mut()
            .filter(|m| **m == handle)
            .for_each(|m| *m = Self::UNKNOWN);
        let sent = self.state.unacked.iter_mut().flat_map(|s| &mut s.grafts);
        sent.chain(&mut self.state.grafts)
            .filter(|g| g.0 == handle)
            .for_each(|g| g.1 = Version::NONE);
    }

    /// Removes all references to a handle before it is freed.
    pub(crate) fn remove_member(&mut self, handle: Handle) {
        self.eager.clear(handle);
        self.explore.clear(handle);
        self.dirty.clear(handle);
        self.record_bits.clear(handle);
        self.dict_acked.clear(handle);
        self.peer_versions.set(handle, Version::NONE);
        self.handle_map
            .iter_mut()
            .filter(|m| **m == handle)
            .for_each(|m| *m = Self::UNKNOWN);
        self.prunes.retain(|x| *x != handle);
        self.grafts.retain(|x| x.0 != handle);
        self.records.retain(|x| *x != handle);
        self.suspicions.remove(handle, SuspicionMask::MAX);

        for packet in &mut self.unacked {
            packet.suspicions.retain(|x| x.0 != handle);
            packet.rows.retain(|x| x.0 != handle);
            packet.dict.retain(|x| *x != handle);
            packet.prunes.retain(|x| *x != handle);
            packet.grafts.retain(|x| x.0 != handle);
            packet.records.retain(|x| *x != handle);
        }
    }

    // Loss recovery and RTT estimation

    pub(crate) fn is_stalled(&self) -> bool {
        self.timeouts >= consts::STALL_TIMEOUTS
    }

    /// Returns the retransmission timeout: RFC 6298 plus the peer's acknowledgement delay.
    pub(crate) fn rto(&self) -> Duration {
        let base = self.rtt_bound().map_or(consts::RTO_INITIAL, |rtt| {
            (rtt + consts::ACK_DELAY).max(consts::RTO_MIN)
        });
        (base * (1 << self.busy_timeouts.saturating_sub(1).min(6))).min(consts::RTO_MAX)
    }

    /// Returns the maximum number of packets in flight.
    pub(crate) fn window_size(&self) -> usize {
        if self.busy_timeouts > 1 {
            consts::WINDOW_BUSY
        } else {
            consts::WINDOW
        }
    }

    /// Returns the smoothed RTT plus four deviations, or `None` before the first sample.
    pub(crate) fn rtt_bound(&self) -> Option<Duration> {
        self.srtt.map(|srtt| srtt + 4 * self.rttvar)
    }

    /// Rearms the retransmission timer.
    ///
    /// The deadline is never set in the past, which the engine would mistake for a local pause.
    pub(crate) fn set_loss_timer(&mut self, now: Instant) {
        let first = self
            .unacked
            .iter()
            .map(|s| s.sent_at + s.max_ack_delay)
            .min();
        self.lost_at = first.map_or(Instant::NEVER, |at| (at + self.rto()).max(now));
    }

    /// Returns the link's earliest timer.
    pub(crate) fn deadline(&self) -> Instant {
        let sending = if self.is_stalled() {
            self.ack_at
        } else {
            self.flush_at.min(self.ack_at)
        };
        sending.min(self.lost_at).min(self.ping_at)
    }

    /// Schedules the acknowledgement of a data packet. A deferrable one may wait for the next wave.
    pub(crate) fn schedule_ack(&mut self, now: Instant, deferrable: bool) {
        self.data_since_ack += 1;
        if self.data_since_ack >= consts::ACK_EVERY {
            self.ack_at = now;
        } else if !deferrable {
            self.ack_at = self.ack_at.min(now + consts::ACK_DELAY);
        }
    }

    pub(crate) fn on_ack_sent(&mut self) {
        self.data_since_ack = 0;
        self.ack_at = Instant::NEVER;
    }

    /// Returns the low bits of the highest received counter, and a bitmap of the 32 before it.
    pub(crate) fn acks(&self) -> (u16, u32) {
        match self.replay_window.next().checked_sub(1) {
            None => (0, 0),
            Some(highest) => {
                let received = |i: u64| {
                    highest
                        .checked_sub(1 + i)
                        .is_some_and(|n| n >= self.replay_floor && !self.replay_window.is_new(n))
                };
                (
                    highest as u16,
                    (0..32)
                        .filter(|i| received(*i))
                        .fold(0, |bits, i| bits | 1 << i),
                )
            }
        }
    }

    /// Removes and returns the acknowledged packets.
    pub(crate) fn on_ack_received(
        &mut self,
        now: Instant,
        ack: u16,
        ack_bitmap: u32,
    ) -> Vec<SentPacket> {
        let mut acked = Vec::new();
        if self.unacked.is_empty() {
            return acked;
        }

        let is_acked = |counter: u64| match ack.wrapping_sub(counter as u16) {
            0 => true,
            d @ 1..=32 => ack_bitmap >> (d - 1) & 1 == 1,
            _ => false,
        };

        let mut i = 0;
        while i < self.unacked.len() {
            if is_acked(self.unacked[i].counter) {
                acked.extend(self.unacked.remove(i));
            } else {
                // A later packet was acknowledged, so this acknowledgement is not merely deferred.
                if (ack.wrapping_sub(self.unacked[i].counter as u16) as i16) > 0 {
                    self.unacked[i].max_ack_delay = Duration::ZERO;
                }
                i += 1;
            }
        }

        if !acked.is_empty() {
            self.busy_timeouts = 0;
        }
        self.set_loss_timer(now);
        acked.iter().for_each(|s| self.black_hole.on_acked(s.bytes));
        if acked.iter().any(|s| s.bytes > consts::PAYLOAD_SAFE) {
            self.large_packets_lost = 0;
        }
        acked
    }

    /// Requeues the contents of in-flight packets that match `is_lost`, and returns their number.
    pub(crate) fn on_packets_lost(
        &mut self,
        now: Instant,
        peer_alive: bool,
        is_lost: impl Fn(&SentPacket) -> bool,
    ) -> u64 {
        let mut lost = 0;
        while let Some(i) = self.unacked.iter().position(&is_lost) {
            let Some(packet) = self.unacked.remove(i) else {
                break;
            };
            self.lossy_until = (self.lossy_until.max(now) + consts::LOSS_PENALTY)
                .min(now + consts::LOSS_PENALTY_MAX);
            lost += 1;
            self.packets_lost += 1;
            self.detect_mtu_black_hole(packet.bytes, peer_alive);

            self.prunes.extend(&packet.prunes);
            packet
                .suspicions
                .iter()
                .for_each(|(h, mask)| self.suspicions.push(*h, *mask));
            self.claims.extend(&packet.claims);
            packet
                .grafts
                .iter()
                .for_each(|(h, version)| self.graft(*h, *version));
            packet.records.iter().for_each(|h| self.queue_record(*h));
            for (handle, _) in &packet.rows {
                if self.eager.get(*handle) {
                    self.queue_row(*handle);
                }
            }
        }
        lost
    }

    /// Lowers the payload limit if large packets to a live peer are repeatedly lost.
    fn detect_mtu_black_hole(&mut self, bytes: usize, peer_alive: bool) {
        if peer_alive && bytes <= consts::PAYLOAD_SAFE {
            self.black_hole.on_lost(bytes);
        }
        if peer_alive && bytes > consts::PAYLOAD_SAFE {
            self.large_packets_lost += 1;
            if self.large_packets_lost >= 6 {
                self.reduce_payload();
            }
        }
    }

    /// Falls back to the payload size that fits every path.
    pub(crate) fn reduce_payload(&mut self) {
        self.max_payload = consts::PAYLOAD_SAFE;
        self.large_packets_lost = 0;
    }

    /// Returns the peer's last timestamp and the time since it arrived, in units of 16 µs.
    pub(crate) fn echo(&self, now: Instant) -> (u16, u16) {
        match self.echo {
            Some((time, at)) => (
                time,
                u16::try_from((now - at).as_micros() / 16).unwrap_or(u16::MAX),
            ),
            None => (0, u16::MAX),
        }
    }

    pub(crate) fn record_echo(&mut self, peer_time_us: u64, now: Instant) {
        self.echo = Some(((peer_time_us / 16) as u16, now));
    }

    pub(crate) fn update_rtt(&mut self, rtt: Duration) {
        match self.srtt {
            None => {
                self.srtt = Some(rtt);
                self.rttvar = rtt / 2;
            }
            Some(srtt) => {
                self.rttvar = (3 * self.rttvar + rtt.abs_diff(srtt)) / 4;
                self.srtt = Some((7 * srtt + rtt) / 8);
            }
        }
    }

    pub(crate) fn record_offset(&mut self, rtt: i64, offset: i64) {
        if self.offsets.len() >= Self::OFFSETS_MAX {
            self.offsets.pop_front();
        }
        self.offsets.push_back((rtt, offset));
    }

    /// Returns the clock offset of the sample with the lowest RTT, in microseconds.
    pub(crate) fn offset(&self) -> Option<i64> {
        self.offsets.iter().min_by_key(|o| o.0).map(|o| o.1)
    }

    /// Resets failure detection and ends any stall.
    pub(crate) fn on_packet_received(&mut self, now: Instant) {
        self.last_heard = now;
        self.ever_heard = true;
        if self.is_stalled() {
            // Keep the deadline out of the past. See `set_loss_timer`.
            self.flush_at = self.flush_at.max(now);
        }
        self.timeouts = 0;
        self.pings = 0;
        self.ping_at = Instant::NEVER;
        self.silent_waves = 0;
    }
}

const _: () = assert!(consts::LINKS_MAX < NO_LINK as usize);
