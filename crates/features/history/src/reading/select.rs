//! Collects the samples of a query in memory.

use super::Queries;
use super::gather::{Provenance, Sink, gather};
use super::scope::{Scope, time_range};
use parking_lot::Mutex;
use peermon_api::history::{HistorySource, UnansweredNode};
use peermon_api::select::{Select, SelectedSeries, Selection};
use peermon_api::{Caller, Error};
use peermon_model::{Selector, SeriesKey, Timestamp};
use peermon_runtime::{Reservation, blocking};
use peermon_storage::SeriesData;
use peermon_timeseries::{Bucket, union};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The memory of a bucket and of the point that it becomes in a response.
pub(crate) const POINT_BYTES: usize = 64;

/// The times to select, and how each store summarises them.
#[derive(Clone, Debug)]
pub(crate) struct Window {
    pub(crate) range: Range<Timestamp>,
    /// The width of a bucket, or zero for samples and end markers.
    pub(crate) step: Duration,
    /// Whether the buckets of a counter summarise its values instead of its rates.
    pub(crate) totals: bool,
}

impl Window {
    /// Selects the samples in `range` as they are stored.
    pub(crate) fn raw(range: Range<Timestamp>) -> Window {
        Window::summaries(range, 0)
    }

    /// Selects one summary of the values for every `step` seconds.
    pub(crate) fn summaries(range: Range<Timestamp>, step: i64) -> Window {
        Window {
            range,
            step: Duration::from_secs(step as u64),
            totals: true,
        }
    }
}

/// The merged answers to one query.
pub(crate) struct Selected {
    pub(crate) series: BTreeMap<SeriesKey, SeriesData>,
    pub(crate) unanswered: Vec<UnansweredNode>,
    /// Covers everything that was received. Keep it for as long as the series.
    pub(crate) memory: Arc<Mutex<Reservation>>,
}

pub(crate) async fn serve(
    queries: Queries,
    caller: Caller,
    request: Select,
) -> Result<Selection, Error> {
    let window = match request.from {
        Some(from) => Some(Window::raw(time_range(Some(from), request.to, None)?)),
        None if request.to.is_some() || request.source == HistorySource::Archive => {
            let message = "`to` and the source `archive` need a range; give `from`";
            return Err(Error::BadRequest(message.into()));
        }
        None => None,
    };
    let scope = queries
        .begin(&caller, request.nodes.as_deref(), request.source)
        .await?;
    let found = select(&scope, request.selector, window).await?;
    if found.series.is_empty() {
        scope.require_member()?;
    }
    blocking(move || found.into_response()).await
}

/// Returns the matching series of the targets of `scope` that have samples in `window`. Without a
/// window, it returns the latest sample of each series that has not ended.
pub(crate) async fn select(
    scope: &Scope,
    selectors: Vec<Selector>,
    window: Option<Window>,
) -> Result<Selected, Error> {
    let is_latest = window.is_none();
    let collector = Collector {
        step: window.as_ref().map_or(0, |w| w.step.as_millis() as i64),
        series: Mutex::default(),
        memory: Mutex::new(scope.reservation()),
    };
    let unanswered = gather(scope, selectors, window, &collector).await?;

    let mut series = collector.series.into_inner();
    if is_latest {
        // Two nodes can have a sample of a series while its poller changes.
        for data in series.values_mut() {
            data.buckets.drain(..data.buckets.len().saturating_sub(1));
        }
    }
    Ok(Selected {
        series,
        unanswered,
        memory: Arc::new(collector.memory),
    })
}

impl Selected {
    fn into_response(self) -> Selection {
        let series = self.series.into_iter().map(|(key, data)| SelectedSeries {
            node: key.target,
            metric: key.metric,
            labels: key.labels.into(),
            unit: data.series.unit,
            kind: data.series.kind,
            points: data.samples().collect(),
        });
        Selection {
            series: series.collect(),
            unanswered: self.unanswered,
        }
    }
}

/// Merges the parts and copies of each series.
struct Collector {
    /// In milliseconds.
    step: i64,
    series: Mutex<BTreeMap<SeriesKey, SeriesData>>,
    memory: Mutex<Reservation>,
}

impl Sink for Collector {
    const IS_STREAM: bool = false;

    async fn add(&self, data: SeriesData, provenance: Provenance) -> Result<(), Error> {
        let mut memory = self.memory.lock();
        memory.grow(data.buckets.len() * POINT_BYTES)?;
        match self.series.lock().entry(data.series.key.clone()) {
            Entry::Occupied(entry) => {
                let buckets = &mut entry.into_mut().buckets;
                merge(buckets, data.buckets, self.step, provenance);
            }
            Entry::Vacant(entry) => {
                // The key is a second copy of the description.
                memory.grow(2 * data.series.memory_bytes())?;
                entry.insert(data);
            }
        }
        Ok(())
    }
}

fn merge(buckets: &mut Vec<Bucket>, more: Vec<Bucket>, step: i64, provenance: Provenance) {
    let index = |bucket: &Bucket| bucket.time.div_euclid(step.max(1));
    if buckets.last().map(index) < more.first().map(index) {
        buckets.extend(more);
    } else if step == 0 || provenance == Provenance::Copy {
        union(buckets, more, step);
    } else {
        // The samples differ, so a step that both have is summarised from both.
        buckets.extend(more);
        buckets.sort_by_key(|bucket| bucket.time);
        buckets.dedup_by(|next, kept| {
            let is_same_step = index(next) == index(kept);
            if is_same_step {
                kept.merge(next);
            }
            is_same_step
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn originals_add_up_and_copies_do_not() {
        for (provenance, expected) in [(Provenance::Original, 2), (Provenance::Copy, 1)] {
            let mut buckets = vec![Bucket::sample(1, 1.0)];
            let more = vec![Bucket::sample(9, 1.0), Bucket::sample(10, 1.0)];
            merge(&mut buckets, more, 10, provenance);
            let counts = buckets.iter().map(|bucket| bucket.count);
            assert_eq!(Vec::from_iter(counts), [expected, 1]);
        }
    }
}
