//! The times that copies of a log account for. All are in Unix milliseconds.

use crate::PageInfo;
use rangemap::RangeSet;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// What some pages of one part say about their author.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Coverage {
    /// The time of the oldest data.
    pub first: Option<i64>,
    /// The periods for which they have all that was recorded, even if that is nothing. They are in order and apart.
    pub periods: Vec<Range<i64>>,
}

impl Coverage {
    /// Returns the coverage of pages in any order.
    pub fn of<'a>(pages: impl Iterator<Item = &'a PageInfo>) -> Coverage {
        let pages = Vec::from_iter(pages);
        let mut coverage = Coverage::default();
        coverage.merge(Coverage {
            first: pages.iter().map(|page| page.first).min(),
            periods: pages
                .iter()
                .map(|page| page.follows.min(page.first)..page.last)
                .collect(),
        });
        coverage
    }

    /// Adds that of another copy, whose periods can be in any order.
    pub fn merge(&mut self, other: Coverage) {
        self.first = self.first.into_iter().chain(other.first).min();
        self.periods.extend(other.periods);
        self.periods = Vec::from_iter(to_set(&self.periods));
    }
}

/// Returns the parts of `range` that are in none of the `periods`.
pub fn without(range: Range<i64>, periods: &[Range<i64>]) -> Vec<Range<i64>> {
    to_set(periods).gaps(&range).collect()
}

/// Leaves out empty periods, which a peer can send and on which [`RangeSet`] panics.
pub(crate) fn to_set(periods: &[Range<i64>]) -> RangeSet<i64> {
    periods
        .iter()
        .filter(|period| !period.is_empty())
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_complete_each_other() {
        let mut coverage = Coverage::default();
        for periods in [vec![50..60, 10..20], vec![20..30, 52..55, 40..40]] {
            coverage.merge(Coverage {
                first: None,
                periods,
            });
        }
        assert_eq!(without(0..70, &coverage.periods), [0..10, 30..50, 60..70]);
        assert_eq!(without(12..28, &coverage.periods), []);
    }
}
