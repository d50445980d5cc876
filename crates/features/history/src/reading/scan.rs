//! Passes on the cluster's samples as a consumer takes them, so that they need not fit in memory.

use super::gather::{Provenance, Sink, gather};
use super::scope::Scope;
use super::select::{POINT_BYTES, Window};
use parking_lot::Mutex;
use peermon_api::Error;
use peermon_api::history::UnansweredNode;
use peermon_model::{Selector, Timestamp};
use peermon_runtime::Reservation;
use peermon_storage::SeriesData;
use peermon_timeseries::Bucket;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The memory of the parts that a scan sends ahead of its consumer.
const AHEAD_BYTES_MAX: usize = 2 << 20;
/// The memory of a period in [`Coverage`].
const PERIOD_BYTES: usize = 48;
/// Milliseconds between two samples up to which none is considered to be missing.
const INTERVAL_MAX: u64 = 10_000;

/// Some samples of one series.
pub(crate) struct Part {
    pub(crate) data: SeriesData,
    pub(crate) memory: Reservation,
    /// Its share of [`AHEAD_BYTES_MAX`].
    _ahead: OwnedSemaphorePermit,
}

/// Sends each stored sample once, in no particular order. Returns the nodes that did not answer.
pub(crate) async fn scan(
    scope: &Scope,
    selector: Selector,
    range: Range<Timestamp>,
    parts: &mpsc::UnboundedSender<Part>,
) -> Result<Vec<UnansweredNode>, Error> {
    let forwarder = Forwarder {
        scope,
        parts,
        ahead: Arc::new(Semaphore::new(AHEAD_BYTES_MAX)),
        hasher: RandomState::new(),
        coverage: Mutex::default(),
        coverage_memory: Mutex::new(scope.reservation()),
    };
    gather(scope, vec![selector], Some(Window::raw(range)), &forwarder).await
}

struct Forwarder<'a> {
    scope: &'a Scope,
    parts: &'a mpsc::UnboundedSender<Part>,
    ahead: Arc<Semaphore>,
    hasher: RandomState,
    coverage: Mutex<Coverage>,
    coverage_memory: Mutex<Reservation>,
}

impl Forwarder<'_> {
    fn remove_repeats(&self, data: &mut SeriesData, provenance: Provenance) -> Result<(), Error> {
        let series = self.hasher.hash_one(&data.series.key);
        let mut coverage = self.coverage.lock();
        coverage.add(series, &mut data.buckets, provenance);
        let bytes = coverage.periods.len() * PERIOD_BYTES;
        Ok(self.coverage_memory.lock().resize(bytes)?)
    }
}

impl Sink for Forwarder<'_> {
    const IS_STREAM: bool = true;

    async fn add(&self, mut data: SeriesData, provenance: Provenance) -> Result<(), Error> {
        self.remove_repeats(&mut data, provenance)?;
        if data.buckets.is_empty() {
            return Ok(());
        }

        let bytes = data.series.memory_bytes() + data.buckets.len() * POINT_BYTES;
        let mut memory = self.scope.reservation();
        memory.grow(bytes)?;
        let share = bytes.min(AHEAD_BYTES_MAX) as u32;
        let ahead = Arc::clone(&self.ahead).acquire_many_owned(share).await;
        let sent = self.parts.send(Part {
            data,
            memory,
            _ahead: ahead.expect("the semaphore stays open"),
        });
        sent.map_err(|_| Error::Unavailable("the query has ended".into()))
    }
}

/// The periods for which samples have been sent. A copy supplies only what is outside them.
#[derive(Default)]
struct Coverage {
    /// The time of the last sample, by the hash of the series and the time of the first.
    periods: BTreeMap<(u64, i64), i64>,
}

impl Coverage {
    /// Adds the periods of `buckets`. From a copy, it removes those that were already covered.
    fn add(&mut self, series: u64, buckets: &mut Vec<Bucket>, provenance: Provenance) {
        let periods = periods(buckets);
        if provenance == Provenance::Copy {
            let known = self.periods.range((series, i64::MIN)..=(series, i64::MAX));
            let mut known = known.peekable();
            let mut covered_until = i64::MIN;
            buckets.retain(|bucket| {
                while let Some((_, last)) = known.next_if(|((_, first), _)| *first <= bucket.time) {
                    covered_until = covered_until.max(*last);
                }
                bucket.time > covered_until
            });
        }
        for (first, last) in periods {
            let known = self.periods.entry((series, first)).or_insert(last);
            *known = last.max(*known);
        }
    }
}

/// Returns the first and last times of the periods without gaps. A gap is an interval that is long,
/// and much longer than the one before it.
fn periods(buckets: &[Bucket]) -> Vec<(i64, i64)> {
    let mut periods: Vec<(i64, i64)> = Vec::new();
    let mut previous_interval = 0;
    for bucket in buckets {
        let Some((_, last)) = periods.last_mut() else {
            periods.push((bucket.time, bucket.time));
            continue;
        };
        let interval = bucket.time.abs_diff(*last);
        if interval > INTERVAL_MAX && interval / 3 > previous_interval / 2 {
            periods.push((bucket.time, bucket.time));
        } else {
            *last = bucket.time;
        }
        previous_interval = interval;
    }
    periods
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_supplies_only_what_is_missing() {
        let mut coverage = Coverage::default();
        for (series, provenance, seconds, expected) in [
            (1, Provenance::Original, vec![10, 11, 60], vec![10, 11, 60]),
            (1, Provenance::Copy, vec![9, 10, 11, 30], vec![9, 30]),
            (1, Provenance::Copy, vec![9, 30, 31, 60, 61], vec![31, 61]),
            (2, Provenance::Copy, vec![10], vec![10]),
        ] {
            let buckets = seconds.iter().map(|time| Bucket::sample(time * 1000, 1.0));
            let mut buckets = buckets.collect();
            coverage.add(series, &mut buckets, provenance);
            let sent = buckets.iter().map(|bucket| bucket.time / 1000);
            assert_eq!(Vec::from_iter(sent), expected);
        }
    }
}
