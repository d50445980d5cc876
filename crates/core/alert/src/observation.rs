//! What a rule's queries return at one time.

use peermon_model::{LabelSet, Timestamp, Unit};
use peermon_promql::{Budget, Error, Grid, Query, Storage};
use std::collections::BTreeSet;
use std::time::Duration;

/// A rule's `when` or `clear`.
#[derive(Clone, Debug)]
pub struct Condition {
    /// The query.
    pub query: Query,
    /// The quantity that it tests, if a series can leave that result only for lack of data.
    pub subject: Option<Query>,
}

impl Condition {
    pub(crate) fn new(query: Query) -> Condition {
        let subject = Some(query.subject()).filter(|subject| {
            !subject.is_conditional() && subject.expansion() != query.expansion()
        });
        Condition { query, subject }
    }

    /// Evaluates the query, and the subject if `needs_subject` is set or the query returns a series.
    pub(crate) fn evaluate(
        &self,
        time: Timestamp,
        storage: &dyn Storage,
        budget: &dyn Budget,
        needs_subject: bool,
    ) -> Result<Outcome, Error> {
        let holds = elements(&self.query, time, storage, budget)?;
        let subject = (self.subject.as_ref())
            .filter(|_| needs_subject || !holds.is_empty())
            .map(|subject| elements(subject, time, storage, budget))
            .transpose()?;
        Ok(Outcome { holds, subject })
    }
}

/// The results of a rule's queries at one time.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The time for which the queries ran, if the result arrives later.
    pub time: Option<Timestamp>,
    /// The result of `when`.
    pub when: Outcome,
    /// The result of `clear`. It may be empty while the rule has no alerts.
    pub clear: Outcome,
    /// The names of the nodes whose series are missing because they did not answer.
    pub unanswered: BTreeSet<String>,
    /// The names of those that were missing when other rules recorded what this one has read.
    pub missing_in_records: BTreeSet<String>,
    /// Whether it is known that `when` selects no series at all.
    pub lacks_input: bool,
    /// After a takeover, the series that the rule had written until now.
    pub previous: Vec<Element>,
}

/// The result of a [`Condition`].
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The series for which the condition holds.
    pub holds: Vec<Element>,
    /// The series of the subject, if it was evaluated.
    pub subject: Option<Vec<Element>>,
}

/// One series of an instant vector.
#[derive(Clone, Debug)]
pub struct Element {
    /// All labels.
    pub labels: LabelSet,
    /// The unit of the value.
    pub unit: Unit,
    /// The value in base units.
    pub value: f64,
    /// The producer whose share of limits the series takes, or `None` for the host.
    pub(crate) producer: Option<peermon_model::Principal>,
    /// Whether, without the samples of listeners and other nodes, the result would lack the series or
    /// a recording rule would store another value.
    pub is_from_listener: bool,
    /// After a takeover, for how long the result has had the series.
    pub holds_for: Duration,
}

impl Element {
    /// Creates an element that counts as the host's.
    pub fn new(labels: LabelSet, unit: Unit, value: f64) -> Element {
        Element {
            labels,
            unit,
            value,
            producer: None,
            is_from_listener: false,
            holds_for: Duration::ZERO,
        }
    }
}

/// Evaluates an instant query.
pub(crate) fn elements(
    query: &Query,
    time: Timestamp,
    storage: &dyn Storage,
    budget: &dyn Budget,
) -> Result<Vec<Element>, Error> {
    let answer = query.evaluate(Grid::instant(time.as_millis())?, storage, budget)?;
    let elements = answer.value.into_series().into_iter().filter_map(|series| {
        let value = series.samples.first()?.value;
        Some(Element::new(series.labels, series.unit, value))
    });
    Ok(elements.collect())
}
