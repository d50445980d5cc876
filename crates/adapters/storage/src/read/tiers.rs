//! Reads series as the tiers store them, with the width of each rollup and with end markers.

use super::{BATCH_SERIES, PAGE_BYTES, SERIES_POINTS_MAX};
use crate::blocks::{Block, WIDTHS};
use crate::catalog::{Restored, SeriesCursor, SeriesFilter};
use crate::error::{Error, Result};
use crate::store::Store;
use peermon_model::{Series, SeriesKey, Timestamp};
use peermon_timeseries::chunk::SampleDecoder;
use peermon_timeseries::{Bucket, EARLIER_SAMPLES_MAX, LOOKBACK, sort_samples};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Instant;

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
    pub rollups: Vec<(i64, Bucket)>,
    /// The Unix milliseconds and values of the samples and end markers after that.
    pub samples: Vec<(i64, f64)>,
}

impl TieredSeries {
    /// Creates a series without data.
    pub fn new(series: Arc<Series>) -> TieredSeries {
        TieredSeries {
            series,
            rollups: Vec::new(),
            samples: Vec::new(),
        }
    }

    /// Creates a series from widths and buckets in any order. Of several with one time, the first
    /// is kept.
    pub fn from_buckets(series: Arc<Series>, mut buckets: Vec<(i64, Bucket)>) -> TieredSeries {
        buckets.sort_by_key(|(_, bucket)| bucket.time);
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
    pub fn buckets(&self) -> impl DoubleEndedIterator<Item = (i64, Bucket)> {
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
        let overlaps = bucket.time >= *times.start() && bucket.first_time <= *times.end();
        if overlaps && self.len() <= SERIES_POINTS_MAX {
            self.push(width, bucket);
        }
    }

    /// Restores the order of time, which late samples and clock steps disturb.
    fn sorted(mut self) -> TieredSeries {
        sort_samples(&mut self.samples, self.series.kind);
        let leading = self.buckets().take(self.rollups.len() + 1);
        if leading.is_sorted_by(|a, b| a.1.time < b.1.time) {
            return self;
        }
        let buckets = self.buckets().collect();
        TieredSeries::from_buckets(self.series, buckets)
    }
}

fn single((time, value): (i64, f64)) -> (i64, Bucket) {
    (0, Bucket::sample(time, value))
}

/// The position of a [`TierQuery`] in a store. Dropping it ends the read.
///
/// Without replicas, each key appears once. With them, each copy is a series of its own.
pub struct TierCursor {
    query: TierQuery,
    catalog: SeriesCursor,
    is_wanted: Box<dyn Fn(&SeriesKey) -> bool + Send + Sync>,
    /// The rows of a metric that is still being listed. Later rows can have the same keys.
    listed: Vec<Arc<Series>>,
    /// The rows to read, sorted by key within each metric.
    pending: VecDeque<Arc<Series>>,
    row_bytes: usize,
}

impl TierCursor {
    /// Starts to read the matching series for which `is_wanted` is true.
    pub fn new(
        query: TierQuery,
        is_wanted: impl Fn(&SeriesKey) -> bool + Send + Sync + 'static,
    ) -> TierCursor {
        let since = Timestamp::from_millis(query.times.start().saturating_sub(query.lookback));
        TierCursor {
            catalog: SeriesCursor::new(query.filter.clone(), Restored::Include).since(since),
            query,
            is_wanted: Box::new(is_wanted),
            listed: Vec::new(),
            pending: VecDeque::new(),
            row_bytes: 0,
        }
    }

    /// Returns whether all pages have been read.
    pub fn is_done(&self) -> bool {
        self.pending.is_empty() && self.catalog.is_done()
    }

    /// Estimates the memory of the rows that are listed and not yet read, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.row_bytes
    }

    fn list(&mut self, store: &Store, deadline: Instant) -> Result<()> {
        let catalog = &mut self.catalog;
        for row in catalog.next_series(&store.db, BATCH_SERIES, deadline)? {
            if (self.listed.last()).is_some_and(|last| last.key.metric != row.key.metric) {
                self.finish_metric();
            }
            if (self.is_wanted)(&row.key) {
                self.row_bytes += row.memory_bytes();
                self.listed.push(row);
            }
        }
        if self.catalog.is_done() {
            self.finish_metric();
        }
        Ok(())
    }

    fn finish_metric(&mut self) {
        self.listed.sort_by(|a, b| a.key.cmp(&b.key));
        self.pending.extend(self.listed.drain(..));
    }

    /// Takes the rows of the next series, if it has been listed.
    fn next_rows(&mut self) -> Option<Vec<Arc<Series>>> {
        let first = self.pending.front()?;
        let count = if self.query.filter.replicas {
            1
        } else {
            let rows = self.pending.iter();
            rows.take_while(|row| row.key == first.key).count()
        };
        let rows: Vec<_> = self.pending.drain(..count).collect();
        self.row_bytes -= rows.iter().map(|row| row.memory_bytes()).sum::<usize>();
        Some(rows)
    }
}

impl std::fmt::Debug for TierCursor {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = formatter.debug_struct("TierCursor");
        fields.field("query", &self.query).finish_non_exhaustive()
    }
}

impl Store {
    /// Like [`Store::read_page`], but it returns the data as it is stored.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TooManyPoints`] if one series has more than 400,000 buckets in every tier.
    pub fn read_tiers(
        &self,
        cursor: &mut TierCursor,
        deadline: Instant,
    ) -> Result<Vec<TieredSeries>> {
        let mut reader = Reader::new(self, &cursor.query);
        let mut page = Vec::new();
        let mut bytes = 0;
        while !cursor.is_done() {
            match cursor.next_rows() {
                Some(rows) => {
                    let data = reader.read(&rows)?;
                    if !data.is_empty() {
                        bytes += data.memory_bytes();
                        page.push(data);
                    }
                }
                None => cursor.list(self, deadline)?,
            }
            if bytes >= PAGE_BYTES || Instant::now() >= deadline {
                break;
            }
        }
        Ok(page)
    }
}

/// Reads series while the store does not change.
struct Reader<'a> {
    store: &'a Store,
    /// The width of the preferred tier.
    tier: i64,
    lookback: i64,
    range: Cover,
    /// The time before the range, which only sparse series need.
    earlier: Option<Cover>,
}

/// The blocks that have the data of some times.
struct Cover {
    times: RangeInclusive<i64>,
    blocks: Vec<(Block, SampleDecoder)>,
}

impl<'a> Reader<'a> {
    fn new(store: &'a Store, query: &TierQuery) -> Reader<'a> {
        let tier = WIDTHS.into_iter().rfind(|width| *width <= query.resolution);
        let tier = tier.unwrap_or(WIDTHS[0]);
        Reader {
            store,
            tier,
            lookback: query.lookback,
            range: Cover::new(store, query.times.clone(), tier),
            earlier: None,
        }
    }

    /// Reads the rows of one key, of which there is at least one.
    fn read(&mut self, rows: &[Arc<Series>]) -> Result<TieredSeries> {
        let data = self.read_range(rows)?;
        let start = *self.range.times.start();
        let first_two = data.buckets().take(2).map(|(_, bucket)| bucket);
        let early = first_two.filter(|bucket| bucket.first_time.saturating_sub(start) < LOOKBACK);
        let early_samples: u64 = early.map(|bucket| bucket.count).sum();
        if self.lookback <= 0 || early_samples >= 2 {
            return Ok(data);
        }

        let times = start.saturating_sub(self.lookback)..=start.saturating_sub(1);
        let cover = (self.earlier).get_or_insert_with(|| Cover::new(self.store, times, self.tier));
        let earlier = cover.read(self.store, rows)?;
        let Some(earlier) = earlier.filter(|earlier| !earlier.is_empty()) else {
            return Ok(data);
        };
        let latest = earlier.buckets().rev().take(EARLIER_SAMPLES_MAX);
        let buckets = latest.chain(data.buckets()).collect();
        Ok(TieredSeries::from_buckets(data.series, buckets))
    }

    /// Reads the finest tier, from the preferred one on, in which the series is not too long.
    fn read_range(&mut self, rows: &[Arc<Series>]) -> Result<TieredSeries> {
        if let Some(data) = self.range.read(self.store, rows)? {
            return Ok(data);
        }
        for tier in WIDTHS.into_iter().filter(|tier| *tier > self.tier) {
            let mut cover = Cover::new(self.store, self.range.times.clone(), tier);
            if let Some(data) = cover.read(self.store, rows)? {
                return Ok(data);
            }
        }
        Err(Error::TooManyPoints(SERIES_POINTS_MAX))
    }
}

impl Cover {
    fn new(store: &Store, times: RangeInclusive<i64>, tier: i64) -> Cover {
        let range = *times.start()..times.end().saturating_add(1);
        let mut blocks = store.blocks.cover(&range, tier);
        blocks.extend(store.compactor.partly_sealed());
        let decoders = std::iter::repeat_with(SampleDecoder::default);
        Cover {
            times,
            blocks: blocks.into_iter().zip(decoders).collect(),
        }
    }

    /// Returns `None` if the series has more than [`SERIES_POINTS_MAX`] samples and rollups.
    fn read(&mut self, store: &Store, rows: &[Arc<Series>]) -> Result<Option<TieredSeries>> {
        let Store { db, blocks, .. } = store;
        let times = &self.times;
        let mut data = TieredSeries::new(Arc::clone(&rows[rows.len() - 1]));

        for row in rows {
            let number = row.id.0 as u32;
            for (block, decoder) in &mut self.blocks {
                if block.width == WIDTHS[0] {
                    blocks.read_samples(db, block, decoder, number, times, &mut data.samples)?;
                } else {
                    let add = |bucket| data.push_within(times, block.width, bucket);
                    blocks.scan(db, &[*block], number, add)?;
                }
                if data.len() > SERIES_POINTS_MAX {
                    return Ok(None);
                }
            }
            let heads = [store.compactor.frozen_head(), Some(&store.head)];
            for head in heads.into_iter().flatten() {
                if head.oldest().is_some_and(|time| time <= *times.end()) {
                    let add = |bucket| data.push_within(times, 0, bucket);
                    head.scan(number, *times.start(), add);
                }
            }
        }
        Ok((data.len() <= SERIES_POINTS_MAX).then(|| data.sorted()))
    }
}
