//! Window functions in constant memory.

use crate::ast::WindowFunction;
use peermon_model::Timestamp;
use std::collections::VecDeque;
use std::time::Duration;

/// Buckets per window. A sample leaves the window up to one bucket late.
const BUCKETS: i64 = 30;

/// A window function with its constant arguments.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Window {
    pub(super) function: WindowFunction,
    pub(super) length: Duration,
    /// How far `predict_linear` extrapolates.
    pub(super) ahead: Duration,
}

impl Window {
    fn bucket_index(&self, time: Timestamp) -> i64 {
        time.0
            .div_euclid((self.length.as_micros() as i64 / BUCKETS).max(1))
    }
}

/// The recent samples of one series, summarised for one window function.
#[derive(Clone, Debug, Default)]
pub(super) struct Buckets {
    buckets: VecDeque<Bucket>,
    /// The last sample that was used.
    previous: Option<(Timestamp, f64)>,
}

#[derive(Clone, Copy, Debug)]
struct Bucket {
    index: i64,
    count: f64,
    /// The minimum, the maximum, or the sum of the values or of their changes.
    value: f64,
    /// The sum of the sample times, or of the intervals in which the changes happened.
    seconds: f64,
}

impl Buckets {
    /// Adds a sample. NaN is skipped, and so is an infinity in a change or trend.
    pub(super) fn push(&mut self, window: &Window, (time, value): (Timestamp, f64)) {
        use WindowFunction::{Absent, Avg, Delta, Increase, Max, Min, Rate};
        if value.is_nan() || (value.is_infinite() && !matches!(window.function, Avg | Min | Max)) {
            return;
        }
        let previous = self.previous.replace((time, value));
        let (value, seconds) = match (window.function, previous) {
            (Absent, _) | (Rate | Increase | Delta, None) => return,
            (Rate | Increase | Delta, Some((earlier, before))) => {
                let was_reset = value < before && window.function != Delta;
                let change = if was_reset { value } else { value - before };
                (change, time.since(earlier).as_secs_f64())
            }
            _ => (value, time.as_seconds()),
        };

        let index = window.bucket_index(time);
        match self
            .buckets
            .back_mut()
            .filter(|bucket| bucket.index == index)
        {
            Some(bucket) => {
                bucket.count += 1.0;
                bucket.seconds += seconds;
                bucket.value = match window.function {
                    Min => bucket.value.min(value),
                    Max => bucket.value.max(value),
                    _ => bucket.value + value,
                };
            }
            None => {
                // This also removes later buckets, which exist if the clock was stepped back.
                let kept = index.saturating_sub(BUCKETS)..index;
                self.buckets.retain(|bucket| kept.contains(&bucket.index));
                self.buckets.push_back(Bucket {
                    index,
                    count: 1.0,
                    value,
                    seconds,
                });
            }
        }
    }

    /// Returns the function's result, or `None` if the window has too few samples.
    pub(super) fn value(&self, window: &Window, now: Timestamp) -> Option<f64> {
        let oldest = window.bucket_index(now).saturating_sub(BUCKETS);
        let buckets = self.buckets.iter().filter(|bucket| bucket.index >= oldest);
        let span = self.buckets.back()?.index - buckets.clone().next()?.index;
        let values = buckets.clone().map(|bucket| bucket.value);

        match window.function {
            WindowFunction::Min => values.reduce(f64::min),
            WindowFunction::Max => values.reduce(f64::max),
            WindowFunction::Increase | WindowFunction::Delta => Some(values.sum()),
            WindowFunction::Avg => {
                Some(values.sum::<f64>() / buckets.map(|b| b.count).sum::<f64>())
            }
            WindowFunction::Rate => {
                let seconds: f64 = buckets.map(|b| b.seconds).sum();
                (seconds > 0.0).then(|| values.sum::<f64>() / seconds)
            }
            // Extrapolating from a small part of the window would turn any burst into a trend.
            WindowFunction::Predict if span >= BUCKETS / 2 => {
                let means = buckets.map(|b| (b.seconds / b.count, b.value / b.count));
                Some(Line::fit(means)?.at((now + window.ahead).as_seconds()))
            }
            WindowFunction::Predict | WindowFunction::Absent => None,
        }
    }
}

/// A least-squares line through `(time, value)` points.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Line {
    /// The change in value per unit of time.
    pub slope: f64,
    mean_time: f64,
    mean_value: f64,
}

impl Line {
    /// Fits a line. Returns `None` unless the points are finite and have at least two times.
    pub fn fit(points: impl Iterator<Item = (f64, f64)> + Clone) -> Option<Line> {
        let count = points.clone().count() as f64;
        let mean_time = points.clone().map(|point| point.0).sum::<f64>() / count;
        let mean_value = points.clone().map(|point| point.1).sum::<f64>() / count;

        let (mut covariance, mut variance) = (0.0, 0.0);
        for (time, value) in points {
            covariance += (time - mean_time) * (value - mean_value);
            variance += (time - mean_time).powi(2);
        }
        let slope: f64 = covariance / variance;
        slope.is_finite().then_some(Line {
            slope,
            mean_time,
            mean_value,
        })
    }

    /// Returns the value at `time`.
    pub fn at(&self, time: f64) -> f64 {
        self.mean_value + self.slope * (time - self.mean_time)
    }

    /// Returns the past or future time at which the line has `value`, or `None` if it is level.
    pub fn reaches(&self, value: f64) -> Option<f64> {
        Some(self.mean_time + (value - self.mean_value) / self.slope).filter(|t| t.is_finite())
    }
}
