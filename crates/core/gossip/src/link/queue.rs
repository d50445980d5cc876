//! The data waiting to be sent to one peer. Entries name what has changed, and the packet carries
//! its state at the time of sending.

use super::recovery::SentPacket;
use super::suspicions::PendingSuspicions;
use crate::bitset::BitSet;
use crate::ids::{ClaimKey, Handle, LOCAL, SuspicionMask};
use crate::time::Version;
use crate::wire::packet::section;
use std::collections::BTreeSet;

/// Maximum number of unreliable sections. Dropping more is safe, because a later fingerprint
/// mismatch restarts the exchange.
const UNRELIABLE_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct SendQueue {
    /// Whether rows have been queued since the last flush.
    is_dirty: bool,
    /// Origins whose row is queued.
    dirty: BitSet,
    record_bits: BitSet,
    records: Vec<Handle>,
    /// Origins to request, with the locally stored version. Sorted by handle, without duplicates.
    grafts: Vec<(Handle, Version)>,
    /// Origins whose next row is marked for flooding.
    explore: BitSet,
    prunes: Vec<Handle>,
    suspicions: PendingSuspicions,
    claims: BTreeSet<ClaimKey>,
    /// Whether all existing claims have been sent or queued.
    claims_synced: bool,
    /// Sections that are not retransmitted if lost, as type and body.
    unreliable: Vec<(u8, Vec<u8>)>,
}

impl SendQueue {
    pub(crate) fn push_row(&mut self, handle: Handle) {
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

    /// Marks an origin's next row for flooding.
    pub(crate) fn explore(&mut self, handle: Handle) {
        self.explore.set(handle);
    }

    pub(crate) fn is_exploring(&self, handle: Handle) -> bool {
        self.explore.get(handle)
    }

    /// Returns whether an origin's row is marked for flooding, and clears the mark.
    pub(crate) fn take_exploring(&mut self, handle: Handle) -> bool {
        self.explore.clear(handle)
    }

    /// Drains the queued rows and returns their handles in ascending order.
    pub(crate) fn take_dirty(&mut self) -> Vec<Handle> {
        if std::mem::take(&mut self.is_dirty) {
            self.dirty.take()
        } else {
            Vec::new()
        }
    }

    pub(crate) fn push_record(&mut self, handle: Handle) {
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

    /// Removes and returns the next record to send.
    pub(crate) fn pop_record(&mut self) -> Option<Handle> {
        while let Some(handle) = self.records.pop() {
            if self.record_bits.clear(handle) {
                return Some(handle);
            }
        }
        None
    }

    /// Queues a HASH section unless one is already queued.
    pub(crate) fn push_hash(&mut self, hash: &[u8]) {
        if !self.unreliable.iter().any(|s| s.0 == section::HASH) {
            self.unreliable.push((section::HASH, hash.to_vec()));
        }
    }

    /// Queues a section that is not retransmitted. Returns `false` if the queue is full.
    pub(crate) fn push_unreliable(&mut self, kind: u8, body: Vec<u8>) -> bool {
        let has_room = self.unreliable.len() < UNRELIABLE_MAX;
        if has_room {
            self.unreliable.push((kind, body));
        }
        has_room
    }

    /// Visits the unreliable sections in order, and removes those for which `keep` returns `false`.
    pub(crate) fn retain_unreliable(&mut self, keep: impl FnMut(&(u8, Vec<u8>)) -> bool) {
        self.unreliable.retain(keep);
    }

    pub(crate) fn push_claim(&mut self, key: ClaimKey) {
        self.claims.insert(key);
    }

    pub(crate) fn cancel_claim(&mut self, key: ClaimKey) {
        self.claims.remove(&key);
    }

    pub(crate) fn pop_claim(&mut self) -> Option<ClaimKey> {
        self.claims.pop_first()
    }

    pub(crate) fn retain_claims(&mut self, keep: impl FnMut(&ClaimKey) -> bool) {
        self.claims.retain(keep);
    }

    /// Notes that a claim was not queued, so that the peer needs [`Self::sync_claims`] again.
    pub(crate) fn skip_claim(&mut self) {
        self.claims_synced = false;
    }

    pub(crate) fn has_synced_claims(&self) -> bool {
        self.claims_synced
    }

    /// Queues `keys`, which must be all the claims that the peer should have.
    pub(crate) fn sync_claims(&mut self, keys: Vec<ClaimKey>) {
        self.claims_synced = true;
        self.claims.extend(keys);
    }

    pub(crate) fn suspicions(&self) -> &PendingSuspicions {
        &self.suspicions
    }

    pub(crate) fn suspicions_mut(&mut self) -> &mut PendingSuspicions {
        &mut self.suspicions
    }

    /// Queues a PRUNE, which stops an origin's rows.
    pub(crate) fn prune(&mut self, handle: Handle) {
        self.prunes.push(handle);
    }

    pub(crate) fn has_prunes(&self) -> bool {
        !self.prunes.is_empty()
    }

    /// Drains the queued prunes and returns them in ascending order, without duplicates.
    pub(crate) fn take_prunes(&mut self) -> Vec<Handle> {
        self.prunes.sort_unstable();
        self.prunes.dedup();
        std::mem::take(&mut self.prunes)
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

    pub(crate) fn has_work(&self) -> bool {
        self.is_dirty
            || !(self.records.is_empty()
                && self.prunes.is_empty()
                && self.grafts.is_empty()
                && self.suspicions.is_empty()
                && self.claims.is_empty()
                && self.unreliable.is_empty())
    }

    pub(crate) fn has_rows(&self) -> bool {
        self.is_dirty
    }

    /// Returns the number of queued records, including cancelled ones.
    pub(crate) fn records(&self) -> usize {
        self.records.len()
    }

    /// Returns whether anything is queued that must not wait for the rate limit.
    pub(crate) fn is_urgent(&self) -> bool {
        !(self.suspicions.is_empty() && self.prunes.is_empty() && self.grafts.is_empty())
            || self.is_row_queued(LOCAL)
    }

    pub(crate) fn take_grafts(&mut self) -> Vec<(Handle, Version)> {
        std::mem::take(&mut self.grafts)
    }

    pub(super) fn cancel_other_records(&mut self) {
        let bits = &mut self.record_bits;
        self.records.retain(|h| *h == LOCAL || !bits.clear(*h));
    }

    /// Queues the contents of a lost packet again, except for rows that are no longer `eager`.
    pub(super) fn requeue(&mut self, packet: &SentPacket, eager: &BitSet) {
        self.prunes.extend(&packet.prunes);
        self.claims.extend(&packet.claims);
        for (handle, mask) in &packet.suspicions {
            self.suspicions.push(*handle, *mask);
        }
        packet.grafts.iter().for_each(|g| self.graft(g.0, g.1));
        packet.records.iter().for_each(|h| self.push_record(*h));
        let rows = packet.rows.iter().filter(|r| eager.get(r.0));
        rows.for_each(|r| self.push_row(r.0));
    }

    pub(super) fn reset_member(&mut self, handle: Handle) {
        let grafts = self.grafts.iter_mut().filter(|g| g.0 == handle);
        grafts.for_each(|g| g.1 = Version::NONE);
    }

    pub(super) fn remove_member(&mut self, handle: Handle) {
        self.cancel_row(handle);
        self.cancel_record(handle);
        self.prunes.retain(|x| *x != handle);
        self.grafts.retain(|x| x.0 != handle);
        self.records.retain(|x| *x != handle);
        self.suspicions.remove(handle, SuspicionMask::MAX);
    }
}
