//! The database file: its settings, schema and size.

use crate::error::{Error, Result};
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use std::path::{Path, PathBuf};
use std::{fs, io};

pub(crate) const FILE: &str = "history.db";
const SET_ASIDE_PREFIX: &str = "corrupt-";
/// Entry `n` upgrades the schema from version `n`.
const MIGRATIONS: &[&str] = &[include_str!("schema-1.sql")];
/// A save writes about ten partly filled pages, so small ones reduce the wear of the disk.
const PAGE_BYTES: i64 = 1024;
/// Space for the write-ahead log: 1 MiB between checkpoints, plus the largest transaction.
const WAL_BYTES: i64 = 3 << 20;
/// The database may use this much even if other files in its directory fill the size limit.
const BUDGET_MIN: i64 = 4 << 20;

/// Opens or creates the database and upgrades its schema.
pub(crate) fn open(directory: &Path) -> Result<Connection> {
    fs::create_dir_all(directory)?;
    let db = connect(directory)?;
    for (name, value) in [
        ("journal_mode", "WAL"),
        ("synchronous", "NORMAL"),
        ("wal_autocheckpoint", "1000"),
        ("journal_size_limit", "1200000"),
        ("cache_size", "400"),
    ] {
        db.pragma(None, name, value, |_| Ok(()))?;
    }

    let version: u32 = db.pragma_query_one(None, "user_version")?;
    let pending = MIGRATIONS
        .get(version as usize..)
        .ok_or(Error::NewerSchema(version))?;
    for (migration, version) in pending.iter().zip(version + 1..) {
        db.execute_batch(&format!(
            "BEGIN; {migration} PRAGMA user_version = {version}; COMMIT"
        ))?;
    }
    Ok(db)
}

/// Opens the database without writing to it.
pub(crate) fn connect(directory: &Path) -> Result<Connection> {
    crate::sql::install();
    let db = Connection::open(directory.join(FILE))?;
    // Closing a corrupt database must not modify it.
    db.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    db.pragma(None, "page_size", PAGE_BYTES, |_| Ok(()))?;
    // Exclusive locking avoids a memory-mapped index file, which can raise SIGBUS on a full disk.
    db.pragma(None, "locking_mode", "EXCLUSIVE", |_| Ok(()))?;
    Ok(db)
}

/// Returns the bytes that the database may use if its directory may hold `size_max`.
pub(crate) fn budget(directory: &Path, size_max: u64) -> i64 {
    let others: u64 = files(directory)
        .filter(|file| !file.file_name().to_string_lossy().starts_with(FILE))
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum();
    let remaining = i64::try_from(size_max.saturating_sub(others)).unwrap_or(i64::MAX);
    (remaining - WAL_BYTES).max(BUDGET_MIN)
}

/// Makes SQLite refuse to grow beyond `budget` bytes, and shrinks a file that is already larger.
pub(crate) fn limit_size(db: &Connection, budget: i64) -> Result<()> {
    let pages: i64 = db.pragma_query_one(None, "page_count")?;
    if pages * PAGE_BYTES > budget && used_bytes(db)? < budget {
        db.execute_batch("VACUUM")?;
        checkpoint(db)?;
    }
    Ok(db.pragma(None, "max_page_count", budget / PAGE_BYTES, |_| Ok(()))?)
}

/// Returns the size of the pages that hold data.
pub(crate) fn used_bytes(db: &Connection) -> Result<i64> {
    let pages: i64 = db.pragma_query_one(None, "page_count")?;
    let free: i64 = db.pragma_query_one(None, "freelist_count")?;
    Ok((pages - free) * PAGE_BYTES)
}

/// Moves the write-ahead log into the database and waits for the disk.
pub(crate) fn checkpoint(db: &Connection) -> Result<()> {
    Ok(db.pragma(None, "wal_checkpoint", "TRUNCATE", |_| Ok(()))?)
}

/// Renames a closed database, so that the next open creates a new one. Returns the new paths of the
/// database and of its write-ahead log, which may not exist.
pub(crate) fn set_aside(directory: &Path) -> io::Result<[PathBuf; 2]> {
    let path =
        |number: u32, suffix| directory.join(format!("{SET_ASIDE_PREFIX}{number}.db{suffix}"));
    let mut number = 1;
    while path(number, "").exists() {
        number += 1;
    }

    for suffix in ["-wal", ""] {
        let file = directory.join(format!("{FILE}{suffix}"));
        if file.exists() {
            fs::rename(file, path(number, suffix))?;
        }
    }
    Ok([path(number, ""), path(number, "-wal")])
}

/// Lists the corrupt files that [`recover`](crate::recover) has kept, sorted by name.
pub fn set_aside_files(directory: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = files(directory)
        .filter(|file| {
            file.file_name()
                .to_string_lossy()
                .starts_with(SET_ASIDE_PREFIX)
        })
        .map(|file| file.path())
        .collect();
    paths.sort();
    paths
}

fn files(directory: &Path) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}
