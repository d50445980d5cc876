//! Failure detection. Ring neighbours monitor each other in every wave, and a quorum of them
//! declares a member suspect or down.

use super::link::Link;
use super::members::{Handle, LOCAL, ZONE_DOWN};
use super::suspicions::SuspicionMask;
use super::zones::{LOCAL_ZONE, ZoneIndex};
use super::{Engine, Version, consts};
use crate::wire::packet::{Kind, Suspicion, SuspicionLevel};
use peermon_model::{Instant, MemberState};
use std::time::Duration;

impl Engine {
    /// Starts pinging the ring neighbours that have been silent in this wave.
    pub(super) fn ping_silent_neighbours(&mut self, now: Instant, wave_start: Instant) {
        let (period, locked) = (self.period(), self.clock.is_locked());
        for link_id in self.link_indices() {
            let extra_period = self.peer_period(link_id).saturating_sub(period);
            let since = if locked {
                wave_start.before(consts::SILENT_SLACK + extra_period)
            } else {
                now.before(period * 5 / 4 + extra_period + consts::TIMER_TOLERANCE)
            };
            let link = self.link(link_id);
            if link.ring
                && !link.is_inter_zone()
                && link.member.is_some()
                && link.last_heard < since
                && link.ping_at == Instant::NEVER
            {
                link.pings = 0;
                link.ping_at = now;
            }
        }
    }

    /// Runs a link's expired loss, flush, acknowledgement and ping timers.
    pub(super) fn handle_link_timers(&mut self, now: Instant, link_id: usize) {
        if self
            .links
            .get(link_id)
            .and_then(Option::as_ref)
            .is_none_or(|x| now < x.deadline())
        {
            return;
        }
        if self.link(link_id).lost_at <= now {
            self.handle_loss_timeout(now, link_id);
        }
        if self
            .links
            .get(link_id)
            .and_then(Option::as_ref)
            .is_some_and(|x| now >= x.ack_at || (now >= x.flush_at && !x.is_stalled()))
        {
            self.flush(now, link_id);
        }
        if self
            .links
            .get(link_id)
            .and_then(Option::as_ref)
            .is_some_and(|x| now >= x.ping_at)
        {
            self.ping(now, link_id);
        }
    }

    /// Sends the next ping, or raises a suspicion if all pings went unanswered.
    fn ping(&mut self, now: Instant, link_id: usize) {
        let max_pings = consts::PINGS
            + if self.is_isolated(now) {
                consts::ISOLATED_EXTRA_PINGS
            } else {
                0
            };
        let link = self.link(link_id);
        if link.pings < max_pings {
            link.pings += 1;
            link.ping_at = now + consts::PING_INTERVAL;
            let (known_addr, ever_heard, attempts) = (link.addr, link.ever_heard, link.pings);
            self.counters.pings += 1;
            if !ever_heard || attempts > consts::PINGS / 2 {
                self.try_other_address(link_id);
            }
            self.send_on(now, link_id, Kind::Ping, &[], &[]);
            if ever_heard {
                self.link(link_id).addr = known_addr;
            }
            return;
        }

        link.pings = 0;
        link.ping_at = Instant::NEVER;
        let Some(handle) = link.member else { return };
        if now < self.stalled_until || self.is_isolated(now) || self.config.listen_only {
            return;
        }

        if !self.link(link_id).ever_heard {
            // The peer cannot decrypt link packets without this node's record, which it may lack
            // after a join or merge. It can still respond to a handshake.
            let addr = self.link(link_id).addr;
            self.start_handshake(now, addr, true);
            let member = self.members.at(handle);
            let grace_periods = if member.version == Version::NONE {
                consts::JOIN_GRACE_PERIODS
            } else {
                consts::GRACE_PERIODS
            };
            if now - member.last_heard < grace_periods * self.period() {
                return;
            }
        }

        if self.clock.is_locked() {
            // If its current row arrived through other peers, only the direct path has failed.
            let extra_period = self.peer_period(link_id).saturating_sub(self.period());
            let since_wave = now - self.wave_start(now) + consts::SILENT_SLACK + extra_period;
            let member = self.members.at(handle);
            if member.version != Version::NONE
                && member.version.age(self.clock.at(now)) < since_wave
            {
                return;
            }
        }

        let link = self.link(link_id);
        link.silent_waves = (link.silent_waves + 1).min(3);
        let silent_waves = link.silent_waves;
        // A two-node cluster has no second monitor, so it waits one more wave.
        let confirm_after = if self.overlay.len() == 2 { 3 } else { 2 };
        let level = if silent_waves < confirm_after {
            SuspicionLevel::Suspect
        } else {
            SuspicionLevel::Confirm
        };

        self.counters.suspicions += 1;
        let suspicion = Suspicion {
            nid: self.members.at(handle).nid(),
            at: self.now_version(now),
            level,
            reporter: self.identity.id.nid() as u32,
        };
        self.handle_suspicion(now, None, handle, suspicion);
    }

    /// Switches a link to the peer's next usable address, in case the peer moved or an interface
    /// failed.
    pub(super) fn try_other_address(&mut self, link_id: usize) {
        let link = self.links[link_id].as_ref().expect("link is open");
        let Some(member) = link.member.and_then(|h| self.members.get(h)) else {
            return;
        };
        let usable: Vec<_> = member
            .record()
            .addresses
            .iter()
            .copied()
            .filter(|a| self.is_usable(a))
            .collect();
        if usable.iter().any(|a| *a != link.addr) {
            let next = usable
                .iter()
                .position(|a| *a == link.addr)
                .map_or(0, |i| (i + 1) % usable.len());
            self.link(link_id).addr = usable[next];
        }
    }

    /// Returns whether the local node appears partitioned: most neighbours are silent, and no other
    /// monitor suspects them.
    fn is_isolated(&self, now: Instant) -> bool {
        let cutoff = now.before(self.period() + consts::TIMER_TOLERANCE * 3);
        let local_id = self.identity.id.nid() as u32;
        let ring = self
            .links
            .iter()
            .flatten()
            .filter(|l| l.ring && !l.is_inter_zone());
        let is_unconfirmed_silent = |l: &Link| {
            l.last_heard < cutoff
                && l.member
                    .is_none_or(|h| !self.members.at(h).is_suspected_by_other_than(local_id))
        };
        let (total, silent) = ring.fold((0, 0), |(a, s), l| {
            (a + 1, s + usize::from(is_unconfirmed_silent(l)))
        });
        total > 2 && silent * 2 > total
    }

    /// Contacts random members while the local node appears partitioned.
    ///
    /// Nodes in a small partition have few ring neighbours left, and would otherwise declare each
    /// other down before the rings reform.
    pub(super) fn contact_random_members(&mut self, now: Instant) {
        if self.config.listen_only || !self.is_isolated(now) {
            return;
        }

        let others = self
            .members
            .iter()
            .filter(|(h, m)| *h != LOCAL && m.zone == LOCAL_ZONE && m.is_up());
        let mut candidates: Vec<Handle> = others
            .map(|(h, _)| h)
            .filter(|h| self.link_to_member(*h).is_none())
            .collect();
        for _ in 0..consts::ISOLATED_CONTACTS.min(candidates.len()) {
            let handle = candidates.swap_remove(self.rng.below(candidates.len()));
            let usable = self
                .members
                .at(handle)
                .record()
                .addresses
                .iter()
                .copied()
                .find(|a| self.is_usable(a));
            if let Some(to) = usable {
                self.start_handshake(now, to, true);
            }
        }
    }

    /// Applies and forwards a suspicion. `from` is the receiving link, or `None` if it was raised
    /// locally.
    pub(super) fn handle_suspicion(
        &mut self,
        now: Instant,
        from: Option<usize>,
        handle: Handle,
        suspicion: Suspicion,
    ) {
        if handle == LOCAL {
            return self.refute(now, suspicion.at);
        }

        let member = self.members.at(handle);
        if let Some(peer) = from {
            // Do not send the peer a suspicion that it already has.
            let mask = member.mask_of(&suspicion);
            self.links[peer]
                .as_mut()
                .expect("receiving link is open")
                .suspicions
                .remove(handle, mask);
        }

        if !member.is_up()
            || (member.version != Version::NONE && member.version.newer_than(suspicion.at))
        {
            return;
        }
        if suspicion.at.ticks_since(self.now_version(now)) > consts::FUTURE_TICKS {
            self.counters.dropped_future += 1;
            return;
        }

        let (state, zone) = (member.state, member.zone);
        if suspicion.level == SuspicionLevel::ZoneDown || zone != LOCAL_ZONE {
            return self.handle_remote_down(now, from, suspicion, handle);
        }

        // Suspicions beyond the quorum are neither stored nor forwarded.
        let Some((confirmations, mask)) = self.members.at_mut(handle).add_suspicion(&suspicion)
        else {
            return;
        };
        self.flood_suspicions(now, from, (handle, mask), |link| !link.is_inter_zone());

        // A two-node cluster has fewer monitors than the quorum.
        let monitors = self.overlay.len().saturating_sub(1);
        if confirmations < consts::QUORUM.min(monitors.max(1)) {
            return;
        }
        if suspicion.level == SuspicionLevel::Confirm {
            self.declare_down(now, handle);
        } else if state == MemberState::Alive {
            let member = self.members.at_mut(handle);
            member.state = MemberState::Suspect;
            member.state_since = now;
            self.emit_member_event(handle);
        }
    }

    /// Handles a report that another zone has declared one of its members down.
    fn handle_remote_down(
        &mut self,
        now: Instant,
        from: Option<usize>,
        suspicion: Suspicion,
        handle: Handle,
    ) {
        let zone = self.members.at(handle).zone;
        let member = self.members.at(handle);
        // No failure can be detected this soon after a row. Such a report comes from a relay that
        // is partitioned from its own zone.
        let min_silence = self
            .member_period(member)
            .min(2 * self.period().max(member.record().period));
        if suspicion.level != SuspicionLevel::ZoneDown
            || zone == LOCAL_ZONE
            || now - member.last_heard < min_silence
        {
            return;
        }

        self.declare_down(now, handle);
        self.flood_zone_down(now, from, handle, zone);
    }

    /// Floods a down report to nodes outside the failed member's zone.
    fn flood_zone_down(
        &mut self,
        now: Instant,
        from: Option<usize>,
        handle: Handle,
        zone: ZoneIndex,
    ) {
        self.flood_suspicions(now, from, (handle, ZONE_DOWN), |link| {
            link.zone != zone || zone != LOCAL_ZONE && !link.is_inter_zone()
        });
    }

    /// Queues suspicions on all links that match `filter`, except `from`.
    fn flood_suspicions(
        &mut self,
        now: Instant,
        from: Option<usize>,
        (handle, mask): (Handle, SuspicionMask),
        filter: impl Fn(&Link) -> bool,
    ) {
        for i in self.link_indices() {
            let delay = self.jittered(consts::SUSPICION_DELAY);
            let link = self.link(i);
            if Some(i) != from && filter(link) {
                link.queue_suspicions(handle, mask);
                link.flush_by(now + delay);
            }
        }
    }

    /// Reports recent failures on a new inter-zone link. The previous relay may have failed before
    /// it could do so.
    fn send_recent_failures(&mut self, now: Instant, link_id: usize) {
        let failed_recently = |m: &super::members::Member| {
            m.zone == LOCAL_ZONE
                && m.state == MemberState::Down
                && now - m.state_since < consts::DOWN_REPORT_WINDOW
        };
        let mut failed: Vec<Handle> = self
            .members
            .iter()
            .filter(|(_, m)| failed_recently(m))
            .map(|(h, _)| h)
            .collect();
        // If most of the zone appears down, the local node is probably the one that is partitioned.
        if failed.len() > self.overlay.len() {
            return;
        }

        failed.truncate(consts::DOWN_REPORTS_MAX);
        let link = self.link(link_id);
        failed
            .into_iter()
            .for_each(|h| link.suspicions.push(h, ZONE_DOWN));
    }

    /// Refutes a suspicion against the local node by publishing a newer row.
    pub(super) fn refute(&mut self, now: Instant, suspected_at: Version) {
        let local = self.members.at_mut(LOCAL);
        if local.version.newer_than(suspected_at)
            || suspected_at.ticks_since(self.clock.at(now).version()) > consts::FUTURE_TICKS
        {
            return;
        }
        self.counters.refutations += 1;
        self.republish_after(now, suspected_at);
    }

    /// Declares a member down and, on a relay, reports the failure to other zones.
    pub(super) fn declare_down(&mut self, now: Instant, handle: Handle) {
        if self.members.at(handle).zone == LOCAL_ZONE && self.is_relay() {
            self.flood_zone_down(now, None, handle, LOCAL_ZONE);
        }
        self.declare_down_locally(now, handle);
    }

    /// Declares a member down without notifying other zones.
    pub(super) fn declare_down_locally(&mut self, now: Instant, handle: Handle) {
        let version = self.now_version(now);
        let member = self.members.at_mut(handle);
        member.cold_mut().down_at = version;
        member.schedule_reconnect(now + consts::RECONNECT_MIN);
        self.leave_rings(now, handle, MemberState::Down);
    }

    /// Deactivates a member and emits an event for its new state.
    pub(super) fn leave_rings(&mut self, now: Instant, handle: Handle, state: MemberState) {
        self.deactivate(now, handle, state);
        self.emit_member_event(handle);
    }

    /// Sets a member's state, removes it from the rings and closes its link. Emits no event.
    pub(super) fn deactivate(&mut self, now: Instant, handle: Handle, state: MemberState) {
        let member = self.members.at_mut(handle);
        let was_up = member.is_up();
        member.state = state;
        member.state_since = now;
        member.set_prior_downtime(Duration::ZERO);
        if state != MemberState::Down {
            member.clear_suspicions();
        }

        if was_up {
            let (nid, zone, fingerprint) = (member.nid(), member.zone, member.fingerprint());
            self.toggle_fingerprint(zone, fingerprint);
            // A listener is neither a relay nor on any ring.
            let listen_only = self.config.listen_only;
            let is_on_rings = |h: Handle| h != LOCAL || !listen_only;
            let up = || {
                self.members
                    .iter()
                    .filter(|(h, m)| m.is_up() && m.zone == zone && is_on_rings(*h))
                    .map(|(h, m)| (m.nid(), h))
            };
            self.zones.remove(zone, handle, up());
            if zone == LOCAL_ZONE {
                self.overlay.remove(nid, handle, up());
            }

            if let Some(link_id) = self.link_to_member(handle) {
                self.drop_link(now, link_id);
            }
            self.update_ring_links(now);
        }
    }

    /// Marks a new or recovered member as alive and adds it to the rings.
    pub(super) fn mark_alive(&mut self, now: Instant, handle: Handle) {
        let member = self.members.at_mut(handle);
        if member.is_up() {
            return;
        }

        member.state = MemberState::Alive;
        member.state_since = now;
        member.last_heard = now;
        member.clear_suspicions();

        let (nid, zone, fingerprint) = (member.nid(), member.zone, member.fingerprint());
        self.toggle_fingerprint(zone, fingerprint);
        self.zones.insert(zone, nid, handle, now);
        if zone == LOCAL_ZONE {
            self.overlay.insert(nid, handle);
        }
        self.set_eager_on_all_links(handle);
        self.repair.invalidate_oldest();

        if self.initial_sync.is_active(now) {
            let max_rtt = self
                .links
                .iter()
                .flatten()
                .filter_map(super::Link::rtt_bound)
                .max();
            self.initial_sync
                .on_record(now, max_rtt.unwrap_or_default());
        } else {
            self.update_ring_links(now);
        }
        self.emit_member_event(handle);
    }

    /// Floods an origin's rows on all links until prunes have shaped its tree.
    pub(super) fn set_eager_on_all_links(&mut self, handle: Handle) {
        for link in self.links.iter_mut().flatten() {
            link.eager.set(handle);
        }
    }

    /// Updates the links' ring flags and opens links to new ring neighbours.
    pub(super) fn update_ring_links(&mut self, now: Instant) {
        let mut neighbours = if self.leaving {
            Vec::new()
        } else {
            self.overlay.neighbours()
        };
        if !self.leaving && !self.config.listen_only {
            neighbours.extend(self.zones.remote_neighbours());
        }
        for link in self.links.iter_mut().flatten() {
            let is_neighbour = link.member.is_some_and(|h| neighbours.contains(&h));
            if std::mem::replace(&mut link.ring, is_neighbour) && !is_neighbour {
                link.cancel_flooded_records();
            }
        }

        for handle in neighbours {
            if self.link_to_member(handle).is_some() {
                continue;
            }
            let member = self.members.at(handle);
            let Some(addr) = member
                .record()
                .addresses
                .iter()
                .copied()
                .find(|a| self.is_usable(a))
            else {
                continue;
            };
            let identity = member.identity();
            if self.config.listen_only {
                // Peers do not have a listener's record, so a handshake is needed.
                self.start_handshake(now, addr, false);
                continue;
            }

            if let Some(link_id) =
                self.open_link(now, identity, Some(handle), addr, self.keyring.sending())
            {
                let link = self.link(link_id);
                link.ring = true;
                link.eager.set(LOCAL);
                link.queue_row(LOCAL);
                link.flush_by(now + consts::URGENT_DELAY);
                let inter_zone = link.is_inter_zone();
                if inter_zone {
                    self.send_recent_failures(now, link_id);
                }
                if inter_zone && self.is_partial() {
                    // Partial exports have no common fingerprint, so anti-entropy cannot deliver
                    // them.
                    self.start_sync(now, link_id, true);
                }
            }
        }
    }
}
