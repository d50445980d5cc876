//! One peer this node exchanges packets with: what it wants, what it has, what is on its way.

use super::alarms::{Alarms, Which};
use super::claims::ClaimKey;
use super::known::Known;
use super::lost::Lost;
use super::members::{Handle, ME, NO_LINK, entry};
use super::zones::{HERE, ZoneIndex};
use crate::bits::Bits;
use crate::config::constants as c;
use crate::time::Version;
use crate::wire::packet::section;
use peermon_model::Instant;
use peermon_trust::{ClusterKey, Half, PairKeys, ReplayWindow};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

/// What a packet told, kept until it is acknowledged or given up.
#[derive(Debug, Default)]
pub(crate) struct Sent {
    pub(crate) counter: u64,
    pub(crate) at: Instant,
    /// How long its acknowledgement may take beside the round trip.
    pub(crate) patience: Duration,
    pub(crate) bytes: usize,
    pub(crate) rows: Vec<(Handle, Version)>,
    pub(crate) dict: Vec<Handle>,
    pub(crate) prunes: Vec<Handle>,
    pub(crate) grafts: Vec<(Handle, Version)>,
    pub(crate) alarms: Vec<(Handle, Which)>,
    pub(crate) claims: Vec<ClaimKey>,
    pub(crate) records: Vec<Handle>,
}

/// What a peer's handle means here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Meaning {
    Unknown,
    /// Named by its life, but that record has not come yet.
    Awaited(u64),
    Member(Handle),
}

/// One end of a link. What is asked after every packet, of all links, lies here side by side; the rest is one step away.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) flush_at: Instant,
    pub(crate) ack_at: Instant,
    pub(crate) ping_at: Instant,
    /// When the oldest packet on its way counts as lost.
    pub(crate) lost_at: Instant,
    pub(crate) timeouts: u8,
    /// The number the peer's packets carry.
    pub(crate) tag: u32,
    /// The peer's place in the table; none before its record came, or if it only listens.
    pub(crate) member: Option<Handle>,
    /// Rows were marked since they were last taken.
    pub(crate) is_dirty: bool,
    /// No other link of this node ever has the same.
    pub(crate) serial: u64,
    rest: Box<Rest>,
}

impl Deref for Link {
    type Target = Rest;

    fn deref(&self) -> &Rest {
        &self.rest
    }
}

impl DerefMut for Link {
    fn deref_mut(&mut self) -> &mut Rest {
        &mut self.rest
    }
}

/// All that a link knows besides its timers.
#[derive(Debug)]
pub(crate) struct Rest {
    pub(crate) peer: Half,
    /// The peer's zone; this node's own before the peer's record came.
    pub(crate) zone: ZoneIndex,
    pub(crate) listener: bool,
    pub(crate) addr: SocketAddr,
    /// This node's rings want it; the peer's rings want it.
    pub(crate) ring: bool,
    pub(crate) peer_ring: bool,
    pub(crate) opened: Instant,
    /// From when on it loses so little that some packets need no acknowledgement of their own.
    pub(crate) calm_at: Instant,
    /// Since when what comes over it has been asked for elsewhere, because nobody's rings want it.
    pub(crate) retiring: Instant,
    pub(crate) synced: Option<Instant>,

    keys: Vec<(u8, PairKeys)>,
    /// The cluster key the peer last used.
    pub(crate) peer_key: u8,
    pub(crate) next_counter: u64,
    pub(crate) window: ReplayWindow,
    /// Packets before this one went to a former link, or were lost: nobody knows any more which.
    window_begins: u64,
    /// The counter of the packet that is read.
    pub(crate) reading: u64,

    // what to send
    pub(crate) eager: Bits,
    /// Origins whose next row floods.
    pub(crate) explore: Bits,
    dirty: Bits,
    record_bits: Bits,
    pub(crate) records: Vec<Handle>,
    pub(crate) prunes: Vec<Handle>,
    /// Whose rows are to be asked for, and the version held; by handle, each once.
    pub(crate) grafts: Vec<(Handle, Version)>,
    pub(crate) alarms: Alarms,
    pub(crate) claims: BTreeSet<ClaimKey>,
    /// All claims were told, or are to be told, since the link carries them.
    pub(crate) claims_told: bool,
    pub(crate) unknown: Vec<u16>,
    /// Sections that are told once and repeated by their own rule if lost.
    pub(crate) once: Vec<(u8, Vec<u8>)>,

    // what the peer has
    pub(super) known: Known,
    pub(crate) dict_acked: Bits,
    /// By the peer's handle: this node's handle, or one of the two numbers below.
    meanings: Vec<Handle>,
    /// Handles that were named before their record came: the peer's handle, and the life.
    awaited: BTreeMap<u16, u64>,
    unknown_told: Vec<(u16, Instant)>,
    lost: Lost,

    pub(crate) unacked: VecDeque<Sent>,
    /// Timeouts in a row in which the peer was heard, but acknowledged nothing: it is busy, and has more to read than it can.
    pub(crate) unanswered: u8,
    data_since_ack: u32,

    // hearing and round trips
    pub(crate) last_heard: Instant,
    pub(crate) ever_heard: bool,
    echo: Option<(u16, Instant)>,
    pub(crate) srtt: Option<Duration>,
    rttvar: Duration,
    /// (round trip, peer's clock minus ours), microseconds, the latest last.
    pub(crate) offsets: VecDeque<(i64, i64)>,
    pub(crate) payload: usize,
    big_lost: u8,

    // failure detection
    pub(crate) pings: u8,
    /// Packets sent and given up as lost since somebody last asked.
    pub(crate) sent_lately: u32,
    pub(crate) lost_lately: u32,
    pub(crate) silent_waves: u8,
    pub(crate) hash_differs: u8,
    /// How often the peer publishes, as it told: its period times two to this power.
    pub(crate) step: Option<u8>,
    /// Bytes of a row that it reckons with.
    pub(crate) row_bytes: Option<f64>,
}

impl Link {
    /// Offsets kept: the best of them by round trip counts.
    const OFFSETS: usize = 16;
    /// No handles: tables are smaller than this.
    const UNKNOWN: Handle = Handle::MAX;
    const AWAITED: Handle = Handle::MAX - 1;

    pub(crate) fn new(
        peer: Half,
        addr: SocketAddr,
        key: u8,
        counter: u64,
        heard_counter: u64,
        serial: u64,
        now: Instant,
    ) -> Self {
        let rest = Rest {
            peer,
            zone: HERE,
            listener: false,
            addr,
            ring: false,
            peer_ring: false,
            calm_at: now,
            opened: now,
            retiring: Instant::NEVER,
            synced: None,
            keys: Vec::new(),
            peer_key: key,
            next_counter: counter,
            window: if heard_counter == 0 { ReplayWindow::default() } else { ReplayWindow::starting_at(heard_counter) },
            window_begins: heard_counter,
            reading: 0,
            lost: Lost::default(),
            eager: Bits::default(),
            explore: Bits::default(),
            dirty: Bits::default(),
            record_bits: Bits::default(),
            records: Vec::new(),
            prunes: Vec::new(),
            grafts: Vec::new(),
            alarms: Alarms::default(),
            claims: BTreeSet::new(),
            claims_told: false,
            unknown: Vec::new(),
            once: Vec::new(),
            known: Known::default(),
            dict_acked: Bits::default(),
            meanings: Vec::new(),
            awaited: BTreeMap::new(),
            unknown_told: Vec::new(),
            unacked: VecDeque::new(),
            unanswered: 0,
            data_since_ack: 0,
            last_heard: now,
            ever_heard: false,
            echo: None,
            srtt: None,
            rttvar: Duration::ZERO,
            offsets: VecDeque::new(),
            payload: c::PAYLOAD_MAX,
            big_lost: 0,
            pings: 0,
            sent_lately: 0,
            lost_lately: 0,
            silent_waves: 0,
            hash_differs: 0,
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
            rest: Box::new(rest),
        }
    }

    /// Makes room for a table of so many members at once: lists that grow by steps leave holes in memory.
    pub(crate) fn reserve(&mut self, members: usize) {
        self.known.reserve(members);
        self.meanings.reserve_exact(members);
    }

    /// The keys of this pair under a cluster key, derived at first use.
    pub(crate) fn keys(&mut self, me: &Half, id: u8, cluster: &ClusterKey) -> &PairKeys {
        let at = match self.keys.iter().position(|k| k.0 == id) {
            Some(i) => i,
            None => {
                // a few keys exist at once; an old one may be derived again
                if self.keys.len() >= 4 {
                    self.keys.remove(0);
                }
                let derived = PairKeys::derive(cluster, me, &self.peer);
                self.keys.reserve_exact(1);
                self.keys.push((id, derived));
                self.keys.len() - 1
            }
        };
        &self.keys[at].1
    }

    pub(crate) fn forget_keys(&mut self) {
        self.keys.clear();
    }

    /// The peer's record is known.
    pub(crate) fn bind(&mut self, h: Handle, zone: ZoneIndex) {
        self.member = Some(h);
        self.zone = zone;
    }

    /// Whether it leads into another zone but is none of the links that join zones: one side came in through the other.
    pub(crate) fn is_passing(&self) -> bool {
        self.is_border() && !self.ring && !self.peer_ring
    }

    /// Whether it leads into another zone.
    pub(crate) fn is_border(&self) -> bool {
        self.zone != HERE
    }

    // --- what to send

    pub(crate) fn mark(&mut self, h: Handle) {
        self.dirty.set(h);
        self.is_dirty = true;
    }

    pub(crate) fn unmark(&mut self, h: Handle) {
        self.explore.clear(h);
        self.dirty.clear(h);
    }

    pub(crate) fn is_marked(&self, h: Handle) -> bool {
        self.dirty.get(h)
    }

    /// The marked handles in order, their marks cleared.
    pub(crate) fn take_dirty(&mut self) -> Vec<Handle> {
        if std::mem::take(&mut self.is_dirty) { self.dirty.take() } else { Vec::new() }
    }

    pub(crate) fn mark_record(&mut self, h: Handle) {
        if self.record_bits.set(h) {
            self.records.push(h);
        }
    }

    pub(crate) fn unmark_record(&mut self, h: Handle) {
        self.record_bits.clear(h);
    }

    pub(crate) fn is_record_marked(&self, h: Handle) -> bool {
        self.record_bits.get(h)
    }

    /// No ring of this node's wants this link any more: the peer gets the records from its own neighbours, but for this node's own
    /// and a table that it asked for.
    pub(crate) fn end_flood(&mut self) {
        if self.synced.is_none() && !self.listener {
            let rest = &mut *self.rest;
            rest.records.retain(|h| *h == ME || !rest.record_bits.clear(*h));
        }
    }

    /// Has these accusations of a member to tell. Over a stalled link only the latest wait: of a large cluster that is cut in two there
    /// would be thousands, and whoever was away for so long finds out itself who is silent.
    pub(crate) fn push_alarm(&mut self, h: Handle, which: Which) {
        if self.is_stalled() && self.alarms.len() >= c::ALARMS_WAITING {
            self.alarms.take();
        }
        self.alarms.push(h, which);
    }

    /// The fingerprint goes with the next packet, once however often this is called before.
    pub(crate) fn tell_hash(&mut self, hash: &[u8]) {
        if !self.once.iter().any(|s| s.0 == section::HASH) {
            self.once.push((section::HASH, hash.to_vec()));
        }
    }

    /// The next record to send.
    pub(crate) fn take_record(&mut self) -> Option<Handle> {
        while let Some(h) = self.records.pop() {
            if self.record_bits.clear(h) {
                return Some(h);
            }
        }
        None
    }

    pub(crate) fn has_work(&self) -> bool {
        self.is_dirty
            || !(self.records.is_empty()
                && self.prunes.is_empty()
                && self.grafts.is_empty()
                && self.alarms.is_empty()
                && self.claims.is_empty()
                && self.unknown.is_empty()
                && self.once.is_empty())
    }

    /// Whether trees may run over it: a link that is to end, or to a listener, carries only what is asked for.
    pub(crate) fn carries_rows(&self) -> bool {
        (self.ring || self.peer_ring) && !self.listener
    }

    /// Whether it loses next to nothing, and the peer is sure to send something with the next wave.
    pub(crate) fn is_calm(&self, now: Instant) -> bool {
        self.calm_at <= now && self.carries_rows() && !self.is_border()
    }

    /// Leaves at `at` at the latest.
    pub(crate) fn flush_by(&mut self, at: Instant) {
        self.flush_at = self.flush_at.min(at);
    }

    // --- what the peer has

    /// Nothing is known of what the peer has.
    pub(crate) fn forget_known(&mut self) {
        self.known = Known::default();
        self.unacked.iter_mut().for_each(|s| s.rows.clear());
    }

    /// What is on its way about this handle will not count when it is acknowledged.
    pub(crate) fn forget_sent(&mut self, h: Handle) {
        for s in &mut self.unacked {
            s.rows.retain(|r| r.0 != h);
            s.dict.retain(|d| *d != h);
        }
    }

    /// What is held of a peer's handle, for [`crate::cache::fetch`]: this node's handle, or none that is in use.
    pub(crate) fn raw_meaning(&self, peer_handle: u16) -> Handle {
        self.meanings.get(peer_handle as usize).copied().unwrap_or(Self::UNKNOWN)
    }

    pub(crate) fn meaning(&self, peer_handle: u16) -> Meaning {
        match self.raw_meaning(peer_handle) {
            Self::UNKNOWN => Meaning::Unknown,
            Self::AWAITED => self.awaited.get(&peer_handle).map_or(Meaning::Unknown, |life| Meaning::Awaited(*life)),
            h => Meaning::Member(h),
        }
    }

    pub(crate) fn put_meaning(&mut self, peer_handle: u16, m: Meaning) {
        if self.raw_meaning(peer_handle) == Self::AWAITED {
            self.awaited.remove(&peer_handle);
        }
        *entry(&mut self.meanings, peer_handle, Self::UNKNOWN) = match m {
            Meaning::Unknown => Self::UNKNOWN,
            Meaning::Member(h) => h,
            Meaning::Awaited(life) => {
                self.awaited.insert(peer_handle, life);
                Self::AWAITED
            }
        };
    }

    /// Handles that waited for this record mean something now.
    pub(crate) fn resolve(&mut self, life: u64, h: Handle) {
        let Rest { meanings, awaited, .. } = &mut *self.rest;
        awaited.retain(|theirs, awaited| {
            let resolved = *awaited == life;
            if resolved {
                meanings[*theirs as usize] = h;
            }
            !resolved
        });
    }

    /// A row could not be taken, since what its handle means is not known.
    pub(crate) fn lose_row(&mut self, peer_handle: u16, now: Instant) {
        self.put_meaning(peer_handle, Meaning::Unknown);
        self.note_lost_row(peer_handle);
        self.tell_unknown(peer_handle, now);
        self.flush_by(now + c::HOLD_URGENT);
    }

    pub(crate) fn note_lost_row(&mut self, peer_handle: u16) {
        let packet = self.reading;
        self.lost.note(peer_handle, packet);
    }

    /// Whether a row may build on one that was lost.
    pub(crate) fn lacks_base(&mut self, peer_handle: u16, whole: bool) -> bool {
        let packet = self.reading;
        self.lost.lacks_base(peer_handle, whole, packet)
    }

    /// Asks the peer to tell a handle anew, twice a second at most.
    pub(crate) fn tell_unknown(&mut self, peer_handle: u16, now: Instant) {
        // 256 handles a second are enough to recover a link whose state was lost; the first is the oldest
        let lately = |at: Instant| now - at < Duration::from_secs(1);
        if self.unknown_told.len() >= 2 * 256 && self.unknown_told.first().is_some_and(|(_, at)| lately(*at)) {
            return;
        }
        self.unknown_told.retain(|(_, at)| lately(*at));
        // twice, since in the answer the row may overtake its record again
        let told = self.unknown_told.iter().filter(|(h, _)| *h == peer_handle).count();
        if told < 2 && !self.unknown.contains(&peer_handle) {
            self.unknown_told.push((peer_handle, now));
            self.unknown.push(peer_handle);
        }
    }

    /// Asks the peer for an origin's rows with the next flush, however often this is called before.
    pub(crate) fn ask_for(&mut self, h: Handle, version: Version) {
        // mostly many are asked for one after the other, in the order of their handles
        if self.grafts.last().is_none_or(|last| last.0 < h) {
            self.grafts.push((h, version));
        } else if let Err(i) = self.grafts.binary_search_by_key(&h, |g| g.0) {
            self.grafts.insert(i, (h, version));
        }
    }

    /// A handle means another life from now on: what was told and heard of the one before says nothing about it.
    pub(crate) fn begin_life(&mut self, h: Handle) {
        self.forget_sent(h);
        self.dict_acked.clear(h);
        self.known.put(h, Version::NONE);
        self.meanings.iter_mut().filter(|m| **m == h).for_each(|m| *m = Self::UNKNOWN);
        let sent = self.rest.unacked.iter_mut().flat_map(|s| &mut s.grafts);
        sent.chain(&mut self.rest.grafts).filter(|g| g.0 == h).for_each(|g| g.1 = Version::NONE);
    }

    /// Nothing may refer to a handle that is freed.
    pub(crate) fn forget_member(&mut self, h: Handle) {
        self.eager.clear(h);
        self.explore.clear(h);
        self.dirty.clear(h);
        self.record_bits.clear(h);
        self.dict_acked.clear(h);
        self.known.put(h, Version::NONE);
        self.meanings.iter_mut().filter(|m| **m == h).for_each(|m| *m = Self::UNKNOWN);
        self.prunes.retain(|x| *x != h);
        self.grafts.retain(|x| x.0 != h);
        self.records.retain(|x| *x != h);
        self.alarms.remove(h, Which::MAX);
        for s in &mut self.unacked {
            s.alarms.retain(|x| x.0 != h);
            s.rows.retain(|x| x.0 != h);
            s.dict.retain(|x| *x != h);
            s.prunes.retain(|x| *x != h);
            s.grafts.retain(|x| x.0 != h);
            s.records.retain(|x| *x != h);
        }
    }

    // --- acknowledgements and round trips

    pub(crate) fn is_stalled(&self) -> bool {
        self.timeouts >= c::STALL
    }

    /// How long a packet may go unacknowledged (RFC 6298 with the peer's acknowledgement delay).
    pub(crate) fn rto(&self) -> Duration {
        let once = self.round_trip().map_or(c::RTO_FIRST, |most| (most + c::ACK_DELAY).max(c::RTO_MIN));
        (once * (1 << self.unanswered.saturating_sub(1).min(6))).min(c::RTO_MAX)
    }

    /// Packets that may be on their way at once.
    pub(crate) fn window_size(&self) -> usize {
        if self.unanswered > 1 { c::WINDOW_BUSY } else { c::WINDOW }
    }

    /// What nearly every round trip keeps to; none was measured yet if there is none.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.srtt.map(|srtt| srtt + 4 * self.rttvar)
    }

    /// Something is on its way, or no more. Not before now, though round trips may have become shorter: a time that has passed would look
    /// as if this node had been stopped itself.
    pub(crate) fn watch_losses(&mut self, now: Instant) {
        let first = self.unacked.iter().map(|s| s.at + s.patience).min();
        self.lost_at = first.map_or(Instant::NEVER, |at| (at + self.rto()).max(now));
    }

    /// When it has something to do next.
    pub(crate) fn deadline(&self) -> Instant {
        let sending = if self.is_stalled() { self.ack_at } else { self.flush_at.min(self.ack_at) };
        sending.min(self.lost_at).min(self.ping_at)
    }

    /// A packet that must be acknowledged came; with the next wave is soon enough if it can wait.
    pub(crate) fn owe_ack(&mut self, now: Instant, can_wait: bool) {
        self.data_since_ack += 1;
        if self.data_since_ack >= c::ACK_EVERY {
            self.ack_at = now;
        } else if !can_wait {
            self.ack_at = self.ack_at.min(now + c::ACK_DELAY);
        }
    }

    pub(crate) fn ack_sent(&mut self) {
        self.data_since_ack = 0;
        self.ack_at = Instant::NEVER;
    }

    /// The highest counter heard and which of the 32 before it.
    pub(crate) fn acks(&self) -> (u16, u32) {
        match self.window.next().checked_sub(1) {
            None => (0, 0),
            Some(high) => {
                let heard = |i: u64| high.checked_sub(1 + i).is_some_and(|n| n >= self.window_begins && !self.window.is_new(n));
                (high as u16, (0..32).filter(|i| heard(*i)).fold(0, |bits, i| bits | 1 << i))
            }
        }
    }

    /// Takes the packets that the peer acknowledges.
    pub(crate) fn acknowledged(&mut self, now: Instant, ack: u16, acks: u32) -> Vec<Sent> {
        let mut done = Vec::new();
        if self.unacked.is_empty() {
            return done;
        }
        let is_acked = |counter: u64| match ack.wrapping_sub(counter as u16) {
            0 => true,
            d @ 1..=32 => acks >> (d - 1) & 1 == 1,
            _ => false,
        };
        let mut i = 0;
        while i < self.unacked.len() {
            if is_acked(self.unacked[i].counter) {
                done.extend(self.unacked.remove(i));
            } else {
                // the peer has a later one
                if (ack.wrapping_sub(self.unacked[i].counter as u16) as i16) > 0 {
                    self.unacked[i].patience = Duration::ZERO;
                }
                i += 1;
            }
        }
        if !done.is_empty() {
            self.unanswered = 0;
        }
        self.watch_losses(now);
        if done.iter().any(|s| s.bytes > c::PAYLOAD_SAFE) {
            self.big_lost = 0;
        }
        done
    }

    /// Gives up packets on their way: what they told is to be told again, as it is then. How many there were.
    pub(crate) fn give_up(&mut self, now: Instant, heard: bool, is_lost: impl Fn(&Sent) -> bool) -> u64 {
        let mut lost = 0;
        while let Some(i) = self.unacked.iter().position(&is_lost) {
            let Some(s) = self.unacked.remove(i) else { break };
            self.calm_at = (self.calm_at.max(now) + c::CALM_AFTER.0).min(now + c::CALM_AFTER.1);
            lost += 1;
            self.lost_lately += 1;
            self.note_lost(s.bytes, heard);
            self.prunes.extend(&s.prunes);
            s.alarms.iter().for_each(|(h, which)| self.alarms.push(*h, *which));
            self.claims.extend(&s.claims);
            s.grafts.iter().for_each(|(h, version)| self.ask_for(*h, *version));
            s.records.iter().for_each(|h| self.mark_record(*h));
            for (h, _) in &s.rows {
                if self.eager.get(*h) {
                    self.mark(*h);
                }
            }
        }
        lost
    }

    /// A packet was given up. Large ones lost again and again while the peer is heard: the path does not carry them.
    fn note_lost(&mut self, bytes: usize, heard: bool) {
        if heard && bytes > c::PAYLOAD_SAFE {
            self.big_lost += 1;
            if self.big_lost >= 6 {
                self.shrink();
            }
        }
    }

    /// Sends smaller datagrams from now on.
    pub(crate) fn shrink(&mut self) {
        self.payload = c::PAYLOAD_SAFE;
        self.big_lost = 0;
    }

    /// The echo to put into a packet: the peer's time, and how long ago it came, in 16 us.
    pub(crate) fn echo(&self, now: Instant) -> (u16, u16) {
        match self.echo {
            Some((time, at)) => (time, u16::try_from((now - at).as_micros() / 16).unwrap_or(u16::MAX)),
            None => (0, u16::MAX),
        }
    }

    pub(crate) fn note_echo(&mut self, peer_time_us: u64, now: Instant) {
        self.echo = Some(((peer_time_us / 16) as u16, now));
    }

    pub(crate) fn note_rtt(&mut self, rtt: Duration) {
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

    pub(crate) fn note_offset(&mut self, rtt: i64, offset: i64) {
        if self.offsets.len() >= Self::OFFSETS {
            self.offsets.pop_front();
        }
        self.offsets.push_back((rtt, offset));
    }

    /// The offset measured over the shortest round trip.
    pub(crate) fn offset(&self) -> Option<i64> {
        self.offsets.iter().min_by_key(|o| o.0).map(|o| o.1)
    }

    /// A sign of life ends all doubt about the peer.
    pub(crate) fn note_heard(&mut self, now: Instant) {
        self.last_heard = now;
        self.ever_heard = true;
        if self.is_stalled() {
            // what has waited since is due now, not then: see `watch_losses`
            self.flush_at = self.flush_at.max(now);
        }
        self.timeouts = 0;
        self.pings = 0;
        self.ping_at = Instant::NEVER;
        self.silent_waves = 0;
    }
}

const _: () = assert!(c::LINKS_MAX < NO_LINK as usize);
