//! The store's interface.

use crate::blocks::{self, Block, Blocks, LOG, WIDTHS};
use crate::catalog::{self, Catalog, Restored, SeriesFilter};
use crate::compaction::{Compactor, Limits, SPANS};
use crate::database;
use crate::error::{Error, Result};
use crate::head::Head;
use crate::journal::{self, EventFilter, EventPage, Journal, ProcessList, Table};
use crate::origin;
use peermon_api::JournalEvent;
use peermon_model::{Kind, NodeId, Point, Series, Timestamp, float};
use peermon_timeseries::{Bucket, Mode, Resampler};
use rusqlite::Connection;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The head becomes a block at this size, or at a sixteenth of the size limit if that is less.
const HEAD_BYTES_TARGET: i64 = 8 << 20;
/// Samples are dropped at this size, which the head reaches only if it cannot be saved.
const HEAD_BYTES_MAX: i64 = 32 << 20;
/// The store holds one series for this many bytes of its size limit.
const BYTES_PER_SERIES: i64 = 2048;
/// Another node may append samples of this fraction of the size limit in each [`QUOTA_PERIOD`], so
/// that it cannot replace this node's history with its own.
const AUTHOR_BYTES_DIVISOR: i64 = 4;
const QUOTA_PERIOD: i64 = 12 * 3600;
/// Milliseconds before a range in which to look for the base of a counter's first rate.
const RATE_LOOKBACK: i64 = 3_600_000;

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
                // Dividing would turn an end marker into an ordinary NaN.
                _ if bucket.count == 1 => bucket.sum,
                Kind::Counter => bucket.max,
                Kind::Gauge => bucket.mean(),
            };
            (Timestamp::from_millis(bucket.time), value)
        })
    }

    /// Like [`SeriesData::samples`], without end markers.
    pub fn measurements(&self) -> impl Iterator<Item = (Timestamp, f64)> {
        self.samples().filter(|(_, value)| !float::is_stale(*value))
    }
}

/// The history of one node. Appended data is readable at once, and durable after [`Store::save`].
///
/// Methods fail if the file cannot be read or written. The store remains usable afterwards, unless
/// [`Error::is_corruption`] is true.
#[derive(Debug)]
pub struct Store {
    db: Connection,
    directory: PathBuf,
    limits: Limits,
    budget: i64,
    catalog: Catalog,
    blocks: Blocks,
    head: Head,
    journal: Journal,
    /// The bytes of samples that each other node has appended in `quota_period`.
    appended: HashMap<NodeId, i64>,
    quota_period: i64,
    dropped: u64,
}

impl Store {
    /// Opens or creates the store in `directory`.
    pub fn open(directory: &Path, limits: Limits) -> Result<Store> {
        let db = database::open(directory)?;
        let mut blocks = Blocks::default();
        blocks.reload(&db)?;
        Ok(Store {
            head: Head::restore(&db, &blocks)?,
            db,
            directory: directory.into(),
            limits,
            budget: database::budget(directory, limits.size_max),
            catalog: Catalog::default(),
            blocks,
            journal: Journal::default(),
            appended: HashMap::new(),
            quota_period: 0,
            dropped: 0,
        })
    }

    /// Appends samples and end markers. A flood is thinned to about one sample per series and
    /// second. Reuse the `Arc` of each series, and use it with only one [`origin`].
    ///
    /// If new series cannot be registered, the samples of the others are still appended.
    pub fn append(&mut self, origin: &str, points: &[Point]) -> Result<()> {
        let series_max = self.budget / BYTES_PER_SERIES;
        let registered = self.catalog.register(&self.db, origin, points, series_max);
        let author = origin::author(origin);
        let before = self.head.bytes();
        let bytes_max = author.map_or(HEAD_BYTES_MAX, |author| {
            let appended = self.appended.get(&author).copied().unwrap_or_default();
            HEAD_BYTES_MAX.min(before + self.budget / AUTHOR_BYTES_DIVISOR - appended)
        });

        for point in points {
            match self.catalog.number(&point.series) {
                Some(number) if self.head.bytes() < bytes_max => {
                    self.head.push(number, point.time, point.value);
                }
                _ => self.dropped += 1,
            }
        }
        if let Some(author) = author {
            *self.appended.entry(author).or_default() += self.head.bytes() - before;
        }
        registered
    }

    /// Deletes everything that these nodes have sent. Their most recent samples become unreadable at
    /// once, and leave the file within an hour. It reads whole tables, so call it rarely.
    pub fn withdraw(&mut self, authors: &BTreeSet<NodeId>) -> Result<()> {
        self.journal.withdraw(authors);
        self.catalog = Catalog::default();
        let db = &self.db;
        let all = "SELECT origin FROM series UNION SELECT origin FROM events
                   UNION SELECT origin FROM processes";
        let mut origins: Vec<String> = (db.prepare(all)?)
            .query_map([], |row| row.get(0))?
            .collect::<rusqlite::Result<_>>()?;
        origins.retain(|origin| origin::author(origin).is_some_and(|id| authors.contains(&id)));

        for origin in origins {
            Table::Events.withdraw(db, &origin)?;
            Table::Processes.withdraw(db, &origin)?;
            let numbers: Vec<u32> = db
                .prepare("SELECT id FROM series WHERE origin = ?")?
                .query_map([&origin], |row| row.get(0))?
                .collect::<rusqlite::Result<_>>()?;
            for number in numbers {
                blocks::erase_series(db, number)?;
                db.execute("DELETE FROM series WHERE id = ?", [number])?;
            }
        }
        Ok(())
    }

    /// Saves events, ignoring exact duplicates. After an error, [`Store::save`] tries again.
    pub fn append_events(&mut self, origin: &str, events: Vec<JournalEvent>) -> Result<()> {
        if events.is_empty() {
            return Ok(());
        }
        for event in events {
            self.dropped += u64::from(!self.journal.push_event(origin, event));
        }
        self.journal.save_events(&self.db)
    }

    /// Appends a process list. The newest one in every 15 s is kept.
    pub fn append_processes(&mut self, origin: &str, list: ProcessList) {
        self.dropped += u64::from(!self.journal.push_list(origin, list));
    }

    /// Writes all appended data, and compresses, summarises and deletes older data when it is due.
    pub fn save(&mut self, now: i64) -> Result<()> {
        self.budget = database::budget(&self.directory, self.limits.size_max);
        if std::mem::replace(&mut self.quota_period, now / QUOTA_PERIOD) != self.quota_period {
            self.appended.clear();
        }

        let db = &self.db;
        let log = self.blocks.tier(LOG).next();
        let should_seal = self.is_head_full()
            || self.head.is_broken()
            || log.is_some_and(|log| log.period / SPANS[0] != now / SPANS[0]);

        let mut compactor = Compactor {
            db,
            blocks: &mut self.blocks,
            budget: self.budget,
        };
        blocks::erase_unused(db)?;
        compactor.make_room()?;
        database::limit_size(db, self.budget)?;
        if should_seal {
            compactor.seal(&self.head, now)?;
            (self.head, self.catalog) = Default::default();
            blocks::erase_unused(db)?;
            compactor.roll_up(now)?;
            compactor.expire(&self.limits, now)?;
        }

        let log = match log.filter(|_| !should_seal) {
            Some(log) => log,
            None => {
                let log = Block::create(db, LOG, now)?;
                self.blocks.publish(db, log, &[])?;
                log
            }
        };
        self.head.save(db, &log, now)?;
        self.journal.save_events(db)?;
        self.journal.save_lists(db)
    }

    /// Waits until saved data would survive a power failure.
    pub fn sync(&self) -> Result<()> {
        database::checkpoint(&self.db)
    }

    /// Returns the series that have data in the range, using the coarsest tier that fits the step.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TooManyPoints`] if the result has more than `points_max` buckets.
    pub fn read(&mut self, query: &RangeQuery, points_max: usize) -> Result<Vec<SeriesData>> {
        self.read_series(query, Restored::Include, points_max)
    }

    /// Like [`Store::read`], but without the samples that were restored from replicas. Use it for
    /// data that is passed on as this node's own, and so could not be withdrawn.
    pub fn read_own(&mut self, query: &RangeQuery, points_max: usize) -> Result<Vec<SeriesData>> {
        self.read_series(query, Restored::Omit, points_max)
    }

    fn read_series(
        &mut self,
        query: &RangeQuery,
        restored: Restored,
        points_max: usize,
    ) -> Result<Vec<SeriesData>> {
        let selection = self.catalog.select(&self.db, &query.filter, restored)?;
        let mut reader = Reader::new(self, query, points_max);
        for series in selection.iter() {
            reader.add(Arc::clone(series), 0)?;
        }
        Ok(reader.result)
    }

    /// Like [`Store::read`], for a query that a client or a peer has chosen. The description of
    /// each series counts towards `points_max`, so the result takes at most 40 bytes per point.
    ///
    /// # Errors
    ///
    /// Also returns [`Error::TimedOut`] at `deadline`.
    pub fn read_untrusted(
        &self,
        query: &RangeQuery,
        points_max: usize,
        deadline: Instant,
    ) -> Result<Vec<SeriesData>> {
        let mut reader = Reader::new(self, query, points_max);
        catalog::scan(
            &self.db,
            &query.filter,
            Restored::Include,
            Some(deadline),
            |series| {
                let weight = series.memory_bytes().div_ceil(size_of::<Bucket>());
                reader.add(series, weight)
            },
        )?;
        reader.result.sort_by_key(|data| data.series.id);
        Ok(reader.result)
    }

    /// Returns the end of a range that starts at `from` and holds at most about `points` samples
    /// or rollups. Periods without data do not count.
    pub fn page_end(
        &mut self,
        filter: &SeriesFilter,
        from: Timestamp,
        points: usize,
    ) -> Result<Timestamp> {
        let from = ceil_millis(from);
        let series = self.catalog.select(&self.db, filter, Restored::Omit)?.len();
        let buckets = (points / series.max(1)).max(1) as i64;
        let cover = self.blocks.cover(&(from..i64::MAX), WIDTHS[0]);
        let starts = cover.iter().map(|block| (block.first, block.width));
        let ends = starts
            .chain(self.head.oldest().map(|oldest| (oldest, WIDTHS[0])))
            .map(|(first, width)| first.max(from).saturating_add(buckets * width));
        Ok(Timestamp::from_millis(ends.min().unwrap_or(i64::MAX)))
    }

    /// Lists stored series.
    pub fn series(&mut self, filter: &SeriesFilter) -> Result<Arc<[Arc<Series>]>> {
        self.catalog.select(&self.db, filter, Restored::Include)
    }

    /// Returns the matching events of all origins, newest first.
    pub fn search_events(&self, filter: &EventFilter) -> Result<EventPage> {
        journal::search(&self.db, filter)
    }

    /// Returns the local events from the time `from` on, oldest first.
    pub fn events_since(&self, from: Timestamp) -> Result<EventPage> {
        journal::since(&self.db, from)
    }

    /// Like [`Store::events_since`], but in the order of storage and after the event `id`.
    pub fn events_after(&self, id: i64, from: Timestamp) -> Result<EventPage> {
        journal::after(&self.db, id, from)
    }

    /// Returns the process lists of the node with this [`origin::name`] in `range`, oldest first.
    pub fn processes(&self, origin: &str, range: Range<i64>) -> Result<Vec<ProcessList>> {
        self.journal.lists(&self.db, origin, range)
    }

    /// Returns the process list that is closest to `time` and less than 15 s later.
    pub fn processes_near(&self, origin: &str, time: i64) -> Result<Option<ProcessList>> {
        self.journal.list_near(&self.db, origin, time)
    }

    /// Returns the time of the last save, which may be from before a restart.
    pub fn saved_at(&self) -> Option<i64> {
        self.head.saved_at()
    }

    /// Returns whether so many samples are in memory that the next save will compress them.
    pub fn is_head_full(&self) -> bool {
        self.head.bytes() > HEAD_BYTES_TARGET.min(self.budget / 16)
    }

    /// Returns whether a read has skipped data with a wrong checksum.
    pub fn is_damaged(&self) -> bool {
        self.blocks.is_damaged()
    }

    /// Returns the bytes of the file that hold data. The rest is reused before the file grows.
    pub fn used_bytes(&self) -> Result<u64> {
        Ok(database::used_bytes(&self.db)? as u64)
    }

    /// Returns how many samples, events and process lists were dropped since the last call.
    pub fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }
}

/// Collects the result of a [`RangeQuery`].
struct Reader<'a> {
    store: &'a Store,
    query: &'a RangeQuery,
    /// The first millisecond to read, and the blocks from then on.
    gauges: (i64, Vec<Block>),
    counters: (i64, Vec<Block>),
    points: usize,
    points_max: usize,
    result: Vec<SeriesData>,
}

impl<'a> Reader<'a> {
    fn new(store: &'a Store, query: &'a RangeQuery, points_max: usize) -> Reader<'a> {
        let range = query.range_millis();
        let step = query.step_millis();
        let width = WIDTHS
            .into_iter()
            .rfind(|width| step > 0 && step % width == 0);
        let lookback = if step > 0 { RATE_LOOKBACK } else { 0 };
        let cover = |from| {
            let blocks = store
                .blocks
                .cover(&(from..range.end), width.unwrap_or(WIDTHS[0]));
            (from, blocks)
        };
        Reader {
            store,
            query,
            gauges: cover(range.start),
            counters: cover(range.start.saturating_sub(lookback)),
            points: 0,
            points_max,
            result: Vec::new(),
        }
    }

    /// Reads a series. If it has data, it counts as `weight` points in addition to its buckets.
    fn add(&mut self, series: Arc<Series>, weight: usize) -> Result<()> {
        let Store {
            db, blocks, head, ..
        } = self.store;
        let (from, cover) = match series.kind {
            Kind::Counter => &self.counters,
            _ => &self.gauges,
        };
        let number = series.id.0 as u32;

        // One series alone can be much larger than the limit.
        let room = self.points_max - self.points;
        let mut resampler = self.query.resampler(series.kind);
        let mut push = |bucket| {
            if resampler.bucket_count() <= room {
                resampler.push(bucket);
            }
        };
        blocks.scan(db, cover, number, &mut push)?;
        if head
            .oldest()
            .is_some_and(|t| t < self.query.range_millis().end)
        {
            head.scan(number, *from, &mut push);
        }

        match resampler.bucket_count() {
            0 => return Ok(()),
            count if count + weight > room => return Err(Error::TooManyPoints(self.points_max)),
            _ => {}
        }
        let mut buckets = resampler.finish();
        buckets.shrink_to_fit();
        self.points += buckets.len() + weight;
        self.result.push(SeriesData { series, buckets });
        Ok(())
    }
}
