//! Tree repair: finds the rows that a wave did not deliver. Rows are periodic, so a timer replaces
//! the IHAVE messages of Plumtree (Leitão et al., 2007).
//!
//! In a slow cluster, rows are late rather than lost, and requesting them only adds load. Each node
//! therefore counts its spurious requests and, while they dominate, skips the early checks of each
//! wave.

use crate::bitset::BitSet;
use crate::config::consts;
use crate::context::Context;
use crate::ids::{Handle, LOCAL, LOCAL_ZONE, LinkId, NO_LINK, entry};
use crate::members::Member;
use crate::time::{Version, ticks};
use crate::waves::CHECK_STAGES;
use peermon_model::Instant;

/// Maximum number of requests tracked per origin and wave: two per check.
const REQUESTS_MAX: usize = 2 * CHECK_STAGES.len();

/// The repair requests of the current wave, and the adaptive backoff.
#[derive(Debug, Default)]
pub(crate) struct TreeRepair {
    /// The links on which each origin's row was requested.
    requests: Vec<[LinkId; REQUESTS_MAX]>,
    /// Requested origins whose request has not proved spurious.
    outstanding: BitSet,
    /// Number of origins requested in this wave.
    requested: usize,
    /// Number of requested rows that arrived on a link where they were not requested.
    spurious: usize,
    /// Number of checks skipped per wave. The last check always runs.
    backoff: u8,
    /// Consecutive waves in which most requests were spurious.
    spurious_waves: u8,
    /// Consecutive waves in which they were not.
    normal_waves: u8,
    /// Cached lower bound on the row versions of live peers, which lets later checks skip the table
    /// scan.
    oldest: Option<Version>,
}

impl TreeRepair {
    /// Updates the backoff from the previous wave and resets the request state.
    pub(crate) fn begin_wave(&mut self, members: usize) {
        let mostly_spurious = self.requested >= consts::REPAIR_SAMPLES_MIN.max(members / 32)
            && self.spurious * 2 > self.requested;
        (self.spurious_waves, self.normal_waves) = if mostly_spurious {
            (self.spurious_waves + 1, 0)
        } else {
            (0, self.normal_waves + 1)
        };
        if self.spurious_waves >= consts::REPAIR_BACKOFF_WAVES {
            self.backoff = (self.backoff + 1).min(CHECK_STAGES.len() as u8 - 1);
            self.spurious_waves = 0;
        }
        if self.normal_waves >= consts::REPAIR_RECOVERY_WAVES {
            self.backoff = self.backoff.saturating_sub(1);
            self.normal_waves = 0;
        }

        // Free the buffers, since most waves do not need them.
        self.requests = Vec::new();
        self.outstanding = BitSet::default();
        self.requested = 0;
        self.spurious = 0;
    }

    /// Invalidates the cached oldest version after a member came up or lost its row.
    pub(crate) fn invalidate_oldest(&mut self) {
        self.oldest = None;
    }

    pub(crate) fn begin_request(&mut self, origin: Handle) {
        if !self.outstanding.set(origin) {
            return;
        }
        self.requested += 1;
        *entry(&mut self.requests, origin, [NO_LINK; REQUESTS_MAX]) = [NO_LINK; REQUESTS_MAX];
    }

    /// Returns the links used for an outstanding request.
    fn requested_links(&mut self, origin: Handle) -> Option<&mut [LinkId; REQUESTS_MAX]> {
        self.outstanding
            .get(origin)
            .then(|| &mut self.requests[usize::from(origin)])
    }

    /// Records that an origin's row was requested on a link.
    pub(crate) fn on_graft_sent(&mut self, origin: Handle, link_id: LinkId) {
        let mut links = self.requested_links(origin).into_iter().flatten();
        if let Some(free) = links.find(|x| **x == NO_LINK) {
            *free = link_id;
        }
    }

    /// Returns whether the row was already requested twice on this link. The peer may itself be
    /// waiting to receive it from this node.
    pub(crate) fn is_exhausted(&mut self, origin: Handle, link_id: LinkId) -> bool {
        self.requested_links(origin)
            .is_some_and(|links| links.iter().filter(|x| **x == link_id).count() > 1)
    }

    /// Records the arrival of an origin's newest row, including duplicates.
    pub(crate) fn on_row_received(&mut self, origin: Handle, link_id: LinkId) {
        let links = self.requested_links(origin);
        if links.is_some_and(|links| !links.contains(&link_id)) {
            self.outstanding.clear(origin);
            self.spurious += 1;
        }
    }

    /// Returns the overdue origins, each with the number of grafts to send. `stage` is the index of
    /// the check within the wave.
    pub(crate) fn overdue(
        &mut self,
        cx: &Context,
        now: Instant,
        stage: usize,
    ) -> Vec<(Handle, usize)> {
        let first_stage = usize::from(self.backoff);
        let period = cx.period();
        let clock = cx.clock.at(now);
        let max_age = if cx.clock.is_locked() {
            (now - cx.wave_start(now)) + period * 2 / 5
        } else {
            period * 5 / 4 + 3 * consts::BATCH_DELAY_UNLOCKED + consts::TIMER_TOLERANCE
        };

        let is_timely = |oldest: Version| ticks(oldest.age(clock)) <= ticks(max_age);
        if !self.oldest.is_some_and(is_timely) {
            self.oldest = oldest_row(cx, clock.version());
        }
        if self.oldest.is_some_and(is_timely) {
            return Vec::new();
        }

        let is_overdue = |m: &Member| {
            // The backoff does not apply to a member's first row.
            if stage < first_stage && m.version() != Version::NONE {
                return false;
            }
            let older_than = |timeout| ticks(m.version().age(clock)) > ticks(timeout);
            // Test the member's own period last, because reading its record misses the cache.
            m.is_up()
                && (m.version() == Version::NONE || older_than(max_age))
                && !(m.zone() != LOCAL_ZONE && cx.zones.is_stale(m.zone()))
                && (m.version() == Version::NONE
                    || older_than(max_age + cx.member_period(m).saturating_sub(period)))
        };

        // Requests for members that are no longer exported cannot succeed, so send only one per
        // wave. That one is needed after a partition, when all rows of a zone are old.
        let partial = cx.is_partial();
        let is_unexported = |m: &Member| {
            let timeout = consts::UNEXPORTED_PERIODS * cx.member_period(m) + max_age;
            partial
                && m.zone() != LOCAL_ZONE
                && m.version() != Version::NONE
                && ticks(m.version().age(clock)) > ticks(timeout)
        };
        let request_count = |m: &Member| match m.version() {
            Version::NONE => 2,
            _ if is_unexported(m) => usize::from(stage == first_stage),
            _ if first_stage == CHECK_STAGES.len() - 1 => 1,
            _ => 2,
        };

        let missing = cx.members.peers(is_overdue).into_iter();
        let requests = missing.map(|h| (h, request_count(cx.members.at(h))));
        requests.filter(|(_, count)| *count > 0).collect()
    }
}

/// Returns the oldest row version among live peers, capped at `now`, or `None` if a peer has no
/// row.
fn oldest_row(cx: &Context, now: Version) -> Option<Version> {
    let peers = cx.members.iter().filter(|(h, m)| *h != LOCAL && m.is_up());
    let mut rows = peers.map(|(_, m)| m.version());
    let max_lag = rows.try_fold(0, |max, v| {
        (v != Version::NONE).then(|| now.ticks_since(v).max(max))
    })?;
    Some(now.earlier(max_lag.unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{add_peer, context, set_row};
    use peermon_model::MemberState::{self, Alive, Down};

    /// The time of the first check in a wave.
    const NOW: Instant = Instant::from_millis(5_150);

    /// Returns the number of grafts at each check, for a peer whose row is `age` waves old.
    fn grafts(repair: &mut TreeRepair, state: MemberState, age: Option<u32>) -> [usize; 3] {
        let mut cx = context();
        let (peer, _) = add_peer(&mut cx, 1);
        cx.members.at_mut(peer).set_state(state, NOW);
        if let Some(age) = age {
            let current = cx.now_version(cx.wave_start(NOW));
            let version = current.earlier(age * ticks(cx.period()));
            set_row(&mut cx, peer, version);
        }
        if state == Down {
            // Without an overdue live peer, the table would not be scanned.
            add_peer(&mut cx, 2);
        }
        repair.invalidate_oldest();
        [0, 1, 2].map(|stage| {
            let overdue = repair.overdue(&cx, NOW, stage);
            overdue.iter().find(|o| o.0 == peer).map_or(0, |o| o.1)
        })
    }

    #[test]
    fn live_member_without_a_current_row_is_overdue() {
        for (state, age, expected) in [
            (Alive, Some(0), 0),
            (Alive, Some(1), 2),
            (Alive, None, 2),
            (Down, Some(1), 0),
        ] {
            let actual = grafts(&mut TreeRepair::default(), state, age);
            assert_eq!(actual, [expected; 3], "{state:?} with age {age:?}");
        }
    }

    #[test]
    fn early_checks_are_skipped_while_requests_are_spurious() {
        let mut repair = TreeRepair::default();
        let requested = LinkId(0);
        let other = LinkId(1);
        // A number of waves, the link that delivers their rows, and the grafts afterwards.
        for (waves, delivering, expected) in [
            (consts::REPAIR_BACKOFF_WAVES - 1, other, [2, 2, 2]),
            (1, other, [0, 2, 2]),
            (consts::REPAIR_BACKOFF_WAVES * 2, other, [0, 0, 1]),
            (consts::REPAIR_RECOVERY_WAVES - 1, requested, [0, 0, 1]),
            (1, requested, [0, 2, 2]),
        ] {
            for _ in 0..waves {
                for origin in (1..=consts::REPAIR_SAMPLES_MIN as u16).map(Handle) {
                    repair.begin_request(origin);
                    repair.on_graft_sent(origin, requested);
                    repair.on_row_received(origin, delivering);
                }
                repair.begin_wave(consts::REPAIR_SAMPLES_MIN);
            }
            assert_eq!(grafts(&mut repair, Alive, Some(1)), expected);
            assert_eq!(grafts(&mut repair, Alive, None), [2; 3], "first row");
        }
    }

    #[test]
    fn link_is_exhausted_by_two_requests_in_one_wave() {
        let mut repair = TreeRepair::default();
        let origin = Handle(1);
        for (link_id, expected) in [(0, false), (1, false), (0, true)] {
            repair.begin_request(origin);
            repair.on_graft_sent(origin, LinkId(link_id));
            assert_eq!(repair.is_exhausted(origin, LinkId(link_id)), expected);
        }
        repair.begin_wave(2);
        assert!(!repair.is_exhausted(origin, LinkId(0)));
    }
}
