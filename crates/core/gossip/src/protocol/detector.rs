//! Failure detection. Ring neighbours monitor each other in every wave, and a quorum of them
//! declares a member suspect or down, as in Rapid (Suresh et al., 2018). A newer row refutes a
//! suspicion, as in SWIM (Das et al., 2002), and a node that appears to be the faulty one accuses
//! nobody, as in Lifeguard (Dadgar et al., 2018).

use crate::config::consts;
use crate::context::Context;
use crate::ids::{Handle, LOCAL, LOCAL_ZONE, LinkId, SuspicionMask};
use crate::link::Link;
use crate::members::{Member, ZONE_DOWN};
use crate::prefetch::prefetch;
use crate::time::Version;
use crate::wire::packet::{Suspicion, SuspicionLevel};
use crate::wire::{Malformed, Reader};
use peermon_model::{Instant, MemberState};
use std::time::Duration;

#[derive(Debug)]
pub(crate) struct Detector {
    /// Lower bound on `last_heard` of the live peers in this zone, which avoids most table scans.
    oldest_heard: Instant,
    /// Suspicions are suppressed until this time after a local pause.
    stalled_until: Instant,
}

/// The reason to declare a member down.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// A quorum of its monitors has confirmed the failure.
    Confirmed,
    /// Its own zone has reported the failure.
    Reported,
}

impl Detector {
    pub(crate) fn new(now: Instant) -> Self {
        Detector {
            oldest_heard: now,
            stalled_until: Instant::ZERO,
        }
    }

    /// Shifts liveness timestamps after the local process was paused, so that peers are not blamed
    /// for the silence.
    pub(crate) fn handle_local_pause(&mut self, cx: &mut Context, now: Instant, pause: Duration) {
        self.stalled_until = now + cx.period();
        for member in cx.members.iter_mut() {
            member.handle_local_pause(now, pause);
        }
        cx.links
            .iter_mut()
            .for_each(|l| l.liveness_mut().stop_pings());
    }

    pub(crate) fn is_suppressed(&self, now: Instant) -> bool {
        now < self.stalled_until
    }

    /// Sends the next ping. Returns the peer if all pings went unanswered and it may be suspected.
    pub(crate) fn ping(&self, cx: &mut Context, now: Instant, link_id: LinkId) -> Option<Handle> {
        let isolated = is_isolated(cx, now);
        let max_pings = consts::PINGS + u8::from(isolated) * consts::ISOLATED_EXTRA_PINGS;
        let link = &mut cx.links[link_id];
        let Some(attempt) = link.liveness_mut().next_ping(now, max_pings) else {
            let is_excused = self.is_suppressed(now) || isolated || cx.config.listen_only;
            return link.member().filter(|_| !is_excused);
        };

        let known_addr = link.addr();
        let ever_heard = link.liveness().ever_heard();
        if !ever_heard || attempt > consts::PINGS / 2 {
            cx.try_other_address(link_id);
        }
        cx.ping(now, link_id);
        if ever_heard {
            cx.links[link_id].set_addr(known_addr);
        }
        None
    }

    /// Returns the members of the local zone whose rows have stopped. They need no quorum.
    pub(crate) fn expire_silent_members(&mut self, cx: &Context, now: Instant) -> Vec<Handle> {
        if now - self.oldest_heard <= consts::SILENCE_PERIODS * cx.period() {
            return Vec::new();
        }

        let is_other =
            |(h, m): &(Handle, &Member)| *h != LOCAL && m.zone() == LOCAL_ZONE && m.is_up();
        let others = cx.members.iter().filter(is_other);
        self.oldest_heard = others.map(|(_, m)| m.last_heard()).min().unwrap_or(now);
        let timeout_periods = |m: &Member| match m.version() {
            Version::NONE => consts::SILENCE_PERIODS_NEWCOMER,
            _ => consts::SILENCE_PERIODS,
        };
        // A node that has just joined may still use a shorter period than the cluster.
        let is_paced = |l: &&Link| !l.is_inter_zone() && l.pace().is_some();
        let paced = cx.links.iter().filter(is_paced);
        let slowest_peer = paced.map(|l| cx.peer_period(l)).max();
        let period = slowest_peer.unwrap_or_default().max(cx.period());

        let has_timed_out = |m: &Member| {
            let silent = now - m.last_heard();
            // Test the member's own period last, because reading its record misses the cache.
            m.zone() == LOCAL_ZONE
                && m.is_up()
                && silent > period
                && silent > timeout_periods(m) * cx.member_period(m).max(period)
        };
        cx.members.peers(has_timed_out)
    }
}

/// Starts pinging the ring neighbours that have been silent in this wave.
pub(crate) fn ping_silent_neighbours(cx: &mut Context, now: Instant, wave_start: Instant) {
    let period = cx.period();
    let locked = cx.clock.is_locked();
    for link_id in cx.links.ids() {
        let extra_period = cx.peer_period(&cx.links[link_id]).saturating_sub(period);
        let since = if locked {
            wave_start.before(consts::SILENT_SLACK + extra_period)
        } else {
            now.before(period * 5 / 4 + extra_period + consts::TIMER_TOLERANCE)
        };
        let link = &mut cx.links[link_id];
        if link.is_monitored() && link.member().is_some() && link.liveness().last_heard() < since {
            link.liveness_mut().start_pings(now);
        }
    }
}

/// Raises a suspicion against a neighbour that answered no ping, unless it has an excuse.
pub(crate) fn suspect(
    cx: &mut Context,
    now: Instant,
    link_id: LinkId,
    handle: Handle,
) -> Option<Suspicion> {
    let link = &cx.links[link_id];
    let member = cx.members.at(handle);
    let grace_periods = match member.version() {
        Version::NONE => consts::JOIN_GRACE_PERIODS,
        _ => consts::GRACE_PERIODS,
    };
    if !link.liveness().ever_heard() && now - member.last_heard() < grace_periods * cx.period() {
        return None;
    }

    // If its current row arrived through other peers, only the direct path has failed.
    let extra_period = cx.peer_period(link).saturating_sub(cx.period());
    let since_wave = now - cx.wave_start(now) + consts::SILENT_SLACK + extra_period;
    let has_row = member.version() != Version::NONE && cx.clock.is_locked();
    if has_row && member.version().age(cx.clock.at(now)) < since_wave {
        return None;
    }

    // A two-node cluster has no second monitor, so it waits one more wave.
    let confirm_after = if cx.overlay.len() == 2 { 3 } else { 2 };
    let level = if cx.links[link_id].liveness_mut().count_silent_wave() < confirm_after {
        SuspicionLevel::Suspect
    } else {
        SuspicionLevel::Confirm
    };
    cx.counters.suspicions += 1;
    Some(Suspicion {
        nid: member.nid(),
        at: cx.now_version(now),
        level,
        reporter: cx.keys.identity().id.nid() as u32,
    })
}

/// Returns whether the local node appears partitioned: most neighbours are silent, and no other
/// monitor suspects them.
pub(crate) fn is_isolated(cx: &Context, now: Instant) -> bool {
    let cutoff = now.before(cx.period() + consts::TIMER_TOLERANCE * 3);
    let local_id = cx.keys.identity().id.nid() as u32;
    let is_confirmed = |h| cx.members.at(h).is_suspected_by_other_than(local_id);
    let is_silent =
        |l: &Link| l.liveness().last_heard() < cutoff && !l.member().is_some_and(is_confirmed);
    let monitored = || cx.links.iter().filter(|l| l.is_monitored());
    let total = monitored().count();
    let silent = monitored().filter(|l| is_silent(l)).count();
    total > 2 && silent * 2 > total
}

/// Decodes a SUSPICION section, skipping unknown members.
pub(crate) fn read_suspicions(
    cx: &Context,
    mut reader: Reader<'_>,
) -> Result<Vec<(Handle, Suspicion)>, Malformed> {
    let base = Version(reader.u32()?);
    let suspicions = reader.list(|r| Suspicion::read(r, base))?;
    cx.members
        .prefetch_by_id(suspicions.iter().map(|t| t.0.nid));
    let lookup = |nid: u64, short| {
        if short {
            cx.members.by_prefix((nid >> 32) as u32)
        } else {
            cx.members.handle(nid)
        }
    };
    let suspicions: Vec<_> = suspicions
        .into_iter()
        .filter_map(|(suspicion, short)| Some((lookup(suspicion.nid, short)?, suspicion)))
        .collect();
    let queues = cx.links.iter().map(|link| link.queue().suspicions());
    for queue in queues.filter(|queue| !queue.is_empty()) {
        prefetch(suspicions.iter().map(|t| queue.get(t.0)));
    }

    Ok(suspicions)
}

/// Applies and forwards a suspicion. `from` is the receiving link, or `None` if it was raised
/// locally.
pub(crate) fn handle_suspicion(
    cx: &mut Context,
    now: Instant,
    from: Option<LinkId>,
    handle: Handle,
    suspicion: Suspicion,
) -> Option<Verdict> {
    let member = cx.members.at(handle);
    if let Some(peer) = from {
        // Do not send the peer a suspicion that it already has.
        let mask = member.mask_of(&suspicion);
        cx.links[peer]
            .queue_mut()
            .suspicions_mut()
            .remove(handle, mask);
    }

    if !member.is_up() || member.version().newer_than(suspicion.at) {
        return None;
    }
    if suspicion.at.ticks_since(cx.now_version(now)) > consts::FUTURE_TICKS {
        cx.counters.dropped_future += 1;
        return None;
    }

    let state = member.state();
    let zone = member.zone();
    if suspicion.level == SuspicionLevel::ZoneDown || zone != LOCAL_ZONE {
        // No failure can be detected this soon after a row. Such a report comes from a relay that
        // is partitioned from its own zone.
        let two_periods = 2 * cx.period().max(member.record().period);
        let is_silent = now - member.last_heard() >= cx.member_period(member).min(two_periods);
        let is_report = suspicion.level == SuspicionLevel::ZoneDown && zone != LOCAL_ZONE;
        return (is_report && is_silent).then_some(Verdict::Reported);
    }

    // Suspicions beyond the quorum are neither stored nor forwarded.
    let (confirmations, mask) = cx.members.at_mut(handle).add_suspicion(&suspicion)?;
    flood_suspicions(cx, now, from, (handle, mask), |link| !link.is_inter_zone());

    // A two-node cluster has fewer monitors than the quorum.
    let monitors = cx.overlay.len().saturating_sub(1);
    if confirmations < consts::QUORUM.min(monitors.max(1)) {
        return None;
    }
    if suspicion.level == SuspicionLevel::Confirm {
        return Some(Verdict::Confirmed);
    }
    if state == MemberState::Alive {
        let member = cx.members.at_mut(handle);
        member.set_state(MemberState::Suspect, now);
        cx.emit_member_event(handle);
    }
    None
}

/// Clears the suspicions that a member's new row refutes.
pub(crate) fn handle_row(cx: &mut Context, now: Instant, origin: Handle) {
    let member = cx.members.at_mut(origin);
    if !member.refutes(member.version()) {
        return;
    }
    member.clear_suspicions();
    if member.state() == MemberState::Suspect {
        member.set_state(MemberState::Alive, now);
        cx.emit_member_event(origin);
    }
    if let Some(direct_link) = cx.links.to_member(origin) {
        cx.links[direct_link].liveness_mut().on_refuted();
    }
}

/// Returns whether a new row shows that a down member is alive.
pub(crate) fn revives(cx: &Context, now: Instant, origin: Handle, version: Version) -> bool {
    let member = cx.members.at(origin);
    member.failed_before(version) && version.age(cx.clock.at(now)) < 3 * cx.member_period(member)
}

/// Returns the version of a row that refutes a suspicion against the local node, if needed.
pub(crate) fn refutation(cx: &mut Context, now: Instant, suspected_at: Version) -> Option<Version> {
    let published = cx.members.at(LOCAL).version();
    let version = cx.now_version(now);
    let is_future = suspected_at.ticks_since(version) > consts::FUTURE_TICKS;
    let is_needed = !published.newer_than(suspected_at) && !is_future;
    cx.counters.refutations += u64::from(is_needed);
    is_needed.then(|| version.or_after(suspected_at))
}

/// Floods a down report to nodes outside the failed member's zone.
pub(crate) fn flood_zone_down(
    cx: &mut Context,
    now: Instant,
    from: Option<LinkId>,
    handle: Handle,
) {
    let zone = cx.members.at(handle).zone();
    flood_suspicions(cx, now, from, (handle, ZONE_DOWN), |link| {
        link.zone() != zone || zone != LOCAL_ZONE && !link.is_inter_zone()
    });
}

/// Queues suspicions on all links that match `filter`, except `from`.
fn flood_suspicions(
    cx: &mut Context,
    now: Instant,
    from: Option<LinkId>,
    (handle, mask): (Handle, SuspicionMask),
    filter: impl Fn(&Link) -> bool,
) {
    for i in cx.links.ids() {
        let delay = cx.rng.jittered(consts::SUSPICION_DELAY);
        let link = &mut cx.links[i];
        if Some(i) != from && filter(link) {
            link.queue_suspicions(handle, mask);
            link.flush_by(now + delay);
        }
    }
}

/// Reports recent failures on a new inter-zone link. The previous relay may have failed before
/// it could do so.
pub(crate) fn send_recent_failures(cx: &mut Context, now: Instant, link_id: LinkId) {
    let failed_recently = |m: &Member| {
        m.zone() == LOCAL_ZONE
            && m.state() == MemberState::Down
            && now - m.state_since() < consts::DOWN_REPORT_WINDOW
    };
    let mut failed = cx.members.peers(failed_recently);
    // If most of the zone appears down, the local node is probably the one that is partitioned.
    if failed.len() > cx.overlay.len() {
        return;
    }

    failed.truncate(consts::DOWN_REPORTS_MAX);
    let queue = cx.links[link_id].queue_mut().suspicions_mut();
    failed.into_iter().for_each(|h| queue.push(h, ZONE_DOWN));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{add_peer, context};

    #[test]
    fn verdict_needs_two_different_monitors() {
        let mut cx = context();
        let now = Instant::ZERO;
        let [(peer, _), _] = [1, 2].map(|n| add_peer(&mut cx, n));
        for (reporter, verdict) in [(7, None), (7, None), (8, Some(Verdict::Confirmed))] {
            let suspicion = Suspicion {
                nid: cx.members.at(peer).nid(),
                at: cx.now_version(now),
                level: SuspicionLevel::Confirm,
                reporter,
            };
            let actual = handle_suspicion(&mut cx, now, None, peer, suspicion);
            assert_eq!(actual, verdict);
        }
    }
}
