//! Routes expired timers to the components.

use super::Engine;
use crate::config::consts;
use crate::ids::{LOCAL, LOCAL_ZONE, LinkId, ZoneIndex};
use crate::link::{Expiry, Link};
use crate::members::Member;
use crate::outbox::Event;
use crate::protocol::{detector, records};
use crate::waves::CHECK_STAGES;
use crate::wire::packet::Kind;
use crate::zones::REMOVAL_QUIET_PERIODS;
use peermon_model::{Instant, MemberState};
use std::time::Duration;

impl Engine {
    /// Runs all timers that have expired at `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        let deadline = self.deadline();
        if deadline != Instant::NEVER && now - deadline > consts::TIMER_TOLERANCE {
            self.handle_local_pause(now, now - deadline);
        }
        self.skip_needless_checks(now);

        if self.cx.waves.is_sample_due(now) {
            self.start_wave(now);
        }
        if self.cx.waves.is_republish_due(now) {
            self.republish(now);
        }
        // Several checks can be due after a pause.
        while let Some(stage) = self.cx.waves.due_check(now) {
            self.run_wave_check(now, stage);
        }

        self.joiner.handle_contact_timers(&mut self.cx, now);
        if self.joiner.finish_idle_sync(now) {
            self.finish_initial_sync(now);
        }
        if now >= self.housekeep_at {
            self.housekeep(now);
        }
        if let Some(sample) = self.sample_near(self.housekeep_at) {
            self.housekeep_at = sample;
        }
        self.review_wave(now);

        // Links go last because the steps above may have queued data or acknowledgements.
        for link_id in self.cx.links.slots() {
            self.handle_link_timers(now, link_id);
        }
    }

    /// Returns the time at which [`Engine::handle_timeout`] must next be called.
    pub fn deadline(&self) -> Instant {
        let timers = self.cx.waves.deadline().min(self.joiner.deadline());
        let links = self.cx.links.iter().map(Link::deadline);
        links.fold(timers.min(self.housekeep_at), Instant::min)
    }

    fn handle_local_pause(&mut self, now: Instant, pause: Duration) {
        self.cx.counters.stalls += 1;
        if pause > self.cx.config.remove_after {
            self.cx.members.mark_unconfirmed(now);
        }
        self.detector.handle_local_pause(&mut self.cx, now, pause);
        self.cx.zones.handle_local_pause(now, pause);
        self.reset_versions_after_gap(pause);
    }

    /// Runs a link's expired loss, flush, acknowledgement and ping timers.
    fn handle_link_timers(&mut self, now: Instant, link_id: LinkId) {
        let link = self.cx.links.get_mut(link_id);
        let Some(link) = link.filter(|l| now >= l.deadline()) else {
            return;
        };
        self.cx.counters.resent += link.handle_loss_timeout(now);
        if link.recovery().owes_ack(now) || (link.is_flush_due(now) && !link.is_stalled()) {
            self.flush(now, link_id);
        }

        let cx = &mut self.cx;
        if now >= cx.links[link_id].liveness().ping_at()
            && let Some(handle) = self.detector.ping(cx, now, link_id)
        {
            let addr = cx.links[link_id].addr();
            if !cx.links[link_id].liveness().ever_heard() {
                // The peer cannot decrypt link packets without this node's record, which it may
                // lack after a join or merge. It can still respond to a handshake.
                self.joiner.connect(cx, now, addr, true);
            }
            if let Some(suspicion) = detector::suspect(cx, now, link_id, handle) {
                self.handle_suspicion(now, None, handle, suspicion);
            }
        }
    }

    /// Adjusts the clock and the pace, schedules the checks and requests a sample.
    fn start_wave(&mut self, now: Instant) {
        let cx = &mut self.cx;
        cx.slew_clock(now);
        let is_new_round = cx.begin_round(now);
        if is_new_round {
            self.trees.begin_wave(cx.members.len());
            cx.waves.schedule_check(0, cx.wave_start(now), cx.period());
        }
        // The minimum delay stops a backward slew from repeating this wave.
        cx.schedule_wave(now, cx.config.period / 4);

        if cx.config.listen_only || cx.leaving {
            return self.send_keepalives(now);
        }
        cx.outbox.emit(Event::SampleDue);
        if is_new_round {
            // If the collector is late, repeat the previous row as a heartbeat.
            cx.waves.set_republish(now + cx.config.period / 4);
        }
    }

    /// Checks for missing rows, silent neighbours and timed-out members.
    fn run_wave_check(&mut self, now: Instant, stage: usize) {
        let wave_start = self.cx.wave_start(now);
        let cx = &mut self.cx;
        cx.waves.schedule_check(stage + 1, wave_start, cx.period());
        self.trees.request_missing_rows(cx, now, stage);
        if stage == 0 && !self.detector.is_suppressed(now) {
            detector::ping_silent_neighbours(cx, now, wave_start);
            if !cx.config.listen_only && detector::is_isolated(cx, now) {
                self.joiner.contact_random_members(cx, now);
            }
        }
        if stage == CHECK_STAGES.len() - 1 {
            self.expire_silent_members(now);
        }
    }

    fn expire_silent_members(&mut self, now: Instant) {
        let expired = self.detector.expire_silent_members(&self.cx, now);
        // If most members timed out, this node is probably isolated and must not report them to
        // other zones.
        let is_isolated = expired.len() * 2 > self.cx.overlay.len();
        for handle in expired {
            if is_isolated {
                self.declare_down_locally(now, handle);
            } else {
                self.declare_down(now, handle);
            }
        }
        if !self.cx.zones.has_remote() {
            return;
        }

        let cx = &self.cx;
        let partial = self.is_partial();
        let timed_out = |m: &Member| cx.zones.has_timed_out(now, m, cx.period());
        for handle in cx.members.peers(|m| m.zone() != LOCAL_ZONE && timed_out(m)) {
            if partial {
                // The member is probably just no longer exported.
                self.deactivate(now, handle, MemberState::Left);
                self.remove_member(now, handle);
            } else {
                self.declare_down(now, handle);
            }
        }
    }

    /// Keeps a listener's links open with pings, since it publishes no rows.
    fn send_keepalives(&mut self, now: Instant) {
        if self.cx.leaving {
            return;
        }
        for link_id in self.cx.links.ids() {
            // Let retiring links time out.
            if self.cx.links[link_id].retiring_since() == Instant::NEVER {
                self.cx.send_on(now, link_id, Kind::Ping, &[], &[]);
            }
        }
        self.update_ring_links(now);
    }

    /// Maintains keys, zones and claims, and removes unused links and expired members. Runs once a
    /// second.
    fn housekeep(&mut self, now: Instant) {
        self.housekeep_at = now + Duration::from_secs(1);
        self.maintain_keys(now);
        self.maintain_zones(now);
        self.claims.maintain_claims(&mut self.cx, now);

        let version = self.cx.now_version(now);
        self.cx.members.expire_removed_version(version);
        if !self.cx.config.listen_only && !self.joiner.is_syncing(now) {
            self.update_ring_links(now);
        }

        let period = self.cx.period();
        let listening = self.cx.config.listen_only;
        for link_id in self.cx.links.ids() {
            match self.cx.links[link_id].check_expiry(now, period, listening) {
                Some(Expiry::Close) => self.drop_link(now, link_id),
                Some(Expiry::Retire) => self.trees.retire_link(&mut self.cx, now, link_id),
                None => {}
            }
        }

        if self.members_up() < self.cx.members.len() {
            for handle in records::expire_members(&mut self.cx, now) {
                self.remove_member(now, handle);
            }
        }
    }

    /// Opens ring links and sends the local row, so that neighbours need not wait for the next
    /// wave.
    fn finish_initial_sync(&mut self, now: Instant) {
        self.update_ring_links(now);
        for link in self.cx.links.iter_mut().filter(|l| l.is_monitored()) {
            link.queue_mut().push_row(LOCAL);
            link.flush_by(now + consts::URGENT_DELAY);
        }
    }

    /// Detects, reconnects and eventually removes stale zones.
    pub(super) fn maintain_zones(&mut self, now: Instant) {
        if !self.cx.zones.has_remote() {
            return;
        }

        let members_full = self.cx.config.members_full;
        self.cx.zones.update_partial(now, members_full);
        for zone_id in self.cx.zones.remote() {
            if self.cx.zones.detect_stale(now, zone_id, self.cx.period()) {
                self.on_zone_changed(now, zone_id, true);
            }
            if let Some(silence) = self.cx.zones.silence(now, self.cx.clock.at(now), zone_id) {
                self.maintain_stale_zone(now, zone_id, silence);
            }
        }

        // A new neighbour may lack this node's record, for example after a relay failover, and
        // needs a handshake.
        for link_id in self.cx.links.ids() {
            let link = &self.cx.links[link_id];
            let is_overdue = now - link.liveness().opened() > consts::HANDSHAKE_AFTER;
            if link.is_ring() && !link.liveness().ever_heard() && is_overdue {
                // The first addresses are often private to the remote site.
                self.cx.try_other_address(link_id);
                let to = self.cx.links[link_id].addr();
                self.joiner.connect(&mut self.cx, now, to, true);
            } else if link.is_inter_zone() && link.is_ring() && link.is_stalled() {
                // Inter-zone links have no failure detection, so nothing else would end the stall.
                self.cx.try_other_address(link_id);
                self.cx.ping(now, link_id);
            }
        }
    }

    fn maintain_stale_zone(&mut self, now: Instant, zone_id: ZoneIndex, silence: Duration) {
        let cx = &mut self.cx;
        if silence > cx.config.remove_after {
            for handle in cx.members.peers(|m| m.zone() == zone_id) {
                self.deactivate(now, handle, MemberState::Left);
                self.remove_member(now, handle);
            }
            return self.cx.zones.reset(now, zone_id);
        }

        // Neighbours may still be receiving the zone's rows. Stop shortly before removal, when a
        // graft could reintroduce the member to them.
        let up = cx.members.peers(|m| m.zone() == zone_id && m.is_up());
        if silence + REMOVAL_QUIET_PERIODS * cx.period() < cx.config.remove_after
            && let Some(origin) = cx.rng.choose(&up)
        {
            self.trees.graft(cx, now, origin);
        }
        if cx.is_relay()
            && !cx.config.listen_only
            && cx.zones.take_reconnect(now, zone_id)
            && let Some(handle) = cx.rng.choose(&up)
            && let Some(to) = cx.rng.choose(&cx.addresses(handle))
        {
            self.joiner.connect(cx, now, to, true);
        }
    }
}
