//! Allows for the difference between the clocks of two nodes that poll the same target.

use peermon_promql::Millis;

/// The largest difference between two nodes' clocks in normal operation. In a cluster of three or more, a node
/// corrects its time once it is 2 s from the agreed time, so one node can be 2 s ahead while another is 2 s behind.
pub(super) const CLOCK_SPREAD: Millis = 4_000;

/// Returns how far apart the timestamps of two nodes' polls of a target can be, and still count as duplicates of one
/// scheduled poll. `interval` is the target's polling interval.
pub(super) fn same_poll(interval: Millis) -> Millis {
    CLOCK_SPREAD.min(interval / 2)
}
