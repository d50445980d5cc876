//! The logs of a store, and the files of their pages.

use super::tombstones::{Tombstone, Tombstones};
use crate::error::Result;
use crate::head::{HOST, MAIN};
use crate::page::{Appender, Author, Files, Page, Place, Segment, Unreadable};
use peermon_model::NodeId;
use peermon_page_log::Coverage;
use peermon_page_log::{Content, Groups, Level, Log, PageId, PageInfo};
use std::collections::BTreeMap;
use std::fs;
use std::sync::OnceLock;

/// The pages that one store has of one author.
#[derive(Debug, Default)]
pub(super) struct StoredLog {
    pub(super) pages: Log<Page>,
    /// The name in the author's newest page, unless the author is a member with another name.
    pub(super) name: String,
    /// Whether small pages may stay in memory, because the author is running and has them.
    pub(super) is_author_running: bool,
    appender: Option<Appender>,
    /// The result of [`StoredLog::memory_bytes`], until a page is added, written or removed.
    memory_bytes: OnceLock<usize>,
}

/// What a store has of one author.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogSummary {
    /// The author.
    pub author: NodeId,
    /// The author's name.
    pub name: String,
    /// The Unix millisecond of the oldest data, if it has a page.
    pub since: Option<i64>,
    /// The Unix millisecond of the newest data, if it has a page.
    pub until: Option<i64>,
    /// The number of servers whose imported history it has.
    pub imports: usize,
    /// The Unix millisecond up to which the oldest samples of some of its series are missing, if any are.
    pub whole_since: Option<i64>,
    /// The space that the pages take, in bytes.
    pub bytes: u64,
}

#[derive(Debug)]
pub(super) struct Logs {
    pub(super) files: Files,
    own: NodeId,
    pub(super) all: BTreeMap<NodeId, StoredLog>,
    /// See [`Store::set_index_max`](super::Store::set_index_max).
    pub(super) index_max: usize,
    /// The memory that the unwritten pages of all copies may take.
    pub(super) copies_memory_max: usize,
    pub(super) tombstones: Tombstones,
    /// See [`Store::erase`](super::Store::erase).
    pub(super) erased: BTreeMap<NodeId, i64>,
}

impl StoredLog {
    /// Returns the file to which small pages are being appended.
    pub(super) fn shared_file(&self) -> Option<&fs::File> {
        self.appender.as_ref().map(Appender::file)
    }

    /// Returns the size of the pages that are not on the disk.
    pub(super) fn memory_bytes(&self) -> usize {
        *self.memory_bytes.get_or_init(|| {
            // Pages share their lists.
            let mut by_address = BTreeMap::new();
            for page in self.unwritten() {
                for segment in [Segment::List, Segment::Rest] {
                    if let Place::Memory(bytes) = page.place(segment) {
                        by_address.insert(bytes.as_ptr(), bytes.len());
                    }
                }
            }
            by_address.values().sum()
        })
    }

    /// Lists the pages that are only in memory.
    pub(super) fn unwritten(&self) -> impl Iterator<Item = &Page> {
        self.small_pages().filter(|page| !page.is_written())
    }

    /// Lists the pages that begin with the same list of series as `info`.
    pub(super) fn with_list_of(&self, info: &PageInfo) -> impl Iterator<Item = &Page> {
        self.small_pages()
            .filter(|page| info.list.is_some() && page.info().list == info.list)
    }

    fn small_pages(&self) -> impl Iterator<Item = &Page> {
        self.pages.at_levels(Level::Live..=Level::Saved)
    }

    fn pages_mut(&mut self) -> &mut Log<Page> {
        self.memory_bytes.take();
        &mut self.pages
    }

    /// A full store deletes the bulk of the host's series first, so the copy counts from where those begin.
    pub(super) fn coverage(&self) -> Coverage {
        let pages = |part| {
            self.pages
                .pages()
                .map(Page::info)
                .filter(move |info| info.part == part)
        };
        let start = pages(HOST)
            .min_by_key(|info| info.first)
            .filter(|info| info.level > Level::Recent);
        let start = start.map_or(0, |info| info.follows);
        Coverage::of(pages(MAIN).filter(|info| info.last > start))
    }

    pub(super) fn summary(&self, author: NodeId) -> LogSummary {
        LogSummary {
            author,
            name: self.name.clone(),
            since: self.pages.pages().map(|page| page.info().first).min(),
            until: self.pages.pages().map(|page| page.info().last).max(),
            imports: self.pages.imports().count(),
            whole_since: self.pages.whole_since(),
            bytes: self.pages.bytes(),
        }
    }
}

impl Logs {
    /// Reads the directory. It also counts the pages that are too damaged to be listed.
    pub(super) fn load(files: Files, author: &Author) -> Result<(Logs, Unreadable)> {
        let mut contents = files.scan(author)?;
        let mut logs = Logs {
            tombstones: Tombstones::load(&files),
            erased: BTreeMap::new(),
            files,
            own: author.id,
            index_max: usize::MAX,
            copies_memory_max: usize::MAX,
            all: [(author.id, StoredLog::default())].into(),
        };
        contents
            .pages
            .sort_by_key(|(_, _, page)| page.info().numbers.last());
        for (author, name, page) in contents.pages {
            logs.all.entry(author).or_default().name = name;
            logs.insert(author, page);
        }
        Ok((logs, contents.damaged))
    }

    pub(super) fn own(&self) -> &StoredLog {
        &self.all[&self.own]
    }

    pub(super) fn own_id(&self) -> NodeId {
        self.own
    }

    /// Adds a page, and discards those that are no longer needed.
    pub(super) fn insert(&mut self, author: NodeId, page: Page) {
        let log = self.all.entry(author).or_default();
        log.pages_mut().insert(page).iter().for_each(Page::discard);
    }

    /// Discards the pages that `remove` takes from a log, and returns their descriptions.
    pub(super) fn discard(
        &mut self,
        author: NodeId,
        remove: impl FnOnce(&mut Log<Page>) -> Vec<Page>,
    ) -> Vec<PageInfo> {
        let removed = self.all.get_mut(&author).map(|log| remove(log.pages_mut()));
        let removed = removed.unwrap_or_default();
        removed.iter().for_each(Page::discard);
        removed.iter().map(|page| page.info().clone()).collect()
    }

    /// Like [`Logs::discard`], for pages that will not return, at the Unix second `now`.
    /// It remembers the parts that lose their last page.
    pub(super) fn delete_pages(
        &mut self,
        author: NodeId,
        now: i64,
        remove: impl FnOnce(&mut Log<Page>) -> Vec<Page>,
    ) -> Vec<PageInfo> {
        let removed = self.discard(author, remove);
        let Some(log) = self.all.get(&author) else {
            return removed;
        };
        for info in removed
            .iter()
            .filter(|info| info.content == Content::Samples)
        {
            if !log.pages.parts().any(|part| *part == info.part) {
                self.tombstones.add(Tombstone {
                    author,
                    name: log.name.clone(),
                    part: info.part.clone(),
                    until: info.last.min(now.saturating_mul(1000)),
                });
            }
        }
        removed
    }

    /// Returns whether an administrator has asked to delete this page of `author`.
    pub(super) fn is_erased(&self, author: NodeId, info: &PageInfo) -> bool {
        self.erased
            .get(&author)
            .is_some_and(|until| info.first <= *until)
    }

    /// Returns all logs as eviction sees them at the Unix second `now`.
    pub(super) fn groups(&self, now: i64) -> Groups<'_, NodeId, Page> {
        Groups::new(
            self.all.iter().map(|(author, log)| (*author, &log.pages)),
            now,
        )
    }

    /// Deletes the copy of another node.
    pub(super) fn delete(&mut self, author: NodeId) {
        if author != self.own
            && let Some(log) = self.all.remove(&author)
        {
            log.pages.pages().for_each(Page::discard);
        }
    }

    /// Makes `author` the owner of the store, and of the pages of `former` that `is_adopted` accepts.
    pub(super) fn adopt(
        &mut self,
        former: NodeId,
        author: &Author,
        is_adopted: impl Fn(&PageInfo) -> bool,
    ) -> Result<()> {
        self.own = author.id;
        self.all.entry(author.id).or_default();
        let Some(log) = self.all.get_mut(&former).filter(|_| former != author.id) else {
            return Ok(());
        };
        log.appender = None;
        let pages = log.pages_mut().remove_if(|page| is_adopted(page.info()));
        if log.pages.pages().len() == 0 {
            self.all.remove(&former);
        }
        for page in pages {
            self.insert(author.id, page.adopt(author)?);
        }
        Ok(())
    }

    /// Writes the small pages of a log that are only in memory, from the level `lowest` on.
    pub(super) fn write(&mut self, author: NodeId, lowest: Level) -> Result<()> {
        self.write_if(author, |page| page.level >= lowest)
    }

    /// Like [`Logs::write`], for the pages that `is_due` accepts.
    pub(super) fn write_if(
        &mut self,
        author: NodeId,
        is_due: impl Fn(&PageInfo) -> bool,
    ) -> Result<()> {
        let Some(log) = self.all.get_mut(&author) else {
            return Ok(());
        };
        let small = log.pages.at_levels(Level::Live..=Level::Saved);
        for page in small.filter(|page| is_due(page.info()) && !page.is_written()) {
            log.memory_bytes.take();
            self.files.append(&mut log.appender, author, page)?;
        }
        Ok(())
    }

    /// Lets the present shared file of a log be deleted once its pages have been merged.
    pub(super) fn start_shared_file(&mut self, author: NodeId) {
        if let Some(log) = self.all.get_mut(&author) {
            log.appender = None;
        }
    }

    pub(super) fn sync(&mut self) -> Result<()> {
        for author in Vec::from_iter(self.all.keys().copied()) {
            let lowest = if author == self.own {
                Level::Saved
            } else {
                Level::Live
            };
            self.write(author, lowest)?;
            self.all[&author]
                .appender
                .iter()
                .try_for_each(Appender::sync)?;
        }
        Ok(self.files.sync()?)
    }

    /// Returns the last page to arrive in each log that has had one.
    pub(super) fn arrivals(&self) -> impl Iterator<Item = (NodeId, PageId)> {
        self.all
            .iter()
            .map(|(author, log)| (*author, log.pages.newest()))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.all.values().map(|log| log.pages.bytes()).sum()
    }

    /// Returns the space that the pages take without those that are only in memory.
    pub(super) fn written_bytes(&self) -> u64 {
        let unwritten = self.all.values().flat_map(StoredLog::unwritten);
        self.bytes() - unwritten.map(|page| page.info().cost()).sum::<u64>()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.all.values().map(StoredLog::memory_bytes).sum()
    }

    /// Returns the memory that lists the pages of the copies.
    pub(super) fn index_bytes(&self) -> usize {
        let copies = self.all.iter().filter(|(author, _)| **author != self.own);
        copies.map(|(_, log)| log.pages.memory_bytes()).sum()
    }

    /// Returns whether a log may get a page. A copy may use as much memory as it leaves free.
    pub(super) fn has_room(&self, author: NodeId, page: &PageInfo) -> bool {
        let held = self.all[&author].pages.memory_bytes() + page.memory_bytes();
        author == self.own || held <= self.index_max.saturating_sub(self.index_bytes())
    }
}
