//! Evaluates an assignment on this node, over its store and what other stores add to it.

use super::budget::{QueryBudget, before};
use super::choice::NodeLabels;
use super::copies::{Copies, Fetcher};
use super::lost::Lost;
use super::outcome::{Outcome, Report};
use super::promql::{all_reads, engine_error};
use super::read::ReadTiers;
use super::scope::unanswered;
use super::series::{merge, to_stored};
use super::task::{Assignment, Holder, Origin, Task};
use crate::store::worker::{HISTORY_OFF, READ_TIMEOUT};
use peermon_api::Error;
use peermon_model::names::INSTANCE;
use peermon_model::{Point, SeriesKey, Timestamp};
use peermon_promql::{
    self as promql, Budget, Detail, LOOKBACK, LOOKBACK_MAX, Millis, Read, Storage, StoredSeries,
    Visitor,
};
use peermon_runtime::{Reservation, now};
use peermon_storage::{
    self as storage, Listing, SeriesFilter, Store, TierCursor, TierQuery, TieredSeries,
};
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use tokio::time::{Instant, timeout};

/// A time this close to the local clock means the present, whatever the clock of the asking node.
const PRESENT_TOLERANCE: Millis = 10_000;
/// The memory of a latest value and of its entry in an index.
const POINT_BYTES: usize = 64;
/// The share of the remaining time that one read of the other stores may take.
const FETCH_SHARE: f64 = 0.5;

impl Task {
    pub(super) async fn evaluate_locally(
        &self,
        assignment: Assignment,
        deadline: Instant,
    ) -> Result<Outcome, Error> {
        let slot = self.evaluator.evaluations.acquire(&self.caller).await;
        // Let the recorder queue what has just been published.
        tokio::task::yield_now().await;

        let task = self.clone();
        let work = move |budget: &QueryBudget| {
            let _slot = slot;
            let storage = NodeStorage::new(&task, &assignment, budget);
            let parts = task.parts.iter();
            let partials = parts.map(|part| part.evaluate(&storage, budget));
            let partials = partials.collect::<Result<_, _>>()?;
            Ok(Outcome {
                partials,
                report: storage.finish()?,
                budget: budget.clone(),
            })
        };
        self.budget(deadline).run(work).await
    }
}

/// The series of the instances of one assignment. It blocks while it waits for a store.
struct NodeStorage<'a> {
    task: &'a Task,
    assignment: &'a Assignment,
    budget: &'a QueryBudget,
    wanted: Arc<Wanted>,
    lost: Lost,
    /// Whether the instances have series that this node recorded.
    is_holder: bool,
    fetcher: RefCell<Fetcher<'a>>,
    metrics: RefCell<BTreeSet<String>>,
}

/// The instances and the labels of their nodes.
struct Wanted {
    instances: BTreeSet<String>,
    labels: NodeLabels,
}

impl<'a> NodeStorage<'a> {
    fn new(task: &'a Task, assignment: &'a Assignment, budget: &'a QueryBudget) -> Self {
        let instances = assignment.instances.clone();
        let table = task.evaluator.cx.host.table();
        let labels = NodeLabels::new(&table, |name| instances.contains(name));
        let own = Holder {
            origin: Origin::Own,
            node: assignment.node,
        };
        let mut others = assignment.holders.clone();
        NodeStorage {
            is_holder: others.remove(&own).is_some(),
            fetcher: RefCell::new(Fetcher::new(task, others)),
            lost: Lost::new(&table, &instances, now(), &task.evaluator.wrong_clock),
            wanted: Arc::new(Wanted { instances, labels }),
            metrics: RefCell::default(),
            task,
            assignment,
            budget,
        }
    }

    /// Makes the survey, if one was asked for, and returns the report.
    fn finish(self) -> Result<Report, promql::Error> {
        let reads = all_reads(&self.task.parts)?;
        let survey = self.assignment.survey;
        let found = survey.map(|origin| self.survey(&reads, origin));
        let found = found.transpose()?.unwrap_or_default();

        let evaluator = &self.task.evaluator;
        let mut report = self.fetcher.into_inner().into_report();
        report.metrics = self.metrics.into_inner();
        let is_needed = self.is_holder || !found.is_empty();
        if is_needed && !evaluator.worker.is_enabled() && !reads.iter().all(is_present) {
            report.add_unanswered(unanswered(&evaluator.cx.host.name(), HISTORY_OFF.into()));
        }
        if !found.is_empty() {
            report.surveyed.insert(self.assignment.node, found);
        }
        Ok(report)
    }

    /// Lists the other instances that have series for the reads, without reading samples.
    fn survey(&self, reads: &[Read], origin: Origin) -> Result<BTreeSet<String>, promql::Error> {
        let cx = &self.task.evaluator.cx;
        let labels = NodeLabels::new(&cx.host.table(), |_| true);
        let selectors = reads.iter().map(|read| labels.for_store(&read.selector));
        let selectors = Vec::from_iter(selectors.collect::<BTreeSet<_>>());

        let mut found = BTreeSet::new();
        if self.task.evaluator.worker.is_enabled() {
            let start = reads.iter().map(|read| read.start - lookback(read)).min();
            let filter = SeriesFilter {
                selectors,
                targets: None,
                replicas: origin == Origin::Any,
            };
            let mut listing = Listing::own(filter, Timestamp::from_millis(start.unwrap_or(0)));
            while !listing.is_done() {
                let page;
                (page, listing) = self.resume(listing, |store, listing, deadline| {
                    store.list_label_values(listing, INSTANCE, deadline)
                })?;
                let bytes = page.iter().map(|name| name.len() + POINT_BYTES).sum();
                self.budget.reserve(bytes)?;
                found.extend(page);
            }
        } else {
            let points = cx.bus.select(&selectors);
            found.extend(points.iter().map(|point| point.series.key.target.clone()));
        }
        found.retain(|name| !self.wanted.instances.contains(name));
        Ok(found)
    }

    /// Runs one slice of a read on the store's thread. Members take turns.
    fn resume<P: Send + 'static, T: Send + 'static>(
        &self,
        position: P,
        read: fn(&Store, &mut P, std::time::Instant) -> Result<T, storage::Error>,
    ) -> Result<(T, P), promql::Error> {
        let evaluator = &self.task.evaluator;
        let asker = self.task.caller.peer().unwrap_or(self.assignment.node);
        let slice = async {
            let _turn = evaluator.worker.turn(asker).await;
            evaluator.worker.resume(position, read).await
        };
        self.budget.wait(async {
            let hung = |_| Error::Unavailable("the history store does not respond".into());
            timeout(READ_TIMEOUT, slice).await.map_err(hung)?
        })
    }

    fn reservation(&self) -> Reservation {
        let owner = self.task.caller.clone();
        self.task.evaluator.cx.memory.for_request(&owner)
    }

    /// Returns the values on the bus, if the read needs them.
    fn latest(&self, read: &Read, query: &TierQuery) -> Vec<Point> {
        let evaluator = &self.task.evaluator;
        if !self.is_holder || (evaluator.worker.is_enabled() && !is_present(read)) {
            return Vec::new();
        }
        let mut points = evaluator.cx.bus.select(&query.filter.selectors);
        points.retain(|point| self.wanted.matches(read, &point.series.key));
        if is_present(read) && !evaluator.worker.is_enabled() {
            // A sample that arrived after the query has replaced the one that it asks for.
            let end = Timestamp::from_millis(read.end);
            points.iter_mut().for_each(|p| p.time = p.time.min(end));
        }
        points.retain(|point| point.time.as_millis() <= read.end);
        points
    }

    /// Passes the series in the own store to `visit`, holding one page at a time.
    fn scan(
        &self,
        read: &Read,
        query: TierQuery,
        mut visit: impl FnMut(TieredSeries) -> Result<(), promql::Error>,
    ) -> Result<(), promql::Error> {
        let wanted = Arc::clone(&self.wanted);
        let read = read.clone();
        let mut cursor = TierCursor::new(query, move |key| wanted.matches(&read, key));
        let mut memory = self.reservation();
        while !cursor.is_done() {
            let page;
            (page, cursor) = self.resume(cursor, Store::read_tiers)?;
            let bytes: usize = page.iter().map(TieredSeries::memory_bytes).sum();
            // The engine's form of a series is a second copy.
            let bytes = 2 * bytes + cursor.memory_bytes();
            memory.resize(bytes).map_err(engine_error)?;
            page.into_iter().try_for_each(&mut visit)?;
        }
        Ok(())
    }

    /// Converts a series, and adds its value on the bus.
    fn convert(&self, read: &Read, data: TieredSeries, latest: Option<&Point>) -> StoredSeries {
        let labels = self.wanted.labels.of_series(&data.series.key);
        let mut series = to_stored(data, labels);
        if let Some(point) = latest {
            let time = point.time.as_millis();
            if series.samples.last().is_none_or(|last| last.time < time) {
                let value = point.value;
                series.samples.push(promql::Sample { time, value });
            }
            // A series that is on the bus has not ended, however rarely it is measured.
            if is_present(read) {
                series.lookback = series.lookback.max(read.end - time + 1);
            }
        }
        self.lost.complete(&mut series, read);
        series
    }
}

impl Storage for NodeStorage<'_> {
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), promql::Error> {
        let instances = self.wanted.instances.iter();
        let targets = instances.filter(|name| read.selector.matches_label(INSTANCE, name));
        let targets: Vec<_> = targets.cloned().collect();
        if targets.is_empty() {
            return Ok(());
        }
        let request = ReadTiers {
            query: TierQuery {
                filter: SeriesFilter {
                    selectors: vec![self.wanted.labels.for_store(&read.selector)],
                    targets: Some(targets),
                    replicas: false,
                },
                times: read.start..=read.end,
                resolution: read.resolution,
                lookback: lookback(read),
            },
        };

        let is_wanted = |key: &SeriesKey| self.wanted.matches(read, key);
        let mut copies = Copies::new(self.reservation(), &is_wanted);
        let deadline = before(self.budget.deadline(), FETCH_SHARE);
        let mut fetcher = self.fetcher.borrow_mut();
        (self.budget).wait(fetcher.fetch(&request, self.is_holder, deadline, &mut copies))?;
        let (mut copies, mut memory) = copies.into_parts();

        let points = self.latest(read, &request.query);
        (memory.grow(points.len() * POINT_BYTES)).map_err(engine_error)?;
        let mut latest: HashMap<_, _> = points.iter().map(|p| (&p.series.key, p)).collect();

        let mut lost_up: BTreeSet<_> = self.lost.up_keys().filter(is_wanted).collect();
        let mut is_found = false;
        let mut emit = |data: TieredSeries| {
            is_found = true;
            lost_up.remove(&data.series.key);
            let point = latest.remove(&data.series.key);
            visit(self.convert(read, data, point))
        };
        if self.is_holder && self.task.evaluator.worker.is_enabled() {
            self.scan(read, request.query, |data| {
                match copies.remove(&data.series.key) {
                    Some(copy) => emit(merge(data, &copy)),
                    None => emit(data),
                }
            })?;
        }
        copies.into_values().try_for_each(emit)?;
        // The map has no fixed order, and the order of a sum affects its last digits.
        for point in points.iter().filter(|p| latest.contains_key(&p.series.key)) {
            is_found = true;
            let data = TieredSeries::new(Arc::clone(&point.series));
            visit(self.convert(read, data, Some(point)))?;
        }
        for key in lost_up {
            is_found = true;
            let mut series = StoredSeries::new(self.wanted.labels.of_series(&key), Vec::new());
            self.lost.complete(&mut series, read);
            visit(series)?;
        }

        let name = read.selector.name().filter(|_| is_found);
        self.metrics.borrow_mut().extend(name.map(String::from));
        Ok(())
    }
}

impl Wanted {
    fn matches(&self, read: &Read, key: &SeriesKey) -> bool {
        self.instances.contains(&key.target) && self.labels.matches(&read.selector, key)
    }
}

/// Returns whether a read asks only for the current values.
fn is_present(read: &Read) -> bool {
    read.detail == Detail::Latest
        && read.end - read.start < LOOKBACK
        && (now().as_millis() - read.end).abs() <= PRESENT_TOLERANCE
}

/// Returns how far before a read the last sample of a series that is rarely measured can be.
fn lookback(read: &Read) -> Millis {
    match read.detail {
        Detail::Latest => LOOKBACK_MAX - LOOKBACK,
        Detail::Window => 0,
    }
}
