//! Allows for the difference between the clocks of two nodes that poll the same target.

use peermon_promql::Millis;

/// The largest usual difference between two nodes' clocks. With three or more nodes, each corrects its time once it
/// is 2 s from the cluster's agreed time.
pub(super) const CLOCK_SPREAD: Millis = 4_000;

/// Returns the time within which the polls of two nodes count as the same poll of a target with this `interval`.
pub(super) fn same_poll(interval: Millis) -> Millis {
    CLOCK_SPREAD.min(interval / 2)
}
