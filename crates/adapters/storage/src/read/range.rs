//! Samples as one sequence of buckets, for readers that do not care about tiers.

use super::{SeriesFilter, TierQuery};
use peermon_model::{Kind, Series, Timestamp, float};
use peermon_page_log::Tier;
use peermon_timeseries::{Bucket, Mode, Resampler};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A request for samples.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeQuery {
    /// The series.
    pub filter: SeriesFilter,
    /// The times of the samples.
    pub range: Range<Timestamp>,
    /// The width of a bucket, or zero for the finest data that is stored, with its end markers.
    pub step: Duration,
    /// Whether the buckets of a counter summarise its values instead of its rates.
    pub totals: bool,
}

impl RangeQuery {
    /// Returns the resampler that answers this query for one series.
    pub fn resampler(&self, kind: Kind) -> Resampler {
        let mode = match (self.step_millis(), kind) {
            (0, _) => Mode::Raw,
            (_, Kind::Counter) if !self.totals => Mode::Rate,
            _ => Mode::Gauge,
        };
        Resampler::new(mode, self.step_millis(), self.range_millis())
    }

    /// Returns the step in milliseconds.
    pub fn step_millis(&self) -> i64 {
        i64::try_from(self.step.as_millis()).unwrap_or(i64::MAX)
    }

    /// Returns the read of the tiers that answers it, from the coarsest one that fits the step.
    pub(crate) fn tiers(&self) -> TierQuery {
        let (range, step) = (self.range_millis(), self.step_millis());
        let widths = Tier::ALL.into_iter().map(Tier::width);
        let fitting = widths.filter(|width| step > 0 && *width > 0 && step % width == 0);
        TierQuery {
            filter: self.filter.clone(),
            times: range.start..=range.end.saturating_sub(1),
            resolution: fitting.max().unwrap_or_default(),
            lookback: 0,
        }
    }

    fn range_millis(&self) -> Range<i64> {
        ceil_millis(self.range.start)..ceil_millis(self.range.end)
    }
}

fn ceil_millis(time: Timestamp) -> i64 {
    (time + Duration::from_micros(999)).as_millis()
}

/// The result of a [`RangeQuery`] for one series.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SeriesData {
    /// The series.
    pub series: Arc<Series>,
    /// The buckets, oldest first.
    pub buckets: Vec<Bucket>,
}

impl SeriesData {
    /// Returns the times and values of a query without a step, including end markers. A rollup
    /// gives the mean of a gauge or the last value of a counter.
    pub fn samples(&self) -> impl Iterator<Item = (Timestamp, f64)> {
        let value = |bucket| super::export::value(bucket, self.series.kind);
        self.buckets
            .iter()
            .map(move |bucket| (Timestamp::from_millis(bucket.time), value(bucket)))
    }

    /// Like [`SeriesData::samples`], without end markers.
    pub fn measurements(&self) -> impl Iterator<Item = (Timestamp, f64)> {
        self.samples().filter(|(_, value)| !float::is_stale(*value))
    }
}
