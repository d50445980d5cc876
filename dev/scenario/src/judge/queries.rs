//! Checks the answers to the scenario's queries.

use super::scrapes::{Scrapes, SeriesEnd};
use super::{About, Report, second};
use crate::oracle::Oracle;
use crate::oracle::store::{Matrix, Store};
use crate::record::{Answer, Labels, Points, Round};
use crate::steps::Question;
use std::collections::BTreeSet;

/// The relative error of floating-point operations in another order.
const ROUNDING: f64 = 1e-9;

/// Reports each `failed-query`, `needless-warning`, `value`, `missing-series` and `extra-series`.
pub(super) fn check(oracle: &Oracle<'_>, round: &Round, report: &mut Report<'_>) {
    let scenario = report.scenario;
    let questions = scenario.questions(round.node, round.time);
    let is_disturbed = scenario
        .out_of_reach(round.node)
        .overlaps(round.time..round.finished + 1);
    let count = scenario.queries.len();

    for (index, (question, answer)) in questions.iter().zip(&round.answers).enumerate() {
        let labels = Labels::new();
        let about = About::other(&question.expr, &labels).asked_at(round.time);
        let asked = format!("node {} answers {}", round.node, question.expr);
        if let Some(error) = &answer.error {
            report.add(
                "failed-query",
                about,
                round.time,
                format!("{asked}: {error}"),
            );
        } else if !is_disturbed && !answer.warnings.is_empty() && index <= count {
            report.add(
                "needless-warning",
                about,
                round.time,
                format!("{asked}: {:?}", answer.warnings),
            );
        }
    }

    // The node is asked for the scrapes twice, because a fault can change what it sees meanwhile.
    let mut readings = vec![&round.answers[0], &round.answers[count + 1]];
    readings.dedup();
    let ends = SeriesEnd::possible_in(scenario);
    let mut stores = Vec::new();
    let mut is_complete = readings.len() == 1;
    for reading in readings
        .into_iter()
        .filter(|reading| reading.error.is_none())
    {
        let mut by_end = Vec::from_iter(ends.iter().map(|end| (*end, Store::default())));
        for scrapes in Scrapes::of_all_targets(scenario, reading) {
            is_complete &= scrapes.check(round, reading, questions[0].end, report);
            for (end, store) in &mut by_end {
                scrapes.add_to(store, scenario, *end);
            }
        }
        stores.extend(by_end.into_iter().map(|(_, store)| store));
    }

    for (question, answer) in questions.iter().zip(&round.answers).skip(1).take(count) {
        let all = oracle.complete.answer(question).unwrap_or_default();
        report.findings.coverage.points.total += all.values().map(Points::len).sum::<usize>();
        let expected = Vec::from_iter(stores.iter().flat_map(|store| store.answer(question)));
        if answer.error.is_none() && !expected.is_empty() {
            let comparison = Comparison {
                round,
                question,
                answer,
                expected,
                may_be_partial: scenario.may_be_partial(round, answer),
            };
            let unjudged = comparison.run(report);
            let is_judged = |point: &Point<'_>| {
                !unjudged.contains(point)
                    && (is_complete || value(&answer.series, *point).is_some())
            };
            report.findings.coverage.points.judged += points(&all).filter(is_judged).count();
        }
    }
}

/// A series and a time.
type Point<'a> = (&'a Labels, i64);

struct Comparison<'a> {
    round: &'a Round,
    question: &'a Question,
    answer: &'a Answer,
    /// The right answers. A point in which they differ is not judged.
    expected: Vec<Matrix>,
    may_be_partial: bool,
}

impl Comparison<'_> {
    /// Returns the points that could not be judged.
    fn run(&self, report: &mut Report<'_>) -> BTreeSet<Point<'_>> {
        let Round {
            node, time: asked, ..
        } = *self.round;
        let mut unjudged = BTreeSet::new();
        let mut reported = BTreeSet::new();
        for point in points(&self.expected[0]).chain(points(&self.answer.series)) {
            let actual = value(&self.answer.series, point);
            let expected = value(&self.expected[0], point);
            let is_certain = self.expected[1..]
                .iter()
                .all(|other| is_equal(value(other, point), expected));
            let check = match (expected, actual) {
                _ if is_certain && is_equal(expected, actual) => continue,
                _ if !is_certain || (self.may_be_partial && actual.is_none()) => {
                    unjudged.insert(point);
                    continue;
                }
                (_, None) => "missing-series",
                (None, _) => "extra-series",
                _ => "value",
            };
            let (labels, time) = point;
            if reported.insert((check, labels)) {
                let expr = &self.question.expr;
                let warnings = &self.answer.warnings;
                let detail = format!(
                    "asked at {asked} s for {expr}, node {node} has {actual:?} instead of {expected:?}, with the warnings {warnings:?}"
                );
                // A complete answer must follow from the node's samples, whatever has failed.
                let about = About::other(expr, labels)
                    .asked_at(asked)
                    .harmless_if(check == "missing-series" && !warnings.is_empty());
                if self.may_be_partial {
                    report.add(check, about, second(time), detail);
                } else {
                    report.fail(check, about, second(time), detail);
                }
            }
        }
        unjudged
    }
}

fn points(matrix: &Matrix) -> impl Iterator<Item = Point<'_>> {
    matrix
        .iter()
        .flat_map(|(labels, points)| points.keys().map(move |time| (labels, *time)))
}

fn value(matrix: &Matrix, (labels, time): Point<'_>) -> Option<f64> {
    matrix.get(labels)?.get(&time).copied()
}

fn is_equal(a: Option<f64>, b: Option<f64>) -> bool {
    a == b
        || a.zip(b).is_some_and(|(a, b)| {
            (a.is_nan() && b.is_nan()) || (a - b).abs() <= ROUNDING * a.abs().max(1.0)
        })
}
