//! Reads the samples of the cluster, for every reader that does not use the PromQL engine.
//!
//! Evaluators are chosen and merge their series just as for a PromQL query, but then send the samples instead of
//! evaluating an expression. These readers therefore see the same data as PromQL does.

use crate::reading::Queries;
use crate::reading::assign::distribute::distribute;
use crate::reading::context::evaluator::TIMEOUT_MAX;
use crate::reading::context::scope::{Scope, time_range};
use crate::reading::context::task::Task;
use crate::reading::evaluate::dispatch::QUEUE_LENGTH;
use crate::reading::types::assignment::Work;
use crate::reading::types::outcome::Report;
use crate::reading::types::window::{SampleRead, Window};
use peermon_api::history::{HistoryGap, HistorySource, UnansweredNode};
use peermon_api::select::{Select, SelectedSeries, Selection, check_selectors};
use peermon_api::{Caller, Error};
use peermon_model::{Selector, SeriesKey};
use peermon_promql::Millis;
use peermon_runtime::{Reservation, blocking};
use peermon_storage::{SeriesData, TieredSeries};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// The estimated memory, in bytes, of one bucket that was read, plus the point that is made from it for the response.
const POINT_BYTES: usize = 96;
/// The estimated memory, in bytes, of one entry in [`Scan::positions`], which has an entry for each series read.
const POSITION_BYTES: usize = 40;

/// The result of [`select`]: all matching series with their samples, and the nodes that did not answer.
pub(crate) struct Selected {
    pub(crate) series: BTreeMap<SeriesKey, SeriesData>,
    pub(crate) unanswered: Vec<UnansweredNode>,
    pub(crate) gap: Option<HistoryGap>,
    /// The reservation for `series`, which must be kept for as long as the series are in memory.
    pub(crate) memory: Reservation,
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

/// Reads into memory the series that match `selectors`, for the instances in `scope`. `window` gives the time range
/// and how to summarise it. If it is `None`, returns the latest sample of each series that has not ended.
pub(crate) async fn select(
    scope: &Scope,
    selectors: Vec<Selector>,
    window: Option<Window>,
) -> Result<Selected, Error> {
    let mut scan = Scan::start(scope, selectors, window)?;
    let mut series = BTreeMap::new();
    let mut memory = scope.reservation();
    while let Some(part) = scan.next().await? {
        memory.grow(part.len() * POINT_BYTES)?;
        let entry = series.entry(part.series.key.clone());
        if matches!(entry, Entry::Vacant(_)) {
            // Reserve memory for the series' name and labels twice: they are in both the key and the value of
            // `series`.
            memory.grow(2 * part.series.memory_bytes())?;
        }
        let data = entry.or_insert_with(|| SeriesData {
            series: Arc::clone(&part.series),
            buckets: Vec::new(),
        });
        data.buckets
            .extend(part.buckets().map(|(_, bucket)| bucket));
    }
    Ok(Selected {
        series,
        unanswered: scan.unanswered,
        gap: scan.gap,
        memory,
    })
}

impl Selected {
    /// Returns the start and end of each period of the read for which no running node knows what `node` did.
    pub(crate) fn unknown(&self, node: &str) -> &[[peermon_model::Timestamp; 2]] {
        let entry = self.unanswered.iter().find(|entry| entry.node == node);
        entry.map_or(&[], |entry| &entry.unknown)
    }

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
            gap: self.gap,
        }
    }
}

/// A read that streams samples from the evaluators. They send only as fast as [`Scan::next`] is called, so the whole
/// result need not fit in memory. Dropping the scan stops the read on all nodes.
pub(crate) struct Scan {
    /// The nodes that did not answer. It is complete once [`Scan::next`] has returned `None`.
    pub(crate) unanswered: Vec<UnansweredNode>,
    /// The period for which the stores lack samples, which is known from the same moment.
    pub(crate) gap: Option<HistoryGap>,
    batches: mpsc::Receiver<Vec<TieredSeries>>,
    /// What remains of the last batch.
    parts: std::vec::IntoIter<TieredSeries>,
    task: Option<AbortOnDropHandle<Result<Report, Error>>>,
    /// For each series, the timestamp of the last sample that [`Scan::next`] has returned. The key is a hash of the
    /// series' key. `without_repeats` uses this to drop samples that arrive twice.
    positions: HashMap<u64, Millis>,
    hasher: RandomState,
    memory: Reservation,
}

impl Scan {
    /// Starts a background task that reads the series that match `selectors`, for the instances in `scope`. `window`
    /// gives the time range and how to summarise it, or is `None` for only the latest sample of each series.
    pub(crate) fn start(
        scope: &Scope,
        selectors: Vec<Selector>,
        window: Option<Window>,
    ) -> Result<Scan, Error> {
        if selectors.is_empty() {
            let message = "give at least one selector, such as cpu.busy";
            return Err(Error::BadRequest(message.into()));
        }
        check_selectors(&selectors)?;
        let mut request_memory = scope.reservation();
        request_memory.grow(selectors.iter().map(Selector::memory_bytes).sum())?;

        let is_empty = window.as_ref().is_some_and(|w| w.range.is_empty());
        let read = SampleRead {
            selectors,
            window,
            stored_only: scope.stored_only,
        };
        let (sender, batches) = mpsc::channel(QUEUE_LENGTH);
        let task = Task {
            output: Some(sender),
            ..Task::new(scope, Work::Samples(read))
        };
        let memory = scope.reservation();
        let scope = scope.clone();
        let work = async move {
            let _memory = request_memory;
            let total = distribute(&task, &scope, Instant::now() + TIMEOUT_MAX).await?;
            Ok(total.report)
        };
        Ok(Scan {
            unanswered: Vec::new(),
            gap: None,
            batches,
            parts: Default::default(),
            task: (!is_empty)
                .then(|| AbortOnDropHandle::new(peermon_platform::spawn(Box::pin(work)))),
            positions: HashMap::new(),
            hasher: RandomState::new(),
            memory,
        })
    }

    /// Returns the next chunk of samples of one series, or `None` at the end of the read. Chunks of different series
    /// can be interleaved, but those of one series come in order of time, and no sample comes twice.
    pub(crate) async fn next(&mut self) -> Result<Option<TieredSeries>, Error> {
        loop {
            while let Some(part) = self.parts.next() {
                if let Some(part) = self.without_repeats(part)? {
                    return Ok(Some(part));
                }
            }
            match self.batches.recv().await {
                Some(batch) => self.parts = batch.into_iter(),
                None => break,
            }
        }
        if let Some(task) = self.task.take() {
            let failed = |error| Error::Unavailable(format!("the read failed: {error}"));
            let report = task.await.map_err(failed)??;
            (self.unanswered, self.gap) = (report.unanswered, report.gap);
        }
        Ok(None)
    }

    /// Removes from `part`, a chunk of one series, the samples that the scan has already returned, and returns `None`
    /// if none remain. Repeats occur if a node fails in the middle of its answer, because the series is then read
    /// from a replica, from the start of the range.
    fn without_repeats(&mut self, mut part: TieredSeries) -> Result<Option<TieredSeries>, Error> {
        let hash = self.hasher.hash_one(&part.series.key);
        let position = self.positions.entry(hash).or_insert(Millis::MIN);
        part.rollups.retain(|(_, bucket)| bucket.time > *position);
        part.samples.retain(|(time, _)| *time > *position);
        let Some((_, last)) = part.buckets().next_back() else {
            return Ok(None);
        };
        *position = last.time;
        let bytes = self.positions.len() * POSITION_BYTES + part.len() * POINT_BYTES;
        self.memory.resize(bytes)?;
        Ok(Some(part))
    }
}
