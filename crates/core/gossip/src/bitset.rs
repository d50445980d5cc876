//! A growable bit set indexed by member handle.

use crate::ids::Handle;

#[derive(Clone, Default, Debug)]
pub(crate) struct BitSet(Vec<u64>);

impl BitSet {
    pub(crate) fn get(&self, Handle(i): Handle) -> bool {
        self.0
            .get(i as usize / 64)
            .is_some_and(|w| w >> (i % 64) & 1 == 1)
    }

    /// Clears the set and returns the indices that were set, in ascending order.
    pub(crate) fn take(&mut self) -> Vec<Handle> {
        let mut indices = Vec::with_capacity(self.0.iter().map(|w| w.count_ones() as usize).sum());
        for (word_index, word) in self.0.iter_mut().enumerate() {
            while *word != 0 {
                indices.push(Handle(
                    word_index as u16 * 64 + word.trailing_zeros() as u16,
                ));
                *word &= *word - 1;
            }
        }
        indices
    }

    /// Sets a bit. Returns `true` if it was clear.
    pub(crate) fn set(&mut self, Handle(i): Handle) -> bool {
        let word_index = i as usize / 64;
        if word_index >= self.0.len() {
            self.0.resize(word_index + 1, 0);
        }
        let was_set = self.get(Handle(i));
        self.0[word_index] |= 1 << (i % 64);
        !was_set
    }

    /// Clears a bit. Returns `true` if it was set.
    pub(crate) fn clear(&mut self, Handle(i): Handle) -> bool {
        let was_set = self.get(Handle(i));
        if was_set {
            self.0[i as usize / 64] &= !(1 << (i % 64));
        }
        was_set
    }
}
