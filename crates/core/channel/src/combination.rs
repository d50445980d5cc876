//! Completes queries on the subscriber's node, from the partial results of the sources.

use crate::pipeline::Pipeline;
use crate::plan::{Computation, Plan};
use crate::queue::Queue;
use crate::results::{Answers, Results};
use crate::{budget, failure};
use peermon_api::Error;
use peermon_model::{Instant, Point, Timestamp};
use peermon_promql::{Budget, Combiner, Grid, MemoryStorage, Part, Partial};
use std::time::Duration;

/// The work of merging one series of a partial result, in samples.
const MERGE_WORK: usize = 64;

/// The queries of a subscription that read the series of several nodes.
#[derive(Debug)]
pub struct Combination {
    computations: Vec<Computation>,
    results: Vec<Results>,
    /// An empty combiner for each part of each query, which knows the shape of its results.
    shapes: Vec<Combiner>,
    pipeline: Pipeline,
    period: Duration,
}

impl Combination {
    /// Returns `None` if the sources evaluate all queries of the plan alone.
    pub fn new(plan: &Plan) -> Option<Combination> {
        if plan.combined.is_empty() {
            return None;
        }
        let mut shapes = Vec::new();
        for query in plan.combined.iter().flatten() {
            let divided = Grid::instant(0).and_then(|grid| query.plan(grid));
            let divided = divided.expect("the plan has checked the query");
            shapes.extend(divided.parts().iter().map(Part::combiner));
        }
        Some(Combination {
            computations: plan.combined.clone(),
            results: Results::for_each(&plan.combined, plan.hold, 0).collect(),
            shapes,
            pipeline: Pipeline::new(plan, usize::MAX),
            period: plan.period(),
        })
    }

    /// Returns the time between evaluations.
    pub fn period(&self) -> Duration {
        self.period
    }

    /// Returns whether what a source sent suits the queries.
    pub fn accepts(&self, partials: &[Partial]) -> bool {
        partials.len() == self.shapes.len()
            && self
                .shapes
                .iter()
                .zip(partials)
                .all(|(shape, part)| shape.check(part).is_ok())
    }

    /// Returns whether a query has had a result recently.
    pub fn has_results(&self) -> bool {
        !self.results.iter().all(Results::is_empty)
    }

    /// Counts the results that were dropped for lack of memory.
    pub fn dropped(&self) -> u64 {
        self.results.iter().map(Results::dropped).sum::<u64>() + self.pipeline.dropped()
    }

    /// Estimates the memory of the results, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.results
            .iter()
            .map(Results::memory_bytes)
            .sum::<usize>()
            + self.pipeline.memory_bytes()
    }

    /// Returns the samples and end markers to deliver, given the latest partial results of each
    /// source.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TooMany`] for a limit, and [`Error::Conflict`] if series clash.
    ///
    /// # Panics
    ///
    /// Panics if a source has fewer results than [`Combination::accepts`] requires.
    pub fn evaluate(
        &mut self,
        now: Instant,
        time: Timestamp,
        sources: &[&[Partial]],
    ) -> Result<Vec<Point>, Error> {
        let budget = budget();
        let time = time.whole_millis();
        let all_answers = self.answers(time, sources, &budget).map_err(failure)?;

        let mut points = Vec::new();
        for (results, answers) in self.results.iter_mut().zip(all_answers) {
            let updated = results.update(now, time, answers, |_| true, &budget, &mut points);
            updated.map_err(failure)?;
        }
        Ok(self.deliver(&points))
    }

    /// Ends all results, because they are no longer known, and returns their end markers.
    pub fn end(&mut self, now: Instant, time: Timestamp) -> Vec<Point> {
        let mut points = Vec::new();
        for results in &mut self.results {
            results.end(now, time, &mut points);
        }
        self.deliver(&points)
    }

    fn answers(
        &self,
        time: Timestamp,
        sources: &[&[Partial]],
        budget: &dyn Budget,
    ) -> Result<Vec<Answers>, peermon_promql::Error> {
        let grid = Grid::instant(time.as_millis())?;
        let mut position = 0;
        let mut all_answers = Vec::new();
        for queries in &self.computations {
            let mut answers = Vec::new();
            for query in queries {
                let plan = query.plan(grid)?;
                let mut combiners = Vec::new();
                for part in plan.parts() {
                    let partials = sources.iter().map(|partials| &partials[position]);
                    combiners.push(combine(part, partials, budget)?);
                    position += 1;
                }
                let answer = plan.finish(combiners, &MemoryStorage::default(), budget)?;
                answers.push(answer.value.into_series());
            }
            all_answers.push(answers);
        }
        Ok(all_answers)
    }

    fn deliver(&mut self, points: &[Point]) -> Vec<Point> {
        let mut queue = Queue::default();
        for point in points {
            self.pipeline.pass(point, &mut queue);
        }
        std::iter::from_fn(|| queue.pop()).collect()
    }
}

fn combine<'a>(
    part: &Part,
    partials: impl Iterator<Item = &'a Partial>,
    budget: &dyn Budget,
) -> Result<Combiner, peermon_promql::Error> {
    let mut combiner = part.combiner();
    for partial in partials {
        budget.spend(partial.labels().count() * MERGE_WORK)?;
        budget.reserve(combiner.add(partial.clone())?)?;
    }
    Ok(combiner)
}
