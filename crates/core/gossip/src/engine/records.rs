//! Publishing, verifying and flooding the signed records that define membership.

use super::members::{Handle, LOCAL, Member, SignedRecord};
use super::zones::{LOCAL_ZONE, ZoneIndex};
use super::{Engine, Event, Version, consts};
use crate::wire::{Malformed, Reader, record};
use peermon_model::{Instant, MemberState, Record, Sequence};
use std::sync::Arc;
use std::time::Duration;

/// Number of usable handles. Links reserve the top two values as sentinels.
pub(super) const HANDLES_MAX: usize = u16::MAX as usize - 1;

/// A decoded record that may not have been verified yet.
pub(super) struct ReceivedRecord {
    pub(super) signed: Arc<SignedRecord>,
    /// Whether the signature is already known to be valid.
    verified: bool,
}

impl Engine {
    /// Signs and publishes a new local record. Its identity, sequence and flags are overwritten.
    pub fn publish_record(&mut self, now: Instant, record: Record) {
        let left = self.leaving;
        self.reissue_record(now, Record { left, ..record });
    }

    /// Returns the current local record.
    pub fn record(&self) -> &Record {
        self.members.at(LOCAL).record()
    }

    /// Returns the current local record with its signed encoding.
    pub fn signed_record(&self) -> &Arc<SignedRecord> {
        &self.members.at(LOCAL).signed
    }

    /// Loads a cluster time and records as if from a seed, without verifying signatures.
    ///
    /// The simulator uses this to start clusters that are too large to join node by node. Links
    /// open shortly afterwards.
    pub fn preload(
        &mut self,
        now: Instant,
        time: crate::time::ClusterTime,
        records: &[Arc<SignedRecord>],
    ) {
        self.step_clock(now, time);
        self.initial_sync = super::join::InitialSync::preloaded(now);
        let local_id = self.identity.id;
        self.members.reserve(records.len());
        for signed in records.iter().filter(|p| p.record.id != local_id) {
            self.apply_record(
                now,
                ReceivedRecord {
                    signed: Arc::clone(signed),
                    verified: true,
                },
                None,
                None,
            );
        }
    }

    /// Announces that this node is leaving the cluster, and stops publishing rows.
    pub fn leave(&mut self, now: Instant) {
        let record = Record {
            left: true,
            ..self.record().clone()
        };
        self.leaving = true;
        if !self.config.listen_only {
            self.reissue_record(now, record);
            for link_id in self.link_indices() {
                self.flush(now, link_id);
            }
        }
    }

    pub(super) fn reissue_record(&mut self, now: Instant, mut record: Record) {
        let old = &self.members.at(LOCAL).record();
        record.id = self.identity.id;
        record.salt = self.identity.salt;
        record.incarnation = record.incarnation.max(old.incarnation);
        record.sequence = Sequence(old.sequence.0 + 1);
        record.listen_only = self.config.listen_only;
        record.period = self.config.period;
        record.budget = self.config.budget;
        record.key_held = self.keyring.newest();

        let bytes = record::sign(&mut record, &self.key);
        let signed = SignedRecord::new(record, bytes);
        if let Some(shared) = &self.shared {
            shared.insert(&signed);
        }

        if !self.config.listen_only {
            let fingerprint = self.members.at(LOCAL).fingerprint();
            self.toggle_fingerprint(LOCAL_ZONE, fingerprint);
        }
        self.members.replace_record(LOCAL, signed);
        if !self.config.listen_only {
            let fingerprint = self.members.at(LOCAL).fingerprint();
            self.toggle_fingerprint(LOCAL_ZONE, fingerprint);
            self.flood_record(now, LOCAL, None);
        }
    }

    pub(super) fn flood_record(&mut self, now: Instant, handle: Handle, from: Option<usize>) {
        let neighbours = self.overlay.flood_neighbours();
        for i in self.link_indices() {
            let visible = self.links[i]
                .as_ref()
                .is_some_and(|l| self.is_visible_to(l, handle));
            let delay = self.jittered(consts::RECORD_DELAY);
            let link = self.link(i);
            // Non-ring peers get other nodes' records from their own neighbours.
            let floods =
                link.is_inter_zone() || link.member.is_some_and(|m| neighbours.contains(&m));
            if Some(i) != from
                && visible
                && (link.carries_rows() && floods || link.listener || handle == LOCAL)
            {
                link.queue_record(handle);
                link.flush_by(now + delay);
            }
        }
    }

    pub(super) fn read_record(
        &mut self,
        now: Instant,
        link_id: usize,
        mut reader: Reader<'_>,
    ) -> Result<(), Malformed> {
        let downtime = reader.varint()?.checked_sub(1).map(Duration::from_secs);
        let bytes = reader.0;
        if let Some((id, rank)) = record::peek(bytes)
            && let Some(handle) = self.members.handle(id.nid())
            && self.members.at(handle).record().id == id
            && self.members.at(handle).record().rank() == rank
            && handle != LOCAL
        {
            let session = self.members.at(handle).session_id();
            let link = self.link(link_id);
            link.resolve(session, handle);
            link.cancel_record(handle);
            return Ok(());
        }

        let Ok(received) = self.decode_record(bytes) else {
            self.counters.dropped_record += 1;
            return Ok(());
        };
        if received.signed.record.id == self.identity.id {
            self.handle_own_record(now, &received);
            return Ok(());
        }

        let Some(handle) = self.apply_record(now, received, downtime, Some(link_id)) else {
            return Ok(());
        };
        let session = self.members.at(handle).session_id();
        if let Some(link) = self.try_link(link_id) {
            link.resolve(session, handle);
            link.cancel_record(handle);
        }
        Ok(())
    }

    /// Decodes a record. The expensive signature check is deferred to [`Self::verify_record`].
    pub(super) fn decode_record(&mut self, bytes: &[u8]) -> Result<ReceivedRecord, Malformed> {
        if let Some(signed) = self.shared.as_ref().and_then(|s| s.find(bytes)) {
            return Ok(ReceivedRecord {
                signed,
                verified: true,
            });
        }
        Ok(ReceivedRecord {
            signed: SignedRecord::new(record::decode(bytes, &mut self.fact_cache)?, bytes.into()),
            verified: false,
        })
    }

    pub(super) fn verify_record(&self, received: &ReceivedRecord) -> bool {
        received.verified || {
            let valid =
                record::has_valid_signature(&received.signed.record, &received.signed.bytes);
            if let Some(shared) = self.shared.as_ref().filter(|_| valid) {
                shared.insert(&received.signed);
            }
            valid
        }
    }

    /// Stores and floods a record if it is new, allowed and correctly signed.
    ///
    /// `downtime` is set if the sender reports the member as down or departed. Returns the member's
    /// handle, or `None` if the record was rejected.
    pub(super) fn apply_record(
        &mut self,
        now: Instant,
        received: ReceivedRecord,
        downtime: Option<Duration>,
        from: Option<usize>,
    ) -> Option<Handle> {
        let record = &received.signed.record;
        let nid = record.id.nid();
        let known = self.members.handle(nid);
        if let Some(handle) = known {
            let member = self.members.at(handle);
            if member.record().id != record.id {
                self.counters.dropped_refused += 1;
                return None;
            }
            if record.rank() <= member.record().rank() {
                if record.rank() < member.record().rank()
                    && let Some(link) = from.and_then(|l| self.try_link(l))
                {
                    // The peer's copy is outdated.
                    link.queue_record(handle);
                    link.flush_by(now + consts::URGENT_DELAY);
                }
                return Some(handle);
            }
        }

        if known.is_none() && downtime.is_some_and(|g| g > self.config.remove_after) {
            // The member is already due for removal.
            return None;
        }

        let allowed = record.addresses.is_empty()
            || record
                .addresses
                .iter()
                .any(|a| self.config.allow.allows(a.ip()));
        let full =
            known.is_none() && self.members.len() >= self.config.members_max.min(HANDLES_MAX);
        // In a full table, a live member evicts the one that has been gone longest.
        let longest_gone = || {
            self.members
                .iter()
                .filter(|(_, m)| !m.is_up())
                .max_by_key(|(_, m)| m.time_in_state(now))
                .map(|(h, _)| h)
        };
        let victim = if full && downtime.is_none() && !record.left {
            longest_gone()
        } else {
            None
        };
        if self.is_blocked(record.id, record.incarnation) {
            // Do not mark the node as rejected, which would also delay its next incarnation.
            self.counters.dropped_refused += 1;
            return None;
        }
        if record.listen_only || !allowed || (full && victim.is_none()) {
            self.counters.dropped_refused += 1;
            self.mark_rejected(nid, now);
            return None;
        }

        if !self.verify_record(&received) {
            self.counters.dropped_record += 1;
            return None;
        }
        let Some(zone) = self.zone_index(&received.signed.record.zone, now) else {
            self.counters.dropped_zone += 1;
            self.mark_rejected(nid, now);
            return None;
        };

        if let Some(victim) = victim {
            self.remove_member(now, victim);
        }
        let handle = match known {
            Some(handle) => self.update_member(now, handle, zone, received.signed, downtime),
            None => self.add_member(now, zone, received.signed, downtime),
        };

        self.flood_record(now, handle, from);
        let member = self.members.at(handle);
        let record = member.record();
        self.events.push_back(Event::Record {
            id: record.id,
            name: record.name.clone(),
            incarnation: record.incarnation,
            sequence: record.sequence,
        });
        Some(handle)
    }

    /// Remembers a rejected node so that its record is not requested repeatedly.
    fn mark_rejected(&mut self, nid: u64, now: Instant) {
        self.rejected
            .retain(|_, at| now - *at < consts::REJECTED_TTL);
        if self.rejected.len() < consts::REJECTED_MAX {
            self.rejected.insert(nid, now);
        }
    }

    pub(super) fn is_rejected(&self, nid: u64, now: Instant) -> bool {
        self.rejected
            .get(&nid)
            .is_some_and(|at| now - *at < consts::REJECTED_TTL)
    }

    pub(super) fn is_session_rejected(&self, session: u64, now: Instant) -> bool {
        let low = u64::from(u32::MAX);
        self.rejected
            .range(session & !low..=session | low)
            .any(|(_, at)| now - *at < consts::REJECTED_TTL)
    }

    fn add_member(
        &mut self,
        now: Instant,
        zone: ZoneIndex,
        signed: Arc<SignedRecord>,
        downtime: Option<Duration>,
    ) -> Handle {
        let left = signed.record.left;
        let handle = self
            .members
            .insert(Member::new(signed, zone, MemberState::Down, now));
        let identity = self.members.at(handle).identity();
        if let Some(link_id) = self.link_to_session(&identity) {
            self.link(link_id).bind(handle, zone);
        }

        if left || downtime.is_some() {
            let member = self.members.at_mut(handle);
            member.set_prior_downtime(downtime.unwrap_or_default());
            member.state = if left {
                MemberState::Left
            } else {
                MemberState::Down
            };
            member.schedule_reconnect(now + consts::RECONNECT_MIN);
            self.emit_member_event(handle);
        } else {
            self.mark_alive(now, handle);
        }
        handle
    }

    fn update_member(
        &mut self,
        now: Instant,
        handle: Handle,
        zone: ZoneIndex,
        signed: Arc<SignedRecord>,
        downtime: Option<Duration>,
    ) -> Handle {
        let member = self.members.at(handle);
        let new_session = signed.record.salt != member.record().salt;
        let left = signed.record.left;
        let zone_changed = member.zone != zone;

        if zone_changed {
            if member.is_up() {
                self.deactivate(now, handle, MemberState::Left);
            }
            let member = self.members.at_mut(handle);
            member.zone = zone;
            member.clear_summary();
        }

        let member = self.members.at(handle);
        let (was_up, fingerprint) = (member.is_up(), member.fingerprint());
        if was_up {
            self.toggle_fingerprint(zone, fingerprint);
        }
        if new_session {
            // Keys, counters, claims and rows are valid for one session only.
            if let Some(link_id) = self.link_to_member(handle) {
                self.drop_link(now, link_id);
            }
            self.cancel_session_claims(self.members.at(handle).tag());
            self.members.at_mut(handle).reset_session();
            self.repair.invalidate_oldest();
            self.links
                .iter_mut()
                .flatten()
                .for_each(|link| link.reset_member(handle));
        }

        self.members.replace_record(handle, signed);
        let identity = self.members.at(handle).identity();
        if new_session && let Some(link_id) = self.link_to_session(&identity) {
            self.link(link_id).bind(handle, zone);
        }
        let member = self.members.at_mut(handle);
        if member.is_up() {
            let fingerprint = member.fingerprint();
            self.toggle_fingerprint(zone, fingerprint);
        }

        if left {
            self.leave_rings(now, handle, MemberState::Left);
        } else if new_session && downtime.is_some() {
            // The session started and ended without this node seeing it.
            self.leave_rings(now, handle, MemberState::Down);
            self.members
                .at_mut(handle)
                .schedule_reconnect(now + consts::RECONNECT_MIN);
        } else if !self.members.at(handle).is_up() && (new_session || zone_changed) {
            self.mark_alive(now, handle);
        } else if new_session {
            self.members.at_mut(handle).last_heard = now;
            self.set_eager_on_all_links(handle);
            self.update_ring_links(now);
            self.emit_member_event(handle);
        }
        if (left || new_session)
            && let Some(downtime) = downtime
        {
            self.members.at_mut(handle).set_prior_downtime(downtime);
        }
        handle
    }

    /// Handles a received record with the local node's id, raising the incarnation if it conflicts.
    ///
    /// A conflict comes from an earlier session with a higher incarnation, or from another machine
    /// with the same key.
    pub(super) fn handle_own_record(&mut self, now: Instant, received: &ReceivedRecord) {
        let local = self.record().clone();
        let record = &received.signed.record;
        if record.salt == self.identity.salt
            || record.rank() < local.rank()
            || !self.verify_record(received)
        {
            return;
        }

        let conflicting = record;
        if self.local.conflicts > 0
            && now - self.local.last_conflict < std::time::Duration::from_secs(1)
        {
            // Limit the rate at which two clones can supersede each other.
            return;
        }

        self.local.conflicts += 1;
        self.local.last_conflict = now;
        // The clone with the lower salt changes its key.
        if self.local.conflicts >= consts::DUPLICATE_ID_CONFLICTS
            && self.identity.salt < conflicting.salt
        {
            self.events.push_back(Event::DuplicateId {
                addresses: conflicting.addresses.clone(),
            });
        }

        let incarnation = peermon_model::Incarnation(conflicting.incarnation.0.saturating_add(1));
        let record = Record {
            incarnation,
            ..local
        };
        self.events.push_back(Event::Incarnation(incarnation));
        self.reissue_record(now, record);
    }

    /// Removes a member from the table and frees its handle.
    pub(super) fn remove_member(&mut self, now: Instant, handle: Handle) {
        if let Some(link_id) = self.link_to_member(handle) {
            self.drop_link(now, link_id);
        }
        self.set_parent(handle, super::members::NO_LINK);
        for link in self.links.iter_mut().flatten() {
            link.remove_member(handle);
        }

        let version = self.members.at(handle).version;
        if version != Version::NONE
            && (self.removed_version == Version::NONE || version.newer_than(self.removed_version))
        {
            self.removed_version = version;
        }
        self.members.remove(handle);
    }
}
