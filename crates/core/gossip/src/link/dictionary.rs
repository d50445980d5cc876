//! The translation between the peer's member handles and the local ones. As in QPACK's dynamic
//! table (RFC 9204), a sender relies on an entry only once it has been acknowledged.

use super::missing_bases::MissingBases;
use crate::bitset::BitSet;
use crate::ids::{Handle, entry};
use crate::members::Members;
use crate::prefetch::prefetch;
use crate::wire::{Malformed, Reader};
use peermon_model::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// Sentinels in `handle_map`. The member table never grows this large.
const UNKNOWN: Handle = Handle(u16::MAX);
const PENDING: Handle = Handle(u16::MAX - 1);

/// The translation of a peer's member handle to the local one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HandleMapping {
    Unknown,
    /// The peer defined the handle as this session id, whose record has not arrived.
    Pending(u64),
    Member(Handle),
}

#[derive(Debug, Default)]
pub(crate) struct Dictionary {
    /// The local handles whose definition the peer has acknowledged.
    acked: BitSet,
    /// The local handle, `UNKNOWN` or `PENDING`, indexed by the peer's handle.
    handle_map: Vec<Handle>,
    /// Session ids of the `PENDING` entries in `handle_map`.
    pending_handles: BTreeMap<u16, u64>,
    /// The peer's handles to report as unknown.
    unknown_handles: Vec<u16>,
    unknown_reported: Vec<(u16, Instant)>,
    missing_bases: MissingBases,
    /// Counter of the packet being processed.
    current_packet: u64,
}

impl Dictionary {
    pub(super) fn reserve(&mut self, members: usize) {
        self.handle_map.reserve_exact(members);
    }

    pub(crate) fn begin_packet(&mut self, counter: u64) {
        self.current_packet = counter;
    }

    pub(crate) fn is_acked(&self, handle: Handle) -> bool {
        self.acked.get(handle)
    }

    pub(super) fn set_acked(&mut self, handle: Handle, acked: bool) {
        if acked {
            self.acked.set(handle);
        } else {
            self.acked.clear(handle);
        }
    }

    /// Reads the peer's definitions from a DICT section.
    pub(crate) fn read(&mut self, reader: Reader<'_>, members: &Members) -> Result<(), Malformed> {
        let entries = reader.list(|r| {
            Ok((
                u16::try_from(r.varint()?).map_err(|_| Malformed("handle out of range"))?,
                r.u64()?,
            ))
        })?;
        prefetch(entries.iter().map(|n| self.raw_mapping(n.0).0));
        members.prefetch_by_id(entries.iter().map(|n| n.1));
        for (peer_handle, session) in entries {
            // Match the exact session, so that rows of different sessions are never mixed.
            let mapping = members
                .by_session(session)
                .map_or(HandleMapping::Pending(session), HandleMapping::Member);
            self.set_mapping(peer_handle, mapping);
        }
        Ok(())
    }

    /// Returns the local handle or a sentinel, for [`crate::prefetch::prefetch`].
    pub(crate) fn raw_mapping(&self, peer_handle: u16) -> Handle {
        self.handle_map
            .get(peer_handle as usize)
            .copied()
            .unwrap_or(UNKNOWN)
    }

    pub(crate) fn mapping(&self, peer_handle: u16) -> HandleMapping {
        match self.raw_mapping(peer_handle) {
            UNKNOWN => HandleMapping::Unknown,
            PENDING => self
                .pending_handles
                .get(&peer_handle)
                .map_or(HandleMapping::Unknown, |session| {
                    HandleMapping::Pending(*session)
                }),
            handle => HandleMapping::Member(handle),
        }
    }

    pub(crate) fn set_mapping(&mut self, peer_handle: u16, mapping: HandleMapping) {
        if self.raw_mapping(peer_handle) == PENDING {
            self.pending_handles.remove(&peer_handle);
        }
        *entry(&mut self.handle_map, peer_handle, UNKNOWN) = match mapping {
            HandleMapping::Unknown => UNKNOWN,
            HandleMapping::Member(handle) => handle,
            HandleMapping::Pending(session) => {
                self.pending_handles.insert(peer_handle, session);
                PENDING
            }
        };
    }

    /// Resolves pending mappings once the record of `session` has arrived.
    pub(crate) fn resolve(&mut self, session: u64, handle: Handle) {
        self.pending_handles.retain(|peer_handle, pending| {
            let resolved = *pending == session;
            if resolved {
                self.handle_map[*peer_handle as usize] = handle;
            }
            !resolved
        });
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

    pub(super) fn has_reports(&self) -> bool {
        !self.unknown_handles.is_empty()
    }

    /// Removes up to `max` UNKNOWN reports, in ascending order.
    pub(crate) fn take_reports(&mut self, max: usize) -> impl Iterator<Item = u16> {
        self.unknown_handles.sort_unstable();
        let count = self.unknown_handles.len().min(max);
        self.unknown_handles.drain(..count)
    }

    /// Removes the peer's mappings to a local handle.
    pub(super) fn unmap(&mut self, handle: Handle) {
        let mappings = self.handle_map.iter_mut().filter(|m| **m == handle);
        mappings.for_each(|m| *m = UNKNOWN);
    }
}
