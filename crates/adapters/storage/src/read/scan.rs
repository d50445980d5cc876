//! Lists the series of several pages and the head together, in the order of their keys.

use super::{IMPORT_MARGIN, SeriesFilter};
use crate::error::{Error, Result};
use crate::head::Head;
use crate::page::{
    Cache, Page, Section, SectionData, SectionKeys, SeriesType, decode_key, is_own, metric_of,
    without_target,
};
use parking_lot::Mutex;
use peermon_log::{Choice, ImportId, Number, Numbers, PageInfo, Tier};
use peermon_model::{NodeId, Principal, Selector, Series, SeriesId, SeriesKey};
use peermon_timeseries::Bucket;
use std::collections::VecDeque;
use std::ops::{Bound, Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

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

/// A position among the series of a [`Snapshot`].
#[derive(Debug)]
pub(crate) struct Scan {
    name: String,
    copy_of: Option<NodeId>,
    names: Names,
    sources: Vec<Source>,
    /// A series about the author, and those that follow it with the same metric and labels.
    ready: VecDeque<Group>,
    memory: Arc<AtomicUsize>,
}

/// One series, and all places that have samples of it.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) key: Vec<u8>,
    pub(crate) series_type: SeriesType,
    /// In the order of recording.
    pub(crate) hits: Vec<Hit>,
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

/// The metrics that a scan is for.
#[derive(Debug)]
struct Names {
    /// In ascending order. None starts with another.
    prefixes: Vec<Vec<u8>>,
    /// `None` accepts all.
    selectors: Option<Vec<Selector>>,
    /// The last metric that was asked about, and the answer.
    last: (Vec<u8>, bool),
}

#[derive(Debug)]
enum Source {
    Page(Box<PageSource>),
    Head(HeadSource),
}

#[derive(Debug)]
struct PageSource {
    sections: VecDeque<Section>,
    repeated: Numbers,
    /// The current section, its keys and the index of the current one.
    current: Option<(Arc<OpenSection>, SectionKeys, usize)>,
}

#[derive(Debug)]
struct HeadSource {
    head: Arc<Mutex<Head>>,
    part: String,
    key: Vec<u8>,
    index: u32,
}

impl Scan {
    /// Starts a scan of the metrics that `selectors` can match, or of all. In pages that end before
    /// the Unix millisecond `start`, it looks only for series that are rarely measured.
    pub(crate) fn new(
        snapshot: Snapshot,
        selectors: Option<&[Selector]>,
        start: i64,
    ) -> Result<Scan> {
        let mut scan = Scan {
            name: snapshot.name,
            copy_of: snapshot.copy_of,
            names: Names::new(selectors),
            sources: Vec::new(),
            ready: VecDeque::new(),
            memory: Arc::default(),
        };
        for Choice { page, repeated } in snapshot.pages {
            if let Some(selectors) = selectors
                && !page.may_match(selectors)?
            {
                continue;
            }
            let margin = page.info().import().map_or(0, |_| IMPORT_MARGIN);
            let is_earlier = page.info().last < start.saturating_sub(margin);
            let sections = page.sections(&snapshot.cache, |entry| {
                scan.names.may_be_within(entry.first, entry.last)
                    && (entry.has_slow_series || !is_earlier)
            });
            scan.add(Source::Page(Box::new(PageSource {
                sections: sections?.into(),
                repeated,
                current: None,
            })))?;
        }

        if let Some(head) = snapshot.head {
            let parts = Vec::from_iter(head.lock().parts.keys().cloned());
            for part in parts {
                scan.add(Source::Head(HeadSource {
                    head: Arc::clone(&head),
                    part,
                    key: Vec::new(),
                    index: 0,
                }))?;
            }
        }
        Ok(scan)
    }

    /// Returns the next series as it is stored.
    pub(crate) fn next_stored(&mut self) -> Result<Option<Group>> {
        let Some(key) = self.sources.iter().map(Source::key).min() else {
            return Ok(None);
        };
        let key = key.to_vec();
        let mut hits = Vec::new();
        let mut newest = None;
        for source in self.sources.iter().filter(|source| source.key() == key) {
            hits.push(source.hit());
            newest = Some(source);
        }
        let series_type = newest.and_then(Source::series_type);
        let series_type = series_type.ok_or(Error::Malformed)?;

        let mut failure = None;
        self.sources.retain_mut(|source| {
            let remains = match source.key() == key {
                true => source.advance(&self.names, &self.memory),
                false => Ok(true),
            };
            remains.map_err(|error| failure = Some(error)) == Ok(true)
        });
        let group = Group {
            key,
            series_type,
            hits,
        };
        failure.map_or(Ok(Some(group)), Err)
    }

    /// Returns the next series. It may not match the selectors; see [`Scan::describe`].
    ///
    /// Samples that name the author as their target, as after a rename to a name that the node had
    /// polled, are returned with the author's own.
    pub(crate) fn next(&mut self) -> Result<Option<Group>> {
        if let Some(group) = self.ready.pop_front() {
            return Ok(Some(group));
        }
        let Some(mut own) = self.next_stored()? else {
            return Ok(None);
        };
        let start = without_target(&own.key);
        while is_own(&own.key)
            && (self.sources.iter()).any(|source| without_target(source.key()) == start)
            && let Some(mut other) = self.next_stored()?
        {
            if other.key.get(start.len() + 1..) == Some(self.name.as_bytes()) {
                other.hits.append(&mut own.hits);
                own.hits = other.hits;
            } else {
                self.ready.push_back(other);
            }
        }
        Ok(Some(own))
    }

    /// Returns the series of a group if it matches `filter`.
    pub(crate) fn describe(
        &mut self,
        group: &Group,
        filter: &SeriesFilter,
    ) -> Result<Option<Series>> {
        if !self.names.accepts(metric_of(&group.key)) {
            return Ok(None);
        }
        let key: SeriesKey = decode_key(&group.key, &self.name)?;
        let SeriesType {
            unit,
            kind,
            producer,
            flags,
        } = &group.series_type;
        Ok(filter.matches(&key).then(|| Series {
            id: SeriesId(0),
            key,
            unit: *unit,
            kind: *kind,
            has_own_time: flags & SeriesType::OWN_TIME != 0,
            producer: (self.copy_of.map(Principal::Peer)).or_else(|| producer.clone()),
        }))
    }

    /// Returns whether a failure affects only the copy of another node, which may be lying.
    pub(crate) fn can_skip(copy_of: Option<NodeId>, error: &Error) -> bool {
        copy_of.is_some() && matches!(error, Error::Malformed)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let keys = self.sources.iter().map(|source| match source {
            Source::Page(page) => page
                .current
                .as_ref()
                .map_or(0, |(_, k, _)| k.memory_bytes()),
            Source::Head(_) => 0,
        });
        keys.sum::<usize>() + self.memory.load(Ordering::Relaxed)
    }

    fn add(&mut self, mut source: Source) -> Result<()> {
        if source.advance(&self.names, &self.memory)? {
            self.sources.push(source);
        }
        Ok(())
    }
}

impl Source {
    fn key(&self) -> &[u8] {
        match self {
            Source::Page(page) => page.current.as_ref().map_or(&[], |(_, keys, _)| keys.key()),
            Source::Head(head) => &head.key,
        }
    }

    fn hit(&self) -> Hit {
        match self {
            Source::Page(page) => {
                let (section, _, index) = page.current.as_ref().expect("sources have a series");
                Hit::Page(Arc::clone(section), *index)
            }
            Source::Head(source) => Hit::Head(Arc::clone(&source.head), source.index),
        }
    }

    fn series_type(&self) -> Option<SeriesType> {
        match self {
            Source::Page(page) => page.current.as_ref()?.1.series_type().cloned(),
            Source::Head(source) => Some(source.head.lock().series_type(source.index)),
        }
    }

    /// Moves to the next series with one of the prefixes, and returns whether there is one.
    fn advance(&mut self, names: &Names, memory: &Arc<AtomicUsize>) -> Result<bool> {
        match self {
            Source::Page(page) => page.advance(names, memory),
            Source::Head(head) => Ok(head.advance(names)),
        }
    }
}

impl PageSource {
    fn advance(&mut self, names: &Names, memory: &Arc<AtomicUsize>) -> Result<bool> {
        loop {
            if let Some((_, keys, current)) = &mut self.current {
                while let Some((index, _)) = keys.advance()? {
                    *current = index;
                    match names.next_prefix(keys.key()) {
                        Some(prefix) if keys.key().starts_with(prefix) => return Ok(true),
                        Some(_) => {}
                        None => return Ok(false),
                    }
                }
            }
            let Some(section) = self.sections.pop_front() else {
                return Ok(false);
            };
            let keys = section.keys()?;
            let open = OpenSection {
                section,
                repeated: self.repeated.clone(),
                data: Mutex::new(None),
                memory: Arc::clone(memory),
            };
            self.current = Some((Arc::new(open), keys, 0));
        }
    }
}

impl HeadSource {
    fn advance(&mut self, names: &Names) -> bool {
        let head = self.head.lock();
        let keys = &head.parts[&self.part];
        let mut from = Bound::Excluded(self.key.as_slice());
        while let Some((key, index)) = keys.range::<[u8], _>((from, Bound::Unbounded)).next()
            && let Some(prefix) = names.next_prefix(key)
        {
            if key.starts_with(prefix) {
                key[..].clone_into(&mut self.key);
                self.index = *index;
                return true;
            }
            from = Bound::Included(prefix);
        }
        false
    }
}

impl Names {
    fn new(selectors: Option<&[Selector]>) -> Names {
        let mut prefixes = match selectors {
            Some(all) => {
                Vec::from_iter(all.iter().flat_map(Selector::name_prefixes).map(Vec::from))
            }
            None => vec![Vec::new()],
        };
        prefixes.sort();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
        Names {
            prefixes,
            selectors: selectors.map(Vec::from),
            last: Default::default(),
        }
    }

    /// Returns the first prefix that `key` or a later key can have.
    fn next_prefix(&self, key: &[u8]) -> Option<&[u8]> {
        let is_passed = |prefix: &Vec<u8>| prefix.as_slice() < key && !key.starts_with(prefix);
        let index = self.prefixes.partition_point(is_passed);
        self.prefixes.get(index).map(Vec::as_slice)
    }

    fn may_be_within(&self, first: &[u8], last: &[u8]) -> bool {
        self.next_prefix(first).is_some_and(|prefix| prefix <= last)
    }

    fn accepts(&mut self, metric: &[u8]) -> bool {
        if self.last.0 != metric {
            let name =
                str::from_utf8(&metric[..metric.len().saturating_sub(1)]).unwrap_or_default();
            let selectors = self.selectors.as_ref();
            let matches = selectors.is_none_or(|all| all.iter().any(|one| one.matches_name(name)));
            self.last = (metric.into(), matches);
        }
        self.last.1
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

    /// Visits the samples or rollups that may be within `times`, and some others.
    pub(crate) fn buckets(
        &self,
        times: &RangeInclusive<i64>,
        mut visit: impl FnMut(Bucket),
    ) -> Result<()> {
        match self {
            Hit::Head(head, index) => {
                (head.lock()).samples(*index, |time, value| visit(Bucket::sample(time, value)));
                Ok(())
            }
            Hit::Page(open, _) if !open.section.page.info().overlaps(times) => Ok(()),
            Hit::Page(open, index) if open.repeated.is_empty() => {
                open.with_data(|data| data.buckets(*index, visit))
            }
            Hit::Page(..) => self.rows(&(0..Number::MAX), |_, bucket| visit(bucket)),
        }
    }

    /// Appends the samples within `times`. Its [`Hit::width`] must be zero.
    pub(crate) fn samples(
        &self,
        times: &RangeInclusive<i64>,
        samples: &mut Vec<(i64, f64)>,
    ) -> Result<()> {
        match self {
            Hit::Page(open, index) if open.repeated.is_empty() => {
                match open.section.page.info().overlaps(times) {
                    true => open.with_data(|data| {
                        data.samples(open.section.page.info(), *index, times, samples)
                    }),
                    false => Ok(()),
                }
            }
            _ => self.buckets(times, |sample| {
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
