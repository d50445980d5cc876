//! The series of one selector, which are read in the order of their keys and written by their IDs.

use super::recent::{Recent, Retention};
use crate::column::ENTRY_BYTES;
use crate::storage::slowest_interval;
use crate::{Borrower, Error, Millis, Read, SeriesView};
use peermon_model::{IdMap, Kind, LabelSet, Series, SeriesKey, Unit};
use std::ops::{Index, IndexMut};
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// Only [`Entries::set_series`] may change it.
    pub(super) series: Arc<Series>,
    description: Description,
    pub(super) labels: LabelSet,
    pub(super) recent: Recent,
    /// The memory at which it was last counted.
    pub(super) bytes: usize,
}

/// What an evaluation needs of a [`Series`]. Reading it there would miss the CPU cache.
#[derive(Clone, Copy, Debug)]
struct Description {
    kind: Kind,
    unit: Unit,
    slowest_interval: Millis,
}

/// The position of an entry, until the next [`Entries::retain`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot(usize);

#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    all: Vec<Entry>,
    /// Sorted by the keys of the entries.
    order: Vec<Slot>,
    /// Only a hint, because the series that are restored from history share an ID.
    by_id: IdMap<Slot>,
}

impl Entries {
    /// Finds the entry that holds this very `Arc`, without comparing any labels. It can miss one that
    /// [`Entries::find_key`] finds.
    #[inline]
    pub(super) fn find_series(&self, series: &Arc<Series>) -> Option<Slot> {
        let slot = *self.by_id.get(&series.id)?;
        Arc::ptr_eq(&self[slot].series, series).then_some(slot)
    }

    pub(super) fn find_key(&self, key: &SeriesKey) -> Option<Slot> {
        Some(self.order[self.search(key).ok()?])
    }

    /// Adds an entry whose key is new.
    pub(super) fn insert(&mut self, entry: Entry) -> Slot {
        let slot = Slot(self.all.len());
        let place = self.search(&entry.series.key).expect_err("the key is new");
        self.order.insert(place, slot);
        self.by_id.insert(entry.series.id, slot);
        self.all.push(entry);
        slot
    }

    /// Gives an entry another series with the same key.
    pub(super) fn set_series(&mut self, slot: Slot, series: &Arc<Series>) {
        self[slot].description = Description::of(series);
        let previous = std::mem::replace(&mut self[slot].series, Arc::clone(series));
        self.by_id.remove(&previous.id);
        self.by_id.insert(series.id, slot);
    }

    /// Lists the entries in the order of their keys.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.order.iter().map(|slot| &self[*slot])
    }

    /// Calls `keep` in the order of the keys, and removes the entries that it rejects.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&mut Entry) -> bool) {
        self.order.retain(|slot| keep(&mut self.all[slot.0]));
        let count = self.order.len();
        if count == self.all.len() {
            return;
        }

        let previous = std::mem::replace(&mut self.all, Vec::with_capacity(count));
        let mut previous = Vec::from_iter(previous.into_iter().map(Some));
        self.by_id.clear();
        self.by_id.shrink_to(count);
        self.order.shrink_to(2 * count);
        for slot in &mut self.order {
            let entry = previous[slot.0].take().expect("a slot has one key");
            *slot = Slot(self.all.len());
            self.by_id.insert(entry.series.id, *slot);
            self.all.push(entry);
        }
    }

    fn search(&self, key: &SeriesKey) -> Result<usize, usize> {
        self.order
            .binary_search_by(|slot| self[*slot].series.key.cmp(key))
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
    /// Creates an entry without samples, which is not counted yet.
    pub(super) fn new(series: &Arc<Series>, labels: LabelSet) -> Entry {
        Entry {
            series: Arc::clone(series),
            description: Description::of(series),
            labels,
            recent: Recent::default(),
            bytes: 0,
        }
    }

    /// Passes the samples that `read` needs to `visit`.
    #[inline]
    pub(super) fn lend(
        &self,
        read: &Read,
        retention: &Retention,
        visit: &mut Borrower<'_>,
    ) -> Result<(), Error> {
        let series = SeriesView {
            unit: self.description.unit,
            slowest_interval: self.description.slowest_interval,
            ..SeriesView::new(&self.labels, &[])
        };
        let times = read.start..=read.end;
        self.recent
            .lend(series, self.description.kind, times, retention, visit)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let key = &self.series.key;
        let names = key.target.len() + key.metric.len() + self.labels.memory_bytes();
        size_of::<Entry>() + ENTRY_BYTES + names + self.recent.memory_bytes()
    }
}

impl Description {
    fn of(series: &Series) -> Description {
        Description {
            kind: series.kind,
            unit: series.unit,
            slowest_interval: slowest_interval(series).unwrap_or_default(),
        }
    }
}
