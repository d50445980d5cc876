//! Estimates how much history of a host fits in the default size limit.
//!
//! A recording of a minute is too short for that. Each of its series is therefore continued with
//! random intervals and values within the recorded ranges, and written to a real store.

use super::verdict;
use anyhow::Result;
use peermon_bench::table::Table;
use peermon_model::Principal;
use peermon_model::{Kind, Point, Selector, Series, Timestamp};
use peermon_sim::Rng;
use peermon_storage::{Limits, RangeQuery, SeriesData, SeriesFilter, Store};
use peermon_testbed::Daemon;
use peermon_testbed::TestDir;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// A multiple of every tier's span, in Unix seconds.
const START: i64 = 2500 * 8 * DAY;
/// Seconds of samples per save.
const BATCH: i64 = 1200;
/// Seconds between the samples of a series that was recorded only once.
const INTERVAL_MAX: f64 = 60.0;

/// The number of series from which a host counts as large.
const LARGE_SERIES: usize = 10_000;

/// The space that a history has, and the days that each tier should keep in it.
pub(super) struct Goal {
    title: &'static str,
    /// Its part of the default size.
    share: f64,
    days: [f64; 3],
}

pub(super) const ALONE: Goal = Goal {
    title: "Estimated retention in 1 GiB, if every tier keeps to its share",
    share: 1.0,
    days: [2.0, 23.0, 364.0],
};
/// A holder has two copies, which together get at least half of its space.
pub(super) const AS_COPY: Goal = Goal {
    title: "Estimated retention of this host's copy on a peer, in a quarter of 1 GiB",
    share: 0.25,
    days: [2.0, 15.0, 15.0],
};

struct Tier {
    name: &'static str,
    /// The seconds that one block covers.
    span: i64,
    /// Its part of a full store. See docs/internals/storage.md.
    share: f64,
    /// Of a large host, only one series in this many is written, so that the span takes seconds.
    sampling: usize,
}

const TIERS: [Tier; 3] = [
    Tier {
        name: "samples",
        span: HOUR,
        share: 4.0 / 9.0,
        sampling: 1,
    },
    Tier {
        name: "1-minute rollups",
        span: 6 * HOUR,
        share: 3.0 / 9.0,
        sampling: 7,
    },
    Tier {
        name: "1-hour rollups",
        span: 8 * DAY,
        share: 2.0 / 9.0,
        sampling: 101,
    },
];

/// Reads the samples in `range` from the store of a stopped daemon.
pub(super) fn load(daemon: &Daemon, range: Range<Timestamp>) -> Result<Vec<SeriesData>> {
    let query = RangeQuery {
        filter: SeriesFilter {
            selectors: vec![Selector::all()],
            targets: Some(vec![daemon.name().into()]),
            // Without the daemon's key, its own log counts as a copy.
            replicas: true,
        },
        range,
        step: Duration::ZERO,
        totals: true,
    };
    let store = Store::open(&daemon.state_dir().join("history"), Limits::default())?;
    let recording = store.read(&query, usize::MAX)?;
    anyhow::ensure!(!recording.is_empty(), "the daemon has recorded nothing");
    Ok(recording)
}

pub(super) fn estimate(recording: &[SeriesData], goal: &Goal) -> Result<Table> {
    let mut table = Table::new(goal.title, &["", "per day", "days", "target", "ratio", ""]);
    // The store keeps a sixteenth free.
    let usable = Limits::default().size_max as f64 * goal.share * 15.0 / 16.0;
    for (index, tier) in TIERS.iter().enumerate() {
        let bytes = bytes_per_day(recording, index)?;
        let days = usable * tier.share / bytes;
        table.rows.push(vec![
            tier.name.into(),
            peermon_model::units::bytes(bytes),
            format!("{days:.1}"),
            format!("{:.0}", goal.days[index]),
            format!("{:.2}", days / goal.days[index]),
            verdict(days >= goal.days[index]),
        ]);
    }
    Ok(table)
}

/// Returns the growth of a store that keeps no finer tier than the one at `index`.
fn bytes_per_day(recording: &[SeriesData], index: usize) -> Result<f64> {
    let tier = &TIERS[index];
    let mut limits = Limits::default();
    limits.retention[..index].fill(Duration::ZERO);
    let directory = TestDir::new()?;
    let mut store = Store::open(directory.path(), limits)?;

    let sampling = (tier.sampling * recording.len() / LARGE_SERIES).clamp(1, tier.sampling);
    let sampled = recording.iter().step_by(sampling);
    let mut models: Vec<_> = sampled.filter_map(Model::new).collect();
    let mut rng = Rng::new(1);
    store.save(START)?;
    let mut write = |range: Range<i64>| -> Result<f64> {
        for start in range.step_by(BATCH as usize) {
            for model in &mut models {
                store.append(&model.continue_until(start + BATCH, &mut rng));
            }
            // The last batch of an hour is saved in the next one, which completes its block.
            store.save(start + BATCH)?;
        }
        Ok(store.used_bytes() as f64)
    };

    // The first span also creates the series.
    let before = write(START..START + tier.span)?;
    let after = write(START + tier.span..START + 2 * tier.span)?;
    Ok((after - before) * sampling as f64 * DAY as f64 / tier.span as f64)
}

/// Continues one series.
struct Model {
    series: Arc<Series>,
    /// Seconds between samples.
    intervals: RangeInclusive<f64>,
    /// The values of a gauge, or the increases of a counter.
    draws: RangeInclusive<f64>,
    /// The power of ten that makes all recorded values whole, if there is one.
    scale: Option<f64>,
    /// The next sample. Its time is in Unix seconds.
    time: f64,
    value: f64,
}

impl Model {
    fn new(data: &SeriesData) -> Option<Model> {
        let finite = data.samples().filter(|(_, value)| value.is_finite());
        let (times, values): (Vec<_>, Vec<_>) = finite.map(|(t, v)| (t.as_seconds(), v)).unzip();
        let value = *values.last()?;
        let draws = match data.series.kind {
            Kind::Gauge => extent(&values),
            Kind::Counter => extent(&differences(&values)),
        };
        let is_exact = |scale: &f64| values.iter().all(|v| (v * scale).round() / scale == *v);

        let series = Series {
            producer: Some(Principal::Host),
            ..Series::clone(&data.series)
        };
        Some(Model {
            series: Arc::new(series),
            intervals: extent(&differences(&times)).unwrap_or(INTERVAL_MAX..=INTERVAL_MAX),
            draws: draws.unwrap_or(0.0..=0.0),
            scale: [1.0, 1e2, 1e3, 1e6, 1e9].into_iter().find(is_exact),
            time: START as f64,
            value,
        })
    }

    /// Returns the samples before `end`, in Unix seconds.
    fn continue_until(&mut self, end: i64, rng: &mut Rng) -> Vec<Point> {
        let mut points = Vec::new();
        while self.time < end as f64 {
            points.push(Point {
                series: Arc::clone(&self.series),
                time: Timestamp::from_millis((self.time * 1e3).round() as i64),
                value: self.value,
            });

            self.time += draw(&self.intervals, rng);
            let value = match self.series.kind {
                Kind::Gauge => draw(&self.draws, rng),
                Kind::Counter => self.value + draw(&self.draws, rng).max(0.0),
            };
            self.value = self
                .scale
                .map_or(value, |scale| (value * scale).round() / scale);
        }
        points
    }
}

fn differences(values: &[f64]) -> Vec<f64> {
    values.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

fn extent(values: &[f64]) -> Option<RangeInclusive<f64>> {
    let values = values.iter().copied();
    Some(values.clone().reduce(f64::min)?..=values.reduce(f64::max)?)
}

fn draw(range: &RangeInclusive<f64>, rng: &mut Rng) -> f64 {
    range.start() + rng.next_f64() * (range.end() - range.start())
}
