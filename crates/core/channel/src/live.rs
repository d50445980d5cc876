//! Evaluates queries on a source, as samples arrive or at an interval.

use crate::input::Input;
use crate::pipeline::Origin;
use crate::plan::Plan;
use crate::results::Results;
use crate::{EVALUATION_WORK_MAX, Node, Sent, budget};
use peermon_model::names::NAME_LABEL;
use peermon_model::{Instant, LabelSet, Point, Series, SeriesId, Timestamp};
use peermon_promql::{Budget, Error, Grid, Partial};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The memory of the samples of all queries of one subscription.
const BUFFERS_BYTES_MAX: usize = 12 << 20;
/// The memory of one source's partial results, which are sent in one frame.
const PARTIALS_BYTES_MAX: usize = 4 << 20;
/// Results change with time alone. This is longer than a round of the collectors, so that it adds no
/// evaluations to theirs.
const REFRESH_INTERVAL: Duration = Duration::from_millis(1500);
/// Time for idle collectors to run, so that the first sum does not lack their series.
const WARM_UP: Duration = Duration::from_secs(1);
/// With new samples of more series than this, all results count as new.
const TRACED_SERIES_MAX: usize = 16;

/// The queries of a subscription that are not plain selectors.
#[derive(Debug)]
pub(crate) struct LiveQueries {
    local: Vec<LocalQuery>,
    parts: Option<Parts>,
    /// The work of all evaluations so far, in samples.
    work: usize,
}

impl LiveQueries {
    /// The results get IDs from `first_id`.
    pub(crate) fn new(
        plan: &Plan,
        node: &Node,
        first_id: u64,
        series_max: usize,
        now: Instant,
    ) -> LiveQueries {
        let count = plan.local.iter().chain(&plan.combined).flatten().count();
        let input = |query| Input::new(query, node, BUFFERS_BYTES_MAX / count);
        let results = Results::for_each(&plan.local, plan.hold, first_id);
        let local = plan
            .local
            .iter()
            .zip(results)
            .map(|(queries, results)| LocalQuery {
                inputs: queries.iter().map(input).collect(),
                results,
                schedule: Schedule::new(plan.pace(), now),
                arrived: BTreeMap::new(),
                skipped: 0,
            });
        let parts = (!plan.combined.is_empty()).then(|| Parts {
            inputs: plan.combined.iter().flatten().map(input).collect(),
            schedule: Schedule::new(Some(plan.period()), now + WARM_UP),
            series_max,
            latest: None,
            is_unsent: false,
            node: node.name.clone(),
            sent: Vec::new(),
            has_sent_changed: false,
        });
        LiveQueries {
            local: local.collect(),
            parts,
            work: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.local.is_empty() && self.parts.is_none()
    }

    pub(crate) fn inputs(&self) -> impl Iterator<Item = &Input> {
        let local = self.local.iter().flat_map(|query| &query.inputs);
        local.chain(self.parts.iter().flat_map(|parts| &parts.inputs))
    }

    pub(crate) fn inputs_mut(&mut self) -> impl Iterator<Item = &mut Input> {
        let local = self.local.iter_mut().flat_map(|query| &mut query.inputs);
        local.chain(self.parts.iter_mut().flat_map(|parts| &mut parts.inputs))
    }

    /// Returns whether a query has the series that it needs.
    pub(crate) fn is_matched(&self) -> bool {
        let is_matched = |q: &LocalQuery| !q.results.is_empty() || q.inputs[0].is_matched();
        let mut parts = self.parts.iter().flat_map(|parts| &parts.inputs);
        self.local.iter().any(is_matched) || parts.any(Input::is_matched)
    }

    pub(crate) fn dropped(&self) -> u64 {
        let inputs = self.inputs().map(|input| input.buffer.dropped());
        let results = self.local.iter().map(|q| q.skipped + q.results.dropped());
        inputs.chain(results).sum()
    }

    pub(crate) fn work(&self) -> usize {
        self.work
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let inputs = self.inputs().map(|input| input.buffer.memory_bytes());
        let results = self.local.iter().map(|query| query.results.memory_bytes());
        let partials = self.parts.iter().flat_map(|parts| &parts.latest).flatten();
        inputs
            .chain(results)
            .chain(partials.map(Partial::memory_bytes))
            .sum()
    }

    pub(crate) fn deadline(&self) -> Instant {
        let local = self.local.iter().map(LocalQuery::deadline);
        let parts = self.parts.iter().map(|parts| parts.schedule.due);
        local.chain(parts).min().unwrap_or(Instant::NEVER)
    }

    pub(crate) fn push(&mut self, point: &Point, origin: Origin) {
        for query in &mut self.local {
            query.push(point, origin);
        }
        if let Some(parts) = &mut self.parts
            && push_to_all(&mut parts.inputs, point)
        {
            parts.schedule.handle_sample(origin);
        }
    }

    /// Evaluates the queries that are due, and returns the samples to send.
    pub(crate) fn evaluate(
        &mut self,
        now: Instant,
        time: Timestamp,
        slowdown: u32,
    ) -> Result<Vec<Point>, Error> {
        let budget = budget();
        let mut points = Vec::new();
        for query in self.local.iter_mut().filter(|q| now >= q.deadline()) {
            query.evaluate(now, time, &budget, &mut points)?;
            query.schedule.advance(now, slowdown);
        }
        if let Some(parts) = self.parts.as_mut().filter(|p| now >= p.schedule.due) {
            parts.evaluate(time, &budget)?;
            parts.schedule.advance(now, slowdown);
        }
        self.work += EVALUATION_WORK_MAX - budget.samples_left();
        Ok(points)
    }

    pub(crate) fn has_partials(&self) -> bool {
        self.parts.as_ref().is_some_and(|parts| parts.is_unsent)
    }

    /// Returns the partial results if they have changed.
    pub(crate) fn poll_partials(&mut self) -> Option<Vec<Partial>> {
        let parts = self.parts.as_mut().filter(|parts| parts.is_unsent)?;
        parts.is_unsent = false;
        parts.latest.clone()
    }

    /// Returns the sent series of the partial results if they have changed.
    pub(crate) fn poll_sent(&mut self) -> Option<Vec<Sent>> {
        let parts = self.parts.as_mut()?;
        std::mem::take(&mut parts.has_sent_changed).then(|| parts.sent.clone())
    }
}

/// A query that the source evaluates alone.
#[derive(Debug)]
struct LocalQuery {
    /// One for each query of the computation.
    inputs: Vec<Input>,
    results: Results,
    schedule: Schedule,
    /// The series that have had a sample since the last evaluation, unless there is an interval.
    arrived: BTreeMap<SeriesId, Arc<Series>>,
    /// Samples that were replaced before an evaluation saw them.
    skipped: u64,
}

impl LocalQuery {
    fn deadline(&self) -> Instant {
        self.schedule.due.min(self.results.deadline())
    }

    fn push(&mut self, point: &Point, origin: Origin) {
        let was_matched = self.inputs[0].is_matched();
        if !push_to_all(&mut self.inputs, point) {
            return;
        }
        if !was_matched && self.inputs[0].is_matched() {
            // The first result does not wait for a long interval.
            self.schedule.due = Instant::ZERO;
        }
        self.schedule.handle_sample(origin);
        if self.schedule.interval.is_none() && !point.is_end() {
            let earlier = self
                .arrived
                .insert(point.series.id, Arc::clone(&point.series));
            self.skipped += u64::from(earlier.is_some());
        }
    }

    fn evaluate(
        &mut self,
        now: Instant,
        time: Timestamp,
        budget: &dyn Budget,
        points: &mut Vec<Point>,
    ) -> Result<(), Error> {
        let grid = Grid::instant(time.as_millis())?;
        let mut answers = Vec::new();
        for Input { query, buffer, .. } in &mut self.inputs {
            buffer.expire(grid.end());
            answers.push(query.evaluate(grid, buffer, budget)?.value.into_series());
        }

        // A new sample repeats its own result even if that is unchanged, but not those of others.
        let arrived = std::mem::take(&mut self.arrived);
        let repeats_all = self.schedule.interval.is_some() || arrived.len() > TRACED_SERIES_MAX;
        let repeats =
            |labels: &LabelSet| repeats_all || arrived.values().any(|s| may_cause(s, labels));
        let time = time.whole_millis();
        self.results
            .update(now, time, answers, repeats, budget, points)
    }
}

/// The source's share of the queries that combine nodes.
#[derive(Debug)]
struct Parts {
    inputs: Vec<Input>,
    schedule: Schedule,
    series_max: usize,
    /// The results of the parts of all queries, in order.
    latest: Option<Vec<Partial>>,
    is_unsent: bool,
    node: String,
    /// One for each result, unless all are empty.
    sent: Vec<Sent>,
    has_sent_changed: bool,
}

impl Parts {
    /// Fails rather than omit a series, which would make a sum wrong.
    fn evaluate(&mut self, time: Timestamp, budget: &dyn Budget) -> Result<(), Error> {
        let grid = Grid::instant(time.as_millis())?;
        let mut partials = Vec::new();
        let mut sent = Vec::new();
        for Input { query, buffer, .. } in &mut self.inputs {
            if buffer.dropped() > 0 {
                return Err(Error::Limit(
                    "the query needs too much memory; select fewer series or a shorter range"
                        .into(),
                ));
            }
            buffer.expire(grid.end());
            for part in query.plan(grid)?.parts() {
                partials.push(part.evaluate(buffer, budget)?);
                sent.push(Sent::of(&part.query, buffer, &self.node));
            }
        }

        let series = partials.iter().flat_map(Partial::labels).count();
        let bytes: usize = partials.iter().map(Partial::memory_bytes).sum();
        if series > self.series_max || bytes > PARTIALS_BYTES_MAX {
            return Err(Error::Limit(format!(
                "the query needs {series} series from one node, which is too many; select fewer \
                 series or nodes, or group by fewer labels"
            )));
        }
        if sent.iter().all(Sent::is_empty) {
            sent.clear();
        }
        self.has_sent_changed |= sent != self.sent;
        self.sent = sent;
        self.is_unsent |= self.has_sent_changed || self.latest.as_ref() != Some(&partials);
        self.latest = Some(partials);
        Ok(())
    }
}

/// The time of the next evaluation.
#[derive(Debug)]
struct Schedule {
    /// `None` evaluates whenever samples arrive.
    interval: Option<Duration>,
    due: Instant,
    /// Whether a round of the sampler made it due.
    is_sampled: bool,
}

impl Schedule {
    fn new(interval: Option<Duration>, due: Instant) -> Schedule {
        Schedule {
            interval,
            due,
            is_sampled: false,
        }
    }

    fn handle_sample(&mut self, origin: Origin) {
        self.is_sampled |= origin == Origin::Sampler;
        if self.is_sampled || self.interval.is_none() {
            self.due = Instant::ZERO;
        }
    }

    fn advance(&mut self, now: Instant, slowdown: u32) {
        let is_sampled = std::mem::take(&mut self.is_sampled);
        self.due = match self.interval {
            None => now + REFRESH_INTERVAL,
            // The sampler sets the pace, and the timer takes over only if it stops.
            Some(interval) if is_sampled => now + interval * slowdown * 2,
            Some(interval) => (self.due + interval).max(now + interval / 2),
        };
    }
}

/// Returns whether any of the queries selects the sample.
fn push_to_all(inputs: &mut [Input], point: &Point) -> bool {
    let mut is_selected = false;
    for input in inputs {
        is_selected |= input.push(point);
    }
    is_selected
}

/// Returns whether `series` agrees with a result in the labels that both have, except the name.
fn may_cause(series: &Series, result: &LabelSet) -> bool {
    result.iter().all(|(name, value)| {
        let own = series.key.label(name);
        name == NAME_LABEL || own.is_empty() || own == value
    })
}
