//! Counts the memory of a buffer's entries by their producers.

use super::entries::Entry;
use peermon_model::{Principal, Series};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
pub(super) struct Usage {
    /// By [`share`]. No count is zero.
    shares: BTreeMap<Option<Principal>, usize>,
    total: usize,
}

impl Usage {
    pub(super) fn total(&self) -> usize {
        self.total
    }

    pub(super) fn built_in(&self) -> usize {
        self.shares.get(&None).copied().unwrap_or_default()
    }

    /// Returns the producer that must give up memory first.
    pub(super) fn largest(&self) -> Option<Principal> {
        let shares = self.shares.iter();
        let largest = shares.max_by_key(|(producer, bytes)| (producer.is_some(), **bytes));
        largest.and_then(|(producer, _)| producer.clone())
    }

    /// Counts an entry that is new, or whose size may have changed.
    pub(super) fn count(&mut self, entry: &mut Entry) {
        self.set(entry, entry.memory_bytes());
    }

    /// Stops counting an entry. It must still have the producer with which it was counted.
    pub(super) fn forget(&mut self, entry: &mut Entry) {
        self.set(entry, 0);
    }

    fn set(&mut self, entry: &mut Entry, bytes: usize) {
        let before = std::mem::replace(&mut entry.bytes, bytes);
        if bytes == before {
            return;
        }
        self.total = self.total + bytes - before;
        let share = share(&entry.series);
        match self.shares.get_mut(share) {
            Some(sum) if *sum + bytes > before => *sum = *sum + bytes - before,
            Some(_) => _ = self.shares.remove(share),
            None => _ = self.shares.insert(share.clone(), bytes),
        }
    }
}

/// Returns the producer whose share a series counts against, or `None` for the host and the daemon, which come first.
pub(super) fn share(series: &Series) -> &Option<Principal> {
    if series.is_built_in() {
        &None
    } else {
        &series.producer
    }
}
