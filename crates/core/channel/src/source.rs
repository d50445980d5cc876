//! The producing end of a subscription.

use crate::complexity::Complexity;
use crate::derived::Derived;
use crate::frame::{Encoder, Frame, Status};
use crate::pipeline::{Origin, Pipeline, Sink};
use crate::plan::Plan;
use crate::queue::Queue;
use crate::{LEASE, SERIES_MAX};
use peermon_api::Error;
use peermon_expr::series::{Environment, Evaluator};
use peermon_model::{Instant, Point, Selector, SeriesId};
use std::collections::BTreeSet;

/// Results of an expression per batch of input. Beyond this, intermediate values are skipped.
const BATCH_RESULTS_MAX: usize = 50_000;
/// Samples between two chances to pause, unless an expression must see them together.
const ROUND_SAMPLES_MAX: usize = 1024;

/// Runs the handlers of one subscription and queues their output, until the lease expires.
#[derive(Debug)]
pub struct Source {
    selectors: Vec<Selector>,
    derived: Option<Derived>,
    filter: Option<Evaluator>,
    /// Whether the filter needs samples and has had none, as with a misspelled name.
    filter_lacks_input: bool,
    complexity: Option<Complexity>,
    /// The results of the batch that is being handled.
    batch_results: usize,
    pipeline: Pipeline,
    /// The series that a sampler provides. Their samples on the bus are ignored.
    sampled: BTreeSet<SeriesId>,
    queue: Queue,
    encoder: Encoder,
    series_max: usize,
    missed: u64,
    slowdown: Option<u32>,
    reported: Option<Status>,
    expires: Instant,
}

impl Source {
    /// Starts a lease. Samples of series beyond the first `series_max` are dropped.
    pub fn new(plan: Plan, series_max: usize, now: Instant) -> Source {
        let series_max = series_max.min(SERIES_MAX);
        Source {
            complexity: Complexity::new(&plan),
            batch_results: 0,
            selectors: plan.selectors,
            derived: plan
                .expression
                .map(|expression| Derived::new(plan.name, expression, plan.clear, plan.hold)),
            filter_lacks_input: plan
                .filter
                .as_ref()
                .is_some_and(|filter| !filter.reads_only_table()),
            filter: plan.filter,
            pipeline: Pipeline::new(plan.handlers, series_max, now),
            sampled: BTreeSet::new(),
            queue: Queue::default(),
            encoder: Encoder::default(),
            series_max,
            missed: 0,
            slowdown: None,
            reported: None,
            expires: now + LEASE,
        }
    }

    /// Returns whether the handlers read [`Environment::node`].
    pub fn reads_table(&self) -> bool {
        self.derived.is_some() || self.filter.is_some()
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
    /// Returns [`Error::TooMany`] once one evaluation of its expressions would take too long.
    pub fn check(&self) -> Result<(), Error> {
        self.complexity.as_ref().map_or(Ok(()), Complexity::check)
    }

    /// Returns the time at which to call [`Source::handle_timeout`] and check the lease.
    pub fn deadline(&self) -> Instant {
        let derived = self
            .derived
            .as_ref()
            .map_or(Instant::NEVER, Derived::deadline);
        self.expires.min(self.pipeline.deadline()).min(derived)
    }

    /// Handles a batch of samples, which may include series that are not selected.
    pub fn handle_points(
        &mut self,
        now: Instant,
        environment: Environment<'_>,
        points: &[Point],
        origin: Origin,
    ) {
        self.handle_points_while(now, environment, points, origin, || true);
    }

    /// Like [`Source::handle_points`], but pauses between two rounds if `has_time` returns false.
    ///
    /// Returns the number of samples handled. Pass the rest before any other input.
    pub fn handle_points_while(
        &mut self,
        now: Instant,
        environment: Environment<'_>,
        points: &[Point],
        origin: Origin,
        mut has_time: impl FnMut() -> bool,
    ) -> usize {
        let mut rest = points;
        while !rest.is_empty() {
            let round;
            (round, rest) = rest.split_at(self.round_len(rest));
            self.handle_round(now, environment, round, origin);
            self.batch_results += self.derived.as_ref().map_or(0, Derived::result_count);
            if !rest.is_empty() && !has_time() {
                return points.len() - rest.len();
            }
        }
        self.batch_results = 0;
        points.len()
    }

    /// Ends windows and releases held samples, if they are due.
    pub fn handle_timeout(&mut self, now: Instant, environment: Environment<'_>) {
        let sink = &mut Sink {
            environment,
            filter: self.filter.as_ref(),
            queue: &mut self.queue,
        };
        if let Some(derived) = self
            .derived
            .as_mut()
            .filter(|derived| now >= derived.deadline())
        {
            for point in derived.evaluate(now, environment, false) {
                self.pipeline.handle_point(now, &point, Origin::Bus, sink);
            }
        }
        self.pipeline.handle_timeout(now, sink);
    }

    /// Records input that was lost before it reached the handlers.
    pub fn handle_missed(&mut self, count: u64) {
        self.missed += count;
    }

    /// Sets the factor by which the CPU budget lengthens the interval.
    pub fn set_slowdown(&mut self, slowdown: u32) {
        self.slowdown = (slowdown > 1).then_some(slowdown);
    }

    /// Forgets the series for which `exists` is false.
    pub fn retain(&mut self, environment: Environment<'_>, exists: impl Fn(SeriesId) -> bool) {
        self.sampled.retain(|id| exists(*id));
        if let Some(complexity) = &mut self.complexity {
            complexity.retain(&exists);
        }
        for evaluator in self
            .derived
            .iter_mut()
            .flat_map(Derived::evaluators)
            .chain(&mut self.filter)
        {
            evaluator.retain(environment.now, &exists);
        }
        let sink = &mut Sink {
            environment,
            filter: None,
            queue: &mut self.queue,
        };
        // The results of an expression have IDs of their own, and always end with a marker.
        let is_derived = self.derived.is_some();
        self.pipeline.retain(|id| is_derived || exists(id), sink);
    }

    /// Returns the current state.
    pub fn status(&self) -> Status {
        let ignored = self.derived.as_ref().map_or(0, Derived::dropped);
        Status {
            matched: !self.pipeline.is_empty() && !self.filter_lacks_input,
            dropped: self.missed + ignored + self.pipeline.dropped() + self.queue.dropped(),
            slowdown: self.slowdown,
        }
    }

    /// Estimates the memory that depends on the series and samples, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.evaluators_bytes() + self.pipeline.memory_bytes() + self.queue.memory_bytes()
    }

    /// Returns whether there is anything to send.
    pub fn has_frame(&self) -> bool {
        !self.queue.is_empty() || self.reported != Some(self.status())
    }

    /// Returns the next frame. Call it only when the stream can take one.
    pub fn poll_frame(&mut self) -> Option<Frame> {
        if !self.has_frame() {
            return None;
        }
        let mut frame = self.encoder.encode(&mut self.queue, self.series_max);
        let status = self.status();
        frame.status = (self.reported.replace(status) != Some(status)).then_some(status);
        Some(frame)
    }

    fn evaluators_bytes(&self) -> usize {
        let derived = self.derived.as_ref().map_or(0, Derived::memory_bytes);
        derived + self.filter.as_ref().map_or(0, Evaluator::memory_bytes)
    }

    /// Expressions must see the values of one round together, but every value of a series that
    /// occurs several times.
    fn round_len(&self, points: &[Point]) -> usize {
        if !self.reads_table() {
            return points.len().min(ROUND_SAMPLES_MAX);
        }
        let skips_values = self.batch_results >= BATCH_RESULTS_MAX;
        let mut seen = BTreeSet::new();
        let mut repeats = (0..points.len()).filter(|index| !seen.insert(points[*index].series.id));
        let end = repeats.nth(if skips_values { ROUND_SAMPLES_MAX } else { 0 });
        end.unwrap_or(points.len())
    }

    fn handle_round(
        &mut self,
        now: Instant,
        environment: Environment<'_>,
        points: &[Point],
        origin: Origin,
    ) {
        if origin == Origin::Sampler {
            self.sampled
                .extend(points.iter().map(|point| point.series.id));
        }
        let held_bytes = self.evaluators_bytes();
        if let Some(complexity) = &mut self.complexity
            && !complexity.admit(points, &self.selectors, held_bytes, environment)
        {
            return;
        }

        let is_used = |point: &&Point| {
            origin == Origin::Sampler || point.is_end() || !self.sampled.contains(&point.series.id)
        };
        let points = points.iter().filter(is_used);
        if let Some(filter) = &mut self.filter {
            for point in points.clone() {
                self.filter_lacks_input &= !filter.push(point);
            }
        }

        let sink = &mut Sink {
            environment,
            filter: self.filter.as_ref(),
            queue: &mut self.queue,
        };
        let Some(derived) = &mut self.derived else {
            for point in points {
                if self
                    .selectors
                    .iter()
                    .any(|selector| selector.matches(&point.series.key))
                {
                    self.pipeline.handle_point(now, point, origin, sink);
                }
            }
            return;
        };

        let mut has_input = false;
        for evaluator in derived.evaluators() {
            for point in points.clone() {
                has_input |= evaluator.push(point);
            }
        }
        if has_input {
            for point in derived.evaluate(now, environment, true) {
                self.pipeline.handle_point(now, &point, origin, sink);
            }
        }
    }
}
