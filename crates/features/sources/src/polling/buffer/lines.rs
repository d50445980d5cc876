//! Remembers what became of each line of the previous poll, so that it need not be parsed again.

use super::table::KeyHash;
use indexmap::IndexMap;
use peermon_runtime::Position;
use std::hash::{BuildHasher, Hash};

/// The lines that are remembered for each series that a source may have. Those of two polls are
/// held at once, and filters may drop more series than they keep.
const LINES_PER_SERIES: usize = 4;

/// The outcomes of lines, by a randomly keyed hash of their name and labels as they were written.
pub(super) struct Lines {
    outcomes: IndexMap<u64, Line>,
    position: Position,
    count_max: usize,
}

/// What became of a sample.
#[derive(Clone, Copy)]
pub(super) enum Outcome {
    Recorded(KeyHash),
    Filtered,
}

struct Line {
    outcome: Outcome,
    is_in_poll: bool,
    /// The bytes of its name and labels.
    length: u32,
}

impl Lines {
    pub(super) fn new(series_max: usize) -> Lines {
        Lines {
            outcomes: IndexMap::new(),
            position: Position::default(),
            count_max: series_max * LINES_PER_SERIES,
        }
    }

    pub(super) fn get(&mut self, series_text: impl Hash) -> Option<Outcome> {
        let hash = self.outcomes.hasher().hash_one(series_text);
        let line = self.position.find(&mut self.outcomes, &hash)?;
        line.is_in_poll = true;
        Some(line.outcome)
    }

    /// Returns the length of the line that followed the last one in the previous poll.
    pub(super) fn expected_length(&self) -> Option<usize> {
        Some(self.position.peek(&self.outcomes)?.length as usize)
    }

    pub(super) fn insert(&mut self, series_text: impl Hash, length: usize, outcome: Outcome) {
        if self.outcomes.len() < self.count_max {
            let hash = self.outcomes.hasher().hash_one(series_text);
            let line = Line {
                outcome,
                is_in_poll: true,
                length: length as u32,
            };
            self.outcomes.insert(hash, line);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.outcomes.len()
    }

    /// Forgets the lines that the poll did not have.
    pub(super) fn end_poll(&mut self) {
        self.outcomes
            .retain(|_, line| std::mem::take(&mut line.is_in_poll));
        self.outcomes.shrink_to(2 * self.outcomes.len());
    }
}
