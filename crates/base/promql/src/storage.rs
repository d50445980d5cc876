//! The interface through which the engine reads samples.

use crate::{Error, Millis};
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL};
use peermon_model::{LabelSet, Selector, SeriesKey, Unit};

/// How far an instant selector looks back for a sample, unless the series says otherwise.
pub const LOOKBACK: Millis = 300_000;
/// A store reads rollups only if the range has at least this many, so short ranges are exact.
const ROLLUPS_MIN: Millis = 360;

/// Receives the series of a [`Read`].
pub type Visitor<'a> = dyn FnMut(StoredSeries) -> Result<(), Error> + 'a;

/// A source of samples.
pub trait Storage {
    /// Passes each matching series to `visit` once, in any order.
    ///
    /// The engine keeps no samples after `visit` returns, and starts no other read meanwhile. A
    /// series may have samples outside the range. If it has rollups, it should include the last one
    /// before the range and the one that contains its end.
    ///
    /// # Errors
    ///
    /// Returns the first error of `visit`, or its own.
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), Error>;
}

/// The samples that one selector of a query needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Read {
    /// The position of the selector in the query, from 0.
    pub index: usize,
    /// The series. It is matched against [`series_labels`].
    pub selector: Selector,
    /// The first time, inclusive. For an instant selector it allows for [`LOOKBACK`].
    pub start: Millis,
    /// The last time, inclusive.
    pub end: Millis,
    /// What the query uses.
    pub detail: Detail,
    /// The width of the widest rollups that still give a correct result. Zero asks for all samples.
    pub resolution: Millis,
}

impl Read {
    /// Returns the width up to which a store should prefer rollups to the samples that it also has.
    pub fn stored_resolution(&self) -> Millis {
        self.resolution.min((self.end - self.start) / ROLLUPS_MIN)
    }
}

/// What a query uses of the samples, and so what a rollup must preserve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Detail {
    /// The value at each time. An instant selector needs this and the end markers.
    Latest,
    /// Minima, maxima, sums, counts or a trend.
    Statistics,
    /// The increase of a counter. A rollup has its last value, and does not span a reset.
    Increase,
    /// The samples on both sides of each change.
    Changes,
    /// Every sample.
    All,
}

/// A value and its time.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Sample {
    /// Unix milliseconds.
    pub time: Millis,
    /// The value in base units. In a [`StoredSeries`], `float::STALE` marks an end of the series.
    pub value: f64,
}

/// The statistics of the samples in one period, which starts at a multiple of its width.
///
/// Its [`Sample`] has the time of the newest of them, and the last value or, for a gauge, the mean.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Rollup {
    /// The length of the period, or zero for a single sample between rollups.
    pub width: Millis,
    /// The lowest value.
    pub min: f64,
    /// The highest value.
    pub max: f64,
    /// The sum of the values.
    pub sum: f64,
    /// The number of samples.
    pub count: f64,
}

impl Rollup {
    /// Returns the statistics of one sample.
    pub fn single(value: f64) -> Rollup {
        Rollup {
            width: 0,
            min: value,
            max: value,
            sum: value,
            count: 1.0,
        }
    }
}

/// The samples of one series.
#[derive(Clone, PartialEq, Debug)]
pub struct StoredSeries {
    /// All labels, including `__name__`.
    pub labels: LabelSet,
    /// The unit of the values.
    pub unit: Unit,
    /// How long a sample remains the value of the series. It should exceed [`LOOKBACK`] for a series
    /// that is measured less often.
    pub lookback: Millis,
    /// The samples in order of time, with no two at the same time.
    pub samples: Vec<Sample>,
    /// `rollups[i]` describes `samples[i]`. Samples beyond its end are single samples.
    pub rollups: Vec<Rollup>,
}

impl StoredSeries {
    /// Creates a series without rollups or a unit.
    pub fn new(labels: LabelSet, samples: Vec<Sample>) -> StoredSeries {
        StoredSeries {
            labels,
            unit: Unit::None,
            lookback: LOOKBACK,
            samples,
            rollups: Vec::new(),
        }
    }

    /// Returns the width of the rollup at `index`, or zero for a single sample.
    pub(crate) fn width(&self, index: usize) -> Millis {
        self.rollups.get(index).map_or(0, |rollup| rollup.width)
    }

    /// Finds the rollup whose period contains `time`. `next` is the first sample after that time.
    pub(crate) fn covering(&self, next: usize, time: Millis) -> Option<usize> {
        let mut candidates = next.checked_sub(1).into_iter().chain([next]);
        candidates.find(|&index| {
            let width = self.width(index);
            let period = |time: Millis| time.div_euclid(width);
            let sample = self.samples.get(index);
            width > 0 && sample.is_some_and(|sample| period(sample.time) == period(time))
        })
    }
}

/// Returns the labels that queries see: those of the series, and those of its node that the series
/// does not have itself.
pub fn series_labels(key: &SeriesKey, node_labels: &LabelSet) -> LabelSet {
    let reserved = [NAME_LABEL, INSTANCE, JOB].map(|name| (name, key.label(name)));
    let own = key.labels.iter().filter(|(name, _)| *name != JOB);
    let pairs = node_labels.iter().chain(own).chain(reserved);
    pairs.filter(|(_, value)| !value.is_empty()).collect()
}

/// Returns whether `selector` matches the [`series_labels`], without building them.
pub fn matches_series(selector: &Selector, key: &SeriesKey, node_labels: &LabelSet) -> bool {
    selector.matchers().iter().all(|matcher| {
        let name = matcher.label();
        match key.label(name) {
            "" => matcher.matches(node_labels.get(name).unwrap_or_default()),
            value => matcher.matches(value),
        }
    })
}
