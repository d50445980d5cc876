//! Finds the entries of a map quickly if they are wanted in the order of their insertion.
//!
//! A target lists its series in the same order in every poll. Following that order reads memory
//! sequentially, while a hash table lookup in a large map causes a CPU cache miss.

use indexmap::IndexMap;
use std::hash::{BuildHasher, Hash};

/// The position in an [`IndexMap`] after the entry that was found last.
#[derive(Debug, Default)]
pub struct Position(usize);

impl Position {
    /// Returns the value that is expected to be wanted next.
    #[inline]
    pub fn peek<'a, K, V, S>(&self, map: &'a IndexMap<K, V, S>) -> Option<&'a V> {
        map.get_index(self.0).map(|(_, value)| value)
    }

    /// Like [`IndexMap::get_mut`]. The map may change between calls.
    #[inline]
    pub fn find<'a, K: Hash + Eq, V, S: BuildHasher>(
        &mut self,
        map: &'a mut IndexMap<K, V, S>,
        key: &K,
    ) -> Option<&'a mut V> {
        let index = match map.get_index(self.0) {
            Some((expected, _)) if expected == key => self.0,
            _ => map.get_index_of(key)?,
        };
        self.0 = index + 1;
        Some(&mut map[index])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_found_in_any_order() {
        let mut map = IndexMap::from([('a', 1), ('b', 2), ('c', 3)]);
        let mut position = Position::default();
        let found = "abcacxb"
            .chars()
            .map(|key| position.find(&mut map, &key).copied());
        let found = Vec::from_iter(found.map(Option::unwrap_or_default));
        assert_eq!(found, [1, 2, 3, 1, 3, 0, 2]);
    }
}
