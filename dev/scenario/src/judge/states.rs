//! Checks `ALERTS`, the lists of alerts, and the series that are not scraped.

use super::deadline::Deadline;
use super::{About, Report, Verdict, second};
use crate::oracle::{Bounds, Expected, FAILOVER, Oracle, identity, milliseconds};
use crate::periods::Periods;
use crate::record::{Answer, Labels, Listing, Points, Round};
use crate::steps::Question;
use crate::{FaultKind, Scenario};
use std::collections::BTreeMap;
use std::ops::Range;

/// How far a rate may be outside the values of the oracle's servers, as a share of the largest. Its
/// extrapolation depends on where the samples lie in the window.
const RATE_ERROR: f64 = 0.25;

const LOOKBACK_SECONDS: u32 = (peermon_promql::LOOKBACK / 1000) as u32;

/// What is wrong with one point of an answer.
struct Finding<'a> {
    check: &'a str,
    text: &'a str,
    /// Whether missing samples explain it. That is no harm if the answer has a warning.
    only_lacks_samples: bool,
}

/// Reports each `missing-state`, `false-state`, `missing-sample`, `false-sample` and `sample-value`.
pub(super) fn check_round(oracle: &Oracle<'_>, round: &Round, report: &mut Report<'_>) {
    let scenario = report.scenario;
    let questions = scenario.questions(round.node, round.time);
    let pairs = questions
        .iter()
        .zip(&round.answers)
        .skip(scenario.queries.len() + 2);
    for (question, answer) in pairs.filter(|(_, answer)| answer.error.is_none()) {
        let history = History {
            oracle,
            round,
            question,
            answer,
            may_be_partial: scenario.may_be_partial(round, answer),
        };
        if question.expr == "ALERTS" {
            history.check(Aspect::Active, report);
            history.check(Aspect::Firing, report);
        } else {
            history.check(Aspect::Series, report);
        }
    }
}

/// Reports each `missing-alert` and `false-alert`.
pub(super) fn check_listings(oracle: &Oracle<'_>, listings: &[Listing], report: &mut Report<'_>) {
    let scenario = report.scenario;
    for node in scenario.all_nodes() {
        let listings = Vec::from_iter(listings.iter().filter(|listing| listing.node == node));
        let out_of_reach = scenario.out_of_reach(node);
        let hindered = scenario.during(|kind| kind.hinders(node));
        let in_minority = scenario
            .when(|time| is_in_minority(scenario, node, time))
            .widen(0, FAILOVER);
        let verdict = |report: &Report<'_>, about, time| {
            if in_minority.contains(time) && !scenario.is_strict {
                return Verdict::Allowed;
            }
            report.verdict(about, time)
        };
        for (labels, expected) in &oracle.alerts {
            // A node that cannot hear of an alert may go on listing what it heard last.
            let unheard =
                scenario.when(|time| !scenario.can_evaluate(node, &expected.inputs, time));
            let deadline = deadline(
                scenario,
                &unheard
                    .or(&hindered)
                    .or(&expected.unknown)
                    .or(&expected.hindered),
            );
            let about = About::rule(oracle, labels);
            let mut previous = None;
            for listing in &listings {
                let is_listed = listing.firing.contains(labels);
                let may_be_partial = listing.is_partial && out_of_reach.contains(listing.time);
                let is_wrong =
                    contradicts(&expected.firing, deadline.shown_at(listing.time), is_listed)
                        && (is_listed || !may_be_partial);
                let outcome = is_wrong.then_some(if is_listed {
                    ("false-alert", "lists")
                } else {
                    ("missing-alert", "does not list")
                });
                let outcome = outcome.map(|text| (text, verdict(report, about, listing.time)));
                if let Some(((check, verb), verdict)) = outcome
                    && outcome != previous
                {
                    report.push(
                        verdict,
                        check,
                        about,
                        listing.time,
                        format!("node {node} {verb} it as firing"),
                    );
                }
                previous = outcome;
            }
        }
        for listing in listings {
            for labels in listing
                .firing
                .iter()
                .filter(|labels| !oracle.alerts.contains_key(labels))
            {
                let about = About::rule(oracle, labels);
                report.push(
                    verdict(report, about, listing.time),
                    "false-alert",
                    about,
                    listing.time,
                    format!("node {node} lists it, but it never fires"),
                );
            }
        }
    }
}

/// Returns whether a partition leaves `node` with at most half of all nodes.
fn is_in_minority(scenario: &Scenario, node: usize, time: u32) -> bool {
    scenario.faults_at(time).any(FaultKind::is_partition)
        && 2 * scenario.side_of(node, time).len() <= scenario.nodes
}

/// Returns whether the oracle's servers have about this value during `span`, or had it last before.
pub(super) fn is_plausible(expected: &Expected<'_>, span: &Range<u32>, value: f64) -> bool {
    let start = milliseconds(span.start);
    let values = expected.values.iter().flat_map(|points| {
        points
            .range(start..milliseconds(span.end))
            .chain(points.range(..start).next_back())
    });
    let (low, high) = values.fold((f64::MAX, f64::MIN), |(low, high), (_, value)| {
        (low.min(*value), high.max(*value))
    });
    // While an incident begins or ends, a sum can have any number of its targets.
    let is_changing = expected.inputs.targets.len() > 1
        && (high > 1.5 * low
            || !expected.active.must.covers(span.clone())
            || expected.rule.keep_firing_for > 0);
    if is_changing && expected.inputs.features.contains("falling") {
        return (low..=expected.inputs.targets.len() as f64).contains(&value);
    }
    let error = if expected.inputs.window > 0 {
        RATE_ERROR * high
    } else {
        0.05 * high
    };
    // The first and last rates of an incident depend on how much of it one scrape sees. If a server has no result,
    // its rate is below the threshold, and any value down to that lies between those of the servers.
    let is_at_edge =
        expected.inputs.features.contains("rate") && !expected.active.must.covers(span.clone());
    value <= high + error && (is_changing || is_at_edge || value >= low - error)
}

fn deadline(scenario: &Scenario, pauses: &Periods) -> Deadline {
    Deadline::new(scenario.lateness_max(), scenario.interval, pauses)
}

/// Returns whether no second of `span` allows the state.
fn contradicts(bounds: &Bounds, span: Range<u32>, is_present: bool) -> bool {
    match is_present {
        true => !bounds.may.overlaps(span),
        false => span.start > 0 && bounds.must.covers(span),
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Aspect {
    Active,
    Firing,
    Series,
}

/// The answer to a range query over the whole run.
struct History<'a> {
    oracle: &'a Oracle<'a>,
    round: &'a Round,
    question: &'a Question,
    answer: &'a Answer,
    may_be_partial: bool,
}

impl History<'_> {
    fn check(&self, aspect: Aspect, report: &mut Report<'_>) {
        let mut actual = BTreeMap::<Labels, Points>::new();
        for (labels, points) in &self.answer.series {
            if aspect != Aspect::Firing
                || labels
                    .get("alertstate")
                    .is_some_and(|state| state == "firing")
            {
                actual.entry(identity(labels)).or_default().extend(points);
            }
        }

        let all = if aspect == Aspect::Series {
            &self.oracle.series
        } else {
            &self.oracle.alerts
        };
        for (labels, expected) in all {
            let points = actual.remove(labels).unwrap_or_default();
            let is_asked = match aspect {
                // The `for` of a default rule exists to hide its brief conditions.
                Aspect::Active => {
                    !expected.inputs.features.contains("default-rule")
                        || expected.rule.name == crate::oracle::PROBE_FAILING
                }
                Aspect::Firing => true,
                Aspect::Series => expected.rule.name == self.question.expr,
            };
            if is_asked {
                self.check_series(aspect, labels, expected, &points, report);
            }
        }
        for (labels, points) in &actual {
            let about = About::rule(self.oracle, labels).asked_at(self.round.time);
            let mut times = Vec::from_iter(points.keys().copied());
            times.dedup_by_key(|time| report.verdict_on_result(about, second(*time)));
            for time in times {
                self.add(aspect, labels, time, Some(1.0), report);
            }
        }
    }

    /// Reports the first point of each stretch of wrong ones.
    fn check_series(
        &self,
        aspect: Aspect,
        labels: &Labels,
        expected: &Expected<'_>,
        points: &Points,
        report: &mut Report<'_>,
    ) {
        let bounds = if aspect == Aspect::Active {
            &expected.active
        } else {
            &expected.firing
        };
        let deadline = deadline(report.scenario, &expected.unknown.or(&expected.hindered));
        let (start, step) = self.question.range.expect("it is a range query");
        let about = About::rule(self.oracle, labels).asked_at(self.round.time);
        let mut reported = None;
        for time in (start..=self.question.end).step_by(step as usize) {
            let shown = deadline.shown_at(second(time));
            let value = points.get(&time).copied();
            let is_misplaced = contradicts(bounds, shown.clone(), value.is_some())
                && (value.is_some() || !self.may_be_partial);
            let wrong_value = value.filter(|value| {
                aspect == Aspect::Series && !is_plausible(expected, &shown, *value)
            });
            let verdict = report.verdict_on_result(about, second(time));
            let was_wrong = reported == Some(verdict);
            if is_misplaced && !was_wrong {
                self.add(aspect, labels, time, value, report);
            } else if let Some(value) = wrong_value.filter(|_| !was_wrong) {
                // If newer samples are missing, a point repeats the last one for up to the lookback.
                let lookback = shown.start.saturating_sub(LOOKBACK_SECONDS)..shown.end;
                let finding = Finding {
                    check: "sample-value",
                    text: &format!("has the value {value}"),
                    only_lacks_samples: is_plausible(expected, &lookback, value),
                };
                self.report(&finding, labels, time, report);
            }
            reported = (is_misplaced || wrong_value.is_some()).then_some(verdict);
        }
    }

    fn add(
        &self,
        aspect: Aspect,
        labels: &Labels,
        time: i64,
        value: Option<f64>,
        report: &mut Report<'_>,
    ) {
        let (check, text) = match (aspect, value) {
            (Aspect::Active, Some(_)) => ("false-state", "has it in ALERTS"),
            (Aspect::Active, None) => ("missing-state", "lacks it in ALERTS"),
            (Aspect::Firing, Some(_)) => ("false-state", "has it as firing in ALERTS"),
            (Aspect::Firing, None) => ("missing-state", "lacks it as firing in ALERTS"),
            (Aspect::Series, Some(_)) => ("false-sample", "has this series"),
            (Aspect::Series, None) => ("missing-sample", "lacks this series"),
        };
        let finding = Finding {
            check,
            text,
            only_lacks_samples: check == "missing-sample",
        };
        self.report(&finding, labels, time, report);
    }

    fn report(&self, finding: &Finding<'_>, labels: &Labels, time: i64, report: &mut Report<'_>) {
        let Finding { check, text, .. } = *finding;
        let Round {
            node, time: asked, ..
        } = *self.round;
        let warning = if self.answer.warnings.is_empty() {
            "without"
        } else {
            "with"
        };
        let detail = format!("asked at {asked} s, node {node} {text}, {warning} a warning");
        let about = About::rule(self.oracle, labels).asked_at(asked);
        let mut records = report.scenario.records.iter();
        let is_recorded = records.any(|rule| rule.name == about.subject);
        let is_declared = finding.only_lacks_samples && !self.answer.warnings.is_empty();
        let about = about.harmless_if(is_recorded || is_declared);
        report.push(
            report.verdict_on_result(about, second(time)),
            check,
            about,
            second(time),
            detail,
        );
    }
}
