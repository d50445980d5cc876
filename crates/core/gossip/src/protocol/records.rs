//! Publishing, verifying and flooding the signed records that define membership. As with the
//! link-state advertisements of OSPF (RFC 2328), the highest rank wins, and a node supersedes a
//! conflicting record of its own.

use crate::config::consts;
use crate::context::Context;
use crate::ids::{HANDLES_MAX, Handle, LOCAL, LOCAL_ZONE, LinkId};
use crate::members::{Members, SignedRecord};
use crate::outbox::Event;
use crate::wire::Malformed;
use crate::wire::record::{self, FactCache};
use peermon_model::{Incarnation, Instant, MemberState, Record, Sequence};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// A cache of verified records, shared by the engines of one process.
///
/// It saves thousands of simulated nodes from verifying and storing the same records.
pub trait SharedRecords: Send + Sync + std::fmt::Debug {
    /// Returns the cached record with exactly this encoding.
    fn find(&self, signed: &[u8]) -> Option<Arc<SignedRecord>>;
    /// Caches a record whose signature has been verified.
    fn insert(&self, record: &Arc<SignedRecord>);
}

/// A decoded record that may not have been verified yet.
pub(crate) struct ReceivedRecord {
    pub(crate) signed: Arc<SignedRecord>,
    /// Whether the signature is already known to be valid.
    verified: bool,
}

impl ReceivedRecord {
    pub(crate) fn trusted(signed: Arc<SignedRecord>) -> Self {
        ReceivedRecord {
            signed,
            verified: true,
        }
    }
}

/// The decision about a received record.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    /// The table has this record or a newer one.
    Known(Handle),
    /// The record is to be stored, after removing the member `evict`.
    New { evict: Option<Handle> },
}

#[derive(Debug, Default)]
pub(crate) struct Records {
    shared: Option<Arc<dyn SharedRecords>>,
    fact_cache: FactCache,
    /// Number of conflicts with another session that uses this node's key.
    conflicts: u32,
    first_conflict: Instant,
    last_conflict: Instant,
    started: Instant,
}

impl Records {
    pub(crate) fn new(now: Instant) -> Self {
        Records {
            started: now,
            ..Records::default()
        }
    }

    pub(crate) fn share(&mut self, shared: Arc<dyn SharedRecords>) {
        self.shared = Some(shared);
    }

    /// Signs and floods a new version of the local record.
    pub(crate) fn reissue_record(&self, cx: &mut Context, now: Instant, mut record: Record) {
        record.incarnation = record.incarnation.max(cx.record().incarnation);
        record.sequence = Sequence(cx.record().sequence.0 + 1);
        let signed = cx.sign(record);
        if let Some(shared) = &self.shared {
            shared.insert(&signed);
        }

        if cx.config.listen_only {
            return cx.members.replace_record(LOCAL, signed);
        }
        cx.members.toggle_fingerprint(LOCAL);
        cx.members.replace_record(LOCAL, signed);
        cx.members.toggle_fingerprint(LOCAL);
        flood_record(cx, now, LOCAL, None);
    }

    /// Decodes a record. The expensive signature check is deferred to [`Self::verify_record`].
    pub(crate) fn decode_record(&mut self, bytes: &[u8]) -> Result<ReceivedRecord, Malformed> {
        if let Some(signed) = self.shared.as_ref().and_then(|s| s.find(bytes)) {
            return Ok(ReceivedRecord::trusted(signed));
        }
        Ok(ReceivedRecord {
            signed: SignedRecord::new(record::decode(bytes, &mut self.fact_cache)?, bytes.into()),
            verified: false,
        })
    }

    pub(crate) fn verify_record(&self, received: &ReceivedRecord) -> bool {
        received.verified || {
            let valid =
                record::has_valid_signature(&received.signed.record, &received.signed.bytes);
            if let Some(shared) = self.shared.as_ref().filter(|_| valid) {
                shared.insert(&received.signed);
            }
            valid
        }
    }

    /// Checks that a record is new, allowed and correctly signed. Returns `None` to reject it.
    pub(crate) fn admit(
        &self,
        cx: &mut Context,
        now: Instant,
        received: &ReceivedRecord,
        downtime: Option<Duration>,
        from: Option<LinkId>,
    ) -> Option<Admission> {
        let record = &received.signed.record;
        let nid = record.id.nid();
        let known = cx.members.handle(nid);
        if let Some(handle) = known {
            let member = cx.members.at(handle);
            if member.record().id != record.id {
                cx.counters.dropped_refused += 1;
                return None;
            }
            if record.rank() <= member.record().rank() {
                if record.rank() < member.record().rank()
                    && let Some(link) = from.and_then(|l| cx.links.get_mut(l))
                {
                    // The peer's copy is outdated.
                    link.queue_mut().push_record(handle);
                    link.flush_by(now + consts::URGENT_DELAY);
                }
                return Some(Admission::Known(handle));
            }
        }

        if known.is_none() && downtime.is_some_and(|g| g > cx.config.remove_after) {
            // The member is already due for removal.
            return None;
        }

        let mut ips = record.addresses.iter().map(SocketAddr::ip);
        let allowed = record.addresses.is_empty() || ips.any(|ip| cx.config.allow.allows(ip));
        let full = known.is_none() && cx.members.len() >= cx.config.members_max.min(HANDLES_MAX);
        // In a full table, a live member evicts the one that has been gone longest.
        let evicts = full && downtime.is_none() && !record.left;
        let gone = evicts.then(|| cx.members.peers(|m| !m.is_up()));
        let time_gone = |h: &Handle| cx.members.at(*h).time_in_state(now);
        let victim = gone.into_iter().flatten().max_by_key(time_gone);
        if cx.keys.is_blocked(record.id, record.incarnation) {
            // Do not mark the node as rejected, which would also delay its next incarnation.
            cx.counters.dropped_refused += 1;
            return None;
        }
        if record.listen_only || !allowed || (full && victim.is_none()) {
            cx.counters.dropped_refused += 1;
            cx.rejected.insert(nid, now);
            return None;
        }

        if !self.verify_record(received) {
            cx.counters.dropped_record += 1;
            return None;
        }
        Some(Admission::New { evict: victim })
    }

    /// Handles a received record with the local node's id, raising the incarnation if it conflicts.
    ///
    /// A conflict comes from an earlier session with a higher incarnation, or from another machine
    /// with the same key. Each of two clones defends the ID for as long as it had it undisputed,
    /// so the established one keeps it, whatever their wall clocks say.
    pub(crate) fn handle_own(&mut self, cx: &mut Context, now: Instant, received: &ReceivedRecord) {
        let mut local = cx.record().clone();
        let conflicting = &received.signed.record;
        let is_conflict = conflicting.salt != local.salt && conflicting.rank() >= local.rank();
        if !is_conflict || !self.verify_record(received) {
            return;
        }
        if self.conflicts > 0 && now - self.last_conflict < Duration::from_secs(1) {
            // Limit the rate at which two clones can supersede each other.
            return;
        }

        if self.conflicts == 0 || now - self.last_conflict > consts::DUPLICATE_ID_QUIET {
            self.conflicts = 0;
            self.first_conflict = now;
        }
        self.conflicts += 1;
        self.last_conflict = now;

        let defence = (self.first_conflict - self.started).min(consts::DUPLICATE_ID_DEFENCE_MAX);
        if self.conflicts >= consts::DUPLICATE_ID_CONFLICTS && now - self.first_conflict >= defence
        {
            // Superseding the record once more could make the other machine yield as well.
            let addresses = conflicting.addresses.clone();
            return cx.outbox.emit(Event::DuplicateId { addresses });
        }

        local.incarnation = Incarnation(conflicting.incarnation.0.saturating_add(1));
        cx.outbox.emit(Event::Incarnation(local.incarnation));
        self.reissue_record(cx, now, local);
    }
}

pub(crate) fn flood_record(cx: &mut Context, now: Instant, handle: Handle, from: Option<LinkId>) {
    let neighbours = cx.overlay.flood_neighbours();
    for i in cx.links.ids() {
        let visible = cx.is_visible_to(&cx.links[i], handle);
        let delay = cx.rng.jittered(consts::RECORD_DELAY);
        let link = &mut cx.links[i];
        // Non-ring peers get other nodes' records from their own neighbours.
        let floods = link.is_inter_zone() || link.member().is_some_and(|m| neighbours.contains(&m));
        if Some(i) != from
            && visible
            && (link.carries_rows() && floods || link.is_listener() || handle == LOCAL)
        {
            link.queue_mut().push_record(handle);
            link.flush_by(now + delay);
        }
    }
}

/// Returns the member whose stored record has the id and rank of this encoded one.
pub(crate) fn find_duplicate(members: &Members, bytes: &[u8]) -> Option<Handle> {
    let (id, rank) = record::peek(bytes)?;
    let handle = members.handle(id.nid())?;
    let stored = members.at(handle).record();
    (stored.id == id && stored.rank() == rank && handle != LOCAL).then_some(handle)
}

/// Discards old suspicions, and returns the members that have been gone for too long.
pub(crate) fn expire_members(cx: &mut Context, now: Instant) -> Vec<Handle> {
    for member in cx.members.iter_mut() {
        if member.has_expired_suspicions(now) {
            member.clear_suspicions();
        }
    }

    let partial = cx.is_partial();
    cx.members.peers(|m| {
        // Remove these early: if the member returns but is not exported, the entry would
        // stay wrong.
        let maybe_unexported = m.state() == MemberState::Left && m.zone() != LOCAL_ZONE && partial;
        let retention = if maybe_unexported {
            consts::DOWN_REPORT_WINDOW
        } else {
            cx.config.remove_after
        };
        matches!(m.state(), MemberState::Down | MemberState::Left)
            && m.time_in_state(now) > retention
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{add_peer, context, context_of, events, secs};

    const START: Instant = Instant::ZERO;

    /// Returns the record of node `n` after `edit`, with a valid signature if `authentic` is set.
    fn received(n: usize, authentic: bool, edit: impl Fn(&mut Record)) -> ReceivedRecord {
        let cx = context_of(n);
        let mut record = cx.record().clone();
        edit(&mut record);
        let mut bytes = record::sign(&mut record, cx.keys.node_key());
        *bytes.last_mut().expect("a signature") ^= u8::from(!authentic);
        Records::default()
            .decode_record(&bytes)
            .expect("valid record")
    }

    #[test]
    fn only_a_newer_authentic_record_is_stored() {
        let known = || Some(Admission::Known(Handle(1)));
        // `corrects` is whether the stored record is sent back to the peer.
        for (sequence, authentic, expected, corrects) in [
            (0, true, known(), true),
            (1, true, known(), false),
            (2, true, Some(Admission::New { evict: None }), false),
            (2, false, None, false),
        ] {
            let mut cx = context();
            let (peer, link_id) = add_peer(&mut cx, 1);
            let record = received(1, authentic, |r| r.sequence = Sequence(sequence));
            let admission = Records::default().admit(&mut cx, START, &record, None, Some(link_id));
            assert_eq!(admission, expected, "sequence {sequence}");
            assert_eq!(cx.links[link_id].queue().is_record_queued(peer), corrects);
        }
    }

    #[test]
    fn full_table_evicts_the_member_that_has_been_gone_longest() {
        // The members that fail, in order, and the one that is evicted.
        for (failed, victim) in [(&[][..], None), (&[1, 2], Some(1)), (&[2, 1], Some(2))] {
            let mut cx = context();
            let mut now = START;
            let peers = [1, 2].map(|n| add_peer(&mut cx, n).0);
            cx.config.members_max = cx.members.len();
            for n in failed {
                cx.members
                    .at_mut(peers[n - 1])
                    .set_state(MemberState::Down, now);
                now += secs(1);
            }

            let admission =
                Records::default().admit(&mut cx, now, &received(3, true, |_| {}), None, None);
            let evict = victim.map(|n: usize| peers[n - 1]);
            assert_eq!(admission, evict.map(|_| Admission::New { evict }));
        }
    }

    #[test]
    fn node_defends_its_id_for_as_long_as_it_had_it_undisputed() {
        // The seconds after the start at which conflicts occur, and the one at which it yields.
        for (conflicts, expected) in [
            (&[3, 5, 7][..], Some(7)),
            (&[20, 23, 26, 29], None),
            (&[20, 23, 500, 503], None),
            (&[900, 950, 1_000, 1_050], Some(1_050)),
        ] {
            let mut cx = context();
            let mut records = Records::new(START);
            let yielded = conflicts.iter().copied().find(|seconds| {
                let incarnation = Incarnation(cx.record().incarnation.0 + 1);
                let clone = received(0, true, |record| {
                    record.salt = [0; 16];
                    record.incarnation = incarnation;
                });
                records.handle_own(&mut cx, START + secs(*seconds), &clone);
                matches!(events(&mut cx)[..], [Event::DuplicateId { .. }])
            });
            assert_eq!(yielded, expected, "{conflicts:?}");
        }
    }

    #[test]
    fn conflicting_own_record_is_superseded_at_most_once_a_second() {
        let mut cx = context();
        let mut records = Records::default();
        let (_, link_id) = add_peer(&mut cx, 1);
        for (seconds, incarnation, authentic, raised) in [
            (10, 7, false, None),
            (10, 7, true, Some(8)),
            (10, 9, true, None),
            (11, 7, true, None),
            (11, 9, true, Some(10)),
        ] {
            let edit =
                |r: &mut Record| (r.salt, r.incarnation) = ([0; 16], Incarnation(incarnation));
            let before = cx.record().incarnation;
            records.handle_own(
                &mut cx,
                START + secs(seconds),
                &received(0, authentic, edit),
            );

            let raised = raised.map(Incarnation);
            assert_eq!(cx.record().incarnation, raised.unwrap_or(before));
            assert_eq!(events(&mut cx), raised.map(Event::Incarnation).as_slice());
            assert_eq!(
                cx.links[link_id].queue_mut().pop_record(),
                raised.map(|_| LOCAL)
            );
        }
    }
}
