//! Compares findings with the injected faults.

use super::Recording;
use super::scenario::Cause;
use anyhow::{Result, ensure};
use peermon_diagnosis::{Finding, Report, Severity, Verdict};
use peermon_model::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// Stands for no fault, and for no finding.
const NONE: &str = "none";
/// The longest that a test with default options may take.
const SECONDS_MAX: f64 = 40.0;

/// The result of one scenario.
struct Outcome<'a> {
    recording: &'a Recording,
    verdict: Verdict,
    /// The findings that claim a fault, most important first.
    claims: Vec<Finding>,
}

impl<'a> Outcome<'a> {
    fn new(recording: &'a Recording) -> Outcome<'a> {
        let measurements = recording.measurements.clone();
        let report = Report::new(String::new(), Timestamp(0), measurements, None);
        let mut claims = report.findings;
        // NAT is worth naming, but is not a fault.
        claims.retain(|finding| finding.severity > Severity::Info || finding.rule == "nat");
        Outcome {
            recording,
            verdict: report.verdict,
            claims,
        }
    }

    /// Returns the injected fault that `finding` names, with the right place and direction.
    fn cause_of(&self, finding: &Finding) -> Option<&'a Cause> {
        self.recording.causes.iter().find(|cause| {
            cause.rule == finding.rule
                && cause.domain == finding.domain
                && cause.direction == finding.direction
        })
    }

    fn is_top_right(&self) -> bool {
        match self.claims.first() {
            Some(top) => self.cause_of(top).is_some(),
            None => self.recording.causes.is_empty() && !self.is_interrupted(),
        }
    }

    fn is_interrupted(&self) -> bool {
        self.recording.measurements.interrupted.is_some()
    }

    fn right_claims(&self) -> usize {
        self.claims
            .iter()
            .filter_map(|it| self.cause_of(it))
            .count()
    }

    fn names_all(&self) -> bool {
        self.right_claims() == self.recording.causes.len()
    }

    /// Returns the cells of the confusion matrix: each fault with the finding that names it, or
    /// else with the first wrong finding.
    fn cells(&self) -> Vec<(String, String)> {
        let wrong = self.claims.iter().find(|it| self.cause_of(it).is_none());
        let instead = |injected: &str| match wrong {
            Some(finding) if finding.rule == injected => "wrong place".to_string(),
            Some(finding) => finding.rule.clone(),
            None => NONE.into(),
        };
        if self.recording.causes.is_empty() {
            return vec![(NONE.into(), instead(NONE))];
        }

        let named = self.claims.iter().filter_map(|it| self.cause_of(it));
        let named: Vec<&String> = named.map(|cause| &cause.rule).collect();
        let rules = self.recording.causes.iter().map(|cause| &cause.rule);
        rules
            .map(|rule| {
                if named.contains(&rule) {
                    (rule.clone(), rule.clone())
                } else {
                    (rule.clone(), instead(rule))
                }
            })
            .collect()
    }
}

/// Returns whether the findings name all injected faults, and no others.
pub(super) fn is_exact(recording: &Recording) -> bool {
    let outcome = Outcome::new(recording);
    outcome.is_top_right() && outcome.names_all() && outcome.right_claims() == outcome.claims.len()
}

/// Returns one line about a scenario.
pub(super) fn describe(recording: &Recording) -> String {
    let outcome = Outcome::new(recording);
    let result = if is_exact(recording) {
        "right"
    } else if !outcome.is_top_right() {
        "WRONG"
    } else if !outcome.names_all() {
        "MISSED"
    } else {
        "EXTRA"
    };
    let rules: Vec<&str> = outcome.claims.iter().map(|it| it.rule.as_str()).collect();
    let interruption = recording.measurements.interrupted.as_deref();
    format!(
        "{result:6} {:4.1} s  {} => {:?} {rules:?} {}",
        recording.seconds,
        recording.scenario,
        outcome.verdict,
        interruption.unwrap_or_default().trim()
    )
}

/// How many scenarios meet a criterion.
pub(crate) struct Share {
    pub(crate) name: &'static str,
    pub(crate) passed: usize,
    /// The scenarios to which the criterion applies.
    pub(crate) total: usize,
    /// The share that should pass.
    target: f64,
}

impl Share {
    fn count<'a>(
        name: &'static str,
        outcomes: &[&Outcome<'a>],
        target: f64,
        passes: fn(&Outcome<'a>) -> bool,
    ) -> Share {
        Share {
            name,
            passed: outcomes.iter().filter(|outcome| passes(outcome)).count(),
            total: outcomes.len(),
            target,
        }
    }

    fn is_met(&self) -> bool {
        self.passed as f64 >= self.target * self.total as f64
    }
}

/// Returns the share of each criterion.
pub(super) fn shares(recordings: &[Recording]) -> Vec<Share> {
    let outcomes: Vec<_> = recordings.iter().map(Outcome::new).collect();
    let with_faults = |count| -> Vec<_> {
        let has_count = |outcome: &&Outcome<'_>| outcome.recording.causes.len() == count;
        outcomes.iter().filter(has_count).collect()
    };
    let all: Vec<_> = outcomes.iter().collect();
    let (visitors, members): (Vec<_>, Vec<_>) = all
        .iter()
        .partition(|it| it.recording.measurements.b.visitor);
    vec![
        Share::count(
            "The first finding is right",
            &all,
            0.95,
            Outcome::is_top_right,
        ),
        // These parts of the sample are too small for a target of their own.
        Share::count(
            "The same, between members",
            &members,
            0.0,
            Outcome::is_top_right,
        ),
        Share::count(
            "The same, as a visitor",
            &visitors,
            0.0,
            Outcome::is_top_right,
        ),
        Share::count(
            "Both of two faults are named",
            &with_faults(2),
            0.85,
            Outcome::names_all,
        ),
        Share::count(
            "A healthy path gets no warning",
            &with_faults(0),
            1.0,
            |it| it.claims.is_empty(),
        ),
        Share::count("The test takes under 40 s", &all, 1.0, |it| {
            it.recording.seconds < SECONDS_MAX
        }),
    ]
}

/// Prints the confusion matrix and the targets.
///
/// # Errors
///
/// Fails if a target was missed.
pub(super) fn summarise(recordings: &[Recording]) -> Result<()> {
    let outcomes: Vec<_> = recordings.iter().map(Outcome::new).collect();
    print_matrix(&outcomes);

    let shares = shares(recordings);
    for share in &shares {
        print!("{:30} {:4} of {:<4}", share.name, share.passed, share.total);
        if share.target > 0.0 {
            let result = if share.is_met() { "met" } else { "missed" };
            print!(" target {:.0}%: {result}", 100.0 * share.target);
        }
        println!();
    }

    let extra = outcomes
        .iter()
        .filter(|it| it.right_claims() < it.claims.len());
    let inconclusive = outcomes
        .iter()
        .filter(|it| it.verdict == Verdict::Inconclusive);
    println!(
        "{} had a warning that was not injected, and {} were inconclusive.",
        extra.count(),
        inconclusive.count()
    );
    ensure!(shares.iter().all(Share::is_met), "a target was missed");
    Ok(())
}

fn print_matrix(outcomes: &[Outcome<'_>]) {
    let mut counts: BTreeMap<(String, String), usize> = BTreeMap::new();
    for cell in outcomes.iter().flat_map(Outcome::cells) {
        *counts.entry(cell).or_default() += 1;
    }
    let names: BTreeSet<&String> = counts.keys().flat_map(|(a, b)| [a, b]).collect();

    println!("\nRows are injected faults, and columns are what was reported for them.\n");
    let header = (1..=names.len()).map(|number| format!("{number:4}"));
    println!("{:21}{}", "", header.collect::<Vec<_>>().concat());
    for (number, injected) in (1..).zip(&names) {
        let cells = names.iter().map(|reported| {
            let count = counts.get(&((*injected).clone(), (*reported).clone()));
            format!("{:>4}", count.map_or(".".into(), usize::to_string))
        });
        println!(
            "{number:2} {injected:18}{}",
            cells.collect::<Vec<_>>().concat()
        );
    }
    println!();
}
