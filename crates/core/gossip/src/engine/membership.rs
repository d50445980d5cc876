//! Routes the arrival and departure of members and links to the components that they affect.

use super::Engine;
use crate::config::consts;
use crate::context::Context;
use crate::ids::{Handle, LOCAL, LOCAL_ZONE, LinkId, NO_LINK, ZoneIndex};
use crate::link::Link;
use crate::members::{Member, SignedRecord};
use crate::outbox::Event;
use crate::protocol::detector::Verdict;
use crate::protocol::records::{Admission, ReceivedRecord};
use crate::protocol::{anti_entropy, detector, records, trees};
use crate::wire::packet::Suspicion;
use peermon_model::{Instant, MemberState, ZoneName};
use peermon_trust::SessionIdentity;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

impl Engine {
    /// Stores and floods a record if it is new, allowed and correctly signed.
    ///
    /// `downtime` is set if the sender reports the member as down or departed. Returns the member's
    /// handle, or `None` if the record was rejected.
    pub(super) fn apply_record(
        &mut self,
        now: Instant,
        received: ReceivedRecord,
        downtime: Option<Duration>,
        from: Option<LinkId>,
    ) -> Option<Handle> {
        let cx = &mut self.cx;
        let nid = received.signed.record.id.nid();
        let victim = match self.records.admit(cx, now, &received, downtime, from)? {
            Admission::Known(handle) => return Some(handle),
            Admission::New { evict } => evict,
        };
        let known = cx.members.handle(nid);
        let Some(zone) = self.zone_index(&received.signed.record.zone, now) else {
            self.cx.counters.dropped_zone += 1;
            self.cx.rejected.insert(nid, now);
            return None;
        };

        if let Some(victim) = victim {
            self.remove_member(now, victim);
        }
        let handle = match known {
            Some(handle) => self.update_member(now, handle, zone, received.signed, downtime),
            None => self.add_member(now, zone, received.signed, downtime),
        };

        records::flood_record(&mut self.cx, now, handle, from);
        let member = self.cx.members.at(handle);
        let record = member.record();
        self.cx.outbox.emit(Event::Record {
            id: record.id,
            name: record.name.clone(),
            incarnation: record.incarnation,
            sequence: record.sequence,
        });
        Some(handle)
    }

    fn add_member(
        &mut self,
        now: Instant,
        zone: ZoneIndex,
        signed: Arc<SignedRecord>,
        downtime: Option<Duration>,
    ) -> Handle {
        let left = signed.record.left;
        let handle = self.cx.members.insert(Member::new(signed, zone, now));
        let identity = self.cx.members.at(handle).identity();
        if let Some(link_id) = self.cx.links.to_session(&identity) {
            self.cx.links[link_id].bind(handle, zone);
        }

        if left || downtime.is_some() {
            let member = self.cx.members.at_mut(handle);
            member.set_prior_downtime(downtime.unwrap_or_default());
            if left {
                member.set_state(MemberState::Left, now);
            }
            member.schedule_reconnect(now + consts::RECONNECT_MIN);
            self.cx.emit_member_event(handle);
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
        let member = self.cx.members.at(handle);
        let new_session = signed.record.salt != member.record().salt;
        let left = signed.record.left;
        let zone_changed = member.zone() != zone;

        if zone_changed {
            if member.is_up() {
                self.deactivate(now, handle, MemberState::Left);
            }
            self.cx.members.at_mut(handle).move_to_zone(zone);
        }

        let was_up = self.cx.members.at(handle).is_up();
        if was_up {
            self.cx.members.toggle_fingerprint(handle);
        }
        if new_session {
            // Keys, counters, claims and rows are valid for one session only.
            self.drop_link_to(now, handle);
            self.claims
                .cancel_session_claims(self.cx.members.at(handle).tag());
            self.cx.members.at_mut(handle).reset_session();
            self.trees.invalidate_oldest();
            for link in self.cx.links.iter_mut() {
                link.reset_member(handle);
            }
        }

        self.cx.members.replace_record(handle, signed);
        let identity = self.cx.members.at(handle).identity();
        if new_session && let Some(link_id) = self.cx.links.to_session(&identity) {
            self.cx.links[link_id].bind(handle, zone);
        }
        if was_up {
            self.cx.members.toggle_fingerprint(handle);
        }

        if left {
            self.leave_rings(now, handle, MemberState::Left);
        } else if new_session && downtime.is_some() {
            // The session started and ended without this node seeing it.
            self.leave_rings(now, handle, MemberState::Down);
            let member = self.cx.members.at_mut(handle);
            member.schedule_reconnect(now + consts::RECONNECT_MIN);
        } else if !self.cx.members.at(handle).is_up() && (new_session || zone_changed) {
            self.mark_alive(now, handle);
        } else if new_session {
            self.cx.members.at_mut(handle).reset_silence(now);
            trees::set_eager_on_all_links(&mut self.cx, handle);
            self.update_ring_links(now);
            self.cx.emit_member_event(handle);
        }
        if (left || new_session)
            && let Some(downtime) = downtime
        {
            self.cx.members.at_mut(handle).set_prior_downtime(downtime);
        }
        handle
    }

    /// Removes a member from the table and frees its handle.
    pub(super) fn remove_member(&mut self, now: Instant, handle: Handle) {
        self.drop_link_to(now, handle);
        self.trees.set_parent(&mut self.cx, handle, NO_LINK);
        for link in self.cx.links.iter_mut() {
            link.remove_member(handle);
        }

        self.cx.members.remove(handle);
    }

    /// Returns a zone's index, allocating one if necessary, or `None` if all are in use.
    pub(super) fn zone_index(&mut self, name: &ZoneName, now: Instant) -> Option<ZoneIndex> {
        let cx = &mut self.cx;
        cx.zones.index(name, now).or_else(|| {
            let of_members = cx.members.iter().map(|(_, m)| m.zone());
            let used = of_members.chain(cx.links.iter().map(Link::zone));
            let zone_id = cx.zones.reuse_index(name, now, used)?;
            self.joiner.forget_zone(zone_id);
            Some(zone_id)
        })
    }

    /// Announces that a zone has become stale or has recovered.
    pub(super) fn on_zone_changed(&mut self, now: Instant, zone_id: ZoneIndex, stale: bool) {
        let name = self.cx.zones.name(zone_id).clone();
        self.cx.outbox.emit(Event::Zone { name, stale });
        self.update_ring_links(now);
    }

    /// Applies a suspicion. `from` is the receiving link, or `None` if it was raised locally.
    pub(super) fn handle_suspicion(
        &mut self,
        now: Instant,
        from: Option<LinkId>,
        handle: Handle,
        suspicion: Suspicion,
    ) {
        let verdict = detector::handle_suspicion(&mut self.cx, now, from, handle, suspicion);
        if verdict.is_some() {
            self.declare_down(now, handle);
        }
        if verdict == Some(Verdict::Reported) {
            detector::flood_zone_down(&mut self.cx, now, from, handle);
        }
    }

    /// Declares a member down and, on a relay, reports the failure to other zones.
    pub(super) fn declare_down(&mut self, now: Instant, handle: Handle) {
        if self.cx.members.at(handle).zone() == LOCAL_ZONE && self.cx.is_relay() {
            detector::flood_zone_down(&mut self.cx, now, None, handle);
        }
        self.declare_down_locally(now, handle);
    }

    /// Declares a member down without notifying other zones.
    pub(super) fn declare_down_locally(&mut self, now: Instant, handle: Handle) {
        let version = self.cx.now_version(now);
        self.cx.members.at_mut(handle).record_failure(now, version);
        self.leave_rings(now, handle, MemberState::Down);
    }

    /// Deactivates a member and emits an event for its new state.
    pub(super) fn leave_rings(&mut self, now: Instant, handle: Handle, state: MemberState) {
        self.deactivate(now, handle, state);
        self.cx.emit_member_event(handle);
    }

    /// Sets a member's state, removes it from the rings and closes its link. Emits no event.
    pub(super) fn deactivate(&mut self, now: Instant, handle: Handle, state: MemberState) {
        let member = self.cx.members.at_mut(handle);
        let was_up = member.is_up();
        member.set_state(state, now);
        member.set_prior_downtime(Duration::ZERO);
        if state != MemberState::Down {
            member.clear_suspicions();
        }

        if was_up {
            self.cx.remove_from_rings(handle);
            self.drop_link_to(now, handle);
            self.update_ring_links(now);
        }
    }

    /// Marks a new or recovered member as alive and adds it to the rings.
    pub(super) fn mark_alive(&mut self, now: Instant, handle: Handle) {
        let member = self.cx.members.at_mut(handle);
        if member.is_up() {
            return;
        }

        member.set_state(MemberState::Alive, now);
        member.reset_silence(now);
        member.clear_suspicions();

        self.cx.add_to_rings(now, handle);
        trees::set_eager_on_all_links(&mut self.cx, handle);
        self.trees.invalidate_oldest();

        if self.joiner.is_syncing(now) {
            self.joiner.extend_sync(now, &self.cx.links);
        } else {
            self.update_ring_links(now);
        }
        self.cx.emit_member_event(handle);
    }

    /// Updates the links' ring flags and opens links to new ring neighbours.
    pub(super) fn update_ring_links(&mut self, now: Instant) {
        let mut neighbours = self.cx.overlay.neighbours();
        if self.cx.leaving {
            neighbours.clear();
        } else if !self.cx.config.listen_only {
            neighbours.extend(self.cx.zones.remote_neighbours());
        }
        for link in self.cx.links.iter_mut() {
            let is_neighbour = link.member().is_some_and(|h| neighbours.contains(&h));
            link.set_ring(is_neighbour);
        }

        for handle in neighbours {
            if self.cx.links.to_member(handle).is_some() {
                continue;
            }
            let Some(&addr) = self.cx.addresses(handle).first() else {
                continue;
            };
            let identity = self.cx.members.at(handle).identity();
            if self.cx.config.listen_only {
                // Peers do not have a listener's record, so a handshake is needed.
                self.joiner.connect(&mut self.cx, now, addr, false);
                continue;
            }

            let key_id = self.keyring().sending();
            if let Some(link_id) = self.open_link(now, identity, Some(handle), addr, key_id) {
                let link = &mut self.cx.links[link_id];
                link.set_ring(true);
                link.start_forwarding(LOCAL);
                link.queue_mut().push_row(LOCAL);
                link.flush_by(now + consts::URGENT_DELAY);
                let inter_zone = link.is_inter_zone();
                if inter_zone {
                    detector::send_recent_failures(&mut self.cx, now, link_id);
                }
                if inter_zone && self.cx.is_partial() {
                    // Partial exports have no common fingerprint, so anti-entropy cannot deliver
                    // them.
                    anti_entropy::start_sync(&mut self.cx, now, link_id, true);
                }
            }
        }
    }

    /// Opens a link to `peer` and returns its id, or `None` if no slot can be freed.
    pub(super) fn open_link(
        &mut self,
        now: Instant,
        peer: SessionIdentity,
        member: Option<Handle>,
        addr: SocketAddr,
        key_id: u8,
    ) -> Option<LinkId> {
        if self.cx.keys.is_revoked(peer.id) {
            self.cx.counters.dropped_refused += 1;
            return None;
        }

        if self.links_open() >= consts::LINKS_MAX {
            let Some(victim) = self.cx.links.victim(member.is_some()) else {
                self.cx.counters.dropped_links += 1;
                return None;
            };
            self.drop_link(now, victim);
        }
        let Context { links, members, .. } = &mut self.cx;
        Some(links.open(now, peer, member, addr, key_id, members))
    }

    fn drop_link_to(&mut self, now: Instant, handle: Handle) {
        if let Some(link_id) = self.cx.links.to_member(handle) {
            self.drop_link(now, link_id);
        }
    }

    /// Closes a link and requests the rows that it delivered from other links.
    pub(super) fn drop_link(&mut self, now: Instant, link_id: LinkId) {
        self.cx.links.close(link_id, &mut self.cx.members);
        self.anti_entropy.on_link_closed(link_id);
        self.trees.on_link_closed(&mut self.cx, now, link_id);
    }
}
