//! Combines the series of many nodes.

use peermon_model::names::{INSTANCE, JOB, NAME_LABEL};
use peermon_model::{Facts, Kind, Point, Selector, Series, SeriesId, SeriesKey, Timestamp, Unit};
use std::collections::BTreeMap;
use std::sync::Arc;

/// An aggregate such as a sum by label. Each selector is aggregated separately.
#[derive(Clone, Debug)]
pub struct Aggregate {
    operation: Operation,
    by: Vec<String>,
    selectors: Vec<Selector>,
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Sum,
    Average,
    Min,
    Max,
    Count,
}

impl Aggregate {
    pub(crate) fn new(name: &str, by: &[String], selectors: &[Selector]) -> Result<Self, String> {
        let operation = match name {
            "sum" => Operation::Sum,
            "avg" => Operation::Average,
            "min" => Operation::Min,
            "max" => Operation::Max,
            "count" => Operation::Count,
            _ => {
                return Err(format!(
                    "unknown aggregate {name:?}; use sum, avg, min, max or count"
                ));
            }
        };
        Ok(Aggregate {
            operation,
            by: by.to_vec(),
            selectors: selectors.to_vec(),
        })
    }

    /// Returns one sample per group, given each series' latest sample and its node's facts.
    ///
    /// As in PromQL, NaN makes a sum or average NaN, and a minimum or maximum ignores it.
    pub fn evaluate<'a>(
        &self,
        time: Timestamp,
        latest: impl Iterator<Item = (&'a Point, Option<&'a Facts>)>,
    ) -> Vec<Point> {
        let mut groups: BTreeMap<SeriesKey, (Unit, Vec<f64>)> = BTreeMap::new();
        for (point, facts) in latest {
            let group = groups.entry(self.group(&point.series.key, facts));
            let (unit, values) = group.or_insert((point.series.unit, Vec::new()));
            if *unit != point.series.unit {
                *unit = Unit::None;
            }
            values.push(point.value);
        }

        let mut points = Vec::new();
        for ((key, (unit, values)), id) in groups.into_iter().zip(0..) {
            let (count, values) = (values.len() as f64, values.into_iter());
            let (value, unit) = match self.operation {
                Operation::Sum => (values.sum::<f64>(), unit),
                Operation::Average => (values.sum::<f64>() / count, unit),
                Operation::Min => (values.fold(f64::NAN, f64::min), unit),
                Operation::Max => (values.fold(f64::NAN, f64::max), unit),
                Operation::Count => (count, Unit::Count),
            };
            let series = Arc::new(Series {
                id: SeriesId(id),
                key,
                unit,
                kind: Kind::Gauge,
                producer: None,
            });
            points.push(Point {
                series,
                time,
                value,
            });
        }
        points
    }

    fn group(&self, key: &SeriesKey, facts: Option<&Facts>) -> SeriesKey {
        let selector = self.selectors.iter().find(|selector| selector.matches(key));
        let metric = selector.map_or_else(|| key.metric.clone(), result_name);
        let mut group = SeriesKey::new("*", metric);
        for name in &self.by {
            let own = key.labels.get(name);
            match (name.as_str(), own) {
                ("node" | INSTANCE, _) => group.target.clone_from(&key.target),
                ("metric", _) | (NAME_LABEL, None) => group.metric.clone_from(&key.metric),
                (JOB, _) => group = group.with_label(JOB, key.label(JOB)),
                _ => {
                    let value = own.or_else(|| facts?.label(name));
                    group = group.with_label(name, value.unwrap_or_default());
                }
            }
        }
        group
    }
}

/// Returns the name that a selector requires, or else its text.
fn result_name(selector: &Selector) -> String {
    selector
        .name()
        .map_or_else(|| selector.to_string(), Into::into)
}
