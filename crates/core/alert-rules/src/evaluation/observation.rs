//! What a rule's queries return at one time.

use super::gap::Gap;
use crate::definition::compiled::{CompiledRule, Condition};
use peermon_alert_template::TemplateError;
use peermon_model::{LabelSet, Timestamp, Unit};
use peermon_promql::{Budget, Error, Grid, Query, Storage};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Condition {
    /// Evaluates the query, and the operand if `needs_operand` is set or the query returns a series.
    fn evaluate(
        &self,
        time: Timestamp,
        storage: &dyn Storage,
        budget: &dyn Budget,
        needs_operand: bool,
    ) -> Result<Outcome, Error> {
        let matches = elements(&self.query, time, storage, budget)?;
        let operand = self
            .operand
            .as_ref()
            .filter(|_| needs_operand || !matches.is_empty())
            .map(|operand| readings(operand, time, storage, budget))
            .transpose()?;
        Ok(Outcome { matches, operand })
    }
}

/// The results of a rule's queries at one time.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The evaluation timestamp of the queries, which is in the past during a replay.
    pub time: Timestamp,
    /// The result of `when`.
    pub when: Outcome,
    /// The result of `clear`. If the rule has no alerts, that query may be skipped, which leaves this empty.
    pub clear: Outcome,
    /// The data that the rule selects, but that these results lack.
    pub gaps: Vec<Gap>,
    /// Whether it is known that `when` selects no series at all.
    pub lacks_input: bool,
    /// The results of `when` whose deferred templates are not expanded yet. The tracker leaves the alerts of these
    /// series unchanged until the next evaluation.
    pub postponed: Vec<Element>,
}

impl Observation {
    /// Evaluates `rule` at `time`. Its `when` and `clear` conditions each read their own storage. `is_active` means
    /// that the rule has pending or firing alerts. If it is false, `clear` is not evaluated.
    pub(crate) fn of(
        rule: &CompiledRule,
        time: Timestamp,
        [when, clear]: [&dyn Storage; 2],
        budget: &dyn Budget,
        is_active: bool,
    ) -> Result<Observation, Error> {
        let mut observation = Observation {
            time,
            ..Observation::default()
        };
        if rule.is_recording() {
            observation.when.matches = readings(&rule.when().query, time, when, budget)?;
        } else {
            observation.when = rule.when().evaluate(time, when, budget, is_active)?;
        }
        observation.apply_limit(rule)?;
        if let Some(condition) = rule.clear().filter(|_| is_active) {
            observation.clear = condition.evaluate(time, clear, budget, true)?;
        }
        Ok(observation)
    }

    /// If `when` has more results than the rule's `limit`, discards all of them and returns an error.
    pub(crate) fn apply_limit(&mut self, rule: &CompiledRule) -> Result<(), Error> {
        let count = self.when.matches.len();
        let Some(limit) = rule.rule().limit.filter(|limit| count > limit.get()) else {
            return Ok(());
        };
        self.when.matches.clear();
        Err(Error::Evaluation(format!(
            "{count} results exceed the limit of {limit}, so all are discarded; raise `limit`"
        )))
    }

    /// Lists the results of `when` and of its operand.
    pub fn elements_mut(&mut self) -> impl Iterator<Item = &mut Element> {
        self.when
            .matches
            .iter_mut()
            .chain(self.when.operand.iter_mut().flatten())
    }
}

/// The result of a [`Condition`].
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The series for which the condition matches.
    pub matches: Vec<Element>,
    /// The series of the operand in no particular order, if it was evaluated.
    pub operand: Option<Vec<Element>>,
}

/// One series of an instant vector.
#[derive(Clone, Debug)]
pub struct Element {
    /// All labels of the series, as the query returned them.
    pub labels: LabelSet,
    /// The unit of the value.
    pub unit: Unit,
    /// The value in base units.
    pub value: f64,
    /// The producer of the series, or `None` for the host. Limits on alerts are divided among producers, and an alert
    /// for this series is charged to this producer.
    pub(crate) producer: Option<peermon_model::Principal>,
    /// Whether the result depends on samples from listeners or other nodes, and so must not start an action.
    pub is_untrusted: bool,
    /// In a replay, whether the recorded `ALERTS` series show that this series' alert was firing at the replayed time.
    pub was_firing: bool,
    /// The rule's deferred templates, such as an annotation that calls `query`, expanded for this series.
    pub(crate) texts: Option<Arc<Texts>>,
}

/// The result of each of a rule's [deferred templates](CompiledRule::deferred_templates).
pub(crate) type Texts = BTreeMap<Arc<str>, Result<String, TemplateError>>;

impl Element {
    /// Creates a trusted element whose producer is the host.
    pub fn new(labels: LabelSet, unit: Unit, value: f64) -> Element {
        Element {
            labels,
            unit,
            value,
            producer: None,
            is_untrusted: false,
            was_firing: false,
            texts: None,
        }
    }
}

/// Evaluates `query` over `storage` at `time`, and returns one element for each series of the result.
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

/// Like [`elements`], for a result that can be large and needs no order.
pub(crate) fn readings(
    query: &Query,
    time: Timestamp,
    storage: &dyn Storage,
    budget: &dyn Budget,
) -> Result<Vec<Element>, Error> {
    let all = query.readings(time.as_millis(), storage, budget)?;
    let elements = all
        .into_iter()
        .map(|one| Element::new(one.labels, one.unit, one.value));
    Ok(elements.collect())
}
