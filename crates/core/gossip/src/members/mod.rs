//! The member table, indexed by handle. Members are alive, suspect or down, and a higher
//! incarnation supersedes a lower one, as in SWIM (Das et al., 2002).

mod changes;
mod index;
pub(crate) mod rejected;

use crate::config::consts;
use crate::ids::{
    Handle, LOCAL, LOCAL_ZONE, LinkId, NO_LINK, SuspicionMask, ZoneIndex, entry, reserve_gradually,
    tag,
};
use crate::prefetch::prefetch;
use crate::rng::mix;
use crate::time::{Version, ticks};
use crate::wire::packet::{self, Suspicion, SuspicionLevel};
use crate::wire::record::{self, FactCache};
use crate::wire::rows::Row;
use changes::ChangeLog;
use index::Index;
use peermon_model::quantity::ABSENT;
use peermon_model::vitals::SLOTS;
use peermon_model::{ContentionCodes, Instant, MemberState, Record, ZoneSummary};
use peermon_trust::SessionIdentity;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The monitors that suspect a member, up to a quorum per level.
#[derive(Clone, Debug)]
struct Confirmations {
    /// Time of the latest suspicion.
    at: Version,
    /// Reporters of one missed wave, followed by reporters of two.
    reporters: [u32; 2 * consts::QUORUM],
}

/// The mask bit of a down report for other zones. The lower bits index
/// [`Confirmations::reporters`].
pub(crate) const ZONE_DOWN: SuspicionMask = 1 << (2 * consts::QUORUM);

/// Returns the range of [`Confirmations::reporters`] that belongs to a suspicion level.
fn level_slots(level: SuspicionLevel) -> std::ops::Range<usize> {
    match level {
        SuspicionLevel::Suspect => 0..consts::QUORUM,
        _ => consts::QUORUM..2 * consts::QUORUM,
    }
}

/// A decoded record together with its signed encoding.
#[derive(Debug)]
pub struct SignedRecord {
    /// The decoded record.
    pub record: Arc<Record>,
    /// The encoded record, including the signature.
    pub bytes: Box<[u8]>,
    // Derived from the record and cached for hot paths.
    nid: u64,
    tag: u32,
    fingerprint: u64,
}

impl SignedRecord {
    /// Decodes [`SignedRecord::bytes`] from a trusted source, without verifying the signature.
    /// Returns `None` if they are malformed.
    pub fn decode_trusted(bytes: Box<[u8]>) -> Option<Arc<Self>> {
        let record = record::decode(&bytes, &mut FactCache::default()).ok()?;
        Some(SignedRecord::new(record, bytes))
    }

    pub(crate) fn new(record: Record, bytes: Box<[u8]>) -> Arc<Self> {
        let nid = record.id.nid();
        let tag = tag(&record.salt);
        let fingerprint =
            mix(nid ^ mix(u64::from(record.incarnation.0) << 32 | u64::from(record.sequence.0)));
        Arc::new(SignedRecord {
            record: Arc::new(record),
            bytes,
            nid,
            tag,
            fingerprint,
        })
    }
}

/// Seldom-used member state, allocated on demand.
///
/// A partition allocates it for half the members, so the rarest fields are boxed separately.
#[derive(Clone, Debug)]
struct MemberCold {
    /// Time of the next reconnection attempt while the member is down.
    reconnect_at: Instant,
    /// Only a row newer than this version revives the member.
    down_at: Version,
    confirmations: Confirmations,
    ext: Option<Box<MemberColdExt>>,
}

/// State needed only for past neighbours, relays and members that were already gone when first
/// seen.
#[derive(Clone, Debug, Default)]
struct MemberColdExt {
    /// Seconds for which the member had been gone when this node learned of it.
    prior_downtime: u32,
    replay_floor: u64,
    summary: Option<(Version, ZoneSummary)>,
}

/// The default for members without allocated cold state.
static EMPTY_COLD: MemberCold = MemberCold {
    reconnect_at: Instant::ZERO,
    down_at: Version::NONE,
    confirmations: Confirmations {
        at: Version::NONE,
        reporters: [0; _],
    },
    ext: None,
};

/// One entry of the member table.
///
/// The field order is fixed: fields used in table scans are adjacent, and [`Member::prefetch_hint`]
/// relies on the first and last field.
#[derive(Clone, Debug)]
#[repr(C)]
pub(crate) struct Member {
    version: Version,
    zone: ZoneIndex,
    state: MemberState,
    /// The occupied slots of [`Confirmations::reporters`].
    suspicion_mask: SuspicionMask,
    signed: Arc<SignedRecord>,
    cold: Option<Box<MemberCold>>,
    /// Time of the last evidence of liveness, from a row or record.
    last_heard: Instant,
    state_since: Instant,
    changes: ChangeLog,
    codes: [u8; SLOTS],
    /// The contention vitals of the previous row.
    previous: ContentionCodes,
    /// The link that delivers this member's rows.
    parent: LinkId,
}

/// A member's reachability and last responding address, packed into one byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProbeStatus(u8);

impl ProbeStatus {
    fn new(reachable: Option<bool>, address_index: Option<usize>) -> ProbeStatus {
        let reachable = reachable.map_or(0, |v| 1 + u8::from(v));
        ProbeStatus(reachable + 3 * address_index.map_or(0, |i| i as u8 + 1))
    }

    /// Returns whether this node considers the member reachable, if known.
    pub(crate) fn reachable(self) -> Option<bool> {
        [None, Some(false), Some(true)][usize::from(self.0 % 3)]
    }

    /// Returns the index of the advertised address that last responded.
    pub(crate) fn address_index(self) -> Option<usize> {
        usize::from(self.0 / 3).checked_sub(1)
    }
}

impl Member {
    /// Creates a member that is down.
    pub(crate) fn new(signed: Arc<SignedRecord>, zone: ZoneIndex, now: Instant) -> Self {
        Member {
            signed,
            state: MemberState::Down,
            state_since: now,
            last_heard: now,
            version: Version::NONE,
            codes: [ABSENT; SLOTS],
            previous: ContentionCodes::default(),
            changes: ChangeLog::default(),
            parent: NO_LINK,
            suspicion_mask: 0,
            cold: None,
            zone,
        }
    }

    pub(crate) fn version(&self) -> Version {
        self.version
    }

    pub(crate) fn zone(&self) -> ZoneIndex {
        self.zone
    }

    pub(crate) fn state(&self) -> MemberState {
        self.state
    }

    pub(crate) fn state_since(&self) -> Instant {
        self.state_since
    }

    pub(crate) fn last_heard(&self) -> Instant {
        self.last_heard
    }

    pub(crate) fn signed(&self) -> &Arc<SignedRecord> {
        &self.signed
    }

    pub(crate) fn codes(&self) -> &[u8; SLOTS] {
        &self.codes
    }

    pub(crate) fn previous(&self) -> ContentionCodes {
        self.previous
    }

    pub(crate) fn parent(&self) -> LinkId {
        self.parent
    }

    /// Sets the link that delivers this member's rows, and returns the previous one.
    pub(crate) fn replace_parent(&mut self, link_id: LinkId) -> LinkId {
        std::mem::replace(&mut self.parent, link_id)
    }

    /// Moves the member to another zone and discards its summary of the old one.
    pub(crate) fn move_to_zone(&mut self, zone: ZoneIndex) {
        self.zone = zone;
        self.clear_summary();
    }

    /// Records evidence that the member was alive at `at`, unless there is later evidence.
    pub(crate) fn on_heard(&mut self, at: Instant) {
        self.last_heard = self.last_heard.max(at);
    }

    /// Restarts the member's timeout.
    pub(crate) fn reset_silence(&mut self, now: Instant) {
        self.last_heard = now;
    }

    /// Excludes a pause of the local process from the member's silence.
    pub(crate) fn handle_local_pause(&mut self, now: Instant, pause: Duration) {
        self.last_heard = (self.last_heard + pause).min(now);
    }

    pub(crate) fn set_state(&mut self, state: MemberState, now: Instant) {
        self.state = state;
        self.state_since = now;
    }

    pub(crate) fn nid(&self) -> u64 {
        self.signed.nid
    }

    /// Reads a value from each cache line of the entry, for [`prefetch`].
    pub(crate) fn prefetch_hint(&self) -> u64 {
        u64::from(self.version.0) ^ self.state_since.as_nanos() ^ u64::from(self.parent.0)
    }

    pub(crate) fn record(&self) -> &Record {
        &self.signed.record
    }

    /// Returns whether the member is alive or suspect, and therefore on the rings.
    pub(crate) fn is_up(&self) -> bool {
        self.state.is_live()
    }

    pub(crate) fn identity(&self) -> SessionIdentity {
        SessionIdentity {
            id: self.record().id,
            salt: self.record().salt,
        }
    }

    /// Returns the session tag that identifies the member's packets.
    pub(crate) fn tag(&self) -> u32 {
        self.signed.tag
    }

    /// Returns the id of the current session, as used in DICT sections.
    pub(crate) fn session_id(&self) -> u64 {
        packet::session_id(self.nid(), self.tag())
    }

    /// Discards the previous session's state, whose versions may come from another cluster's clock.
    pub(crate) fn reset_session(&mut self) {
        self.version = Version::NONE;
        self.codes = [ABSENT; SLOTS];
        self.previous = ContentionCodes::default();
        self.changes = ChangeLog::default();
        self.cold = None;
        self.suspicion_mask = 0;
    }

    fn cold(&self) -> &MemberCold {
        self.cold.as_deref().unwrap_or(&EMPTY_COLD)
    }

    fn cold_mut(&mut self) -> &mut MemberCold {
        self.cold
            .get_or_insert_with(|| Box::new(EMPTY_COLD.clone()))
    }

    /// Returns the time spent in the current state, including downtime reported by peers.
    pub(crate) fn time_in_state(&self, now: Instant) -> Duration {
        let ext = self.cold().ext.as_ref().filter(|_| !self.is_up());
        let downtime = ext.map_or(0, |ext| ext.prior_downtime);
        now - self.state_since + Duration::from_secs(downtime.into())
    }

    /// Sets how long the member had already been gone when this node learned of it.
    pub(crate) fn set_prior_downtime(&mut self, downtime: Duration) {
        if !downtime.is_zero() || self.cold().ext.is_some() {
            self.ext_mut().prior_downtime = u32::try_from(downtime.as_secs()).unwrap_or(u32::MAX);
        }
    }

    fn ext_mut(&mut self) -> &mut MemberColdExt {
        self.cold_mut().ext.get_or_insert_default()
    }

    /// Returns the lowest packet counter to accept when a link to the member is reopened.
    pub(crate) fn replay_floor(&self) -> u64 {
        self.cold().ext.as_ref().map_or(0, |r| r.replay_floor)
    }

    pub(crate) fn clear_replay_floor(&mut self) {
        if self.replay_floor() > 0 {
            self.ext_mut().replay_floor = 0;
        }
    }

    pub(crate) fn raise_replay_floor(&mut self, counter: u64) {
        let floor = &mut self.ext_mut().replay_floor;
        *floor = counter.max(*floor);
    }

    /// Returns the zone summary that this member published, and its version.
    pub(crate) fn summary(&self) -> Option<&(Version, ZoneSummary)> {
        self.cold().ext.as_ref().and_then(|r| r.summary.as_ref())
    }

    pub(crate) fn set_summary(&mut self, since: Version, summary: ZoneSummary) {
        self.ext_mut().summary = Some((since, summary));
    }

    fn clear_summary(&mut self) {
        if let Some(ext) = self.cold.as_mut().and_then(|r| r.ext.as_mut()) {
            ext.summary = None;
        }
    }

    pub(crate) fn schedule_reconnect(&mut self, at: Instant) {
        self.cold_mut().reconnect_at = at;
    }

    pub(crate) fn is_reconnect_due(&self, now: Instant) -> bool {
        self.state == MemberState::Down && self.cold().reconnect_at <= now
    }

    /// Records a failure at `version` and schedules the first reconnection attempt.
    pub(crate) fn record_failure(&mut self, now: Instant, version: Version) {
        self.cold_mut().down_at = version;
        self.schedule_reconnect(now + consts::RECONNECT_MIN);
    }

    /// Returns whether the member is down and failed before `version`.
    pub(crate) fn failed_before(&self, version: Version) -> bool {
        self.state == MemberState::Down && version.newer_than(self.cold().down_at)
    }

    /// Returns the fields changed after `known`, or `None` if a full row is needed.
    pub(crate) fn changes_since(&self, known: Version) -> Option<u32> {
        self.changes.since(known)
    }

    /// Replaces the row with that of `source`, as if it had just arrived.
    pub(crate) fn copy_row(&mut self, source: &Member, now: Instant) {
        self.version = source.version;
        self.codes = source.codes;
        self.changes = source.changes;
        self.last_heard = now;
    }

    /// Returns the mask of fields that have a value.
    pub(crate) fn present_fields(&self) -> u32 {
        (0..SLOTS)
            .filter(|i| self.codes[*i] != ABSENT)
            .fold(0, |m, i| m | 1 << i)
    }

    /// Applies a newer full or delta row.
    pub(crate) fn apply_row(&mut self, row: &Row) {
        self.previous = ContentionCodes::from_row(&self.codes);
        if row.full {
            self.codes = [ABSENT; SLOTS];
            self.changes.restart(row.version);
        } else {
            self.changes.record(row.version, row.mask);
        }

        let mut mask = row.mask;
        while mask != 0 {
            let i = mask.trailing_zeros() as usize;
            self.codes[i] = row.codes[i];
            mask &= mask - 1;
        }
        self.version = row.version;
    }

    /// Returns this member's contribution to the membership fingerprint.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.signed.fingerprint
    }

    /// Records a suspicion and returns the number of reporters at its level, and its mask bit.
    ///
    /// Returns `None` for a duplicate, or if the level already has a quorum.
    pub(crate) fn add_suspicion(
        &mut self,
        suspicion: &Suspicion,
    ) -> Option<(usize, SuspicionMask)> {
        let is_first = self.suspicion_mask == 0;
        let is_new = self.mask_of(suspicion) == 0;
        let free =
            level_slots(suspicion.level).find(|i| is_new && self.suspicion_mask >> i & 1 == 0);
        let confirmations = &mut self.cold_mut().confirmations;
        if is_first || suspicion.at.newer_than(confirmations.at) {
            confirmations.at = suspicion.at;
        }

        let slot = free?;
        confirmations.reporters[slot] = suspicion.reporter;
        self.suspicion_mask |= 1 << slot;
        Some((slot % consts::QUORUM + 1, 1 << slot))
    }

    /// Returns the slot and id of each monitor that suspects the member.
    fn reporters(&self) -> impl Iterator<Item = (usize, u32)> {
        let slots = self.cold().confirmations.reporters.into_iter().enumerate();
        slots.filter(|(i, _)| self.suspicion_mask >> i & 1 == 1)
    }

    /// Returns the mask bit of a stored suspicion, or 0 if it is not stored.
    pub(crate) fn mask_of(&self, suspicion: &Suspicion) -> SuspicionMask {
        if suspicion.level == SuspicionLevel::ZoneDown {
            return ZONE_DOWN;
        }
        let slots = level_slots(suspicion.level);
        let is_match = |(i, by): &(usize, u32)| *by == suspicion.reporter && slots.contains(i);
        self.reporters().find(is_match).map_or(0, |(i, _)| 1 << i)
    }

    /// Returns the suspicions in `mask` that still apply. Down reports name `local_id` as the
    /// reporter.
    pub(crate) fn suspicions(
        &self,
        mask: SuspicionMask,
        local_id: u32,
    ) -> impl Iterator<Item = Suspicion> {
        let suspicion = |at, level, reporter| Suspicion {
            nid: self.nid(),
            at,
            level,
            reporter,
        };
        let zone_down = (mask & ZONE_DOWN != 0 && self.state == MemberState::Down)
            .then(|| suspicion(self.cold().down_at, SuspicionLevel::ZoneDown, local_id));
        let levels = [SuspicionLevel::Suspect, SuspicionLevel::Confirm];
        let at = self.cold().confirmations.at;
        let selected = self.reporters().filter(move |(i, _)| mask >> i & 1 == 1);
        let stored = selected.map(move |(i, by)| suspicion(at, levels[i / consts::QUORUM], by));
        stored.chain(zone_down)
    }

    /// Returns whether the member has been down long enough for its suspicions to be discarded.
    pub(crate) fn has_expired_suspicions(&self, now: Instant) -> bool {
        self.state == MemberState::Down
            && self.suspicion_mask != 0
            && now - self.state_since > consts::SUSPICION_RETENTION
    }

    /// Returns whether a row with this version refutes all suspicions.
    pub(crate) fn refutes(&self, version: Version) -> bool {
        self.suspicion_mask == 0 || version.newer_than(self.cold().confirmations.at)
    }

    pub(crate) fn is_suspected_by_other_than(&self, reporter: u32) -> bool {
        self.reporters().any(|(_, other)| other != reporter)
    }

    /// Clears all suspicions and frees the cold state if it is no longer needed.
    pub(crate) fn clear_suspicions(&mut self) {
        self.suspicion_mask = 0;
        if self.is_up() {
            self.cold.take_if(|cold| cold.ext.is_none());
        }
    }
}

/// Returns the index key of a nid or session id, which share their upper bits.
fn key(nid: u64) -> u16 {
    (nid >> 48) as u16
}

#[derive(Debug, Default)]
pub(crate) struct Members {
    slots: Vec<Option<Member>>,
    free: Vec<Handle>,
    by_nid: Index,
    by_tag: Index,
    /// Upper 32 bits shared by several nids. About 1 % of 10,000-node clusters have such a
    /// collision.
    ambiguous_prefixes: BTreeSet<u32>,
    /// Indexed by handle. Storing this byte in [`Member`] would cost eight with padding.
    probe_status: Vec<ProbeStatus>,
    generation: u64,
    /// Cache for [`Self::sorted`], cleared when the generation changes.
    sorted: OnceLock<Vec<(Handle, u32)>>,
    /// XOR fingerprints of all live members and of those in the local zone.
    fingerprints: (u64, u64),
    /// Cache for [`Self::median_budget`], cleared when the fingerprints change.
    median_budget: OnceLock<Option<f64>>,
    /// The newest row version among removed members.
    removed_version: Version,
    /// End of the last pause or clock step that was longer than `remove_after`.
    resumed_at: Option<Instant>,
}

impl Members {
    /// Adds a member to the fingerprints, or removes it.
    pub(crate) fn toggle_fingerprint(&mut self, handle: Handle) {
        let zone = self.at(handle).zone;
        let fingerprint = self.at(handle).fingerprint();
        self.median_budget.take();
        self.fingerprints.0 ^= fingerprint;
        if zone == LOCAL_ZONE {
            self.fingerprints.1 ^= fingerprint;
        }
    }

    /// Returns the fingerprint of the live members, in the local zone or in all zones.
    pub(crate) fn fingerprint(&self, local_zone: bool) -> u64 {
        let (all, local) = self.fingerprints;
        if local_zone { local } else { all }
    }

    /// Returns the cluster's budget. Using the median stops one misconfigured node from setting the
    /// pace.
    pub(crate) fn median_budget(&self) -> Option<f64> {
        *self.median_budget.get_or_init(|| {
            // Wrap 0 (unlimited) so that it sorts last.
            let budgets = self.up().map(|m| m.record().budget.wrapping_sub(1));
            let mut budgets: Vec<u32> = budgets.collect();
            let middle = budgets.len() / 2;
            let (_, median, _) = budgets.select_nth_unstable(middle);
            (*median != u32::MAX).then(|| f64::from(*median + 1))
        })
    }

    /// Returns whether a removed member may have had a row at least as new as `version`.
    pub(crate) fn predates_removal(&self, version: Version) -> bool {
        self.removed_version != Version::NONE && !version.newer_than(self.removed_version)
    }

    pub(crate) fn expire_removed_version(&mut self, now: Version) {
        let since = now.ticks_since(self.removed_version);
        if since > ticks(consts::REMOVED_VERSION_TTL) as i32 || since < -consts::FUTURE_TICKS {
            self.removed_version = Version::NONE;
        }
    }

    /// Discards versions that a large clock step has made incomparable.
    pub(crate) fn reset_versions(&mut self) {
        self.removed_version = Version::NONE;
        for member in self.iter_mut() {
            member.version = Version::NONE;
            if let Some(cold) = &mut member.cold {
                cold.down_at = Version::NONE;
            }
            member.clear_suspicions();
            member.clear_summary();
        }
    }

    /// Marks all members as unconfirmed after a gap in which other nodes may have removed them.
    pub(crate) fn mark_unconfirmed(&mut self, now: Instant) {
        self.resumed_at = Some(now);
    }

    pub(crate) fn is_unconfirmed(&self, member: &Member) -> bool {
        self.resumed_at.is_some_and(|at| member.last_heard <= at)
    }

    /// Returns the live members.
    pub(crate) fn up(&self) -> impl Iterator<Item = &Member> {
        self.slots.iter().flatten().filter(|m| m.is_up())
    }

    /// Returns the handles of the members that match `filter`, except for the local node.
    pub(crate) fn peers(&self, filter: impl Fn(&Member) -> bool) -> Vec<Handle> {
        let matches = self.iter().filter(|(h, m)| *h != LOCAL && filter(m));
        matches.map(|(h, _)| h).collect()
    }

    /// Returns a value that changes whenever a record is added, replaced or removed.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns all handles in id order, each with its member's period in microseconds.
    ///
    /// The periods are cached because reading every record would dominate the cost of a snapshot.
    pub(crate) fn sorted(&self) -> &[(Handle, u32)] {
        self.sorted.get_or_init(|| {
            let mut order: Vec<_> = self
                .iter()
                .map(|(h, m)| (h, m.record().period.as_micros() as u32))
                .collect();
            // The nid (the first 8 bytes of the id) is unique within the table.
            order.sort_by_cached_key(|(h, _)| self.at(*h).nid().swap_bytes());
            order
        })
    }

    /// Starts a new generation. Mixing in `tag` keeps the generations of different engines
    /// distinct.
    fn bump_generation(&mut self, tag: u32) {
        self.generation = mix(self.generation ^ u64::from(tag)) | 1;
        self.sorted.take();
    }

    /// Returns the number of members, including the local node.
    pub(crate) fn len(&self) -> usize {
        self.by_nid.len()
    }

    pub(crate) fn handle(&self, nid: u64) -> Option<Handle> {
        self.by_nid.get(key(nid)).find(|h| self.at(*h).nid() == nid)
    }

    pub(crate) fn by_nid(&self, nid: u64) -> Option<&Member> {
        self.handle(nid).map(|h| self.at(h))
    }

    /// Returns the member whose nid has these upper 32 bits, if it is unique.
    pub(crate) fn by_prefix(&self, prefix: u32) -> Option<Handle> {
        let candidates = self.by_nid.get(key(u64::from(prefix) << 32));
        let mut matches = candidates.filter(|h| self.at(*h).nid() >> 32 == u64::from(prefix));
        matches.next().filter(|_| matches.next().is_none())
    }

    /// Returns whether several members share the upper 32 bits of `nid`.
    pub(crate) fn has_ambiguous_prefix(&self, nid: u64) -> bool {
        self.ambiguous_prefixes.contains(&((nid >> 32) as u32))
    }

    /// Returns the member whose current session has this id.
    pub(crate) fn by_session(&self, session_id: u64) -> Option<Handle> {
        self.by_nid
            .get(key(session_id))
            .find(|h| self.at(*h).session_id() == session_id)
    }

    /// Returns the first member after `nid` that matches `filter`, wrapping around.
    pub(crate) fn next_after(
        &self,
        nid: u64,
        filter: impl Fn(Handle, &Member) -> bool,
    ) -> Option<&Member> {
        let filter = |h| Some(self.at(h)).filter(|m| filter(h, m));
        let is_passed = |m: &Member| key(m.nid()) == key(nid) && m.nid() <= nid;
        let mut keys = self.by_nid.groups_from(key(nid));
        let nids = |m: &&Member| m.nid();
        let ahead = keys.find_map(|group| {
            let candidates = group.filter_map(filter);
            candidates.filter(|m| !is_passed(m)).min_by_key(nids)
        });
        let same_key = self.by_nid.get(key(nid)).filter_map(filter);
        ahead.or_else(|| same_key.min_by_key(nids))
    }

    /// Prefetches the given members.
    pub(crate) fn prefetch(&self, handles: impl Iterator<Item = Handle>) {
        let members = handles.filter_map(|h| self.get(h));
        prefetch(members.map(Member::prefetch_hint));
    }

    /// Prefetches the given members with their ids and cold state.
    pub(crate) fn prefetch_with_cold(&self, handles: impl Iterator<Item = Handle> + Clone) {
        self.prefetch(handles.clone());
        let cold_hint = |m: &Member| {
            m.nid() ^ u64::from(m.cold().confirmations.at.0) ^ u64::from(m.cold().ext.is_some())
        };
        prefetch(handles.filter_map(|h| self.get(h)).map(cold_hint));
    }

    /// Prefetches the data needed to look up the given nids or session ids.
    pub(crate) fn prefetch_by_id(&self, ids: impl Iterator<Item = u64> + Clone) {
        prefetch(ids.clone().map(|id| self.by_nid.prefetch_hint(key(id))));
        let mut handles = Vec::with_capacity(2 * ids.size_hint().0);
        ids.for_each(|id| handles.extend(self.by_nid.get(key(id))));
        self.prefetch_with_cold(handles.iter().copied());
    }

    pub(crate) fn probe_status(&self, handle: Handle) -> ProbeStatus {
        self.probe_status[usize::from(handle)]
    }

    pub(crate) fn set_reachable(&mut self, nid: u64, reachable: Option<bool>) {
        if let Some(handle) = self.handle(nid) {
            let status = &mut self.probe_status[usize::from(handle)];
            *status = ProbeStatus::new(reachable, status.address_index());
        }
    }

    /// Records the address at which a member has responded to a probe.
    pub(crate) fn set_responding(&mut self, nid: u64, address: SocketAddr) {
        if let Some(handle) = self.handle(nid) {
            let mut addresses = self.at(handle).record().addresses.iter();
            let index = addresses.position(|a| *a == address);
            let status = &mut self.probe_status[usize::from(handle)];
            *status = ProbeStatus::new(status.reachable(), index);
        }
    }

    pub(crate) fn get(&self, handle: Handle) -> Option<&Member> {
        self.slots.get(usize::from(handle))?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, handle: Handle) -> Option<&mut Member> {
        self.slots.get_mut(usize::from(handle))?.as_mut()
    }

    /// Returns a member. Panics if the handle is not in use.
    pub(crate) fn at(&self, handle: Handle) -> &Member {
        self.get(handle).expect("handle is in use")
    }

    /// Returns a member mutably. Panics if the handle is not in use.
    pub(crate) fn at_mut(&mut self, handle: Handle) -> &mut Member {
        self.get_mut(handle).expect("handle is in use")
    }

    /// Returns the members with this session tag. Collisions are rare.
    pub(crate) fn with_tag(&self, tag: u32) -> impl Iterator<Item = Handle> {
        self.by_tag
            .get(tag as u16)
            .filter(move |h| self.at(*h).tag() == tag)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Handle, &Member)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(i, m)| Some((Handle(i as u16), m.as_ref()?)))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Member> {
        self.slots.iter_mut().flatten()
    }

    /// Reserves capacity for `total` members.
    pub(crate) fn reserve(&mut self, total: usize) {
        self.slots
            .reserve_exact(total.saturating_sub(self.slots.len()));
    }

    pub(crate) fn insert(&mut self, member: Member) -> Handle {
        let handle = self.free.pop().unwrap_or_else(|| {
            reserve_gradually(&mut self.slots, 1);
            self.slots.push(None);
            Handle(self.slots.len() as u16 - 1)
        });

        let prefix = (member.nid() >> 32) as u32;
        if self.by_prefix(prefix).is_some() {
            self.ambiguous_prefixes.insert(prefix);
        }

        self.by_nid.insert(key(member.nid()), handle);
        *entry(&mut self.probe_status, handle, ProbeStatus::default()) = ProbeStatus::default();
        self.bump_generation(member.tag());
        self.by_tag.insert(member.tag() as u16, handle);
        self.slots[usize::from(handle)] = Some(member);
        handle
    }

    pub(crate) fn replace_record(&mut self, handle: Handle, signed: Arc<SignedRecord>) {
        self.unindex_tag(handle);
        let member = self.at_mut(handle);
        member.signed = signed;
        let tag = member.tag();
        self.by_tag.insert(tag as u16, handle);
    }

    pub(crate) fn remove(&mut self, handle: Handle) {
        self.unindex_tag(handle);
        if let Some(member) = self.slots[usize::from(handle)].take() {
            if member.version != Version::NONE && !self.predates_removal(member.version) {
                self.removed_version = member.version;
            }
            self.by_nid.remove(key(member.nid()), handle);
            let prefix = (member.nid() >> 32) as u32;
            if self.by_prefix(prefix).is_some() {
                self.ambiguous_prefixes.remove(&prefix);
            }
            self.free.push(handle);
        }
    }

    fn unindex_tag(&mut self, handle: Handle) {
        let tag = self.at(handle).tag();
        self.bump_generation(tag);
        self.by_tag.remove(tag as u16, handle);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::context;

    fn member(nid: u64, tag: u32) -> Member {
        let mut record = context().record().clone();
        record.id.0[..8].copy_from_slice(&nid.to_le_bytes());
        record.salt[..4].copy_from_slice(&tag.to_le_bytes());
        Member::new(
            SignedRecord::new(record, Box::default()),
            LOCAL_ZONE,
            Instant::ZERO,
        )
    }

    #[test]
    fn lookups_distinguish_colliding_keys() {
        let nids = [
            0x7_0002_0000_0000,
            0x7_0001_0000_0009,
            0x9_0000_0000_0000,
            0x7_0001_0000_0003,
            5,
        ];
        let mut members = Members::default();
        let all: Vec<_> = (0..)
            .zip(nids)
            .map(|(n, nid)| (members.insert(member(nid, n << 16)), nid, n << 16))
            .collect();
        for (handle, nid, tag) in all {
            let session = packet::session_id(nid, tag);
            assert_eq!(members.handle(nid), Some(handle));
            assert_eq!(members.by_session(session), Some(handle));
            assert_eq!(members.with_tag(tag).next(), Some(handle));
        }
        assert_eq!(
            nids.map(|nid| members.next_after(nid, |_, _| true).map(Member::nid)),
            [2, 0, 4, 1, 3].map(|h| Some(nids[h]))
        );
        let wrapped = members.next_after(nids[0], |h, _| h == Handle(1));
        assert_eq!(wrapped.map(Member::nid), Some(nids[1]));
        assert_eq!(
            nids.map(|nid| members.has_ambiguous_prefix(nid)),
            [false, true, false, true, false]
        );
        assert_eq!(members.by_prefix(0x7_0001), None);
        members.remove(Handle(1));
        assert_eq!(members.by_prefix(0x7_0001), Some(Handle(3)));
        assert!(!members.has_ambiguous_prefix(nids[3]));
    }

    #[test]
    fn suspicions_are_stored_up_to_quorum_until_cleared() {
        let mut member = member(1, 1);
        member.set_state(MemberState::Alive, Instant::ZERO);
        use SuspicionLevel::{Confirm, Suspect};
        let reports = [
            (Suspect, 7),
            (Suspect, 7),
            (Confirm, 7),
            (Suspect, 8),
            (Suspect, 9),
        ]
        .map(|(level, reporter)| Suspicion {
            nid: 1,
            at: Version(9),
            level,
            reporter,
        });
        assert_eq!(
            reports.map(|suspicion| member.add_suspicion(&suspicion)),
            [Some((1, 1)), None, Some((1, 4)), Some((2, 2)), None]
        );
        let stored: Vec<_> = member.suspicions(SuspicionMask::MAX, 0).collect();
        assert_eq!(stored, [reports[0], reports[3], reports[2]]);
        assert!(!member.refutes(Version(9)) && member.refutes(Version(10)));
        member.clear_suspicions();
        assert!(member.cold.is_none() && member.suspicions(SuspicionMask::MAX, 0).next().is_none());
    }

    #[test]
    fn probe_status_round_trips() {
        for reachable in [None, Some(false), Some(true)] {
            for index in
                std::iter::once(None).chain((0..peermon_model::limits::ADDRESSES_MAX).map(Some))
            {
                let status = ProbeStatus::new(reachable, index);
                assert_eq!(status.reachable(), reachable);
                assert_eq!(status.address_index(), index);
            }
        }
    }

    #[test]
    fn member_fits_in_104_bytes() {
        let size = size_of::<Option<Member>>();
        assert!(size <= 104, "{size}: 10,000 simulated nodes hold 10^8");
    }
}
