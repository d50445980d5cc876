//! The series of one selector, which are read in the order of their keys and written by their IDs.

use super::recent::Recent;
use crate::column::ENTRY_BYTES;
use peermon_model::{IdMap, LabelSet, Series, SeriesKey};
use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// Only [`Entries::set_series`] may change it.
    pub(super) series: Arc<Series>,
    pub(super) labels: LabelSet,
    pub(super) recent: Recent,
}

/// The position of an entry, until the next [`Entries::retain`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot(usize);

#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    all: Vec<Entry>,
    by_key: BTreeMap<SeriesKey, Slot>,
    /// Only a hint, because the series that are restored from history share an ID.
    by_id: IdMap<Slot>,
}

impl Entries {
    /// Finds the entry that holds this very `Arc`, without comparing any labels. It can miss one that
    /// [`Entries::find_key`] finds.
    pub(super) fn find_series(&self, series: &Arc<Series>) -> Option<Slot> {
        let slot = *self.by_id.get(&series.id)?;
        Arc::ptr_eq(&self[slot].series, series).then_some(slot)
    }

    pub(super) fn find_key(&self, key: &SeriesKey) -> Option<Slot> {
        self.by_key.get(key).copied()
    }

    /// Adds an entry whose key is new.
    pub(super) fn insert(&mut self, entry: Entry) -> Slot {
        let slot = Slot(self.all.len());
        self.by_key.insert(entry.series.key.clone(), slot);
        self.by_id.insert(entry.series.id, slot);
        self.all.push(entry);
        slot
    }

    /// Gives an entry another series with the same key.
    pub(super) fn set_series(&mut self, slot: Slot, series: &Arc<Series>) {
        let previous = std::mem::replace(&mut self[slot].series, Arc::clone(series));
        self.by_id.remove(&previous.id);
        self.by_id.insert(series.id, slot);
    }

    /// Lists the entries in the order of their keys.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.by_key.values().map(|slot| &self[*slot])
    }

    /// Calls `keep` in the order of the keys, and removes the entries that it rejects.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&mut Entry) -> bool) {
        self.by_key.retain(|_, slot| keep(&mut self.all[slot.0]));
        let count = self.by_key.len();
        if count == self.all.len() {
            return;
        }

        let previous = std::mem::replace(&mut self.all, Vec::with_capacity(count));
        let mut previous = Vec::from_iter(previous.into_iter().map(Some));
        self.by_id.clear();
        self.by_id.shrink_to(count);
        for slot in self.by_key.values_mut() {
            let entry = previous[slot.0].take().expect("a slot has one key");
            *slot = Slot(self.all.len());
            self.by_id.insert(entry.series.id, *slot);
            self.all.push(entry);
        }
    }
}

impl Index<Slot> for Entries {
    type Output = Entry;

    fn index(&self, slot: Slot) -> &Entry {
        &self.all[slot.0]
    }
}

impl IndexMut<Slot> for Entries {
    fn index_mut(&mut self, slot: Slot) -> &mut Entry {
        &mut self.all[slot.0]
    }
}

impl Entry {
    pub(super) fn memory_bytes(&self) -> usize {
        let key = &self.series.key;
        let names = key.target.len() + key.metric.len() + self.labels.memory_bytes();
        size_of::<(SeriesKey, Entry)>() + ENTRY_BYTES + names + self.recent.memory_bytes()
    }
}
