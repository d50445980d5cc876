//! Generates a day of samples, and writes it to a peermon store.

use super::{DAY, HOUR};
use anyhow::{Result, ensure};
use peermon_api::archive::RawSeries;
use peermon_model::Principal;
use peermon_model::{Kind, Point, Series, SeriesId, Timestamp};
use peermon_storage::{Limits, Store};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// Seconds between samples.
pub(super) const INTERVAL: i64 = 15;
/// Keeps samples off the ends of windows, which Prometheus 2 includes and version 3 does not.
const OFFSET_MILLIS: i64 = 7300;
/// Seconds of samples in each save or remote write request.
const BATCH: i64 = 600;

/// Returns the end of the queries, in Unix seconds: a full hour that is at least an hour ago.
pub(super) fn query_end() -> i64 {
    peermon_runtime::now().as_seconds() as i64 / HOUR * HOUR - HOUR
}

/// Divides the day before `end`, and a margin on both sides, into batches of Unix seconds.
pub(super) fn batches(end: i64) -> impl Iterator<Item = Range<i64>> {
    let starts = (end - DAY - BATCH..end + BATCH).step_by(BATCH as usize);
    starts.map(|start| start..start + BATCH)
}

/// Returns the times of the samples in a batch.
pub(super) fn times(batch: &Range<i64>) -> impl Iterator<Item = Timestamp> + use<> {
    let seconds = batch.clone().step_by(INTERVAL as usize);
    seconds.map(|second| Timestamp::from_millis(second * 1000 + OFFSET_MILLIS))
}

/// Creates a store with the rollups that a running daemon would have made.
///
/// `generate` returns the samples of a batch. It must list the same series in the same order each time.
pub(super) fn write_store(
    directory: &Path,
    end: i64,
    mut generate: impl FnMut(&Range<i64>) -> Result<Vec<RawSeries>>,
) -> Result<()> {
    let mut store = Store::open(directory, Limits::default())?;
    let mut registered = Vec::new();
    for batch in batches(end) {
        let generated = generate(&batch)?;
        if registered.is_empty() {
            registered = generated.iter().zip(0..).map(register).collect();
        }

        // The first save of an hour completes the block of the previous one.
        store.save(batch.start)?;
        for (series, raw) in registered.iter().zip(&generated) {
            let points = raw.points.iter().map(|&(time, value)| Point {
                series: Arc::clone(series),
                time,
                value,
            });
            store.append(&points.collect::<Vec<_>>());
        }
        store.save(batch.end - 1)?;
    }

    store.save(end + HOUR)?;
    let lost = store.take_dropped();
    ensure!(lost == 0, "the store lost {lost} samples");
    Ok(store.sync()?)
}

fn register((raw, id): (&RawSeries, u64)) -> Arc<Series> {
    Arc::new(Series {
        id: SeriesId(id),
        key: raw.key.clone(),
        unit: raw.unit,
        kind: raw.kind,
        has_own_time: false,
        producer: Some(Principal::Host),
    })
}

/// Continues a series with values of the same size and precision as a real one.
pub(super) struct Walk {
    series: RawSeries,
    /// The typical value of a gauge, or the typical increase of a counter per sample.
    size: f64,
    /// The inverse of the precision.
    scale: f64,
    /// Drifts between 0.5 and 1.5.
    level: f64,
    total: f64,
}

impl Walk {
    /// Starts from the last point of `series`.
    pub(super) fn new(series: RawSeries) -> Walk {
        let value = series.points.last().map_or(0.0, |(_, value)| *value);
        let value = if value.is_finite() { value } else { 0.0 };
        // Idle devices get some activity too, because zeros would agree with anything.
        let size = match series.kind {
            Kind::Gauge if value == 0.0 => 10.0,
            Kind::Gauge => value,
            Kind::Counter => (value / 1000.0).max(10.0),
        };
        Walk {
            series,
            size,
            scale: if value.fract() == 0.0 { 1.0 } else { 1000.0 },
            level: 1.0,
            total: value,
        }
    }

    /// Returns the samples of the next batch.
    pub(super) fn advance(&mut self, batch: &Range<i64>, rng: &mut peermon_sim::Rng) -> RawSeries {
        let points = times(batch).map(|time| (time, self.next_value(rng)));
        RawSeries {
            points: points.collect(),
            key: self.series.key.clone(),
            ..self.series
        }
    }

    /// Makes a counter start again from zero, as after a reboot.
    pub(super) fn reset(&mut self) {
        self.total = 0.0;
    }

    fn next_value(&mut self, rng: &mut peermon_sim::Rng) -> f64 {
        self.level = (self.level + (rng.next_f64() - 0.5) / 20.0).clamp(0.5, 1.5);
        let value = match self.series.kind {
            // These carry their information in labels.
            Kind::Gauge if self.size == 1.0 => 1.0,
            Kind::Gauge => self.size * self.level,
            Kind::Counter => {
                self.total += self.size * self.level;
                self.total
            }
        };
        (value * self.scale).round() / self.scale
    }
}
