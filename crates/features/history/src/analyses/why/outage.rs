//! Finds the periods in which a daemon was not running.

use crate::api::Period;
use crate::timestamp;
use peermon_timeseries::Bucket;

/// Seconds without a heartbeat that are not an outage. A replica lags by less.
pub(super) const SILENCE_MAX: i64 = 15;

/// Returns the last outage that began before `at`. The value of a heartbeat is its own time, so a
/// bucket's minimum and maximum are exact even in a rollup.
pub(crate) fn latest(heartbeats: &[Bucket], at: i64) -> Option<Period> {
    let mut next = None;
    for bucket in heartbeats.iter().rev() {
        let last = bucket.max as i64;
        if last < at && next.unwrap_or(at).saturating_sub(last) > SILENCE_MAX {
            return Some(Period {
                since: timestamp(last),
                until: next.map(timestamp),
            });
        }
        next = Some(bucket.min as i64);
    }
    None
}
