//! Positions in a log, and sets of them.

use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A position in a log: an [`Epoch`] in the upper 64 bits, and a counter in the lower ones.
pub type Number = u128;

/// One run of a store. Each start takes a new one, so that no number is used twice, even if the
/// store has lost its newest pages, has been cloned, or was restored from a backup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Epoch(u64);

impl Epoch {
    /// Returns an epoch that follows the number `newest`. Its upper half is the Unix second `now`
    /// if possible, which orders it after the epochs that a store has lost.
    pub fn after(newest: Option<Number>, now: i64, random: u32) -> Epoch {
        let previous = newest.map_or(0, |number| (number >> 96) as i64);
        let time = now.max(previous + 1).min(u32::MAX.into()) as u64;
        Epoch(time << 32 | u64::from(random))
    }

    /// Returns the numbers of the epoch.
    pub fn numbers(self) -> Range<Number> {
        let first = Number::from(self.0) << 64;
        first..first + Number::from(u64::MAX)
    }
}

/// A set of numbers, as ascending ranges that do not touch.
///
/// Every page keeps one in memory, usually with a single range. That takes 32 bytes in a `Vec`, but a
/// whole B-tree node, over ten times as much, in a `rangemap::RangeSet`.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "Vec<Range<Number>>")]
pub struct Numbers(Vec<Range<Number>>);

impl Numbers {
    /// Returns the ranges in ascending order.
    pub fn ranges(&self) -> &[Range<Number>] {
        &self.0
    }

    /// Returns whether the set has no number.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Counts the numbers.
    pub fn count(&self) -> u128 {
        self.0.iter().map(|range| range.end - range.start).sum()
    }

    /// Returns the lowest number.
    pub fn first(&self) -> Option<Number> {
        self.0.first().map(|range| range.start)
    }

    /// Returns the highest number.
    pub fn last(&self) -> Option<Number> {
        self.0.last().map(|range| range.end - 1)
    }

    /// Returns whether the set has `number`.
    pub fn contains(&self, number: Number) -> bool {
        self.next_range(number).is_some_and(|r| r.start <= number)
    }

    /// Returns whether the set has all numbers of `other`.
    pub fn covers(&self, other: &Numbers) -> bool {
        other.0.iter().all(|wanted| {
            let next = self.next_range(wanted.start);
            next.is_some_and(|range| range.start <= wanted.start && wanted.end <= range.end)
        })
    }

    /// Returns whether the sets have a number in common.
    pub fn overlaps(&self, other: &Numbers) -> bool {
        let overlaps = |wanted: &Range<Number>| {
            self.next_range(wanted.start)
                .is_some_and(|range| range.start < wanted.end)
        };
        other.0.iter().any(overlaps)
    }

    /// Adds a range.
    pub fn insert(&mut self, mut new: Range<Number>) {
        if new.is_empty() {
            return;
        }
        let start = self.0.partition_point(|range| range.end < new.start);
        let end = self.0.partition_point(|range| range.start <= new.end);
        if start < end {
            new = new.start.min(self.0[start].start)..new.end.max(self.0[end - 1].end);
        }
        self.0.splice(start..end, [new]);
    }

    /// Adds the numbers of `other`.
    pub fn add(&mut self, other: &Numbers) {
        match other.ranges() {
            [range] => self.insert(range.clone()),
            // Inserting each range would take quadratic time.
            _ => *self = Numbers::from_iter([&*self, other]),
        }
    }

    /// Returns the numbers that `other` does not have.
    #[must_use]
    pub fn without(&self, other: &Numbers) -> Numbers {
        let mut rest = Numbers::default();
        for range in &self.0 {
            let mut start = range.start;
            while let Some(next) = other.next_range(start).filter(|r| r.start < range.end) {
                rest.insert(start..next.start);
                start = next.end;
            }
            rest.insert(start..range.end);
        }
        rest
    }

    /// Counts the numbers below `number`. Pages store these short indices.
    pub fn index_of(&self, number: Number) -> u128 {
        let below = self.0.iter().take_while(|range| range.start < number);
        below.map(|range| range.end.min(number) - range.start).sum()
    }

    /// Returns the number with this index.
    pub fn at(&self, mut index: u128) -> Option<Number> {
        for range in &self.0 {
            match index.checked_sub(range.end - range.start) {
                Some(rest) => index = rest,
                None => return Some(range.start + index),
            }
        }
        None
    }

    /// Returns the first range that has `number` or a higher one.
    fn next_range(&self, number: Number) -> Option<&Range<Number>> {
        self.0.get(self.0.partition_point(|r| r.end <= number))
    }
}

impl From<Range<Number>> for Numbers {
    fn from(range: Range<Number>) -> Numbers {
        Numbers::from(vec![range])
    }
}

impl From<Vec<Range<Number>>> for Numbers {
    fn from(mut ranges: Vec<Range<Number>>) -> Numbers {
        ranges.sort_by_key(|range| range.start);
        let mut set = Numbers(Vec::with_capacity(ranges.len()));
        ranges.into_iter().for_each(|range| set.insert(range));
        set.0.shrink_to_fit();
        set
    }
}

impl<'a> FromIterator<&'a Numbers> for Numbers {
    fn from_iter<I: IntoIterator<Item = &'a Numbers>>(sets: I) -> Numbers {
        Vec::from_iter(sets.into_iter().flat_map(Numbers::ranges).cloned()).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn sets() -> impl Strategy<Value = (Numbers, BTreeSet<Number>)> {
        prop::collection::vec((0..40_u128, 0..6_u128), 0..6).prop_map(|pairs| {
            let ranges = Vec::from_iter(pairs.iter().map(|&(start, count)| start..start + count));
            (
                ranges.clone().into(),
                ranges.into_iter().flatten().collect(),
            )
        })
    }

    proptest! {
        #[test]
        fn ranges_behave_like_a_set((a, plain_a) in sets(), (b, plain_b) in sets()) {
            let members = |set: &Numbers| BTreeSet::from_iter((0..50).filter(|n| set.contains(*n)));
            prop_assert_eq!(members(&Numbers::from_iter([&a, &b])), &plain_a | &plain_b);
            prop_assert_eq!(members(&a.without(&b)), &plain_a - &plain_b);
            prop_assert_eq!(a.covers(&b), plain_a.is_superset(&plain_b));
            prop_assert_eq!(a.overlaps(&b), !plain_a.is_disjoint(&plain_b));
            for (index, number) in (0..).zip(&plain_a) {
                prop_assert_eq!((a.index_of(*number), a.at(index)), (index, Some(*number)));
            }
            prop_assert_eq!(a.at(a.count()), None);
        }
    }

    #[test]
    fn epoch_follows_the_newest_one_whatever_the_clock_says() {
        let first = Epoch::after(None, 1000, u32::MAX);
        assert!(Epoch::after(Some(first.numbers().start), 5, 0) > first);
    }
}
