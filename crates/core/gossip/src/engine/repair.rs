//! Tree repair: requests the rows that a wave did not deliver.
//!
//! In a slow cluster, rows are late rather than lost, and requesting them only adds load. Each node
//! therefore counts its spurious requests and, while they dominate, skips the early checks of each
//! wave.

use super::members::{Handle, LOCAL, Member, NO_LINK, entry};
use super::wave::CHECK_STAGES;
use super::zones::LOCAL_ZONE;
use super::{Engine, Version, consts};
use crate::bitset::BitSet;
use crate::time::ticks;
use peermon_model::Instant;

/// Maximum number of requests tracked per origin and wave: two per check.
const REQUESTS_MAX: usize = 2 * CHECK_STAGES.len();

/// The repair requests of the current wave, and the adaptive backoff.
#[derive(Debug, Default)]
pub(super) struct TreeRepair {
    /// The links on which each origin's row was requested.
    requests: Vec<[u8; REQUESTS_MAX]>,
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
    pub(super) fn begin_wave(&mut self, members: usize) {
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
        (self.requests, self.outstanding) = (Vec::new(), BitSet::default());
        (self.requested, self.spurious) = (0, 0);
    }

    /// Invalidates the cached oldest version after a member came up or lost its row.
    pub(super) fn invalidate_oldest(&mut self) {
        self.oldest = None;
    }

    fn begin_request(&mut self, origin: Handle) {
        if !self.outstanding.set(origin) {
            return;
        }
        self.requested += 1;
        *entry(&mut self.requests, origin, [NO_LINK; REQUESTS_MAX]) = [NO_LINK; REQUESTS_MAX];
    }

    /// Returns the links used for an outstanding request.
    fn requested_links(&mut self, origin: Handle) -> Option<&mut [u8; REQUESTS_MAX]> {
        self.outstanding
            .get(origin)
            .then(|| &mut self.requests[usize::from(origin)])
    }

    /// Records that an origin's row was requested on a link.
    pub(super) fn on_graft_sent(&mut self, origin: Handle, link_id: usize) {
        if let Some(free) = self
            .requested_links(origin)
            .and_then(|links| links.iter_mut().find(|x| **x == NO_LINK))
        {
            *free = link_id as u8;
        }
    }

    /// Returns whether the row was already requested twice on this link. The peer may itself be
    /// waiting to receive it from this node.
    pub(super) fn is_exhausted(&mut self, origin: Handle, link_id: usize) -> bool {
        self.requested_links(origin)
            .is_some_and(|links| links.iter().filter(|x| usize::from(**x) == link_id).count() > 1)
    }

    /// Records the arrival of an origin's newest row, including duplicates.
    pub(super) fn on_row_received(&mut self, origin: Handle, link_id: usize) {
        if self
            .requested_links(origin)
            .is_some_and(|links| !links.contains(&(link_id as u8)))
        {
            self.outstanding.clear(origin);
            self.spurious += 1;
        }
    }
}

impl Engine {
    /// Requests a row directly from its origin over a non-ring link. This is the only path for a
    /// node that cannot reach its ring neighbours.
    fn graft_from_origin(&mut self, now: Instant, origin: Handle) {
        let (version, cutoff) = (self.members.at(origin).version, now.before(self.period()));
        let is_direct_link = |l: &super::Link| {
            l.member == Some(origin)
                && !l.is_inter_zone()
                && !l.carries_rows()
                && l.ever_heard
                && l.last_heard > cutoff
        };
        if let Some(link) = self.links.iter_mut().flatten().find(|l| is_direct_link(l)) {
            link.graft(origin, version);
            link.flush_by(now + consts::URGENT_DELAY);
        }
    }

    /// Returns the oldest row version among live peers, capped at `now`, or `None` if a peer has no
    /// row.
    fn oldest_row(&self, now: Version) -> Option<Version> {
        let mut rows = self
            .members
            .iter()
            .filter(|(h, m)| *h != LOCAL && m.is_up())
            .map(|(_, m)| m.version);
        let max_lag = rows.try_fold(0, |max, v| {
            (v != Version::NONE).then(|| now.ticks_since(v).max(max))
        })?;
        Some(now.earlier(max_lag.unsigned_abs()))
    }

    /// Sends grafts for overdue rows. `stage` is the index of the check within the wave.
    pub(super) fn request_missing_rows(&mut self, now: Instant, wave_start: Instant, stage: usize) {
        let first_stage = usize::from(self.repair.backoff);
        let (period, clock) = (self.period(), self.clock.at(now));
        let max_age = if self.clock.is_locked() {
            (now - wave_start) + period * 2 / 5
        } else {
            period * 5 / 4 + 3 * consts::BATCH_DELAY_UNLOCKED + consts::TIMER_TOLERANCE
        };

        let is_timely = |oldest: Version| ticks(oldest.age(clock)) <= ticks(max_age);
        if !self.repair.oldest.is_some_and(is_timely) {
            self.repair.oldest = self.oldest_row(clock.version());
        }
        if self.repair.oldest.is_some_and(is_timely) {
            return;
        }

        let is_overdue = |m: &Member| {
            // The backoff does not apply to a member's first row.
            if stage < first_stage && m.version != Version::NONE {
                return false;
            }
            let older_than = |timeout| ticks(m.version.age(clock)) > ticks(timeout);
            // Test the member's own period last, because reading its record misses the cache.
            m.is_up()
                && (m.version == Version::NONE || older_than(max_age))
                && !(m.zone != LOCAL_ZONE && self.zones.is_stale(m.zone))
                && (m.version == Version::NONE
                    || older_than(max_age + self.member_period(m).saturating_sub(period)))
        };

        // Requests for members that are no longer exported cannot succeed, so send only one per
        // wave. That one is needed after a partition, when all rows of a zone are old.
        let partial = self.is_partial();
        let is_unexported = |m: &Member| {
            let timeout = consts::UNEXPORTED_PERIODS * self.member_period(m) + max_age;
            partial
                && m.zone != LOCAL_ZONE
                && m.version != Version::NONE
                && ticks(m.version.age(clock)) > ticks(timeout)
        };
        let max_requests = if first_stage == CHECK_STAGES.len() - 1 {
            1
        } else {
            2
        };
        let request_count = |m: &Member| match m.version {
            Version::NONE => 2,
            _ if is_unexported(m) => usize::from(stage == first_stage),
            _ => max_requests,
        };

        let missing = self
            .members
            .iter()
            .filter(|(h, m)| *h != LOCAL && is_overdue(m));
        let missing: Vec<(Handle, usize)> = missing
            .map(|(h, m)| (h, request_count(m)))
            .filter(|(_, request_count)| *request_count > 0)
            .collect();
        let links = [self.graft_candidates(false), self.graft_candidates(true)];
        for (origin, request_count) in missing {
            let member = self.members.at(origin);
            let is_local = usize::from(member.zone == LOCAL_ZONE);
            if member.version != Version::NONE {
                self.repair.begin_request(origin);
            }
            self.graft_on(&links[is_local], now, origin, request_count);
            if stage == CHECK_STAGES.len() - 1 {
                self.graft_from_origin(now, origin);
            }
        }
    }
}
