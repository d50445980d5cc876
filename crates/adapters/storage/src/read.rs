//! Reads samples and the catalogue in short slices, between which the store can do other work.

mod tiers;

pub use tiers::{TierCursor, TierQuery, TieredSeries};

use crate::blocks::{Block, WIDTHS};
use crate::catalog::{Restored, SeriesCursor, SeriesFilter};
use crate::error::{Error, Result};
use crate::store::Store;
use peermon_model::{Kind, Series, SeriesKey, Timestamp, float};
use peermon_timeseries::{Bucket, Mode, Resampler};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Milliseconds before a range in which to look for the base of a counter's first rate.
const RATE_LOOKBACK: i64 = 3_600_000;
/// A page ends with the series that takes it beyond this size.
const PAGE_BYTES: usize = 256 << 10;
/// Buckets of one series, which take 29 MB. The default retention keeps fewer.
const SERIES_POINTS_MAX: usize = 400_000;
/// Series that are loaded from the catalogue together.
const BATCH_SERIES: usize = 64;
/// Series in one page of a listing.
const LISTED_SERIES: usize = 1024;
/// The length of a slice for callers that do nothing between slices.
pub(crate) const UNHURRIED: Duration = Duration::from_secs(1);

/// A request for samples.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeQuery {
    /// The series.
    pub filter: SeriesFilter,
    /// The times of the samples.
    pub range: Range<Timestamp>,
    /// The width of a bucket, or zero for the finest data that is stored, with its end markers.
    pub step: Duration,
    /// Whether the buckets of a counter summarise its values instead of its rates.
    pub totals: bool,
}

impl RangeQuery {
    /// Returns the resampler that answers this query for one series.
    pub fn resampler(&self, kind: Kind) -> Resampler {
        let mode = match (self.step_millis(), kind) {
            (0, _) => Mode::Raw,
            (_, Kind::Counter) if !self.totals => Mode::Rate,
            _ => Mode::Gauge,
        };
        Resampler::new(mode, self.step_millis(), self.range_millis())
    }

    /// Returns the step in milliseconds.
    pub fn step_millis(&self) -> i64 {
        i64::try_from(self.step.as_millis()).unwrap_or(i64::MAX)
    }

    fn range_millis(&self) -> Range<i64> {
        ceil_millis(self.range.start)..ceil_millis(self.range.end)
    }
}

fn ceil_millis(time: Timestamp) -> i64 {
    (time + Duration::from_micros(999)).as_millis()
}

/// The result of a [`RangeQuery`] for one series.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SeriesData {
    /// The series. Its ID is unique within the store.
    pub series: Arc<Series>,
    /// The buckets, oldest first.
    pub buckets: Vec<Bucket>,
}

impl SeriesData {
    /// Estimates the memory of the series and its buckets, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.series.memory_bytes() + size_of_val(self.buckets.as_slice())
    }

    /// Returns the times and values of a query without a step, including end markers. A rollup
    /// gives the mean of a gauge or the last value of a counter.
    pub fn samples(&self) -> impl Iterator<Item = (Timestamp, f64)> {
        self.buckets.iter().map(|bucket| {
            let value = match self.series.kind {
                Kind::Gauge if bucket.count > 1 => bucket.mean(),
                _ => bucket.last,
            };
            (Timestamp::from_millis(bucket.time), value)
        })
    }

    /// Like [`SeriesData::samples`], without end markers.
    pub fn measurements(&self) -> impl Iterator<Item = (Timestamp, f64)> {
        self.samples().filter(|(_, value)| !float::is_stale(*value))
    }
}

/// The position of a [`RangeQuery`] in a store. Dropping it ends the read.
///
/// Several series can have the same key: copies from different nodes, or the periods before and
/// after a long absence. Without replicas, they have no samples in common.
pub struct Cursor {
    query: RangeQuery,
    catalog: SeriesCursor,
    /// Loaded from the catalogue, and not yet read.
    pending: VecDeque<Arc<Series>>,
    is_wanted: Box<dyn Fn(&SeriesKey) -> bool + Send + Sync>,
}

impl Cursor {
    /// Starts a read.
    pub fn new(query: RangeQuery) -> Cursor {
        Cursor::start(query, Restored::Include)
    }

    /// Like [`Cursor::new`], but without the samples that were restored from replicas. Use it for
    /// data that is passed on as this node's own, and so could not be withdrawn.
    pub fn own(query: RangeQuery) -> Cursor {
        Cursor::start(query, Restored::Omit)
    }

    fn start(query: RangeQuery, restored: Restored) -> Cursor {
        Cursor {
            catalog: SeriesCursor::new(query.filter.clone(), restored).since(query.range.start),
            query,
            pending: VecDeque::new(),
            is_wanted: Box::new(|_| true),
        }
    }

    /// Skips the series for which `is_wanted` is false, without reading their samples.
    pub fn only(self, is_wanted: impl Fn(&SeriesKey) -> bool + Send + Sync + 'static) -> Cursor {
        Cursor {
            is_wanted: Box::new(is_wanted),
            ..self
        }
    }

    /// Returns whether all pages have been read.
    pub fn is_done(&self) -> bool {
        self.pending.is_empty() && self.catalog.is_done()
    }
}

impl std::fmt::Debug for Cursor {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = formatter.debug_struct("Cursor");
        fields.field("query", &self.query).finish_non_exhaustive()
    }
}

/// A position in the catalogue, for reads that need no samples.
#[derive(Debug)]
pub struct Listing(SeriesCursor);

impl Listing {
    /// Lists the matching series.
    pub fn new(filter: SeriesFilter) -> Listing {
        Listing(SeriesCursor::new(filter, Restored::Include))
    }

    /// Lists the series that [`Cursor::own`] would read for a range that starts at `from`.
    pub fn own(filter: SeriesFilter, from: Timestamp) -> Listing {
        Listing(SeriesCursor::new(filter, Restored::Omit).since(from))
    }

    /// Returns whether everything has been listed.
    pub fn is_done(&self) -> bool {
        self.0.is_done()
    }
}

impl Store {
    /// Returns the next series that have data in the range, from the coarsest tier that fits the
    /// step. It stops soon after `deadline`, but always advances. The page can be empty.
    ///
    /// Each series is read in one piece, so the store may change between pages.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TooManyPoints`] if one series has more than 400,000 buckets.
    pub fn read_page(&self, cursor: &mut Cursor, deadline: Instant) -> Result<Vec<SeriesData>> {
        let reader = Reader::new(self, &cursor.query);
        let mut page = Vec::new();
        let mut bytes = 0;
        while !cursor.is_done() {
            if cursor.pending.is_empty() {
                let catalog = &mut cursor.catalog;
                cursor.pending = catalog
                    .next_series(&self.db, BATCH_SERIES, deadline)?
                    .into();
            }
            if let Some(series) = cursor.pending.pop_front()
                && (cursor.is_wanted)(&series.key)
                && let Some(data) = reader.read(series)?
            {
                bytes += data.memory_bytes();
                page.push(data);
            }
            if bytes >= PAGE_BYTES || Instant::now() >= deadline {
                break;
            }
        }
        Ok(page)
    }

    /// Returns all pages of a query. Use [`Store::read_page`] if there can be many.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TooManyPoints`] if the result has more than `points_max` buckets.
    pub fn read(&self, query: &RangeQuery, points_max: usize) -> Result<Vec<SeriesData>> {
        self.read_to_end(Cursor::new(query.clone()), points_max)
    }

    /// Like [`Store::read`], with the series of [`Cursor::own`].
    pub fn read_own(&self, query: &RangeQuery, points_max: usize) -> Result<Vec<SeriesData>> {
        self.read_to_end(Cursor::own(query.clone()), points_max)
    }

    fn read_to_end(&self, mut cursor: Cursor, points_max: usize) -> Result<Vec<SeriesData>> {
        let mut result = Vec::new();
        let mut points = 0;
        while !cursor.is_done() {
            for data in self.read_page(&mut cursor, Instant::now() + UNHURRIED)? {
                points += data.buckets.len();
                if points > points_max {
                    return Err(Error::TooManyPoints(points_max));
                }
                result.push(data);
            }
        }
        Ok(result)
    }

    /// Returns the next metric names, in ascending order. It stops like [`Store::read_page`].
    pub fn list_metrics(&self, listing: &mut Listing, deadline: Instant) -> Result<Vec<String>> {
        let mut names = Vec::new();
        while !listing.is_done() {
            let batch = listing.0.next_metrics(&self.db, BATCH_SERIES, deadline)?;
            names.extend(batch.iter().map(|series| series.key.metric.clone()));
            if Instant::now() >= deadline {
                break;
            }
        }
        Ok(names)
    }

    /// Returns a few more series. It stops like [`Store::read_page`].
    pub fn list_series(
        &self,
        listing: &mut Listing,
        deadline: Instant,
    ) -> Result<Vec<Arc<Series>>> {
        listing.0.next_series(&self.db, LISTED_SERIES, deadline)
    }

    /// Like [`Store::list_series`], but only with the first series of each metric.
    pub fn list_first_series(
        &self,
        listing: &mut Listing,
        deadline: Instant,
    ) -> Result<Vec<Arc<Series>>> {
        listing.0.next_metrics(&self.db, LISTED_SERIES, deadline)
    }

    /// Returns the values that the next series have for a label, which may be `instance` or `job`.
    /// For `instance` they are the targets of the keys. A later call can repeat values. It stops at `deadline`.
    pub fn list_label_values(
        &self,
        listing: &mut Listing,
        label: &str,
        deadline: Instant,
    ) -> Result<BTreeSet<String>> {
        let mut values = BTreeSet::new();
        let cursor = &mut listing.0;
        cursor.next_label_values(&self.db, label, &mut values, deadline)?;
        Ok(values)
    }

    /// Returns the number of series that it has passed. It stops like [`Store::read_page`].
    pub fn count_series(&self, listing: &mut Listing, deadline: Instant) -> Result<usize> {
        let mut count = 0;
        while !listing.is_done() {
            count += listing
                .0
                .next_series(&self.db, BATCH_SERIES, deadline)?
                .len();
            if Instant::now() >= deadline {
                break;
            }
        }
        Ok(count)
    }

    /// Returns all matching series at once.
    pub fn series(&self, filter: &SeriesFilter) -> Result<Vec<Arc<Series>>> {
        let mut catalog = SeriesCursor::new(filter.clone(), Restored::Include);
        let mut found = Vec::new();
        while !catalog.is_done() {
            found.extend(catalog.next_series(
                &self.db,
                BATCH_SERIES,
                Instant::now() + UNHURRIED,
            )?);
        }
        Ok(found)
    }

    /// Returns the end of a range that starts at `from` and holds at most about `points` samples
    /// or rollups of this node's own series. It counts all matching series at once.
    pub fn page_end(
        &self,
        filter: &SeriesFilter,
        from: Timestamp,
        points: usize,
    ) -> Result<Timestamp> {
        let mut listing = Listing::own(filter.clone(), from);
        let mut series = 0;
        while !listing.is_done() {
            series += self.count_series(&mut listing, Instant::now() + UNHURRIED)?;
        }
        Ok(self.range_end(from, points / series.max(1)))
    }

    /// Returns the end of a range that starts at `from` and holds at most about `points` samples
    /// or rollups of each series, and at least one. Periods without data do not count.
    pub fn range_end(&self, from: Timestamp, points: usize) -> Timestamp {
        let from = ceil_millis(from);
        let points = points.max(1) as i64;
        let cover = self.blocks.cover(&(from..i64::MAX), WIDTHS[0]);
        let in_blocks = cover.iter().map(|block| (block.first, block.width));
        let heads = [self.compactor.frozen_head(), Some(&self.head)];
        let in_heads = heads.into_iter().filter_map(|head| head?.oldest());
        let ends = in_blocks
            .chain(in_heads.map(|oldest| (oldest, WIDTHS[0])))
            .map(|(first, width)| first.max(from).saturating_add(points.saturating_mul(width)));
        Timestamp::from_millis(ends.min().unwrap_or(i64::MAX))
    }
}

/// Reads series while the store does not change.
struct Reader<'a> {
    store: &'a Store,
    query: &'a RangeQuery,
    gauges: Cover,
    counters: Cover,
}

/// The first millisecond to read, and the blocks from then on.
struct Cover {
    from: i64,
    blocks: Vec<Block>,
}

impl<'a> Reader<'a> {
    fn new(store: &'a Store, query: &'a RangeQuery) -> Reader<'a> {
        let range = query.range_millis();
        let step = query.step_millis();
        let width = WIDTHS
            .into_iter()
            .rfind(|width| step > 0 && step % width == 0)
            .unwrap_or(WIDTHS[0]);
        let lookback = if step > 0 { RATE_LOOKBACK } else { 0 };
        let cover = |from| {
            let mut blocks = store.blocks.cover(&(from..range.end), width);
            blocks.extend(store.compactor.partly_sealed());
            Cover { from, blocks }
        };
        Reader {
            store,
            query,
            gauges: cover(range.start),
            counters: cover(range.start.saturating_sub(lookback)),
        }
    }

    /// Returns `None` if the series has no data in the range.
    fn read(&self, series: Arc<Series>) -> Result<Option<SeriesData>> {
        let store = self.store;
        let cover = match series.kind {
            Kind::Counter => &self.counters,
            Kind::Gauge => &self.gauges,
        };
        let number = series.id.0 as u32;

        let mut resampler = self.query.resampler(series.kind);
        let mut push = |bucket| {
            if resampler.bucket_count() <= SERIES_POINTS_MAX {
                resampler.push(bucket);
            }
        };
        let blocks = &cover.blocks;
        store.blocks.scan(&store.db, blocks, number, &mut push)?;
        let end = self.query.range_millis().end;
        let heads = [store.compactor.frozen_head(), Some(&store.head)];
        for head in heads.into_iter().flatten() {
            if head.oldest().is_some_and(|oldest| oldest < end) {
                head.scan(number, cover.from, &mut push);
            }
        }

        if resampler.bucket_count() > SERIES_POINTS_MAX {
            return Err(Error::TooManyPoints(SERIES_POINTS_MAX));
        }
        let mut buckets = resampler.finish();
        buckets.shrink_to_fit();
        Ok((!buckets.is_empty()).then_some(SeriesData { series, buckets }))
    }
}
