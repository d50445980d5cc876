//! The cluster clock, which nodes synchronise without using wall-clock time.
//!
//! A node slews towards its peers and steps forward if a peer is far ahead. When two clusters
//! merge, the older clock therefore wins, and no clock steps backwards. Offsets are measured
//! as in NTP's clock filter (RFC 5905), which prefers the sample with the lowest RTT.

use crate::config::consts;
use crate::time::ClusterTime;
use crate::wire::packet::LinkPreamble;
use peermon_model::Instant;
use std::collections::VecDeque;
use std::time::Duration;

#[derive(Debug)]
pub(crate) struct Clock {
    /// Cluster time minus local time, microseconds.
    offset: i64,
    /// Offset from the peers' median after the last adjustment, in microseconds.
    error: i64,
    measured: bool,
    /// Time of the last step, or of creation.
    stepped_at: Instant,
}

impl Clock {
    /// Creates the clock of a new cluster. It starts at one second to avoid version 0.
    pub(crate) fn new(now: Instant) -> Self {
        Clock {
            offset: 1_000_000 - now.as_micros() as i64,
            error: 0,
            measured: false,
            stepped_at: now,
        }
    }

    pub(crate) fn at(&self, now: Instant) -> ClusterTime {
        ClusterTime(now.as_micros().saturating_add_signed(self.offset))
    }

    /// Converts a cluster time to local time.
    pub(crate) fn local(&self, t: ClusterTime) -> Instant {
        Instant::from_micros(t.0.saturating_add_signed(-self.offset))
    }

    /// Steps forward to `peer_time` if that is far ahead. Returns whether the clock stepped.
    pub(crate) fn step_to(&mut self, peer_time: ClusterTime, now: Instant) -> bool {
        let ahead = peer_time.0 as i64 - self.at(now).0 as i64;
        if ahead <= consts::CLOCK_STEP {
            return false;
        }
        self.offset += ahead;
        self.error = 0;
        self.stepped_at = now;
        true
    }

    /// Returns whether the clock has run without a step since `then`.
    pub(crate) fn is_continuous_since(&self, then: Instant) -> bool {
        then >= self.stepped_at
    }

    /// Moves halfway towards the mean of the peers' `offsets` and returns the adjustment. All
    /// values are in microseconds.
    ///
    /// Offsets are clamped to within [`consts::CLOCK_OUTLIER`] of their median (Huber's
    /// estimator). The median alone would never bring two loosely connected groups together.
    /// `relay_offset` gets extra weight in the mean, and `bias` is added to the adjustment.
    pub(crate) fn slew(
        &mut self,
        offsets: &mut [i64],
        (relay_offset, bias): (Option<i64>, i64),
    ) -> i64 {
        if offsets.is_empty() {
            self.measured = false;
            return 0;
        }

        offsets.sort_unstable();
        let n = offsets.len();
        let median = if n % 2 == 1 {
            offsets[n / 2]
        } else {
            (offsets[n / 2 - 1] + offsets[n / 2]) / 2
        };
        let clamp = |o: &i64| {
            (*o).clamp(
                median - consts::CLOCK_OUTLIER,
                median + consts::CLOCK_OUTLIER,
            )
        };
        let mean = offsets.iter().map(clamp).sum::<i64>() / n as i64;

        let target = relay_offset.map_or(mean, |relay_offset| {
            (mean + consts::CLOCK_RELAY_WEIGHT * relay_offset) / (1 + consts::CLOCK_RELAY_WEIGHT)
        });
        let adjustment = (target / 2 + bias).clamp(-consts::CLOCK_SLEW, consts::CLOCK_SLEW);
        self.offset += adjustment;
        self.error = median - adjustment;
        self.measured = true;
        adjustment
    }

    /// Returns whether the clock is close enough to its peers' clocks for waves to align.
    pub(crate) fn is_locked(&self) -> bool {
        self.error.abs() <= consts::CLOCK_ERROR_MAX
    }

    /// Returns the distance from the peers' median, or zero before the first measurement.
    pub(crate) fn error(&self) -> Duration {
        Duration::from_micros(self.error.unsigned_abs())
    }
}

/// The timestamps exchanged with one peer.
#[derive(Debug, Default)]
pub(crate) struct ClockSamples {
    echo: Option<(u16, Instant)>,
    /// Samples of RTT and clock offset (peer minus local) in microseconds, oldest first.
    offsets: VecDeque<(i64, i64)>,
}

impl ClockSamples {
    /// Number of clock offset samples retained.
    const OFFSETS_MAX: usize = 16;

    /// Returns the peer's last timestamp and the time since it arrived, in units of 16 µs.
    pub(crate) fn echo(&self, now: Instant) -> (u16, u16) {
        match self.echo {
            Some((time, at)) => (
                time,
                u16::try_from((now - at).as_micros() / 16).unwrap_or(u16::MAX),
            ),
            None => (0, u16::MAX),
        }
    }

    /// Records a packet's timestamps, and returns the RTT if they measure it.
    pub(crate) fn record(
        &mut self,
        now: Instant,
        clock: &Clock,
        preamble: &LinkPreamble,
    ) -> Option<Duration> {
        self.echo = Some(((preamble.time.0 / 16) as u16, now));
        let local_time = clock.at(now).0;
        let echo_delay = Duration::from_micros(u64::from(preamble.echo_delay) * 16);
        let elapsed = ((local_time / 16) as u16).wrapping_sub(preamble.echo);
        let micros = i64::from(elapsed.wrapping_sub(preamble.echo_delay)) * 16;
        let rtt = Duration::from_micros(micros as u64);
        // Discard samples that span a clock step, or that wrapped because of a backward slew.
        if preamble.echo_delay == u16::MAX
            || rtt >= Duration::from_secs(1)
            || !clock.is_continuous_since(now.before(echo_delay + rtt))
        {
            return None;
        }

        if self.offsets.len() >= Self::OFFSETS_MAX {
            self.offsets.pop_front();
        }
        let offset = preamble.time.0 as i64 + micros / 2 - local_time as i64;
        self.offsets.push_back((micros, offset));
        Some(rtt)
    }

    /// Returns the clock offset of the sample with the lowest RTT, in microseconds.
    pub(crate) fn offset(&self) -> Option<i64> {
        self.offsets.iter().min_by_key(|o| o.0).map(|o| o.1)
    }

    /// Corrects the samples after the local clock was slewed by `adjustment`.
    pub(crate) fn shift(&mut self, adjustment: i64) {
        self.offsets.iter_mut().for_each(|o| o.1 -= adjustment);
    }

    pub(crate) fn clear_offsets(&mut self) {
        self.offsets.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_slews_towards_peers_and_steps_only_forward() {
        let now = Instant::from_millis(5);
        let mut clock = Clock::new(now);
        assert_eq!(
            (clock.at(now).0, clock.local(clock.at(now))),
            (1_000_000, now)
        );
        assert_eq!(
            clock.slew(&mut [400, 100, -9_000_000], (None, 0)),
            (400 + 100 + 100 - consts::CLOCK_OUTLIER) / 6
        );
        assert_eq!(clock.slew(&mut [350, 150], (None, 0)), 125);
        assert!(clock.at(now).0 < 1_000_125);

        assert!(!clock.step_to(ClusterTime(1_000_000 + 90_000), now));
        assert!(!clock.step_to(ClusterTime(0), now));
        assert!(clock.step_to(ClusterTime(77_000_000), now));
        assert_eq!(clock.at(now).0, 77_000_000);

        assert_eq!(clock.slew(&mut [-400_000], (None, 0)), -consts::CLOCK_SLEW);
        assert!(!clock.is_locked());
        clock.slew(&mut [], (None, 0));
        assert_eq!(clock.slew(&mut [-100, 100], (Some(-80), 5)), -25);
    }
}
