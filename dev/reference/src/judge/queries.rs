//! Compares the results of queries.

use super::circumstances::Circumstances;
use super::timeline::{Hole, Timeline, instance_of};
use super::{Findings, samples};
use crate::api::Labels;
use crate::compare::{Mismatch, Tolerance, Verdict, mismatches};
use crate::grammar::Query;
use crate::record::{Reply, Round};
use crate::span::Span;

/// Judges every answer of `round`.
pub(super) fn check(timeline: Timeline<'_>, round: &Round, found: &mut Findings) {
    let gaps = samples::gaps(timeline, round);
    samples::check(timeline, round, &gaps, found);

    let silent_holes = samples::holes(timeline, &gaps, false);
    let warned_holes = samples::holes(timeline, &gaps, true);
    for reply in &round.replies {
        let query = &timeline.scenario.queries[reply.query];
        let is_warned = !reply.actual.warnings.is_empty();
        let mut holes = samples::unscraped(timeline, query);
        holes.extend_from_slice(if is_warned {
            &warned_holes
        } else {
            &silent_holes
        });

        let comparison = Comparison {
            timeline,
            round,
            reply,
            query,
            holes: &holes,
        };
        comparison.count_points(found);
        comparison.judge(found);
    }
}

/// Returns whether the tolerance of `query` leaves open on which side of its filter `value` is.
pub(super) fn is_near_threshold(query: &Query, value: f64) -> bool {
    query.filter.as_ref().is_some_and(|filter| {
        query.tolerance.accepts(filter.threshold, value)
            || query.tolerance.accepts(value, filter.threshold)
    })
}

struct Comparison<'a> {
    timeline: Timeline<'a>,
    round: &'a Round,
    reply: &'a Reply,
    query: &'a Query,
    /// The samples whose absence makes this answer late or partial, rather than wrong.
    holes: &'a [Hole],
}

impl Comparison<'_> {
    fn judge(&self, found: &mut Findings) {
        let actual = &self.reply.actual;
        let mut all = mismatches(&self.reply.expected, actual, self.query.tolerance);
        all.retain(|mismatch| self.counts(mismatch, &[]));
        let is_affected = !all.is_empty();
        all.retain(|mismatch| self.counts(mismatch, self.holes));

        match Verdict::of(all, actual) {
            Verdict::Equal if !is_affected || actual.warnings.is_empty() => found.tally.equal += 1,
            Verdict::Equal | Verdict::Partial => found.tally.partial += 1,
            Verdict::Wrong(mismatches) => {
                found.tally.wrong += 1;
                for mismatch in &mismatches {
                    self.report(mismatch, found);
                }
            }
        }
    }

    fn count_points(&self, found: &mut Findings) {
        for (labels, points) in &self.reply.expected.series {
            for time in points.keys() {
                found.tally.points += 1;
                let is_compared = self.is_comparable(labels, *time, self.holes);
                found.tally.compared_points += usize::from(is_compared);
            }
        }
    }

    /// Returns `false` if two correct systems can have this mismatch, given `holes`.
    fn counts(&self, mismatch: &Mismatch, holes: &[Hole]) -> bool {
        let Mismatch::Point {
            labels,
            time,
            expected,
            actual,
        } = mismatch
        else {
            return true;
        };

        let only_value = expected.xor(*actual);
        let is_undecided = only_value.is_some_and(|value| is_near_threshold(self.query, value));
        let both = expected.zip(*actual);
        let is_close = both.is_some_and(|(a, b)| self.tolerance_at(labels, *time).accepts(a, b));
        !is_undecided && !is_close && self.is_comparable(labels, *time, holes)
    }

    /// `rate` extrapolates to an end of its window only over 1.1 mean intervals. It can fall short of
    /// that if a new poller's first sample shortens the mean, or a rule runs during a scrape.
    fn tolerance_at(&self, labels: &Labels, time: i64) -> Tolerance {
        let mut tolerance = self.query.tolerance;
        let time = self.timeline.record.time_of(time);
        let instance = instance_of(self.query, labels);
        let windows = self.query.reads.iter().filter(|read| read.window > 0);
        for read in windows.filter(|_| self.query.uses("counter")) {
            let window = Span::at(time).widen(f64::from(read.window + read.lag), 0.0);
            let mut targets = self.timeline.targets(&read.metric, instance).into_iter();
            let has_moved = targets.any(|target| self.timeline.pollers(target, window).len() > 1);
            if has_moved || self.query.uses("recorded") {
                tolerance.relative += self.timeline.interval() / f64::from(read.window);
            }
        }
        tolerance
    }

    fn is_comparable(&self, labels: &Labels, time: i64, holes: &[Hole]) -> bool {
        let time = self.timeline.record.time_of(time);
        let instance = instance_of(self.query, labels);
        (self.timeline).is_comparable(self.query, instance, time, holes)
    }

    fn report(&self, mismatch: &Mismatch, found: &mut Findings) {
        let mut instance = None;
        let mut evaluated = Span::new(0.0, self.round.time);
        if let Mismatch::Point { labels, time, .. } = mismatch {
            instance = instance_of(self.query, labels);
            evaluated = Span::at(self.timeline.record.time_of(*time));
        }

        let asked = self.round.asked;
        let mut circumstances =
            Circumstances::of_query(self.timeline, self.query, instance, evaluated, asked);
        circumstances.note("warned", !self.reply.actual.warnings.is_empty());
        let is_on_step = self.query.uses("subquery") && !self.reply.is_range;
        circumstances.note("on-subquery-step", is_on_step);

        let detail = format!(
            "node {} at {} s, about {} s: `{}`: {mismatch}",
            self.round.node, self.round.time, evaluated.end, self.query.expr,
        );
        found.add(mismatch.check(), &self.query.expr, circumstances, detail);
    }
}
