//! Creates blocks and rollups, and deletes old data to meet the limits.
//!
//! The work consists of short steps. The store can be read and appended to between any two, and a
//! step that fails is repeated. A block stays invisible until its last step, so after a crash it is
//! erased and written again.

use crate::blocks::{self, BATCH_BYTES, Block, Blocks, LOG, WIDTHS};
use crate::error::Result;
use crate::head::Head;
use crate::journal::Table;
use crate::store::Store;
use crate::{catalog, database};
use peermon_timeseries::{Bucket, Mode, Resampler, chunk};
use rusqlite::Connection;
use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

/// Seconds that a block of each tier covers, unless it fills up sooner.
const SPANS: [i64; 3] = [3600, 6 * 3600, 8 * 86_400];
/// The relative sizes that the tiers keep at the size limit.
const TIER_SHARES: [i64; 3] = [4, 3, 2];
/// Events and process lists may each keep this fraction of the budget at the size limit.
const JOURNAL_DIVISOR: i64 = 12;
/// Seconds after which a head is sealed if most of its series have ended, to free their memory.
const ENDED_SPAN: i64 = 60;
/// Seconds by which the clock of a node whose samples are copied here may be ahead.
const CLOCK_LEAD_MAX: i64 = 86_400;
/// Series numbers that a rollup lists at a time.
const BATCH_NUMBERS: usize = 256;

/// How much a store keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The retention of samples, of 1-minute rollups and of 1-hour rollups. Process lists are kept
    /// as long as samples, and events as long as 1-hour rollups.
    pub retention: [Duration; 3],
    /// The size of all files in the directory, in bytes.
    pub size_max: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            retention: [2, 60, 730].map(|days| Duration::from_hours(days * 24)),
            size_max: 1 << 30,
        }
    }
}

/// The work in progress.
#[derive(Debug, Default)]
pub(crate) struct Compactor {
    /// The time of the last save, in Unix seconds. No work is due before the first.
    now: Option<i64>,
    frozen: Option<Frozen>,
    writer: Option<Writer>,
    is_expiry_due: bool,
}

/// A former head and its log. Its series move into a block one batch at a time.
#[derive(Debug)]
struct Frozen {
    head: Head,
    log: Block,
}

/// A block that is being written.
#[derive(Debug)]
struct Writer {
    block: Block,
    /// The blocks to summarise, or the log of the frozen head.
    sources: Vec<Block>,
    /// The next series to encode.
    numbers: VecDeque<u32>,
    /// The number from which the sources have further series, if they may have any.
    unlisted: Option<u32>,
    /// The chunks of the next transaction.
    batch: Vec<(u32, Vec<u8>)>,
    batch_bytes: usize,
}

impl Compactor {
    /// Replays the logs, and returns the compactor and the head. There are two logs if the store
    /// was closed during a seal.
    pub(crate) fn restore(db: &Connection, blocks: &Blocks) -> Result<(Compactor, Head)> {
        let mut compactor = Compactor::default();
        let mut logs: Vec<_> = blocks.tier(LOG).collect();
        let head = logs.pop().map(|log| Head::restore(db, blocks, &log));
        if let Some(log) = logs.pop() {
            let head = Head::restore(db, blocks, &log)?;
            compactor.frozen = Some(Frozen { head, log });
        }
        Ok((compactor, head.transpose()?.unwrap_or_default()))
    }

    /// Returns the samples of a seal that are still in memory.
    pub(crate) fn frozen_head(&self) -> Option<&Head> {
        self.frozen.as_ref().map(|frozen| &frozen.head)
    }

    /// Returns the invisible block that has the other samples of a seal.
    pub(crate) fn partly_sealed(&self) -> Option<Block> {
        let writer = self.writer.as_ref().filter(|writer| writer.is_seal());
        writer.map(|writer| writer.block)
    }
}

impl Store {
    /// Compresses, summarises and deletes older data, as far as that was due at the last save. It
    /// stops soon after `deadline`, but always advances. Returns whether work may remain.
    pub fn maintain(&mut self, deadline: Instant) -> Result<bool> {
        let Some(now) = self.compactor.now else {
            return Ok(false);
        };
        while self.step(now, deadline)? {
            if Instant::now() >= deadline {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the log for the head's unsaved samples. If a seal is due, it first freezes the head
    /// and starts another.
    pub(crate) fn prepare_log(&mut self, now: i64) -> Result<Block> {
        self.compactor.now = Some(now);
        // Maintenance keeps twice this much free, unless the limit has been lowered.
        let room = self.headroom() / 2;
        while database::used_bytes(&self.db)? > self.budget - room
            && (self.free_space()? || self.evict_unsummarised()?)
        {}
        database::limit_size(&self.db, self.budget)?;

        let Some(log) = self.blocks.tier(LOG).last() else {
            return self.start_log(now);
        };
        if self.head.is_broken() {
            // Nothing can be saved before the head is frozen, so an earlier seal has to end now.
            while self.compactor.frozen.is_some() {
                self.maintain(Instant::now())?;
            }
        }
        let is_due = self.is_head_full()
            || self.head.is_broken()
            || log.period / SPANS[0] != now / SPANS[0]
            || (self.head.is_mostly_ended() && now >= log.period + ENDED_SPAN);
        if !is_due || self.compactor.frozen.is_some() {
            return Ok(log);
        }

        // A head that may not fit into the log is durable once it is sealed, which makes room.
        if !self.head.is_broken() && self.head.bytes() <= room {
            self.write_log(&log, now)?;
        }
        let next_log = self.start_log(now)?;
        let head = std::mem::take(&mut self.head);
        self.compactor.frozen = Some(Frozen { head, log });
        Ok(next_log)
    }

    fn start_log(&mut self, now: i64) -> Result<Block> {
        let log = Block::create(&self.db, LOG, now)?;
        self.blocks.publish(&self.db, log, &[])?;
        Ok(log)
    }

    /// Does the most urgent piece of work. Returns false if there is none.
    fn step(&mut self, now: i64, deadline: Instant) -> Result<bool> {
        if self.free_space()? {
            return Ok(true);
        }

        if self.compactor.writer.is_some() {
            self.continue_block(deadline)?;
        } else if let Some(frozen) = &self.compactor.frozen {
            let mut writer = Writer::new(&self.db, WIDTHS[0], vec![frozen.log])?;
            writer.numbers = frozen.head.series().collect();
            writer.unlisted = None;
            self.compactor.writer = Some(writer);
        } else if let Some(writer) = self.start_rollup(now)? {
            self.compactor.writer = Some(writer);
        } else if self.compactor.is_expiry_due {
            self.expire(now)?;
            self.compactor.is_expiry_due = false;
        } else {
            return self.catalog.reduce_backlog(&self.db);
        }
        Ok(true)
    }

    /// Encodes more series, writes a full batch, or publishes the complete block.
    fn continue_block(&mut self, deadline: Instant) -> Result<()> {
        let Compactor { frozen, writer, .. } = &mut self.compactor;
        let Some(writer) = writer else {
            return Ok(());
        };
        let head = frozen.as_mut().filter(|_| writer.is_seal());
        let head = head.map(|frozen| &mut frozen.head);

        if writer.needs_chunks() {
            writer.encode(&self.db, &self.blocks, head.as_deref(), deadline)
        } else if !writer.batch.is_empty() {
            writer.write_batch(&self.db, head)
        } else {
            self.blocks
                .publish(&self.db, writer.block, &writer.sources)?;
            if writer.is_seal() {
                self.compactor.frozen = None;
                self.compactor.is_expiry_due = true;
            }
            self.compactor.writer = None;
            Ok(())
        }
    }

    /// Starts to summarise blocks whose period has ended, or that take too much space.
    fn start_rollup(&self, now: i64) -> Result<Option<Writer>> {
        for tier in 1..WIDTHS.len() {
            let finer = self.blocks.tier(WIDTHS[tier - 1]);
            let sources: Vec<_> = finer.filter(|block| block.parent.is_none()).collect();
            let bytes: i64 = sources.iter().map(|block| block.bytes).sum();
            if let Some(oldest) = sources.first()
                && (oldest.period / SPANS[tier] != now / SPANS[tier] || bytes > self.budget / 16)
            {
                return Writer::new(&self.db, WIDTHS[tier], sources).map(Some);
            }
        }
        Ok(None)
    }

    /// Deletes some data that has passed its retention.
    fn expire(&mut self, now: i64) -> Result<()> {
        let retention = self.limits.retention;
        let cutoffs =
            [0, 1, 2].map(|tier| self.cutoff(tier, now, retention[tier].as_secs() as i64));
        for (tier, width) in WIDTHS.into_iter().enumerate() {
            let cutoff = cutoffs[tier].saturating_mul(1000);
            let end = |block: &Block| plausible_end(block, tier, now);
            let Some(oldest) = self.deletable(width).min_by_key(end) else {
                continue;
            };
            let is_current_sibling = |block: Block| {
                block.parent.is_some()
                    && block.parent == oldest.parent
                    && end(&block) >= cutoff
                    && !is_far_ahead(block.first, now)
            };
            if end(&oldest) < cutoff && !self.blocks.tier(width).any(is_current_sibling) {
                self.blocks.delete(&self.db, &oldest)?;
            }
        }

        Table::Processes.expire(&self.db, cutoffs[0])?;
        Table::Events.expire(&self.db, cutoffs[2])
    }

    /// Returns the Unix second before which data is older than `retention` seconds.
    ///
    /// Only periods of `tier` in which the store was in use count. A clock that jumps ahead, even
    /// across a restart, therefore ages the data by at most one such period.
    pub(crate) fn cutoff(&self, tier: usize, now: i64, retention: i64) -> i64 {
        let widths = std::iter::once(&LOG).chain(&WIDTHS[..=tier]);
        let blocks = widths.flat_map(|width| self.blocks.tier(*width));
        let starts = BTreeSet::from_iter(blocks.map(|block| block.period));

        let mut position = now;
        let mut remaining = retention;
        for &start in starts.range(..now).rev() {
            let in_use = (position - start).min(SPANS[tier]);
            if in_use >= remaining {
                break;
            }
            remaining -= in_use;
            position = start;
        }
        position.saturating_sub(remaining)
    }

    /// Returns the bytes of the budget that are kept free for writing.
    fn headroom(&self) -> i64 {
        (self.budget / 16).max(1 << 20)
    }

    /// Erases a part of a deleted block. If there is none and room is short, it deletes the oldest
    /// data of whatever exceeds its share most. Returns false if there is nothing to do.
    fn free_space(&mut self) -> Result<bool> {
        let in_progress = self.compactor.writer.as_ref().map(|writer| writer.block.id);
        if blocks::erase_some(&self.db, in_progress)? {
            return Ok(true);
        }

        let target = self.budget - self.headroom();
        if database::used_bytes(&self.db)? <= target {
            return Ok(false);
        }
        for table in [Table::Processes, Table::Events] {
            table.shrink(&self.db, self.budget / JOURNAL_DIVISOR)?;
        }
        if database::used_bytes(&self.db)? <= target {
            return Ok(false);
        }

        let candidates = WIDTHS
            .into_iter()
            .zip(TIER_SHARES)
            .filter_map(|(width, share)| {
                let bytes: i64 = self.blocks.tier(width).map(|block| block.bytes).sum();
                Some((bytes / share, self.oldest_deletable(width)?))
            });
        let Some((_, block)) = candidates.max_by_key(|(excess, _)| *excess) else {
            return Ok(false);
        };
        self.blocks.evict(&self.db, &block)?;
        Ok(true)
    }

    /// Deletes the oldest block that still needs a rollup. With no room to write that rollup, the
    /// store would otherwise never record again. Returns false if there is none.
    fn evict_unsummarised(&mut self) -> Result<bool> {
        let sources = self.compactor.writer.iter().flat_map(|w| &w.sources);
        let in_use = BTreeSet::from_iter(sources.map(|block| block.id));
        let blocks = WIDTHS.into_iter().flat_map(|width| self.blocks.tier(width));
        let unused = blocks.filter(|block| !in_use.contains(&block.id));
        let Some(block) = unused.min_by_key(|block| block.last) else {
            return Ok(false);
        };
        self.blocks.evict(&self.db, &block)?;
        Ok(true)
    }

    /// Returns the oldest block of a tier, unless it is still needed for a rollup.
    fn oldest_deletable(&self, width: i64) -> Option<Block> {
        self.deletable(width).min_by_key(|block| block.last)
    }

    fn deletable(&self, width: i64) -> impl Iterator<Item = Block> {
        let blocks = self.blocks.tier(width);
        blocks.filter(move |block| block.parent.is_some() || width == WIDTHS[2])
    }
}

/// Returns the end of a block in Unix milliseconds, ignoring samples from a clock that was far
/// ahead. They would keep the block and its siblings from expiring.
fn plausible_end(block: &Block, tier: usize, now: i64) -> i64 {
    match is_far_ahead(block.last, now) {
        true => block.first.saturating_add(SPANS[tier] * 1000),
        false => block.last,
    }
}

pub(crate) fn is_far_ahead(millis: i64, now: i64) -> bool {
    millis / 1000 > now + CLOCK_LEAD_MAX
}

impl Writer {
    /// Creates an invisible block. There must be at least one source.
    fn new(db: &Connection, width: i64, sources: Vec<Block>) -> Result<Writer> {
        let mut block = Block::create(db, width, sources[0].period)?;
        for source in sources.iter().filter(|source| source.width != LOG) {
            block.first = block.first.min(source.first);
        }
        Ok(Writer {
            block,
            sources,
            numbers: VecDeque::new(),
            unlisted: Some(0),
            batch: Vec::new(),
            batch_bytes: 0,
        })
    }

    fn is_seal(&self) -> bool {
        self.block.width == WIDTHS[0]
    }

    /// Returns whether series remain and the batch has room for them.
    fn needs_chunks(&self) -> bool {
        let has_series = !self.numbers.is_empty() || self.unlisted.is_some();
        has_series && self.batch_bytes < BATCH_BYTES
    }

    /// Adds chunks to the batch, from `head` for a seal and otherwise from the sources. Only one
    /// series is decoded at a time.
    fn encode(
        &mut self,
        db: &Connection,
        blocks: &Blocks,
        head: Option<&Head>,
        deadline: Instant,
    ) -> Result<()> {
        while self.needs_chunks() {
            if let Some(&number) = self.numbers.front() {
                let buckets = self.read(db, blocks, head, number)?;
                self.add(number, &buckets);
                self.numbers.pop_front();
            } else if let Some(from) = self.unlisted {
                self.list(db, from)?;
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        Ok(())
    }

    /// Queues the lowest numbers from `from` on that any source has.
    fn list(&mut self, db: &Connection, from: u32) -> Result<()> {
        let mut numbers = BTreeSet::new();
        for source in &self.sources {
            numbers.extend(source.numbers_from(db, from, BATCH_NUMBERS)?);
        }
        self.numbers = numbers.into_iter().take(BATCH_NUMBERS).collect();
        self.unlisted = self.numbers.back().and_then(|last| last.checked_add(1));
        Ok(())
    }

    /// Returns the contents of a chunk, which is empty if the series has been deleted.
    fn read(
        &self,
        db: &Connection,
        blocks: &Blocks,
        head: Option<&Head>,
        number: u32,
    ) -> Result<Vec<Bucket>> {
        let Some(kind) = catalog::kind(db, number)? else {
            return Ok(Vec::new());
        };
        if let Some(head) = head {
            let mut samples = Vec::new();
            head.scan(number, i64::MIN, |sample| samples.push(sample));
            return Ok(samples);
        }

        let mut resampler = Resampler::new(Mode::Rollup(kind), self.block.width, 0..i64::MAX);
        blocks.scan(db, &self.sources, number, |bucket| resampler.push(bucket))?;
        Ok(resampler.finish())
    }

    fn add(&mut self, number: u32, buckets: &[Bucket]) {
        if buckets.is_empty() {
            return;
        }
        for bucket in buckets {
            self.block.first = self.block.first.min(bucket.first_time);
            self.block.last = self.block.last.max(bucket.time);
        }
        let data = chunk::encode(buckets);
        self.batch_bytes += data.len();
        self.batch.push((number, data));
    }

    /// Writes the batch. In a seal, its series leave `head`, so that reads find them only once.
    fn write_batch(&mut self, db: &Connection, head: Option<&mut Head>) -> Result<()> {
        self.block.bytes += self.block.insert(db, &self.batch)?;
        self.batch_bytes = 0;
        if let Some(head) = head {
            for (number, _) in &self.batch {
                head.remove(*number);
            }
        }
        self.batch.clear();
        Ok(())
    }
}
