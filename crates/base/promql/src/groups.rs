//! Divides series into groups by some of their labels.

use crate::ast::Grouping;
use crate::budget::Held;
use crate::column::ENTRY_BYTES;
use crate::index::{Index, Key};
use crate::{Budget, Error};
use peermon_model::LabelSet;

/// Values of type `T` by group, in the order of arrival, whose memory counts against a budget.
///
/// Finding a group allocates nothing.
pub(crate) struct Groups<'a, T> {
    pub(crate) list: Vec<T>,
    /// The labels of a series that decide its group, or `None` for all.
    grouping: Option<&'a Grouping>,
    keys: Keys,
    index: Index,
    /// The key that was last looked up.
    key: Key,
    /// The position of the group that was last found.
    last: usize,
    pub(crate) held: Held<'a>,
}

/// The keys of the groups, one after the other.
#[derive(Default)]
struct Keys {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl<'a, T> Groups<'a, T> {
    pub(crate) fn new(grouping: Option<&'a Grouping>, budget: &'a dyn Budget) -> Groups<'a, T> {
        Groups {
            list: Vec::new(),
            grouping,
            keys: Keys::default(),
            index: Index::default(),
            key: Key::default(),
            last: 0,
            held: Held::new(budget),
        }
    }

    /// Returns the position in `list` of the group of a series. If that is the length of the list, the group is new,
    /// and the caller must push a value for it that uses `bytes` of heap.
    pub(crate) fn place(&mut self, labels: &LabelSet, bytes: usize) -> Result<usize, Error> {
        let next = self.list.len();
        self.last = self.guess(labels).unwrap_or_else(|| {
            let is_at = |position| self.keys.has(position, &self.key);
            self.index.find_or_add(&self.key, next, is_at)
        });
        if self.last == next {
            let fixed = size_of::<T>() + ENTRY_BYTES + self.key.bytes().len();
            self.held.grow(fixed + bytes)?;
            self.keys.push(&self.key);
        }
        Ok(self.last)
    }

    /// Returns the value for the group of a series.
    pub(crate) fn get_mut(&mut self, labels: &LabelSet) -> Option<&mut T> {
        self.last = self.guess(labels).or_else(|| {
            let is_at = |position| self.keys.has(position, &self.key);
            self.index.find(&self.key, is_at)
        })?;
        Some(&mut self.list[self.last])
    }

    /// Makes the key of a series, and tries the last group and the next one. The series of a group usually follow each
    /// other, and both sides of an operator have the same order.
    fn guess(&mut self, labels: &LabelSet) -> Option<usize> {
        let grouping = self.grouping;
        let pairs = labels.iter();
        self.key
            .set(pairs.filter(|(name, _)| grouping.is_none_or(|one| one.keeps(name))));
        (self.last..self.last + 2).find(|position| self.keys.has(*position, &self.key))
    }
}

impl<T> Groups<'_, (LabelSet, T)> {
    /// Returns the value for the group of a series. If it is new, `create` makes one that uses `bytes` of heap, and
    /// the list also gets the labels of the group.
    pub(crate) fn entry(
        &mut self,
        labels: &LabelSet,
        bytes: usize,
        create: impl FnOnce() -> T,
    ) -> Result<&mut T, Error> {
        let position = self.place(labels, bytes)?;
        if position == self.list.len() {
            let labels = self
                .grouping
                .map_or_else(|| labels.clone(), |one| one.select(labels));
            self.held.grow(labels.memory_bytes())?;
            self.list.push((labels, create()));
        }
        Ok(&mut self.list[position].1)
    }
}

impl Keys {
    #[inline]
    fn has(&self, position: usize, key: &Key) -> bool {
        self.ends.get(position).is_some_and(|end| {
            let start = self.ends[..position].last().copied().unwrap_or_default();
            self.bytes[start..*end] == *key.bytes()
        })
    }

    fn push(&mut self, key: &Key) {
        self.bytes.extend_from_slice(key.bytes());
        self.ends.push(self.bytes.len());
    }
}
