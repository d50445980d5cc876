//! Summarises samples in steps that start at multiples of their width.

use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::ops::Range;

/// A summary of one or more samples.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Bucket {
    /// The time of the newest sample.
    pub time: i64,
    /// The lowest value.
    pub min: f64,
    /// The highest value.
    pub max: f64,
    /// The sum of the values. For a rate, the counter's increase.
    pub sum: f64,
    /// The number of samples. For a rate, the seconds covered.
    pub count: u64,
}

impl Bucket {
    /// Creates the bucket of a single sample.
    pub fn sample(time: i64, value: f64) -> Bucket {
        Bucket {
            time,
            min: value,
            max: value,
            sum: value,
            count: 1,
        }
    }

    /// Returns the mean value.
    pub fn mean(&self) -> f64 {
        self.sum / self.count as f64
    }

    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: &Bucket) {
        self.time = self.time.max(other.time);
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
        self.sum += other.sum;
        self.count = self.count.saturating_add(other.count);
    }
}

/// What a [`Resampler`] produces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// The input, without summarising it. Of several buckets with one time, the first is kept.
    Raw,
    /// One summary per step.
    Gauge,
    /// One summary per step and another after each reset, so that no increase is lost.
    Counter,
    /// One summary per step of a counter's rate per second. A decrease is a reset to zero.
    Rate,
}

/// Summarises buckets as they arrive.
#[derive(Debug)]
pub struct Resampler {
    mode: Mode,
    step: i64,
    range: Range<i64>,
    /// The step of the last output bucket.
    window: Range<i64>,
    previous: Option<Bucket>,
    output: Vec<Bucket>,
}

impl Resampler {
    /// Creates a resampler for `range`, with steps of `step` seconds (at least 1).
    pub fn new(mode: Mode, step: i64, range: Range<i64>) -> Resampler {
        Resampler {
            mode,
            step: step.max(1),
            range,
            window: 0..0,
            previous: None,
            output: Vec::new(),
        }
    }

    /// Adds the next bucket in the order of measurement. One from before the range is used only as
    /// the base of the first rate.
    #[inline]
    pub fn push(&mut self, mut bucket: Bucket) {
        if self.mode == Mode::Rate {
            match self.previous.replace(bucket) {
                Some(previous) if previous.time < bucket.time => bucket = rate(&previous, &bucket),
                _ => return,
            }
        }
        if !self.range.contains(&bucket.time) {
            return;
        }

        if self.mode != Mode::Raw
            && self.window.contains(&bucket.time)
            && let Some(last) = self.output.last_mut()
            && (self.mode != Mode::Counter || bucket.min >= last.max)
        {
            last.merge(&bucket);
        } else {
            let start = bucket.time - bucket.time.rem_euclid(self.step);
            self.window = start..start.saturating_add(self.step);
            self.output.push(bucket);
        }
    }

    /// Returns the number of output buckets so far.
    pub fn bucket_count(&self) -> usize {
        self.output.len()
    }

    /// Returns the result, oldest first. [`Mode::Counter`] keeps the order of measurement instead,
    /// because sorting samples from before and after a clock step would create false resets.
    pub fn finish(mut self) -> Vec<Bucket> {
        if self.mode == Mode::Counter || self.output.is_sorted_by(|a, b| a.time < b.time) {
            return self.output;
        }

        self.output.sort_by_key(|bucket| bucket.time);
        if self.mode == Mode::Raw {
            self.output.dedup_by_key(|bucket| bucket.time);
            return self.output;
        }
        let mut sorted = Resampler::new(Mode::Gauge, self.step, self.range);
        self.output
            .into_iter()
            .for_each(|bucket| sorted.push(bucket));
        sorted.output
    }
}

/// Adds another copy of a series. Where both have a step, the one with more samples is kept.
pub fn union(buckets: &mut Vec<Bucket>, copy: Vec<Bucket>, step: i64) {
    let index = |bucket: &Bucket| bucket.time.div_euclid(step.max(1));
    buckets.extend(copy);
    buckets.sort_by_key(|bucket| (index(bucket), Reverse(bucket.count)));
    buckets.dedup_by_key(|bucket| index(bucket));
}

fn rate(previous: &Bucket, next: &Bucket) -> Bucket {
    let base = if next.min < previous.max {
        0.0
    } else {
        previous.max
    };
    let (sum, count) = (next.max - base, next.time.abs_diff(previous.time));
    Bucket {
        sum,
        count,
        ..Bucket::sample(next.time, sum / count as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(points: &[(i64, f64)]) -> Vec<Bucket> {
        points
            .iter()
            .map(|&(time, value)| Bucket::sample(time, value))
            .collect()
    }

    fn resample(mode: Mode, step: i64, input: &[Bucket]) -> Vec<Bucket> {
        let mut resampler = Resampler::new(mode, step, 0..1000);
        input.iter().for_each(|bucket| resampler.push(*bucket));
        resampler.finish()
    }

    fn means(buckets: &[Bucket]) -> Vec<f64> {
        buckets.iter().map(Bucket::mean).collect()
    }

    #[test]
    fn rates_survive_a_reset_inside_a_rollup() {
        let counter = samples(&[(50, 10.0), (60, 30.0), (70, 20.0), (80, 40.0), (130, 90.0)]);
        let rollup = resample(Mode::Counter, 60, &counter);
        for input in [counter, rollup] {
            assert_eq!(means(&resample(Mode::Rate, 60, &input)), [2.0, 1.0]);
        }
    }

    #[test]
    fn repeated_period_is_merged_without_a_false_reset() {
        let input = samples(&[(10, 100.0), (20, 110.0), (10, 120.0), (20, 130.0)]);
        assert_eq!(means(&resample(Mode::Raw, 0, &input)), [100.0, 110.0]);
        assert_eq!(means(&resample(Mode::Gauge, 10, &input)), [110.0, 120.0]);
        assert_eq!(means(&resample(Mode::Rate, 10, &input)), [1.0]);
    }

    #[test]
    fn union_prefers_the_more_complete_copy() {
        let mut first = samples(&[(1, 1.0), (11, 2.0)]);
        let second = resample(
            Mode::Gauge,
            10,
            &samples(&[(11, 2.0), (12, 4.0), (21, 5.0)]),
        );
        union(&mut first, second, 10);
        assert_eq!(means(&first), [1.0, 3.0, 5.0]);
    }
}
