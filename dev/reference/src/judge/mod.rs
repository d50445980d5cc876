//! Finds the differences between the subject and the oracle in the record of a run.

mod alerts;
mod circumstances;
mod deadline;
mod messages;
mod queries;
mod samples;
#[cfg(test)]
mod tests;
mod timeline;
mod truth;

use crate::record::Record;
use crate::scenario::Scenario;
use circumstances::Circumstances;
use peermon_differences::Difference;
use std::collections::BTreeSet;
use std::fmt;
use timeline::Timeline;

/// After a stall of this many seconds, nodes suspect each other, which the schedule does not have.
const STALL_MAX: f64 = 1.0;
/// Results near a stall are not compared, so more of them leave too little.
const STALLS_MAX: usize = 10;

/// The outcome of comparing one run.
#[derive(Debug, Default)]
pub struct Findings {
    /// The differences. Of those with the same check, query or rule, and circumstances, it has one.
    pub differences: Vec<Difference>,
    /// How much was compared.
    pub tally: Tally,
    seen: BTreeSet<(String, String, BTreeSet<String>)>,
}

/// How much was compared in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// Answers that were equal to Prometheus's.
    pub equal: usize,
    /// Answers that were partial, with a warning.
    pub partial: usize,
    /// Answers that were wrong.
    pub wrong: usize,
    /// The points in Prometheus's answers.
    pub points: usize,
    /// Those of them on which two correct systems must agree.
    pub compared_points: usize,
    /// The times that a node had to list an alert as firing, or must not have listed it.
    pub alert_states: usize,
    /// The episodes of alerts that a receiver had to hear of.
    pub owed_messages: usize,
}

/// Returns whether the machine was too busy for the run to be judged.
pub fn is_overloaded(record: &Record) -> bool {
    let stalls = &record.stalls;
    stalls.len() > STALLS_MAX || stalls.iter().any(|stall| stall.length() > STALL_MAX)
}

/// Compares the queries, firing alerts and messages in `record`.
pub fn findings(scenario: &Scenario, record: &Record) -> Findings {
    let mut found = Findings::default();
    let mut record = record.clone();
    // Messages keep arriving while the last queries run.
    let end = f64::from(scenario.duration);
    record.messages.retain(|message| message.time <= end);

    let record = &record;
    let timeline = Timeline { scenario, record };
    for round in &record.rounds {
        queries::check(timeline, round, &mut found);
    }
    alerts::check(timeline, &mut found);
    messages::check(timeline, &mut found);
    found
}

impl Findings {
    /// Adds a difference in the query or rule `subject`.
    fn add(&mut self, check: &str, subject: &str, circumstances: Circumstances, detail: String) {
        let key = (check.into(), subject.into(), circumstances.0.clone());
        if self.seen.insert(key) {
            let difference = Difference::new(check, circumstances.0, detail);
            self.differences.push(difference);
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} answers equal, {} partial, {} wrong; compared {} of {} points, {} alert states and \
             {} episodes",
            self.equal,
            self.partial,
            self.wrong,
            self.compared_points,
            self.points,
            self.alert_states,
            self.owed_messages,
        )
    }
}
