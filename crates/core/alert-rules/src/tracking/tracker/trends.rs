//! The recent values of a rule's operand, which an alert shows as evidence.

use peermon_model::{LabelSet, Timestamp};
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;

const POINTS_MAX: usize = 10;
const INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number of series for which one rule keeps a trend.
const SERIES_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct Trends {
    /// In the order of the last result, which the next one usually repeats.
    all: Vec<Trend>,
    /// The positions in `all`. Only alerts need them.
    positions: OnceCell<BTreeMap<LabelSet, usize>>,
    recorded: Option<Timestamp>,
}

#[derive(Debug)]
struct Trend {
    series: LabelSet,
    /// Oldest first.
    values: [f64; POINTS_MAX],
    count: usize,
}

impl Trends {
    pub(super) fn is_due(&self, now: Timestamp) -> bool {
        self.recorded
            .is_none_or(|time| !(time..time + INTERVAL).contains(&now))
    }

    /// If a new point is due, appends the value of each series in `operand` to its trend, and drops the trends of the
    /// series that `operand` lacks.
    pub(super) fn record(
        &mut self,
        now: Timestamp,
        operand: impl Iterator<Item = (LabelSet, f64)>,
    ) {
        if !self.is_due(now) {
            return;
        }
        self.recorded = Some(now);

        let mut operand = operand.take(SERIES_MAX).peekable();
        let mut unchanged = 0;
        for trend in &mut self.all {
            let Some((_, value)) = operand.next_if(|(series, _)| *series == trend.series) else {
                break;
            };
            trend.push(value);
            unchanged += 1;
        }
        if unchanged == self.all.len() && operand.peek().is_none() {
            return;
        }

        self.positions.take();
        let others = self.all.drain(unchanged..);
        let mut others = BTreeMap::from_iter(others.map(|trend| (trend.series.clone(), trend)));
        for (series, value) in operand {
            let mut trend = others.remove(&series).unwrap_or(Trend {
                series,
                values: [0.0; POINTS_MAX],
                count: 0,
            });
            trend.push(value);
            self.all.push(trend);
        }
        self.all.shrink_to_fit();
    }

    /// Returns the recorded values of `series`, oldest first. Appends the current `value` if it is finite, unless a
    /// point was already recorded at `now`.
    pub(super) fn get(&self, series: Option<&LabelSet>, now: Timestamp, value: f64) -> Vec<f64> {
        let positions = self.positions.get_or_init(|| {
            let labels = self.all.iter().map(|trend| trend.series.clone());
            labels.zip(0..).collect()
        });
        let recorded = series.and_then(|labels| Some(&self.all[*positions.get(labels)?]));
        let mut values = recorded.map_or_else(Vec::new, |one| one.values[..one.count].to_vec());
        if value.is_finite() && (values.is_empty() || self.recorded != Some(now)) {
            values.push(value);
        }
        values
    }
}

impl Trend {
    /// Makes room for a value, and appends it if it is finite.
    fn push(&mut self, value: f64) {
        if self.count == POINTS_MAX {
            self.values.copy_within(1.., 0);
            self.count -= 1;
        }
        if value.is_finite() {
            self.values[self.count] = value;
            self.count += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trends_follow_their_series_through_changes_of_the_result() {
        let labels = |name: char| LabelSet::from([("name", &*name.to_string())]);
        let results = ["abc", "abc", "acb", "ab", "dabc", "dabc", "dabce"];
        let mut trends = Trends::default();
        let mut expected = BTreeMap::<char, Vec<f64>>::new();
        let mut now = Timestamp(0);
        for (round, names) in (0..30).zip(results.iter().cycle()) {
            now = now + INTERVAL;
            let value = |name: char| f64::from(round * 1000 + u32::from(name));
            trends.record(now, names.chars().map(|name| (labels(name), value(name))));

            expected.retain(|name, _| names.contains(*name));
            for name in names.chars() {
                expected.entry(name).or_default().push(value(name));
            }
            for name in 'a'..='e' {
                let all = expected.get(&name).map_or(&[][..], Vec::as_slice);
                let found = trends.get(Some(&labels(name)), now, f64::NAN);
                assert_eq!(found, all[all.len().saturating_sub(POINTS_MAX)..]);
            }
        }
    }
}
