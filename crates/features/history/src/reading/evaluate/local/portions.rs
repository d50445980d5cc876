//! Divides a read into portions that fit in memory, and reads each from all stores.

use super::merger::{Merger, add_recording};
use super::{Found, NodeStorage, POINT_BYTES, Visit};
use crate::reading::fetch::copies::Copies;
use crate::reading::fetch::metrics;
use crate::reading::fetch::portions::{Overflow, Portion, Portions};
use crate::reading::merge::recordings::{Recorder, Recordings};
use crate::reading::merge::runs::{self, Logged, polls_selectors};
use crate::reading::types::budget::{before, engine_error};
use crate::reading::types::need::{Latest, Need};
use crate::reading::types::time::HOUR;
use peermon_model::{Point, SeriesKey, Timestamp};
use peermon_platform::clock::instant;
use peermon_promql::{self as promql, Millis};
use peermon_runtime::{Reservation, now};
use peermon_storage::{SeriesFilter, TierCursor, TierQuery, TieredSeries};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The fraction of the time left until the evaluation's deadline that fetching one portion from other stores may
/// take.
const FETCH_SHARE: f64 = 0.5;
/// The fraction of that time that listing the external store's metrics may take.
const LISTING_SHARE: f64 = 0.1;
/// How long one step of reading the local store may take. `scan` checks for a timeout or cancellation between steps,
/// so a read can be stopped even while it finds no matching series.
const READ_SLICE: Duration = Duration::from_millis(5);
/// If the period read from the external store is at most this long, its samples are never replaced by summaries to
/// save memory. For a longer period, summaries may be read if there are too many samples.
const EXACT_ARCHIVE_SPAN_MAX: Millis = 72 * HOUR;
/// The first portion of a selector of many metrics is this many times smaller, because one that is too large is
/// fetched in vain.
const MANY_METRICS_FACTOR: Millis = 16;

impl NodeStorage<'_> {
    /// Calls `visit` once for each series that `need` selects, after merging all recordings and copies of that
    /// series.
    pub(super) fn visit(
        &self,
        need: &Need,
        visit: &mut Visit<'_, Found>,
    ) -> Result<(), promql::Error> {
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
    pub(super) fn portions(
        &self,
        need: &Need,
        instances: &BTreeSet<String>,
    ) -> Result<Portions, promql::Error> {
        let archive_span = self.archive_span(need)?;
        let overflow = match archive_span {
            0 => Overflow::Shard,
            _ if !need.accepts_summaries => Overflow::Fail,
            span if span > EXACT_ARCHIVE_SPAN_MAX => Overflow::Summarise,
            _ => Overflow::Shard,
        };
        let selected = instances.iter().filter(|name| need.selects_instance(name));
        let mut span = need.detailed_span() + 2 * runs::MARGIN;
        if archive_span == 0 && need.selectors.iter().any(|one| one.name().is_none()) {
            span = span.saturating_mul(MANY_METRICS_FACTOR);
        }
        Ok(Portions::new(selected.cloned().collect(), span, overflow))
    }

    /// Returns how many milliseconds of the range of `need` must be read from the external store, or 0 if none.
    fn archive_span(&self, need: &Need) -> Result<Millis, promql::Error> {
        let fetcher = self.fetcher.borrow();
        if !fetcher.may_read_archive(need) {
            return Ok(0);
        }
        let times = fetcher.archive_times(need, self.assignment.is_recorder);
        let times = self.budget.wait(async { Ok(times.await) })?;
        Ok((times.end - times.start).max(0))
    }

    /// Reads `portions` one at a time, and passes each series to `visit`.
    ///
    /// Returns the keys of the series that were not passed to `visit`, because their rollups may not give the [exact
    /// minimum and maximum](extremes::are_certain). If the read fails by exceeding a limit, the unfinished portions
    /// stay in `portions`, so that the caller can retry them.
    pub(super) fn visit_in_portions(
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

    pub(super) fn is_wanted(&self, need: &Need, portion: &Portion, key: &SeriesKey) -> bool {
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

        let mut merger = Merger::new(self, need, portion, &points)?;
        let mut emit = |key: &SeriesKey, own: Option<TieredSeries>, others: Recordings| {
            let found = merger.merge(key, own, others, &runs.of(key));
            found.map_or(Ok(()), &mut *visit)
        };
        if self.has_store(need) {
            self.scan(need, self.cursor(need, portion, query), &mut |logged| {
                let key = &logged.series.key;
                let found = (!copies.is_empty()).then(|| copies.remove(key));
                let mut others = found.flatten().unwrap_or_default();
                for (import, data) in logged.imports {
                    add_recording(&mut others, import, data);
                }
                emit(key, logged.own, others)
            })?;
        }
        let mut copies = Vec::from_iter(copies);
        copies.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        for (key, recordings) in copies {
            emit(&key, None, recordings)?;
        }
        // Some series exist only on the bus. Iterate over `points` and not a hash map, whose random order would make
        // floating-point sums vary between queries.
        for point in &points {
            emit(&point.series.key, None, Recordings::new())?;
        }
        merger.finish(visit)
    }

    /// Returns a cursor over the series in the local store that `need` selects of `portion`.
    fn cursor(&self, need: &Need, portion: &Portion, query: TierQuery) -> TierCursor {
        let selectors = need.selectors.clone();
        let wanted = Arc::clone(&self.wanted);
        let shard = portion.shard;
        let metrics = need.metrics.clone();
        TierCursor::new(query, move |key| {
            shard.contains(key)
                && metrics.contains(&key.metric)
                && wanted.labels.matches_stored(&selectors, key)
        })
    }

    pub(super) fn has_store(&self, need: &Need) -> bool {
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
        if !fetcher.has_holders() && !fetcher.may_read_archive(need) {
            return Ok(copies);
        }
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
        let mut cursor = self.start_read(cursor)?;
        self.trace_pages(&cursor);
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

    fn reservation(&self) -> Reservation {
        let owner = self.task.caller.clone();
        self.task.evaluator.cx.memory.for_request(&owner)
    }
}
