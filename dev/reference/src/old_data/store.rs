//! Records samples in a real store in virtual time, and makes its tiers expire.

use super::samples::{self, Samples};
use super::{Case, DAY, END, HOUR, SECOND};
use anyhow::{Context, Result, bail, ensure};
use peermon_model::{Kind, Point, Series, SeriesId, SeriesKey, Timestamp, Unit};
use peermon_storage::{Limits, Store};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const FOR_EVER: Duration = Duration::from_hours(10_000 * 24);
/// The daemon saves every 10 s, so a block ends up to this long after the hour.
const SAVE_DELAY: i64 = 10 * SECOND;
/// The time after which all samples have been summarised in a block of hours.
const ROLLUP_DELAY: i64 = 8 * DAY;

/// A resolution at which the store keeps data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tier {
    Samples,
    Minutes,
    Hours,
}

/// A store that is closed between operations, so that it can be copied.
pub(super) struct AgedStore {
    directory: PathBuf,
    /// The time of the last save.
    now: i64,
    /// The time from which each tier is complete, if it has expired.
    starts: [i64; 3],
}

impl AgedStore {
    /// Records and summarises all samples, and deletes nothing.
    pub(super) fn load(directory: &Path, case: &Case, samples: &Samples) -> Result<AgedStore> {
        let mut aged = AgedStore {
            directory: directory.into(),
            now: samples.start,
            starts: [i64::MIN; 3],
        };
        let mut store = aged.open([FOR_EVER; 3])?;
        store.save(aged.now / SECOND)?;

        let block = i64::from(case.block_hours) * HOUR;
        let series = Vec::from_iter(samples.series.iter().map(stored_series));
        while aged.now < END {
            let next = (aged.now / block + 1) * block + SAVE_DELAY;
            for (source, series) in samples.series.iter().zip(&series) {
                let first = source.points.partition_point(|(time, _)| *time < aged.now);
                let due = source.points[first..].iter();
                let points = due.take_while(|(time, _)| *time < next);
                let points = points.map(|(time, value)| Point {
                    series: Arc::clone(series),
                    time: Timestamp::from_millis(*time),
                    value: *value,
                });
                store.append(&Vec::from_iter(points));
            }
            aged.save(&mut store, next)?;
        }

        // Otherwise the daemon would make the last rollups while it is being queried.
        aged.save(&mut store, aged.now + ROLLUP_DELAY)?;
        let lost = store.take_dropped();
        ensure!(lost == 0, "the store lost {lost} samples");
        store.sync()?;
        Ok(aged)
    }

    /// Lets the store delete the oldest blocks of `tier` until it has none from before `time`.
    pub(super) fn expire(&mut self, tier: Tier, time: i64) -> Result<()> {
        let mut retention = [FOR_EVER; 3];
        // A store counts only the periods in which it was recording, so this is an upper bound.
        let mut kept = self.now - time;
        while kept > 0 {
            retention[tier as usize] = Duration::from_millis(kept as u64);
            let mut store = self.open(retention)?;
            store.save(self.now / SECOND)?;

            let seconds = store.retention(self.now / SECOND)[tier as usize].achieved_seconds;
            let start = self.now - seconds as i64 * SECOND;
            if start >= time {
                ensure!(start < END, "nothing remains of {tier:?}");
                for finer in &mut self.starts[..=tier as usize] {
                    *finer = start.max(*finer);
                }
                return Ok(store.sync()?);
            }
            // An hour of retention keeps a whole block, which can be a day here.
            kept -= ((time - start) / 2).min(kept / 8).max(HOUR);
        }
        bail!("{tier:?} do not expire")
    }

    /// Returns the finest tier that reaches back to `time`.
    pub(super) fn finest(&self, time: i64) -> Option<Tier> {
        let tiers = [Tier::Samples, Tier::Minutes, Tier::Hours];
        tiers
            .into_iter()
            .find(|tier| time >= self.starts[*tier as usize])
    }

    pub(super) fn copy_to(&self, directory: &Path) -> Result<()> {
        std::fs::create_dir_all(directory)?;
        for file in std::fs::read_dir(&self.directory)? {
            let file = file?;
            std::fs::copy(file.path(), directory.join(file.file_name()))?;
        }
        Ok(())
    }

    /// Advances to `now`, and saves. As in the daemon, every block has a sample. An empty one would
    /// count as the oldest. The heartbeat comes every second, so that every block gets rollups of minutes.
    fn save(&mut self, store: &mut Store, now: i64) -> Result<()> {
        let series = series_of(SeriesKey::new("loader", "heartbeat"), Kind::Gauge);
        let seconds = (self.now..now.min(self.now + HOUR)).step_by(SECOND as usize);
        let heartbeats = seconds.map(|time| Point {
            series: Arc::clone(&series),
            time: Timestamp::from_millis(time),
            value: (time / SECOND % 1009).pow(3) as f64 % 1009.0,
        });
        store.append(&Vec::from_iter(heartbeats));
        self.now = now;
        Ok(store.save(now / SECOND)?)
    }

    fn open(&self, retention: [Duration; 3]) -> Result<Store> {
        let limits = Limits {
            retention,
            ..Limits::default()
        };
        Store::open(&self.directory, limits).context("opening the store")
    }
}

/// Returns the series that a scrape would have published.
fn stored_series(series: &samples::Series) -> Arc<Series> {
    let mut key = SeriesKey::new(&series.labels["instance"], series.name);
    for (name, value) in series.labels.iter().filter(|(name, _)| *name != "instance") {
        key = key.with_label(name, value);
    }
    if series.is_counter() {
        series_of(key, Kind::Counter)
    } else {
        series_of(key, Kind::Gauge)
    }
}

fn series_of(key: SeriesKey, kind: Kind) -> Arc<Series> {
    Arc::new(Series {
        id: SeriesId(0),
        key,
        unit: Unit::None,
        kind,
        has_own_time: false,
        producer: None,
    })
}
