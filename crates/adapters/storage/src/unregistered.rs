//! The samples of local series that cannot be added to the catalogue, because the disk is full.

use crate::catalog::KeyHash;
use crate::head::Head;
use peermon_model::{Point, Timestamp};
use std::collections::HashMap;
use std::sync::Arc;

/// The memory of a series, including its key, which outlives it on the bus.
const SERIES_BYTES: i64 = 600;

#[derive(Debug, Default)]
pub(crate) struct Unregistered {
    /// The number of each series in `samples`, and its first sample.
    series: HashMap<KeyHash, (u32, Point)>,
    samples: Head,
    next_number: u32,
}

impl Unregistered {
    pub(crate) fn is_empty(&self) -> bool {
        self.series.is_empty()
    }

    pub(crate) fn bytes(&self) -> i64 {
        self.samples.bytes() + self.series.len() as i64 * SERIES_BYTES
    }

    /// Keeps a sample or end marker. Returns false if it already has `bytes_max`.
    pub(crate) fn push(&mut self, hash: KeyHash, point: &Point, bytes_max: i64) -> bool {
        if point.is_end() && !self.series.contains_key(&hash) {
            return true;
        }
        if self.bytes() >= bytes_max {
            return false;
        }

        let (number, _) = self.series.entry(hash).or_insert_with(|| {
            self.next_number += 1;
            (self.next_number, point.clone())
        });
        self.samples.push(*number, point.time, point.value);
        true
    }

    /// Returns the first sample of each series, in the order of their arrival.
    pub(crate) fn first_samples(&self) -> Vec<(KeyHash, &Point)> {
        let mut series = Vec::from_iter(&self.series);
        series.sort_unstable_by_key(|(_, (number, _))| number);
        let series = series.into_iter();
        series.map(|(hash, (_, point))| (*hash, point)).collect()
    }

    /// Removes a series and returns its samples and end markers.
    pub(crate) fn take(&mut self, hash: KeyHash) -> Vec<Point> {
        let mut points = Vec::new();
        if let Some((number, first)) = self.series.remove(&hash) {
            self.samples.scan(number, i64::MIN, |sample| {
                points.push(Point {
                    series: Arc::clone(&first.series),
                    time: Timestamp::from_millis(sample.time),
                    value: sample.sum,
                });
            });
            self.samples.remove(number);
        }
        if self.is_empty() {
            *self = Unregistered::default();
        }
        points
    }
}
