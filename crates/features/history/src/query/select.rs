//! The one way to read samples: from the nodes' latest values and stores, their replicas and the
//! external store.

use super::scope::{
    CONCURRENT_READS_MAX, NAME_BYTES, NAME_COPIES, Scope, mark_covered, time_range, unanswered,
};
use super::{Queries, archive};
use crate::peer::{READ_TIMEOUT, ReadLatest, ReadSamples};
use crate::ring;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use peermon_api::history::{HistorySource, UnansweredNode};
use peermon_api::select::{Select, SelectedSeries, Selection, check_selectors};
use peermon_api::{Caller, Error, Subscribe};
use peermon_model::names::INSTANCE;
use peermon_model::{NodeId, Selector, SeriesKey, Timestamp};
use peermon_runtime::{Reservation, blocking, is_live};
use peermon_storage::{RangeQuery, SeriesData, SeriesFilter};
use peermon_targets::Summary;
use peermon_timeseries::union;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The memory of a bucket and of the point that it becomes in a response.
const POINT_BYTES: usize = 64;

/// The times to select, and how each store summarises them.
#[derive(Clone, Debug)]
pub(super) struct Window {
    pub(super) range: Range<Timestamp>,
    /// The width of a bucket, or zero for samples and end markers.
    pub(super) step: Duration,
    /// Whether the buckets of a counter summarise its values instead of its rates.
    pub(super) totals: bool,
}

impl Window {
    /// Selects the samples in `range` as they are stored.
    pub(super) fn raw(range: Range<Timestamp>) -> Window {
        Window::summaries(range, 0)
    }

    /// Selects one summary of the values for every `step` seconds.
    pub(super) fn summaries(range: Range<Timestamp>, step: i64) -> Window {
        Window {
            range,
            step: Duration::from_secs(step as u64),
            totals: true,
        }
    }
}

/// The merged answers to one query.
pub(super) struct Selected {
    pub(super) series: BTreeMap<SeriesKey, SeriesData>,
    pub(super) unanswered: Vec<UnansweredNode>,
    /// Covers everything that was received. Keep it for as long as the series.
    pub(super) memory: Arc<Mutex<Reservation>>,
}

pub(super) async fn serve(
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
pub(super) async fn select(
    scope: &Scope,
    selectors: Vec<Selector>,
    window: Option<Window>,
) -> Result<Selected, Error> {
    if selectors.is_empty() {
        let message = "give at least one selector, such as cpu.busy";
        return Err(Error::BadRequest(message.into()));
    }
    check_selectors(&selectors)?;
    let mut request_memory = scope.reservation();
    request_memory.grow(selectors.iter().map(selector_cost).sum())?;

    let mut result = Selected {
        series: BTreeMap::new(),
        unanswered: Vec::new(),
        memory: Arc::new(Mutex::new(scope.reservation())),
    };
    let narrowed = scope.matching(&selectors);
    let is_empty = narrowed.targets.as_ref().is_some_and(Vec::is_empty)
        || window
            .as_ref()
            .is_some_and(|window| window.range.is_empty());
    if is_empty {
        return Ok(result);
    }

    let query = Query {
        filter: SeriesFilter {
            selectors,
            ..SeriesFilter::default()
        },
        window,
    };
    if scope.source != HistorySource::Archive {
        result.read_embedded(&narrowed, query.clone()).await?;
    }
    match query.stored() {
        Some(query) => result.read_archive(&narrowed, query).await?,
        None => result.keep_latest(),
    }

    // A name that only a matcher has is not a mistake if it has no series.
    let found: HashSet<_> = result.series.keys().map(|key| &key.target).collect();
    for name in &scope.unknown {
        if !found.contains(name) && narrowed.unknown.binary_search(name).is_ok() {
            result
                .unanswered
                .push(unanswered(name, "not a member".into()));
        }
    }
    result.unanswered.sort_by(|a, b| a.node.cmp(&b.node));
    Ok(result)
}

#[derive(Clone)]
struct Query {
    filter: SeriesFilter,
    window: Option<Window>,
}

impl Query {
    /// Returns the query for a store, or `None` if it asks for the latest values.
    fn stored(&self) -> Option<RangeQuery> {
        let window = self.window.clone()?;
        Some(RangeQuery {
            filter: self.filter.clone(),
            range: window.range,
            step: window.step,
            totals: window.totals,
        })
    }

    fn step_millis(&self) -> i64 {
        let window = self.window.as_ref();
        window.map_or(0, |window| window.step.as_millis() as i64)
    }
}

impl Selected {
    async fn read_embedded(&mut self, scope: &Scope, mut query: Query) -> Result<(), Error> {
        self.unanswered = scope.down.clone();
        let mut failed = self.ask(scope, scope.live.clone(), &query).await?;
        for (id, error) in &failed {
            self.report(&scope.name(*id), error.to_string());
        }

        // Another node may poll a member, for example through a batch scheduler.
        let members = scope.targets.iter().flatten();
        let members: Vec<_> = members
            .filter(|name| scope.unknown.binary_search(name).is_err())
            .cloned()
            .collect();
        let nodes = scope.table.nodes.iter();
        let pollers = nodes.filter(|node| is_live(node) && Summary::may_poll(node, &members));
        let pollers = pollers
            .map(|node| node.record.id)
            .filter(|id| !failed.contains_key(id));
        let pollers = pollers.collect();
        query.filter.targets = Some(members);
        failed.extend(self.ask(scope, pollers, &query).await?);

        // Replicas have no latest values.
        let silent = self.unanswered.iter().filter(|_| query.window.is_some());
        let silent = silent.map(|entry| &entry.node);
        let missing: Vec<_> = silent.chain(&scope.unknown).cloned().collect();
        if !missing.is_empty() {
            let mut holders = ring::holders(&scope.table, &missing);
            holders.retain(|id| !failed.contains_key(id));
            // The names of the targets that a missing node polled are not known here.
            let has_polled = scope.targets.is_none()
                && scope.table.nodes.iter().any(|node| {
                    Summary::polls_any(node) && missing.contains(&node.record.name.to_string())
                });
            query.filter.targets = (!has_polled).then_some(missing);
            query.filter.replicas = true;
            failed.extend(self.ask(scope, holders, &query).await?);
        }

        for (id, error) in failed {
            let node = scope.table.node(&id);
            if node.is_some_and(|node| Summary::may_poll(node, scope.targets.iter().flatten())) {
                self.report(&scope.name(id), error.to_string());
            }
        }
        Ok(())
    }

    /// Reads what the embedded stores lack.
    async fn read_archive(&mut self, scope: &Scope, mut query: RangeQuery) -> Result<(), Error> {
        let is_answered = self.unanswered.is_empty() && scope.unknown.is_empty();
        if scope.source != HistorySource::Archive && is_answered {
            query.range.end = self.complete_from(scope, &query);
        }
        if !query.range.is_empty() {
            query.filter.targets = scope.targets.clone();
            let found = archive::samples(scope, &query, &mut self.unanswered).await?;
            self.memory.lock().grow(found.iter().map(cost).sum())?;
            self.add(archive::NAME, found, query.step_millis());
        }
        Ok(())
    }

    /// Adds the answers of `nodes`, and returns the errors of those that failed.
    async fn ask(
        &mut self,
        scope: &Scope,
        nodes: Vec<NodeId>,
        query: &Query,
    ) -> Result<BTreeMap<NodeId, Error>, Error> {
        let memory = &Arc::clone(&self.memory);
        let mut answers = stream::iter(nodes)
            .map(|id| async move {
                let answer = tokio::time::timeout(READ_TIMEOUT, read(scope, id, query, memory));
                let timed_out = |_| Err(Error::Unavailable("timed out".into()));
                (id, answer.await.unwrap_or_else(timed_out))
            })
            .buffer_unordered(CONCURRENT_READS_MAX);

        let mut failed = BTreeMap::new();
        while let Some((id, answer)) = answers.next().await {
            match answer {
                Ok(Answer { found, lack }) => {
                    self.add(&scope.name(id), found, query.step_millis());
                    failed.extend(lack.map(|error| (id, error)));
                }
                Err(error @ Error::TooMany(_)) => return Err(error),
                Err(error) => {
                    failed.insert(id, error);
                }
            }
        }
        Ok(failed)
    }

    fn add(&mut self, holder: &str, found: Vec<SeriesData>, step: i64) {
        for data in found {
            mark_covered(&mut self.unanswered, &data.series.key.target, holder);
            match self.series.entry(data.series.key.clone()) {
                Entry::Occupied(entry) => union(&mut entry.into_mut().buckets, data.buckets, step),
                Entry::Vacant(entry) => {
                    entry.insert(data);
                }
            }
        }
    }

    /// Keeps one sample of each series. Two nodes can have one while its poller changes.
    fn keep_latest(&mut self) {
        for data in self.series.values_mut() {
            data.buckets.drain(..data.buckets.len().saturating_sub(1));
        }
    }

    fn report(&mut self, node: &str, error: String) {
        if self.unanswered.iter().all(|entry| entry.node != node) {
            self.unanswered.push(unanswered(node, error));
        }
    }

    /// Returns the start of the first step from which every live node has data.
    fn complete_from(&self, scope: &Scope, query: &RangeQuery) -> Timestamp {
        let step = query.step_millis().max(1);
        let mut starts = HashMap::new();
        for (key, data) in &self.series {
            let first = data.buckets.first().map_or(i64::MAX, |bucket| bucket.time);
            let start = starts.entry(&key.target).or_insert(query.range.end);
            *start = Timestamp::from_millis(first / step * step).min(*start);
        }
        let start = |id: &NodeId| *starts.get(&scope.name(*id)).unwrap_or(&query.range.end);
        let starts = scope.live.iter().map(start);
        starts.max().unwrap_or(query.range.end)
    }

    fn into_response(self) -> Selection {
        let series = self.series.into_iter().map(|(key, data)| SelectedSeries {
            node: key.target,
            metric: key.metric,
            labels: key.labels,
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

/// The series of one node.
struct Answer {
    found: Vec<SeriesData>,
    /// Why they have only their latest values, although a range was asked for.
    lack: Option<Error>,
}

/// Reads one node. `memory` grows with each item, so it also covers unfinished reads.
async fn read(
    scope: &Scope,
    id: NodeId,
    query: &Query,
    memory: &Mutex<Reservation>,
) -> Result<Answer, Error> {
    let mut query = query.clone();
    if scope.targets.is_some() {
        let own_name = || vec![scope.name(id)];
        query.filter.targets.get_or_insert_with(own_name);
    }

    scope.probe(id).await?;
    let mut request_memory = scope.reservation();
    let targets = query.filter.targets.iter().flatten();
    request_memory.grow(targets.map(|name| name.len() + NAME_BYTES).sum())?;

    let Some(stored) = query.stored().map(ReadSamples) else {
        let found = receive(scope, id, &ReadLatest(query.filter), memory).await?;
        return Ok(Answer { found, lack: None });
    };
    match receive(scope, id, &stored, memory).await {
        Err(error @ Error::NotFound(_)) if !scope.stored_only => {
            let latest = receive(scope, id, &ReadLatest(query.filter), memory).await?;
            Ok(Answer {
                found: resample(latest, &stored.0),
                lack: Some(error),
            })
        }
        result => result.map(|found| Answer { found, lack: None }),
    }
}

async fn receive(
    scope: &Scope,
    id: NodeId,
    request: &impl Subscribe<Item = SeriesData>,
    memory: &Mutex<Reservation>,
) -> Result<Vec<SeriesData>, Error> {
    let mut items = scope.cx.peer_subscribe(id, request).await?;
    let mut found = Vec::new();
    while let Some(data) = items.next().await.transpose()? {
        memory.lock().grow(cost(&data))?;
        found.push(data);
    }
    Ok(found)
}

/// Answers `query` like a store that holds only these samples.
fn resample(mut found: Vec<SeriesData>, query: &RangeQuery) -> Vec<SeriesData> {
    found.retain_mut(|data| {
        let mut resampler = query.resampler(data.series.kind);
        for bucket in &data.buckets {
            resampler.push(*bucket);
        }
        data.buckets = resampler.finish();
        !data.buckets.is_empty()
    });
    found
}

/// Returns the memory of a series in a result, whose key is a second copy of its description.
fn cost(data: &SeriesData) -> usize {
    2 * data.series.memory_bytes() + data.buckets.len() * POINT_BYTES
}

/// Returns the memory of a selector, and of the names of the targets that it lists.
fn selector_cost(selector: &Selector) -> usize {
    let names = selector.possible_values(INSTANCE).unwrap_or_default();
    let bytes: usize = names.iter().map(|name| name.len() + NAME_BYTES).sum();
    selector.memory_bytes() + bytes * NAME_COPIES
}
