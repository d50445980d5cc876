//! The store's interface. Its submodules add the methods for one concern each.

mod copies;
mod damage;
mod imports;
mod logs;
mod maintenance;
mod reading;
mod recorder;

pub use copies::{Delivery, Shipment};
pub use damage::Damage;
pub use logs::LogSummary;

use crate::error::Result;
use crate::page::Cache;
use crate::page::{Author, Files, UNSIGNED};
use copies::Uploads;
use damage::Losses;
use logs::Logs;
use maintenance::Maintenance;
use peermon_api::JournalEvent;
use peermon_log::{Epoch, Level};
use peermon_model::{NodeId, Point};
use recorder::Recorder;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::time::{Duration, Instant};

/// The origin of the events that this node recorded itself.
pub const LOCAL: &str = "";
/// The length of a slice for callers that do nothing between slices.
const UNHURRIED: Duration = Duration::from_secs(1);

/// How much a store keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The retention of samples, of 1-minute rollups and of 1-hour rollups. Process lists are kept
    /// as long as samples, and events as long as 1-hour rollups.
    pub retention: [Duration; 3],
    /// The size of all files in the directory, in bytes.
    pub size_max: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            retention: [2, 60, 730].map(|days| Duration::from_hours(days * 24)),
            size_max: 1 << 30,
        }
    }
}

/// The history of one node. Appended data is readable at once, and durable after [`Store::save`].
///
/// Methods fail if the directory cannot be read or written, or a page is damaged.
#[derive(Debug)]
pub struct Store {
    author: Author,
    logs: Logs,
    recorder: Recorder,
    maintenance: Maintenance,
    uploads: Uploads,
    losses: Losses,
    cache: Cache,
}

impl Store {
    /// Opens or creates a store without a key, to load data before a daemon runs. The next daemon
    /// makes that data its own. Pages of daemons count as copies.
    pub fn open(directory: &Path, limits: Limits) -> Result<Store> {
        Store::open_as(directory, limits, Author::unsigned(), 0)
    }

    /// Opens or creates the store of `author` at the Unix second `now`.
    pub fn open_as(directory: &Path, limits: Limits, author: Author, now: i64) -> Result<Store> {
        let random = RandomState::new().hash_one(now);
        let (mut logs, damaged) = Logs::load(Files::open(directory, random)?, &author)?;
        logs.adopt(UNSIGNED, &author, |_| true)?;

        let own = &logs.own().pages;
        let epoch = Epoch::after(own.last_number(), now, random as u32);
        Ok(Store {
            recorder: Recorder::new(epoch, &author.name),
            maintenance: Maintenance::new(&logs, limits, now),
            uploads: Uploads::default(),
            cache: Cache::new(),
            losses: Losses::new(random, damaged, now),
            author,
            logs,
        })
    }

    /// Names the metrics whose samples holders get at each [`Store::tick`].
    pub fn set_main_metrics(&mut self, names: BTreeSet<String>) {
        self.recorder.naming.main_metrics = names;
    }

    /// Takes the node's present ID and name.
    ///
    /// A node gets a new ID if it turns out to be a clone. What it has recorded since its start
    /// then moves to the new log, and the rest becomes a copy of the original's.
    pub fn set_identity(&mut self, id: NodeId, name: &str) -> Result<()> {
        if self.author.name != name {
            self.author.name = name.into();
            self.recorder.rename(name);
        }
        let former = std::mem::replace(&mut self.author.id, id);
        if former != id {
            self.maintenance.cancel();
            self.losses.change_generation();
            let epoch = self.recorder.epoch().into();
            let is_new =
                |info: &peermon_log::PageInfo| peermon_log::Numbers::covers(&epoch, &info.numbers);
            self.logs.adopt(former, &self.author, is_new)?;
        }
        Ok(())
    }

    /// Returns the name that the node had before it opened the store, if it had recorded anything.
    pub fn previous_name(&self) -> Option<&str> {
        Some(self.logs.own().name.as_str()).filter(|name| !name.is_empty())
    }

    /// Appends samples and end markers. A flood is thinned to about one sample per series and
    /// second.
    pub fn append(&mut self, points: &[Point]) {
        let unwritten = self.logs.own().memory_bytes();
        self.recorder
            .append(points, &self.logs.own().pages, unwritten);
    }

    /// Appends events.
    pub fn append_events(&mut self, events: impl IntoIterator<Item = JournalEvent>) {
        for event in events {
            self.recorder.append_event(&event);
        }
    }

    /// Appends a process list. One is kept for each save, or for every 15 s.
    pub fn append_processes(&mut self, list: crate::ProcessList) {
        self.recorder.append_processes(list);
    }

    /// Saves the new events. If the node `has_holders`, it also makes pages that are only in memory:
    /// of the main metrics, of the series of other producers, and of the latest process list.
    pub fn tick(&mut self, now: i64, has_holders: bool) -> Result<()> {
        let level = has_holders.then_some(Level::Live);
        for page in self.recorder.cut(level, &self.author, now) {
            self.logs.insert(self.author.id, page);
        }
        self.logs.write(self.author.id, Level::Saved)
    }

    /// Calls [`Store::save_log`], and then [`Store::maintain`] until no work remains.
    pub fn save(&mut self, now: i64) -> Result<()> {
        self.save_log(now)?;
        while self.maintain(Instant::now() + UNHURRIED)? {}
        Ok(())
    }

    /// Makes pages of all appended data and writes them. Call [`Store::maintain`] afterwards. After
    /// a failure the pages stay in memory, and the next save tries again.
    pub fn save_log(&mut self, now: i64) -> Result<()> {
        for page in self.recorder.cut(Some(Level::Saved), &self.author, now) {
            self.logs.insert(self.author.id, page);
        }
        let written = self.logs.write(self.author.id, Level::Saved);
        let has_new_head = self
            .recorder
            .renew_head(now, self.maintenance.head_bytes_max());
        if has_new_head {
            self.logs.start_shared_file(self.author.id);
        }
        self.maintenance.handle_save(now, has_new_head);
        self.cache.clear_if_unused();
        written
    }

    /// Writes the copies that are only in memory, and waits until all that has been written would
    /// survive a power failure.
    pub fn sync(&mut self) -> Result<()> {
        self.logs.sync()
    }

    /// Returns the time of the last save, which may be from before a restart.
    pub fn saved_at(&self) -> Option<i64> {
        let pages = self.logs.own().pages.pages();
        let newest = || pages.max_by_key(|page| page.info().numbers.last());
        (self.maintenance.saved_at()).or_else(|| Some(newest()?.info().last / 1000))
    }

    /// Returns whether so many samples are in memory that the next save will free them.
    pub fn is_head_full(&self) -> bool {
        (self.recorder).is_head_full(self.maintenance.head_bytes_max())
    }

    /// Returns the memory of the samples and pages that are not on the disk, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.recorder.memory_bytes() + self.logs.memory_bytes()
    }

    /// Drops further samples while this node's own take `bytes` of memory, which they normally do
    /// only if the directory cannot be written. The host's samples are the last to be dropped.
    pub fn set_memory_max(&mut self, bytes: usize) {
        self.recorder.memory_max = bytes;
    }

    /// Returns the space that all pages take, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.logs.bytes()
    }

    /// Returns how many samples, events and process lists were dropped since the last call.
    pub fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.recorder.dropped)
    }
}
