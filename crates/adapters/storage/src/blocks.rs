//! Blocks: immutable sets of chunks, one per series, for one period at one resolution.
//!
//! A rollup is the parent of the blocks that it summarises. All children of a block are deleted
//! together, so a query reads either a block or its children and never counts a sample twice.

use crate::error::Result;
use peermon_timeseries::chunk::SampleDecoder;
use peermon_timeseries::{Bucket, chunk};
use rusqlite::types::Null;
use rusqlite::{Connection, OptionalExtension, params};
use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::ops::{Range, RangeInclusive};

/// The width of the block that holds the saved parts of the head.
pub(crate) const LOG: i64 = 0;
/// Milliseconds per bucket in each tier. The first holds samples, which have about this interval.
pub(crate) const WIDTHS: [i64; 3] = [1000, 60_000, 3_600_000];
/// Data per transaction, which bounds the write-ahead log.
pub(crate) const BATCH_BYTES: usize = 128 << 10;
/// A shorter time column takes little more space than a reference to it.
const SHARED_TIMES_BYTES_MIN: usize = 24;
const INSERT_CHUNK: &str = "INSERT INTO chunks VALUES (? << 32 | ?, ?, ?, ?)";

/// A row of the `blocks` table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Block {
    pub(crate) id: i64,
    pub(crate) width: i64,
    /// When writing began, in Unix seconds.
    pub(crate) period: i64,
    /// The times of the oldest and the newest sample, in Unix milliseconds.
    pub(crate) first: i64,
    pub(crate) last: i64,
    pub(crate) bytes: i64,
    pub(crate) parent: Option<i64>,
}

impl Block {
    /// Creates a block that is invisible until [`Blocks::publish`].
    pub(crate) fn create(db: &Connection, width: i64, period: i64) -> Result<Block> {
        db.execute(
            "INSERT INTO blocks (width, live, period) VALUES (?, 0, ?)",
            [width, period],
        )?;
        let id = db.last_insert_rowid();
        Ok(Block {
            id,
            width,
            period,
            first: i64::MAX,
            last: i64::MIN,
            bytes: 0,
            parent: None,
        })
    }

    /// Adds numbered chunks in one transaction, and returns the bytes that they take.
    ///
    /// Series that are sampled together have the same times. These are stored once per block, so
    /// a constant takes a few bytes however irregular its times are.
    pub(crate) fn insert(&self, db: &Connection, chunks: &[(u32, Vec<u8>)]) -> Result<i64> {
        let mut uses: HashMap<&[u8], usize> = HashMap::new();
        for (_, data) in chunks {
            *uses.entry(chunk::split_times(data).0).or_default() += 1;
        }

        let transaction = db.unchecked_transaction()?;
        let mut bytes = 0;
        let mut shared = HashMap::new();
        for (times, count) in uses {
            if times.len() >= SHARED_TIMES_BYTES_MIN {
                let id = checksum(times);
                let stored: Option<Vec<u8>> = db
                    .prepare_cached("SELECT data FROM time_columns WHERE id = ? << 32 | ?")?
                    .query_row([self.id, id], |row| row.get(0))
                    .optional()?;
                match stored {
                    Some(stored) if stored == times => {}
                    None if count > 1 => {
                        db.prepare_cached("INSERT INTO time_columns VALUES (? << 32 | ?, ?)")?
                            .execute(params![self.id, id, times])?;
                        bytes += times.len();
                    }
                    _ => continue,
                }
                shared.insert(times, id);
            }
        }

        for (number, data) in chunks {
            let (times, values) = chunk::split_times(data);
            let id = shared.get(times);
            let stored = if id.is_some() { values } else { data };
            db.prepare_cached(INSERT_CHUNK)?.execute(params![
                self.id,
                number,
                checksum(data),
                id,
                stored
            ])?;
            bytes += stored.len();
        }
        transaction.commit()?;
        Ok(bytes as i64)
    }

    /// Adds an entry to the log, within the caller's transaction.
    pub(crate) fn insert_entry(&self, db: &Connection, sequence: u32, data: &[u8]) -> Result<()> {
        db.prepare_cached(INSERT_CHUNK)?.execute(params![
            self.id,
            sequence,
            checksum(data),
            Null,
            data
        ])?;
        Ok(())
    }

    /// Lists the numbers of the chunks in ascending order.
    pub(crate) fn numbers(&self, db: &Connection) -> Result<Vec<u32>> {
        let mut statement = db.prepare(
            "SELECT id & 0xffffffff FROM chunks
             WHERE id >= ?1 << 32 AND id < (?1 + 1) << 32 ORDER BY id",
        )?;
        let numbers = statement.query_map([self.id], |row| row.get(0))?;
        Ok(numbers.collect::<rusqlite::Result<_>>()?)
    }

    /// Like [`Block::numbers`], for at most `count` numbers from `first` on.
    pub(crate) fn numbers_from(
        &self,
        db: &Connection,
        first: u32,
        count: usize,
    ) -> Result<Vec<u32>> {
        let mut statement = db.prepare_cached(
            "SELECT id & 0xffffffff FROM chunks
             WHERE id >= (?1 << 32 | ?2) AND id < (?1 + 1) << 32 ORDER BY id",
        )?;
        let numbers = statement.query_map(params![self.id, first], |row| row.get(0))?;
        Ok(numbers.take(count).collect::<rusqlite::Result<_>>()?)
    }
}

/// The list of live blocks, in order of creation.
#[derive(Debug, Default)]
pub(crate) struct Blocks {
    live: Vec<Block>,
    damaged: Cell<u64>,
}

impl Blocks {
    pub(crate) fn reload(&mut self, db: &Connection) -> Result<()> {
        let mut statement = db.prepare(
            "SELECT id, width, period, first, last, bytes, parent FROM blocks
             WHERE live ORDER BY id",
        )?;
        let rows = statement.query_map([], |row| {
            let (id, width, period, first, last, bytes, parent) = row.try_into()?;
            Ok(Block {
                id,
                width,
                period,
                first,
                last,
                bytes,
                parent,
            })
        })?;
        self.live = rows.collect::<rusqlite::Result<_>>()?;
        Ok(())
    }

    pub(crate) fn tier(&self, width: i64) -> impl Iterator<Item = Block> {
        self.live
            .iter()
            .copied()
            .filter(move |block| block.width == width)
    }

    /// Returns the times of the samples in all blocks, in Unix milliseconds.
    pub(crate) fn times(&self) -> Option<RangeInclusive<i64>> {
        let filled = || self.live.iter().filter(|block| block.first <= block.last);
        let first = filled().map(|block| block.first).min()?;
        let last = filled().map(|block| block.last).max()?;
        Some(first..=last)
    }

    /// Returns the blocks that cover `range` once, in the order of measurement. They have `width`
    /// where possible, are finer where no rollup exists yet, and coarser where data has expired.
    pub(crate) fn cover(&self, range: &Range<i64>, width: i64) -> Vec<Block> {
        let overlaps = |block: &Block| block.first < range.end && block.last >= range.start;
        let mut cover: Vec<Block> = Vec::new();
        let mut expanded = HashSet::new();
        for tier in WIDTHS.into_iter().rev() {
            for block in self.tier(tier).filter(overlaps) {
                if block
                    .parent
                    .is_some_and(|parent| !expanded.contains(&parent))
                {
                    continue;
                }
                if tier > width && self.live.iter().any(|child| child.parent == Some(block.id)) {
                    expanded.insert(block.id);
                } else {
                    cover.push(block);
                }
            }
        }
        cover
    }

    /// Returns a chunk, or `None` if it is absent or fails its checksum.
    pub(crate) fn chunk(
        &self,
        db: &Connection,
        block: &Block,
        number: u32,
    ) -> Result<Option<Vec<u8>>> {
        let mut statement = db.prepare_cached(
            "SELECT checksum, chunks.data, time_columns.data FROM chunks
             LEFT JOIN time_columns ON time_columns.id = ?1 << 32 | times
             WHERE chunks.id = ?1 << 32 | ?2",
        )?;
        let row: Option<(i64, Vec<u8>, Option<Vec<u8>>)> = statement
            .query_row(params![block.id, number], |row| row.try_into())
            .optional()?;
        let Some((expected, mut data, times)) = row else {
            return Ok(None);
        };

        if let Some(times) = times {
            data = [times, data].concat();
        }
        if checksum(&data) != expected {
            self.damaged.set(self.damaged.get() + 1);
            return Ok(None);
        }
        Ok(Some(data))
    }

    /// Visits the buckets of one series in `blocks`.
    pub(crate) fn scan(
        &self,
        db: &Connection,
        blocks: &[Block],
        series: u32,
        mut visit: impl FnMut(Bucket),
    ) -> Result<()> {
        for block in blocks {
            if let Some(data) = self.chunk(db, block, series)?
                && chunk::decode(&data, &mut visit).is_none()
            {
                self.damaged.set(self.damaged.get() + 1);
            }
        }
        Ok(())
    }

    /// Appends the samples that one series has at `times` in a block of samples.
    pub(crate) fn read_samples(
        &self,
        db: &Connection,
        block: &Block,
        decoder: &mut SampleDecoder,
        series: u32,
        times: &RangeInclusive<i64>,
        samples: &mut Vec<(i64, f64)>,
    ) -> Result<()> {
        if let Some(data) = self.chunk(db, block, series)?
            && decoder.decode(&data, times, samples).is_none()
        {
            self.damaged.set(self.damaged.get() + 1);
        }
        Ok(())
    }

    /// Returns how often a read has skipped a damaged chunk.
    pub(crate) fn damaged_reads(&self) -> u64 {
        self.damaged.get()
    }

    /// Atomically makes `block` visible, as the parent of `sources` or in place of the log.
    pub(crate) fn publish(
        &mut self,
        db: &Connection,
        block: Block,
        sources: &[Block],
    ) -> Result<()> {
        let transaction = db.unchecked_transaction()?;
        db.execute(
            "UPDATE blocks SET live = 1, first = ?, last = ?, bytes = ? WHERE id = ?",
            [block.first, block.last, block.bytes, block.id],
        )?;
        for source in sources {
            db.execute(
                "UPDATE blocks SET parent = ?, live = width > 0 WHERE id = ?",
                [block.id, source.id],
            )?;
        }
        transaction.commit()?;
        self.reload(db)
    }

    /// Like [`Blocks::delete`], and records that the size limit was the cause.
    pub(crate) fn evict(&mut self, db: &Connection, block: &Block) -> Result<()> {
        self.delete(db, block)?;
        let sql = "REPLACE INTO evictions VALUES (?, ?)";
        db.execute(sql, [block.width, block.last])?;
        Ok(())
    }

    /// Deletes a block, the other children of its parent, and all their descendants. Their space is
    /// freed by [`erase_some`].
    pub(crate) fn delete(&mut self, db: &Connection, block: &Block) -> Result<()> {
        let transaction = db.unchecked_transaction()?;
        let ids: Vec<i64> = db
            .prepare(
                "WITH RECURSIVE tree (id) AS (
                     SELECT id FROM blocks WHERE id = ? OR parent = ?
                     UNION SELECT blocks.id FROM blocks JOIN tree ON parent = tree.id)
                 UPDATE blocks SET live = 0 WHERE id IN tree RETURNING id",
            )?
            .query_map(params![block.id, block.parent], |row| row.get(0))?
            .collect::<rusqlite::Result<_>>()?;
        transaction.commit()?;

        self.live.retain(|block| !ids.contains(&block.id));
        Ok(())
    }
}

/// Frees some space of a block that was deleted or replaced, or whose writing was interrupted.
/// Returns false if there is none, apart from the block `in_progress`.
pub(crate) fn erase_some(db: &Connection, in_progress: Option<i64>) -> Result<bool> {
    let mut unused = db.prepare_cached("SELECT id FROM blocks WHERE NOT live AND id IS NOT ?")?;
    let id: Option<i64> = unused
        .query_row([in_progress], |row| row.get(0))
        .optional()?;
    let Some(id) = id else {
        return Ok(false);
    };

    // Small transactions bound the write-ahead log.
    let batch = "DELETE FROM chunks WHERE id IN
                 (SELECT id FROM chunks WHERE id >= ?1 << 32 AND id < (?1 + 1) << 32 LIMIT 128)";
    if db.execute(batch, [id])? == 0 {
        db.execute("DELETE FROM blocks WHERE id = ?", [id])?;
    }
    Ok(true)
}

/// Deletes the chunks of one series.
pub(crate) fn erase_series(db: &Connection, series: u32) -> Result<()> {
    let sql = "DELETE FROM chunks WHERE id IN (SELECT id << 32 | ? FROM blocks WHERE width > 0)";
    db.prepare_cached(sql)?.execute([series])?;
    Ok(())
}

fn checksum(data: &[u8]) -> i64 {
    let mut crc = flate2::Crc::new();
    crc.update(data);
    crc.sum().into()
}
