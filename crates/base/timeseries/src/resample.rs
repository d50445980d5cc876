//! Summarises samples in steps that start at multiples of their width.

use crate::LOOKBACK;
use peermon_model::names::{SOURCE_UP, UP};
use peermon_model::{Bucket, Kind};
use std::ops::Range;

/// A pause up to this long never splits a rollup, which bounds their number for a bursty series.
const PAUSE_MAX: i64 = 60_000;

/// What a [`Resampler`] produces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// The input, without summarising it. Of several buckets with one time, the first is kept.
    Raw,
    /// One summary per step. End markers are omitted.
    Gauge,
    /// Rollups that can replace the samples: one per step, and another after each gap, end marker
    /// and step of the clock, and where values begin or cease to be finite. End markers are kept.
    /// A declared counter also starts another at each reset.
    Rollup(Kind),
    /// The same, and another at each change from or to zero. Readers choose among pollers by whether they reached the target.
    Polls,
    /// One summary per step of a counter's rate per second. A decrease is a reset to zero. No rate
    /// spans an end marker, and samples that are not finite count as themselves.
    Rate,
}

impl Mode {
    /// Returns the mode for the rollups of a stored metric.
    pub fn rollup(metric: &[u8], kind: Kind) -> Mode {
        match [UP, SOURCE_UP].map(str::as_bytes).contains(&metric) {
            true => Mode::Polls,
            false => Mode::Rollup(kind),
        }
    }
}

/// Summarises buckets as they arrive.
#[derive(Debug)]
pub struct Resampler {
    mode: Mode,
    step: i64,
    range: Range<i64>,
    /// The step of the last output bucket.
    window: Range<i64>,
    /// The last finite bucket of a counter since it began.
    previous: Option<Bucket>,
    output: Vec<Bucket>,
}

impl Resampler {
    /// Creates a resampler for `range`, with steps of `step` milliseconds (at least 1).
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
    pub fn push(&mut self, bucket: Bucket) {
        match self.mode {
            Mode::Raw => self.add_separately(bucket),
            Mode::Gauge if bucket.is_end() => {}
            Mode::Gauge => self.add(bucket),
            Mode::Rollup(_) | Mode::Polls => {
                if self
                    .output
                    .last()
                    .is_some_and(|last| !continues(last, &bucket, self.mode))
                {
                    self.window = 0..0;
                }
                self.add(bucket);
            }
            Mode::Rate if bucket.is_end() => self.previous = None,
            Mode::Rate if !bucket.is_finite() => self.add(bucket),
            Mode::Rate => {
                let previous = self.previous.replace(bucket);
                let previous = previous.filter(|previous| previous.time < bucket.time);
                let base = previous.unwrap_or(Bucket::sample(bucket.first_time, bucket.first));
                if base.time < bucket.time {
                    self.add(rate(&base, &bucket));
                }
            }
        }
    }

    #[inline]
    fn add(&mut self, bucket: Bucket) {
        if !self.range.contains(&bucket.time) {
            return;
        }
        if self.window.contains(&bucket.time)
            && let Some(last) = self.output.last_mut()
        {
            last.merge(&bucket);
        } else {
            let start = bucket.time - bucket.time.rem_euclid(self.step);
            self.window = start..start.saturating_add(self.step);
            self.output.push(bucket);
        }
    }

    fn add_separately(&mut self, bucket: Bucket) {
        if self.range.contains(&bucket.time) {
            self.window = 0..0;
            self.output.push(bucket);
        }
    }

    /// Returns the number of output buckets so far.
    pub fn bucket_count(&self) -> usize {
        self.output.len()
    }

    /// Returns the result, oldest first. [`Mode::Rollup`] keeps the order of measurement instead,
    /// because sorting samples from before and after a clock step would create false resets.
    pub fn finish(mut self) -> Vec<Bucket> {
        let is_rollup = matches!(self.mode, Mode::Rollup(_) | Mode::Polls);
        if is_rollup || self.output.is_sorted_by(|a, b| a.time < b.time) {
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

/// Returns whether `next` may join the rollup before it.
#[inline]
fn continues(rollup: &Bucket, next: &Bucket, mode: Mode) -> bool {
    let pause = next.first_time.saturating_sub(rollup.time);
    let is_change = match mode {
        Mode::Rollup(Kind::Counter) => next.first < rollup.last,
        Mode::Polls => (next.first > 0.0) != (rollup.last > 0.0),
        _ => false,
    };
    pause > 0
        && !is_gap(pause, rollup, next)
        && !is_change
        && !rollup.is_end()
        && !next.is_end()
        && rollup.is_finite() == next.is_finite()
}

/// Returns whether the series had no value during a pause, or missed at least two samples.
#[inline]
fn is_gap(pause: i64, before: &Bucket, after: &Bucket) -> bool {
    if pause <= PAUSE_MAX {
        return false;
    }
    let interval = before.interval().max(after.interval());
    pause >= LOOKBACK || interval.is_some_and(|interval| pause * 2 / 5 > interval)
}

fn rate(previous: &Bucket, next: &Bucket) -> Bucket {
    let is_reset = next.first < previous.last;
    let base = if is_reset { 0.0 } else { previous.last };
    let sum = (next.last - base + next.reset_sum) * 1000.0;
    let count = next.time.abs_diff(previous.time);
    Bucket {
        sum,
        count,
        ..Bucket::sample(next.time, sum / count as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::float::STALE;

    /// Converts from seconds.
    fn samples(points: &[(i64, f64)]) -> Vec<Bucket> {
        points
            .iter()
            .map(|&(time, value)| Bucket::sample(time * 1000, value))
            .collect()
    }

    fn resample(mode: Mode, step: i64, input: &[Bucket]) -> Vec<Bucket> {
        let mut resampler = Resampler::new(mode, step * 1000, 0..i64::MAX);
        input.iter().for_each(|bucket| resampler.push(*bucket));
        resampler.finish()
    }

    fn means(buckets: &[Bucket]) -> Vec<f64> {
        buckets.iter().map(Bucket::mean).collect()
    }

    #[test]
    fn rates_survive_a_reset_inside_a_rollup() {
        let counter = samples(&[(50, 10.0), (60, 30.0), (70, 20.0), (80, 40.0), (130, 90.0)]);
        let rollups = [Kind::Counter, Kind::Gauge].map(|k| resample(Mode::Rollup(k), 60, &counter));
        for input in rollups.into_iter().chain([counter]) {
            assert_eq!(means(&resample(Mode::Rate, 60, &input)), [2.0, 1.0]);
        }
    }

    #[test]
    fn rollups_are_split_at_gaps_and_ends() {
        let ones = |seconds: &[i64]| Vec::from_iter(seconds.iter().map(|second| (*second, 1.0)));
        for (points, expected) in [
            (ones(&[0, 60, 180, 240]), vec![(0, 240)]),
            (ones(&[0, 10, 100, 110]), vec![(0, 10), (100, 110)]),
            (ones(&[0, 900]), vec![(0, 0), (900, 900)]),
            (ones(&[20, 30, 10, 40]), vec![(20, 30), (10, 40)]),
            (
                vec![(0, 1.0), (1, STALE), (2, 1.0), (3, 1.0), (4, f64::NAN)],
                vec![(0, 0), (1, 1), (2, 3), (4, 4)],
            ),
        ] {
            let mode = Mode::Rollup(Kind::Gauge);
            let hours = resample(mode, 3600, &resample(mode, 60, &samples(&points)));
            let spans = hours.iter().map(|b| (b.first_time / 1000, b.time / 1000));
            assert_eq!(Vec::from_iter(spans), expected);
        }
    }

    #[test]
    fn steady_counter_with_jitter_has_a_steady_rate() {
        let times = (0..7200).map(|second| second * 1000 + second * 7919 % 900);
        let counter: Vec<_> = times.map(|t| Bucket::sample(t, t as f64)).collect();
        let rollup = resample(Mode::Rollup(Kind::Counter), 60, &counter);
        for (input, step) in [(&counter, 1), (&counter, 7), (&rollup, 60), (&rollup, 3600)] {
            let rates = resample(Mode::Rate, step, input);
            assert!(!rates.is_empty());
            for rate in rates {
                assert_eq!([rate.min, rate.mean(), rate.max], [1000.0; 3]);
            }
        }
    }

    #[test]
    fn special_values_show_only_in_steps_without_others() {
        let input = samples(&[
            (0, f64::NAN),
            (1, 2.0),
            (2, f64::INFINITY),
            (3, 4.0),
            (4, STALE),
            (10, f64::NAN),
            (20, f64::NAN),
            (21, f64::NEG_INFINITY),
            (22, f64::NAN),
            (30, STALE),
        ]);
        let found = means(&resample(Mode::Gauge, 10, &input));
        assert_eq!(format!("{found:?}"), "[3.0, NaN, -inf]");
        assert!(resample(Mode::Raw, 0, &input)[4].is_end());
    }

    #[test]
    fn special_values_are_not_resets_and_no_rate_spans_an_end() {
        let counter = samples(&[
            (0, 100.0),
            (10, 110.0),
            (20, f64::NAN),
            (30, 130.0),
            (60, f64::NAN),
            (120, f64::INFINITY),
            (130, 230.0),
            (140, STALE),
            (150, 9000.0),
            (160, 9010.0),
        ]);
        let rollup = resample(Mode::Rollup(Kind::Counter), 60, &counter);
        for input in [counter, rollup] {
            let rates = means(&resample(Mode::Rate, 60, &input));
            assert_eq!(format!("{rates:?}"), "[1.0, NaN, 1.0]");
        }
    }

    #[test]
    fn repeated_period_is_merged_without_a_false_reset() {
        let input = samples(&[(10, 100.0), (20, 110.0), (10, 120.0), (20, 130.0)]);
        assert_eq!(means(&resample(Mode::Raw, 0, &input)), [100.0, 110.0]);
        assert_eq!(means(&resample(Mode::Gauge, 10, &input)), [110.0, 120.0]);
        assert_eq!(means(&resample(Mode::Rate, 10, &input)), [1.0]);
    }
}
