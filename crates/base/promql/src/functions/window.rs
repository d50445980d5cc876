//! Functions of the samples of one series in a window.

use super::UnitRule;
use super::statistics::{self, Max, Mean, Min, Statistic, Sum, Variance};
use crate::{Millis, Sample};
use peermon_model::Bucket;
use std::iter::{repeat, repeat_n};

#[derive(Debug)]
pub(crate) struct WindowFunction {
    /// Returns the result for a window that is not empty.
    pub(crate) reduce: fn(&Window<'_>) -> Option<f64>,
    pub(crate) unit: UnitRule,
    pub(crate) estimate: Estimate,
}

/// What a function takes for a value between the first and the last sample of a rollup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Estimate {
    /// The first value plus an even share of the increase, which allows for resets.
    Counter,
    /// A point on the line between the two.
    Linear,
    /// The first value, as an instant selector does.
    Measured,
}

/// The samples of one series that count for one step.
#[derive(Debug)]
pub(crate) struct Window<'a> {
    /// The samples, without end markers. Of a rollup, only the first and the last are known.
    pub(crate) samples: &'a [Sample],
    /// Summaries of all the samples, if the window has rollups. Otherwise it is empty.
    pub(crate) rollups: &'a [Bucket],
    /// For [`Estimate::Counter`], the samples of the whole series that a lower one follows.
    pub(crate) resets: &'a [Sample],
    /// The window is after `start`, up to and including `end`.
    pub(crate) start: Millis,
    pub(crate) end: Millis,
    /// The evaluation time, which differs from `end` if there is an offset.
    pub(crate) time: Millis,
    /// See [`StoredSeries::slowest_interval`](crate::StoredSeries::slowest_interval).
    pub(crate) slowest_interval: Millis,
    /// The function's scalar argument.
    pub(crate) parameter: f64,
}

impl Window<'_> {
    fn values(&self) -> impl Iterator<Item = f64> {
        self.samples.iter().map(|sample| sample.value)
    }

    /// Lists the samples, each with the number of measurements that it stands for. The first and the last sample of
    /// a rollup share its count.
    fn weighted(&self) -> impl Iterator<Item = (Sample, f64)> {
        let weights = self.rollups.iter().flat_map(|rollup| {
            let known = if rollup.first_time < rollup.time {
                2
            } else {
                1
            };
            repeat_n(rollup.count as f64 / known as f64, known)
        });
        self.samples.iter().copied().zip(weights.chain(repeat(1.0)))
    }

    /// Like [`Window::weighted`], with the two samples of each rollup moved so that they have its mean.
    fn centred(&self) -> impl Iterator<Item = (Sample, f64)> {
        let shifts = self.rollups.iter().flat_map(|rollup| {
            let known = 1 + usize::from(rollup.first_time < rollup.time);
            let shift = match rollup.min < rollup.max {
                true => rollup.mean() - rollup.first.midpoint(rollup.last),
                false => 0.0,
            };
            repeat_n(shift, known)
        });
        let all = self.weighted().zip(shifts.chain(repeat(0.0)));
        all.map(|((mut sample, weight), shift)| {
            sample.value += shift;
            (sample, weight)
        })
    }

    /// Returns the lowest and the highest quantile that the samples of the rollups can have.
    pub(crate) fn quantile_bounds(&self) -> [f64; 2] {
        let extremes: [fn(&Bucket) -> f64; 2] = [|rollup| rollup.min, |rollup| rollup.max];
        extremes.map(|extreme| {
            let all = self
                .rollups
                .iter()
                .map(|one| (extreme(one), one.count as f64));
            statistics::weighted_quantile(self.parameter, &mut Vec::from_iter(all))
        })
    }

    /// Returns the same for the variance. That within a rollup is limited by the Bhatia-Davis inequality.
    pub(crate) fn variance_bounds(&self) -> [f64; 2] {
        let mut between = Variance::default();
        let mut within = 0.0;
        for rollup in self.rollups {
            let (mean, count) = (rollup.mean(), rollup.count as f64);
            between.add_weighted(mean, count);
            within += (rollup.max - mean) * (mean - rollup.min) * count;
        }
        [between.value(), between.value() + within / self.count()]
    }

    /// Reduces the values, or their summaries in one field of the rollups.
    fn reduce<S: Statistic>(&self, field: impl Fn(&Bucket) -> f64) -> f64 {
        match self.rollups {
            [] => S::of(self.values()),
            rollups => S::of(rollups.iter().map(field)),
        }
    }

    fn count(&self) -> f64 {
        match self.rollups {
            [] => self.samples.len() as f64,
            rollups => rollups.iter().map(|rollup| rollup.count as f64).sum(),
        }
    }

    /// Returns what a counter lost in resets between the window's `first` and `last` sample.
    fn reset_sum(&self, first: Sample, last: Sample) -> f64 {
        if self.rollups.is_empty() {
            let earlier = self.resets.partition_point(|reset| reset.time < first.time);
            let later = self.resets[earlier..].iter();
            let inside = later.take_while(|reset| reset.time < last.time);
            return inside.map(|reset| reset.value).sum();
        }
        let within: f64 = self.rollups.iter().map(|rollup| rollup.reset_sum).sum();
        let pairs = self.rollups.windows(2);
        let resets = pairs.filter(|pair| pair[1].first < pair[0].last);
        within + resets.map(|pair| pair[0].last).sum::<f64>()
    }

    fn pairs(&self) -> impl Iterator<Item = (f64, f64)> {
        self.values().zip(self.values().skip(1))
    }
}

pub(super) fn rate(window: &Window<'_>) -> Option<f64> {
    Some(increase(window)? / seconds(window.end - window.start))
}

pub(super) fn increase(window: &Window<'_>) -> Option<f64> {
    extrapolated_change(window, true)
}

pub(super) fn delta(window: &Window<'_>) -> Option<f64> {
    extrapolated_change(window, false)
}

/// Estimates the change over the whole window as Prometheus does: the change between the first and
/// last sample is extended to each end of the window, unless the series seems to start or stop
/// there. A counter is not extended to below zero.
fn extrapolated_change(window: &Window<'_>, is_counter: bool) -> Option<f64> {
    let &[first, .., last] = window.samples else {
        return None;
    };
    let mut change = last.value - first.value;
    if is_counter {
        change += window.reset_sum(first, last);
    }

    let covered = seconds(last.time - first.time);
    let interval = covered / (window.count() - 1.0);
    // The mean says little about the gaps at the ends if the interval has changed in between.
    let gap_max = interval.max(seconds(window.slowest_interval)) * 1.1;
    let extension = |gap: Millis| match seconds(gap) {
        gap if gap < gap_max => gap,
        _ => interval / 2.0,
    };
    let mut before = extension(first.time - window.start);
    if is_counter && change > 0.0 && first.value >= 0.0 {
        before = before.min(covered * (first.value / change));
    }
    let after = extension(window.end - last.time);
    Some(change * ((covered + before + after) / covered))
}

pub(super) fn irate(window: &Window<'_>) -> Option<f64> {
    let [previous, last] = window.samples.last_chunk()?;
    let base = if last.value < previous.value {
        0.0
    } else {
        previous.value
    };
    Some((last.value - base) / seconds(last.time - previous.time))
}

pub(super) fn idelta(window: &Window<'_>) -> Option<f64> {
    let [previous, last] = window.samples.last_chunk()?;
    Some(last.value - previous.value)
}

pub(super) fn deriv(window: &Window<'_>) -> Option<f64> {
    let (slope, _) = regression(window, window.samples.first()?.time)?;
    Some(slope)
}

pub(super) fn predict(window: &Window<'_>) -> Option<f64> {
    let (slope, intercept) = regression(window, window.time)?;
    Some(intercept + slope * window.parameter)
}

/// Returns the slope per second of the least-squares line, and its value at `origin`.
fn regression(window: &Window<'_>, origin: Millis) -> Option<(f64, f64)> {
    window.samples.first_chunk::<2>()?;
    let (first, _) = window.centred().next()?;
    if window.centred().all(|(one, _)| one.value == first.value) {
        let slope = if first.value.is_finite() {
            0.0
        } else {
            f64::NAN
        };
        return Some((slope, first.value + slope));
    }

    let count = window.count();
    let sum = |term: fn(f64, f64) -> f64| {
        let all = window.centred();
        Sum::of(all.map(|(one, weight)| weight * term(seconds(one.time - origin), one.value)))
    };
    let sum_x = sum(|x, _| x);
    let sum_y = sum(|_, y| y);
    let covariance = sum(|x, y| x * y) - sum_x * sum_y / count;
    let variance = sum(|x, _| x * x) - sum_x * sum_x / count;
    let slope = covariance / variance;
    Some((slope, (sum_y - slope * sum_x) / count))
}

pub(super) fn changes(window: &Window<'_>) -> Option<f64> {
    let differs = |&(a, b): &(f64, f64)| a != b && !(a.is_nan() && b.is_nan());
    Some(window.pairs().filter(differs).count() as f64)
}

pub(super) fn resets(window: &Window<'_>) -> Option<f64> {
    Some(window.pairs().filter(|(a, b)| b < a).count() as f64)
}

pub(super) fn sum(window: &Window<'_>) -> Option<f64> {
    Some(window.reduce::<Sum>(|rollup| rollup.sum))
}

pub(super) fn count(window: &Window<'_>) -> Option<f64> {
    Some(window.count())
}

pub(super) fn mean(window: &Window<'_>) -> Option<f64> {
    if window.rollups.is_empty() {
        return Some(Mean::of(window.values()));
    }
    Some(sum(window)? / count(window)?)
}

pub(super) fn min(window: &Window<'_>) -> Option<f64> {
    Some(window.reduce::<Min>(|rollup| rollup.min))
}

pub(super) fn max(window: &Window<'_>) -> Option<f64> {
    Some(window.reduce::<Max>(|rollup| rollup.max))
}

pub(super) fn first(window: &Window<'_>) -> Option<f64> {
    window.values().next()
}

pub(super) fn last(window: &Window<'_>) -> Option<f64> {
    Some(window.samples.last()?.value)
}

pub(super) fn quantile(window: &Window<'_>) -> Option<f64> {
    if window.rollups.is_empty() {
        let mut values: Vec<f64> = window.values().collect();
        return Some(statistics::quantile(window.parameter, &mut values));
    }
    let weighted = window.weighted().map(|(one, weight)| (one.value, weight));
    let mut values = Vec::from_iter(weighted);
    Some(statistics::weighted_quantile(window.parameter, &mut values))
}

pub(super) fn deviation(window: &Window<'_>) -> Option<f64> {
    variance(window).map(f64::sqrt)
}

pub(super) fn variance(window: &Window<'_>) -> Option<f64> {
    let mut variance = Variance::default();
    for (sample, weight) in window.weighted() {
        variance.add_weighted(sample.value, weight);
    }
    Some(variance.value())
}

fn seconds(duration: Millis) -> f64 {
    duration as f64 / 1000.0
}
