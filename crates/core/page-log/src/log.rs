//! The pages that one store has of one author.

use crate::{Content, Level, Number, Numbers, PageInfo, Tier};
use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds, RangeInclusive};

/// Identifies a page within one [`Log`]. Later arrivals have higher IDs.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PageId(u64);

/// A set of pages, without those that others have replaced. `P` is a handle to a page.
#[derive(Clone, Debug)]
pub struct Log<P> {
    pub(crate) pages: BTreeMap<PageId, P>,
    pub(crate) parts: BTreeMap<String, Part>,
    newest: PageId,
    memory_bytes: usize,
}

#[derive(Clone, Default, Debug)]
pub(crate) struct Part {
    levels: [Shelf; Level::ALL.len()],
}

/// The pages of one part and level, and their totals.
#[derive(Clone, Default, Debug)]
struct Shelf {
    pages: Vec<PageId>,
    numbers: Numbers,
    bytes: u64,
}

/// A page to read.
#[derive(Clone, Debug)]
pub struct Choice<P> {
    /// The page.
    pub page: P,
    /// The numbers to skip, because another choice has them. There are some only if two stores of
    /// the author have merged the same pages, as after it was restored from a backup.
    pub repeated: Numbers,
}

impl<P> Default for Log<P> {
    fn default() -> Log<P> {
        Log {
            pages: BTreeMap::new(),
            parts: BTreeMap::new(),
            newest: PageId::default(),
            memory_bytes: 0,
        }
    }
}

impl<P: AsRef<PageInfo> + Clone> Log<P> {
    /// Returns whether the log has the data of a page, at the same resolution and merged as far.
    pub fn has(&self, info: &PageInfo) -> bool {
        self.parts.get(&info.part).is_some_and(|part| {
            part.numbers(info.replaced_at()).covers(&info.numbers) && !self.joins_blocks(part, info)
        })
    }

    /// Returns whether a page is a block that would replace several shorter ones.
    fn joins_blocks(&self, part: &Part, info: &PageInfo) -> bool {
        let blocks = part.ids(Level::Block..=Level::Block);
        let mut covered = blocks.filter(|id| info.numbers.covers(&self.pages[id].as_ref().numbers));
        info.level == Level::Block && covered.nth(1).is_some()
    }

    /// Adds a page, and returns those that it replaces. If the log [has](Log::has) the page
    /// already, it returns the page itself.
    pub fn insert(&mut self, page: P) -> Vec<P> {
        let info = page.as_ref();
        if info.numbers.is_empty() || self.has(info) {
            return vec![page];
        }

        self.newest.0 += 1;
        let part = self.parts.entry(info.part.clone()).or_default();
        let shelf = &mut part.levels[info.level as usize];
        let siblings = shelf.pages.clone();
        shelf.pages.push(self.newest);
        shelf.numbers.add(&info.numbers);
        shelf.bytes += info.cost();
        self.memory_bytes += info.memory_bytes();

        let old = |id: &PageId| self.pages[id].as_ref();
        let mut replaced = siblings;
        replaced.retain(|id| info.numbers.covers(&old(id).numbers));
        for id in part.ids(..info.level) {
            let old = old(&id);
            let levels = Level::ALL[old.level as usize + 1]..=*old.replaced_at().end();
            if levels.contains(&info.level) && part.numbers(levels).covers(&old.numbers) {
                replaced.push(id);
            }
        }
        self.pages.insert(self.newest, page);
        self.remove(&replaced)
    }

    /// Removes pages and returns them.
    pub fn remove(&mut self, ids: &[PageId]) -> Vec<P> {
        let removed = Vec::from_iter(ids.iter().filter_map(|id| self.pages.remove(id)));
        let infos = removed.iter().map(P::as_ref);
        self.memory_bytes -= infos.clone().map(PageInfo::memory_bytes).sum::<usize>();
        let mut shelves = Vec::from_iter(infos.map(|info| (&info.part, info.level)));
        shelves.sort_unstable();
        shelves.dedup();

        for (name, level) in shelves {
            let Some(part) = self.parts.get_mut(name) else {
                continue;
            };
            let shelf = &mut part.levels[level as usize];
            shelf.pages.retain(|id| self.pages.contains_key(id));
            let infos = shelf.pages.iter().map(|id| self.pages[id].as_ref());
            shelf.numbers = infos.clone().map(|info| &info.numbers).collect();
            shelf.bytes = infos.map(PageInfo::cost).sum();
        }
        self.parts.retain(|_, part| part.ids(..).next().is_some());
        removed
    }

    /// Removes the pages that `is_removed` accepts, and returns them.
    pub fn remove_if(&mut self, is_removed: impl Fn(&P) -> bool) -> Vec<P> {
        let found = self.pages.iter().filter(|(_, page)| is_removed(page));
        self.remove(&Vec::from_iter(found.map(|(id, _)| *id)))
    }

    /// Returns a page, unless it has been removed.
    pub fn get(&self, id: PageId) -> Option<&P> {
        self.pages.get(&id)
    }

    /// Lists the pages in order of arrival.
    pub fn pages(&self) -> impl DoubleEndedIterator<Item = &P> + ExactSizeIterator {
        self.pages.values()
    }

    /// Lists the pages that arrived after `id`.
    pub fn after(&self, id: PageId) -> impl Iterator<Item = (PageId, &P)> {
        let later = self.pages.range((Bound::Excluded(id), Bound::Unbounded));
        later.map(|(id, page)| (*id, page))
    }

    /// Lists the pages of these levels.
    pub fn at_levels(&self, levels: RangeInclusive<Level>) -> impl Iterator<Item = &P> {
        let ids = self
            .parts
            .values()
            .flat_map(move |part| part.ids(levels.clone()));
        ids.map(|id| &self.pages[&id])
    }

    /// Returns the ID of the page that arrived last.
    pub fn newest(&self) -> PageId {
        self.newest
    }

    /// Lists the names of the parts.
    pub fn parts(&self) -> impl ExactSizeIterator<Item = &String> {
        self.parts.keys()
    }

    /// Returns the space that the pages take, in bytes.
    pub fn bytes(&self) -> u64 {
        self.parts.values().map(|part| part.bytes(..)).sum()
    }

    /// Returns the sum of [`PageInfo::memory_bytes`].
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Returns the numbers of all pages.
    pub fn numbers(&self) -> Numbers {
        let shelves = self.parts.values().flat_map(|part| &part.levels);
        shelves.map(|shelf| &shelf.numbers).collect()
    }

    /// Returns the highest number.
    pub fn last_number(&self) -> Option<Number> {
        let shelves = self.parts.values().flat_map(|part| &part.levels);
        shelves.filter_map(|shelf| shelf.numbers.last()).max()
    }

    /// Chooses pages that have each number of each part once, in the order of recording.
    ///
    /// It considers the pages that `is_wanted` accepts. A page of rollups is chosen if `is_enough`
    /// accepts it, or if finer pages do not have all its numbers.
    pub fn cover(
        &self,
        content: Content,
        is_wanted: impl Fn(&PageInfo) -> bool,
        is_enough: impl Fn(&PageInfo) -> bool,
    ) -> Vec<Choice<P>> {
        let mut chosen = Vec::new();
        for part in self.parts.values() {
            let finer = Tier::ALL.map(|tier| part.numbers(..*tier.levels().start()));
            let mut taken = Numbers::default();
            for page in part.ids(..).rev().map(|id| &self.pages[&id]) {
                let info = page.as_ref();
                if info.content != content || !is_wanted(info) || taken.covers(&info.numbers) {
                    continue;
                }
                if is_enough(info) || !finer[info.tier() as usize].covers(&info.numbers) {
                    chosen.push(Choice::take(page, &mut taken));
                }
            }
        }
        chosen.sort_by_key(|choice| choice.page.as_ref().numbers.last());
        chosen
    }

    pub(crate) fn infos<'a>(
        &'a self,
        part: &'a Part,
    ) -> impl Iterator<Item = (PageId, &'a PageInfo)> {
        part.ids(..).map(|id| (id, self.pages[&id].as_ref()))
    }
}

impl<P: AsRef<PageInfo> + Clone> Choice<P> {
    /// Chooses `page` for the numbers that are not `taken` yet, and adds them.
    pub(crate) fn take(page: &P, taken: &mut Numbers) -> Choice<P> {
        let numbers = &page.as_ref().numbers;
        let repeated = match taken.overlaps(numbers) {
            true => numbers.without(&numbers.without(taken)),
            false => Numbers::default(),
        };
        taken.add(numbers);
        Choice {
            page: page.clone(),
            repeated,
        }
    }
}

impl Part {
    /// Lists the pages of some levels, lowest level first.
    pub(crate) fn ids<R: RangeBounds<Level>>(
        &self,
        levels: R,
    ) -> impl DoubleEndedIterator<Item = PageId> {
        self.shelves(levels)
            .flat_map(|shelf| shelf.pages.iter().copied())
    }

    pub(crate) fn numbers(&self, levels: impl RangeBounds<Level>) -> Numbers {
        self.shelves(levels).map(|shelf| &shelf.numbers).collect()
    }

    pub(crate) fn bytes(&self, levels: impl RangeBounds<Level>) -> u64 {
        self.shelves(levels).map(|shelf| shelf.bytes).sum()
    }

    /// Returns whether a coarser tier has all numbers of a page of samples.
    pub(crate) fn has_rollups_of(&self, info: &PageInfo) -> bool {
        let coarser = (
            Bound::Excluded(*info.tier().levels().end()),
            Bound::Unbounded,
        );
        let mut shelves = self.shelves(coarser);
        info.content == Content::Samples && shelves.any(|shelf| shelf.numbers.covers(&info.numbers))
    }

    fn shelves<R: RangeBounds<Level>>(&self, levels: R) -> impl DoubleEndedIterator<Item = &Shelf> {
        let wanted = Level::ALL.into_iter().filter(move |l| levels.contains(l));
        wanted.map(|level| &self.levels[level as usize])
    }
}
