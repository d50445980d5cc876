//! Makes a producer's next batch out of its previous one.

use super::Batch;
use peermon_model::{Point, Series, Timestamp};
use std::iter::zip;
use std::mem::take;
use std::sync::Arc;

/// The unpublished samples of a producer that usually has the same series in the same order, such as a scrape.
///
/// If it has, and the consumers are done with the previous batch, [`Bus::publish_frame`](super::Bus::publish_frame)
/// only writes the new times and values into that. Nothing is then allocated, and no series is cloned.
#[derive(Debug, Default)]
pub struct Frame {
    /// The previous batch.
    layout: Batch,
    /// The times and values of the first series of `layout`.
    values: Vec<(Timestamp, f64)>,
    /// The samples from the first one that does not follow `layout`.
    others: Vec<Point>,
}

impl Frame {
    /// Adds a sample or an end marker.
    #[inline]
    pub fn push(&mut self, series: &Arc<Series>, time: Timestamp, value: f64) {
        let next = self.layout.get(self.values.len());
        if self.others.is_empty() && next.is_some_and(|next| Arc::ptr_eq(&next.series, series)) {
            self.values.push((time, value));
        } else {
            self.others.push(Point {
                series: Arc::clone(series),
                time,
                value,
            });
        }
    }

    /// Counts the unpublished samples.
    pub fn len(&self) -> usize {
        self.values.len() + self.others.len()
    }

    /// Returns whether there is nothing to publish.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes and returns the samples.
    pub(super) fn take_batch(&mut self) -> Batch {
        let mut layout = take(&mut self.layout);
        let values = self.values.drain(..);
        if self.others.is_empty() && values.len() == layout.len() {
            for (point, sample) in zip(Arc::make_mut(&mut layout), values) {
                (point.time, point.value) = sample;
            }
            return layout;
        }

        let known = zip(layout.iter(), values).map(|(point, (time, value))| Point {
            series: Arc::clone(&point.series),
            time,
            value,
        });
        known.chain(take(&mut self.others)).collect()
    }

    /// Keeps a published batch for the next one, unless that would keep ended series in memory.
    pub(super) fn set_layout(&mut self, batch: Batch) {
        if !batch.iter().any(Point::is_end) {
            self.layout = batch;
        }
        self.values.shrink_to(self.layout.len());
        self.values.reserve_exact(self.layout.len());
    }
}

impl Extend<Point> for Frame {
    fn extend<I: IntoIterator<Item = Point>>(&mut self, points: I) {
        for point in points {
            self.push(&point.series, point.time, point.value);
        }
    }
}
