//! Allows for the difference between the clocks of two nodes that poll the same target.

use peermon_promql::Millis;

/// A clock that is 2 s from the agreed time is corrected, so two differ by less than this if a third can decide.
pub(super) const CLOCK_SPREAD: Millis = 4_000;

/// Returns the time within which two polls count as one.
pub(super) fn same_poll(interval: Millis) -> Millis {
    CLOCK_SPREAD.min(interval / 2)
}
