//! Carries out an assignment on this node, using the series in the local store and those fetched from other stores.
//!
//! [`portions`] reads the series, [`merger`] joins the recordings of each, [`outages`] ends them where their member was down, and
//! [`report`] says what was missing. [`refresh`] reuses the steps of an earlier result.

mod merger;
mod outages;
mod portions;
mod refresh;
mod report;

use super::former;
use crate::reading::context::shared::Turn;
use crate::reading::context::task::Task;
use crate::reading::fetch::copies::Fetcher;
use crate::reading::merge::lost::{self, Lost};
use crate::reading::merge::series::to_stored;
use crate::reading::types::assignment::{Assignment, Work};
use crate::reading::types::batch::Batch;
use crate::reading::types::budget::{QueryBudget, api_error};
use crate::reading::types::downtime::Gaps;
use crate::reading::types::need::{self, Need};
use crate::reading::types::node_labels::NodeLabels;
use crate::reading::types::outcome::Outcome;
use crate::reading::types::window::{SampleRead, Window, dividing_time, messages};
use crate::store::worker::READ_TIMEOUT;
use peermon_api::Error;
use peermon_api::history::HistorySource;
use peermon_model::{Selector, SeriesKey, Timestamp};
use peermon_promql::{self as promql, Detail, Millis, Partial, Read, Storage, Visitor};
use peermon_runtime::now;
use peermon_storage::{Damage, TierCursor, TieredSeries};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use tokio::time::{Instant, timeout};

/// The estimated memory, in bytes, of one sample taken from the bus, including its entry in a lookup table.
const POINT_BYTES: usize = 64;
pub(crate) const SAFE_MODE: &str = "it is in safe mode";

impl Task {
    pub(crate) async fn evaluate_locally(
        &self,
        assignment: Assignment,
        deadline: Instant,
    ) -> Result<Outcome, Error> {
        // A read of samples can wait long for its consumer, so it has separate slots and cannot block PromQL
        // queries.
        let slots = match *self.work {
            Work::Parts(_) => &self.evaluator.evaluations,
            Work::Samples(_) | Work::Inputs(_) => &self.evaluator.scans,
        };
        let needs = self.work.needs().map_err(api_error)?;
        let gaps = self.find_gaps(&assignment, &needs).await;
        let slot = slots.acquire(&self.caller).await;
        let budget = self.budget(deadline);
        self.evaluator.cx.count("query.assignments", 1);
        if self.caller.client().is_some() {
            peermon_platform::allocator::expect_burst();
        }

        // If the result may be shared with other requests, subscribe to the bus to notice samples that make it
        // outdated. Subscribe before `catch_up` lets pending samples reach the store, so that no sample is missed:
        // each is either in the store when the evaluation reads it, or arrives in `batches`.
        let cx = &self.evaluator.cx;
        let batches = is_shareable(self, &assignment).then(|| cx.bus.subscribe());
        self.evaluator.catch_up().await;
        let waiting = match self
            .evaluator
            .results
            .join(cx, &self.work, &assignment, batches, &budget)
            .await?
        {
            Turn::Done(outcome) => return Ok(*outcome),
            Turn::Evaluate(waiting) => waiting,
        };

        let task = self.clone();
        let work = move |budget: &QueryBudget| {
            let _slot = slot;
            let mut storage = NodeStorage::new(&task, &assignment, &needs, budget);
            storage.lost.gaps = gaps;
            let outcome = Outcome {
                partials: storage.work()?,
                report: storage.finish()?,
                budget: budget.clone(),
            };
            waiting.offer(&task.evaluator.cx, &outcome);
            Ok(outcome)
        };
        budget.run(work).await
    }

    async fn find_gaps(&self, assignment: &Assignment, needs: &[Need]) -> Gaps {
        let needs = needs.iter().filter(|need| !need.is_present());
        if needs.clone().next().is_none() || self.source == HistorySource::Archive {
            return Gaps::new();
        }
        let holders = assignment
            .holders
            .keys()
            .map(|holder| holder.node)
            .chain(assignment.is_recorder.then_some(assignment.node))
            .collect();
        former::find_gaps(
            &self.evaluator.cx,
            &assignment.instances,
            span(needs),
            holders,
        )
        .await
    }
}

/// Returns whether identical requests may reuse the result of `assignment`. That requires that `task` is a rule's
/// instant query, and that the assignment reads no other node's store and includes no survey.
fn is_shareable(task: &Task, assignment: &Assignment) -> bool {
    let is_instant = matches!(&*task.work, Work::Parts(parts) if parts.iter().all(|part| part.grid.step().is_none()));
    let is_of_rule =
        task.caller.client().is_none() && task.source == HistorySource::Auto && !task.has_nodes;
    let is_local = assignment.is_recorder && assignment.holders.is_empty();
    is_instant
        && is_of_rule
        && is_local
        && assignment.survey.is_none()
        && assignment.survey_only.is_none()
        && task.evaluator.worker.is_restored()
}

/// Supplies the series of one assignment to the PromQL engine. Its methods block while they wait for a store.
struct NodeStorage<'a> {
    task: &'a Task,
    assignment: &'a Assignment,
    /// What all of the task's work reads.
    needs: &'a [Need],
    budget: &'a QueryBudget,
    wanted: Arc<Wanted>,
    lost: Lost,
    /// The store's record of damaged pages when the evaluation began. `is_damaged` compares it with the record at the
    /// end, to detect pages that were lost or replaced in between.
    damage: Damage,
    fetcher: RefCell<Fetcher<'a>>,
    metrics: RefCell<BTreeSet<String>>,
    unsent: RefCell<Batch>,
    trace: RefCell<Option<refresh::Trace>>,
}

/// The instances of an assignment, and the node labels needed to match selectors against their series.
struct Wanted {
    instances: Arc<BTreeSet<String>>,
    labels: NodeLabels,
}

/// One series that a read has found, with all its recordings merged into `data`.
struct Found {
    data: TieredSeries,
    /// Whether the series was recorded only by the member that it describes, like `cpu.busy`. Such a series stops
    /// whenever that member stops.
    stops_with_member: bool,
    /// Whether that member has been removed or revoked.
    is_of_removed: bool,
}

type Visit<'a, T> = dyn FnMut(T) -> Result<(), promql::Error> + 'a;

impl<'a> NodeStorage<'a> {
    fn new(
        task: &'a Task,
        assignment: &'a Assignment,
        needs: &'a [Need],
        budget: &'a QueryBudget,
    ) -> Self {
        let instances = assignment.instances.clone();
        let table = task.evaluator.cx.host.table();
        let has_labels = !task.work.ignores_daemons();
        let is_wanted = |name: &str| has_labels && instances.contains(name);
        let labels = match &*task.work {
            // A rule keeps these samples, and attaches the present labels to them.
            Work::Inputs(_) => NodeLabels::new(&table, is_wanted),
            _ => NodeLabels::since(&task.evaluator.cx, &table, need::since(needs), is_wanted),
        };
        let labels = match task.has_nodes {
            true => labels,
            false => labels.with_host_targets(&task.evaluator.cx),
        };
        NodeStorage {
            fetcher: RefCell::new(Fetcher::new(task, assignment)),
            lost: Lost::new(table, &instances, Arc::clone(&task.absences), now()),
            wanted: Arc::new(Wanted { instances, labels }),
            damage: task.evaluator.worker.damage(),
            metrics: RefCell::default(),
            unsent: RefCell::default(),
            trace: RefCell::default(),
            task,
            assignment,
            needs,
            budget,
        }
    }

    /// Does the task's work over the assigned instances. For a PromQL query, returns one partial result per part. For
    /// a read of samples, sends the samples to the task's `output` channel and returns an empty list.
    fn work(&self) -> Result<Vec<Partial>, promql::Error> {
        match &*self.task.work {
            Work::Parts(parts) => {
                let partials = parts.iter().map(|part| self.evaluate_part(part));
                return partials
                    .collect::<Result<_, _>>()
                    .map_err(|error| self.with_period(error));
            }
            Work::Samples(read) => self.send_samples(read)?,
            Work::Inputs(read) => {
                self.visit(&Need::of_inputs(read), &mut |found| self.send(&found.data))?;
            }
        }
        self.budget
            .wait(self.task.emit(self.unsent.take().take()))?;
        Ok(Vec::new())
    }

    /// Tells a query that has read nothing but rollups since when this node has samples.
    fn with_period(&self, mut error: promql::Error) -> promql::Error {
        if let promql::Error::NeedsSamples {
            since: since @ None,
            ..
        } = &mut error
        {
            let tiers = self.task.evaluator.cx.retention();
            let raw = tiers.iter().find(|tier| tier.tier == "raw");
            let oldest =
                raw.map(|raw| now().as_millis() - (raw.achieved_seconds * 1000.0) as Millis);
            // The oldest samples in the store can be those of other series.
            let read = span(self.needs.iter());
            *since = oldest.filter(|oldest| *oldest >= read.end);
        }
        error
    }

    /// Sends the series that `read` selects to the task's `output` channel. If raw samples exceed the memory limit,
    /// splits the time range in two and reads each piece separately.
    fn send_samples(&self, read: &SampleRead) -> Result<(), promql::Error> {
        let whole = Need::of_samples(read, read.window.as_ref());
        let mut windows = vec![(
            read.window.clone(),
            self.portions(&whole, &self.wanted.instances)?,
        )];
        while let Some((window, mut portions)) = windows.pop() {
            let need = Need::of_samples(read, window.as_ref());
            let result = self.visit_in_portions(&need, &mut portions, &mut |found| {
                let mut data = found.data;
                let Some(window) = &window else {
                    return self.send(&latest_sample(data));
                };
                let labels = &self.wanted.labels;
                labels.retain_matching(&read.selectors, &mut data);
                self.send(&window.apply(data))
            });

            let raw = window.filter(|window| window.step.is_zero());
            let time = raw
                .as_ref()
                .and_then(|raw| dividing_time(&raw.millis(), now().as_millis()));
            match (result, raw.zip(time.map(Timestamp::from_millis))) {
                (Err(promql::Error::Limit(_)), Some((Window { range, .. }, time))) => {
                    windows.push((Some(Window::raw(time..range.end)), portions.clone()));
                    windows.push((Some(Window::raw(range.start..time)), portions));
                }
                (result, _) => drop(result?),
            }
        }
        Ok(())
    }

    fn send(&self, data: &TieredSeries) -> Result<(), promql::Error> {
        let mut full = messages(data).filter_map(|message| self.unsent.borrow_mut().push(message));
        full.try_for_each(|batch| self.budget.wait(self.task.emit(batch)))
    }

    /// Gives a read the pages that the store has now.
    fn start_read(&self, cursor: TierCursor) -> Result<TierCursor, promql::Error> {
        let worker = &self.task.evaluator.worker;
        if let Some(store) = worker.idle_store() {
            return Ok(store.start_read(cursor));
        }
        self.wait_for_store(worker.start_read(cursor))
    }

    /// Blocks until `job`, which runs on the store's thread, has finished. The job first waits for the asking node's
    /// turn (`Worker::turn`), so that the queries of one node cannot fill the store's queue.
    fn wait_for_store<T>(
        &self,
        job: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, promql::Error> {
        let asker = self.task.caller.peer().unwrap_or(self.assignment.node);
        let in_turn = async {
            let _turn = self.task.evaluator.worker.turn(asker).await;
            job.await
        };
        self.budget.wait(async {
            let hung = |_| Error::Unavailable("the history store does not respond".into());
            timeout(READ_TIMEOUT, in_turn).await.map_err(hung)?
        })
    }
}

impl Storage for NodeStorage<'_> {
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), promql::Error> {
        let mut need = Need::of_selector(read);
        // `hours_within` lets `min_over_time` and `max_over_time` read hourly rollups. Allow that only if the request
        // reads all history (`Auto`). Otherwise some recordings, such as imports, may be discarded after
        // `extremes::are_certain` has relied on their values to decide that the rollups give an exact result.
        need.hours_within
            .take_if(|_| self.task.source != HistorySource::Auto);
        let mut is_found = false;
        // For an instant selector in a client's query, end a member's series wherever the member had an outage. For a
        // rule's query, let the last value before the outage stay valid, so that a reboot neither resolves an alert
        // nor restarts its `for` timer.
        let shows_outages = read.detail == Detail::Latest && self.task.caller.client().is_some();
        let mut outages: Option<Gaps> = None;
        self.visit(&need, &mut |found| {
            is_found = true;
            // A pushed series can have outlasted an outage without a new sample.
            let is_current = found.data.is_live && need.is_present();
            let may_have_outage =
                shows_outages && !is_current && self.may_have_outage(&found, &need);
            let mut data = found.data;
            self.trace_series(&need, &data);
            if may_have_outage {
                self.forbid_keeping();
                if outages.is_none() {
                    outages = Some(self.find_outages(&need)?);
                }
                let name = &data.series.key.target;
                if let Some(periods) = outages.as_ref().and_then(|all| all.get(name)) {
                    data = lost::end_at_outages(data, periods, found.is_of_removed);
                }
            }

            let described = Arc::clone(&data.series);
            let mut series = to_stored(data, peermon_model::LabelSet::new());
            if let Some(last) = series.samples.last().filter(|_| is_current) {
                series.lookback = series.lookback.max(read.end - last.time + 1);
            }
            let labels = &self.wanted.labels;
            labels.visit_labelled(&described.key, read, series, visit)
        })?;

        let name = read.selector.name().filter(|_| is_found);
        self.metrics.borrow_mut().extend(name.map(String::from));
        Ok(())
    }
}

impl Wanted {
    fn matches(&self, selectors: &[Selector], key: &SeriesKey) -> bool {
        self.instances.contains(&key.target)
            && selectors
                .iter()
                .any(|selector| self.labels.matches(selector, key))
    }
}

/// Returns the period that covers all `needs`, without the lookback of instant selectors.
fn span<'a>(needs: impl Iterator<Item = &'a Need> + Clone) -> Range<Millis> {
    let starts = needs.clone().map(|need| need.first);
    let ends = needs.map(|need| need.times.end().saturating_add(1));
    starts.min().unwrap_or(0)..ends.max().unwrap_or(0)
}

/// Keeps only the last sample. While a target moves, both the old and the new poller can supply a latest sample.
fn latest_sample(mut data: TieredSeries) -> TieredSeries {
    data.samples.drain(..data.samples.len().saturating_sub(1));
    data
}
