//! The summary of consecutive samples that stores, rules and queries share.

use crate::float::is_stale;
use serde::{Deserialize, Serialize};

/// A summary of one or more samples of a series, or an end marker.
///
/// It includes NaN and infinite samples only if there are no others.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Bucket {
    /// The time of the first sample, in Unix milliseconds.
    pub first_time: i64,
    /// The time of the last sample, in Unix milliseconds.
    pub time: i64,
    /// The value of the first sample.
    pub first: f64,
    /// The value of the last sample.
    pub last: f64,
    /// The lowest value.
    pub min: f64,
    /// The highest value.
    pub max: f64,
    /// The sum of the values. For a rate, 1,000 times the counter's increase.
    pub sum: f64,
    /// The number of samples. For a rate, the milliseconds covered.
    pub count: u64,
    /// The sum of the values that are followed by a lower one: what a counter lost in its resets.
    pub reset_sum: f64,
}

impl Bucket {
    /// Creates the bucket of a single sample.
    #[inline]
    pub fn sample(time: i64, value: f64) -> Bucket {
        Bucket {
            first_time: time,
            time,
            first: value,
            last: value,
            min: value,
            max: value,
            sum: value,
            count: 1,
            reset_sum: 0.0,
        }
    }

    /// Returns the mean value.
    pub fn mean(&self) -> f64 {
        self.sum / self.count as f64
    }

    /// Returns how much a counter rose from the first sample to the last. A decrease is a reset to
    /// zero.
    pub fn increase(&self) -> f64 {
        self.last - self.first + self.reset_sum
    }

    /// Returns the mean time between the samples in milliseconds, if there are several.
    #[inline]
    pub fn interval(&self) -> Option<i64> {
        let span = self.time.saturating_sub(self.first_time);
        span.checked_div(i64::try_from(self.count.checked_sub(1)?).ok()?)
    }

    /// Returns whether the samples are finite. Their sum can still overflow.
    #[inline]
    pub fn is_finite(&self) -> bool {
        self.min.is_finite()
    }

    /// Returns whether this is the marker that ends a series.
    #[inline]
    pub fn is_end(&self) -> bool {
        is_stale(self.last)
    }

    /// Adds the samples of `other`. Neither may be an end marker. [`Bucket::increase`] stays exact
    /// if they are later than the own ones.
    #[inline]
    pub fn merge(&mut self, other: &Bucket) {
        match (self.is_finite(), other.is_finite()) {
            (true, false) => return,
            (false, true) => {
                *self = *other;
                return;
            }
            (true, true) => self.sum += other.sum,
            // Infinities of both signs add up to NaN, but a measured NaN must not hide one.
            (false, false) if self.min.is_nan() => self.sum = other.sum,
            (false, false) if other.min.is_nan() => {}
            (false, false) => self.sum += other.sum,
        }
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
        self.count = self.count.saturating_add(other.count);

        self.reset_sum += other.reset_sum;
        if other.first_time >= self.time && other.first < self.last {
            self.reset_sum += self.last;
        }
        if other.first_time < self.first_time {
            self.first_time = other.first_time;
            self.first = other.first;
        }
        if other.time >= self.time {
            self.time = other.time;
            self.last = other.last;
        }
    }
}
