//! The producing end of a subscription.

use crate::frame::{Encoder, Frame, Status};
use crate::live::LiveQueries;
use crate::pipeline::{Origin, Pipeline};
use crate::plan::Plan;
use crate::queue::Queue;
use crate::{EVALUATION_WORK_MAX, LEASE, Node, SERIES_MAX, failure};
use peermon_api::Error;
use peermon_api::query::{ReadWindow, WindowSeries};
use peermon_model::{Instant, LabelSet, Point, Selector, SeriesId, SeriesKey, Timestamp};
use peermon_promql::matches_series;
use std::collections::BTreeSet;
use std::time::Duration;

/// The work for one batch of input. Beyond this, intermediate values are skipped and counted.
const BATCH_WORK_MAX: usize = 2 * EVALUATION_WORK_MAX;
/// Samples between two chances to pause, unless a query must see them together.
const ROUND_SAMPLES_MAX: usize = 1024;
/// The first ID of results that share a stream with series of the bus, whose IDs stay below it.
const SHARED_FIRST_ID: u64 = 1 << 63;

/// A window of a query that the node's history can fill.
#[derive(Clone, Debug)]
pub struct Window {
    /// The request for its samples.
    pub request: ReadWindow,
    input: usize,
    selector: usize,
}

/// Runs the queries of one subscription and queues their output, until the lease expires.
///
/// Methods take the monotonic time `now`, and the wall-clock `time` at which queries are evaluated.
#[derive(Debug)]
pub struct Source {
    node: Node,
    selectors: Vec<Selector>,
    queries: LiveQueries,
    first_result_id: u64,
    /// The work that the queries had done before the batch that is being handled.
    work_before_batch: Option<usize>,
    error: Option<Error>,
    pipeline: Pipeline,
    /// The series that a sampler provides. Their samples on the bus are ignored.
    sampled: BTreeSet<SeriesId>,
    queue: Queue,
    encoder: Encoder,
    series_max: usize,
    missed: u64,
    may_lack_end_markers: bool,
    lacks_history: bool,
    slowdown: Option<u32>,
    reported: Option<Status>,
    expires: Instant,
}

impl Source {
    /// Starts a lease. Samples of series beyond the first `series_max` are dropped.
    pub fn new(plan: Plan, node: Node, series_max: usize, now: Instant) -> Source {
        let series_max = series_max.min(SERIES_MAX);
        // Small IDs take fewer bytes in a frame.
        let first_result_id = if plan.selectors.is_empty() {
            0
        } else {
            SHARED_FIRST_ID
        };
        Source {
            queries: LiveQueries::new(&plan, &node, first_result_id, series_max, now),
            pipeline: Pipeline::new(&plan, series_max),
            selectors: plan.selectors,
            node,
            first_result_id,
            work_before_batch: None,
            error: None,
            sampled: BTreeSet::new(),
            queue: Queue::default(),
            encoder: Encoder::default(),
            series_max,
            missed: 0,
            may_lack_end_markers: false,
            lacks_history: false,
            slowdown: None,
            reported: None,
            expires: now + LEASE,
        }
    }

    /// Lists the windows to fill with [`Source::restore`] before the first samples are handled.
    pub fn windows(&self, time: Timestamp) -> Vec<Window> {
        let mut windows = Vec::new();
        for (index, input) in self.queries.inputs().enumerate() {
            windows.extend(input.windows(time).map(|(selector, request)| Window {
                request,
                input: index,
                selector,
            }));
        }
        windows
    }

    /// Adds the stored samples of one series to a window.
    pub fn restore(&mut self, window: &Window, series: &WindowSeries) {
        if let Some(input) = self.queries.inputs_mut().nth(window.input) {
            input.restore(window.selector, series);
        }
    }

    /// Records that the node has a history, but that it could not fill the windows.
    pub fn handle_history_failure(&mut self) {
        self.lacks_history = true;
    }

    /// Handles the node's current labels. If a change affects the queries, the source fails, so that
    /// the subscriber starts again with the series that now match.
    pub fn handle_labels(&mut self, labels: &LabelSet) {
        let own = &self.node.labels;
        let mut matchers = self.selectors.iter().flat_map(Selector::matchers);
        let is_affected = own != labels
            && (!self.queries.is_empty()
                || matchers.any(|m| own.get(m.label()) != labels.get(m.label())));
        if is_affected {
            self.error = Some(Error::Unavailable("its labels have changed".into()));
        }
    }

    /// Extends the lease.
    pub fn handle_renewal(&mut self, now: Instant) {
        self.expires = now + LEASE;
    }

    /// Returns whether the lease has expired, in which case the caller drops the source.
    pub fn is_expired(&self, now: Instant) -> bool {
        now >= self.expires
    }

    /// Checks that the source still handles its input.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TooMany`] once an evaluation has exceeded a limit, [`Error::Conflict`] if
    /// the data did not suit a query, and [`Error::Unavailable`] after [`Source::handle_labels`].
    pub fn check(&self) -> Result<(), Error> {
        self.error.clone().map_or(Ok(()), Err)
    }

    /// Returns the time at which to call [`Source::handle_timeout`] and check the lease.
    pub fn deadline(&self) -> Instant {
        self.expires
            .min(self.pipeline.deadline())
            .min(self.queries.deadline())
    }

    /// Handles a batch of samples, which may include series that are not selected.
    pub fn handle_points(
        &mut self,
        now: Instant,
        time: Timestamp,
        points: &[Point],
        origin: Origin,
    ) {
        self.handle_points_while(now, time, points, origin, || true);
    }

    /// Like [`Source::handle_points`], but pauses between two rounds if `has_time` returns false.
    ///
    /// Returns the number of samples handled. Pass the rest before any other input.
    pub fn handle_points_while(
        &mut self,
        now: Instant,
        time: Timestamp,
        points: &[Point],
        origin: Origin,
        mut has_time: impl FnMut() -> bool,
    ) -> usize {
        let work_before = *self.work_before_batch.get_or_insert(self.queries.work());
        let mut rest = points;
        while !rest.is_empty() {
            let skips_values = self.queries.work() - work_before >= BATCH_WORK_MAX;
            let round;
            (round, rest) = rest.split_at(self.round_len(rest, skips_values));
            self.handle_round(now, time, round, origin);
            if !rest.is_empty() && !has_time() {
                return points.len() - rest.len();
            }
        }
        self.work_before_batch = None;
        points.len()
    }

    /// Evaluates queries and releases held samples, if they are due.
    pub fn handle_timeout(&mut self, now: Instant, time: Timestamp) {
        self.evaluate(now, time);
        self.pipeline.handle_timeout(now, &mut self.queue);
    }

    /// Records input that was lost before it reached the source.
    pub fn handle_missed(&mut self, count: u64) {
        self.missed += count;
        self.may_lack_end_markers = true;
    }

    /// Sets the factor by which the CPU budget lengthens the interval.
    pub fn set_slowdown(&mut self, slowdown: u32) {
        self.slowdown = (slowdown > 1).then_some(slowdown);
    }

    /// Ends the series for which `exists` is false.
    pub fn retain(&mut self, time: Timestamp, exists: impl Fn(SeriesId) -> bool) {
        self.sampled.retain(|id| exists(*id));
        if std::mem::take(&mut self.may_lack_end_markers) {
            for input in self.queries.inputs_mut() {
                input.end_missing(time, &exists);
            }
        }
        // Results have IDs of their own, and always end with a marker.
        let is_kept = |id: SeriesId| id.0 >= self.first_result_id || exists(id);
        self.pipeline.retain(is_kept, &mut self.queue);
    }

    /// Returns the current state.
    pub fn status(&self) -> Status {
        let dropped = self.queries.dropped() + self.pipeline.dropped() + self.queue.dropped();
        Status {
            matched: !self.pipeline.is_empty() || self.queries.is_matched(),
            dropped: self.missed + dropped,
            slowdown: self.slowdown,
            lacks_history: self.lacks_history,
        }
    }

    /// Estimates the memory that depends on the series and samples, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.queries.memory_bytes() + self.pipeline.memory_bytes() + self.queue.memory_bytes()
    }

    /// Returns whether there is anything to send.
    pub fn has_frame(&self) -> bool {
        !self.queue.is_empty()
            || self.queries.has_partials()
            || self.reported != Some(self.status())
    }

    /// Returns the next frame. Call it only when the stream can take one.
    pub fn poll_frame(&mut self) -> Option<Frame> {
        if !self.has_frame() {
            return None;
        }
        let mut frame = self.encoder.encode(&mut self.queue, self.series_max);
        let status = self.status();
        frame.status = (self.reported.replace(status) != Some(status)).then_some(status);
        frame.partials = self.queries.poll_partials();
        frame.sent = self.queries.poll_sent();
        Some(frame)
    }

    /// Queries must see the values of one round together, but every value of a series that occurs
    /// several times.
    fn round_len(&self, points: &[Point], skips_values: bool) -> usize {
        if self.queries.is_empty() {
            return points.len().min(ROUND_SAMPLES_MAX);
        }
        let mut seen = BTreeSet::new();
        let mut repeats = (0..points.len()).filter(|index| !seen.insert(points[*index].series.id));
        let end = repeats.nth(if skips_values { ROUND_SAMPLES_MAX } else { 0 });
        end.unwrap_or(points.len())
    }

    fn handle_round(&mut self, now: Instant, time: Timestamp, points: &[Point], origin: Origin) {
        for point in points {
            if origin == Origin::Sampler {
                self.sampled.insert(point.series.id);
            } else if !point.is_end() && self.sampled.contains(&point.series.id) {
                continue;
            }

            self.queries.push(point, origin);
            if self.selects(&point.series.key) {
                let queue = &mut self.queue;
                match origin {
                    Origin::Initial => {
                        self.pipeline
                            .pace(now, time.since(point.time), point, queue);
                    }
                    Origin::Bus => self.pipeline.pace(now, Duration::ZERO, point, queue),
                    Origin::Sampler => self.pipeline.pass(point, queue),
                }
            }
        }
        self.evaluate(now, time);
    }

    /// Returns whether a plain selector matches.
    fn selects(&self, key: &SeriesKey) -> bool {
        let selectors = self.selectors.iter();
        let mut selectors = selectors.filter(|one| !self.node.host_targets.hides(one, key));
        if self.node.labels.is_empty() || key.target != self.node.name {
            selectors.any(|selector| selector.matches(key))
        } else {
            selectors.any(|selector| matches_series(selector, key, &self.node.labels))
        }
    }

    fn evaluate(&mut self, now: Instant, time: Timestamp) {
        if self.error.is_some() || now < self.queries.deadline() {
            return;
        }
        match self.queries.evaluate(now, time, self.slowdown.unwrap_or(1)) {
            Ok(points) => {
                for point in &points {
                    self.pipeline.pass(point, &mut self.queue);
                }
            }
            Err(error) => self.error = Some(failure(error)),
        }
    }
}
