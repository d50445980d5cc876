//! Periods of a run.

use serde::{Deserialize, Serialize};

/// A closed period, in seconds since the start of a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Span {
    /// The first moment.
    pub start: f64,
    /// The last moment.
    pub end: f64,
}

impl Span {
    /// Returns the period from `start` to `end`.
    pub fn new(start: f64, end: f64) -> Span {
        Span { start, end }
    }

    /// Returns a single moment.
    pub fn at(time: f64) -> Span {
        Span::new(time, time)
    }

    /// Returns the length in seconds.
    pub fn length(self) -> f64 {
        self.end - self.start
    }

    /// Returns the period that begins `before` seconds earlier and ends `after` seconds later.
    pub fn widen(self, before: f64, after: f64) -> Span {
        Span::new(self.start - before, self.end + after)
    }

    /// Returns whether `time` is in the period.
    pub fn contains(self, time: f64) -> bool {
        self.start <= time && time <= self.end
    }

    /// Returns whether the periods have a moment in common.
    pub fn overlaps(self, other: Span) -> bool {
        self.intersection(other).is_some()
    }

    /// Returns the common part, if there is one.
    pub fn intersection(self, other: Span) -> Option<Span> {
        let common = Span::new(self.start.max(other.start), self.end.min(other.end));
        (common.start <= common.end).then_some(common)
    }
}
