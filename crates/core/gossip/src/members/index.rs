//! A compact index from a 16-bit hash to member handles, at four bytes per entry.
//!
//! Keys are uniformly distributed, so interpolation search usually needs one memory access
//! (Peterson, "Addressing for random-access storage", 1957). Keys can collide, so callers must
//! compare the full hash.

use crate::ids::{Handle, reserve_gradually};

#[derive(Debug)]
pub(crate) struct Index {
    /// Sorted pairs of key and handle.
    entries: Vec<(u16, Handle)>,
    /// Position of the first entry for each value of the key's high byte.
    starts: [u16; 257],
}

impl Default for Index {
    fn default() -> Self {
        Index {
            entries: Vec::new(),
            starts: [0; 257],
        }
    }
}

impl Index {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the handles with this key.
    pub(crate) fn get(&self, key: u16) -> impl Iterator<Item = Handle> {
        self.entries[self.lower_bound((key, Handle(0)))..]
            .iter()
            .take_while(move |e| e.0 == key)
            .map(|e| e.1)
    }

    /// Returns all handles grouped by key, starting at `key` and wrapping around.
    pub(crate) fn groups_from(
        &self,
        key: u16,
    ) -> impl Iterator<Item = impl Iterator<Item = Handle>> {
        let (before, from) = self.entries.split_at(self.lower_bound((key, Handle(0))));
        [from, before]
            .into_iter()
            .flat_map(|part| part.chunk_by(|a, b| a.0 == b.0))
            .map(|group| group.iter().map(|e| e.1))
    }

    /// Reads an entry near `key`, for [`crate::prefetch::prefetch`].
    pub(crate) fn prefetch_hint(&self, key: u16) -> u16 {
        self.entries.get(self.interpolate(key)).map_or(0, |e| e.0)
    }

    pub(crate) fn insert(&mut self, key: u16, handle: Handle) {
        reserve_gradually(&mut self.entries, 1);
        self.entries
            .insert(self.lower_bound((key, handle)), (key, handle));
        self.starts[usize::from(key >> 8) + 1..]
            .iter_mut()
            .for_each(|start| *start += 1);
    }

    pub(crate) fn remove(&mut self, key: u16, handle: Handle) {
        let position = self.lower_bound((key, handle));
        if self.entries.get(position) == Some(&(key, handle)) {
            self.entries.remove(position);
            self.starts[usize::from(key >> 8) + 1..]
                .iter_mut()
                .for_each(|start| *start -= 1);
        }
    }

    fn interpolate(&self, key: u16) -> usize {
        let [high, low] = key.to_be_bytes().map(usize::from);
        let (from, to) = (
            usize::from(self.starts[high]),
            usize::from(self.starts[high + 1]),
        );
        from + (to - from) * low / 256
    }

    /// Returns the number of entries less than `entry`.
    fn lower_bound(&self, entry: (u16, Handle)) -> usize {
        let (before, after) = self.entries.split_at(self.interpolate(entry.0));
        before.len() - before.iter().rev().take_while(|e| **e >= entry).count()
            + after.iter().take_while(|e| **e < entry).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn index_matches_btree_set(
            keys in prop::collection::vec(
                (
                    prop_oneof![0..9u16, 200..300u16, 65_530u16.., any::<u16>()],
                    (0..4u16).prop_map(Handle),
                ),
                1..200,
            ),
        ) {
            let mut index = Index::default();
            let mut tree = BTreeSet::new();
            for (key, handle) in keys {
                index.remove(key, handle);
                if !tree.remove(&(key, handle)) {
                    tree.insert((key, handle));
                    index.insert(key, handle);
                }
                let first = (key, Handle(0));
                let same_key = tree.range(first..=(key, Handle(u16::MAX)));
                prop_assert!(index.get(key).eq(same_key.map(|e| e.1)));
                let all = tree.range(first..).chain(tree.range(..first));
                prop_assert!(index.groups_from(key).flatten().eq(all.map(|e| e.1)));
            }
        }
    }
}
