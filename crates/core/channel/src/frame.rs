//! The messages from a source to a subscriber. Each series is described once, then named by ID.

use crate::queue::Queue;
use crate::{SERIES_MAX, Sent};
use peermon_model::{Point, Series, SeriesId, Timestamp};
use peermon_promql::Partial;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Bounds the time for which one frame occupies the receiver.
const FRAME_SAMPLES_MAX: usize = 4096;
/// Bounds the size of a frame, since one description can take over a kilobyte.
const FRAME_SERIES_MAX: usize = 128;
/// The memory of a series in the subscriber's maps, with its latest sample.
const ENTRY_BYTES: usize = 96;

/// A batch of samples.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Frame {
    /// Present in the first frame and after each change.
    pub(crate) status: Option<Status>,
    /// Whether to forget the series of earlier frames.
    reset: bool,
    series: Vec<Arc<Series>>,
    /// The series, the microseconds since the stream's previous sample, and the value.
    #[serde(with = "peermon_api::packed")]
    samples: Vec<(SeriesId, i64, f64)>,
    /// The results for all parts of the queries that combine nodes, which replace earlier ones.
    pub(crate) partials: Option<Vec<Partial>>,
    /// What each of those results has of sent series, if that has changed. It is empty if none has any.
    #[serde(default)]
    pub(crate) sent: Option<Vec<Sent>>,
}

impl Frame {
    /// Returns the number of samples and partial results.
    pub fn sample_count(&self) -> usize {
        let partials = self.partials.iter().flatten();
        self.samples.len() + partials.flat_map(Partial::labels).count()
    }
}

/// The state of a source.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Status {
    /// Whether any series has matched, even if the query has no result.
    pub matched: bool,
    /// Samples dropped since the stream was opened.
    pub dropped: u64,
    /// The factor by which the CPU budget lengthens the interval, if it does.
    pub slowdown: Option<u32>,
    /// Whether the windows started incomplete, because the node's history could not be read.
    pub lacks_history: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Encoder {
    described: BTreeSet<SeriesId>,
    time: i64,
}

impl Encoder {
    /// Moves samples from `queue` into a frame.
    pub(crate) fn encode(&mut self, queue: &mut Queue, series_max: usize) -> Frame {
        let mut frame = Frame::default();
        if self.described.len() > series_max {
            self.described.clear();
            frame.reset = true;
        }

        while frame.samples.len() < FRAME_SAMPLES_MAX
            && frame.series.len() < FRAME_SERIES_MAX
            && let Some(Point {
                series,
                time,
                value,
            }) = queue.pop()
        {
            frame
                .samples
                .push((series.id, time.0.wrapping_sub(self.time), value));
            self.time = time.0;
            if self.described.insert(series.id) {
                frame.series.push(series);
            }
        }
        frame
    }
}

#[derive(Debug, Default)]
pub(crate) struct Decoder {
    series: BTreeMap<SeriesId, Arc<Series>>,
    memory_bytes: usize,
    time: i64,
}

impl Decoder {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(crate) fn decode(&mut self, frame: Frame) -> Result<Vec<Point>, &'static str> {
        if frame.reset {
            self.series.clear();
            self.memory_bytes = 0;
        }
        if frame.samples.len() > FRAME_SAMPLES_MAX
            || self.series.len() + frame.series.len() > SERIES_MAX + FRAME_SERIES_MAX
        {
            return Err("it sent an oversized frame");
        }
        for series in frame.series {
            self.memory_bytes += ENTRY_BYTES + series.memory_bytes();
            self.series.insert(series.id, series);
        }

        let mut points = Vec::with_capacity(frame.samples.len());
        for (id, elapsed, value) in frame.samples {
            let series = self
                .series
                .get(&id)
                .ok_or("it sent a sample of an unknown series")?;
            self.time = self.time.wrapping_add(elapsed);
            points.push(Point {
                series: Arc::clone(series),
                time: Timestamp(self.time),
                value,
            });
        }
        Ok(points)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_frames_are_rejected() {
        for (count, problem) in [(1, "unknown series"), (FRAME_SAMPLES_MAX + 1, "oversized")] {
            let frame = Frame {
                samples: vec![(SeriesId(1), 0, 0.0); count],
                ..Frame::default()
            };
            assert!(
                Decoder::default()
                    .decode(frame)
                    .is_err_and(|error| error.contains(problem))
            );
        }
    }
}
