//! Reads of samples or summaries, as opposed to PromQL.

use super::time::{HOUR, MINUTE};
use peermon_model::{Kind, Selector, Timestamp};
use peermon_promql::{LOOKBACK, Millis};
use peermon_storage::TieredSeries;
use peermon_timeseries::{Mode, Resampler};
use serde::{Deserialize, Serialize};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

/// The limit on times and durations in seconds, so that their sums cannot overflow. About a century.
pub(crate) const SECONDS_MAX: i64 = 3600 << 20;
/// The most samples or rollups in one message from an evaluator. Small messages limit the memory that the asking node
/// needs for buffers when it reads from many nodes at once.
const MESSAGE_POINTS: usize = 4096;
/// The limit on times and steps in a peer's request, so that their sums cannot overflow. About two centuries.
pub(crate) const REQUEST_TIME_MAX: Millis = 2 * 1000 * SECONDS_MAX;

/// A request that evaluators send the samples of the series that match `selectors`, or summaries of those samples.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SampleRead {
    #[serde(deserialize_with = "peermon_api::select::deserialize_selectors")]
    pub(crate) selectors: Vec<Selector>,
    /// The time range to read and how to summarise it. `None` asks for the latest sample of each series that has not
    /// ended.
    pub(crate) window: Option<Window>,
    /// Whether to read only stored samples. If false, a node that has history disabled supplies the latest values
    /// from its bus instead.
    pub(crate) stored_only: bool,
}

/// The times to select, and how to summarise them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) range: Range<Timestamp>,
    /// The length of time that each summary covers. Zero asks for the raw samples, including end markers.
    pub(crate) step: Duration,
    /// If true, a counter is summarised by its stored values, which are running totals. If false, it is summarised by
    /// its rates of increase.
    pub(crate) totals: bool,
}

impl Window {
    /// Creates a window that selects the samples in `range` without summarising them.
    pub(crate) fn raw(range: Range<Timestamp>) -> Window {
        Window::summaries(range, 0)
    }

    /// Creates a window that summarises the values in `range`, with one bucket for every `step` seconds.
    pub(crate) fn summaries(range: Range<Timestamp>, step: i64) -> Window {
        Window {
            range,
            step: Duration::from_secs(step as u64),
            totals: true,
        }
    }

    pub(crate) fn step_millis(&self) -> Millis {
        Millis::try_from(self.step.as_millis())
            .map_or(REQUEST_TIME_MAX, |step| step.min(REQUEST_TIME_MAX))
    }

    /// Returns `range` in milliseconds, with both ends rounded up and limited to [`REQUEST_TIME_MAX`].
    pub(crate) fn millis(&self) -> Range<Millis> {
        let ceil = |time: Timestamp| {
            let millis = (time + Duration::from_micros(999)).as_millis();
            millis.clamp(0, REQUEST_TIME_MAX)
        };
        ceil(self.range.start)..ceil(self.range.end)
    }

    /// Returns the time range to read from the stores. If rates are computed, it begins before `self.range`, because
    /// the first rate needs a sample from before the start of the range.
    pub(crate) fn times_to_read(&self) -> RangeInclusive<Millis> {
        let Range { start, end } = self.millis();
        let margin = if self.has_rates() {
            LOOKBACK.max(self.resolution())
        } else {
            0
        };
        start - margin..=end - 1
    }

    pub(crate) fn has_rates(&self) -> bool {
        !self.totals && !self.step.is_zero()
    }

    /// Returns the width of the widest rollups that give the same summaries as the samples.
    pub(crate) fn resolution(&self) -> Millis {
        let step = self.step_millis();
        let mut widths = [HOUR, MINUTE].into_iter();
        widths
            .find(|width| step > 0 && step % width == 0)
            .unwrap_or(0)
    }

    /// Trims the series `data` to `self.range`. Unless `self.step` is zero, also replaces the series' samples and
    /// rollups with one summary per step.
    pub(crate) fn apply(&self, mut data: TieredSeries) -> TieredSeries {
        let range = self.millis();
        let step = self.step_millis();
        if step == 0 {
            data.rollups
                .retain(|(_, bucket)| range.contains(&bucket.time));
            data.samples.retain(|(time, _)| range.contains(time));
            return data;
        }

        let mode = match data.series.kind {
            Kind::Counter if self.has_rates() => Mode::Rate,
            _ => Mode::Gauge,
        };
        let mut resampler = Resampler::new(mode, step, range);
        for (_, bucket) in data.buckets() {
            resampler.push(bucket);
        }
        let buckets = resampler.finish().into_iter();
        TieredSeries {
            rollups: buckets.map(|bucket| (step, bucket)).collect(),
            ..TieredSeries::new(data.series)
        }
    }
}

/// Splits the series `data` into chunks, oldest first, each of which an evaluator sends to the asking node as one
/// message. A chunk has at most [`MESSAGE_POINTS`] samples or rollups, to keep that node's buffers small.
pub(crate) fn messages(data: &TieredSeries) -> impl Iterator<Item = TieredSeries> {
    let empty = || TieredSeries {
        is_live: data.is_live,
        ..TieredSeries::new(Arc::clone(&data.series))
    };
    let rollups = data.rollups.chunks(MESSAGE_POINTS);
    let rollups = rollups.map(move |rollups| TieredSeries {
        rollups: rollups.to_vec(),
        ..empty()
    });
    let samples = data.samples.chunks(MESSAGE_POINTS);
    rollups.chain(samples.map(move |samples| TieredSeries {
        samples: samples.to_vec(),
        ..empty()
    }))
}

/// Returns the time at which to split `range` in two, for a read whose samples did not fit in memory. Returns `None`
/// if the range is a minute or shorter.
///
/// The split is normally in the middle. But a range often starts in 1970, long before the first sample, and many
/// halvings would then be needed to reach the data. So if the start is more than four times as old as the end, the
/// age of the split is the geometric mean of those two ages. The end counts as at least an hour old.
pub(crate) fn dividing_time(range: &Range<Millis>, now: Millis) -> Option<Millis> {
    let end = range.end.min(now.max(range.start + 2 * HOUR));
    let oldest = (now - range.start).max(0) as f64;
    let newest = (now - end).max(HOUR) as f64;
    let time = match oldest > 4.0 * newest {
        true => now - (oldest * newest).sqrt() as Millis,
        false => range.start + (end - range.start) / 2,
    };
    (end - range.start > MINUTE).then_some(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_range_is_divided_into_short_ones() {
        let now = 500_000 * HOUR;
        for wanted in [now - 1, now - 30 * HOUR, now - 9000 * HOUR] {
            let mut range = 0..REQUEST_TIME_MAX;
            let mut divisions = 0;
            while let Some(time) = dividing_time(&range, now) {
                assert!(range.start < time && time < range.end, "{range:?}");
                range = if wanted < time {
                    range.start..time
                } else {
                    time..range.end
                };
                divisions += 1;
                assert!(divisions < 30, "{wanted}");
            }
        }
    }
}
