use crate::layout::{Directory, Entry};
use fuser::INodeNo;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

/// The entries that the kernel has looked up and not yet forgotten, with their lookup counts.
#[derive(Default)]
pub(crate) struct Inodes {
    hasher: RandomState,
    known: Mutex<HashMap<INodeNo, (Entry, u64)>>,
}

impl Inodes {
    /// Returns a hash of the entry, so that listing a directory stores nothing.
    pub(crate) fn number(&self, entry: &Entry) -> INodeNo {
        match entry {
            Entry::Directory(Directory::Root) => INodeNo::ROOT,
            _ => INodeNo(self.hasher.hash_one(entry).max(2)),
        }
    }

    pub(crate) fn get(&self, number: INodeNo) -> Option<Entry> {
        if number == INodeNo::ROOT {
            return Some(Entry::Directory(Directory::Root));
        }
        self.known
            .lock()
            .get(&number)
            .map(|(entry, _)| entry.clone())
    }

    pub(crate) fn remember(&self, entry: &Entry) {
        self.known
            .lock()
            .entry(self.number(entry))
            .or_insert_with(|| (entry.clone(), 0))
            .1 += 1;
    }

    pub(crate) fn forget(&self, number: INodeNo, lookups: u64) {
        let mut known = self.known.lock();
        match known.get_mut(&number) {
            Some((_, count)) if *count > lookups => *count -= lookups,
            _ => drop(known.remove(&number)),
        }
    }
}
