//! Blocks: immutable sets of chunks, one per series, for one period at one resolution.
//!
//! A rollup is the parent of the blocks that it summarises. All children of a block are deleted
//! together, so a query reads either a block or its children and never counts a sample twice.

use crate::error::Result;
use peermon_timeseries::{Bucket, chunk};
use rusqlite::{Connection, OptionalExtension, params};
use std::cell::Cell;
use std::collections::HashSet;
use std::ops::Range;

/// The width of the block that holds the saved parts of the head.
pub(crate) const LOG: i64 = 0;
/// Milliseconds per bucket in each tier. The first holds samples, which have about this interval.
pub(crate) const WIDTHS: [i64; 3] = [1000, 60_000, 3_600_000];
/// Data per transaction, which bounds the write-ahead log.
pub(crate) const BATCH_BYTES: usize = 128 << 10;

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

    /// Adds numbered chunks in one transaction.
    pub(crate) fn insert(&self, db: &Connection, chunks: &[(u32, Vec<u8>)]) -> Result<()> {
        let transaction = db.unchecked_transaction()?;
        for (number, data) in chunks {
            db.prepare_cached("INSERT INTO chunks VALUES (? << 32 | ?, ?, ?)")?
                .execute(params![self.id, number, checksum(data), data])?;
        }
        Ok(transaction.commit()?)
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
}

/// The list of live blocks, in order of creation.
#[derive(Debug, Default)]
pub(crate) struct Blocks {
    live: Vec<Block>,
    damaged: Cell<bool>,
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
        let row: Option<(i64, Vec<u8>)> = db
            .prepare_cached("SELECT checksum, data FROM chunks WHERE id = ? << 32 | ?")?
            .query_row(params![block.id, number], |row| row.try_into())
            .optional()?;
        if row
            .as_ref()
            .is_some_and(|(expected, data)| checksum(data) != *expected)
        {
            self.damaged.set(true);
            return Ok(None);
        }
        Ok(row.map(|(_, data)| data))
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
                self.damaged.set(true);
            }
        }
        Ok(())
    }

    /// Returns whether a read has skipped a damaged chunk.
    pub(crate) fn is_damaged(&self) -> bool {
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

    /// Deletes a block, the other children of its parent, and all their descendants.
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
        ids.into_iter().try_for_each(|id| erase(db, id))
    }
}

/// Frees the space of replaced logs, and of blocks whose writing or deletion was interrupted.
pub(crate) fn erase_unused(db: &Connection) -> Result<()> {
    let next = "SELECT id FROM blocks WHERE NOT live";
    while let Some(id) = db.query_row(next, [], |row| row.get(0)).optional()? {
        erase(db, id)?;
    }
    Ok(())
}

/// Deletes the chunks of one series.
pub(crate) fn erase_series(db: &Connection, series: u32) -> Result<()> {
    let sql = "DELETE FROM chunks WHERE id IN (SELECT id << 32 | ? FROM blocks WHERE width > 0)";
    db.prepare_cached(sql)?.execute([series])?;
    Ok(())
}

fn erase(db: &Connection, id: i64) -> Result<()> {
    // Small transactions bound the write-ahead log.
    let batch = "DELETE FROM chunks WHERE id IN
                 (SELECT id FROM chunks WHERE id >= ?1 << 32 AND id < (?1 + 1) << 32 LIMIT 128)";
    while db.execute(batch, [id])? > 0 {}
    db.execute("DELETE FROM blocks WHERE id = ?", [id])?;
    Ok(())
}

fn checksum(data: &[u8]) -> i64 {
    let mut crc = flate2::Crc::new();
    crc.update(data);
    crc.sum().into()
}
