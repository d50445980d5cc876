//! Finds handles by 16 bits of a hash, in four bytes an entry and mostly with one look into memory.
//!
//! Hashes are evenly spread, so a key tells nearly where it stands (interpolation search; Peterson, "Addressing for random-access
//! storage", 1957). Keys repeat: whoever asks compares the rest of the hash.

use super::members::{Handle, make_room};

#[derive(Debug)]
pub(super) struct Index {
    /// Keys and handles, in order.
    entries: Vec<(u16, Handle)>,
    /// By the higher byte of a key: where those begin.
    starts: [u16; 257],
}

impl Default for Index {
    fn default() -> Self {
        Index { entries: Vec::new(), starts: [0; 257] }
    }
}

impl Index {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The handles with this key.
    pub(super) fn of(&self, key: u16) -> impl Iterator<Item = Handle> {
        self.entries[self.place((key, 0))..].iter().take_while(move |e| e.0 == key).map(|e| e.1)
    }

    /// All handles key by key, from this key on and round about.
    pub(super) fn round(&self, key: u16) -> impl Iterator<Item = impl Iterator<Item = Handle>> {
        let (before, from) = self.entries.split_at(self.place((key, 0)));
        [from, before].into_iter().flat_map(|part| part.chunk_by(|a, b| a.0 == b.0)).map(|same| same.iter().map(|e| e.1))
    }

    /// What stands about where a key does, for [`crate::cache::fetch`].
    pub(super) fn near(&self, key: u16) -> u16 {
        self.entries.get(self.guess(key)).map_or(0, |e| e.0)
    }

    pub(super) fn insert(&mut self, key: u16, h: Handle) {
        make_room(&mut self.entries, 1);
        self.entries.insert(self.place((key, h)), (key, h));
        self.starts[usize::from(key >> 8) + 1..].iter_mut().for_each(|start| *start += 1);
    }

    pub(super) fn remove(&mut self, key: u16, h: Handle) {
        let at = self.place((key, h));
        if self.entries.get(at) == Some(&(key, h)) {
            self.entries.remove(at);
            self.starts[usize::from(key >> 8) + 1..].iter_mut().for_each(|start| *start -= 1);
        }
    }

    fn guess(&self, key: u16) -> usize {
        let [high, low] = key.to_be_bytes().map(usize::from);
        let (from, to) = (usize::from(self.starts[high]), usize::from(self.starts[high + 1]));
        from + (to - from) * low / 256
    }

    /// How many entries are before this one.
    fn place(&self, entry: (u16, Handle)) -> usize {
        let (before, after) = self.entries.split_at(self.guess(entry.0));
        before.len() - before.iter().rev().take_while(|e| **e >= entry).count() + after.iter().take_while(|e| **e < entry).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn it_finds_what_a_tree_does(
            keys in prop::collection::vec((prop_oneof![0..9u16, 200..300u16, 65_530u16.., any::<u16>()], 0..4u16), 1..200),
        ) {
            let (mut index, mut tree) = (Index::default(), BTreeSet::new());
            for (key, h) in keys {
                index.remove(key, h);
                if !tree.remove(&(key, h)) {
                    tree.insert((key, h));
                    index.insert(key, h);
                }
                prop_assert!(index.of(key).eq(tree.range((key, 0)..=(key, Handle::MAX)).map(|e| e.1)));
                prop_assert!(index.round(key).flatten().eq(tree.range((key, 0)..).chain(tree.range(..(key, 0))).map(|e| e.1)));
            }
        }
    }
}
