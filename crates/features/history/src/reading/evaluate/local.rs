//! Carries out an assignment on this node, using the series in the local store and those fetched from other stores.

use super::former;
use crate::host_selector;
use crate::reading::context::scope::unanswered;
use crate::reading::context::shared::Turn;
use crate::reading::context::task::Task;
use crate::reading::fetch::copies::{Copies, Fetcher};
use crate::reading::fetch::metrics;
use crate::reading::fetch::portions::{Overflow, Portion, Portions};
use crate::reading::merge::lost::{self, Lost};
use crate::reading::merge::recordings::{Recorder, Recordings};
use crate::reading::merge::runs::{self, Logged, polls_selectors};
use crate::reading::merge::series::{merge, to_stored};
use crate::reading::merge::{extremes, imported};
use crate::reading::types::assignment::{Assignment, Work};
use crate::reading::types::budget::{QueryBudget, before, engine_error};
use crate::reading::types::downtime::Gaps;
use crate::reading::types::need::{self, Latest, Need};
use crate::reading::types::node_labels::NodeLabels;
use crate::reading::types::outcome::{Origin, Outcome, Report, Survey};
use crate::reading::types::time::{HOUR, MINUTE};
use crate::reading::types::window::{SampleRead, Window, dividing_time, messages};
use crate::recording::recorder::HEARTBEAT;
use crate::store::worker::{HISTORY_OFF, READ_TIMEOUT};
use peermon_api::Error;
use peermon_api::history::HistorySource;
use peermon_model::{Point, Selector, SeriesKey, Timestamp};
use peermon_platform::clock::instant;
use peermon_promql::{self as promql, Budget, Detail, Millis, Partial, Read, Storage, Visitor};
use peermon_runtime::{Reservation, now};
use peermon_storage::{Damage, Listing, SeriesFilter, Store, TierCursor, TierQuery, TieredSeries};
use peermon_timeseries::Bucket;
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The estimated memory, in bytes, of one sample taken from the bus, including its entry in a lookup table.
const POINT_BYTES: usize = 64;
/// The fraction of the time left until the evaluation's deadline that fetching one portion from other stores may
/// take.
const FETCH_SHARE: f64 = 0.5;
/// The fraction of that time that listing the external store's metrics may take.
const LISTING_SHARE: f64 = 0.1;
/// How long one step of reading the local store may take. `scan` checks for a timeout or cancellation between steps,
/// so a read can be stopped even while it finds no matching series.
const READ_SLICE: Duration = Duration::from_millis(5);
/// `find_outages` detects a member's outages as gaps in its [`HEARTBEAT`] series, which has a sample for each second
/// in which the daemon ran. If a query's range is at most this long, the raw samples are read. For a longer range,
/// one-minute rollups are read, which hide an outage that begins and ends within one minute.
const EXACT_OUTAGES_SPAN_MAX: Millis = 3 * HOUR;
/// If the period read from the external store is at most this long, its samples are never replaced by summaries to
/// save memory. For a longer period, summaries may be read if there are too many samples.
const EXACT_ARCHIVE_SPAN_MAX: Millis = 72 * HOUR;
pub(crate) const SAFE_MODE: &str = "it is in safe mode";
const DAMAGED: &str = "a page of its history was damaged";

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
        let gaps = self.find_gaps(&assignment).await;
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
        self.catch_up().await;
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
            let mut storage = NodeStorage::new(&task, &assignment, budget);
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

    async fn find_gaps(&self, assignment: &Assignment) -> Gaps {
        let mut needs = self.work.needs().unwrap_or_default();
        needs.retain(|need| !need.is_present() && self.source != HistorySource::Archive);
        if needs.is_empty() {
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
            span(&needs),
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
    budget: &'a QueryBudget,
    wanted: Arc<Wanted>,
    lost: Lost,
    /// The store's record of damaged pages when the evaluation began. `is_damaged` compares it with the record at the
    /// end, to detect pages that were lost or replaced in between.
    damage: Damage,
    fetcher: RefCell<Fetcher<'a>>,
    metrics: RefCell<BTreeSet<String>>,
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
}

type Visit<'a, T> = dyn FnMut(T) -> Result<(), promql::Error> + 'a;

impl<'a> NodeStorage<'a> {
    fn new(task: &'a Task, assignment: &'a Assignment, budget: &'a QueryBudget) -> Self {
        let instances = assignment.instances.clone();
        let table = task.evaluator.cx.host.table();
        let has_labels = !task.work.ignores_daemons();
        let labels = NodeLabels::new(&table, |name| has_labels && instances.contains(name));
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
            task,
            assignment,
            budget,
        }
    }

    /// Does the task's work over the assigned instances. For a PromQL query, returns one partial result per part. For
    /// a read of samples, sends the samples to the task's `output` channel and returns an empty list.
    fn work(&self) -> Result<Vec<Partial>, promql::Error> {
        match &*self.task.work {
            Work::Parts(parts) => parts
                .iter()
                .map(|part| part.evaluate(self, self.budget))
                .collect(),
            Work::Samples(read) => self.send_samples(read).map(|()| Vec::new()),
            Work::Inputs(read) => {
                self.visit(&Need::of_inputs(read), &mut |found| self.send(&found.data))?;
                Ok(Vec::new())
            }
        }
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
            let result = self.visit_in_portions(&need, &mut portions, &mut |found| match &window {
                Some(window) => self.send(&window.apply(found.data)),
                None => self.send(&latest_sample(found.data)),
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
        messages(data).try_for_each(|message| self.budget.wait(self.task.emit(message)))
    }

    /// Returns the report of the evaluation, which says what data was missing. If the assignment asks for a survey,
    /// also carries out the survey and adds its result to the report.
    fn finish(self) -> Result<Report, promql::Error> {
        let needs = self.task.work.needs()?;
        let survey = self.assignment.survey;
        let found = survey.map(|origin| self.survey(&needs, origin));
        let found = found.transpose()?.unwrap_or_default();

        let is_damaged = self.is_damaged(&needs)?;

        let evaluator = &self.task.evaluator;
        let mut report = self.fetcher.into_inner().into_report();
        report.metrics = self.metrics.into_inner();
        let is_needed =
            self.assignment.is_recorder || found.values().any(|finding| finding.has_series);
        if is_needed && !evaluator.worker.is_enabled() {
            report.without_history.insert(evaluator.cx.host.name());
        }
        if is_needed && !evaluator.worker.is_enabled() && !needs.iter().all(Need::is_present) {
            let reason = if evaluator.cx.is_in_safe_mode {
                SAFE_MODE
            } else {
                HISTORY_OFF
            };
            report.add_unanswered(unanswered(&evaluator.cx.host.name(), reason.into()));
        }
        if is_needed && is_damaged {
            report.add_unanswered(unanswered(&evaluator.cx.host.name(), DAMAGED.into()));
        }
        let times = span(&needs);
        for (name, gaps) in self.lost.gaps {
            let mut entry = unanswered(&name, "it was re-imaged".into());
            entry.unknown = gaps
                .iter()
                .map(|gap| {
                    [gap.start.max(times.start), gap.end.min(times.end)].map(Timestamp::from_millis)
                })
                .collect();
            report.add_unanswered(entry);
        }
        if !found.is_empty() {
            report.surveyed.insert(self.assignment.node, found);
        }
        Ok(report)
    }

    /// Returns whether this node's store has lost, through damage, a page that may have had samples for `needs`.
    fn is_damaged(&self, needs: &[Need]) -> Result<bool, promql::Error> {
        // `self.damage` is the store's record of damaged pages from the start of the evaluation. If the record has
        // changed since, a page was lost or replaced while the reads ran, so assume that they were affected.
        let damage = self.task.evaluator.worker.damage();
        if damage != self.damage || damage.missing == 0 {
            return Ok(damage != self.damage);
        }
        let times = Vec::from_iter(needs.iter().map(|need| need.times.clone()));
        let has_lost = move |store: &mut Store| Ok(times.iter().any(|one| store.has_lost(one)));
        self.wait_for_store(self.task.evaluator.worker.run(has_lost))
    }

    /// Lists the instances for which this node stores series that match `needs`, or series such as `up` that show
    /// when the instance was polled. Reads no samples.
    ///
    /// With `Origin::Any`, all replicas on this node are searched as well as its own log.
    fn survey(&self, needs: &[Need], origin: Origin) -> Result<Survey, promql::Error> {
        let evaluator = &self.task.evaluator;
        let labels = NodeLabels::new(&evaluator.cx.host.table(), |_| true);
        let selectors = needs.iter().flat_map(|need| &need.selectors);
        let selectors = Vec::from_iter(selectors.map(|selector| labels.for_store(selector)));
        let since = need::since(needs);
        let starts = needs
            .iter()
            .map(|need| Timestamp::from_millis(*need.times.start()));
        let start = starts.min().unwrap_or(since);
        let is_stored = needs.iter().any(|need| need.latest != Latest::Only);

        let only = &self.assignment.survey_only;
        let mut exposed = evaluator.held.exposed_instances(since);
        exposed.retain(|name| {
            only.as_ref()
                .is_none_or(|only| only.binary_search(name).is_ok())
        });
        let mut parts = vec![(Origin::Own, only.clone())];
        match exposed {
            _ if origin == Origin::Any => parts.push((Origin::Any, only.clone())),
            targets if targets.is_empty() => {}
            targets => parts.push((Origin::Any, Some(targets))),
        }
        let mut survey = Survey::new();
        for (origin, targets) in parts {
            for has_series in [false, true] {
                let filter = SeriesFilter {
                    selectors: match has_series {
                        true => selectors.clone(),
                        false => polls_selectors(),
                    },
                    targets: targets.clone(),
                    replicas: origin == Origin::Any,
                };
                let margin = if has_series { 0 } else { runs::MARGIN };
                let start = Timestamp::from_millis(start.as_millis() - margin);
                for name in self.instances(filter, is_stored.then_some(since.min(start)..start))? {
                    let finding = survey.entry(name).or_default();
                    finding.has_series |= has_series;
                    finding.origins.insert(origin);
                }
            }
        }
        // Omit this node's own instance, because the asking node knows that each member stores its own series.
        let own_name = evaluator.cx.host.name();
        survey.retain(|name, finding| *name != own_name || finding.origins.contains(&Origin::Any));
        Ok(survey)
    }

    /// Lists the instances that have series matching `filter` in the local store. If `lookback` is `None` or history
    /// is disabled on this node, searches the latest values on the bus instead.
    ///
    /// A stored series counts if it has samples after `lookback.end`. For a series with a long interval, such as an
    /// hourly poll, a sample within `lookback` is enough.
    fn instances(
        &self,
        filter: SeriesFilter,
        lookback: Option<Range<Timestamp>>,
    ) -> Result<BTreeSet<String>, promql::Error> {
        let evaluator = &self.task.evaluator;
        let Some(lookback) = lookback.filter(|_| evaluator.worker.is_enabled()) else {
            let points = evaluator.cx.bus.select(&filter.selectors).into_iter();
            let own = points.filter(|_| !filter.replicas);
            return Ok(own.map(|point| point.series.key.target.clone()).collect());
        };

        let mut found = BTreeSet::new();
        let mut listing =
            Listing::new(filter).since(lookback.end, lookback.end.since(lookback.start));
        while !listing.is_done() {
            let page;
            (page, listing) =
                self.wait_for_store(evaluator.worker.resume(listing, Store::list_series))?;
            for name in page.into_iter().map(|(series, _)| series.key.target) {
                let bytes = name.len() + POINT_BYTES;
                self.budget
                    .reserve(bytes * usize::from(found.insert(name)))?;
            }
        }
        Ok(found)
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

    fn reservation(&self) -> Reservation {
        let owner = self.task.caller.clone();
        self.task.evaluator.cx.memory.for_request(&owner)
    }

    /// Calls `visit` once for each series that `need` selects, after merging all recordings and copies of that
    /// series.
    fn visit(&self, need: &Need, visit: &mut Visit<'_, Found>) -> Result<(), promql::Error> {
        let needs = self.divide_by_metric(need)?;
        needs.iter().try_for_each(|one| self.visit_need(one, visit))
    }

    /// Returns `need` alone, unless it reads many metrics of many instances from the external store.
    fn divide_by_metric(&self, need: &Need) -> Result<Vec<Need>, promql::Error> {
        let whole = || Ok(vec![need.clone()]);
        if self.archive_span(need)? == 0 {
            return whole();
        }
        let instances = self.wanted.instances.iter();
        let selected = instances.filter(|name| need.selects_instance(name));
        let Some((selector, groups)) = metrics::plan(need, selected.count()) else {
            return whole();
        };

        let selector = self.wanted.labels.for_store(selector);
        let deadline = before(self.budget.deadline(), LISTING_SHARE);
        let listing = metrics::list(self.task, need, &selector, deadline);
        match self.budget.wait(async { Ok(listing.await) })? {
            Some(archived) => Ok(metrics::divide(need, archived, groups)),
            None => whole(),
        }
    }

    fn visit_need(&self, need: &Need, visit: &mut Visit<'_, Found>) -> Result<(), promql::Error> {
        let mut portions = self.portions(need, &self.wanted.instances)?;
        let uncertain = self.visit_in_portions(need, &mut portions, visit)?;
        if uncertain.is_empty() {
            return Ok(());
        }

        tracing::debug!(
            series = uncertain.len(),
            "reading samples, because rollups leave extremes in doubt"
        );
        let targets = BTreeSet::from_iter(uncertain.iter().map(|key| key.target.clone()));
        let samples = Need {
            hours_within: None,
            ..need.clone()
        };
        let mut portions = self.portions(&samples, &targets)?;
        self.visit_in_portions(&samples, &mut portions, &mut |found| {
            if uncertain.contains(&found.data.series.key) {
                visit(found)?;
            }
            Ok(())
        })?;
        Ok(())
    }

    /// Returns a queue that hands out, in portions, those of `instances` that `need` selects. Reading one portion at
    /// a time keeps the series fetched from other stores within the memory limit.
    fn portions(
        &self,
        need: &Need,
        instances: &BTreeSet<String>,
    ) -> Result<Portions, promql::Error> {
        let overflow = match self.archive_span(need)? {
            0 => Overflow::Shard,
            _ if !need.accepts_summaries => Overflow::Fail,
            span if span > EXACT_ARCHIVE_SPAN_MAX => Overflow::Summarise,
            _ => Overflow::Shard,
        };
        let selected = instances.iter().filter(|name| need.selects_instance(name));
        let span = need.detailed_span() + 2 * runs::MARGIN;
        Ok(Portions::new(selected.cloned().collect(), span, overflow))
    }

    /// Returns how many milliseconds of the range of `need` must be read from the external store, or 0 if none.
    fn archive_span(&self, need: &Need) -> Result<Millis, promql::Error> {
        let fetcher = self.fetcher.borrow();
        let times = fetcher.archive_times(need, self.assignment.is_recorder);
        let times = self.budget.wait(async { Ok(times.await) })?;
        Ok((times.end - times.start).max(0))
    }

    /// Reads `portions` one at a time, and passes each series to `visit`.
    ///
    /// Returns the keys of the series that were not passed to `visit`, because their rollups may not give the [exact
    /// minimum and maximum](extremes::are_certain). If the read fails by exceeding a limit, the unfinished portions
    /// stay in `portions`, so that the caller can retry them.
    fn visit_in_portions(
        &self,
        need: &Need,
        portions: &mut Portions,
        visit: &mut Visit<'_, Found>,
    ) -> Result<BTreeSet<SeriesKey>, promql::Error> {
        let mut uncertain = BTreeSet::new();
        let reads_archive = self.archive_span(need)? > 0;
        let has_copies = |name: &str| reads_archive || self.fetcher.borrow().has_holders_of(name);
        while let Some(portion) = portions.take(has_copies) {
            let query = self.tier_query(need, portion.instances.clone());
            let is_wanted = |key: &SeriesKey| self.is_wanted(need, &portion, key);
            match self.fetch(need, &query, &portion, &is_wanted) {
                Ok(copies) => {
                    portions.handle_fetched(&portion, copies.memory_bytes());
                    let visited = self.visit_portion(need, &portion, query, copies, visit);
                    uncertain.extend(visited.inspect_err(|_| portions.put_back(portion.clone()))?);
                }
                Err(promql::Error::Limit(_)) if portions.divide(portion.clone()) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(uncertain)
    }

    fn is_wanted(&self, need: &Need, portion: &Portion, key: &SeriesKey) -> bool {
        portion.contains(key)
            && need.metrics.contains(&key.metric)
            && self.wanted.matches(&need.selectors, key)
    }

    /// Builds the storage query that reads `need` for the instances in `targets`. If other stores have recordings
    /// too, the range is widened by [`runs::MARGIN`], because choosing among recordings needs the polls just outside
    /// it.
    fn tier_query(&self, need: &Need, targets: Vec<String>) -> TierQuery {
        let evaluator = &self.task.evaluator;
        let selectors = need.selectors.iter();
        let margin = match self.fetcher.borrow().has_holders() {
            true => runs::MARGIN,
            false => 0,
        };
        // Extend the end by `margin` only if this node's store is enabled. If it is disabled, this node's values come
        // from the bus, and `Self::latest` takes none from after the end of `need`.
        let end = need
            .times
            .end()
            .saturating_add(if evaluator.worker.is_enabled() {
                margin
            } else {
                0
            });
        TierQuery {
            filter: SeriesFilter {
                selectors: selectors
                    .map(|one| self.wanted.labels.for_store(one))
                    .collect(),
                targets: Some(targets),
                replicas: false,
            },
            times: need.times.start() - margin..=end,
            resolution: need.resolution,
            lookback: need.lookback,
        }
    }

    /// Reads a portion from the local store, merges each series with its `copies`, and passes the result to
    /// `visit`.
    ///
    /// Returns the keys of the series that were not passed to `visit`, because their rollups may not give the [exact
    /// minimum and maximum](extremes::are_certain). The caller must read those series from raw samples.
    fn visit_portion(
        &self,
        need: &Need,
        portion: &Portion,
        query: TierQuery,
        mut copies: Copies<'_>,
        visit: &mut Visit<'_, Found>,
    ) -> Result<Vec<SeriesKey>, promql::Error> {
        let evaluator = &self.task.evaluator;
        let own_name = evaluator.cx.host.name();
        let is_wanted = |key: &SeriesKey| self.is_wanted(need, portion, key);
        let runs = copies.take_runs(now().as_millis().min(*query.times.end()));
        let (mut copies, mut memory) = copies.into_parts();

        let mut points = self.latest(need, &query);
        points.retain(|point| {
            let key = &point.series.key;
            portion.contains(key) && need.metrics.contains(&key.metric)
        });
        memory
            .grow(points.len() * POINT_BYTES)
            .map_err(engine_error)?;
        let mut latest: HashMap<_, _> = points.iter().map(|p| (&p.series.key, p)).collect();
        let lost_up = self
            .lost
            .up_series()
            .filter(|_| need.latest != Latest::Only);
        let mut lost_up = Vec::from_iter(lost_up.filter(|series| is_wanted(&series.key)));
        // Add this node's own `up` to `lost_up`, the series that are produced even if no store has a sample of them.
        // If this node was down for the whole range, `Lost::complete` can then still fill its `up` with zeros.
        let own_up = lost::up_series(&own_name);
        let mut own_start = None;
        if self.has_store(need) && !need.is_present() && is_wanted(&own_up.key) {
            own_start = Some(
                self.budget
                    .wait(async { Ok(evaluator.store_start().await.of_host) })?,
            );
            lost_up.push(own_up);
        }
        let me = Recorder::Node(self.assignment.node);
        let mut uncertain = Vec::new();
        let mut emit = |key: &SeriesKey, own: Option<TieredSeries>, mut recordings: Recordings| {
            let point = if latest.is_empty() {
                None
            } else {
                latest.remove(key)
            };
            if own.is_none() && point.is_none() && recordings.is_empty() {
                return Ok(());
            }
            let own = with_point(own, point);
            if let Some(own) = own
                .as_ref()
                .filter(|own| own.series.is_built_in() && key.target == own_name)
            {
                keep_former_installations(&mut recordings, me, own);
            }
            lost_up.retain(|series| series.key != *key);
            if let Some(period) = &need.hours_within
                && !extremes::are_certain(
                    &Vec::from_iter(own.iter().chain(recordings.values())),
                    period,
                )
            {
                uncertain.push(key.clone());
                return Ok(());
            }

            let stops_with_member = (own.is_none() || key.target == own_name)
                && recordings.keys().all(|one| self.lost.is_subject(one, key));
            let Some(data) = self.combine(need, own, recordings, &runs.of(key), own_start) else {
                return Ok(());
            };
            visit(Found {
                data: TieredSeries {
                    is_live: point.is_some(),
                    ..data
                },
                stops_with_member,
            })
        };
        if self.has_store(need) {
            let selectors = need.selectors.clone();
            let wanted = Arc::clone(&self.wanted);
            let shard = portion.shard;
            let metrics = need.metrics.clone();
            let cursor = TierCursor::new(query, move |key| {
                shard.contains(key)
                    && metrics.contains(&key.metric)
                    && wanted.labels.matches_stored(&selectors, key)
            });
            self.scan(need, cursor, &mut |logged| {
                let Logged {
                    series,
                    own,
                    imports,
                } = logged;
                let mut others = copies.remove(&series.key).unwrap_or_default();
                for (import, data) in imports {
                    add_recording(&mut others, import, data);
                }
                emit(&series.key, own, others)
            })?;
        }
        for (key, recordings) in copies {
            emit(&key, None, recordings)?;
        }
        // Emit the series that exist only on the bus (`emit` skips those that it has already handled). Iterate over
        // `points` and not the hash map `latest`, whose random order would make floating-point sums vary between
        // queries.
        for point in &points {
            emit(&point.series.key, None, Recordings::new())?;
        }

        lost_up.into_iter().try_for_each(|series| {
            let data = self
                .lost
                .complete(TieredSeries::new(series), &need.times, true, own_start);
            if data.is_empty() {
                return Ok(());
            }
            visit(Found {
                data,
                stops_with_member: true,
            })
        })?;
        Ok(uncertain)
    }

    /// Returns the time up to which a gap in the [`HEARTBEAT`] series of the member `name` shows that the member was
    /// not running.
    ///
    /// If `name` is this node, that is when it last started or woke up. If `name` is a lost member, it is when the
    /// member was lost. For any other member the result is `None`, because heartbeats may be missing from a replica
    /// only because they have not been copied yet.
    fn outages_until(&self, name: &str) -> Option<Millis> {
        let evaluator = &self.task.evaluator;
        match name == evaluator.cx.host.name() {
            true => Some(evaluator.present_since.lock().as_millis()),
            false => self.lost.since(name),
        }
    }

    /// Returns whether the series `found` may have been interrupted, within the times of `need`, by an outage of
    /// the member that recorded it.
    fn may_have_outage(&self, found: &Found, need: &Need) -> bool {
        let series = &found.data.series;
        // `ALERTS` is exempt, because rules restore the state of their alerts from it after a restart, and an end
        // marker would make those alerts look resolved. `runs::end_abandoned_alerts` ends it after a long pause
        // instead.
        let can_end =
            found.stops_with_member && !series.has_own_time && series.key.metric != "ALERTS";
        can_end && self.outages_until(&series.key.target) > Some(*need.times.start())
    }

    /// Returns, for each member, the periods within `need.times` in which it was not running. These are the gaps in
    /// its [`HEARTBEAT`] series, which a running daemon records every second.
    fn find_outages(&self, need: &Need) -> Result<Gaps, promql::Error> {
        let is_long = need.times.end() - need.times.start() > EXACT_OUTAGES_SPAN_MAX;
        let resolution = if is_long { MINUTE } else { 0 };
        let heartbeats = Need {
            selectors: vec![host_selector(&HEARTBEAT.name)],
            resolution,
            reduction: need::reduction_to_buckets(resolution),
            latest: Latest::Never,
            ..need.clone()
        };

        let mut all = Gaps::new();
        self.visit(&heartbeats, &mut |found| {
            let key = &found.data.series.key;
            // Use the series only if it has no labels, like the heartbeat that the daemon records. An administrator
            // can push series with the same metric name and additional labels, and their gaps are not outages.
            let until = self.outages_until(&key.target);
            if let Some(until) = until.filter(|_| key.labels.is_empty()) {
                let mut outages = lost::outages(&found.data, until);
                outages.retain(|outage| outage.start < *need.times.end());
                all.insert(key.target.clone(), outages);
            }
            Ok(())
        })?;
        tracing::debug!(outages = ?all, "read the outages of members");
        Ok(all)
    }

    /// Merges the local recording (`own`) of a series with its other `recordings`, including imported history. Adds
    /// end markers, or zeros for `up`, where the member that the series describes was not running. Returns `None` if
    /// the result is empty.
    ///
    /// `targets` has the runs of the targets that may have produced the series, which decide whose recording is used
    /// at each time. `own_start` is when the history in this node's store begins, if known.
    fn combine(
        &self,
        need: &Need,
        mut own: Option<TieredSeries>,
        mut recordings: Recordings,
        targets: &[&runs::Runs],
        own_start: Option<Millis>,
    ) -> Option<TieredSeries> {
        let end = *need.times.end();
        let imported = imported::take(&mut recordings)
            .filter(|_| self.task.source != HistorySource::Collected);
        // Move `own` into `recordings`, for `runs::combine` to choose among them, only if there is another recording
        // or several nodes polled the series' target. Usually neither is the case, and `own` is used directly.
        if let Some(own) = own.take_if(|_| !recordings.is_empty() || !targets.is_empty()) {
            add_recording(&mut recordings, Recorder::Node(self.assignment.node), own);
        }
        let is_orphan = own.is_none() && self.lost.is_orphan(recordings.keys());
        let lost_at = self.lost.recorder_lost_at(&recordings);
        let mut data = match own {
            Some(own) => own,
            None if recordings.is_empty() => {
                TieredSeries::new(Arc::clone(&imported.as_ref()?.series))
            }
            None => runs::combine(recordings, targets),
        };
        if need.latest != Latest::Only {
            data = runs::end_abandoned_alerts(data, self.lost.now.min(end));
            self.lost.end_partial_result(&mut data, lost_at);
            data = self
                .lost
                .complete(up_to(data, end), &need.times, is_orphan, own_start);
        }

        let Some(imported) = imported else {
            return Some(data).filter(|data| !data.is_empty());
        };
        let times = need.since().as_millis()..=*need.times.end();
        Some(up_to(imported::combine(imported, data, &times), end)).filter(|data| !data.is_empty())
    }

    fn has_store(&self, need: &Need) -> bool {
        self.assignment.is_recorder
            && self.task.evaluator.worker.is_enabled()
            && need.latest != Latest::Only
    }

    /// Fetches a portion from the other stores. For each target that other nodes have polled, also reads the target's
    /// `up` series from the local store. The `up` of every poller is needed to choose whose samples to use at each
    /// time.
    ///
    /// `query` is the storage query for `need` and `portion`. Of the fetched series, only those that `is_wanted`
    /// accepts are kept for the result.
    fn fetch<'w>(
        &self,
        need: &Need,
        query: &TierQuery,
        portion: &Portion,
        is_wanted: &'w dyn Fn(&SeriesKey) -> bool,
    ) -> Result<Copies<'w>, promql::Error> {
        let mut copies = Copies::new(self.reservation(), is_wanted);
        let deadline = before(self.budget.deadline(), FETCH_SHARE);
        let mut fetcher = self.fetcher.borrow_mut();
        self.budget.wait(fetcher.fetch(
            need,
            query,
            portion,
            self.assignment.is_recorder,
            deadline,
            &mut copies,
        ))?;

        let targets = copies.polled_instances();
        if !targets.is_empty() && self.has_store(need) {
            let mut query = query.clone();
            query.filter.selectors = polls_selectors();
            query.filter.targets = Some(targets);
            let me = Recorder::Node(self.assignment.node);
            self.scan(need, TierCursor::new(query, |_| true), &mut |logged| {
                let added = logged.own.map(|own| copies.add_polls(me, own));
                added.unwrap_or(Ok(())).map_err(engine_error)
            })?;
        }
        Ok(copies)
    }

    /// Returns the latest samples on this node's bus that `need` selects. Returns none if `need.latest` says not to
    /// use the bus, or if this node does not record the assigned instances.
    fn latest(&self, need: &Need, query: &TierQuery) -> Vec<Point> {
        let evaluator = &self.task.evaluator;
        let is_needed = match need.latest {
            Latest::Never => false,
            Latest::WithoutStore => !evaluator.worker.is_enabled(),
            Latest::Also | Latest::Only => true,
        };
        if !self.assignment.is_recorder || !is_needed {
            return Vec::new();
        }
        let mut points = evaluator.cx.bus.select(&query.filter.selectors);
        points.retain(|point| self.wanted.matches(&need.selectors, &point.series.key));
        if need.latest == Latest::Only {
            return points;
        }

        let end = Timestamp::from_millis(*need.times.end());
        if need.is_present() && !evaluator.worker.is_enabled() {
            // With history disabled, the newest sample on the bus is the only sample of its series. If it is later
            // than the query's evaluation time (`end`), backdate it to `end`. Otherwise the filter below would drop
            // it, and the series would be missing from the result.
            points.iter_mut().for_each(|p| p.time = p.time.min(end));
        }
        points.retain(|point| point.time <= end);
        points
    }

    /// Reads the series that `cursor` selects from this node's store, and passes them to `visit` one at a time. Of
    /// `need`, only `hours_within` is used: the period in which hourly rollups may replace samples.
    fn scan(
        &self,
        need: &Need,
        cursor: TierCursor,
        visit: &mut Visit<'_, Logged>,
    ) -> Result<(), promql::Error> {
        let mut memory = self.reservation();
        let worker = &self.task.evaluator.worker;
        let cursor = cursor.with_hours_within(need.hours_within.clone());
        let mut cursor = self.wait_for_store(worker.start_read(cursor))?;
        while !cursor.is_done() {
            self.budget.check()?;
            let page = match cursor.read(instant() + READ_SLICE) {
                Ok(page) => page,
                Err(error) => self.wait_for_store(worker.handle_failed_read(error))?,
            };
            let bytes: usize = page.iter().map(TieredSeries::memory_bytes).sum();
            // Reserve twice the size of the page, because `visit` makes a converted copy of each series.
            let bytes = 2 * bytes + cursor.memory_bytes();
            if bytes > memory.bytes() {
                memory.resize(bytes).map_err(engine_error)?;
            }
            self.task
                .evaluator
                .cx
                .count("query.series_read", page.len() as u64);
            runs::by_series(page).try_for_each(&mut *visit)?;
        }
        Ok(())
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
            let may_have_outage = shows_outages && self.may_have_outage(&found, &need);
            let mut data = found.data;
            let is_live = data.is_live;
            if may_have_outage {
                if outages.is_none() {
                    outages = Some(self.find_outages(&need)?);
                }
                let name = &data.series.key.target;
                if let Some(periods) = outages.as_ref().and_then(|all| all.get(name)) {
                    data = lost::end_at_outages(data, periods);
                }
            }

            let labels = self.wanted.labels.of_series(&data.series.key);
            let mut series = to_stored(data, labels);
            if let Some(last) = series
                .samples
                .last()
                .filter(|_| is_live && need.is_present())
            {
                series.lookback = series.lookback.max(read.end - last.time + 1);
            }
            visit(series)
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
fn span(needs: &[Need]) -> Range<Millis> {
    let starts = needs.iter().map(|need| need.first);
    let ends = needs.iter().map(|need| need.times.end().saturating_add(1));
    starts.min().unwrap_or(0)..ends.max().unwrap_or(0)
}

/// Removes the data after `end`, the end of the requested range. `tier_query` reads up to [`runs::MARGIN`] beyond it,
/// but that data serves only to choose among the recordings of different pollers.
fn up_to(mut data: TieredSeries, end: promql::Millis) -> TieredSeries {
    if data.samples.is_empty() {
        let kept = data
            .buckets()
            .filter(|(width, bucket)| bucket.time - width <= end);
        return TieredSeries::from_buckets(Arc::clone(&data.series), Vec::from_iter(kept));
    }
    data.samples
        .truncate(data.samples.partition_point(|(time, _)| *time <= end));
    data
}

/// Inserts `data`, the samples that `recorder` measured, into `recordings`. If `recordings` already has a copy from
/// that recorder, the two copies are merged.
fn add_recording(recordings: &mut Recordings, recorder: Recorder, data: TieredSeries) {
    let copy = recordings.remove(&recorder);
    recordings.insert(recorder, copy.iter().fold(data, merge));
}

/// For a built-in series about this node (`me`), trims the `recordings` of other nodes and imports to the time before
/// the first sample of `own`, which this node recorded itself.
///
/// Samples from before `own` begins can be genuine: they may come from a former installation of the machine, or from
/// an import. Accepting samples from after that would let another node falsify this node's measurements.
fn keep_former_installations(recordings: &mut Recordings, me: Recorder, own: &TieredSeries) {
    let start = own
        .buckets()
        .next()
        .map_or(Millis::MAX, |(_, first)| first.first_time);
    recordings.retain(|recorder, data| {
        if *recorder != Recorder::Unknown && *recorder != me {
            data.rollups.retain(|(_, bucket)| bucket.time < start);
            data.samples.retain(|(time, _)| *time < start);
        }
        !data.is_empty()
    });
}

/// Appends `point`, the latest sample of a series on the bus, to the `stored` data of that series, unless the stored
/// data already reaches the point's timestamp.
fn with_point(stored: Option<TieredSeries>, point: Option<&Point>) -> Option<TieredSeries> {
    let Some(point) = point else {
        return stored;
    };
    let mut data = stored.unwrap_or_else(|| TieredSeries::new(Arc::clone(&point.series)));
    let time: Millis = point.time.as_millis();
    let last = data.buckets().next_back();
    if last.is_none_or(|(_, last)| last.time < time) {
        data.push(0, Bucket::sample(time, point.value));
    }
    Some(data)
}

/// Keeps only the last sample. While a target moves, both the old and the new poller can supply a latest sample.
fn latest_sample(mut data: TieredSeries) -> TieredSeries {
    data.samples.drain(..data.samples.len().saturating_sub(1));
    data
}
