//! A bounded queue of samples.

use peermon_model::Point;
use std::collections::VecDeque;

/// The capacity of a [`Queue`], which is 3 MiB when full.
pub const QUEUE_SAMPLES_MAX: usize = 1 << 17;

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
        self.points.pop_front()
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
