//! Replaces a corrupt database with a copy of the rows that can still be read.

use crate::blocks::BATCH_BYTES;
use crate::catalog::decode_labels;
use crate::compaction::Limits;
use crate::database::{self, FILE};
use crate::error::{Error, Result};
use peermon_model::{Kind, Timestamp, Unit};
use rusqlite::types::Value;
use rusqlite::{Connection, params, params_from_iter};
use std::ops::RangeInclusive;
use std::path::Path;
use std::{fs, io};

/// The directory of the copy until it is complete. After a crash, recovery starts again.
const COPY_DIRECTORY: &str = "recovering";
/// A corrupt file is never deleted if the copy is smaller than this part of it. Even a complete
/// copy is somewhat smaller, because its pages are fuller.
const NEARLY_COMPLETE: f64 = 0.75;
/// The IDs that a table skips if its last one is unknown. Chunks still refer to lost rows, and
/// must not be taken for those of new ones.
const ID_MARGIN: i64 = 1 << 20;
/// The approximate size of a row without its blobs and text.
const ROW_BYTES: usize = 64;
/// Rows that nothing would ever read or delete, because what they belong to is lost.
const DELETE_ORPHANS: &str = "
    DELETE FROM series WHERE metric NOT IN (SELECT id FROM metrics);
    DELETE FROM chunks WHERE id >> 32 NOT IN (SELECT id FROM blocks);
    DELETE FROM time_columns WHERE id >> 32 NOT IN (SELECT id FROM blocks);";
/// Queries reach a block only through its rollup. If that is lost, the block is summarised again,
/// unless a coarser rollup may already count its samples.
const RELEASE_CHILDREN: &str = "
    UPDATE blocks AS child SET parent = NULL
    WHERE parent NOT IN (SELECT id FROM blocks) AND NOT EXISTS (
        SELECT 1 FROM blocks WHERE live AND id > child.parent AND width > child.width
        AND first <= child.first AND last >= child.last)";

/// The result of [`recover`].
#[derive(Debug)]
pub enum Recovery {
    /// The readable data was copied, and the corrupt file was set aside.
    Copied(Vec<Loss>),
    /// The readable data was copied. The corrupt file was deleted, because both did not fit.
    Replaced(Vec<Loss>),
    /// The corrupt file was set aside, and the new store is empty.
    Failed(Error),
}

/// Data that [`recover`] could not read. Damage inside a row shows only when a query reads it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// Some of the samples from `first` on, up to `last` or to the end of the store.
    Samples {
        /// No earlier sample is affected.
        first: Timestamp,
        /// No later sample is affected.
        last: Option<Timestamp>,
    },
    /// All samples of some series.
    Series,
    /// All samples of some periods.
    Periods,
    /// Some events.
    Events,
    /// Some process lists.
    ProcessLists,
    /// Some of the copies of other nodes' history.
    Replicas,
}

/// Replaces the closed store in `directory` with what can be read from it, which needs as much free
/// space as the store. The corrupt file is [set aside](crate::set_aside_files) unchanged, unless
/// nearly all of it was copied and the size limit would make the new store delete that again.
///
/// # Errors
///
/// Fails if the directory is not writable.
pub fn recover(directory: &Path, limits: Limits) -> io::Result<Recovery> {
    let copy = directory.join(COPY_DIRECTORY);
    fs::remove_dir_all(&copy).ok();
    let copied = copy_database(directory, &copy);

    let corrupt_files = database::set_aside(directory)?;
    if copied.is_ok() {
        fs::rename(copy.join(FILE), directory.join(FILE))?;
    }
    fs::remove_dir_all(&copy).ok();

    let (sizes, losses) = match copied {
        Ok(copied) => copied,
        Err(error) => return Ok(Recovery::Failed(error)),
    };
    // A store starts to delete old data before it has quite reached its budget.
    let has_room = sizes.copy < database::budget(directory, limits.size_max) / 4 * 3;
    if has_room || (sizes.copy as f64) < sizes.original as f64 * NEARLY_COMPLETE {
        return Ok(Recovery::Copied(losses));
    }
    for file in corrupt_files.iter().filter(|file| file.exists()) {
        fs::remove_file(file)?;
    }
    Ok(Recovery::Replaced(losses))
}

/// The bytes of the pages that hold data.
struct Sizes {
    original: i64,
    copy: i64,
}

fn copy_database(from: &Path, to: &Path) -> Result<(Sizes, Vec<Loss>)> {
    let source = database::connect(from)?;
    // This fails if the header or the schema is damaged.
    source.prepare("SELECT 1 FROM series")?;
    let copy = database::open(to)?;

    let tables: Vec<(String, bool)> = copy
        .prepare(
            "SELECT name, instr(sql, 'AUTOINCREMENT') > 0 FROM sqlite_schema
             WHERE type = 'table' AND name != 'sqlite_sequence'",
        )?
        .query_map([], |row| row.try_into())?
        .collect::<rusqlite::Result<_>>()?;
    let mut losses = Vec::new();
    let mut lost_chunks = Vec::new();
    for (table, has_sequence) in tables {
        let lost_ids = copy_table(&source, &copy, &table)?;
        match table.as_str() {
            _ if lost_ids.is_empty() => {}
            "chunks" | "time_columns" => lost_chunks.extend(lost_ids),
            "metrics" | "series" => losses.push(Loss::Series),
            "blocks" => losses.push(Loss::Periods),
            "events" => losses.push(Loss::Events),
            "processes" => losses.push(Loss::ProcessLists),
            "segments" => losses.push(Loss::Replicas),
            _ => {}
        }
        if has_sequence {
            copy_sequence(&source, &copy, &table)?;
        }
    }
    losses.dedup();
    losses.extend(lost_samples(&copy, &lost_chunks)?);

    copy.execute_batch(DELETE_ORPHANS)?;
    copy.execute_batch(RELEASE_CHILDREN)?;
    database::checkpoint(&copy)?;
    let sizes = Sizes {
        original: database::used_bytes(&source)?,
        copy: database::used_bytes(&copy)?,
    };
    Ok((sizes, losses))
}

/// Returns the times of the blocks that may have had chunks with these IDs.
fn lost_samples(db: &Connection, chunk_ids: &[RangeInclusive<i64>]) -> Result<Option<Loss>> {
    // A log has no recorded times, and lasts until the end of the store.
    let mut statement = db.prepare(
        "SELECT iif(width > 0, first, period * 1000), iif(width > 0, last, ?3) FROM blocks
         WHERE live AND id BETWEEN ?1 >> 32 AND ?2 >> 32",
    )?;
    let mut times: Vec<(i64, i64)> = Vec::new();
    for ids in chunk_ids {
        for row in
            statement.query_map([*ids.start(), *ids.end(), i64::MAX], |row| row.try_into())?
        {
            times.push(row?);
        }
    }

    // A block without samples has its times reversed.
    times.retain(|(first, last)| first <= last);
    let span = times
        .into_iter()
        .reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
    Ok(span.map(|(first, last)| Loss::Samples {
        first: Timestamp::from_millis(first),
        last: (last < i64::MAX).then(|| Timestamp::from_millis(last)),
    }))
}

/// Copies rows in the order of their IDs, and continues after each damaged range. Returns the
/// ranges of IDs that it skipped.
fn copy_table(
    source: &Connection,
    copy: &Connection,
    table: &str,
) -> Result<Vec<RangeInclusive<i64>>> {
    let mut skipped = Vec::new();
    let mut next = Some(0);
    while let Some(first) = next {
        let mut rows = Vec::new();
        let read = read_batch(source, table, first, &mut rows);
        let after = rows.last().map(|(id, _)| id.saturating_add(1));
        next = match read {
            Ok(()) => after.filter(|after| *after > first),
            Err(_) => {
                let damaged = after.unwrap_or(first);
                let readable = next_readable(source, table, damaged);
                skipped.push(damaged..=readable.map_or(i64::MAX, |id| id - 1));
                readable
            }
        };

        let transaction = copy.unchecked_transaction()?;
        for (id, values) in &rows {
            if !is_valid(table, values) {
                skipped.push(*id..=*id);
                continue;
            }
            let places = vec!["?"; values.len()].join(", ");
            copy.prepare_cached(&format!("INSERT OR IGNORE INTO {table} VALUES ({places})"))?
                .execute(params_from_iter(values))?;
        }
        transaction.commit()?;
    }
    Ok(skipped)
}

/// Adds one transaction's worth of rows from the ID `first` on, and their IDs, to `batch`.
fn read_batch(
    db: &Connection,
    table: &str,
    first: i64,
    batch: &mut Vec<(i64, Vec<Value>)>,
) -> rusqlite::Result<()> {
    let sql = format!("SELECT rowid, * FROM {table} WHERE rowid >= ? ORDER BY rowid");
    let mut statement = db.prepare_cached(&sql)?;
    let columns = statement.column_count();
    let mut rows = statement.query([first])?;
    let mut bytes = 0;
    while bytes < BATCH_BYTES
        && let Some(row) = rows.next()?
    {
        let id = row.get(0)?;
        // A damaged page can hold rows out of order, which would repeat the scan forever.
        if batch.last().map_or(id < first, |(last, _)| id <= *last) {
            return Err(rusqlite::Error::IntegralValueOutOfRange(0, id));
        }
        let values: Vec<Value> = (1..columns)
            .map(|column| row.get(column))
            .collect::<rusqlite::Result<_>>()?;
        bytes += ROW_BYTES + values.iter().map(size).sum::<usize>();
        batch.push((id, values));
    }
    Ok(())
}

fn size(value: &Value) -> usize {
    match value {
        Value::Text(text) => text.len(),
        Value::Blob(blob) => blob.len(),
        _ => 0,
    }
}

/// Returns the first ID after `damaged` from which a row can be read. IDs are sparse, so it doubles
/// the distance until a read succeeds, and then bisects.
fn next_readable(db: &Connection, table: &str, damaged: i64) -> Option<i64> {
    let is_readable = |first| {
        let mut rows = Vec::new();
        read_batch(db, table, first, &mut rows).is_ok() || !rows.is_empty()
    };
    let mut bad = damaged;
    let mut distance = 1_i64;
    let mut good = loop {
        let candidate = bad.checked_add(distance)?;
        if is_readable(candidate) {
            break candidate;
        }
        bad = candidate;
        distance = distance.checked_mul(2)?;
    };

    while good - bad > 1 {
        let middle = bad.midpoint(good);
        if is_readable(middle) {
            good = middle;
        } else {
            bad = middle;
        }
    }
    Some(good)
}

/// Returns false for a row that would make the new store report corruption again.
fn is_valid(table: &str, values: &[Value]) -> bool {
    match (table, values.last()) {
        ("metrics", Some(Value::Text(json))) => serde_json::from_str::<(Unit, Kind)>(json).is_ok(),
        ("series", Some(Value::Blob(labels))) => decode_labels(labels).is_ok(),
        ("events", Some(Value::Text(json))) => {
            serde_json::from_str::<serde_json::Value>(json).is_ok()
        }
        ("metrics" | "series" | "events", _) => false,
        _ => true,
    }
}

/// Makes the copy of a table continue after the IDs that the original has used.
fn copy_sequence(source: &Connection, copy: &Connection, table: &str) -> Result<()> {
    let last_id = |db: &Connection| {
        let sql = "SELECT ifnull(max(seq), 0) FROM sqlite_sequence WHERE name = ?";
        db.query_row(sql, [table], |row| row.get::<_, i64>(0))
    };
    let copied = last_id(copy)?;
    let last = last_id(source).map_or(copied + ID_MARGIN, |last| last.max(copied));
    copy.execute("DELETE FROM sqlite_sequence WHERE name = ?", [table])?;
    copy.execute(
        "INSERT INTO sqlite_sequence VALUES (?, ?)",
        params![table, last],
    )?;
    Ok(())
}
