//! Turns the results of range queries into one observation for each step.

use super::observation::{Element, Observation, Outcome};
use crate::definition::compiled::CompiledRule;
use peermon_api::query::ResultSeries;
use peermon_model::{LabelSet, Timestamp, Unit};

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
    pub matches: Vec<RangeSeries>,
    /// The result of the condition's operand, such as `x` in `x > 5`.
    pub operand: Option<Vec<RangeSeries>>,
}

/// One series of a query's result.
///
/// Unlike a [`ResultSeries`], it has no map of labels, which can take twenty times the memory of the series itself.
#[derive(Clone, Debug)]
pub struct RangeSeries {
    /// All labels of the series, as the query returned them.
    pub labels: LabelSet,
    /// The unit of the values.
    pub unit: Unit,
    /// The values in base units, oldest first.
    pub points: Vec<(Timestamp, f64)>,
}

impl From<ResultSeries> for RangeSeries {
    fn from(series: ResultSeries) -> RangeSeries {
        RangeSeries {
            labels: series.labels.into(),
            unit: series.unit,
            points: series.points,
        }
    }
}

/// Splits `ranges`, the results of range queries for the `when` and `clear` of `rule`, into one observation for each of
/// `times`.
pub(crate) fn observations(
    rule: &CompiledRule,
    ranges: &PastResults,
    times: impl Iterator<Item = Timestamp>,
) -> impl Iterator<Item = Observation> {
    times.map(move |time| {
        let mut observation = Observation {
            time,
            when: ranges.when.at(time),
            clear: ranges.clear.at(time),
            ..Observation::default()
        };
        // If this step has more results than the rule's `limit`, `apply_limit` discards them all. Ignore its error,
        // because an exceeded limit is reported only by live evaluations, and not for past times.
        observation.apply_limit(rule).ok();
        observation
    })
}

impl Ranges {
    fn at(&self, time: Timestamp) -> Outcome {
        let elements = |all: &Vec<RangeSeries>| {
            let found = all.iter().filter_map(|series| {
                let index = series.points.binary_search_by_key(&time, |point| point.0);
                let (_, value) = series.points[index.ok()?];
                Some(Element::new(series.labels.clone(), series.unit, value))
            });
            found.collect()
        };
        Outcome {
            matches: elements(&self.matches),
            operand: self.operand.as_ref().map(elements),
        }
    }
}
