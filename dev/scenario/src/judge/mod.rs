//! Finds the differences between the record of a run and the oracle.
//!
//! Which of them fail the run depends on its faults:
//!
//! | Run | Fails on |
//! | --- | --- |
//! | Without a failure, or with `is_strict` | Every difference |
//! | Within the failure budget | A [`Harm`] |
//! | Beyond it | A broken guarantee, and a difference before the first fault or after the cluster has converged |

mod circumstances;
mod deadline;
mod guarantees;
mod harm;
mod notifications;
mod queries;
mod scrapes;
mod states;
mod strictness;
mod tally;
#[cfg(test)]
mod tests;
mod timeline;

pub use harm::Harm;
pub use tally::Tally;
pub use timeline::timeline;

use crate::Scenario;
use crate::oracle::{Inputs, Oracle, identity};
use crate::record::{Labels, Points, Record, format_labels};
use peermon_differences::Difference;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use strictness::{Standard, Strictness};

/// The name of these checks in the list of known differences, whichever runner made the record.
pub const SUITE: &str = "cluster";

/// The outcome of judging one run.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    /// The differences that fail the run, in order of time. Of those with the same check, subject and circumstances, it has one.
    pub list: Vec<Finding>,
    /// The differences that the promise allows, likewise. They fail no run.
    pub allowed: Vec<Finding>,
    /// How much was judged.
    pub coverage: Coverage,
}

/// One difference from the oracle.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// The check that failed, such as `lost-message`.
    pub check: String,
    /// The harm that it does, or `None` if the promise makes it best effort.
    pub harm: Option<Harm>,
    /// The name of the rule or metric, or the query.
    pub subject: String,
    /// The alert or series.
    pub labels: Labels,
    /// The time that it is about.
    pub time: u32,
    /// What the rule uses, and the faults before that time.
    pub circumstances: BTreeSet<String>,
    /// What was expected, and what happened.
    pub detail: String,
}

/// How much of what the oracle has was judged. The rest had an excuse in the schedule.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Coverage {
    /// Episodes, once for each receiver that they are routed to.
    pub episodes: Share,
    /// The points in the answers to the scenario's queries.
    pub points: Share,
}

/// A part of a whole.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Share {
    /// The part.
    pub judged: usize,
    /// The whole.
    pub total: usize,
}

/// Judges the answers, the states of alerts and the notifications in `record`.
pub fn findings(scenario: &Scenario, record: &Record) -> Findings {
    let oracle = Oracle::new(scenario, record);
    let mut report = Report {
        scenario,
        strictness: Strictness::new(scenario),
        findings: Findings::default(),
    };
    let problems = guarantees::reported_problems(scenario, record);
    let record = normalised(record);

    for (time, error) in &record.errors {
        report.fail(
            "error",
            About::other("the daemon", &Labels::new()),
            *time,
            error.clone(),
        );
    }
    for round in &record.rounds {
        queries::check(&oracle, round, &mut report);
        states::check_round(&oracle, round, &mut report);
        guarantees::check_history(&record, round, &mut report);
    }
    states::check_listings(&oracle, &record.listings, &mut report);
    notifications::check(&oracle, &record.notifications, &problems, &mut report);
    guarantees::check_agreement(&record.rounds, &mut report);
    if record.has_default_rules {
        guarantees::check_lost_nodes(&record, &mut report);
    }

    report.findings.list.sort_by_key(|finding| finding.time);
    report.findings
}

/// Returns `record` with the times of the scenario, and with the identities of its alerts.
fn normalised(record: &Record) -> Record {
    let mut record = record.clone();
    let epoch = record.epoch;
    let answers = record
        .rounds
        .iter_mut()
        .flat_map(|round| &mut round.answers);
    for points in answers.flat_map(|answer| answer.series.values_mut()) {
        *points = Points::from_iter(points.iter().map(|(time, value)| (time - epoch, *value)));
    }
    for labels in record
        .listings
        .iter_mut()
        .flat_map(|listing| &mut listing.firing)
    {
        *labels = identity(labels);
    }
    for alert in record
        .notifications
        .iter_mut()
        .flat_map(|notification| &mut notification.alerts)
    {
        alert.labels = identity(&alert.labels);
        alert.starts_at -= epoch / 1000;
    }
    record
}

/// Collects the findings of the checks.
struct Report<'a> {
    scenario: &'a Scenario,
    strictness: Strictness,
    findings: Findings,
}

/// What a difference means for the run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Fails,
    Allowed,
}

/// What a finding is about.
#[derive(Clone, Copy)]
struct About<'a> {
    subject: &'a str,
    labels: &'a Labels,
    inputs: Option<&'a Inputs<'a>>,
    /// When the node was asked, if the finding is about an answer.
    asked: Option<u32>,
    /// Whether it does no harm, although other failures of its check do.
    is_harmless: bool,
}

impl<'a> About<'a> {
    fn other(subject: &'a str, labels: &'a Labels) -> About<'a> {
        About {
            subject,
            labels,
            inputs: None,
            asked: None,
            is_harmless: false,
        }
    }

    /// `labels` is the identity of an alert, or of a series that is not scraped.
    fn rule(oracle: &'a Oracle<'a>, labels: &'a Labels) -> About<'a> {
        let name = labels.get("alertname").or(labels.get("__name__"));
        let expected = oracle.alerts.get(labels).or(oracle.series.get(labels));
        About {
            inputs: expected.map(|expected| &expected.inputs),
            ..About::other(name.map_or("", String::as_str), labels)
        }
    }

    fn asked_at(self, time: u32) -> About<'a> {
        About {
            asked: Some(time),
            ..self
        }
    }

    fn harmless_if(self, is_harmless: bool) -> About<'a> {
        About {
            is_harmless,
            ..self
        }
    }
}

impl Report<'_> {
    /// Adds the failure of a strict check. It is allowed while the cluster is beyond the budget.
    fn add(&mut self, check: &str, about: About<'_>, time: u32, detail: String) {
        self.push(self.verdict(about, time), check, about, time, detail);
    }

    /// Adds the failure of a guarantee that holds under any faults.
    fn fail(&mut self, check: &str, about: About<'_>, time: u32, detail: String) {
        self.push(Verdict::Fails, check, about, time, detail);
    }

    fn verdict(&self, about: About<'_>, time: u32) -> Verdict {
        if self.strictness.applies(about, time) {
            Verdict::Fails
        } else {
            Verdict::Allowed
        }
    }

    /// Like [`Report::verdict`], for a past point of a rule's results. Those need not be exact in a disturbance.
    fn verdict_on_result(&self, about: About<'_>, time: u32) -> Verdict {
        if self.strictness.disturbed.contains(time) && !self.scenario.is_strict {
            return Verdict::Allowed;
        }
        self.verdict(about, time)
    }

    /// Adds a difference. Within the failure budget, its harm overrules `verdict`.
    fn push(&mut self, verdict: Verdict, check: &str, about: About<'_>, time: u32, detail: String) {
        let harm = Harm::of(check).filter(|_| !about.is_harmless);
        let verdict = match (self.strictness.standard, harm) {
            (Standard::NoHarm, Some(_)) => Verdict::Fails,
            (Standard::NoHarm, None) => Verdict::Allowed,
            (Standard::Exact | Standard::Guarantees, _) => verdict,
        };
        let circumstances = circumstances::of(self.scenario, about, time);
        let list = match verdict {
            Verdict::Fails => &mut self.findings.list,
            Verdict::Allowed => &mut self.findings.allowed,
        };
        if !list.iter().any(|other| {
            other.check == check
                && other.subject == about.subject
                && other.circumstances == circumstances
        }) {
            list.push(Finding {
                check: check.into(),
                harm,
                subject: about.subject.into(),
                labels: about.labels.clone(),
                time,
                circumstances,
                detail,
            });
        }
    }
}

impl Findings {
    /// Returns the findings in the terms of the list of known differences.
    pub fn differences(&self) -> Vec<Difference> {
        self.list.iter().map(Finding::difference).collect()
    }
}

impl Finding {
    /// Returns the finding in the terms of the list of known differences.
    pub fn difference(&self) -> Difference {
        let harm = self.harm.map(|harm| format!(", which is {harm}"));
        let detail = format!(
            "{} s, {}: {}{}",
            self.time,
            format_labels(&self.labels),
            self.detail,
            harm.unwrap_or_default()
        );
        Difference::new(&self.check, &self.circumstances, detail)
    }
}

impl std::ops::AddAssign for Coverage {
    fn add_assign(&mut self, other: Coverage) {
        for (sum, share) in [
            (&mut self.episodes, other.episodes),
            (&mut self.points, other.points),
        ] {
            sum.judged += share.judged;
            sum.total += share.total;
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "judged {} episodes and {} points",
            self.episodes, self.points
        )
    }
}

impl Share {
    /// Returns the ratio, from 0 to 1. That of nothing is 1.
    pub fn ratio(self) -> f64 {
        if self.total == 0 {
            1.0
        } else {
            self.judged as f64 / self.total as f64
        }
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1}% of {}", 100.0 * self.ratio(), self.total)
    }
}

/// Returns the second of a time in milliseconds. Times before the start count as 0.
fn second(milliseconds: i64) -> u32 {
    (milliseconds / 1000).max(0) as u32
}
