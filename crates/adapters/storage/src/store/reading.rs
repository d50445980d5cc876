//! Chooses the pages for each kind of read.

use super::logs::{Logs, StoredLog};
use super::recorder::Recorder;
use crate::error::{Error, Result};
use crate::page::{Author, Cache, Page};
use crate::read::{
    EventFilter, EventPage, EventSearch, ExportCursor, IMPORT_MARGIN, Listing, ProcessList,
    RangeQuery, SeriesData, Snapshot, TierCursor, has_finer_from, nearest_list, with_import_margin,
};
use peermon_api::archive::ReadLog;
use peermon_model::{NodeId, Series, Timestamp};
use peermon_page_log::{Choice, Content, Number, Numbers, PageId, PageInfo, Tier};
use peermon_platform::clock::instant;
use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The origin of the events that this node recorded itself.
pub const LOCAL: &str = "";
/// The length of a slice for callers that do nothing between slices.
pub(super) const UNHURRIED: Duration = Duration::from_secs(1);
/// Seconds after the wanted time in which a process list still counts.
const LIST_TOLERANCE: i64 = 15;
/// The samples that a batch of an export should have.
const EXPORT_POINTS: f64 = 50_000.0;
/// The numbers that a streamed batch has at least. A log takes one every few seconds.
const STREAMED_NUMBERS: Number = 1800;

/// A view of all that a store can read: its pages, and the data that is not in a page yet.
pub(super) struct Reader<'s> {
    author: &'s Author,
    logs: &'s Logs,
    recorder: &'s Recorder,
    cache: &'s Cache,
}

impl<'s> Reader<'s> {
    pub(super) fn new(
        author: &'s Author,
        logs: &'s Logs,
        recorder: &'s Recorder,
        cache: &'s Cache,
    ) -> Reader<'s> {
        Reader {
            author,
            logs,
            recorder,
            cache,
        }
    }

    /// See [`Store::start_read`](super::Store::start_read).
    pub(super) fn start_read(&self, mut cursor: TierCursor) -> TierCursor {
        let query = &cursor.query;
        let is_enough = |info: &PageInfo| match &cursor.hours_within {
            // Minutes take longer to decode than the four samples that they usually stand for.
            Some(times) => {
                info.tier() == Tier::Hour
                    && times.contains(&info.first)
                    && times.contains(&info.last)
            }
            None => info.tier().width() <= query.resolution,
        };
        let is_read = |id| (query.filter.replicas || id == self.author.id) && (cursor.is_read)(id);
        let mut logs = self.snapshots(is_read, &query.times_with_lookback(), is_enough);
        let author = |log: &Snapshot| log.copy_of.unwrap_or(self.author.id);
        logs.retain(|log| !cursor.earlier.includes(author(log), log));
        cursor.logs = logs;
        cursor
    }

    /// See [`Store::read`](super::Store::read).
    pub(super) fn read(&self, query: &RangeQuery, points_max: usize) -> Result<Vec<SeriesData>> {
        let mut cursor = self.start_read(TierCursor::new(query.tiers(), |_| true));
        let mut result = Vec::new();
        let mut points = 0;
        while !cursor.is_done() {
            for data in cursor.read(instant() + UNHURRIED)? {
                let mut resampler = query.resampler(data.series.kind);
                data.buckets()
                    .for_each(|(_, bucket)| resampler.push(bucket));
                let (series, buckets) = (data.series, resampler.finish());
                points += buckets.len();
                if points > points_max {
                    return Err(Error::TooManyPoints(points_max));
                }
                result.extend((!buckets.is_empty()).then_some(SeriesData { series, buckets }));
            }
        }
        Ok(result)
    }

    /// See [`Store::list_series`](super::Store::list_series).
    pub(super) fn list_series(
        &self,
        listing: &mut Listing,
        deadline: Instant,
    ) -> Result<Vec<(Series, Timestamp)>> {
        let found = self
            .start_listing(listing)
            .read(false, deadline)?
            .into_iter();
        let time = |end: i64| Timestamp(end.saturating_mul(1000));
        Ok(found.map(|(series, end)| (series, time(end))).collect())
    }

    /// See [`Store::list_metrics`](super::Store::list_metrics).
    pub(super) fn list_metrics(
        &self,
        listing: &mut Listing,
        deadline: Instant,
    ) -> Result<Vec<Series>> {
        let found = self.start_listing(listing).read(true, deadline)?;
        Ok(found.into_iter().map(|(series, _)| series).collect())
    }

    /// See [`Store::search_events`](super::Store::search_events).
    pub(super) fn search_events(&self, filter: &EventFilter) -> Result<EventPage> {
        let times = filter.range.start.as_millis()..=filter.range.end.as_millis();
        let mut pages = Vec::new();
        for (author, log) in &self.logs.all {
            let origin = if *author == self.author.id {
                LOCAL
            } else {
                &log.name
            };
            let found = records(log, Content::Events, |info| info.overlaps(&times));
            pages.extend(found.into_iter().map(|choice| (origin, choice)));
        }
        let mut search = EventSearch::new(filter);
        self.recorder
            .unsaved_events()
            .for_each(|record| search.add(LOCAL, record));
        search.read(pages)?;
        Ok(search.finish())
    }

    /// See [`Store::processes_near`](super::Store::processes_near).
    pub(super) fn processes_near(&self, name: &str, time: i64) -> Result<Option<ProcessList>> {
        let end = time.saturating_add(LIST_TOLERANCE);
        let mut pages = Vec::new();
        for (author, log) in &self.logs.all {
            if self.name_of(*author, log) == name {
                pages.extend(records(log, Content::Processes, |info| {
                    info.first / 1000 < end
                }));
            }
        }
        let is_own = self.author.name == name;
        let unsaved = if is_own {
            self.recorder.unsaved_lists()
        } else {
            &[]
        };
        nearest_list(pages, unsaved, time, end)
    }

    /// See [`Store::start_export`](super::Store::start_export).
    pub(super) fn start_export(&self, mut request: ReadLog) -> ExportCursor {
        let done = Numbers::from(request.done.clone());
        let since = request.since.map_or(i64::MIN, Timestamp::as_millis);
        let is_pending = |info: &PageInfo| info.last >= since && !done.covers(&info.numbers);
        let author = request.author.unwrap_or(self.author.id);
        let (is_own, log) = (author == self.author.id, self.logs.all.get(&author));
        request.again = request.again.filter(|_| log.is_some());
        let is_in_head = self.recorder.is_in_head();
        // An external store cannot choose between imported and polled samples, or take old ones.
        let is_wanted = |info: &PageInfo| {
            is_pending(info) && !(is_own && is_in_head(info)) && info.import().is_none()
        };
        let samples = Snapshot {
            name: log.map_or("", |log| self.name_of(author, log)).into(),
            copy_of: (!is_own).then_some(author),
            pages: log
                .map(|log| log.pages.cover(Content::Samples, is_wanted, |_| false))
                .unwrap_or_default(),
            head: is_own.then(|| Arc::clone(self.recorder.head())),
            cache: Cache::default(),
        };
        let events = log
            .filter(|_| is_own)
            .map(|log| records(log, Content::Events, is_pending))
            .unwrap_or_default();

        let in_head = (
            self.recorder.head_numbers().into(),
            self.recorder.head().lock().row_count(),
        );
        let infos = samples
            .pages
            .iter()
            .chain(&events)
            .map(|choice| choice.page.info());
        let sizes = Vec::from_iter(
            infos
                .map(|i| (&i.numbers, i.rows))
                .chain(is_own.then_some((&in_head.0, in_head.1))),
        );
        let pending = Numbers::from_iter(sizes.iter().map(|(numbers, _)| *numbers)).without(&done);

        let count_min = if request.is_streamed {
            STREAMED_NUMBERS
        } else {
            1
        };
        let numbers = request
            .again
            .clone()
            .unwrap_or_else(|| next_batch(&pending, &sizes, count_min));
        let more = !pending.without(&numbers.clone().into()).is_empty();
        ExportCursor::new(request, numbers, more, samples, events)
    }

    fn start_listing<'a>(&self, listing: &'a mut Listing) -> &'a mut Listing {
        if let (None, Some(author), Some(after)) = (&listing.logs, listing.only, listing.after) {
            listing.logs = Some(self.later_pages(author, after).into_iter().collect());
        } else if listing.logs.is_none() {
            let times = listing.from.saturating_sub(listing.lookback)..=listing.until;
            let is_read = |id| match listing.only {
                Some(only) => id == only,
                None => listing.filter.replicas || id == self.author.id,
            };
            // Rollups list the same series in fewer pages, but with less exact times.
            let is_enough = |info: &PageInfo| info.first >= listing.from;
            listing.logs = Some(self.snapshots(is_read, &times, is_enough));
        }
        listing
    }

    fn later_pages(&self, author: NodeId, after: PageId) -> Option<Snapshot> {
        let log = self.logs.all.get(&author)?;
        let pages = log.pages.after(after).map(|(_, page)| page);
        let samples = pages.filter(|page| page.info().content == Content::Samples);
        let choose = |page: &Page| Choice {
            page: page.clone(),
            repeated: Numbers::default(),
        };
        Some(Snapshot {
            name: self.name_of(author, log).into(),
            copy_of: (author != self.author.id).then_some(author),
            pages: samples.map(choose).collect(),
            head: None,
            cache: self.cache.clone(),
        })
    }

    fn snapshots(
        &self,
        is_read: impl Fn(NodeId) -> bool,
        times: &RangeInclusive<i64>,
        is_enough: impl Fn(&PageInfo) -> bool,
    ) -> VecDeque<Snapshot> {
        let is_in_head = self.recorder.is_in_head();
        let head = self.recorder.head();
        let snapshot = |(author, log): (&NodeId, &StoredLog)| {
            let is_own = *author == self.author.id;
            let is_wanted = |info: &PageInfo| match info.import() {
                Some(_) => info.overlaps(&with_import_margin(times)),
                None => info.overlaps(times) && !(is_own && is_in_head(info)),
            };
            let is_replaced = |info: &PageInfo| {
                let pages = log.pages.pages().map(Page::info);
                let margin = info.import().map_or(0, |_| IMPORT_MARGIN);
                !is_enough(info)
                    && has_finer_from(info, times.start().saturating_sub(margin), pages)
            };
            let is_wanted = |info: &PageInfo| is_wanted(info) && !is_replaced(info);
            let has_head = is_own && head.lock().first <= *times.end();
            Snapshot {
                name: self.name_of(*author, log).into(),
                copy_of: (!is_own).then_some(*author),
                pages: log.pages.cover(Content::Samples, is_wanted, &is_enough),
                head: has_head.then(|| Arc::clone(head)),
                cache: self.cache.clone(),
            }
        };
        let logs = self.logs.all.iter().filter(|(author, _)| is_read(**author));
        logs.map(snapshot).collect()
    }

    fn name_of<'a>(&'a self, author: NodeId, log: &'a StoredLog) -> &'a str {
        match author == self.author.id {
            true => &self.author.name,
            false => &log.name,
        }
    }
}

fn records(
    log: &StoredLog,
    content: Content,
    is_wanted: impl Fn(&PageInfo) -> bool,
) -> Vec<Choice<Page>> {
    log.pages.cover(content, is_wanted, |_| true)
}

/// Returns the first of the `pending` numbers, as many as should fit in a batch. `sizes` has the
/// numbers and rows of each page.
fn next_batch(pending: &Numbers, sizes: &[(&Numbers, u64)], count_min: Number) -> Range<Number> {
    let Some(first) = pending.ranges().first() else {
        return 0..0;
    };
    let at_start = sizes
        .iter()
        .filter(|(numbers, _)| numbers.contains(first.start));
    let density: f64 = at_start
        .map(|(numbers, rows)| *rows as f64 / numbers.count() as f64)
        .sum();
    let count = ((EXPORT_POINTS / density) as Number).max(count_min);
    first.start..first.end.min(first.start.saturating_add(count))
}
