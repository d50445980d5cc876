//! Reports recorded series that have other labels than in Prometheus, and corrects those labels.
//! Otherwise every point of such a series would be missing, and its values would not be compared.

use super::Findings;
use super::circumstances::Circumstances;
use crate::api::{Answer, Labels, format_labels};
use crate::record::Record;
use crate::scenario::Scenario;

/// Corrects the labels of recorded series in all of the subject's answers.
pub(super) fn correct_labels(scenario: &Scenario, record: &mut Record, found: &mut Findings) {
    for round in &mut record.rounds {
        let replies = round.replies.iter_mut().map(|reply| &mut reply.actual);
        for answer in replies.chain(&mut round.samples) {
            correct_answer(scenario, answer, found);
        }
    }
}

fn correct_answer(scenario: &Scenario, answer: &mut Answer, found: &mut Findings) {
    for (mut labels, points) in std::mem::take(&mut answer.series) {
        let mut rules = scenario.records.iter();
        if rules.any(|rule| labels.get("__name__") == Some(&rule.name)) {
            correct(&mut labels, found);
        }
        answer.series.entry(labels).or_default().extend(points);
    }
}

fn correct(labels: &mut Labels, found: &mut Findings) {
    let original = format_labels(labels);
    let mut report = |check| found.add(check, "", Circumstances::default(), original.clone());
    if labels.get("job").is_some_and(|job| job == "node") {
        labels.remove("job");
        report("added-job");
    }
    if let Some(instance) = labels.remove("exported_instance") {
        labels.insert("instance".into(), instance);
        report("renamed-instance");
    }
}
