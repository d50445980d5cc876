//! Finds the samples of a query: in the nodes' latest values and stores, then in their replicas,
//! and then in the external store.

use super::archive;
use super::scope::{
    CONCURRENT_READS_MAX, NAME_BYTES, NAME_COPIES, SECONDS_MAX, Scope, mark_covered, unanswered,
};
use super::select::Window;
use crate::reading::peer::{ReadLatest, ReadSamples};
use crate::replication::ring;
use crate::store::worker::READ_TIMEOUT;
use crate::timestamp;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use peermon_api::history::{HistorySource, UnansweredNode};
use peermon_api::select::check_selectors;
use peermon_api::{Error, Stream, Subscribe};
use peermon_model::names::INSTANCE;
use peermon_model::{NodeId, Selector, Timestamp};
use peermon_runtime::is_live;
use peermon_storage::{RangeQuery, SeriesData, SeriesFilter};
use peermon_targets::Summary;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Nodes that a stream reads at the same time. Each has buffers that fill while the stream waits.
const STREAMED_READS_MAX: usize = 24;
/// A stream reads more samples than this from the external store one metric and target at a time.
const ARCHIVE_READ_SAMPLES_MAX: f64 = 100_000.0;

/// Receives the samples of a query.
pub(super) trait Sink: Sync {
    /// Whether it passes samples on instead of keeping them. It can then take any number, and makes
    /// the nodes wait.
    const IS_STREAM: bool;

    /// Takes a series or a part of one. [`Error::TooMany`] ends the query.
    fn add(
        &self,
        data: SeriesData,
        provenance: Provenance,
    ) -> impl Future<Output = Result<(), Error>> + Send;
}

/// Where samples come from. All originals arrive before the first copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Provenance {
    /// The node that recorded them. Each sample arrives once.
    Original,
    /// A replica or the external store. They may have arrived before.
    Copy,
}

/// Passes the matching series of the targets of `scope` that have samples in `window` to `sink`.
/// Without a window, it passes the latest sample of each series that has not ended.
///
/// Returns the nodes that did not answer. Dropping the future stops the reads on all nodes.
pub(super) async fn gather<S: Sink>(
    scope: &Scope,
    selectors: Vec<Selector>,
    window: Option<Window>,
    sink: &S,
) -> Result<Vec<UnansweredNode>, Error> {
    if selectors.is_empty() {
        let message = "give at least one selector, such as cpu.busy";
        return Err(Error::BadRequest(message.into()));
    }
    check_selectors(&selectors)?;
    let mut request_memory = scope.reservation();
    request_memory.grow(selectors.iter().map(selector_cost).sum())?;

    let narrowed = scope.matching(&selectors);
    let is_empty = narrowed.targets.as_ref().is_some_and(Vec::is_empty)
        || window
            .as_ref()
            .is_some_and(|window| window.range.is_empty());
    if is_empty {
        return Ok(Vec::new());
    }

    let filter = SeriesFilter {
        selectors,
        ..SeriesFilter::default()
    };
    let gathering = Gathering::new(&narrowed, window, sink);
    if scope.source != HistorySource::Archive {
        gathering.read_embedded(filter.clone()).await?;
    }
    if let Some(query) = gathering.range_query(&filter) {
        gathering.read_archive(query).await?;
    }

    // A name that only a matcher has is not a mistake if it has no series.
    let starts = gathering.starts.into_inner();
    let mut missing = gathering.unanswered.into_inner();
    for name in &scope.unknown {
        if starts.get(name).is_some_and(Option::is_none) {
            missing.push(unanswered(name, "not a member".into()));
        }
    }
    missing.sort_by(|a, b| a.node.cmp(&b.node));
    Ok(missing)
}

/// The state of one query.
struct Gathering<'a, S> {
    scope: &'a Scope,
    window: Option<Window>,
    sink: &'a S,
    unanswered: Mutex<Vec<UnansweredNode>>,
    /// The oldest time found, in Unix milliseconds, for each live or unknown target.
    starts: Mutex<HashMap<String, Option<i64>>>,
}

impl<'a, S: Sink> Gathering<'a, S> {
    fn new(scope: &'a Scope, window: Option<Window>, sink: &'a S) -> Self {
        let live = scope.live.iter().map(|id| scope.name(*id));
        let targets = live.chain(scope.unknown.iter().cloned());
        Gathering {
            scope,
            window,
            sink,
            unanswered: Mutex::default(),
            starts: Mutex::new(targets.map(|name| (name, None)).collect()),
        }
    }

    /// Returns the query for a store, or `None` if the latest values are wanted.
    fn range_query(&self, filter: &SeriesFilter) -> Option<RangeQuery> {
        let window = self.window.clone()?;
        Some(RangeQuery {
            filter: filter.clone(),
            range: window.range,
            step: window.step,
            totals: window.totals,
        })
    }

    async fn read_embedded(&self, mut filter: SeriesFilter) -> Result<(), Error> {
        let scope = self.scope;
        self.unanswered.lock().clone_from(&scope.down);
        let mut failed = self.ask(scope.live.clone(), &filter).await?;
        for (id, error) in &failed {
            self.report(*id, error);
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
        filter.targets = Some(members);
        failed.extend(self.ask(pollers, &filter).await?);

        let missing = self.missing_targets();
        if !missing.is_empty() {
            let mut holders = ring::holders(&scope.table, &missing);
            holders.retain(|id| !failed.contains_key(id));
            // The names of the targets that a missing node polled are not known here.
            let has_polled = scope.targets.is_none()
                && scope.table.nodes.iter().any(|node| {
                    Summary::polls_any(node) && missing.contains(&node.record.name.to_string())
                });
            filter.targets = (!has_polled).then_some(missing);
            filter.replicas = true;
            failed.extend(self.ask(holders, &filter).await?);
        }

        for (id, error) in failed {
            let node = scope.table.node(&id);
            if node.is_some_and(|node| Summary::may_poll(node, scope.targets.iter().flatten())) {
                self.report(id, &error);
            }
        }
        Ok(())
    }

    /// Returns the targets that other nodes may have data about.
    fn missing_targets(&self) -> Vec<String> {
        let unanswered = self.unanswered.lock();
        // Replicas have no latest values.
        let silent = unanswered.iter().filter(|_| self.window.is_some());
        let silent = silent.map(|entry| &entry.node);
        silent.chain(&self.scope.unknown).cloned().collect()
    }

    /// Reads `nodes`, and returns the errors of those that failed.
    async fn ask(
        &self,
        nodes: Vec<NodeId>,
        filter: &SeriesFilter,
    ) -> Result<BTreeMap<NodeId, Error>, Error> {
        let concurrency = if S::IS_STREAM {
            STREAMED_READS_MAX
        } else {
            CONCURRENT_READS_MAX
        };
        let mut outcomes = stream::iter(nodes)
            .map(|id| async move { (id, self.read(id, filter).await) })
            .buffer_unordered(concurrency);

        let mut failed = BTreeMap::new();
        while let Some((id, outcome)) = outcomes.next().await {
            match outcome {
                Ok(()) => {}
                Err(error @ Error::TooMany(_)) => return Err(error),
                Err(error) => {
                    failed.insert(id, error);
                }
            }
        }
        Ok(failed)
    }

    /// Reads one node. If its history is off, it supplies its latest values and still fails.
    async fn read(&self, id: NodeId, filter: &SeriesFilter) -> Result<(), Error> {
        let scope = self.scope;
        let mut filter = filter.clone();
        let name = scope.name(id);
        match &mut filter.targets {
            None if scope.targets.is_some() => filter.targets = Some(vec![name.clone()]),
            // A poller that is itself a target has already been asked about that one.
            Some(targets) if !filter.replicas && scope.live.contains(&id) => {
                targets.retain(|target| *target != name);
            }
            _ => {}
        }
        let provenance = if filter.replicas {
            Provenance::Copy
        } else {
            Provenance::Original
        };

        scope.probe(id).await?;
        let mut request_memory = scope.reservation();
        let targets = filter.targets.iter().flatten();
        request_memory.grow(targets.map(|name| name.len() + NAME_BYTES).sum())?;

        let deadline = Instant::now() + READ_TIMEOUT;
        let Some(stored) = self.range_query(&filter).map(ReadSamples) else {
            let latest = self.open(id, &ReadLatest(filter), deadline).await?;
            return self.receive(&name, latest, provenance, deadline).await;
        };
        match self.open(id, &stored, deadline).await {
            Ok(items) => self.receive(&name, items, provenance, deadline).await,
            Err(error @ Error::NotFound(_)) if !scope.stored_only => {
                let latest = self.open(id, &ReadLatest(filter), deadline).await?;
                let items = latest.map(move |data| Ok(resample(data?, &stored.0)));
                self.receive(&name, items.boxed(), provenance, deadline)
                    .await?;
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    async fn open(
        &self,
        id: NodeId,
        request: &impl Subscribe<Item = SeriesData>,
        deadline: Instant,
    ) -> Result<Stream<SeriesData>, Error> {
        let opened = timeout_at(deadline, self.scope.cx.peer_subscribe(id, request)).await;
        opened.map_err(|_| timed_out())?
    }

    /// Delivers the answer of one node. For a stream, whose consumer sets the pace and has its own
    /// time limit, each item extends the deadline.
    async fn receive(
        &self,
        holder: &str,
        mut items: Stream<SeriesData>,
        provenance: Provenance,
        mut deadline: Instant,
    ) -> Result<(), Error> {
        let mut has_begun = false;
        loop {
            match timeout_at(deadline, items.next()).await {
                Ok(Some(data)) => self.deliver(holder, data?, provenance).await?,
                Ok(None) => return Ok(()),
                // The query may be too large, or the node cut off. The others' answers still count.
                Err(_) if has_begun && !S::IS_STREAM => {
                    return Err(Error::Unavailable(
                        "timed out after a part of its answer; if the query is large, use a longer \
                         step, a shorter range or fewer series"
                            .into(),
                    ));
                }
                Err(_) => return Err(timed_out()),
            }
            has_begun = true;
            if S::IS_STREAM {
                deadline = Instant::now() + READ_TIMEOUT;
            }
        }
    }

    async fn deliver(
        &self,
        holder: &str,
        data: SeriesData,
        provenance: Provenance,
    ) -> Result<(), Error> {
        let Some(first) = data.buckets.first().map(|bucket| bucket.time) else {
            return Ok(());
        };
        let target = &data.series.key.target;
        mark_covered(&mut self.unanswered.lock(), target, holder);
        if let Some(start) = self.starts.lock().get_mut(target) {
            *start = Some(start.map_or(first, |start| start.min(first)));
        }
        self.sink.add(data, provenance).await
    }

    fn report(&self, id: NodeId, error: &Error) {
        let name = self.scope.name(id);
        let mut entries = self.unanswered.lock();
        if entries.iter().all(|entry| entry.node != name) {
            entries.push(unanswered(&name, error.to_string()));
        }
    }

    /// Reads what the embedded stores lack.
    async fn read_archive(&self, mut query: RangeQuery) -> Result<(), Error> {
        let scope = self.scope;
        let is_answered = self.unanswered.lock().is_empty() && scope.unknown.is_empty();
        if scope.source != HistorySource::Archive && is_answered {
            query.range.end = self.complete_from(&query);
        }
        if query.range.is_empty() {
            return Ok(());
        }
        query.filter.targets.clone_from(&scope.targets);
        if S::IS_STREAM {
            return self.stream_archive(query).await;
        }
        for data in self.call_archive(&query).await? {
            self.deliver(archive::NAME, data, Provenance::Copy).await?;
        }
        Ok(())
    }

    /// Divides a large read, because the external store answers each in one piece.
    async fn stream_archive(&self, mut query: RangeQuery) -> Result<(), Error> {
        // Rollups give the series and their sizes cheaply, but only for whole hours.
        let end = (query.range.end + Duration::from_hours(1)).min(timestamp(SECONDS_MAX));
        let summary = RangeQuery {
            range: query.range.start..end,
            step: Duration::from_secs(SECONDS_MAX as u64),
            ..query.clone()
        };
        let mut memory = self.scope.reservation();
        let mut samples = 0.0;
        let mut names = BTreeSet::new();
        for data in self.call_archive(&summary).await? {
            samples += data.buckets.iter().map(|b| b.count as f64).sum::<f64>();
            let key = &data.series.key;
            if names.insert((key.target.clone(), key.metric.clone())) {
                memory.grow(key.target.len() + key.metric.len() + 2 * NAME_BYTES)?;
            }
        }

        if !names.is_empty() && samples <= ARCHIVE_READ_SAMPLES_MAX {
            return self.stream_archive_part(&query).await;
        }
        for (target, metric) in names {
            query.filter.selectors = vec![Selector::named(&metric)];
            query.filter.targets = Some(vec![target]);
            self.stream_archive_part(&query).await?;
        }
        Ok(())
    }

    async fn stream_archive_part(&self, query: &RangeQuery) -> Result<(), Error> {
        let found = self.call_archive(query).await?;
        let mut memory = self.scope.reservation();
        memory.grow(found.iter().map(SeriesData::memory_bytes).sum())?;
        for data in found {
            memory.shrink(data.memory_bytes());
            self.deliver(archive::NAME, data, Provenance::Copy).await?;
        }
        Ok(())
    }

    async fn call_archive(&self, query: &RangeQuery) -> Result<Vec<SeriesData>, Error> {
        let mut failures = Vec::new();
        let Scope { cx, source, .. } = self.scope;
        let found = archive::samples(cx, *source, query, &mut failures).await?;
        let mut entries = self.unanswered.lock();
        if entries.iter().all(|entry| entry.node != archive::NAME) {
            entries.append(&mut failures);
        }
        Ok(found)
    }

    /// Returns the start of the first step from which every live node has data.
    fn complete_from(&self, query: &RangeQuery) -> Timestamp {
        let step = query.step_millis().max(1);
        let end = query.range.end;
        let starts = self.starts.lock();
        let starts = starts.values().map(|start| match start {
            Some(first) => Timestamp::from_millis(first / step * step).min(end),
            None => end,
        });
        starts.max().unwrap_or(end)
    }
}

fn timed_out() -> Error {
    Error::Unavailable("timed out".into())
}

/// Answers `query` like a store that holds only these samples.
fn resample(mut data: SeriesData, query: &RangeQuery) -> SeriesData {
    let mut resampler = query.resampler(data.series.kind);
    for bucket in &data.buckets {
        resampler.push(*bucket);
    }
    data.buckets = resampler.finish();
    data
}

/// Returns the memory of a selector, and of the names of the targets that it lists.
fn selector_cost(selector: &Selector) -> usize {
    let names = selector.possible_values(INSTANCE).unwrap_or_default();
    let bytes: usize = names.iter().map(|name| name.len() + NAME_BYTES).sum();
    selector.memory_bytes() + bytes * NAME_COPIES
}
