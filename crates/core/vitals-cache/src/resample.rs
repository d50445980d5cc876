//! Resampling of irregular rows to evenly spaced points.

use crate::Row;
use peermon_model::{Aggregation, Instant};
use std::time::Duration;

/// A time range divided into equal steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Grid {
    /// The end of the last step.
    pub end: Instant,
    /// The length of a step.
    pub step: Duration,
    /// The number of steps.
    pub points: usize,
}

impl Grid {
    /// Returns the start of the first step.
    pub fn start(&self) -> Instant {
        self.end.before(self.step * self.points as u32)
    }
}

/// Returns one aggregated value per step of `grid`, oldest first.
///
/// A step without rows repeats the previous row's value if that row is at most `lookback` old.
/// Otherwise the step is `None`.
pub fn resample(
    rows: &[Row],
    grid: &Grid,
    lookback: Duration,
    aggregation: Aggregation,
    value: impl Fn(&Row) -> Option<f64>,
) -> Vec<Option<f64>> {
    // Steps before the local clock's epoch have no data.
    let before_epoch = grid.points
        - grid
            .points
            .min((grid.end.as_nanos() as u128 / grid.step.as_nanos().max(1)) as usize);
    let mut values = vec![None; before_epoch];

    let mut next = 0;
    let mut start = grid
        .end
        .before(grid.step * (grid.points - before_epoch) as u32);
    for _ in before_epoch..grid.points {
        let end = start + grid.step;
        while rows.get(next + 1).is_some_and(|r| r.at <= start) {
            next += 1;
        }

        let mut accumulator = Accumulator::default();
        let mut has_rows = false;
        for row in rows[next..]
            .iter()
            .take_while(|r| r.at < end)
            .filter(|r| r.at >= start)
        {
            has_rows = true;
            if let Some(v) = value(row) {
                accumulator.add(v);
            }
        }

        // Look back only if the step has no rows. A row that lacks the value ends the series.
        if !has_rows {
            let previous = rows
                .get(next)
                .filter(|r| r.at < end && start.since(r.at) <= lookback);
            if let Some(v) = previous.and_then(&value) {
                accumulator.add(v);
            }
        }

        values.push(accumulator.value(aggregation));
        start = end;
    }
    values
}

#[derive(Default)]
struct Accumulator {
    count: u32,
    sum: f64,
    min: f64,
    max: f64,
    last: f64,
}

impl Accumulator {
    fn add(&mut self, v: f64) {
        (self.min, self.max) = if self.count == 0 {
            (v, v)
        } else {
            (self.min.min(v), self.max.max(v))
        };
        self.count += 1;
        self.sum += v;
        self.last = v;
    }

    fn value(&self, aggregation: Aggregation) -> Option<f64> {
        (self.count > 0).then_some(match aggregation {
            Aggregation::Mean => self.sum / f64::from(self.count),
            Aggregation::Min => self.min,
            Aggregation::Max => self.max,
            Aggregation::Last => self.last,
        })
    }
}
