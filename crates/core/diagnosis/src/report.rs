//! A diagnosis together with its measurements.

use crate::flow::Flow;
use crate::units::{bit_rate, delay};
use crate::{
    Baseline, Domain, Finding, Measurements, OverviewRow, Severity, anonymize, overview, rules,
};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The result of a path test.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = PathReport)]
pub struct Report {
    /// Identifies the test.
    pub id: String,
    /// When the test ended, in Unix seconds.
    pub time: Timestamp,
    /// The overall result.
    pub verdict: Verdict,
    /// The diagnosis in a few sentences.
    pub summary: String,
    /// Whether the test ended early.
    pub partial: bool,
    /// The findings, most important first.
    pub findings: Vec<Finding>,
    /// The main measurements, formatted for display.
    pub overview: Vec<OverviewRow>,
    /// Earlier results for the same hosts.
    pub baseline: Option<Baseline>,
    /// The raw measurements, as described in docs/guides/paths.md.
    #[schema(value_type = Object)]
    pub measurements: Measurements,
}

/// The overall result of a path test.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema, Copy, Eq)]
#[serde(rename_all = "snake_case")]
#[schema(as = PathVerdict)]
pub enum Verdict {
    /// No problem was found.
    Ok,
    /// There is a warning or a critical finding.
    Problem,
    /// The measurements support neither conclusion.
    Inconclusive,
}

impl Report {
    /// Diagnoses `measurements`.
    pub fn new(
        id: String,
        time: Timestamp,
        measurements: Measurements,
        baseline: Option<Baseline>,
    ) -> Report {
        let findings = rules::diagnose(&measurements);
        let (verdict, summary) = conclude(&measurements, &findings);
        Report {
            id,
            time,
            verdict,
            summary,
            partial: measurements.interrupted.is_some(),
            findings,
            overview: overview::rows(&measurements, baseline.as_ref()),
            baseline,
            measurements,
        }
    }

    /// Returns the report without names, addresses, host IDs or contacts.
    pub fn anonymized(mut self) -> Report {
        anonymize::apply(&mut self.measurements);
        Report::new(self.id, self.time, self.measurements, self.baseline)
    }

    /// Names the part of the path that is responsible for `finding`, and its contact.
    pub fn location(&self, finding: &Finding) -> String {
        let place = match finding.domain {
            Domain::HostA => self.measurements.a.name.as_str(),
            Domain::Network => "the network",
            Domain::HostB => &self.measurements.b.name,
        };
        match &finding.contact {
            Some(contact) => format!("{place} (contact: {contact})"),
            None => place.into(),
        }
    }
}

fn conclude(measurements: &Measurements, findings: &[Finding]) -> (Verdict, String) {
    let interruption = measurements
        .interrupted
        .as_ref()
        .map(|reason| format!("The test ended early: {reason}. "))
        .unwrap_or_default();
    let gaps = summaries(findings, rules::UNEXPLAINED);
    if let Some(top) = findings.first().filter(|top| top.severity > Severity::Info) {
        return (
            Verdict::Problem,
            format!("{interruption}{} {gaps}{}", top.summary, top.advice),
        );
    }

    let flows = Flow::both(measurements);
    let mut results: Vec<String> = flows
        .iter()
        .filter_map(|flow| {
            let rate = bit_rate(flow.leg.throughput()?);
            let note = if flow.is_capped() { " (capped)" } else { "" };
            Some(format!("{flow} carries {rate}{note}."))
        })
        .collect();
    results.extend(
        flows[0]
            .rtt()
            .map(|rtt| format!("The round trip takes {}.", delay(rtt))),
    );

    let gaps = summaries(findings, rules::LIMITED_TEST) + &gaps;
    let doubt = if !interruption.is_empty() {
        &interruption
    } else if results.is_empty() {
        "Nothing was measured."
    } else if flows.iter().any(is_capped_below_expected) {
        "The rate cap is below the expected rate; raise --rate or path.max_rate. "
    } else if !gaps.is_empty() {
        &gaps
    } else {
        results.extend(findings.first().map(|top| format!("Note: {}", top.summary)));
        return (
            Verdict::Ok,
            format!("No problem found. {}", results.join(" ")),
        );
    };
    (
        Verdict::Inconclusive,
        format!("Inconclusive. {doubt}{}", results.join(" "))
            .trim()
            .into(),
    )
}

/// Returns the summaries of one rule's findings, each followed by a space.
fn summaries(findings: &[Finding], rule: &str) -> String {
    let of_rule = findings.iter().filter(|finding| finding.rule == rule);
    of_rule.map(|it| it.summary.clone() + " ").collect()
}

fn is_capped_below_expected(flow: &Flow<'_>) -> bool {
    let required = flow.all.expected_bits_per_second.map(|rate| 0.8 * rate);
    flow.is_capped() && flow.leg.throughput() < required
}
