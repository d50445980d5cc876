//! Notices steps of the wall clock.

use peermon_model::Timestamp;
use peermon_runtime::now;
use std::time::{Duration, Instant};

/// A smaller difference between the clocks can be a correction of drift.
const STEP_MIN: Duration = Duration::from_secs(30);

/// Compares the wall clock with the monotonic clock. A suspend looks like a step forwards.
#[derive(Debug)]
pub(crate) struct ClockSteps {
    /// Both clocks at the previous check.
    instant: Instant,
    wall: Timestamp,
    /// No later than the most recent step, or than the creation if there has been none.
    steady_since: Instant,
}

impl ClockSteps {
    pub(crate) fn new() -> ClockSteps {
        let instant = Instant::now();
        ClockSteps {
            instant,
            wall: now(),
            steady_since: instant,
        }
    }

    /// Returns whether the clock has stepped since the previous check.
    pub(crate) fn check(&mut self, instant: Instant, wall: Timestamp) -> bool {
        let expected = self.wall + (instant - self.instant);
        let has_stepped = wall.since(expected).max(expected.since(wall)) >= STEP_MIN;
        if has_stepped {
            self.steady_since = self.instant;
        }
        self.instant = instant;
        self.wall = wall;
        has_stepped
    }

    /// Returns a time before every reading of the clock since its most recent step.
    pub(crate) fn steady_since(&self) -> Timestamp {
        self.wall - (self.instant - self.steady_since) - STEP_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_found_in_both_directions() {
        const MINUTE: Duration = Duration::from_mins(1);
        let mut steps = ClockSteps::new();
        let start = steps.instant;
        let wall = steps.wall;
        let year = Duration::from_hours(365 * 24);

        assert!(!steps.check(start + MINUTE, wall + MINUTE));
        assert!(steps.check(start + 2 * MINUTE, wall + year));
        assert!(!steps.check(start + 3 * MINUTE, wall + year + MINUTE));
        assert!(steps.check(start + 4 * MINUTE, wall + 4 * MINUTE));
        assert!(!steps.check(start + 9 * MINUTE, wall + 9 * MINUTE));
        assert_eq!(steps.steady_since(), wall + 3 * MINUTE - STEP_MIN);
    }
}
