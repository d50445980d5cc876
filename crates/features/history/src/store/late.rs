//! Remembers the samples that were recorded after the export log had passed their time.
//!
//! A sample's position in the log is normally its time. That of a late sample is the end of the
//! furthest page that had been read when it arrived. No reader was beyond that position, so each
//! finds the sample in exactly one page.

use peermon_api::archive::RawSeries;
use peermon_model::{Point, SeriesKey, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

/// Bounds how far a page reads back. Listeners backdate a counter's baseline by up to two minutes.
const LATENESS_MAX: Duration = Duration::from_mins(5);
/// The newest late samples that are remembered, which take 3 MiB.
const SAMPLES_MAX: usize = 1 << 17;
/// The newest of them that survive a restart, which take 200 kB. Each change rewrites the file.
const SAVED_MAX: usize = 1 << 13;
/// The file in the store's directory. It exists once the log has been read.
const FILE_NAME: &str = "late-samples";

/// The late samples of this node.
#[derive(Debug, Default)]
pub(crate) struct LateSamples {
    /// The end of the furthest page that has been read.
    end: Timestamp,
    /// In the order of arrival, and therefore of position.
    samples: VecDeque<LateSample>,
    /// Whether the file is out of date.
    is_changed: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct LateSample {
    /// The hash of the key, which does not keep an ended series in memory.
    series: u64,
    /// Rounded to milliseconds, as in the store.
    time: Timestamp,
    position: Timestamp,
}

impl LateSamples {
    /// Restores what [`LateSamples::take_unsaved`] returned before a restart.
    pub(crate) fn load(directory: &Path, now: Timestamp) -> LateSamples {
        let Ok(bytes) = std::fs::read(directory.join(FILE_NAME)) else {
            return LateSamples::default();
        };
        let mut late = LateSamples {
            samples: postcard::from_bytes(&bytes).unwrap_or_default(),
            ..LateSamples::default()
        };
        // The readers' positions are not known, but none is after the present.
        late.samples.retain(|sample| sample.position <= now);
        late.end = now.whole_millis();
        late
    }

    /// Returns the argument for [`save`], if it has changed since the previous call.
    pub(crate) fn take_unsaved(&mut self) -> Option<Vec<u8>> {
        std::mem::take(&mut self.is_changed).then(|| {
            let newest = self
                .samples
                .range(self.samples.len().saturating_sub(SAVED_MAX)..);
            postcard::to_stdvec(&Vec::from_iter(newest)).expect("samples have only numbers")
        })
    }

    /// Makes later arrivals with a time before `end` late. Call it before reading a page.
    pub(crate) fn close(&mut self, end: Timestamp, now: Timestamp) {
        self.is_changed |= self.end == Timestamp::default();
        if self.end > now + LATENESS_MAX {
            // The clock has stepped back, and so do the readers.
            self.samples.retain(|sample| sample.position <= end);
            self.end = end;
        }
        self.end = self.end.max(end);
    }

    /// Remembers the late ones among `points`. Call it before they can be read.
    pub(crate) fn note(&mut self, points: &[Point]) {
        let times = self.end - LATENESS_MAX..self.end;
        for point in points {
            let time = Timestamp::from_millis(point.time.as_millis());
            if !times.contains(&time) {
                continue;
            }
            if self.samples.len() == SAMPLES_MAX {
                self.samples.pop_front();
            }
            self.is_changed = true;
            self.samples.push_back(LateSample {
                series: hash(&point.series.key),
                time,
                position: self.end,
            });
        }
    }

    /// Returns the late samples that move into `page` or out of it.
    pub(crate) fn affecting(&self, page: &Range<Timestamp>) -> Moves {
        let mut positions: HashMap<_, HashMap<_, _>> = HashMap::new();
        let recent = self.samples.iter().rev();
        let recent = recent.take_while(|sample| sample.position >= page.start);
        // If a sample was published twice, its first arrival is inserted last.
        for sample in recent.filter(|sample| sample.time < page.end) {
            let of_series = positions.entry(sample.series).or_default();
            of_series.insert(sample.time, sample.position);
        }
        Moves { positions }
    }
}

/// Replaces the file.
pub(crate) fn save(directory: &Path, bytes: &[u8]) -> std::io::Result<()> {
    peermon_runtime::write_durably(&directory.join(FILE_NAME), bytes)
}

/// Returns a hash that is the same after a restart.
fn hash(key: &SeriesKey) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}

/// The positions of the late samples that affect one page.
pub(crate) struct Moves {
    /// By the hash of the key, and then by time.
    positions: HashMap<u64, HashMap<Timestamp, Timestamp>>,
}

impl Moves {
    /// Returns the time of the oldest sample.
    pub(crate) fn oldest(&self) -> Option<Timestamp> {
        let times = self.positions.values().flat_map(HashMap::keys);
        times.min().copied()
    }

    pub(crate) fn has_series(&self, key: &SeriesKey) -> bool {
        self.positions.contains_key(&hash(key))
    }

    /// Keeps the points whose position is in `page`. The series must have all its points from
    /// [`Moves::oldest`] until the end of the page.
    pub(crate) fn retain_page(&self, series: &mut RawSeries, page: &Range<Timestamp>) {
        let Some(late) = self.positions.get(&hash(&series.key)) else {
            return;
        };

        // Destinations reject a sample that is older than one they have, so none moves past a
        // newer sample of its series. That can happen after the clock has stepped back.
        let mut following = Timestamp(i64::MAX);
        series.points.reverse();
        series.points.retain(|(time, _)| {
            let moved = late.get(time).filter(|position| **position <= following);
            let position = *moved.unwrap_or(time);
            following = position;
            page.contains(&position)
        });
        series.points.reverse();
    }
}
