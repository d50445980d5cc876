//! Keeps the interval of a host series in history the same, whoever watches it.
//!
//! Functions such as `avg_over_time` give each sample the same weight, so extra samples would change them.

use peermon_model::{Point, SeriesId, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;

/// When the next sample of each series is due.
#[derive(Default)]
pub(super) struct Thinning(BTreeMap<SeriesId, Timestamp>);

impl Thinning {
    /// Returns whether to record a point. `intervals` has the metrics to thin.
    pub(super) fn admits(&mut self, point: &Point, intervals: &BTreeMap<&str, Duration>) -> bool {
        let Some(&interval) = intervals.get(point.series.key.metric.as_str()) else {
            return true;
        };
        if point.is_end() {
            self.0.remove(&point.series.id);
            return true;
        }
        let due = self.0.entry(point.series.id).or_insert(point.time);
        // An even earlier sample follows a step of the clock.
        if (*due - interval..*due).contains(&point.time) {
            return false;
        }

        // Counting from the due time keeps the mean interval, even if it is no multiple of the reader's.
        let is_on_schedule = (*due..*due + interval).contains(&point.time);
        *due = if is_on_schedule { *due } else { point.time } + interval;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Kind, Series, SeriesKey, Unit};
    use std::sync::Arc;

    #[test]
    fn number_of_samples_does_not_depend_on_the_reader() {
        let series = Arc::new(Series {
            id: SeriesId(1),
            key: SeriesKey::new("n1", "x"),
            unit: Unit::None,
            kind: Kind::Gauge,
            has_own_time: false,
            producer: None,
        });
        let intervals = [("x", Duration::from_secs(15))].into();
        for period in [1, 2, 10, 15] {
            let mut thinning = Thinning::default();
            let points = (0..300).step_by(period).map(|second| Point {
                series: Arc::clone(&series),
                time: Timestamp::from_millis(second * 1000),
                value: 1.0,
            });
            assert_eq!(
                points
                    .filter(|point| thinning.admits(point, &intervals))
                    .count(),
                20,
                "{period} s"
            );
        }
    }
}
