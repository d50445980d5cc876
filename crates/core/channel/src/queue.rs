//! A bounded queue of samples.

use peermon_model::Point;
use std::collections::VecDeque;

/// The capacity of a [`Queue`], which is 3 MiB when full.
pub const QUEUE_SAMPLES_MAX: usize = 1 << 17;
/// The capacity that an empty queue keeps.
const IDLE_CAPACITY: usize = 64;

/// A queue that drops its oldest samples when it is full.
#[derive(Debug, Default)]
pub struct Queue {
    points: VecDeque<Point>,
    dropped: u64,
}

impl Queue {
    /// Appends a sample.
    pub fn push(&mut self, point: Point) {
        if self.points.len() == QUEUE_SAMPLES_MAX {
            self.points.pop_front();
            self.dropped += 1;
        }
        self.points.push_back(point);
    }

    /// Removes the oldest sample.
    pub fn pop(&mut self) -> Option<Point> {
        let point = self.points.pop_front();
        if self.points.is_empty() {
            self.points.shrink_to(IDLE_CAPACITY);
        }
        point
    }

    /// Drops the older half of the samples, rounded up, and frees their memory.
    pub fn drop_older_half(&mut self) {
        let count = self.points.len().div_ceil(2);
        self.points.drain(..count);
        self.points.shrink_to_fit();
        self.dropped += count as u64;
    }

    /// Returns the memory of the queue in bytes, without that of the series.
    pub fn memory_bytes(&self) -> usize {
        self.points.capacity() * size_of::<Point>()
    }

    /// Returns the number of samples.
    pub fn len(&self) -> usize {
        self.points.len()
    }

    /// Returns whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.points.is_empty()
    }

    /// Returns the number of samples dropped so far.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }
}
