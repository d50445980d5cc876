//! The periodic cycle: publishing, post-wave checks and housekeeping.
//!
//! All nodes sample at the same cluster time, so that the rows of a period share a few full
//! packets.

use super::members::{Handle, LOCAL, Member};
use super::zones::LOCAL_ZONE;
use super::{Engine, Event, Version, consts};
use crate::time::{ClusterTime, ticks};
use crate::wire::packet;
use peermon_model::vitals::SLOTS;
use peermon_model::{ContentionCodes, Instant, MemberState, Vitals};
use std::time::Duration;

/// Times of the checks for missing rows, in thousandths of the period (capped at 1 s).
pub(super) const CHECK_STAGES: [u32; 3] = [150, 250, 450];

impl Engine {
    /// Schedules the next wave, at least `min_delay` from now.
    pub(super) fn schedule_wave(&mut self, now: Instant, min_delay: Duration) {
        let (period, offset) = (
            self.config.period.as_micros() as u64,
            consts::WAVE_OFFSET.as_micros() as u64,
        );
        let earliest = self.clock.at(now).0 + min_delay.as_micros() as u64;
        let next = (earliest.saturating_sub(offset) / period + 1) * period + offset;
        self.publish_at = self.clock.local(ClusterTime(next));
    }

    /// Returns the local time at which the current wave started.
    pub(super) fn wave_start(&self, now: Instant) -> Instant {
        let period = self.period().as_micros() as u64;
        self.clock
            .local(ClusterTime(self.clock.at(now).0 / period * period))
    }

    /// Adjusts the clock, schedules the checks and requests a sample.
    pub(super) fn start_wave(&mut self, now: Instant) {
        let recent = now.before(3 * self.period());
        let heard = self
            .links
            .iter()
            .flatten()
            .filter(|l| l.last_heard >= recent);
        let mut offsets: Vec<i64> = heard.filter_map(super::Link::offset).collect();
        let zone_offsets = self.zone_clock_offsets(recent);
        let adjustment = self.clock.slew(&mut offsets, zone_offsets);
        for link in self.links.iter_mut().flatten() {
            link.offsets.iter_mut().for_each(|o| o.1 -= adjustment);
        }

        let is_new_round = self.begin_round(now);
        if is_new_round {
            self.check_stage = 0;
            self.repair.begin_wave(self.members.len());
            self.check_at = self.wave_start(now) + self.check_delay(0);
        }
        // The minimum delay stops a backward slew from repeating this wave.
        self.schedule_wave(now, self.config.period / 4);

        if self.config.listen_only || self.leaving {
            self.send_keepalives(now);
            return;
        }
        self.events.push_back(Event::SampleDue);
        if is_new_round {
            // If the collector is late, repeat the previous row as a heartbeat.
            self.republish_at = now + self.config.period / 4;
        }
    }

    /// Returns the delay of check `n`, shifted if necessary to let the wave finish first.
    fn check_delay(&self, n: usize) -> Duration {
        let period = self.period().min(Duration::from_secs(1));
        let first = (period * CHECK_STAGES[0] / 1000).max(consts::WAVE_DURATION.min(period / 2));
        first + period * (CHECK_STAGES[n] - CHECK_STAGES[0]) / 1000
    }

    /// Submits the local vitals, in response to [`Event::SampleDue`] or at any other time.
    ///
    /// The row is published if one is due, or if a significant change triggers an early update.
    pub fn publish(&mut self, now: Instant, row: &Vitals) {
        self.local.measured = *row.codes();
        if self.pace.take_due() {
            self.republish(now);
        } else if self.has_significant_change() {
            if self.pace.try_trigger(now, self.overlay.len()) {
                self.counters.rows_triggered += 1;
                self.republish(now);
            } else {
                self.counters.rows_deferred += 1;
            }
        }
    }

    /// Publishes the latest sample with the current time as its version.
    pub(super) fn republish(&mut self, now: Instant) {
        let version = self.now_version(now);
        self.publish_version(now, version);
    }

    /// Publishes the latest sample with a version newer than `floor`.
    pub(super) fn republish_after(&mut self, now: Instant, floor: Version) {
        let version = self.now_version(now);
        self.publish_version(
            now,
            if version.newer_than(floor) {
                version
            } else {
                Version(floor.0.wrapping_add(1))
            },
        );
    }

    fn publish_version(&mut self, now: Instant, version: Version) {
        self.republish_at = Instant::NEVER;
        if self.config.listen_only || self.leaving {
            return;
        }

        let (local, member) = (&mut self.local, self.members.at_mut(LOCAL));
        // Versions must increase. One that appears far older has wrapped during a long pause.
        if member.version != Version::NONE
            && (-(1 << 20)..=0).contains(&version.ticks_since(member.version))
        {
            return;
        }

        member.previous = ContentionCodes::from_row(&member.codes);
        let mut fields = 0;
        for i in 0..SLOTS {
            let (old, new) = (member.codes[i], local.measured[i]);
            let moved = if old == peermon_model::quantity::ABSENT
                || new == peermon_model::quantity::ABSENT
            {
                old != new
            } else {
                old.abs_diff(new) >= local.deadbands.publish[i].max(1)
            };
            local.periods_since_change[i] += 1;
            if moved || (local.periods_since_change[i] >= consts::KEYFRAME_PERIODS && old != new) {
                member.codes[i] = new;
                fields |= 1 << i;
                local.periods_since_change[i] = 0;
            }
        }

        if std::mem::take(&mut local.send_full_row) {
            member.changes.restart(version);
        } else {
            member.changes.record(version, fields);
        }
        member.version = version;
        member.last_heard = now;
        if let Some(summary) = local.summary.take() {
            self.apply_summary(LOCAL, version, summary);
        }
        self.charge_triggered_update(now, version);

        let local = &mut self.local;
        local.rows_published += 1;
        let explores = local.rows_published >= local.explore_at;
        if explores {
            // Add jitter so that nodes started together do not flood together.
            let max_interval = consts::EXPLORE_ROWS_MAX
                .max((consts::EXPLORE_TIME.as_micros() / self.config.period.as_micros()) as u32);
            let next = local
                .rows_published
                .saturating_mul(consts::EXPLORE_GROWTH)
                .min(local.rows_published.saturating_add(max_interval));
            local.explore_at =
                next + self.rng.below((next - local.rows_published) as usize / 2) as u32;
        }

        let hash = self.hash_section();
        let (passes, exported) = (
            self.passes_thinning(self.members.at(LOCAL), LOCAL, version),
            self.zones.is_exported(LOCAL_ZONE, LOCAL),
        );
        for link in self.links.iter_mut().flatten() {
            if link.is_inter_zone() && !(exported && (passes || !link.peer_versions.has_any(LOCAL)))
            {
                continue;
            }
            if link.ring || link.peer_ring {
                link.eager.set(LOCAL);
                if explores {
                    link.explore.set(LOCAL);
                }
            }
            if link.eager.get(LOCAL) {
                link.queue_row(LOCAL);
                link.flush_by(now);
                link.queue_hash(&hash);
            }
        }

        for link_id in self.link_indices() {
            if self.link(link_id).flush_at <= now {
                if self.link(link_id).is_stalled() {
                    // If both ends have stalled, only a ping can restart the link.
                    self.counters.pings += 1;
                    self.send_on(now, link_id, packet::Kind::Ping, &[], &[]);
                }
                self.flush(now, link_id);
            }
        }
    }

    /// Runs the next check for missing rows, silent neighbours and timed-out members.
    pub(super) fn run_wave_check(&mut self, now: Instant) {
        let wave_start = self.wave_start(now);
        let stage = self.check_stage as usize;
        self.check_stage += 1;
        self.check_at = match self.check_stage as usize {
            n if n < CHECK_STAGES.len() => wave_start + self.check_delay(n),
            _ => Instant::NEVER,
        };

        self.request_missing_rows(now, wave_start, stage);
        if stage == 0 && now >= self.stalled_until {
            self.ping_silent_neighbours(now, wave_start);
            self.contact_random_members(now);
        }
        if stage == CHECK_STAGES.len() - 1 {
            self.expire_silent_members(now);
            self.expire_remote_members(now);
        }
    }

    /// Declares members of the local zone down if their rows have stopped, without a quorum.
    fn expire_silent_members(&mut self, now: Instant) {
        if now - self.oldest_heard <= consts::SILENCE_PERIODS * self.period() {
            return;
        }

        let others = self
            .members
            .iter()
            .filter(|(h, m)| *h != LOCAL && m.zone == LOCAL_ZONE && m.is_up());
        self.oldest_heard = others.map(|(_, m)| m.last_heard).min().unwrap_or(now);
        let timeout_periods = |m: &Member| {
            if m.version == Version::NONE {
                consts::SILENCE_PERIODS_NEWCOMER
            } else {
                consts::SILENCE_PERIODS
            }
        };
        // A node that has just joined may still use a shorter period than the cluster.
        let has_pace = |l: &usize| {
            self.links[*l]
                .as_ref()
                .is_some_and(|l| !l.is_inter_zone() && l.step.is_some())
        };
        let slowest_peer = (0..self.links.len())
            .filter(has_pace)
            .map(|l| self.peer_period(l))
            .max();
        let period = slowest_peer.unwrap_or_default().max(self.period());

        let has_timed_out = |m: &Member| {
            let silent = now - m.last_heard;
            // Test the member's own period last, because reading its record misses the cache.
            m.zone == LOCAL_ZONE
                && m.is_up()
                && silent > period
                && silent > timeout_periods(m) * self.member_period(m).max(period)
        };
        let expired: Vec<Handle> = self
            .members
            .iter()
            .filter(|(h, m)| *h != LOCAL && has_timed_out(m))
            .map(|(h, _)| h)
            .collect();

        // If most members timed out, this node is probably isolated and must not report them to
        // other zones.
        let is_isolated = expired.len() * 2 > self.overlay.len();
        for handle in expired {
            if is_isolated {
                self.declare_down_locally(now, handle);
            } else {
                self.declare_down(now, handle);
            }
        }
    }

    /// Keeps a listener's links open with pings, since it publishes no rows.
    fn send_keepalives(&mut self, now: Instant) {
        if self.leaving {
            return;
        }
        for link_id in self.link_indices() {
            // Let retiring links time out.
            if self.link(link_id).retiring_since == Instant::NEVER {
                self.send_on(now, link_id, packet::Kind::Ping, &[], &[]);
            }
        }
        self.update_ring_links(now);
    }

    /// Maintains keys, zones and claims, and removes unused links and expired members. Runs once a
    /// second.
    pub(super) fn housekeep(&mut self, now: Instant) {
        self.housekeep_at = now + Duration::from_secs(1);
        self.maintain_keys(now);
        self.maintain_zones(now);
        self.maintain_claims(now);

        let since = self.now_version(now).ticks_since(self.removed_version);
        if since > ticks(consts::REMOVED_VERSION_TTL) as i32 || since < -consts::FUTURE_TICKS {
            self.removed_version = Version::NONE;
        }
        if !self.config.listen_only && !self.initial_sync.is_active(now) {
            self.update_ring_links(now);
        }

        let idle_timeout = consts::IDLE_PERIODS * self.period().max(Duration::from_millis(500));
        let listening = self.config.listen_only;
        for link_id in self.link_indices() {
            let link = self.link(link_id);
            let on_ring = link.ring || link.peer_ring;
            if on_ring {
                link.retiring_since = Instant::NEVER;
            }
            let is_idle = now - link.last_heard > idle_timeout;
            if link.listener || link.member.is_none() || on_ring {
                let timeout = if link.ever_heard {
                    idle_timeout * 2
                } else {
                    idle_timeout
                };
                if (!link.ring || listening) && now - link.last_heard > timeout {
                    self.drop_link(now, link_id);
                }
            } else if now - link.opened > consts::RETIRE_AFTER {
                if is_idle && (link.is_stalled() || !link.has_work()) {
                    self.drop_link(now, link_id);
                } else {
                    self.retire_link(now, link_id);
                }
            }
        }

        if self.members_up() < self.members.len() {
            self.remove_expired_members(now);
        }
    }

    /// Discards old suspicions and removes members that have been gone for too long.
    fn remove_expired_members(&mut self, now: Instant) {
        for (_, m) in self
            .members
            .iter_mut()
            .filter(|(_, m)| m.has_expired_suspicions(now))
        {
            m.clear_suspicions();
        }

        let partial = self.is_partial();
        let expired: Vec<Handle> = self
            .members
            .iter()
            .filter(|(_, m)| {
                // Remove these early: if the member returns but is not exported, the entry would
                // stay wrong.
                let maybe_unexported =
                    m.state == MemberState::Left && m.zone != LOCAL_ZONE && partial;
                let retention = if maybe_unexported {
                    consts::DOWN_REPORT_WINDOW
                } else {
                    self.config.remove_after
                };
                matches!(m.state, MemberState::Down | MemberState::Left)
                    && m.time_in_state(now) > retention
            })
            .map(|(h, _)| h)
            .collect();
        for handle in expired {
            self.remove_member(now, handle);
        }
    }

    /// Moves the trees that use a link to ring links, after which it becomes idle.
    ///
    /// An origin is pruned here once its rows arrive elsewhere, or after a timeout, because the new
    /// parent may itself depend on this node.
    fn retire_link(&mut self, now: Instant, link_id: usize) {
        let since = self.link(link_id).retiring_since;
        let is_first_call = since == Instant::NEVER;
        if !is_first_call && now - since < consts::RETIRE_PERIODS * self.period() {
            return;
        }

        let others: Vec<usize> = self
            .link_indices()
            .filter(|x| {
                *x != link_id
                    && self.links[*x]
                        .as_ref()
                        .is_some_and(|k| k.ring && !k.is_inter_zone() && !k.is_stalled())
            })
            .collect();
        if others.is_empty() {
            return;
        }

        let uses_link =
            |(h, m): &(Handle, &Member)| *h != LOCAL && m.parent == link_id as u8 && m.is_up();
        let origins: Vec<Handle> = self
            .members
            .iter()
            .filter(uses_link)
            .map(|(h, _)| h)
            .collect();
        let is_finished = !is_first_call
            && (origins.is_empty() || now - since >= consts::RETIRE_PERIODS_MAX * self.period());
        for origin in origins {
            // Grafting from a child would create a cycle.
            let non_children: Vec<usize> = others
                .iter()
                .copied()
                .filter(|l| !self.link(*l).eager.get(origin))
                .collect();
            let candidates = if non_children.is_empty() {
                &others
            } else {
                &non_children
            };
            let new_parent = candidates[self.rng.below(candidates.len())];
            let version = self.members.at(origin).version;
            self.link(new_parent).graft(origin, version);
            self.link(new_parent).flush_by(now + consts::URGENT_DELAY);
            if is_finished {
                self.link(link_id).prunes.push(origin);
                self.set_parent(origin, new_parent as u8);
            }
        }

        let link = self.link(link_id);
        if is_first_call {
            link.retiring_since = now;
            return;
        }
        if !is_finished {
            return;
        }
        link.eager.clear(LOCAL);
        link.flush_by(now + consts::PRUNE_DELAY);
    }

    /// Returns a member's latest published row.
    pub(super) fn row_of(&self, handle: Handle) -> Vitals {
        self.members.at(handle).codes.into()
    }
}
