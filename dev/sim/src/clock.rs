//! Per-host monotonic clocks with arbitrary offset and drift.

use peermon_model::Instant;
use std::time::Duration;

/// A host's `CLOCK_BOOTTIME`. There is no wall clock, because nodes never read one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostClock {
    /// World time at the last change of drift. `base_local` is this clock's reading at that time.
    base_world: Instant,
    base_local: Instant,
    drift: f64,
}

impl HostClock {
    /// Creates a clock that reads `initial` at world time 0 and gains `drift` seconds per second.
    pub(crate) fn new(initial: Duration, drift: f64) -> Self {
        HostClock {
            base_world: Instant::ZERO,
            base_local: Instant::ZERO + initial,
            drift,
        }
    }

    pub(crate) fn to_local(self, now: Instant) -> Instant {
        let elapsed = now.as_nanos() - self.base_world.as_nanos();
        // Use floating point only for the drift, so that the result keeps nanosecond precision.
        let gained = (elapsed as f64 * self.drift) as i64;
        Instant::from_nanos(
            self.base_local
                .as_nanos()
                .saturating_add(elapsed)
                .saturating_add_signed(gained),
        )
    }

    /// Returns the world time at which this clock reads `local`, rounded up.
    pub(crate) fn to_world(self, local: Instant) -> Instant {
        if local == Instant::NEVER {
            return Instant::NEVER;
        }
        let elapsed = local.as_nanos().saturating_sub(self.base_local.as_nanos());
        let gained = (elapsed as f64 * (self.drift / (1.0 + self.drift))) as i64;
        Instant::from_nanos(
            self.base_world
                .as_nanos()
                .saturating_add(elapsed)
                .saturating_add_signed(-gained)
                .saturating_add(2),
        )
    }

    /// Changes the drift at world time `now` without stepping the clock.
    pub(crate) fn set_drift(&mut self, now: Instant, drift: f64) {
        *self = HostClock {
            base_world: now,
            base_local: self.to_local(now),
            drift,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_is_monotonic_and_conversions_round_trip() {
        for ppm in [-200.0, -50.0, 0.0, 0.3, 200.0] {
            let mut clock = HostClock::new(Duration::from_secs(1_000_000), ppm * 1e-6);
            let mut last = clock.to_local(Instant::ZERO);
            for i in 1..2_000u64 {
                let now = Instant::from_nanos(i * 86_399_999_977);
                let local = clock.to_local(now);
                assert!(local > last);
                last = local;
                let wake = clock.to_world(local);
                assert!(
                    clock.to_local(wake) >= local && wake.as_nanos() - now.as_nanos() < 200,
                    "{ppm} ppm: {now:?} {wake:?}"
                );
                if i == 1_000 {
                    clock.set_drift(now, -ppm * 1e-6);
                }
            }

            let elapsed = 1_999.0 * 86.399_999_977;
            let error = last.as_secs_f64() - 1e6 - elapsed;
            assert!(
                error.abs() < 200e-6 * 86.4 * 1.001,
                "opposite drifts should cancel: {error}"
            );
        }
    }
}
