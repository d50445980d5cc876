//! Row dissemination, with one spanning tree per origin (Plumtree, Leitão et al., 2007).
//!
//! A receiver keeps the link that delivers a row first and prunes links that deliver duplicates.

use super::Section;
use super::repair::TreeRepair;
use crate::bitset::BitSet;
use crate::config::consts;
use crate::context::Context;
use crate::ids::{Handle, LOCAL, LOCAL_ZONE, LinkId, NO_LINK, ZoneIndex, entry};
use crate::link::Link;
use crate::link::dictionary::HandleMapping;
use crate::members::Member;
use crate::prefetch::prefetch;
use crate::time::{Version, ticks};
use crate::waves::CHECK_STAGES;
use crate::wire::Malformed;
use crate::wire::packet::{self, HandleDeltas};
use crate::wire::rows::Row;
use peermon_model::Instant;
use std::time::Duration;

/// A newly received row that is waiting to be forwarded.
#[derive(Debug)]
struct PendingForward {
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

#[derive(Debug, Default)]
pub(crate) struct Trees {
    /// Number of origins whose parent is each link, indexed by link id.
    origins_per_link: Vec<u32>,
    repair: TreeRepair,
    /// The new rows of the section being read.
    forwards: Vec<PendingForward>,
    /// Scratch buffer for [`Self::forward_rows`].
    forward_indices: Vec<usize>,
}

impl Trees {
    pub(crate) fn begin_wave(&mut self, members: usize) {
        self.repair.begin_wave(members);
    }

    /// Notes that a member came up or lost its row.
    pub(crate) fn invalidate_oldest(&mut self) {
        self.repair.invalidate_oldest();
    }

    /// Returns the origin of a received row if the row is new and can be applied.
    pub(crate) fn admit_row(
        &mut self,
        cx: &mut Context,
        now: Instant,
        link_id: LinkId,
        row: &Row,
    ) -> Option<Handle> {
        cx.counters.rows_received += 1;
        let version = row.version;
        let latest = cx.now_version(now);
        let link = &mut cx.links[link_id];
        let origin = match link.dict().mapping(row.handle) {
            HandleMapping::Member(LOCAL) => return None,
            HandleMapping::Member(origin) if !link.dict_mut().lacks_base(row.handle, row.full) => {
                origin
            }
            HandleMapping::Pending(session) if cx.rejected.contains_session(session, now) => {
                link.dict_mut().record_dropped_row(row.handle);
                return None;
            }
            HandleMapping::Member(_) | HandleMapping::Unknown | HandleMapping::Pending(..) => {
                link.reject_row(row.handle, now);
                return None;
            }
        };
        let stored = cx.members.at(origin).version();
        if version.ticks_since(latest) > consts::FUTURE_TICKS {
            cx.counters.dropped_future += 1;
            link.reject_row(row.handle, now);
        } else if stored != Version::NONE && !version.newer_than(stored) {
            self.handle_duplicate_row(cx, link_id, origin, version);
        } else if stored == Version::NONE && !row.full {
            cx.counters.dropped_missing_base += 1;
            link.dict_mut().record_dropped_row(row.handle);
            link.queue_mut().graft(origin, Version::NONE);
            link.flush_by(now + consts::URGENT_DELAY);
        } else if stored == Version::NONE && cx.members.predates_removal(version) {
            // If this member was removed earlier, peers may still use a newer row as their delta
            // base.
            cx.counters.dropped_outdated += 1;
            link.on_row_received(origin, version);
        } else {
            return Some(origin);
        }
        None
    }

    /// Applies an admitted row. Returns `false` if its origin is not up.
    pub(crate) fn store_row(
        &mut self,
        cx: &mut Context,
        now: Instant,
        link_id: LinkId,
        origin: Handle,
        row: &Row,
    ) -> bool {
        let version = row.version;
        let clock = cx.clock.at(now);
        // Backdate liveness by the row's age, with a cap so that a consistently slow member stays
        // alive.
        let mut delay = if cx.clock.is_locked() {
            version.age(clock)
        } else {
            Duration::ZERO
        };
        if delay > consts::LATE_ROW_PERIODS * cx.period() {
            delay = delay.min(consts::LATE_ROW_PERIODS * cx.member_period(cx.members.at(origin)));
        }

        let member = cx.members.at_mut(origin);
        member.apply_row(row);
        if !member.is_up() {
            // The row is too old to revive the member, but the peer will use it as a delta base.
            cx.links[link_id].on_row_received(origin, version);
            return false;
        }

        member.on_heard(now.before(delay));
        cx.counters.rows_new += 1;
        self.repair.on_row_received(origin, link_id);
        true
    }

    /// Makes the link that delivered a stored row its origin's parent, and keeps the row for
    /// [`Self::forward_rows`].
    pub(crate) fn adopt_row(
        &mut self,
        cx: &mut Context,
        link_id: LinkId,
        origin: Handle,
        explores: bool,
    ) {
        self.set_parent(cx, origin, link_id);
        let member = cx.members.at(origin);
        let version = member.version();
        let zone = member.zone();
        let link = &mut cx.links[link_id];
        link.on_row_received(origin, version);
        link.queue_mut().cancel_row(origin);

        let exported = cx.zones.is_exported(zone, origin);
        let passes_thinning = exported && cx.passes_thinning(origin);
        self.forwards.push(PendingForward {
            origin,
            version,
            zone,
            exported,
            passes_thinning,
            explores,
        });
    }

    /// Queues new rows on all eager links except the one that delivered them. Returns whether
    /// there were any.
    pub(crate) fn forward_rows(&mut self, cx: &mut Context, link_id: LinkId) -> bool {
        let forwards = &self.forwards;
        let selected = &mut self.forward_indices;
        // Iterate over links first, so that each link's state stays in the CPU cache.
        for id in cx.links.slots().filter(|id| *id != link_id) {
            let Some(link) = cx.links.get_mut(id) else {
                continue;
            };

            let floods = link.carries_rows();
            // Branchless filter, because the condition is unpredictable.
            selected.resize(forwards.len(), 0);
            let mut count = 0;
            for (n, row) in forwards.iter().enumerate() {
                selected[count] = n;
                count += usize::from(link.is_eager(row.origin) | (row.explores & floods));
            }
            let selected = &selected[..count];
            prefetch(selected.iter().map(|n| {
                link.peer_versions().raw(forwards[*n].origin)
                    ^ u16::from(link.queue().is_row_queued(forwards[*n].origin))
            }));

            for row in selected.iter().map(|n| &forwards[*n]) {
                let origin = row.origin;
                let known = link.peer_versions().version(origin);
                // Another zone gets only exported rows that pass thinning, and its own only when
                // bootstrapping.
                let allowed = !link.is_inter_zone()
                    || if row.zone == link.zone() {
                        link.is_bootstrap()
                    } else {
                        row.exported
                            && (row.passes_thinning || !link.peer_versions().has_any(origin))
                    };
                // Never send a row back to its origin.
                if allowed && link.member() != Some(origin) && row.version.newer_than(known) {
                    if row.explores && floods {
                        link.start_forwarding(origin);
                        link.queue_mut().explore(origin);
                    }
                    link.queue_mut().push_row(origin);
                }
            }
        }
        self.forwards.drain(..).len() > 0
    }

    /// Handles a row that is not new by pruning one of the two links that delivered it.
    fn handle_duplicate_row(
        &mut self,
        cx: &mut Context,
        link_id: LinkId,
        origin: Handle,
        version: Version,
    ) {
        let member = cx.members.at(origin);
        let parent = member.parent();
        let link = &mut cx.links[link_id];
        let from_origin = link.member() == Some(origin);
        link.on_row_received(origin, version);
        if version != member.version() {
            if parent != link_id && !from_origin {
                link.queue_mut().prune(origin);
            }
            return;
        }

        self.repair.on_row_received(origin, link_id);
        let is_retiring = |l: &Link| l.retiring_since() != Instant::NEVER;
        if parent != link_id && cx.links.get(parent).is_some_and(is_retiring) {
            // This link takes over from a retiring parent.
            self.set_parent(cx, origin, link_id);
            cx.links[parent].queue_mut().prune(origin);
        } else if parent == link_id || from_origin {
            // The link is already the best path.
        } else if self.has_busier_parent(cx, link_id, origin) {
            self.set_parent(cx, origin, link_id);
            cx.links[link_id].stop_forwarding(origin);
            let old = &mut cx.links[parent];
            old.stop_forwarding(origin);
            old.queue_mut().cancel_row(origin);
            old.queue_mut().prune(origin);
        } else {
            let link = &mut cx.links[link_id];
            // A local copy that is already in flight acts as the prune.
            if !link.stop_forwarding(origin) || link.queue().is_row_queued(origin) {
                link.queue_mut().prune(origin);
            }
        }
        cx.links[link_id].queue_mut().cancel_row(origin);
    }

    /// Returns whether switching an origin's parent to this link balances the load. The row must
    /// still be queued for that peer, or both ends might prune each other.
    fn has_busier_parent(&self, cx: &Context, link_id: LinkId, origin: Handle) -> bool {
        let parent = cx.members.at(origin).parent();
        let old = cx.links.get(parent);
        let origins = |id: LinkId| self.origins_per_link.get(usize::from(id)).map_or(0, |n| *n);
        let mut queued = cx.links.select(|l| l.queue().is_row_queued(origin));
        old.is_some_and(|l| l.member() != Some(origin))
            && origins(link_id) + 1 < origins(parent)
            && cx.links[link_id].queue().is_row_queued(origin)
            && queued.any(|id| id != link_id && id != parent)
    }

    pub(crate) fn set_parent(&mut self, cx: &mut Context, origin: Handle, link_id: LinkId) {
        let old = cx.members.at_mut(origin).replace_parent(link_id);
        if let Some(origins) = self.origins_per_link.get_mut(usize::from(old)) {
            *origins = origins.saturating_sub(1);
        }
        if link_id != NO_LINK {
            *entry(&mut self.origins_per_link, link_id, 0) += 1;
        }
    }

    /// Sends grafts for overdue rows. `stage` is the index of the check within the wave.
    pub(crate) fn request_missing_rows(&mut self, cx: &mut Context, now: Instant, stage: usize) {
        let links = graft_candidates(cx);
        for (origin, count) in self.repair.overdue(cx, now, stage) {
            if cx.members.at(origin).version() != Version::NONE {
                self.repair.begin_request(origin);
            }
            self.graft_on(cx, &links, now, origin, count);
            if stage == CHECK_STAGES.len() - 1 {
                graft_from_origin(cx, now, origin);
            }
        }
    }

    /// Requests an origin's rows on two random links, avoiding its parent if possible.
    pub(crate) fn graft(&mut self, cx: &mut Context, now: Instant, origin: Handle) {
        let links = graft_candidates(cx);
        self.graft_on(cx, &links, now, origin, 2);
    }

    /// Like [`Self::graft`], with precomputed candidate links for bulk use.
    fn graft_on(
        &mut self,
        cx: &mut Context,
        links: &[Vec<LinkId>; 2],
        now: Instant,
        origin: Handle,
        count: usize,
    ) {
        let member = cx.members.at(origin);
        let version = member.version();
        let parent = member.parent();
        let zone = member.zone();
        let links = &links[usize::from(zone == LOCAL_ZONE)];
        if links.is_empty() {
            return;
        }

        for _ in 0..count {
            let mut link_id = links[cx.rng.below(links.len())];
            // Avoid the parent and children. A peer in the origin's own remote zone is never a
            // child.
            for _ in 0..links.len() {
                let exhausted = self.repair.is_exhausted(origin, link_id);
                let link = &mut cx.links[link_id];
                if link_id != parent
                    && !exhausted
                    && (!link.is_eager(origin) || (zone != LOCAL_ZONE && link.zone() == zone))
                {
                    break;
                }
                link_id = links[cx.rng.below(links.len())];
            }

            cx.counters.grafts += 1;
            self.repair.on_graft_sent(origin, link_id);
            let link = &mut cx.links[link_id];
            link.queue_mut().graft(origin, version);
            link.flush_by(now + consts::URGENT_DELAY);
        }
    }

    /// Finds new parents for the origins whose parent link has closed.
    pub(crate) fn on_link_closed(&mut self, cx: &mut Context, now: Instant, link_id: LinkId) {
        let links = graft_candidates(cx);
        for origin in cx.members.peers(|m| m.parent() == link_id) {
            self.set_parent(cx, origin, NO_LINK);
            if cx.members.at(origin).is_up() {
                self.graft_on(cx, &links, now, origin, 2);
            }
        }
    }

    /// Moves the trees that use a link to ring links, after which it becomes idle.
    ///
    /// An origin is pruned here once its rows arrive elsewhere, or after a timeout, because the new
    /// parent may itself depend on this node.
    pub(crate) fn retire_link(&mut self, cx: &mut Context, now: Instant, link_id: LinkId) {
        let since = cx.links[link_id].retiring_since();
        let is_first_call = since == Instant::NEVER;
        if !is_first_call && now - since < consts::RETIRE_PERIODS * cx.period() {
            return;
        }

        let can_adopt = |l: &Link| l.is_monitored() && !l.is_stalled();
        let mut others: Vec<LinkId> = cx.links.select(can_adopt).collect();
        others.retain(|other| *other != link_id);
        if others.is_empty() {
            return;
        }

        let origins = cx.members.peers(|m| m.parent() == link_id && m.is_up());
        let is_finished = !is_first_call
            && (origins.is_empty() || now - since >= consts::RETIRE_PERIODS_MAX * cx.period());
        for origin in origins {
            // Grafting from a child would create a cycle.
            let mut non_children = others.clone();
            non_children.retain(|l| !cx.links[*l].is_eager(origin));
            let new_parent = cx
                .rng
                .choose(&non_children)
                .unwrap_or_else(|| others[cx.rng.below(others.len())]);
            let version = cx.members.at(origin).version();
            cx.links[new_parent].queue_mut().graft(origin, version);
            cx.links[new_parent].flush_by(now + consts::URGENT_DELAY);
            if is_finished {
                cx.links[link_id].queue_mut().prune(origin);
                self.set_parent(cx, origin, new_parent);
            }
        }

        let link = &mut cx.links[link_id];
        if is_first_call {
            link.begin_retiring(now);
        } else if is_finished {
            link.stop_forwarding(LOCAL);
            link.flush_by(now + consts::PRUNE_DELAY);
        }
    }

    /// Copies a member's row from `source` and prunes the link that delivered its rows.
    pub(crate) fn inject_row(
        &mut self,
        cx: &mut Context,
        now: Instant,
        origin: Handle,
        source: &Member,
        forward: bool,
    ) {
        let member = cx.members.at_mut(origin);
        member.copy_row(source, now);
        if let Some(link) = cx.links.get_mut(member.parent()) {
            link.queue_mut().prune(origin);
        }
        self.set_parent(cx, origin, NO_LINK);
        for link in cx.links.iter_mut() {
            if forward && link.liveness().ever_heard() {
                link.queue_mut().push_row(origin);
                link.flush_by(now);
            }
        }
    }
}

/// Returns the links on which to request rows of remote zones, and those for the local zone.
fn graft_candidates(cx: &Context) -> [Vec<LinkId>; 2] {
    [false, true].map(|local_zone| {
        let usable = |filter: fn(&Link) -> bool| -> Vec<LinkId> {
            let matches = |l: &Link| !(local_zone && l.is_inter_zone()) && filter(l);
            cx.links.select(matches).collect()
        };
        let links = usable(|l| !l.is_stalled() && l.carries_rows());
        if links.is_empty() {
            usable(|l| !l.is_listener())
        } else {
            links
        }
    })
}

/// Requests a row directly from its origin over a non-ring link. This is the only path for a
/// node that cannot reach its ring neighbours.
fn graft_from_origin(cx: &mut Context, now: Instant, origin: Handle) {
    let version = cx.members.at(origin).version();
    let cutoff = now.before(cx.period());
    let is_direct_link = |l: &Link| {
        l.member() == Some(origin)
            && !l.is_inter_zone()
            && !l.carries_rows()
            && l.liveness().ever_heard()
            && l.liveness().last_heard() > cutoff
    };
    if let Some(link) = cx.links.iter_mut().find(|l| is_direct_link(l)) {
        link.queue_mut().graft(origin, version);
        link.flush_by(now + consts::URGENT_DELAY);
    }
}

/// Floods an origin's rows on all links until prunes have shaped its tree.
pub(crate) fn set_eager_on_all_links(cx: &mut Context, handle: Handle) {
    for link in cx.links.iter_mut() {
        link.start_forwarding(handle);
    }
}

/// Prefetches the link and member state for the given handles of a peer.
pub(crate) fn prefetch_peer_handles(
    cx: &Context,
    link_id: LinkId,
    peer_handles: impl Iterator<Item = u16> + Clone,
) {
    let link = &cx.links[link_id];
    let local_handles = peer_handles.map(|h| link.dict().raw_mapping(h));
    prefetch(local_handles.clone().map(|h| h.0));
    prefetch(local_handles.clone().map(|origin| {
        link.peer_versions().raw(origin)
            ^ u16::from(link.queue().is_row_queued(origin) ^ link.queue().is_exploring(origin))
    }));
    cx.members.prefetch(local_handles);
}

pub(crate) fn read_prunes(cx: &mut Context, input: Section<'_>) -> Result<(), Malformed> {
    let Section(now, link_id, mut reader) = input;
    let mut handles = HandleDeltas::default();
    while !reader.is_empty() {
        let peer_handle = handles.read(&mut reader)?;
        let link = &mut cx.links[link_id];
        match link.dict().mapping(peer_handle) {
            HandleMapping::Member(origin) if origin != LOCAL || !link.is_on_either_ring() => {
                link.stop_forwarding(origin);
                link.queue_mut().cancel_row(origin);
            }
            HandleMapping::Member(_) => {}
            // Without a report, the peer would repeat the prune indefinitely.
            HandleMapping::Unknown | HandleMapping::Pending(..) => {
                link.dict_mut().report_unknown(peer_handle, now);
            }
        }
    }
    Ok(())
}

pub(crate) fn read_grafts(cx: &mut Context, input: Section<'_>) -> Result<(), Malformed> {
    let Section(now, link_id, mut reader) = input;
    let base = Version(reader.u32()?);
    let mut handles = HandleDeltas::default();
    let grafts =
        reader.list(|r| Ok((handles.read(r)?, packet::read_relative_version(r, base)?)))?;
    prefetch_peer_handles(cx, link_id, grafts.iter().map(|g| g.0));

    let latest = cx.now_version(now).later(2 * consts::FUTURE_TICKS as u32);
    let mut grafted = BitSet::default();
    for (peer_handle, mut peer_version) in grafts {
        // A future version would rebase the version vector and invalidate all other entries.
        if peer_version.newer_than(latest) {
            peer_version = Version::NONE;
        }
        let HandleMapping::Member(origin) = cx.links[link_id].dict().mapping(peer_handle) else {
            cx.links[link_id]
                .dict_mut()
                .report_unknown(peer_handle, now);
            continue;
        };

        let member = cx.members.at(origin);
        let version = member.version();
        let up = member.is_up();
        if !cx.is_visible_to(&cx.links[link_id], origin) {
            continue;
        }
        let due = !cx.links[link_id].is_inter_zone() || is_export_due(cx, origin, peer_version);
        let link = &mut cx.links[link_id];
        // The version in a graft overrides both the stored version and rows in flight.
        grafted.set(origin);
        link.on_graft(origin, peer_version);
        if up && due && version.newer_than(peer_version) {
            link.queue_mut().push_row(origin);
            link.flush_by(now + consts::URGENT_DELAY);
        }
    }

    cx.links[link_id].forget_rows_in_flight(&grafted);
    Ok(())
}

/// Returns whether thinning has selected one of an origin's rows since `peer_version`.
fn is_export_due(cx: &Context, origin: Handle, peer_version: Version) -> bool {
    let member = cx.members.at(origin);
    let period = cx.period();
    let lag = member.version().ticks_since(peer_version);
    let waves = cx.zones.waves_since_export(origin, member, period);
    peer_version == Version::NONE || waves.is_none_or(|waves| lag > (waves * ticks(period)) as i32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{add_peer, context};

    #[test]
    fn orphaned_origin_is_grafted_on_another_link() {
        let mut cx = context();
        let mut trees = Trees::default();
        let [(origin, parent), (_, other)] = [1, 2].map(|n| add_peer(&mut cx, n));
        trees.set_parent(&mut cx, origin, parent);

        cx.links.close(parent, &mut cx.members);
        trees.on_link_closed(&mut cx, Instant::ZERO, parent);
        assert_eq!(cx.members.at(origin).parent(), NO_LINK);
        let grafts = cx.links[other].queue_mut().take_grafts();
        assert_eq!(grafts, [(origin, Version::NONE)]);
    }
}
