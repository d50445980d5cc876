//! Allows for the difference between the clocks of two nodes that poll the same target.

use peermon_model::Kind;
use peermon_promql::Millis;
use peermon_timeseries::Bucket;

/// The largest difference between two nodes' clocks in normal operation. In a cluster of three or more, a node
/// corrects its time once it is 2 s from the agreed time, so one node can be 2 s ahead while another is 2 s behind.
pub(super) const CLOCK_SPREAD: Millis = 4_000;
/// The largest difference between two pollers' clocks that [`count_repeated`] compensates for when a counter switches
/// from one poller to the other. If clocks differ by more than this, `dispatch::clock_warning` warns about it.
const CLOCK_ERROR_MAX: Millis = 15_000;

/// Returns how far apart the timestamps of two nodes' polls of a target can be, and still count as duplicates of one
/// scheduled poll. `interval` is the target's polling interval.
pub(super) fn same_poll(interval: Millis) -> Millis {
    CLOCK_SPREAD.min(interval / 2)
}

/// Counts the samples at the start of the `next` run that were measured before the last sample of `previous`.
///
/// If the next recorder's clock is ahead, it has stamped older readings with later times. Example: after
/// `104, 106, 108`, the run `105, 107, 109` begins with two repeats, which would look like a counter reset. The run
/// `1, 3` is below all recent values, and so is a real reset.
pub(super) fn count_repeated(
    previous: &[(Millis, Bucket)],
    next: &[(Millis, Bucket)],
    kind: Kind,
) -> usize {
    // `error_max` is how far apart the two recorders' clocks are assumed to be at most. It is smaller for a gauge
    // than for a counter, because a gauge can really return to a recent value, and such a sample should not be
    // dropped.
    let error_max = if kind == Kind::Counter {
        CLOCK_ERROR_MAX
    } else {
        CLOCK_SPREAD
    };
    let Some((_, last)) = previous.last() else {
        return 0;
    };
    let recent = previous.partition_point(|(_, b)| b.time <= last.time - error_max);
    let recent = &previous[recent.saturating_sub(1)..];
    if !recent.is_sorted_by(|(_, a), (_, b)| a.last <= b.first) {
        return 0;
    }
    let passed = recent[0].1.first..last.last;
    let is_repeat = |(_, bucket): &&(Millis, Bucket)| {
        // A sample of `next` is a repeat if it comes soon after the end of `previous`, and its value lies strictly
        // within the range through which `previous` has just risen (`passed`). The lower bound is excluded so that,
        // if `up` goes `0, 1` and the next run begins with 0, that real failure is not dropped as a repeat.
        bucket.time - last.time <= error_max
            && passed.contains(&bucket.last)
            && bucket.last > passed.start
    };
    let count = next.iter().take_while(is_repeat).count();
    // Treat these `count` samples as repeats only if they and the sample after them never decrease, as is expected of
    // a second recording of the same rise. If they decrease, the series is really falling from a peak.
    let following = &next[..next.len().min(count + 1)];
    let is_rising = following.is_sorted_by(|(_, a), (_, b)| a.last <= b.first || b.is_end());
    if is_rising { count } else { 0 }
}
