//! Turns the results of range queries into one observation for each step.

use super::observation::{Element, Observation, Outcome};
use crate::definition::compiled::CompiledRule;
use peermon_api::query::ResultSeries;
use peermon_model::{LabelSet, Timestamp};

/// The results of a rule's queries over a range of times.
#[derive(Clone, Debug, Default)]
pub struct PastResults {
    /// The results of `when`.
    pub when: Ranges,
    /// The results of `clear`, which are empty if the rule has none.
    pub clear: Ranges,
}

/// The results of range queries for a [`Condition`](crate::definition::compiled::Condition).
#[derive(Clone, Debug, Default)]
pub struct Ranges {
    /// The result of the condition's query.
    pub matches: Vec<ResultSeries>,
    /// The result of the condition's operand, such as `x` in `x > 5`.
    pub operand: Option<Vec<ResultSeries>>,
}

/// Splits `ranges`, the results of range queries for the `when` and `clear` of `rule`, into one observation for each of
/// `times`.
pub(crate) fn observations(
    rule: &CompiledRule,
    ranges: &PastResults,
    times: impl Iterator<Item = Timestamp>,
) -> impl Iterator<Item = Observation> {
    let when = Cursor::new(&ranges.when);
    let clear = Cursor::new(&ranges.clear);
    times.map(move |time| {
        let mut observation = Observation {
            time,
            when: when.at(time),
            clear: clear.at(time),
            ..Observation::default()
        };
        // If this step has more results than the rule's `limit`, `apply_limit` discards them all. Ignore its error,
        // because an exceeded limit is reported only by live evaluations, and not for past times.
        observation.apply_limit(rule).ok();
        observation
    })
}

/// Reads [`Ranges`] one step at a time.
struct Cursor<'a> {
    matches: Vec<(LabelSet, &'a ResultSeries)>,
    operand: Option<Vec<(LabelSet, &'a ResultSeries)>>,
}

impl<'a> Cursor<'a> {
    fn new(ranges: &'a Ranges) -> Cursor<'a> {
        let label = |all: &'a Vec<ResultSeries>| {
            Vec::from_iter(all.iter().map(|series| ((&series.labels).into(), series)))
        };
        Cursor {
            matches: label(&ranges.matches),
            operand: ranges.operand.as_ref().map(label),
        }
    }

    fn at(&self, time: Timestamp) -> Outcome {
        let elements = |all: &Vec<(LabelSet, &ResultSeries)>| {
            let found = all.iter().filter_map(|(labels, series)| {
                let index = series.points.binary_search_by_key(&time, |point| point.0);
                let (_, value) = series.points[index.ok()?];
                Some(Element::new(labels.clone(), series.unit, value))
            });
            found.collect()
        };
        Outcome {
            matches: elements(&self.matches),
            operand: self.operand.as_ref().map(elements),
        }
    }
}
