//! Row dissemination, with one spanning tree per origin (Plumtree, Leitão et al., 2007).
//!
//! A receiver keeps the link that delivers a row first and prunes links that deliver duplicates.

use super::link::HandleMapping;
use super::members::{Handle, LOCAL, NO_LINK};
use super::zones::{LOCAL_ZONE, ZoneIndex};
use super::{Engine, Version, consts};
use crate::bitset::BitSet;
use crate::prefetch::prefetch;
use crate::wire::packet::{self, HandleDeltas};
use crate::wire::rows::Row;
use crate::wire::{Malformed, Reader};
use peermon_model::{Instant, MemberState};
use std::time::Duration;

/// A newly received row that is waiting to be forwarded.
#[derive(Debug)]
pub(super) struct PendingForward {
    origin: Handle,
    version: Version,
    zone: ZoneIndex,
    /// Whether the origin is visible to other zones.
    exported: bool,
    /// Whether this particular row is selected for other zones.
    passes_thinning: bool,
    /// Whether the row is flooded to rebuild its origin's tree.
    explores: bool,
}

/// Number of rows decoded and prefetched together.
const BATCH_ROWS: usize = 64;

impl Engine {
    /// Applies and forwards the rows of one packet, and returns whether any was new.
    ///
    /// `exploring` lists the peer's handles whose rows must be flooded.
    pub(super) fn receive_rows(
        &mut self,
        now: Instant,
        link_id: usize,
        rows: impl Iterator<Item = Result<Row, Malformed>>,
        exploring: &[u16],
    ) -> Result<bool, Malformed> {
        let (mut forwards, mut batch) = (
            std::mem::take(&mut self.forwards),
            std::mem::take(&mut self.row_batch),
        );
        forwards.clear();

        let mut rows = rows.fuse();
        let mut result = Ok(());
        while result.is_ok() {
            batch.clear();
            for row in rows.by_ref().take(BATCH_ROWS) {
                match row {
                    Ok(row) => batch.push(row),
                    Err(e) => {
                        result = Err(e);
                        break;
                    }
                }
            }
            if batch.is_empty() {
                break;
            }

            self.prefetch_peer_handles(link_id, batch.iter().map(|row| row.handle));
            for row in &batch {
                if let Some((origin, version)) = self.receive_row(now, link_id, row) {
                    let member = self.members.at(origin);
                    let exported = self.zones.is_exported(member.zone, origin);
                    let passes_thinning = exported && self.passes_thinning(member, origin, version);
                    forwards.push(PendingForward {
                        origin,
                        version,
                        zone: member.zone,
                        exported,
                        passes_thinning,
                        explores: exploring.contains(&row.handle),
                    });
                }
            }
        }

        self.forward_rows(link_id, &forwards);
        let has_new_rows = !forwards.is_empty();
        (self.forwards, self.row_batch) = (forwards, batch);
        result.map(|()| has_new_rows)
    }

    /// Copies the latest row of `source` directly and prunes the link that delivered its rows.
    ///
    /// If `forward` is set, the row is sent to all peers that lack it. The simulator uses this to
    /// let a few engines represent a large cluster.
    pub fn inject_row(&mut self, now: Instant, source: &Engine, forward: bool) {
        let source_member = source.members.at(LOCAL);
        let Some(origin) = self.members.handle(source_member.nid()) else {
            return;
        };
        self.mark_alive(now, origin);
        let member = self.members.at_mut(origin);
        (
            member.version,
            member.codes,
            member.changes,
            member.last_heard,
        ) = (
            source_member.version,
            source_member.codes,
            source_member.changes,
            now,
        );

        let parent = usize::from(member.parent);
        if let Some(link) = self.try_link(parent) {
            link.prunes.push(origin);
        }
        self.set_parent(origin, NO_LINK);
        for link in self
            .links
            .iter_mut()
            .flatten()
            .filter(|l| forward && l.ever_heard)
        {
            link.queue_row(origin);
            link.flush_by(now);
        }
    }

    /// Prefetches the link and member state for the given handles of a peer.
    fn prefetch_peer_handles(
        &self,
        link_id: usize,
        peer_handles: impl Iterator<Item = u16> + Clone,
    ) {
        let Some(link) = &self.links[link_id] else {
            return;
        };
        let local_handles = peer_handles.map(|h| link.raw_mapping(h));
        prefetch(local_handles.clone());
        prefetch(local_handles.clone().map(|origin| {
            link.peer_versions.raw(origin)
                ^ u16::from(link.is_row_queued(origin) ^ link.explore.get(origin))
        }));
        self.members.prefetch(local_handles);
    }

    /// Queues new rows on all eager links except the one that delivered them.
    fn forward_rows(&mut self, link_id: usize, forwards: &[PendingForward]) {
        let mut selected = std::mem::take(&mut self.forward_indices);
        // Iterate over links first, so that each link's state stays in the CPU cache.
        for (i, link) in self.links.iter_mut().enumerate() {
            let Some(link) = link else { continue };
            if i == link_id {
                continue;
            }

            let floods = link.carries_rows();
            // Branchless filter, because the condition is unpredictable.
            selected.resize(forwards.len(), 0);
            let mut count = 0;
            for (n, row) in forwards.iter().enumerate() {
                selected[count] = n;
                count += usize::from(link.eager.get(row.origin) | (row.explores & floods));
            }
            let selected = &selected[..count];
            prefetch(selected.iter().map(|n| {
                link.peer_versions.raw(forwards[*n].origin)
                    ^ u16::from(link.is_row_queued(forwards[*n].origin))
            }));

            for &PendingForward {
                origin,
                version,
                zone,
                exported,
                passes_thinning,
                explores,
            } in selected.iter().map(|n| &forwards[*n])
            {
                let known = link.peer_versions.version(origin);
                // Another zone gets only exported rows that pass thinning, and its own only when
                // bootstrapping.
                let allowed = !link.is_inter_zone()
                    || if zone == link.zone {
                        link.is_bootstrap()
                    } else {
                        exported && (passes_thinning || !link.peer_versions.has_any(origin))
                    };
                // Never send a row back to its origin.
                if allowed && link.member != Some(origin) && version.newer_than(known) {
                    if explores && floods {
                        link.eager.set(origin);
                        link.explore.set(origin);
                    }
                    link.queue_row(origin);
                }
            }
        }
        self.forward_indices = selected;
    }

    /// Applies a received row. Returns its origin and version if it should be forwarded.
    fn receive_row(
        &mut self,
        now: Instant,
        link_id: usize,
        row: &Row,
    ) -> Option<(Handle, Version)> {
        self.counters.rows_received += 1;
        let origin = match self.link(link_id).mapping(row.handle) {
            HandleMapping::Member(LOCAL) => return None,
            HandleMapping::Member(origin)
                if !self.link(link_id).lacks_base(row.handle, row.full) =>
            {
                origin
            }
            HandleMapping::Pending(session) if self.is_session_rejected(session, now) => {
                self.link(link_id).record_dropped_row(row.handle);
                return None;
            }
            HandleMapping::Member(_) | HandleMapping::Unknown | HandleMapping::Pending(..) => {
                self.link(link_id).reject_row(row.handle, now);
                return None;
            }
        };

        let version = row.version;
        let clock = self.clock.at(now);
        if version.ticks_since(clock.version()) > consts::FUTURE_TICKS {
            self.counters.dropped_future += 1;
            self.link(link_id).reject_row(row.handle, now);
            return None;
        }

        let member = self.members.at(origin);
        if member.version != Version::NONE && !version.newer_than(member.version) {
            self.handle_duplicate_row(link_id, origin, version);
            return None;
        }

        if member.version == Version::NONE && !row.full {
            self.counters.dropped_missing_base += 1;
            self.link(link_id).record_dropped_row(row.handle);
            self.link(link_id).graft(origin, Version::NONE);
            self.link(link_id).flush_by(now + consts::URGENT_DELAY);
            return None;
        }
        if member.version == Version::NONE
            && self.removed_version != Version::NONE
            && !version.newer_than(self.removed_version)
        {
            // If this member was removed earlier, peers may still use a newer row as their delta
            // base.
            self.counters.dropped_outdated += 1;
            self.link(link_id).peer_versions.advance(origin, version);
            return None;
        }

        if member.state == MemberState::Down
            && version.newer_than(member.cold().down_at)
            && version.age(clock) < 3 * self.member_period(member)
        {
            self.mark_alive(now, origin);
        }
        // Backdate liveness by the row's age, with a cap so that a consistently slow member stays
        // alive.
        let mut delay = if self.clock.is_locked() {
            version.age(clock)
        } else {
            Duration::ZERO
        };
        if delay > consts::LATE_ROW_PERIODS * self.period() {
            delay =
                delay.min(consts::LATE_ROW_PERIODS * self.member_period(self.members.at(origin)));
        }

        let member = self.members.at_mut(origin);
        member.apply_row(row);
        if !member.is_up() {
            // The row is too old to revive the member, but the peer will use it as a delta base.
            self.link(link_id).peer_versions.advance(origin, version);
            return None;
        }

        member.last_heard = member.last_heard.max(now.before(delay));
        let zone = member.zone;
        if member.refutes(version) {
            member.clear_suspicions();
            if member.state == MemberState::Suspect {
                member.state = MemberState::Alive;
                member.state_since = now;
                self.emit_member_event(origin);
            }
            // Restart the count of silent waves after a refutation.
            if let Some(direct_link) = self.link_to_member(origin) {
                self.link(direct_link).silent_waves = 0;
            }
        }

        self.counters.rows_new += 1;
        self.repair.on_row_received(origin, link_id);
        if zone == LOCAL_ZONE {
            self.charge_triggered_update(now, version);
        } else {
            self.on_remote_row(now, zone, version);
        }

        self.set_parent(origin, link_id as u8);
        let link = self.link(link_id);
        link.peer_versions.advance(origin, version);
        link.cancel_row(origin);
        Some((origin, version))
    }

    /// Handles a row that is not new by pruning one of the two links that delivered it.
    fn handle_duplicate_row(&mut self, link_id: usize, origin: Handle, version: Version) {
        let (parent, is_current) = (
            self.members.at(origin).parent,
            version == self.members.at(origin).version,
        );
        let from_origin = self.link(link_id).member == Some(origin);
        self.link(link_id).peer_versions.advance(origin, version);
        if is_current {
            self.repair.on_row_received(origin, link_id);
        }

        if parent == link_id as u8 {
            if is_current {
                self.link(link_id).cancel_row(origin);
            }
            return;
        }

        // This link takes over from a retiring parent.
        let is_retiring = |x: &super::Link| x.retiring_since != Instant::NEVER;
        if is_current
            && self
                .links
                .get(parent as usize)
                .and_then(Option::as_ref)
                .is_some_and(is_retiring)
        {
            self.set_parent(origin, link_id as u8);
            self.link(link_id).cancel_row(origin);
            self.link(parent as usize).prunes.push(origin);
            return;
        }

        // Balance load by switching to a less busy parent. The row must still be queued for that
        // peer, or both ends might prune each other.
        if is_current && !from_origin && self.should_switch_parent(link_id, origin, parent) {
            self.set_parent(origin, link_id as u8);
            let link = self.link(link_id);
            link.cancel_row(origin);
            link.eager.clear(origin);
            let old = self.link(parent as usize);
            old.eager.clear(origin);
            old.cancel_row(origin);
            old.prunes.push(origin);
            return;
        }

        let link = self.link(link_id);
        if from_origin {
            if is_current {
                link.cancel_row(origin);
            }
            return;
        }
        if is_current {
            let (queued, was_eager) = (link.is_row_queued(origin), link.eager.clear(origin));
            link.cancel_row(origin);
            // The local copy is already in flight and acts as the prune.
            if was_eager && !queued {
                return;
            }
        }
        link.prunes.push(origin);
    }

    fn should_switch_parent(&self, link_id: usize, origin: Handle, parent: u8) -> bool {
        let Some(Some(old)) = self.links.get(parent as usize) else {
            return false;
        };
        let Some(Some(new)) = self.links.get(link_id) else {
            return false;
        };
        let queued_elsewhere = || {
            let other = |i: usize| i != link_id && i != parent as usize;
            self.links
                .iter()
                .enumerate()
                .any(|(i, x)| other(i) && x.as_ref().is_some_and(|x| x.is_row_queued(origin)))
        };
        old.member != Some(origin)
            && self.origins_per_link[link_id] + 1 < self.origins_per_link[parent as usize]
            && new.is_row_queued(origin)
            && queued_elsewhere()
    }

    pub(super) fn set_parent(&mut self, origin: Handle, link_id: u8) {
        let old = std::mem::replace(&mut self.members.at_mut(origin).parent, link_id);
        if old != link_id {
            if old != NO_LINK {
                self.origins_per_link[old as usize] =
                    self.origins_per_link[old as usize].saturating_sub(1);
            }
            if link_id != NO_LINK {
                self.origins_per_link[link_id as usize] += 1;
            }
        }
    }

    pub(super) fn read_prunes(
        &mut self,
        now: Instant,
        link_id: usize,
        mut reader: Reader<'_>,
    ) -> Result<(), Malformed> {
        let mut handles = HandleDeltas::default();
        while !reader.is_empty() {
            let peer_handle = handles.read(&mut reader)?;
            let link = self.link(link_id);
            match link.mapping(peer_handle) {
                HandleMapping::Member(origin)
                    if origin != LOCAL || !(link.ring || link.peer_ring) =>
                {
                    link.eager.clear(origin);
                    link.cancel_row(origin);
                }
                HandleMapping::Member(_) => {}
                // Without a report, the peer would repeat the prune indefinitely.
                HandleMapping::Unknown | HandleMapping::Pending(..) => {
                    link.report_unknown(peer_handle, now);
                }
            }
        }
        Ok(())
    }

    pub(super) fn read_grafts(
        &mut self,
        now: Instant,
        link_id: usize,
        mut reader: Reader<'_>,
    ) -> Result<(), Malformed> {
        let base = Version(reader.u32()?);
        let mut handles = HandleDeltas::default();
        let grafts =
            reader.list(|r| Ok((handles.read(r)?, packet::read_relative_version(r, base)?)))?;
        self.prefetch_peer_handles(link_id, grafts.iter().map(|g| g.0));

        let latest = self.now_version(now).later(2 * consts::FUTURE_TICKS as u32);
        let mut grafted = BitSet::default();
        for (peer_handle, peer_version) in grafts {
            // A future version would rebase the version vector and invalidate all other entries.
            let peer_version = if peer_version.newer_than(latest) {
                Version::NONE
            } else {
                peer_version
            };
            let HandleMapping::Member(origin) = self.link(link_id).mapping(peer_handle) else {
                self.link(link_id).report_unknown(peer_handle, now);
                continue;
            };

            let (version, up) = (
                self.members.at(origin).version,
                self.members.at(origin).is_up(),
            );
            let Some(link) = self.links[link_id]
                .as_ref()
                .filter(|link| self.is_visible_to(link, origin))
            else {
                continue;
            };
            let due = self.is_due(link, origin, peer_version, version);
            let link = self.link(link_id);
            link.eager.set(origin);
            // The version in a graft overrides both the stored version and rows in flight.
            grafted.set(origin);
            link.peer_versions.set(origin, peer_version);
            if up
                && due
                && version != Version::NONE
                && (peer_version == Version::NONE || version.newer_than(peer_version))
            {
                link.queue_row(origin);
                link.flush_by(now + consts::URGENT_DELAY);
            }
        }

        self.link(link_id)
            .unacked
            .iter_mut()
            .for_each(|s| s.rows.retain(|r| !grafted.get(r.0)));
        Ok(())
    }

    /// Sends `count` grafts for an origin on random links, avoiding its parent if possible.
    pub(super) fn graft(&mut self, now: Instant, origin: Handle, count: usize) {
        let links = self.graft_candidates(self.members.at(origin).zone == LOCAL_ZONE);
        self.graft_on(&links, now, origin, count);
    }

    /// Returns the links on which to request rows of the local zone, or of remote zones.
    pub(super) fn graft_candidates(&self, local_zone: bool) -> Vec<usize> {
        let usable = |fallback: bool| -> Vec<usize> {
            let zone_matches = |x: &super::Link| !(local_zone && x.is_inter_zone());
            let is_candidate = |x: &super::Link| {
                zone_matches(x)
                    && if fallback {
                        !x.listener
                    } else {
                        !x.is_stalled() && x.carries_rows()
                    }
            };
            self.link_indices()
                .filter(|l| self.links[*l].as_ref().is_some_and(is_candidate))
                .collect()
        };
        let links = usable(false);
        if links.is_empty() {
            usable(true)
        } else {
            links
        }
    }

    /// Like [`Self::graft`], with precomputed candidate links for bulk use.
    pub(super) fn graft_on(&mut self, links: &[usize], now: Instant, origin: Handle, count: usize) {
        if links.is_empty() {
            return;
        }

        let member = self.members.at(origin);
        let (version, parent, zone) = (member.version, member.parent, member.zone);
        for _ in 0..count {
            let mut link_id = links[self.rng.below(links.len())];
            // Avoid the parent and children. A peer in the origin's own remote zone is never a
            // child.
            for _ in 0..links.len() {
                let exhausted = self.repair.is_exhausted(origin, link_id);
                let link = self.link(link_id);
                if link_id != parent as usize
                    && !exhausted
                    && (!link.eager.get(origin) || (zone != LOCAL_ZONE && link.zone == zone))
                {
                    break;
                }
                link_id = links[self.rng.below(links.len())];
            }

            self.counters.grafts += 1;
            self.repair.on_graft_sent(origin, link_id);
            let link = self.link(link_id);
            link.graft(origin, version);
            link.flush_by(now + consts::URGENT_DELAY);
        }
    }

    /// Finds new parents for the origins whose parent link has closed.
    pub(super) fn regraft_orphans(&mut self, now: Instant, link_id: usize) {
        let orphans: Vec<Handle> = self
            .members
            .iter()
            .filter(|(_, m)| m.parent == link_id as u8)
            .map(|(h, _)| h)
            .collect();
        let links = [self.graft_candidates(false), self.graft_candidates(true)];
        for origin in orphans {
            self.members.at_mut(origin).parent = NO_LINK;
            if self.members.at(origin).is_up() {
                self.graft_on(
                    &links[usize::from(self.members.at(origin).zone == LOCAL_ZONE)],
                    now,
                    origin,
                    2,
                );
            }
        }
    }
}
