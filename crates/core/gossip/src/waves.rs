//! The timers of a wave: sampling, the heartbeat and the checks for missing rows.
//!
//! All nodes sample at the same cluster time, so that the rows of a period share a few full
//! packets. See "Waves" in `docs/internals/gossip.md`.

use crate::clock::Clock;
use crate::config::consts;
use crate::time::ClusterTime;
use peermon_model::Instant;
use std::time::Duration;

/// Times of the checks for missing rows, in thousandths of the period (capped at 1 s).
pub(crate) const CHECK_STAGES: [u32; 3] = [150, 250, 450];

#[derive(Debug)]
pub(crate) struct Waves {
    sample_at: Instant,
    /// Deadline for repeating the last row if the caller supplies no sample.
    republish_at: Instant,
    check_at: Instant,
    check_stage: usize,
    /// Whether the wave has delivered everything that its checks look for.
    is_complete: bool,
}

impl Waves {
    pub(crate) fn new() -> Self {
        Waves {
            sample_at: Instant::NEVER,
            republish_at: Instant::NEVER,
            check_at: Instant::NEVER,
            check_stage: 0,
            is_complete: false,
        }
    }

    pub(crate) fn deadline(&self) -> Instant {
        let deadline = self.sample_at.min(self.republish_at);
        if self.is_complete {
            return deadline;
        }
        deadline.min(self.check_at)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(crate) fn set_complete(&mut self, is_complete: bool) {
        self.is_complete = is_complete;
    }

    /// Schedules the first sample after `earliest`.
    pub(crate) fn schedule(&mut self, clock: &Clock, period: Duration, earliest: ClusterTime) {
        let period = period.as_micros() as u64;
        let offset = consts::WAVE_OFFSET.as_micros() as u64;
        let next = (earliest.0.saturating_sub(offset) / period + 1) * period + offset;
        self.sample_at = clock.local(ClusterTime(next));
    }

    pub(crate) fn next_sample(&self) -> Instant {
        self.sample_at
    }

    pub(crate) fn is_sample_due(&self, now: Instant) -> bool {
        now >= self.sample_at
    }

    pub(crate) fn set_republish(&mut self, at: Instant) {
        self.republish_at = at;
    }

    pub(crate) fn is_republish_due(&self, now: Instant) -> bool {
        now >= self.republish_at
    }

    /// Schedules check `stage`, shifted if necessary to let the wave finish first.
    pub(crate) fn schedule_check(&mut self, stage: usize, wave_start: Instant, period: Duration) {
        let period = period.min(Duration::from_secs(1));
        let first = (period * CHECK_STAGES[0] / 1000).max(consts::WAVE_DURATION.min(period / 2));
        self.check_stage = stage;
        self.check_at = CHECK_STAGES.get(stage).map_or(Instant::NEVER, |at| {
            wave_start + (first + period * (at - CHECK_STAGES[0]) / 1000)
        });
    }

    /// Returns the stage of the check that is due, if any.
    pub(crate) fn due_check(&self, now: Instant) -> Option<usize> {
        (now >= self.check_at).then_some(self.check_stage)
    }

    /// Returns whether the wave's first check is still to come.
    pub(crate) fn is_active(&self) -> bool {
        self.check_stage == 0
    }
}
