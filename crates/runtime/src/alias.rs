//! Finds a series by the bytes in which a sender has written its labels, without decoding them.

use foldhash::fast::FixedState;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::LazyLock;

/// Stands for the labels of a series as they were sent.
///
/// It is a hash with a random key, so a sender cannot cause collisions.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Alias(u64);

impl Alias {
    /// Hashes `text`, which must include everything that decides the key of the series and whether the sender may
    /// have it. A change of any of that then gives another alias, so nothing has to be invalidated.
    pub fn of(text: impl Hash) -> Alias {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Alias(HASHER.hash_one(text))
    }
}

/// The latest alias of each series, where an `S` identifies a series and cannot be chosen by a sender.
///
/// The owner removes each series that ends. An alias is then bounded like its series, and is among what the bus charges
/// to the ledger for that.
#[derive(Debug)]
pub struct Aliases<S> {
    series: HashMap<Alias, S, FixedState>,
    aliases: HashMap<S, Alias, FixedState>,
}

impl<S> Default for Aliases<S> {
    fn default() -> Self {
        Aliases {
            series: HashMap::default(),
            aliases: HashMap::default(),
        }
    }
}

impl<S: Copy + Eq + Hash> Aliases<S> {
    /// Returns the series that has this alias.
    pub fn get(&self, alias: Alias) -> Option<S> {
        self.series.get(&alias).copied()
    }

    /// Replaces the alias of a series.
    pub fn insert(&mut self, alias: Alias, series: S) {
        self.remove(series);
        if let Some(previous) = self.series.insert(alias, series) {
            self.aliases.remove(&previous);
        }
        self.aliases.insert(series, alias);
    }

    /// Forgets the alias of a series.
    pub fn remove(&mut self, series: S) {
        if let Some(alias) = self.aliases.remove(&series) {
            self.series.remove(&alias);
        }
    }

    /// Frees the memory of removed aliases, if that is most of it.
    pub fn shrink(&mut self) {
        self.series.shrink_to(2 * self.series.len());
        self.aliases.shrink_to(2 * self.aliases.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_has_only_its_latest_alias() {
        let [a, b] = ["a", "b"].map(Alias::of);
        let mut aliases = Aliases::default();
        aliases.insert(a, 1);
        aliases.insert(b, 1);
        assert_eq!([aliases.get(a), aliases.get(b)], [None, Some(1)]);

        aliases.insert(b, 2);
        aliases.remove(1);
        assert_eq!(aliases.get(b), Some(2));
        aliases.remove(2);
        assert!(aliases.series.is_empty() && aliases.aliases.is_empty());
    }
}
