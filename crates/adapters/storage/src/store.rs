//! The store's interface.

use crate::blocks::Blocks;
use crate::catalog::Catalog;
use crate::compaction::{Compactor, Limits};
use crate::database;
use crate::error::Result;
use crate::head::Head;
use crate::journal::{self, EventFilter, EventPage, Journal, ProcessList};
use crate::read::UNHURRIED;
use crate::segments::SegmentQuota;
use crate::unregistered::Unregistered;
use peermon_api::JournalEvent;
use peermon_model::{NodeId, Timestamp};
use rusqlite::Connection;
use std::collections::HashMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The head becomes a block at this size, or at a sixteenth of the size limit if that is less.
const HEAD_BYTES_TARGET: i64 = 8 << 20;
/// Seconds after which the quotas of other nodes start again.
const QUOTA_PERIOD: i64 = 12 * 3600;

/// The history of one node. Appended data is readable at once, and durable after [`Store::save`].
///
/// Methods fail if the file cannot be read or written. The store remains usable afterwards, unless
/// [`Error::is_corruption`](crate::Error::is_corruption) is true.
#[derive(Debug)]
pub struct Store {
    pub(crate) db: Connection,
    directory: PathBuf,
    pub(crate) limits: Limits,
    pub(crate) budget: i64,
    pub(crate) catalog: Catalog,
    pub(crate) blocks: Blocks,
    pub(crate) head: Head,
    pub(crate) unregistered: Unregistered,
    /// See [`Store::set_memory_max`].
    pub(crate) memory_max: i64,
    pub(crate) compactor: Compactor,
    pub(crate) journal: Journal,
    /// The bytes of samples that each other node has appended in `quota_period`.
    pub(crate) appended: HashMap<NodeId, i64>,
    quota_period: i64,
    pub(crate) segment_quota: SegmentQuota,
    pub(crate) dropped: u64,
    /// Samples of series that did not fit their producer's share.
    pub(crate) refused: u64,
}

impl Store {
    /// Opens or creates the store in `directory`.
    pub fn open(directory: &Path, limits: Limits) -> Result<Store> {
        let db = database::open(directory)?;
        let mut blocks = Blocks::default();
        blocks.reload(&db)?;
        let (compactor, head) = Compactor::restore(&db, &blocks)?;
        Ok(Store {
            head,
            unregistered: Unregistered::default(),
            memory_max: i64::from(i32::MAX),
            compactor,
            catalog: Catalog::load(&db)?,
            db,
            directory: directory.into(),
            limits,
            budget: database::budget(directory, limits.size_max),
            blocks,
            journal: Journal::default(),
            appended: HashMap::new(),
            quota_period: 0,
            segment_quota: SegmentQuota::default(),
            dropped: 0,
            refused: 0,
        })
    }

    /// Saves events, ignoring exact duplicates. After an error, [`Store::save`] tries again.
    pub fn append_events(&mut self, origin: &str, events: Vec<JournalEvent>) -> Result<()> {
        if events.is_empty() {
            return Ok(());
        }
        for event in events {
            self.dropped += u64::from(!self.journal.push_event(origin, event));
        }
        self.journal.save_events(&self.db)
    }

    /// Appends a process list. One is kept for every 15 s.
    pub fn append_processes(&mut self, origin: &str, list: ProcessList) {
        self.dropped += u64::from(!self.journal.push_list(origin, list));
    }

    /// Calls [`Store::save_log`], and then [`Store::maintain`] until no work remains.
    pub fn save(&mut self, now: i64) -> Result<()> {
        self.save_log(now)?;
        while self.maintain(Instant::now() + UNHURRIED)? {}
        Ok(())
    }

    /// Writes all appended data. Call [`Store::maintain`] afterwards.
    pub fn save_log(&mut self, now: i64) -> Result<()> {
        self.budget = database::budget(&self.directory, self.limits.size_max);
        if std::mem::replace(&mut self.quota_period, now / QUOTA_PERIOD) != self.quota_period {
            self.appended.clear();
        }

        let log = self.prepare_log(now)?;
        let registered = self.register_again();
        self.write_log(&log, now).and(registered)
    }

    /// Waits until saved data would survive a power failure.
    pub fn sync(&mut self) -> Result<()> {
        self.journal.save_lists(&self.db, i64::MAX)?;
        database::checkpoint(&self.db)
    }

    /// Returns the matching events of all origins, newest first.
    pub fn search_events(&self, filter: &EventFilter) -> Result<EventPage> {
        journal::search(&self.db, filter)
    }

    /// Returns the local events from the time `from` on, oldest first.
    pub fn events_since(&self, from: Timestamp) -> Result<EventPage> {
        journal::since(&self.db, from)
    }

    /// Like [`Store::events_since`], but in the order of storage and after the event `id`.
    pub fn events_after(&self, id: i64, from: Timestamp) -> Result<EventPage> {
        journal::after(&self.db, id, from)
    }

    /// Returns the events in `range` that came from the node with this name, newest first.
    pub fn events_of(&self, name: &str, range: Range<Timestamp>) -> Result<EventPage> {
        journal::of(&self.db, name, range)
    }

    /// Returns the process lists of the node with this [name](crate::origin::name) in `range`, oldest first.
    pub fn processes(&self, origin: &str, range: Range<i64>) -> Result<Vec<ProcessList>> {
        self.journal.lists(&self.db, origin, range)
    }

    /// Returns the process list that is closest to `time` and less than 15 s later.
    pub fn processes_near(&self, origin: &str, time: i64) -> Result<Option<ProcessList>> {
        self.journal.list_near(&self.db, origin, time)
    }

    /// Returns the time of the last save, which may be from before a restart.
    pub fn saved_at(&self) -> Option<i64> {
        self.head.saved_at()
    }

    /// Returns whether so many samples are in memory that the next save will compress them.
    pub fn is_head_full(&self) -> bool {
        let target = HEAD_BYTES_TARGET.min(self.memory_max / 2);
        self.head.bytes() > target.min(self.budget / 16)
    }

    /// Returns the memory of the samples that have not been compressed into the file, in bytes.
    pub fn memory_bytes(&self) -> usize {
        (self.head.bytes() + self.unregistered.bytes()) as usize
    }

    /// Drops further samples while [`Store::memory_bytes`] is at `bytes`, which it normally reaches
    /// only if the file cannot be written. The host's samples are the last to be dropped.
    pub fn set_memory_max(&mut self, bytes: usize) {
        self.memory_max = bytes as i64;
    }

    /// Returns how often a read has skipped data with a wrong checksum.
    pub fn damaged_reads(&self) -> u64 {
        self.blocks.damaged_reads()
    }

    /// Returns the bytes of the file that hold data. The rest is reused before the file grows.
    pub fn used_bytes(&self) -> Result<u64> {
        Ok(database::used_bytes(&self.db)? as u64)
    }

    /// Returns how many samples, events and process lists were dropped since the last call.
    pub fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }
}
