//! Table transfer and anti-entropy.
//!
//! A joining node receives the full table, and a reconnecting node all fresh rows. Neighbours also
//! compare a membership fingerprint every period and resolve differences by range-based set
//! reconciliation, as in Negentropy.

use super::members::{Handle, Member};
use super::zones::{LOCAL_ZONE, ZoneIndex};
use super::{Engine, Version, consts};
use crate::rng::mix;
use crate::wire::packet::section;
use crate::wire::{Malformed, Reader};
use peermon_model::{Incarnation, Instant, MemberState, Sequence};

/// Number of subranges per query.
const FANOUT: usize = 16;
/// Largest range, in members, that is listed instead of subdivided.
const LIST_MAX: usize = 40;
/// Depth at which a range is always listed.
const DEPTH_MAX: u8 = 6;
/// Consecutive mismatches that start a reconciliation. A single one may be an update in flight.
const MISMATCH_THRESHOLD: u8 = 2;
/// Maximum number of recent departures sent after a partition.
const LEFT_MAX: usize = 32;

impl Engine {
    /// Queues all fresh rows on a link, and all records if `full_table` is set.
    pub(super) fn start_sync(&mut self, now: Instant, link_id: usize, full_table: bool) {
        self.counters.synchronisations += u64::from(full_table);
        let current = self.members.iter().filter(|(_, m)| self.is_current(m, now));
        // Include members that are joining concurrently and have no row yet.
        let has_rows = |m: &Member| {
            m.is_up() && (self.is_fresh(m, now) || (full_table && m.version == Version::NONE))
        };
        let fresh: Vec<(Handle, bool)> = current.map(|(h, m)| (h, has_rows(m))).collect();

        // Fingerprints cover only live members, so departures during a partition must be sent
        // explicitly.
        let mut left: Vec<(Instant, Handle)> = self
            .members
            .iter()
            .filter(|(_, m)| !full_table && m.state == MemberState::Left)
            .map(|(h, m)| (m.state_since, h))
            .collect();
        left.sort_unstable_by_key(|(since, _)| std::cmp::Reverse(*since));
        left.truncate(LEFT_MAX);

        let Some(link) = &self.links[link_id] else {
            return;
        };
        left.retain(|(_, h)| self.is_visible_to(link, *h));
        let fresh: Vec<(Handle, bool)> = fresh
            .into_iter()
            .filter(|(h, _)| self.is_visible_to(link, *h))
            .collect();

        // Send a slowed pace immediately, or a joining node could time out members before their
        // next row.
        let hash = (self.period() > self.config.period).then(|| self.hash_section());
        let link = self.link(link_id);
        link.synced = Some(now);
        if let Some(hash) = hash {
            link.queue_hash(&hash);
        }

        left.iter().for_each(|(_, h)| link.queue_record(*h));
        for (handle, has_row) in fresh {
            if full_table {
                link.queue_record(handle);
            }
            if has_row {
                link.eager.set(handle);
                link.queue_row(handle);
            }
        }
        link.flush_by(now);
    }

    /// Returns whether a member's row is less than three periods old.
    pub(super) fn is_fresh(&self, member: &Member, now: Instant) -> bool {
        member.version != Version::NONE
            && member.version.age(self.clock.at(now)) < 3 * self.member_period(member)
    }

    pub(super) fn read_hash(
        &mut self,
        now: Instant,
        link_id: usize,
        mut reader: Reader<'_>,
    ) -> Result<(), Malformed> {
        let peer_hash = reader.u64()?;
        if !reader.is_empty() {
            self.handle_peer_pace(link_id, [reader.u8()?, reader.u8()?]);
        }
        if !self.link(link_id).is_inter_zone()
            && (peer_hash == self.set_hash.0 || peer_hash == self.set_hash.1)
        {
            self.zones.mark_synced(self.is_partial());
        }

        // With partial exports, tables in different zones are expected to differ.
        let equal = peer_hash == self.fingerprint()
            || (self.link(link_id).is_inter_zone() && self.is_partial());
        let has_rejections = self
            .rejected
            .values()
            .any(|at| now - *at < consts::REJECTED_TTL);
        let link = self.link(link_id);
        if equal {
            link.hash_mismatches = 0;
            return Ok(());
        }

        link.hash_mismatches = link.hash_mismatches.saturating_add(1);
        // Fingerprints cannot match while records are being rejected, so reconcile less often.
        let threshold = if has_rejections {
            MISMATCH_THRESHOLD * 15
        } else {
            MISMATCH_THRESHOLD
        };
        if link.hash_mismatches >= threshold {
            link.hash_mismatches = 0;
            self.send_set_query(now, link_id, 0, 0);
        }
        Ok(())
    }

    /// Adds a member to the XOR fingerprints of the membership, or removes it.
    pub(super) fn toggle_fingerprint(&mut self, zone: ZoneIndex, fingerprint: u64) {
        self.median_budget.take();
        self.set_hash.0 ^= fingerprint;
        if zone == LOCAL_ZONE {
            self.set_hash.1 ^= fingerprint;
        }
    }

    /// Returns the membership fingerprint to compare with neighbours.
    ///
    /// With partial exports it covers only the local zone. Otherwise neighbours would keep
    /// reintroducing members that are no longer exported.
    pub(super) fn fingerprint(&self) -> u64 {
        if self.is_partial() {
            self.set_hash.1
        } else {
            self.set_hash.0
        }
    }

    /// Encodes the body of a HASH section: the fingerprint and the local pace.
    pub(super) fn hash_section(&self) -> Vec<u8> {
        let mut hash = self.fingerprint().to_le_bytes().to_vec();
        hash.extend(self.encode_pace());
        hash
    }

    /// Returns the live members whose hashed nid starts with `prefix`, at 4 bits per level.
    fn in_range(&self, depth: u8, prefix: u32) -> impl Iterator<Item = (Handle, &Member)> {
        let partial = self.is_partial();
        self.members.iter().filter(move |(h, m)| {
            m.is_up()
                && (!partial || m.zone == LOCAL_ZONE)
                && self.is_listed(*h)
                && (depth == 0 || hash_prefix(m.nid(), depth) == prefix)
        })
    }

    fn range_fingerprints(&self, depth: u8, prefix: u32) -> [u32; FANOUT] {
        let mut sums = [0; FANOUT];
        for (_, member) in self.in_range(depth, prefix) {
            sums[(hash_prefix(member.nid(), depth + 1) & 15) as usize] ^=
                member.fingerprint() as u32;
        }
        sums
    }

    fn send_set_query(&mut self, now: Instant, link_id: usize, depth: u8, prefix: u32) {
        let mut body = vec![depth];
        body.extend_from_slice(&prefix.to_le_bytes());
        for fingerprint in self.range_fingerprints(depth, prefix) {
            body.extend_from_slice(&fingerprint.to_le_bytes());
        }
        self.send_unreliable(now, link_id, section::SET_QUERY, body);
    }

    fn send_unreliable(&mut self, now: Instant, link_id: usize, kind: u8, body: Vec<u8>) {
        let link = self.link(link_id);
        // Dropping is safe, because a later fingerprint mismatch restarts the exchange.
        if link.unreliable.len() < 64 {
            link.unreliable.push((kind, body));
            link.flush_by(now + consts::URGENT_DELAY);
        }
    }

    pub(super) fn read_set_query(
        &mut self,
        now: Instant,
        link_id: usize,
        mut reader: Reader<'_>,
    ) -> Result<(), Malformed> {
        let (depth, prefix) = read_range(&mut reader)?;
        let local_hashes = self.range_fingerprints(depth, prefix);
        for (i, local_hash) in local_hashes.iter().enumerate() {
            if reader.u32()? == *local_hash {
                continue;
            }
            let (depth, prefix) = (depth + 1, prefix << 4 | i as u32);
            if depth >= DEPTH_MAX || self.in_range(depth, prefix).count() <= LIST_MAX {
                self.send_set_list(now, link_id, depth, prefix);
            } else {
                self.send_set_query(now, link_id, depth, prefix);
            }
        }
        Ok(())
    }

    fn send_set_list(&mut self, now: Instant, link_id: usize, depth: u8, prefix: u32) {
        let mut body = vec![depth];
        body.extend_from_slice(&prefix.to_le_bytes());
        for (_, member) in self.in_range(depth, prefix).take(LIST_MAX) {
            body.extend_from_slice(&member.nid().to_le_bytes());
            body.extend_from_slice(&member.record().incarnation.0.to_le_bytes());
            body.extend_from_slice(&member.record().sequence.0.to_le_bytes());
        }
        self.send_unreliable(now, link_id, section::SET_LIST, body);
    }

    /// Compares the peer's list for a range with the local table, then sends and requests the
    /// differences.
    pub(super) fn read_set_list(
        &mut self,
        now: Instant,
        link_id: usize,
        mut reader: Reader<'_>,
    ) -> Result<(), Malformed> {
        let (depth, prefix) = read_range(&mut reader)?;
        let mut want = Vec::new();
        let mut listed = Vec::new();
        while !reader.is_empty() {
            let nid = reader.u64()?;
            let rank = (Incarnation(reader.u32()?), Sequence(reader.u32()?));
            listed.push(nid);
            let Some(handle) = self.members.handle(nid) else {
                if self.is_rejected(nid, now) {
                    continue;
                }
                want.extend_from_slice(&nid.to_le_bytes());
                continue;
            };

            let (local_rank, up, version) = {
                let member = self.members.at(handle);
                (member.record().rank(), member.is_up(), member.version)
            };
            if local_rank > rank {
                self.link(link_id).queue_record(handle);
            } else if local_rank < rank {
                want.extend_from_slice(&nid.to_le_bytes());
            } else if !up && handle != super::members::LOCAL {
                // The peer considers the member up. A fresh row will revive it.
                self.link(link_id).graft(handle, version);
            }
        }

        let missing_at_peer: Vec<Handle> = self
            .in_range(depth, prefix)
            .filter(|(_, m)| !listed.contains(&m.nid()))
            .map(|(h, _)| h)
            .collect();
        for handle in missing_at_peer.into_iter().take(LIST_MAX) {
            let link = self.link(link_id);
            link.queue_record(handle);
            link.eager.set(handle);
            link.queue_row(handle);
        }

        if !want.is_empty() {
            self.send_unreliable(now, link_id, section::WANT, want);
        }
        self.link(link_id).flush_by(now + consts::URGENT_DELAY);
        Ok(())
    }

    pub(super) fn read_want(
        &mut self,
        now: Instant,
        link_id: usize,
        mut reader: Reader<'_>,
    ) -> Result<(), Malformed> {
        while !reader.is_empty() {
            if let Some(handle) = self.members.handle(reader.u64()?)
                && self.links[link_id]
                    .as_ref()
                    .is_some_and(|link| self.is_visible_to(link, handle))
                && self.is_current(self.members.at(handle), now)
            {
                let link = self.link(link_id);
                link.queue_record(handle);
                link.eager.set(handle);
                link.queue_row(handle);
                link.flush_by(now + consts::URGENT_DELAY);
            }
        }
        Ok(())
    }
}

/// Returns the first `depth` hexadecimal digits of the hashed nid.
fn hash_prefix(nid: u64, depth: u8) -> u32 {
    (mix(nid) >> (64 - 4 * u32::from(depth))) as u32
}

fn read_range(reader: &mut Reader<'_>) -> Result<(u8, u32), Malformed> {
    let (depth, prefix) = (reader.u8()?, reader.u32()?);
    if depth > DEPTH_MAX || (depth == 0 && prefix != 0) {
        return Err(Malformed("invalid reconciliation range"));
    }
    Ok((depth, prefix))
}
