//! The store's interface. Each submodule owns the state and the rules of one concern.

mod copies;
mod damage;
mod imports;
mod logs;
mod maintenance;
mod parts;
mod reading;
mod recorder;
mod tombstones;
mod unwritten;

pub use copies::{Delivery, Shipment};
pub use damage::Damage;
pub use logs::LogSummary;
pub use maintenance::{Forecast, Limits};
pub use parts::{PartContents, StoredPart};
pub use reading::LOCAL;
pub use tombstones::Tombstone;

use crate::error::{Error, ImportError, Result};
use crate::import::ImportedPage;
use crate::page::{Author, Cache, Files, Page, UNSIGNED};
use crate::read::{
    EventFilter, EventPage, ExportCursor, Listing, ProcessList, RangeQuery, SeriesData, TierCursor,
};
use copies::{Receiver, Uploads};
use damage::Losses;
use logs::Logs;
use maintenance::Maintenance;
use peermon_api::archive::ReadLog;
use peermon_api::{JournalEvent, RetentionView};
use peermon_model::{NodeId, Point, Selector, Series, Timestamp};
use peermon_page_log::Coverage;
use peermon_page_log::{Epoch, ImportId, Level, Link, PageId, Plan, Receipt};
use peermon_platform::clock::instant;
use reading::{Reader, UNHURRIED};
use recorder::Recorder;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::time::Instant;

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
    /// Whether pages have been dropped that could not be written.
    has_dropped_pages: bool,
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
            recorder: Recorder::new(epoch, &author.name, own),
            maintenance: Maintenance::new(&logs, limits, now),
            uploads: Uploads::default(),
            cache: Cache::new(),
            has_dropped_pages: false,
            losses: Losses::new(random, damaged, now),
            author,
            logs,
        })
    }

    /// Names the metrics whose samples holders can get at each [`Store::tick`].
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
            self.recorder.start_log();
            self.losses.change_generation();
            let epoch = self.recorder.epoch().into();
            let is_new = |info: &peermon_page_log::PageInfo| {
                peermon_page_log::Numbers::covers(&epoch, &info.numbers)
            };
            self.logs.adopt(former, &self.author, is_new)?;
        }
        Ok(())
    }

    /// Returns the name that the node had before it opened the store, if it had recorded anything.
    pub fn previous_name(&self) -> Option<&str> {
        Some(self.logs.own().name.as_str()).filter(|name| !name.is_empty())
    }

    /// Appends samples and end markers.
    pub fn append(&mut self, points: &[Point]) {
        self.recorder.append(points, &self.logs.own().pages);
    }

    /// Appends events.
    pub fn append_events(&mut self, events: impl IntoIterator<Item = JournalEvent>) {
        for event in events {
            self.recorder.append_event(&event);
        }
    }

    /// Appends a process list. One is kept for each save, or for every 15 s.
    pub fn append_processes(&mut self, list: ProcessList) {
        self.recorder.append_processes(list);
    }

    /// Returns whether the next [`Store::tick`] has events to save, or samples of other producers to send.
    pub fn has_urgent_data(&self) -> bool {
        self.recorder.has_urgent_data()
    }

    /// Saves the new events. If the tick `is_sent` to holders, it also makes pages that are only in memory:
    /// of the main metrics, of the series of other producers, and of the latest process list.
    pub fn tick(&mut self, now: i64, is_sent: bool) -> Result<()> {
        let level = is_sent.then_some(Level::Live);
        for page in self.recorder.cut(level, &self.author, now) {
            self.logs.insert(self.author.id, page);
        }
        self.logs.write(self.author.id, Level::Saved)
    }

    /// Calls [`Store::save_log`], and then [`Store::maintain`] until no work remains.
    pub fn save(&mut self, now: i64) -> Result<()> {
        self.save_log(now)?;
        while self.maintain(instant() + UNHURRIED)? {}
        Ok(())
    }

    /// Makes pages of all appended data and writes them. Call [`Store::maintain`] afterwards. After
    /// a failure the newest pages stay in memory, and the next save tries again.
    pub fn save_log(&mut self, now: i64) -> Result<()> {
        for page in self.recorder.cut(Some(Level::Saved), &self.author, now) {
            self.logs.insert(self.author.id, page);
        }
        let written = self.logs.write(self.author.id, Level::Saved);
        if written.is_err() {
            let dropped = unwritten::drop_oldest(&mut self.logs, self.recorder.memory_max / 2);
            self.recorder.dropped += dropped;
            self.has_dropped_pages |= dropped > 0;
        } else if std::mem::take(&mut self.has_dropped_pages) {
            tracing::info!(
                "the history can be written again; asking holders for the dropped pages"
            );
            self.losses.change_generation();
        }
        let has_new_head = self
            .recorder
            .renew_head(now, self.maintenance.head_bytes_max());
        if has_new_head {
            self.logs.start_shared_file(self.author.id);
        }
        self.maintenance.handle_save(now, has_new_head);
        self.cache.clear_if_unused();
        written.and(self.save_tombstones())
    }

    /// Writes the copies that are only in memory, and waits until all that has been written would
    /// survive a power failure.
    pub fn sync(&mut self) -> Result<()> {
        self.logs.sync()
    }

    /// Saves at the Unix second `now`, and merges the own pages that have frames, so that version 1.0 can read all of
    /// the log after a rollback. It stops soon after `deadline`.
    pub fn merge_frames(&mut self, now: i64, deadline: Instant) -> Result<()> {
        let has_frames = |logs: &Logs| logs.own().pages.pages().any(|p| p.info().has_frames());
        if has_frames(&self.logs) {
            self.maintenance.cancel();
            self.recorder.avoid_frames();
            self.save_log(now)?;
        }
        while has_frames(&self.logs) && instant() < deadline && self.step(now, deadline)? {}
        Ok(())
    }

    /// Returns the file with the pages of the last save, unless those are about to be merged. They survive a
    /// power failure once the caller has synchronised it, which need not hold up the store.
    pub fn last_saved_file(&self) -> Result<Option<File>> {
        Ok(self
            .logs
            .own()
            .shared_file()
            .map(File::try_clone)
            .transpose()?)
    }

    /// Returns the time of the last save, which may be from before a restart.
    pub fn saved_at(&self) -> Option<i64> {
        let pages = self.logs.own().pages.pages();
        let newest = || pages.max_by_key(|page| page.info().numbers.last());
        self.maintenance
            .saved_at()
            .or_else(|| Some(newest()?.info().last / 1000))
    }

    /// Returns whether so many samples are in memory that the next save will free them.
    pub fn is_head_full(&self) -> bool {
        self.recorder
            .is_head_full(self.maintenance.head_bytes_max())
    }

    /// Returns the memory of the samples and pages that are not on the disk, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.recorder.memory_bytes() + self.logs.memory_bytes()
    }

    /// Limits the memory of this node's own samples, which normally matters only if the directory
    /// cannot be written. The oldest ones of the largest part are then dropped. Copies get a quarter as much.
    pub fn set_memory_max(&mut self, bytes: usize) {
        self.recorder.memory_max = bytes;
        self.logs.copies_memory_max = bytes / 4;
    }

    /// Returns the memory that lists the pages of other nodes, in bytes.
    pub fn index_bytes(&self) -> usize {
        self.logs.index_bytes()
    }

    /// Limits [`Store::index_bytes`]. The pages of one copy may take as
    /// much as they leave free, and further ones are refused.
    pub fn set_index_max(&mut self, bytes: usize) {
        self.logs.index_max = bytes;
    }

    /// Returns the space that all pages take on the disk, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.logs.written_bytes()
    }

    /// Lets the directory grow only to `bytes`, after which new pages replace the oldest. Unlike
    /// [`Limits::size_max`], this never makes the store smaller than it has been.
    pub fn set_growth_max(&mut self, bytes: u64) {
        let was_full = self.is_full();
        self.maintenance.set_growth_max(&self.logs, bytes);
        if was_full && !self.is_full() {
            tracing::info!("the history has more room; asking other nodes for what it has deleted");
            self.losses.change_generation();
        }
    }

    /// Returns the size of the directory at which new pages replace the oldest, in bytes.
    pub fn size_limit(&self) -> u64 {
        self.maintenance.size_limit()
    }

    /// Returns whether the last save failed, so that the newest pages are only in memory.
    pub fn is_unwritable(&self) -> bool {
        self.logs
            .own()
            .unwritten()
            .any(|page| page.info().level == Level::Saved)
    }

    /// Returns whether the store is near that size.
    pub fn is_full(&self) -> bool {
        self.maintenance.is_full(&self.logs)
    }

    /// Returns how many samples, events and process lists were dropped since the last call.
    pub fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.recorder.dropped)
    }

    /// Gives a read the pages that the logs have now. [`TierCursor::read`] can then run on any thread.
    pub fn start_read(&self, cursor: TierCursor) -> TierCursor {
        self.reader().start_read(cursor)
    }

    /// Returns all series of a query at once. Use [`Store::start_read`] if there can be many.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TooManyPoints`] if the result has more than `points_max` buckets.
    pub fn read(&self, query: &RangeQuery, points_max: usize) -> Result<Vec<SeriesData>> {
        self.reader().read(query, points_max)
    }

    /// Returns a few more series, each with a time after which it has no sample. It stops like
    /// [`TierCursor::read`].
    pub fn list_series(
        &self,
        listing: &mut Listing,
        deadline: Instant,
    ) -> Result<Vec<(Series, Timestamp)>> {
        self.reader().list_series(listing, deadline)
    }

    /// Like [`Store::list_series`], but only with the first series of each metric in each log.
    pub fn list_metrics(&self, listing: &mut Listing, deadline: Instant) -> Result<Vec<Series>> {
        self.reader().list_metrics(listing, deadline)
    }

    /// Returns the matching events of all logs, newest first.
    pub fn search_events(&self, filter: &EventFilter) -> Result<EventPage> {
        self.reader().search_events(filter)
    }

    /// Returns the process list of the node `name` that is closest to the Unix second `time`, and
    /// less than 15 s later. It can be from a former installation of that node.
    pub fn processes_near(&self, name: &str, time: i64) -> Result<Option<ProcessList>> {
        self.reader().processes_near(name, time)
    }

    /// Starts to read the first numbers of this node's log that an export lacks. `now` is in Unix
    /// seconds.
    pub fn start_export(&mut self, request: ReadLog, now: i64) -> ExportCursor {
        // Events that cannot be written stay in memory, and the next save reports that.
        self.tick(now, false).ok();
        self.reader().start_export(request)
    }

    /// Merges, deletes and checks pages, as far as that was due at the last save. It stops soon
    /// after `deadline`, but always advances. Returns whether work may remain.
    pub fn maintain(&mut self, deadline: Instant) -> Result<bool> {
        let Some(now) = self.maintenance.saved_at() else {
            return Ok(false);
        };
        loop {
            match self.step(now, deadline) {
                Ok(true) => {}
                Ok(false) => return self.save_tombstones().map(|()| false),
                Err(Error::Damaged) => self.remove_damaged(now),
                Err(error) => return Err(error),
            }
            if instant() >= deadline {
                return Ok(true);
            }
        }
    }

    /// Returns the retention of each tier at the Unix second `now`, finest first.
    pub fn retention(&self, now: i64) -> Vec<RetentionView> {
        self.maintenance.retention(&self.logs, now)
    }

    /// Returns the damage of the last hour, or of the last day if pages are still missing.
    pub fn damage(&self) -> Damage {
        self.losses.damage()
    }

    /// Returns whether this node's own data within `times`, in Unix milliseconds, may lack a page
    /// that was damaged.
    pub fn has_lost(&self, times: &RangeInclusive<i64>) -> bool {
        self.losses.has_lost(self.author.id, times)
    }

    /// Removes the pages that reads have found damaged, so that other nodes send them again.
    pub fn remove_damaged(&mut self, now: i64) {
        self.losses.collect(&mut self.logs, now);
    }

    /// Returns a number that changes whenever the store may have lost pages.
    pub fn generation(&self) -> u64 {
        self.losses.generation()
    }

    /// Returns [`LogSummary::whole_since`] of one log.
    pub fn whole_since(&self, author: NodeId) -> Option<i64> {
        self.logs.all.get(&author)?.pages.whole_since()
    }

    /// Lists the logs.
    pub fn summaries(&self) -> Vec<LogSummary> {
        let all = self.logs.all.iter();
        let mut summaries = Vec::from_iter(all.map(|(author, log)| log.summary(*author)));
        for own in summaries
            .iter_mut()
            .filter(|log| log.author == self.author.id)
        {
            own.name.clone_from(&self.author.name);
        }
        summaries
    }

    /// Returns the times that the copies of the nodes with this name cover.
    pub fn coverage(&self, name: &str) -> Coverage {
        let mut coverage = Coverage::default();
        for log in self.logs.all.values().filter(|log| log.name == name) {
            coverage.merge(log.coverage());
        }
        coverage
    }

    /// Returns the times that the copy of one node covers.
    pub fn coverage_of(&self, author: NodeId) -> Coverage {
        self.logs
            .all
            .get(&author)
            .map(logs::StoredLog::coverage)
            .unwrap_or_default()
    }

    /// Returns the last page to arrive in each log.
    pub fn arrivals(&self) -> impl Iterator<Item = (NodeId, PageId)> {
        self.logs.arrivals()
    }

    /// Takes the present name of the author of a copy, if it is a member, and whether it is running.
    /// The pages of one that is not are all written.
    pub fn set_author_state(
        &mut self,
        author: NodeId,
        name: Option<&str>,
        is_running: bool,
    ) -> Result<()> {
        let Some(log) = self
            .logs
            .all
            .get_mut(&author)
            .filter(|_| author != self.author.id)
        else {
            return Ok(());
        };
        log.is_author_running = is_running;
        if let Some(name) = name {
            name.clone_into(&mut log.name);
        }
        copies::write_copy(&mut self.logs, &mut self.losses, author)
    }

    /// Deletes the copy of a log that other stores keep.
    pub fn delete_copy(&mut self, author: NodeId) {
        self.uploads.cancel(author);
        self.logs.delete(author);
        self.losses.change_generation();
    }

    /// Deletes the pages of each author that begin no later than its Unix millisecond, and takes no such page until the
    /// next call. The store's own log stays. `now` is in Unix seconds.
    pub fn erase(&mut self, mut authors: BTreeMap<NodeId, i64>, now: i64) -> Result<()> {
        authors.remove(&self.author.id);
        for (&author, &until) in &authors {
            let is_erased = |page: &Page| page.info().first <= until;
            let pages = self
                .logs
                .delete_pages(author, now, |log| log.remove_if(is_erased));
            if pages.is_empty() {
                continue;
            }
            tracing::info!(author = %author.short(), pages = pages.len(), "deleted a node's history on request");
            self.logs.start_shared_file(author);
            if self.logs.all[&author].pages.pages().len() == 0 {
                self.delete_copy(author);
            }
        }
        self.logs.erased = authors;
        self.save_tombstones()
    }

    /// Lists the parts of the logs whose authors `is_served` accepts, and the parts of which nothing remains.
    pub fn parts(&self, is_served: impl Fn(NodeId) -> bool) -> Vec<StoredPart> {
        let mut parts = parts::parts(&self.logs, is_served);
        for own in parts
            .iter_mut()
            .filter(|part| part.author == self.author.id)
        {
            own.author_name.clone_from(&self.author.name);
        }
        parts
    }

    /// Returns whether the page after a `gap` of a part has a series that matches a selector, or `None` if there is
    /// no such page. That is the best guess at whether the gap had one.
    pub fn has_series_beside(
        &self,
        part: &StoredPart,
        gap: &Range<i64>,
        selectors: &[Selector],
    ) -> Result<Option<bool>> {
        parts::has_series_beside(&self.logs, &self.cache, part, gap, selectors)
    }

    /// Returns the next request of a link, or `None` if the store no longer has the log.
    ///
    /// While a link of the own log [refuses frames](Link::refuses_frames), the store makes none.
    pub fn ship(&self, author: NodeId, link: &Link) -> Result<Option<(Plan, Shipment)>> {
        if author == self.author.id && link.refuses_frames() {
            self.recorder.avoid_frames();
        }
        let Some(log) = self.logs.all.get(&author) else {
            return Ok(None);
        };
        let (plan, mut shipment) = copies::ship(author, log, link, self.generation())?;
        if author == self.author.id && link.is_new() {
            let newest = self.logs.tombstones.iter().take(tombstones::PASSED_MAX);
            shipment.tombstones = newest.cloned().collect();
        }
        Ok(Some((plan, shipment)))
    }

    /// Stores the pieces of a request, and says which of its offers are wanted.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Refused`] if a page is not signed by the author, or exceeds a limit.
    pub fn receive(&mut self, shipment: Shipment, delivery: Delivery) -> Result<Receipt> {
        let mut receiver = Receiver::new(
            &self.author,
            &mut self.logs,
            &mut self.maintenance,
            &mut self.uploads,
            &mut self.losses,
        );
        receiver.receive(shipment, delivery)
    }

    /// Lists the Unix seconds for which this node's log has the history of a server.
    pub fn imported(&self, id: ImportId) -> Vec<Range<u32>> {
        imports::periods(&self.logs.own().pages, id)
    }

    /// Returns the bytes that can be added before the size limit deletes anything.
    pub fn free_bytes(&self) -> u64 {
        self.maintenance.free_bytes(&self.logs)
    }

    /// Returns the Unix millisecond up to which all resolutions of some of this node's series have been deleted, or
    /// `None` if nothing has.
    pub fn evicted_until(&self) -> Option<i64> {
        let tombstones = self.logs.tombstones.iter();
        let own = tombstones.filter(|part| part.author == self.author.id);
        let whole_parts = own.map(|part| part.until).max();
        self.logs.own().pages.whole_since().max(whole_parts)
    }

    /// Starts the page that will have all that a server recorded in some Unix seconds.
    ///
    /// # Errors
    ///
    /// Returns an [`ImportError`] if the log has any of those seconds, or too many other servers.
    pub fn start_import(&mut self, id: ImportId, seconds: Range<u32>) -> Result<ImportedPage> {
        imports::admit(&self.logs.own().pages, id, &seconds)?;
        let file = self.logs.files.create(self.author.id)?;
        let follows = imports::end_before(&self.logs.own().pages, id, &seconds);
        Ok(ImportedPage::new(id, seconds, follows, file))
    }

    /// Adds the page to the log at the Unix second `now`, so that it survives a power failure, and
    /// returns its size. Call [`Store::maintain`] afterwards.
    ///
    /// # Errors
    ///
    /// Fails like [`Store::start_import`], and if other data would have to be deleted.
    pub fn commit_import(&mut self, page: ImportedPage, now: i64) -> Result<u64> {
        imports::admit(&self.logs.own().pages, page.id, &page.seconds)?;
        let Some(page) = page.finish(&self.author)? else {
            return Ok(0);
        };
        let bytes = page.info().bytes;
        if bytes > self.free_bytes() {
            page.discard();
            return Err(ImportError::Full.into());
        }
        self.maintenance.handle_import(Some((page.info(), now)));
        self.logs.insert(self.author.id, page);
        self.logs.files.sync()?;
        Ok(bytes)
    }

    /// Lets the last imported pages be merged. Otherwise they wait a few minutes for their
    /// neighbours. Call [`Store::maintain`] afterwards.
    pub fn finish_import(&mut self) {
        self.maintenance.handle_import(None);
    }

    /// Does the most urgent piece of maintenance. Returns false if there is none.
    fn step(&mut self, now: i64, deadline: Instant) -> Result<bool> {
        let logs = &mut self.logs;
        if self
            .maintenance
            .step(logs, &self.author, &mut self.recorder, now, deadline)?
        {
            return Ok(true);
        }
        self.losses.review(logs, now);
        // Nothing else reads what is being loaded for a daemon.
        Ok(self.author.id != UNSIGNED && self.maintenance.check_next(logs, now)?)
    }

    fn save_tombstones(&mut self) -> Result<()> {
        Ok(self.logs.tombstones.save(&self.logs.files)?)
    }

    fn reader(&self) -> Reader<'_> {
        Reader::new(&self.author, &self.logs, &self.recorder, &self.cache)
    }
}
