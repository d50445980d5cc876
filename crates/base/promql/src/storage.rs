//! The interface through which the engine reads samples.

use crate::{Error, Millis};
use peermon_model::float::is_stale;
use peermon_model::names::NODE_JOB;
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL};
use peermon_model::{Bucket, LabelSet, Principal, Selector, Series, SeriesKey, Unit};

/// How far an instant selector looks back for a sample, unless the series says otherwise.
pub const LOOKBACK: Millis = peermon_timeseries::LOOKBACK;
/// The longest time for which a sample stays the value of a series that is rarely measured.
pub const LOOKBACK_MAX: Millis = 7_200_000;
/// A host series is measured at this interval, and every second while something uses it.
const HOST_INTERVAL: Millis = 15_000;
/// A series that is measured at this interval or more could have gaps with the usual lookback.
const SLOW_INTERVAL: Millis = LOOKBACK * 9 / 10;

/// Receives the series of a [`Read`].
pub type Visitor<'a> = dyn FnMut(StoredSeries) -> Result<(), Error> + 'a;

/// Receives the series of a [`Read`], and keeps none of them.
pub type Borrower<'a> = dyn FnMut(SeriesView<'_>) -> Result<(), Error> + 'a;

/// A source of samples.
pub trait Storage {
    /// Passes each matching series to `visit` once, in any order.
    ///
    /// The engine keeps no samples after `visit` returns, and starts no other read meanwhile. A
    /// series may have samples outside the range. If it has rollups, it must include those that
    /// are partly within the range. They make the answer warn that it is approximate.
    ///
    /// # Errors
    ///
    /// Returns the first error of `visit`, or its own.
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), Error>;

    /// Like [`Storage::select`], but leaves the samples where they are. The engine reads through this, so a storage
    /// that has its samples in arrays can spare the copies.
    ///
    /// # Errors
    ///
    /// The same as [`Storage::select`].
    fn lend(&self, read: &Read, visit: &mut Borrower<'_>) -> Result<(), Error> {
        self.select(read, &mut |series| visit(series.view()))
    }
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
    /// The time between evaluations, of which the first reads from `start`. It is `None` if there is only one.
    pub step: Option<Millis>,
    /// How far back each evaluation reads.
    pub window: Millis,
    /// What the query uses.
    pub detail: Detail,
    /// The first and last time of a period that is within every window, if the query uses only the smallest or the
    /// largest value of each. Rollups within that period give the same result as their samples.
    pub extremes_within: Option<(Millis, Millis)>,
}

/// What a query uses of the samples.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Detail {
    /// The value at each time. An instant selector needs this and the end markers.
    Latest,
    /// The samples in a window before each time.
    Window,
}

/// A value and its time.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Sample {
    /// Unix milliseconds.
    pub time: Millis,
    /// The value in base units. In a [`StoredSeries`], `float::STALE` marks an end of the series.
    pub value: f64,
}

/// Consecutive samples of which only a summary remains. Its [`Sample`] is the last of them.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Rollup {
    /// The resolution of its tier, or zero for a single sample between rollups.
    pub width: Millis,
    /// The summary. It is ignored if `width` is zero.
    pub bucket: Bucket,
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
    /// The time between samples when the series is measured least often, if that varies. Otherwise zero.
    pub slowest_interval: Millis,
    /// The samples in order of time, with no two at the same time.
    pub samples: Vec<Sample>,
    /// `rollups[i]` describes `samples[i]`. Samples beyond its end are single samples.
    pub rollups: Vec<Rollup>,
}

/// A [`StoredSeries`] whose labels and samples are borrowed.
#[derive(Clone, Copy, Debug)]
pub struct SeriesView<'a> {
    pub(crate) labels: &'a LabelSet,
    pub(crate) unit: Unit,
    pub(crate) lookback: Millis,
    pub(crate) slowest_interval: Millis,
    pub(crate) samples: &'a [Sample],
    /// They are no more than the samples.
    pub(crate) rollups: &'a [Rollup],
}

impl StoredSeries {
    /// Creates a series without rollups or a unit.
    pub fn new(labels: LabelSet, samples: Vec<Sample>) -> StoredSeries {
        StoredSeries {
            labels,
            unit: Unit::None,
            lookback: LOOKBACK,
            slowest_interval: 0,
            samples,
            rollups: Vec::new(),
        }
    }

    /// Creates a series from widths and rollups, and the times and values that follow them. Both
    /// must be sorted by time. What overlaps an earlier rollup, as after a clock step, is cut off.
    ///
    /// If the median interval is 4.5 minutes or more, the lookback is 1.5 intervals, up to
    /// [`LOOKBACK_MAX`].
    pub fn from_parts(
        labels: LabelSet,
        rollups: &[(Millis, Bucket)],
        samples: Vec<(Millis, f64)>,
    ) -> StoredSeries {
        let mut series = StoredSeries::new(labels, Vec::new());
        let mut previous = Millis::MIN;
        for &(width, mut bucket) in rollups {
            if bucket.time > previous {
                bucket.first_time = bucket.first_time.clamp(previous + 1, bucket.time);
                previous = bucket.time;
                series.rollups.push(Rollup { width, bucket });
                series.samples.push(Sample {
                    time: bucket.time,
                    value: bucket.last,
                });
            }
        }

        let overlap = samples.partition_point(|(time, _)| *time <= previous);
        let samples = samples.into_iter();
        let samples = samples.map(|(time, value)| Sample { time, value });
        if series.samples.is_empty() {
            // This reuses the allocation.
            series.samples = samples.collect();
        } else {
            series.samples.extend(samples.skip(overlap));
        }
        series.lookback = series.view().usual_lookback();
        series
    }

    /// Sets what follows from the description of the series.
    pub fn described_by(mut self, series: &Series) -> StoredSeries {
        self.slowest_interval = slowest_interval(series).unwrap_or(self.slowest_interval);
        self.unit = series.unit;
        self
    }

    pub(crate) fn view(&self) -> SeriesView<'_> {
        SeriesView {
            labels: &self.labels,
            unit: self.unit,
            lookback: self.lookback,
            slowest_interval: self.slowest_interval,
            samples: &self.samples,
            rollups: &self.rollups[..self.rollups.len().min(self.samples.len())],
        }
    }
}

impl<'a> SeriesView<'a> {
    /// Creates a series without rollups or a unit.
    pub(crate) fn new(labels: &'a LabelSet, samples: &'a [Sample]) -> SeriesView<'a> {
        SeriesView {
            labels,
            unit: Unit::None,
            lookback: LOOKBACK,
            slowest_interval: 0,
            samples,
            rollups: &[],
        }
    }

    pub(crate) fn to_stored(self) -> StoredSeries {
        StoredSeries {
            labels: self.labels.clone(),
            unit: self.unit,
            lookback: self.lookback,
            slowest_interval: self.slowest_interval,
            samples: self.samples.to_vec(),
            rollups: self.rollups.to_vec(),
        }
    }

    /// Returns the lookback that follows from the intervals of the samples.
    pub(crate) fn usual_lookback(&self) -> Millis {
        let samples = self.samples;
        let (Some(first), Some(last)) = (samples.first(), samples.last()) else {
            return LOOKBACK;
        };
        // The median is at most twice the mean, so this settles nearly all series.
        if last.time.saturating_sub(first.time) < SLOW_INTERVAL / 2 * (samples.len() as Millis - 1)
        {
            return LOOKBACK;
        }

        let mut intervals = Vec::new();
        for (index, sample) in samples.iter().enumerate() {
            let within = self.rollup(index).and_then(Bucket::interval);
            let previous = samples[..index].last();
            let previous = previous.filter(|p| !is_stale(p.value) && !is_stale(sample.value));
            intervals.extend(within.or(previous.map(|p| sample.time.saturating_sub(p.time))));
        }
        intervals.sort_unstable();
        match intervals.get(intervals.len().saturating_sub(1) / 2) {
            Some(&median) if median >= SLOW_INTERVAL => {
                (median.saturating_mul(3) / 2).min(LOOKBACK_MAX)
            }
            _ => LOOKBACK,
        }
    }

    /// Returns the rollup that ends with the sample at `index`, if that is not a single sample.
    #[inline]
    pub(crate) fn rollup(&self, index: usize) -> Option<&Bucket> {
        let rollup = self.rollups.get(index).filter(|rollup| rollup.width > 0);
        rollup.map(|rollup| &rollup.bucket)
    }

    /// Returns the rollup or the single sample at `index`.
    pub(crate) fn bucket(&self, index: usize) -> Option<Bucket> {
        let sample = self.samples.get(index)?;
        let single = Bucket::sample(sample.time, sample.value);
        Some(self.rollup(index).copied().unwrap_or(single))
    }

    /// Returns the width of the widest rollup that makes the result of a read approximate, or zero.
    pub(crate) fn widest_rollup(&self, read: &Read) -> Millis {
        let overlaps = |bucket: &Bucket| bucket.time >= read.start && bucket.first_time <= read.end;
        let is_exact = |bucket: &Bucket| {
            let period = read.extremes_within;
            period.is_some_and(|(start, end)| bucket.first_time >= start && bucket.time <= end)
        };
        let used = self.rollups.iter().filter(|r| overlaps(&r.bucket));
        used.filter(|rollup| !is_exact(&rollup.bucket))
            .map(|rollup| rollup.width)
            .max()
            .unwrap_or_default()
    }
}

/// Returns the [`StoredSeries::slowest_interval`] of a series whose interval varies.
pub(crate) fn slowest_interval(series: &Series) -> Option<Millis> {
    // A copy has only its author as the producer.
    let is_copy = matches!(series.producer, Some(Principal::Peer(_)));
    let is_of_host = series.is_from_host() || (is_copy && series.key.label(JOB) == NODE_JOB);
    is_of_host.then_some(HOST_INTERVAL)
}

/// Returns the labels that queries see: those of the series, and those of its node that the series
/// does not have itself.
pub fn series_labels(key: &SeriesKey, node_labels: &LabelSet) -> LabelSet {
    let [name, instance, job] = [NAME_LABEL, INSTANCE, JOB].map(|name| (name, key.label(name)));

    // This order is nearly sorted. Of labels with one name, the last is kept.
    let mut pairs = Vec::with_capacity(16);
    pairs.push(name);
    pairs.extend(
        node_labels
            .iter()
            .chain(&key.labels)
            .filter(|(name, _)| *name != JOB && *name != NAME_LABEL),
    );
    pairs.extend([instance, job]);
    pairs.retain(|(_, value)| !value.is_empty());
    LabelSet::from_iter(pairs)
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
