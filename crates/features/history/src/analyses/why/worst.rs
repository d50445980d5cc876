//! Chooses the moment of a period that `why` examines.

use super::saturation::{GAP_MAX, Metrics, saturations};
use super::{Capacity, outage};
use crate::api::Resource;
use crate::seconds;
use peermon_timeseries::Bucket;
use std::ops::Range;

/// Returns the Unix second at which a node was in its worst state within `period`, or `None` if it ran throughout and
/// nothing was saturated. `step` is the seconds between the points of `metrics`.
///
/// A stop that still lasts, or that follows a saturation, comes first. Then come a shortage of memory, the longest
/// other saturation, and any other stop. What is saturated throughout the period explains no change, and comes last.
pub(crate) fn moment(
    metrics: &Metrics,
    heartbeats: &[Bucket],
    capacity: Capacity,
    period: &Range<i64>,
    step: i64,
) -> Option<i64> {
    let slack = GAP_MAX.max(2 * step);
    let found = saturations(metrics, capacity, step);
    let is_constant =
        |times: &Range<i64>| times.start - period.start <= slack && period.end - times.end <= slack;
    let worst = found.iter().max_by_key(|(resource, times)| {
        (
            !is_constant(times),
            *resource == Resource::Memory,
            times.end - times.start,
        )
    });

    if let Some(stop) = outage::latest(heartbeats, period.end) {
        let since = seconds(stop.since);
        let follows_saturation = found
            .iter()
            .any(|(_, times)| (times.end - since).abs() <= slack);
        if stop.until.is_none() {
            return Some(period.end);
        }
        if follows_saturation || worst.is_none_or(|(_, times)| is_constant(times)) {
            return Some(since + outage::SILENCE_MAX);
        }
    }
    let (_, times) = worst?;
    let continues = period.end - times.end <= 2 * step;
    Some(if continues {
        period.end
    } else {
        times.start.midpoint(times.end)
    })
}
