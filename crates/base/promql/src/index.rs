//! Finds the position of a set of labels in a list, without comparing it with the others.

use foldhash::fast::FixedState;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::BuildHasher;

/// Labels as bytes, in a buffer that is reused.
#[derive(Default, Debug)]
pub(crate) struct Key(Vec<u8>);

/// The positions of distinct keys, whose labels the caller keeps.
///
/// Unlike in a hash table, labels that were chosen to collide cannot make a lookup linear.
#[derive(Default, Debug)]
pub(crate) struct Index {
    /// The position of the first key with each hash.
    by_hash: BTreeMap<u64, usize>,
    /// Those of the other keys.
    colliding: BTreeMap<Box<[u8]>, usize>,
}

impl Key {
    #[inline]
    pub(crate) fn set<'a>(&mut self, labels: impl Iterator<Item = (&'a str, &'a str)>) {
        /// No text contains this byte.
        const END: u8 = 0xff;
        self.0.clear();
        for (name, value) in labels {
            for text in [name, value] {
                self.0.extend_from_slice(text.as_bytes());
                self.0.push(END);
            }
        }
    }

    pub(crate) fn push_flag(&mut self, flag: bool) {
        self.0.push(flag.into());
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    fn hash(&self) -> u64 {
        match cfg!(test) {
            // The unit tests need collisions.
            true => self.0.len() as u64,
            false => FixedState::default().hash_one(&self.0),
        }
    }
}

impl Index {
    /// Returns the position of `key`. `is_at` says whether a position has that key.
    pub(crate) fn find(&self, key: &Key, is_at: impl FnOnce(usize) -> bool) -> Option<usize> {
        let first = *self.by_hash.get(&key.hash())?;
        match is_at(first) {
            true => Some(first),
            false => self.colliding.get(key.bytes()).copied(),
        }
    }

    /// Like [`Index::find`], but gives a new key the position `next`.
    pub(crate) fn find_or_add(
        &mut self,
        key: &Key,
        next: usize,
        is_at: impl FnOnce(usize) -> bool,
    ) -> usize {
        match self.by_hash.entry(key.hash()) {
            Entry::Vacant(entry) => *entry.insert(next),
            Entry::Occupied(first) if is_at(*first.get()) => *first.get(),
            Entry::Occupied(_) => *self.colliding.entry(key.bytes().into()).or_insert(next),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_one_hash_keep_their_positions() {
        let pairs = [("a", "bc"), ("ab", "c"), ("a", "b"), ("b", "cd")];
        let mut index = Index::default();
        let mut key = Key::default();
        for is_known in [false, true] {
            for (position, pair) in pairs.into_iter().enumerate() {
                key.set([pair].into_iter());
                let is_at = |other: usize| pairs[other] == pair;
                assert_eq!(index.find(&key, is_at), is_known.then_some(position));
                let next = if is_known { pairs.len() } else { position };
                assert_eq!(index.find_or_add(&key, next, is_at), position);
            }
        }
        assert_eq!(index.colliding.len(), 2);
    }
}
