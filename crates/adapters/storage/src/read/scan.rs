//! Lists the series of several pages and the head together, in the order of their keys.

use super::SeriesFilter;
use crate::error::{Error, Result};
use crate::head::{Head, SortedKeys};
use crate::page::key::{OWN, decode_key, target_of, with_target};
use crate::page::{
    Cache, Page, Section, SectionData, SectionKeys, Seek, Segment, Selection, SeriesType,
};
use parking_lot::Mutex;
use peermon_model::{NodeId, Principal, Series, SeriesId};
use peermon_page_log::{Choice, ImportId, Number, Numbers, PageInfo, Tier};
use peermon_timeseries::{Bucket, LOOKBACK};
use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A read also returns the imported samples up to this many milliseconds outside its times. They
/// show whether the import has a value at its first and last moments.
pub const IMPORT_MARGIN: i64 = LOOKBACK;
/// The keys that one step of a [`Walk`] can reject.
const REJECTED_MAX: usize = 128;

/// What a read needs of one log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    /// The author's present name.
    pub(crate) name: String,
    /// The author, unless that is this node.
    pub(crate) copy_of: Option<NodeId>,
    /// In the order of recording.
    pub(crate) pages: Vec<Choice<Page>>,
    pub(crate) head: Option<Arc<Mutex<Head>>>,
    pub(crate) cache: Cache,
}

/// A position among the selected series of a [`Snapshot`], in the order of metric, target and labels.
#[derive(Debug)]
pub(crate) struct Scan {
    name: String,
    copy_of: Option<NodeId>,
    /// The series about the author, and those that name their target.
    own: Walk,
    named: Walk,
    /// The next series of each.
    next_own: Option<Group>,
    next_named: Option<Group>,
}

/// A position among the selected keys of a [`Snapshot`], as they are stored.
#[derive(Debug)]
pub(crate) struct Walk {
    selection: Selection,
    sources: Vec<Source>,
    /// The key that was judged last.
    key: Vec<u8>,
    /// How many keys in a row have had the wrong labels.
    mismatches: usize,
    keys_read: u64,
    memory: Arc<AtomicUsize>,
}

/// One series, and all places that have samples of it.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) key: Vec<u8>,
    newest: Description,
    /// In the order of their pages. See [`as_recorded`].
    pub(crate) hits: Vec<Hit>,
}

/// What a page or the head knows about a series.
#[derive(Debug)]
enum Description {
    Page(SeriesType),
    Head(Arc<Series>),
}

/// The samples of one series in one page or in the head.
#[derive(Debug)]
pub(crate) enum Hit {
    Page(Arc<OpenSection>, usize),
    Head(Arc<Mutex<Head>>, u32),
}

/// A section whose samples are read when the first series needs them.
#[derive(Debug)]
pub(crate) struct OpenSection {
    section: Section,
    repeated: Numbers,
    data: Mutex<Option<(SectionData, usize)>>,
    memory: Arc<AtomicUsize>,
}

/// Keys in ascending order.
#[derive(Debug)]
enum Source {
    Page(Box<PageSource>),
    Head(HeadSource),
}

#[derive(Debug)]
struct PageSource {
    sections: VecDeque<Section>,
    /// The current section.
    open: Arc<OpenSection>,
    keys: SectionKeys,
}

#[derive(Debug)]
struct HeadSource {
    head: Arc<Mutex<Head>>,
    sorted: Arc<SortedKeys>,
    position: usize,
}

impl Scan {
    /// Starts a scan of the series that match `filter`. See [`Walk::new`] for `start`.
    pub(crate) fn new(snapshot: &Snapshot, filter: &SeriesFilter, start: i64) -> Result<Scan> {
        let [own, named] =
            Selection::of(&filter.selectors, filter.targets.as_deref(), &snapshot.name);
        Ok(Scan {
            name: snapshot.name.clone(),
            copy_of: snapshot.copy_of,
            own: Walk::new(snapshot, None, own, start)?,
            named: Walk::new(snapshot, None, named, start)?,
            next_own: None,
            next_named: None,
        })
    }

    /// Like [`Walk::next`]. Each key names its target.
    ///
    /// Samples that name the author, as after a rename to a name that the node had polled, are
    /// returned with the author's own.
    pub(crate) fn next(&mut self) -> Result<Option<Group>> {
        if self.next_own.is_none() {
            self.next_own = self.own.next()?.map(|group| Group {
                key: with_target(&group.key, &self.name),
                ..group
            });
        }
        if self.next_named.is_none() {
            self.next_named = self.named.next()?;
        }
        Ok(match (&mut self.next_own, &mut self.next_named) {
            (own, None) => own.take_if(|_| self.named.is_done()),
            (None, named) => named.take_if(|_| self.own.is_done()),
            (Some(own), Some(named)) if named.key < own.key => self.next_named.take(),
            (Some(own), named) => {
                if let Some(same) = named.take_if(|named| named.key == own.key) {
                    own.hits.splice(..0, same.hits);
                }
                self.next_own.take()
            }
        })
    }

    /// Returns the samples of the series that [`Scan::next`] would return with `key`. Calls must be in
    /// the order of keys, and cannot be mixed with those of [`Scan::next`].
    pub(crate) fn find(&mut self, key: &[u8]) -> Result<Vec<Hit>> {
        let mut hits = self.named.find(key)?;
        if target_of(key) == self.name.as_bytes() {
            let mut own_key = with_target(key, "");
            own_key[0] = OWN;
            hits.extend(self.own.find(&own_key)?);
        }
        Ok(hits)
    }

    pub(crate) fn is_done(&self) -> bool {
        self.next_own.is_none()
            && self.next_named.is_none()
            && self.own.is_done()
            && self.named.is_done()
    }

    /// Returns the series of a group.
    pub(crate) fn describe(&self, group: &Group) -> Result<Arc<Series>> {
        if let Description::Head(series) = &group.newest
            && series.key.target.as_bytes() == target_of(&group.key)
        {
            return Ok(Arc::clone(series));
        }
        let stored = group.series_type();
        Ok(Arc::new(Series {
            id: SeriesId(0),
            key: decode_key(&group.key)?,
            unit: stored.unit,
            kind: stored.kind,
            has_own_time: stored.flags & SeriesType::OWN_TIME != 0,
            producer: self.copy_of.map(Principal::Peer).or(stored.producer),
        }))
    }

    /// Returns whether a failure affects only the copy of another node, which may be lying.
    pub(crate) fn can_skip(copy_of: Option<NodeId>, error: &Error) -> bool {
        copy_of.is_some() && matches!(error, Error::Malformed)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.own.memory_bytes() + self.named.memory_bytes()
    }

    pub(crate) fn keys_read(&self) -> u64 {
        self.own.keys_read + self.named.keys_read
    }
}

impl Walk {
    /// Starts to read the pages, and one `part` of the head or all. In pages that end before the Unix
    /// millisecond `start`, it looks only for series that are rarely measured. It can thus find some of a
    /// series' samples before `start` and miss later ones.
    pub(crate) fn new(
        snapshot: &Snapshot,
        part: Option<&str>,
        selection: Selection,
        start: i64,
    ) -> Result<Walk> {
        let mut walk = Walk {
            selection,
            sources: Vec::new(),
            key: Vec::new(),
            mismatches: 0,
            keys_read: 0,
            memory: Arc::default(),
        };
        if walk.selection.is_empty() {
            return Ok(walk);
        }
        for Choice { page, repeated } in &snapshot.pages {
            let margin = page.info().import().map_or(0, |_| IMPORT_MARGIN);
            let is_earlier = page.info().last < start.saturating_sub(margin);
            for sections in page.sections(&snapshot.cache, &mut walk.selection, is_earlier)? {
                let source = PageSource::new(sections, repeated, &walk.memory)?;
                walk.sources.extend(source.map(Box::new).map(Source::Page));
            }
        }
        if let Some(head) = &snapshot.head {
            let all = head.lock().keys(part);
            for sorted in all.into_iter().filter(|sorted| !sorted.keys.is_empty()) {
                walk.sources.push(Source::Head(HeadSource {
                    head: Arc::clone(head),
                    sorted,
                    position: 0,
                }));
            }
        }
        Ok(walk)
    }

    /// Returns the next series, if one is near. Otherwise call it again until [`Walk::is_done`].
    pub(crate) fn next(&mut self) -> Result<Option<Group>> {
        for _ in 0..REJECTED_MAX {
            let Some(key) = self.sources.iter().map(Source::key).min() else {
                break;
            };
            key.clone_into(&mut self.key);
            match self.selection.seek(&self.key) {
                Seek::End => self.sources.clear(),
                Seek::To(from) => self.advance(&from)?,
                Seek::Here if self.selection.matches_labels(&self.key) => {
                    let group = self.group()?;
                    self.mismatches = 0;
                    self.advance(&[])?;
                    return Ok(group);
                }
                Seek::Here => {
                    self.mismatches += 1;
                    self.advance(&[])?;
                }
            }
        }
        Ok(None)
    }

    pub(crate) fn is_done(&self) -> bool {
        self.sources.is_empty()
    }

    /// Moves on to `key`, and returns the samples of that series.
    fn find(&mut self, key: &[u8]) -> Result<Vec<Hit>> {
        while self.sources.iter().any(|source| source.key() < key) {
            self.advance(key)?;
        }
        key.clone_into(&mut self.key);
        Ok(self.group()?.map(|group| group.hits).unwrap_or_default())
    }

    /// Returns the series of the current key, unless it has no sample.
    fn group(&self) -> Result<Option<Group>> {
        let mut hits = Vec::new();
        let mut in_page = None;
        let mut in_head = None;
        for source in self
            .sources
            .iter()
            .filter(|source| source.key() == self.key)
        {
            match source {
                Source::Page(page) if page.has_rows()? => {
                    hits.push(Hit::Page(Arc::clone(&page.open), page.keys.index()));
                    in_page = Some(page.keys.series_type()?);
                }
                Source::Page(_) => {}
                Source::Head(source) => {
                    let index = source.sorted.keys[source.position].1;
                    if let Some(series) = source.head.lock().series(index) {
                        hits.push(Hit::Head(Arc::clone(&source.head), index));
                        in_head = Some(Description::Head(series));
                    }
                }
            }
        }
        let newest = in_head.or_else(|| in_page.cloned().map(Description::Page));
        Ok(newest.map(|newest| Group {
            key: self.key.clone(),
            newest,
            hits,
        }))
    }

    /// Moves all sources past the current key, and on to `from` or to their next section.
    fn advance(&mut self, from: &[u8]) -> Result<()> {
        // Building the index of the head is worthwhile only for a rare label.
        let is_rare = self.mismatches >= SortedKeys::GROUP && self.selection.requires_labels();
        let mut index = 0;
        while let Some(source) = self.sources.get_mut(index) {
            if source.key() != self.key && source.key() >= from {
                index += 1;
                continue;
            }
            self.keys_read += 1;
            let remains = match source {
                Source::Page(page) => page.advance(from)?,
                Source::Head(head) => head.advance(from, is_rare.then_some(&self.selection)),
            };
            if !remains {
                self.sources.remove(index);
            } else if matches!(source, Source::Page(page) if page.keys.index() == 0) {
                index += 1;
            }
        }
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        let keys = self.sources.iter().map(|source| match source {
            Source::Page(page) => page.keys.memory_bytes(),
            Source::Head(_) => 0,
        });
        keys.sum::<usize>() + self.memory.load(Ordering::Relaxed)
    }
}

impl Group {
    pub(crate) fn series_type(&self) -> SeriesType {
        match &self.newest {
            Description::Page(series_type) => series_type.clone(),
            Description::Head(series) => SeriesType::of(series),
        }
    }

    /// Returns the producer as the author has recorded it.
    pub(crate) fn producer(&self) -> Option<&Principal> {
        match &self.newest {
            Description::Page(series_type) => series_type.producer.as_ref(),
            Description::Head(series) => series.producer.as_ref(),
        }
    }
}

impl Source {
    fn key(&self) -> &[u8] {
        match self {
            Source::Page(page) => page.keys.key(),
            Source::Head(head) => &head.sorted.keys[head.position].0,
        }
    }
}

impl PageSource {
    /// Starts at the first key, if there is a section.
    fn new(
        mut sections: VecDeque<Section>,
        repeated: &Numbers,
        memory: &Arc<AtomicUsize>,
    ) -> Result<Option<PageSource>> {
        let Some(section) = sections.pop_front() else {
            return Ok(None);
        };
        let mut keys = section.keys()?;
        keys.advance()?;
        let open = Arc::new(OpenSection {
            section,
            repeated: repeated.clone(),
            data: Mutex::new(None),
            memory: Arc::clone(memory),
        });
        Ok(Some(PageSource {
            sections,
            open,
            keys,
        }))
    }

    /// Moves to a later key, and returns whether there is one. It skips only keys before `from`.
    fn advance(&mut self, from: &[u8]) -> Result<bool> {
        if !from.is_empty() {
            self.keys.skip_towards(from);
        }
        if self.keys.advance()? {
            return Ok(true);
        }
        let sections = std::mem::take(&mut self.sections);
        let Some(next) = PageSource::new(sections, &self.open.repeated, &self.open.memory)? else {
            return Ok(false);
        };
        *self = next;
        Ok(true)
    }

    fn has_rows(&self) -> Result<bool> {
        match self.open.section.segment {
            Segment::List => self.open.with_data(|data| data.has_rows(self.keys.index())),
            Segment::Rest => Ok(true),
        }
    }
}

impl HeadSource {
    /// Moves to the next key that is not before `from`, and returns whether there is one. It skips
    /// the groups that lack the labels of `selection`.
    fn advance(&mut self, from: &[u8], selection: Option<&Selection>) -> bool {
        let keys = &self.sorted.keys;
        self.position += 1;
        if !from.is_empty() {
            self.position += keys[self.position..].partition_point(|(key, _)| key[..] < *from);
        }
        while let Some(selection) = selection
            && self.position < keys.len()
            && !selection.may_be_in(
                self.sorted.labels(),
                (self.position / SortedKeys::GROUP) as u32,
            )
        {
            self.position = (self.position + 1).next_multiple_of(SortedKeys::GROUP);
        }
        self.position < keys.len()
    }
}

impl Hit {
    /// Returns the description of the page, unless the samples are in the head.
    pub(crate) fn page(&self) -> Option<&PageInfo> {
        match self {
            Hit::Page(open, _) => Some(open.section.page.info()),
            Hit::Head(..) => None,
        }
    }

    /// Returns the server that the samples were imported from, if any.
    pub(crate) fn import(&self) -> Option<ImportId> {
        self.page()?.import()
    }

    /// Returns the width of the rollups in milliseconds, or zero for samples.
    pub(crate) fn width(&self) -> i64 {
        self.page().map_or(0, |info| info.tier().width())
    }

    /// Returns whether the series has rollups here. A page of 1-minute rollups keeps the samples of some series.
    pub(crate) fn has_rollups(&self) -> Result<bool> {
        match self {
            Hit::Page(open, index) if self.width() == Tier::Minute.width() => {
                open.with_data(|data| data.has_rollups(*index))
            }
            _ => Ok(self.width() > 0),
        }
    }

    /// Visits the samples or rollups that may be within `times`, and some others.
    pub(crate) fn buckets(
        &self,
        times: &RangeInclusive<i64>,
        mut visit: impl FnMut(Bucket),
    ) -> Result<()> {
        match self {
            Hit::Head(head, index) => {
                let mut samples = Vec::new();
                head.lock()
                    .samples(*index, &(i64::MIN..=i64::MAX), &mut samples);
                samples
                    .into_iter()
                    .for_each(|(time, value)| visit(Bucket::sample(time, value)));
                Ok(())
            }
            Hit::Page(open, _) if !open.section.page.info().overlaps(times) => Ok(()),
            Hit::Page(open, index) if open.repeated.is_empty() => {
                open.with_data(|data| data.buckets(*index, visit))
            }
            Hit::Page(..) => self.rows(&(0..Number::MAX), |_, bucket| visit(bucket)),
        }
    }

    /// Appends the samples within `times`. It must have no rollups.
    pub(crate) fn samples(
        &self,
        times: &RangeInclusive<i64>,
        samples: &mut Vec<(i64, f64)>,
    ) -> Result<()> {
        match self {
            Hit::Page(open, index) if open.repeated.is_empty() => {
                match open.section.page.info().overlaps(times) {
                    true => open.with_data(|data| data.samples(*index, times, samples)),
                    false => Ok(()),
                }
            }
            Hit::Head(head, index) => {
                head.lock().samples(*index, times, samples);
                Ok(())
            }
            Hit::Page(..) => self.buckets(times, |sample| {
                if times.contains(&sample.time) {
                    samples.push((sample.time, sample.last));
                }
            }),
        }
    }

    /// Visits the samples or rollups that have the `wanted` numbers. A rollup has that of its last
    /// sample.
    pub(crate) fn rows(
        &self,
        wanted: &Range<Number>,
        mut visit: impl FnMut(Number, Bucket),
    ) -> Result<()> {
        let (open, index) = match self {
            Hit::Page(open, index) => (open, *index),
            Hit::Head(head, index) => {
                head.lock().rows(*index, wanted, visit);
                return Ok(());
            }
        };
        let info = open.section.page.info();
        open.with_data(|data| {
            let to_number = |index: &i64| info.numbers.at(u128::try_from(*index).ok()?);
            let numbers: Option<Vec<_>> = data.numbers(index)?.iter().map(to_number).collect();
            let numbers = numbers.ok_or(Error::Malformed)?;
            if !numbers.iter().any(|number| wanted.contains(number)) {
                return Ok(());
            }

            let mut numbers = numbers.into_iter();
            let mut previous = info.numbers.first().unwrap_or_default();
            data.buckets(index, |bucket| {
                let Some(number) = numbers.next() else {
                    return;
                };
                // A rollup can have samples of any number since the one before it.
                let first = if info.tier() == Tier::Raw {
                    number
                } else {
                    previous
                };
                previous = number;
                let is_repeated = !open.repeated.is_empty()
                    && open
                        .repeated
                        .overlaps(&(first.min(number)..number + 1).into());
                if !is_repeated && wanted.contains(&number) {
                    visit(number, bucket);
                }
            })
        })
    }
}

/// Returns the samples or rollups of `hits` that `is_wanted` accepts, with their widths, in the order of recording.
///
/// That can differ from the order of the pages: one that a holder returns fills a gap among the others, and may be
/// merged with any of them.
pub(crate) fn as_recorded(
    hits: &[Hit],
    is_wanted: impl Fn(Number, &Bucket) -> bool,
) -> Result<Vec<(Number, i64, Bucket)>> {
    let mut rows = Vec::new();
    for hit in hits {
        hit.rows(&(0..Number::MAX), |number, bucket| {
            if is_wanted(number, &bucket) {
                rows.push((number, hit.width(), bucket));
            }
        })?;
    }
    if !rows.is_sorted_by_key(|(number, ..)| *number) {
        rows.sort_by_key(|(number, ..)| *number);
    }
    Ok(rows)
}

impl OpenSection {
    fn with_data<T>(&self, read: impl FnOnce(&mut SectionData) -> Result<T>) -> Result<T> {
        let mut loaded = self.data.lock();
        let (data, counted) = match &mut *loaded {
            Some(loaded) => loaded,
            unread => unread.insert((self.section.data()?, 0)),
        };
        let result = read(data);
        let before = std::mem::replace(counted, data.memory_bytes());
        self.memory.fetch_add(*counted, Ordering::Relaxed);
        self.memory.fetch_sub(before, Ordering::Relaxed);
        result
    }
}

impl Drop for OpenSection {
    fn drop(&mut self) {
        if let Some((_, counted)) = self.data.get_mut() {
            self.memory.fetch_sub(*counted, Ordering::Relaxed);
        }
    }
}

impl Snapshot {
    /// Moves the pages and the head into a new snapshot.
    pub(super) fn take(&mut self) -> Snapshot {
        Snapshot {
            name: self.name.clone(),
            copy_of: self.copy_of,
            pages: std::mem::take(&mut self.pages),
            head: self.head.take(),
            cache: self.cache.clone(),
        }
    }
}
