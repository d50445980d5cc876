//! Creates blocks and rollups, and deletes old data to meet the limits.

use crate::blocks::{BATCH_BYTES, Block, Blocks, LOG, WIDTHS};
use crate::error::Result;
use crate::head::Head;
use crate::journal::Table;
use crate::{catalog, database};
use peermon_model::Kind;
use peermon_timeseries::{Bucket, Mode, Resampler, chunk};
use rusqlite::Connection;
use std::collections::BTreeSet;
use std::time::Duration;

/// Seconds that a block of each tier covers, unless it fills up sooner.
pub(crate) const SPANS: [i64; 3] = [3600, 6 * 3600, 8 * 86_400];
/// The relative sizes that the tiers keep at the size limit.
const TIER_SHARES: [i64; 3] = [4, 3, 2];
/// Events and process lists may each keep this fraction of the budget at the size limit.
const JOURNAL_DIVISOR: i64 = 12;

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

pub(crate) struct Compactor<'a> {
    pub(crate) db: &'a Connection,
    pub(crate) blocks: &'a mut Blocks,
    /// The size of the database in bytes.
    pub(crate) budget: i64,
}

impl Compactor<'_> {
    /// Replaces the log with a block that holds the samples of `head`.
    pub(crate) fn seal(&mut self, head: &Head, now: i64) -> Result<()> {
        let log: Vec<_> = self.blocks.tier(LOG).collect();
        let period = log.first().map_or(now, |log| log.period);
        let db = self.db;
        let block = self.write(WIDTHS[0], period, head.series(), |_, series| {
            let mut samples = Vec::new();
            if catalog::kind(db, series)?.is_some() {
                head.scan(series, i64::MIN, |sample| samples.push(sample));
            }
            Ok(samples)
        })?;
        self.blocks.publish(self.db, block, &log)
    }

    /// Summarises blocks once their period has ended, or sooner if they take too much space.
    pub(crate) fn roll_up(&mut self, now: i64) -> Result<()> {
        for tier in 1..WIDTHS.len() {
            let finer = self.blocks.tier(WIDTHS[tier - 1]);
            let sources: Vec<_> = finer.filter(|block| block.parent.is_none()).collect();
            let bytes: i64 = sources.iter().map(|block| block.bytes).sum();
            if let Some(oldest) = sources.first()
                && (oldest.period / SPANS[tier] != now / SPANS[tier] || bytes > self.budget / 16)
            {
                self.summarise(&sources, WIDTHS[tier])?;
            }
        }
        Ok(())
    }

    /// Deletes some data that has passed its retention. Each call deletes little, so that a clock
    /// that is briefly years ahead does not erase the history.
    pub(crate) fn expire(&mut self, limits: &Limits, now: i64) -> Result<()> {
        let cutoffs = limits
            .retention
            .map(|retention| now - retention.as_secs() as i64);
        for (width, seconds) in WIDTHS.into_iter().zip(cutoffs) {
            let cutoff = seconds.saturating_mul(1000);
            let Some(oldest) = self.oldest_deletable(width) else {
                continue;
            };
            let is_current_sibling = |block: Block| {
                block.parent.is_some() && block.parent == oldest.parent && block.last >= cutoff
            };
            if oldest.last < cutoff && !self.blocks.tier(width).any(is_current_sibling) {
                self.blocks.delete(self.db, &oldest)?;
            }
        }

        Table::Processes.expire(self.db, cutoffs[0])?;
        Table::Events.expire(self.db, cutoffs[2])
    }

    /// Deletes the oldest data of whatever exceeds its share most, until there is room to write.
    pub(crate) fn make_room(&mut self) -> Result<()> {
        let target = self.budget - (self.budget / 16).max(1 << 20);
        if database::used_bytes(self.db)? <= target {
            return Ok(());
        }

        for table in [Table::Processes, Table::Events] {
            table.shrink(self.db, self.budget / JOURNAL_DIVISOR)?;
        }
        while database::used_bytes(self.db)? > target {
            let candidates = WIDTHS
                .into_iter()
                .zip(TIER_SHARES)
                .filter_map(|(width, share)| {
                    let bytes: i64 = self.blocks.tier(width).map(|block| block.bytes).sum();
                    Some((bytes / share, self.oldest_deletable(width)?))
                });
            let Some((_, block)) = candidates.max_by_key(|(excess, _)| *excess) else {
                break;
            };
            self.blocks.delete(self.db, &block)?;
        }
        Ok(())
    }

    /// Returns the oldest block of a tier, unless it is still needed for a rollup.
    fn oldest_deletable(&self, width: i64) -> Option<Block> {
        let blocks = self.blocks.tier(width);
        blocks
            .filter(|block| block.parent.is_some() || width == WIDTHS[2])
            .min_by_key(|block| block.last)
    }

    fn summarise(&mut self, sources: &[Block], width: i64) -> Result<()> {
        let db = self.db;
        let mut series = BTreeSet::new();
        for source in sources {
            series.extend(source.numbers(db)?);
        }

        let mut block = self.write(width, sources[0].period, series, |blocks, series| {
            let mode = match catalog::kind(db, series)? {
                Some(Kind::Counter) => Mode::Counter,
                Some(_) => Mode::Gauge,
                None => return Ok(Vec::new()),
            };
            let mut resampler = Resampler::new(mode, width, 0..i64::MAX);
            blocks.scan(db, sources, series, |bucket| resampler.push(bucket))?;
            Ok(resampler.finish())
        })?;
        block.first = sources
            .iter()
            .fold(block.first, |first, source| first.min(source.first));
        self.blocks.publish(db, block, sources)
    }

    /// Writes an unpublished block, holding the buckets of only one series in memory at a time.
    fn write(
        &mut self,
        width: i64,
        period: i64,
        series: impl IntoIterator<Item = u32>,
        read: impl Fn(&Blocks, u32) -> Result<Vec<Bucket>>,
    ) -> Result<Block> {
        let mut block = Block::create(self.db, width, period)?;
        let mut series = series.into_iter().peekable();
        while series.peek().is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while bytes < BATCH_BYTES
                && let Some(number) = series.next()
            {
                let buckets = read(self.blocks, number)?;
                for bucket in &buckets {
                    block.first = block.first.min(bucket.time);
                    block.last = block.last.max(bucket.time);
                }
                let data = chunk::encode(&buckets);
                bytes += data.len();
                batch.push((number, data));
            }

            self.make_room()?;
            block.insert(self.db, &batch)?;
            block.bytes += bytes as i64;
        }
        Ok(block)
    }
}
