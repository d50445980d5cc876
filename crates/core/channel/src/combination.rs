//! Completes queries on the subscriber's node, from the partial results of the sources.

use crate::pipeline::Pipeline;
use crate::plan::{Computation, Plan};
use crate::queue::Queue;
use crate::results::{Answers, Results};
use crate::{Sent, budget, failure, sent};
use peermon_api::Error;
use peermon_model::{Instant, Point, Timestamp};
use peermon_promql::{Budget, Combine, Combiner, Grid, MemoryStorage, Part, Partial};
use std::borrow::Cow;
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
    combines: Vec<Combine>,
    pipeline: Pipeline,
    period: Duration,
}

/// What one source contributes to a [`Combination`].
#[derive(Clone, Copy, Debug)]
pub struct Share<'a> {
    /// The source's name.
    pub node: &'a str,
    /// Its latest results, which [`Combination::accepts`].
    pub partials: &'a [Partial],
    /// Their sent series.
    pub sent: &'a [Sent],
}

impl Combination {
    /// Returns `None` if the sources evaluate all queries of the plan alone.
    pub fn new(plan: &Plan) -> Option<Combination> {
        if plan.combined.is_empty() {
            return None;
        }
        let mut shapes = Vec::new();
        let mut combines = Vec::new();
        for query in plan.combined.iter().flatten() {
            let divided = Grid::instant(0).and_then(|grid| query.plan(grid));
            let divided = divided.expect("the plan has checked the query");
            shapes.extend(divided.parts().iter().map(Part::combiner));
            combines.extend(divided.parts().iter().map(|part| part.combine));
        }
        Some(Combination {
            computations: plan.combined.clone(),
            results: Results::for_each(&plan.combined, plan.hold, 0).collect(),
            shapes,
            combines,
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

    /// Returns the results of each source, without those that only repeat the series of other sources. Earlier `shares`
    /// are preferred.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Conflict`] if two results overlap in part, because a series would count twice.
    pub fn count_once<'a>(&self, shares: &[Share<'a>]) -> Result<Vec<Cow<'a, [Partial]>>, Error> {
        let mut all = Vec::from_iter(shares.iter().map(|share| Cow::Borrowed(share.partials)));
        for (part, combine) in self.combines.iter().enumerate() {
            if matches!(combine, Combine::Min | Combine::Max) {
                continue;
            }
            let sent = Vec::from_iter(shares.iter().map(|share| share.sent.get(part)));
            let repeats = sent::repeats(&sent).map_err(|position| {
                Error::Conflict(format!(
                    "some series are sent both to {} and to another node, and would count twice; select only \
                     one of those nodes, or use `peermon query`",
                    shares[position].node
                ))
            })?;
            for position in repeats {
                all[position].to_mut()[part] = Partial::default();
            }
        }
        Ok(all)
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
