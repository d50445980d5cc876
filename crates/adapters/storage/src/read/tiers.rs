//! Reads series as the tiers store them, with the width of each rollup and with end markers.

use super::scan::{Hit, IMPORT_MARGIN, as_recorded};
use super::{PagesRead, Scan, SeriesFilter, Snapshot};
use crate::error::{Error, Result};
use peermon_model::{Kind, NodeId, Principal, Series, SeriesKey};
use peermon_page_log::{Content, ImportId, Numbers, PageInfo, Tier};
use peermon_platform::clock::instant;
use peermon_timeseries::{
    Bucket, EARLIER_SAMPLES_MAX, LOOKBACK, Mode, Resampler, sort_rollups, sort_samples,
};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Instant;

/// A page of results ends with the series that takes it beyond this size.
const PAGE_BYTES: usize = 32 << 10;
/// The steps of a read for each look at the clock.
const CLOCK_STEPS: usize = 8;
/// Buckets of one series, which take 29 MB. That is 15 days of samples at 4 s.
const SERIES_POINTS_MAX: usize = 400_000;

/// A request for samples and rollups. All times are in milliseconds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TierQuery {
    /// The series.
    pub filter: SeriesFilter,
    /// The times. The result includes the rollups that are partly within them.
    pub times: RangeInclusive<i64>,
    /// Rollups up to this width are preferred to finer data. Wider ones are read only where
    /// nothing else remains, or if a series would have more than 400,000 samples and rollups.
    pub resolution: i64,
    /// How far before the range to look for the last samples of a series that is rarely measured.
    pub lookback: i64,
}

/// The result of a [`TierQuery`] for one series, oldest first.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct TieredSeries {
    /// The series.
    pub series: Arc<Series>,
    /// The width in milliseconds and the bucket of everything up to the last rollup. A sample or an
    /// end marker has a width of zero.
    #[serde(with = "peermon_api::packed")]
    pub rollups: Vec<(i64, Bucket)>,
    /// The Unix milliseconds and values of the samples and end markers after that.
    #[serde(with = "peermon_api::packed")]
    pub samples: Vec<(i64, f64)>,
    /// The server that the data was imported from. Only a [`TierCursor`] sets it.
    #[serde(skip)]
    pub import: Option<ImportId>,
    /// The producer as the log's author has recorded it. In a copy, that of `series` is the author instead. Only a
    /// [`TierCursor`] sets it.
    #[serde(skip)]
    pub recorded_producer: Option<Principal>,
    /// Whether it is on the bus of a node, and so has not ended however rarely it is measured. A store does not know that.
    pub is_live: bool,
}

impl TieredSeries {
    /// Creates a series without data.
    pub fn new(series: Arc<Series>) -> TieredSeries {
        TieredSeries {
            series,
            rollups: Vec::new(),
            samples: Vec::new(),
            import: None,
            recorded_producer: None,
            is_live: false,
        }
    }

    /// Creates a series from widths and buckets in any order. Of several with one time, the first
    /// that is no end marker is kept.
    pub fn from_buckets(series: Arc<Series>, mut buckets: Vec<(i64, Bucket)>) -> TieredSeries {
        buckets.sort_by_key(|(_, bucket)| (bucket.time, bucket.is_end()));
        buckets.dedup_by_key(|(_, bucket)| bucket.time);
        let mut data = TieredSeries::new(series);
        for (width, bucket) in buckets {
            data.push(width, bucket);
        }
        data
    }

    /// Appends a rollup, or a sample if `width` is zero.
    #[inline]
    pub fn push(&mut self, width: i64, bucket: Bucket) {
        if width == 0 {
            self.samples.push((bucket.time, bucket.last));
            return;
        }
        self.rollups.extend(self.samples.drain(..).map(single));
        let width = if bucket.is_end() { 0 } else { width };
        self.rollups.push((width, bucket));
    }

    /// Lists the rollups and samples with their widths.
    pub fn buckets(&self) -> impl DoubleEndedIterator<Item = (i64, Bucket)> + Clone {
        let samples = self.samples.iter().copied().map(single);
        self.rollups.iter().copied().chain(samples)
    }

    /// Counts the rollups and samples.
    pub fn len(&self) -> usize {
        self.rollups.len() + self.samples.len()
    }

    /// Returns whether there is no rollup or sample.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Estimates the memory of the series and its data, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let data = size_of_val(self.rollups.as_slice()) + size_of_val(self.samples.as_slice());
        self.series.memory_bytes() + data
    }

    /// Appends a bucket if it is at least partly within `times`, and the series is not too long.
    #[inline]
    fn push_within(&mut self, times: &RangeInclusive<i64>, width: i64, bucket: Bucket) {
        if overlaps(&bucket, times) && self.len() <= SERIES_POINTS_MAX {
            self.push(width, bucket);
        }
    }

    fn is_sorted(&self) -> bool {
        let leading = self.buckets().take(self.rollups.len() + 1);
        leading.is_sorted_by(|a, b| a.1.time < b.1.first_time)
            && self.samples.is_sorted_by(|a, b| a.0 < b.0)
    }

    /// Restores the order of time, which late samples, late pages and clock steps disturb.
    fn sorted(mut self) -> TieredSeries {
        if self.rollups.is_empty() {
            sort_samples(&mut self.samples, self.series.kind);
            return self;
        }
        let mut buckets = self.buckets().collect();
        sort_rollups(&mut buckets, self.series.kind);
        TieredSeries::from_buckets(self.series, buckets)
    }
}

fn single((time, value): (i64, f64)) -> (i64, Bucket) {
    (0, Bucket::sample(time, value))
}

/// The position of a [`TierQuery`] in a store. Dropping it ends the read.
///
/// Each key appears once for each log that has recorded it, and once for each of a log's imports that
/// has it. Those of one log are adjacent in one page of results.
pub struct TierCursor {
    pub(crate) query: TierQuery,
    /// See [`TierCursor::with_hours_within`].
    pub(crate) hours_within: Option<RangeInclusive<i64>>,
    is_wanted: Box<dyn Fn(&SeriesKey) -> bool + Send + Sync>,
    /// See [`TierCursor::of_logs`].
    pub(crate) is_read: Box<dyn Fn(NodeId) -> bool + Send + Sync>,
    /// See [`TierCursor::after`].
    pub(crate) earlier: PagesRead,
    /// The logs that remain.
    pub(crate) logs: VecDeque<Snapshot>,
    scan: Option<Scan>,
    /// A scan of the same log that skips no page. It starts when a series needs its earlier samples.
    full_scan: Option<Scan>,
    keys_read: u64,
}

impl TierQuery {
    /// Returns the times of all samples that the result can have.
    pub(crate) fn times_with_lookback(&self) -> RangeInclusive<i64> {
        self.times.start().saturating_sub(self.lookback.max(0))..=*self.times.end()
    }
}

impl TierCursor {
    /// Selects the matching series for which `is_wanted` is true. Pass the result to
    /// [`Store::start_read`](crate::Store::start_read).
    pub fn new(
        query: TierQuery,
        is_wanted: impl Fn(&SeriesKey) -> bool + Send + Sync + 'static,
    ) -> TierCursor {
        TierCursor {
            query,
            hours_within: None,
            is_wanted: Box::new(is_wanted),
            is_read: Box::new(|_| true),
            earlier: PagesRead::default(),
            logs: VecDeque::new(),
            scan: None,
            full_scan: None,
            keys_read: 0,
        }
    }

    /// Makes the read return what is within `times` as rollups of an hour, whatever its resolution.
    #[must_use]
    pub fn with_hours_within(self, times: Option<RangeInclusive<i64>>) -> TierCursor {
        TierCursor {
            hours_within: times,
            ..self
        }
    }

    /// Of the logs that the filter allows, reads only those whose authors `is_read` accepts.
    #[must_use]
    pub fn of_logs(self, is_read: impl Fn(NodeId) -> bool + Send + Sync + 'static) -> TierCursor {
        TierCursor {
            is_read: Box::new(is_read),
            ..self
        }
    }

    /// Skips each log that would add nothing to `earlier`, which other stores have read for the same query.
    #[must_use]
    pub fn after(self, earlier: PagesRead) -> TierCursor {
        TierCursor { earlier, ..self }
    }

    /// Describes the pages that remain to be read. `owner` is the node that has this store.
    pub fn pages_read(&self, owner: NodeId) -> PagesRead {
        PagesRead::of(self.logs.iter(), owner)
    }

    /// Returns whether all pages have been read.
    pub fn is_done(&self) -> bool {
        self.logs.is_empty()
    }

    /// Counts the keys that the read has looked at in the logs that it has finished, selected or not.
    pub fn keys_read(&self) -> u64 {
        self.keys_read
    }

    /// Estimates the memory of the sections that are being read, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let scans = self.scan.iter().chain(&self.full_scan);
        scans.map(Scan::memory_bytes).sum()
    }

    /// Returns the next series that have data in the range, as it is stored. It stops soon after
    /// `deadline`, but always advances. The page can be empty.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TooManyPoints`] if one series has more than 400,000 rollups of hours. After
    /// [`Error::Damaged`], call [`Store::remove_damaged`](crate::Store::remove_damaged).
    pub fn read(&mut self, deadline: Instant) -> Result<Vec<TieredSeries>> {
        let mut page = Vec::new();
        let mut bytes = 0;
        let mut steps: usize = 0;
        while let Some(log) = self.logs.front() {
            let copy_of = log.copy_of;
            match self.next_series() {
                Ok(found) => {
                    bytes += found.iter().map(TieredSeries::memory_bytes).sum::<usize>();
                    page.extend(found.into_iter().filter(|data| !data.is_empty()));
                }
                Err(error) if Scan::can_skip(copy_of, &error) => self.next_log(),
                Err(error) => return Err(error),
            }
            if bytes >= PAGE_BYTES || (steps.is_multiple_of(CLOCK_STEPS) && instant() >= deadline) {
                break;
            }
            steps += 1;
        }
        Ok(page)
    }

    /// Advances by one series, and reads its recordings if it is wanted.
    fn next_series(&mut self) -> Result<Vec<TieredSeries>> {
        let Some(log) = self.logs.front() else {
            return Ok(Vec::new());
        };
        let query = &self.query;
        let scan = match &mut self.scan {
            Some(scan) => scan,
            unstarted => unstarted.insert(Scan::new(log, &query.filter, *query.times.start())?),
        };
        let Some(mut group) = scan.next()? else {
            if scan.is_done() {
                self.next_log();
            }
            return Ok(Vec::new());
        };
        let series = scan.describe(&group)?;
        if !(self.is_wanted)(&series.key) {
            return Ok(Vec::new());
        }

        let producer = group.producer().cloned();
        let mut all = Vec::new();
        group.hits.sort_by_key(Hit::import);
        for hits in group.hits.chunk_by(|a, b| a.import() == b.import()) {
            let import = hits[0].import();
            let times = match import {
                Some(_) => with_import_margin(&query.times),
                None => query.times.clone(),
            };
            let mut data = read_range(&series, hits, &times)?;

            // `hits` only show whether the series may be rarely measured. They can lack the pages in which it
            // was measured often, so that it would seem slow, and lose its end marker.
            if let Some(earlier) = earlier_times(&data, *times.start(), query.lookback)
                && !read_range(&series, hits, &earlier)?.is_empty()
            {
                let full_scan = match &mut self.full_scan {
                    Some(scan) => scan,
                    unstarted => unstarted.insert(Scan::new(log, &query.filter, i64::MIN)?),
                };
                let mut hits = full_scan.find(&group.key)?;
                hits.retain(|hit| hit.import() == import);
                let earlier = read_range(&series, &hits, &earlier)?;
                let latest = earlier.buckets().rev().take(EARLIER_SAMPLES_MAX);
                let buckets = latest.chain(data.buckets()).collect();
                data = TieredSeries::from_buckets(data.series, buckets);
            }

            if let Some(times) = &self.hours_within {
                data = data.to_hours_within(times);
            }
            all.push(TieredSeries {
                import,
                recorded_producer: producer.clone(),
                ..data
            });
        }
        Ok(all)
    }

    fn next_log(&mut self) {
        self.keys_read += self.scan.take().map_or(0, |scan| scan.keys_read());
        self.full_scan = None;
        self.logs.pop_front();
    }
}

impl std::fmt::Debug for TierCursor {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = formatter.debug_struct("TierCursor");
        fields.field("query", &self.query).finish_non_exhaustive()
    }
}

/// Returns whether finer `pages` of the same log have all that a page of `rollups` has from `start` on, although they may
/// lack its beginning. That happens in a copy which had room only for the newer pages, and after damage.
pub(crate) fn has_finer_from<'a>(
    rollups: &PageInfo,
    start: i64,
    pages: impl Iterator<Item = &'a PageInfo>,
) -> bool {
    if rollups.tier() == Tier::Raw || start <= rollups.first {
        return false;
    }
    let finer = Vec::from_iter(pages.filter(|page| {
        page.tier() < rollups.tier()
            && page.content == Content::Samples
            && page.part == rollups.part
            && page.numbers.overlaps(&rollups.numbers)
    }));
    let numbers = Numbers::from_iter(finer.iter().map(|page| &page.numbers));
    let last_missing = rollups.numbers.without(&numbers).last();
    // All that was recorded before a page is at most as new as its `follows`.
    finer
        .iter()
        .any(|page| page.numbers.first() > last_missing && (1..start).contains(&page.follows))
}

/// Extends `times` by [`IMPORT_MARGIN`] at both ends.
pub(crate) fn with_import_margin(times: &RangeInclusive<i64>) -> RangeInclusive<i64> {
    times.start().saturating_sub(IMPORT_MARGIN)..=times.end().saturating_add(IMPORT_MARGIN)
}

/// Returns the `lookback` before `start` if `data`, which was read from `start` on, has too few samples
/// there to tell how long they are valid.
fn earlier_times(data: &TieredSeries, start: i64, lookback: i64) -> Option<RangeInclusive<i64>> {
    let first_two = data.buckets().take(2).map(|(_, bucket)| bucket);
    let early = first_two.filter(|bucket| bucket.first_time.saturating_sub(start) < LOOKBACK);
    let early_samples: u64 = early.map(|bucket| bucket.count).sum();
    (lookback > 0 && early_samples < 2)
        .then(|| start.saturating_sub(lookback)..=start.saturating_sub(1))
}

/// Reads a series at the finest resolution at which it is not too long.
fn read_range(
    series: &Arc<Series>,
    hits: &[Hit],
    times: &RangeInclusive<i64>,
) -> Result<TieredSeries> {
    for tier in Tier::ALL {
        let mut data = TieredSeries::new(Arc::clone(series));
        let mut rest = hits.iter();
        while data.len() <= SERIES_POINTS_MAX {
            match rest.next() {
                Some(hit) => data.read(hit, times, tier.width())?,
                None if data.is_sorted() => return Ok(data),
                None if series.kind == Kind::Counter && tier == Tier::Raw => {
                    return Ok(read_as_recorded(series, hits, times)?.sorted());
                }
                None => return Ok(data.sorted()),
            }
            // The second page is usually whole, and the others are of its size.
            if hits.len() - rest.len() == 2 {
                let expected = data.samples.len() * rest.len() * 3 / 4;
                data.samples.reserve(expected.min(SERIES_POINTS_MAX));
            }
        }
    }
    Err(Error::TooManyPoints(SERIES_POINTS_MAX))
}

/// Reads a series in the order of recording, which alone tells a late page from a clock step.
fn read_as_recorded(
    series: &Arc<Series>,
    hits: &[Hit],
    times: &RangeInclusive<i64>,
) -> Result<TieredSeries> {
    let mut data = TieredSeries::new(Arc::clone(series));
    for (_, width, bucket) in as_recorded(hits, |_, bucket| overlaps(bucket, times))? {
        data.push(width, bucket);
    }
    Ok(data)
}

fn overlaps(bucket: &Bucket, times: &RangeInclusive<i64>) -> bool {
    bucket.time >= *times.start() && bucket.first_time <= *times.end()
}

impl TieredSeries {
    /// Returns the series with rollups of an hour in place of what is wholly within `times`.
    fn to_hours_within(&self, times: &RangeInclusive<i64>) -> TieredSeries {
        let hour = Tier::Hour.width();
        let mode = Mode::rollup(self.series.key.metric.as_bytes(), self.series.kind);
        let mut within = Resampler::new(mode, hour, 0..i64::MAX);
        let mut all = Vec::new();
        self.buckets().for_each(|(width, bucket)| {
            if times.contains(&bucket.first_time) && times.contains(&bucket.time) {
                within.push(bucket);
            } else {
                all.push((width, bucket));
            }
        });
        all.extend(within.finish().into_iter().map(|bucket| (hour, bucket)));
        TieredSeries::from_buckets(Arc::clone(&self.series), all)
    }

    /// Appends the data of `hit` that is within `times`, as rollups of at least `width`.
    fn read(&mut self, hit: &Hit, times: &RangeInclusive<i64>, width: i64) -> Result<()> {
        let stored = match hit.has_rollups()? {
            true => hit.width(),
            false => 0,
        };
        if stored < width {
            let mode = Mode::rollup(self.series.key.metric.as_bytes(), self.series.kind);
            let mut rollups = Resampler::new(mode, width, 0..i64::MAX);
            hit.buckets(times, |bucket| rollups.push(bucket))?;
            rollups
                .finish()
                .into_iter()
                .for_each(|bucket| self.push_within(times, width, bucket));
            Ok(())
        } else if stored == 0 {
            hit.samples(times, &mut self.samples)
        } else {
            hit.buckets(times, |bucket| self.push_within(times, stored, bucket))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_page_log::Level;

    const HOUR: i64 = 3_600_000;

    fn page(level: Level, hours: std::ops::Range<u8>) -> PageInfo {
        PageInfo {
            part: "host".into(),
            content: Content::Samples,
            level,
            numbers: (u128::from(hours.start)..u128::from(hours.end)).into(),
            first: i64::from(hours.start) * HOUR,
            last: i64::from(hours.end) * HOUR - 1,
            created: 0,
            rows: 1,
            bytes: 1,
            follows: i64::from(hours.start) * HOUR - 1,
            list: None,
            encoding: None,
        }
    }

    #[test]
    fn rollups_give_way_to_samples_that_are_whole_from_the_start_of_a_read() {
        let rollups = page(Level::Minutes, 6..12);
        for (hours, start, expected) in [
            (vec![9, 10, 11], 9 * HOUR, true),
            (vec![9, 10, 11], 9 * HOUR - 1, false),
            (vec![7, 10, 11], 10 * HOUR, true),
            (vec![7, 10, 11], 7 * HOUR, false),
            (vec![9, 10], 9 * HOUR, false),
            (vec![12], 11 * HOUR, false),
        ] {
            let pages = Vec::from_iter(hours.iter().map(|&h| page(Level::Block, h..h + 1)));
            let found = has_finer_from(&rollups, start, pages.iter());
            assert_eq!(found, expected, "{hours:?} from {start}");
        }
    }
}
