//! The recent values of a rule's operand, which an alert shows as evidence.

use super::lookup::Lookup;
use peermon_model::{LabelSet, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;

const POINTS_MAX: usize = 10;
const INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number of series for which one rule keeps a trend.
const SERIES_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct Trends {
    values: BTreeMap<LabelSet, Vec<f64>>,
    recorded: Option<Timestamp>,
}

impl Trends {
    pub(super) fn is_due(&self, now: Timestamp) -> bool {
        self.recorded
            .is_none_or(|time| !(time..time + INTERVAL).contains(&now))
    }

    /// If a new point is due, appends the value of each series in `operand` to its trend, and drops the trends of the
    /// series that `operand` lacks.
    pub(super) fn record(&mut self, now: Timestamp, operand: &Lookup<'_>) {
        if !self.is_due(now) {
            return;
        }
        let mut previous = std::mem::take(&mut self.values);
        for (labels, element) in operand.iter().take(SERIES_MAX) {
            let mut values = previous.remove(labels).unwrap_or_default();
            if values.len() == POINTS_MAX {
                values.remove(0);
            }
            values.extend(Some(element.value).filter(|value| value.is_finite()));
            self.values.insert(labels.clone(), values);
        }
        self.recorded = Some(now);
    }

    /// Returns the recorded values of `series`, oldest first. Appends the current `value` if it is finite, unless a
    /// point was already recorded at `now`.
    pub(super) fn get(&self, series: Option<&LabelSet>, now: Timestamp, value: f64) -> Vec<f64> {
        let recorded = series.and_then(|labels| self.values.get(labels));
        let mut values = recorded.cloned().unwrap_or_default();
        if value.is_finite() && (values.is_empty() || self.recorded != Some(now)) {
            values.push(value);
        }
        values
    }
}
