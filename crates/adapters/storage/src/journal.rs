//! Events and process lists.

use crate::blocks::BATCH_BYTES;
use crate::error::Result;
use crate::origin;
use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use peermon_api::hardware::KERNEL_WARNING;
use peermon_api::history::JOB_EVENTS;
use peermon_api::{JournalEvent, ProcessesResponse};
use peermon_model::Timestamp;
use rusqlite::{Connection, OptionalExtension, params};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::io::{Read, Write};
use std::ops::Range;

/// One process list is kept for each period of this many seconds.
const SLOT_SECONDS: i64 = 15;
/// Unsaved events, and unsaved process lists. They accumulate while the disk is full.
const UNSAVED_MAX: usize = 4096;
/// The size of a page of events, which must fit in a message to a peer.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// The decompressed size of a process list.
const LIST_BYTES_MAX: u64 = 1 << 20;
/// The approximate size of a row without its text.
const ROW_BYTES: usize = 100;
/// Rows deleted per transaction, which bounds the write-ahead log.
const BATCH_ROWS: i64 = 64;
/// Batches deleted per expiry. It is several times what an hour adds.
const EXPIRY_BATCHES: usize = 64;
/// Another node keeps this fraction of a table that must shrink. A store normally has copies of two.
const AUTHOR_BYTES_DIVISOR: i64 = 3;
/// Job summaries keep this fraction of it. Any user can cause many, which must not replace alerts.
const JOB_BYTES_DIVISOR: i64 = 2;
/// Kernel warnings get this fraction of the space, so that a noisy kernel displaces no other events.
const KERNEL_BYTES_DIVISOR: i64 = 8;

/// An event and its source.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct StoredEvent {
    /// A number that increases with each stored event.
    pub id: i64,
    /// The name of the node that emitted the event, or [`LOCAL`](crate::LOCAL).
    pub origin: String,
    /// The event.
    pub event: JournalEvent,
}

/// Chooses stored events.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct EventFilter {
    /// The times to include.
    pub range: Range<Timestamp>,
    /// A prefix of the kind.
    pub kind: String,
    /// Prefixes of kinds to omit.
    pub except_kinds: Vec<String>,
    /// The nodes that the events concern, or `None` for all.
    pub nodes: Option<Vec<String>>,
    /// Text that the message or the data must contain.
    pub contains: String,
    /// Whether to omit the data, except for its `summary` field.
    pub brief: bool,
    /// The maximum number of events.
    pub limit: usize,
}

/// About a megabyte of events at most.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct EventPage {
    /// The events.
    pub events: Vec<StoredEvent>,
    /// Whether more events match.
    pub truncated: bool,
}

/// The compressed top processes and users of a node at one time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProcessList {
    /// Unix seconds.
    pub time: i64,
    data: Vec<u8>,
}

impl ProcessList {
    /// Returns the memory of the compressed list, in bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<ProcessList>() + self.data.len()
    }

    /// Compresses a list.
    pub fn new(time: i64, usage: &ProcessesResponse) -> ProcessList {
        let json = serde_json::to_vec(usage).expect("API types serialise to JSON");
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::new(2));
        let data = encoder.write_all(&json).and_then(|()| encoder.finish());
        ProcessList {
            time,
            data: data.expect("a vector accepts all writes"),
        }
    }

    /// Returns the compressed size in bytes.
    pub fn size(&self) -> usize {
        self.data.len()
    }

    /// Decompresses the list, or returns `None` if it is damaged.
    pub fn decode(&self) -> Option<ProcessesResponse> {
        let mut json = Vec::new();
        ZlibDecoder::new(&self.data[..])
            .take(LIST_BYTES_MAX)
            .read_to_end(&mut json)
            .ok()?;
        serde_json::from_slice(&json).ok()
    }
}

/// The origin and slot of a process list.
type ListKey = (String, i64);

/// Holds events and process lists until they are saved.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    events: VecDeque<(String, JournalEvent)>,
    lists: BTreeMap<ListKey, ProcessList>,
}

impl Journal {
    pub(crate) fn push_event(&mut self, origin: &str, event: JournalEvent) -> bool {
        let has_room = self.events.len() < UNSAVED_MAX;
        if has_room {
            self.events.push_back((origin.into(), event));
        }
        has_room
    }

    pub(crate) fn push_list(&mut self, origin: &str, list: ProcessList) -> bool {
        let has_room = self.lists.len() < UNSAVED_MAX;
        if has_room {
            self.lists
                .insert((origin.into(), list.time / SLOT_SECONDS), list);
        }
        has_room
    }

    /// Forgets the unsaved data of the origins that `is_withdrawn` accepts.
    pub(crate) fn withdraw(&mut self, is_withdrawn: impl Fn(&str) -> bool) {
        self.events.retain(|(origin, _)| !is_withdrawn(origin));
        self.lists.retain(|(origin, _), _| !is_withdrawn(origin));
    }

    pub(crate) fn save_events(&mut self, db: &Connection) -> Result<()> {
        while !self.events.is_empty() {
            let transaction = db.unchecked_transaction()?;
            let mut count = 0;
            let mut bytes = 0;
            while bytes < BATCH_BYTES
                && let Some((origin, event)) = self.events.get(count)
            {
                let JournalEvent {
                    time,
                    kind,
                    node,
                    message,
                    data,
                } = event;
                let data = data.to_string();
                // A replica receives some events again after it reconnects.
                db.prepare_cached(
                    "INSERT INTO events SELECT NULL, ?1, ?2, ?3, ?4, ?5, ?6 WHERE NOT EXISTS (
                         SELECT 1 FROM events WHERE time = ?1
                         AND (origin, kind, node, message, data) = (?2, ?3, ?4, ?5, ?6))",
                )?
                .execute(params![time.0, origin, kind, node, message, data])?;
                bytes += ROW_BYTES + message.len() + data.len();
                count += 1;
            }
            transaction.commit()?;
            self.events.drain(..count);
        }
        Ok(())
    }

    /// Saves the process lists that are due at the Unix second `now`.
    pub(crate) fn save_lists(&mut self, db: &Connection, now: i64) -> Result<()> {
        loop {
            let keys = self.due_lists(now);
            if keys.is_empty() {
                return Ok(());
            }
            let transaction = db.unchecked_transaction()?;
            self.write_lists(db, &keys)?;
            transaction.commit()?;
            self.forget_lists(&keys);
        }
    }

    /// Returns one transaction's worth of lists to save. Those of another node wait until their
    /// slot has passed, so that each is written once. That node has saved them itself.
    pub(crate) fn due_lists(&self, now: i64) -> Vec<ListKey> {
        let keys = self.lists.keys();
        keys.filter(|(origin, slot)| origin == origin::LOCAL || *slot != now / SLOT_SECONDS)
            .take(BATCH_ROWS as usize)
            .cloned()
            .collect()
    }

    /// Writes lists within the caller's transaction.
    pub(crate) fn write_lists(&self, db: &Connection, keys: &[ListKey]) -> Result<()> {
        for key @ (origin, slot) in keys {
            // A saved list is rewritten only if there is no later one to show after a crash.
            let sql = if self.lists.contains_key(&(origin.clone(), slot + 1)) {
                "INSERT OR IGNORE INTO processes VALUES (?, ?, ?, ?)"
            } else {
                // Unlike REPLACE, this changes neither the index nor the neighbouring pages.
                "INSERT INTO processes VALUES (?, ?, ?, ?)
                 ON CONFLICT DO UPDATE SET time = excluded.time, data = excluded.data"
            };
            let list = &self.lists[key];
            db.prepare_cached(sql)?
                .execute(params![slot, origin, list.time, list.data])?;
        }
        Ok(())
    }

    /// Frees lists that have been committed.
    pub(crate) fn forget_lists(&mut self, keys: &[ListKey]) {
        for key in keys {
            self.lists.remove(key);
        }
    }

    pub(crate) fn lists(
        &self,
        db: &Connection,
        origin: &str,
        range: Range<i64>,
    ) -> Result<Vec<ProcessList>> {
        let mut statement = db.prepare_cached(
            "SELECT time, data FROM processes WHERE slot BETWEEN ?1 AND ?2
             AND instr(origin || '/', ?3 || '/') = 1",
        )?;
        let values = params![range.start / SLOT_SECONDS, range.end / SLOT_SECONDS, origin];
        let mut lists: Vec<_> = statement
            .query_map(values, read_list)?
            .collect::<rusqlite::Result<_>>()?;

        lists.extend(self.unsaved_lists(origin).cloned());
        lists.retain(|list| range.contains(&list.time));
        lists.sort_by_key(|list| list.time);
        Ok(lists)
    }

    pub(crate) fn list_near(
        &self,
        db: &Connection,
        origin: &str,
        time: i64,
    ) -> Result<Option<ProcessList>> {
        let slot = time / SLOT_SECONDS;
        let earlier = "SELECT time, data FROM processes WHERE slot < ?1
                       AND instr(origin || '/', ?2 || '/') = 1 ORDER BY slot DESC LIMIT 1";
        let mut lists = self.lists(db, origin, slot * SLOT_SECONDS..time + SLOT_SECONDS)?;
        lists.extend(
            db.query_row(earlier, params![slot, origin], read_list)
                .optional()?,
        );
        lists.extend(
            self.unsaved_lists(origin)
                .filter(|list| list.time < time)
                .last()
                .cloned(),
        );
        Ok(lists
            .into_iter()
            .min_by_key(|list| list.time.abs_diff(time)))
    }

    fn unsaved_lists(&self, origin: &str) -> impl Iterator<Item = &ProcessList> {
        self.lists
            .iter()
            .filter(move |(key, _)| crate::origin::name(&key.0) == origin)
            .map(|(_, list)| list)
    }
}

/// Returns the matching events of all origins, newest first.
pub(crate) fn search(db: &Connection, filter: &EventFilter) -> Result<EventPage> {
    let sql = "SELECT id, time, origin, kind, node, message, CASE
                   WHEN NOT ?7 THEN data
                   WHEN data -> 'summary' IS NULL THEN 'null'
                   ELSE json_object('summary', data -> 'summary') END
               FROM events WHERE time >= ?1 AND time < ?2 AND instr(kind, ?3) = 1
               AND NOT EXISTS (SELECT 1 FROM json_each(?4) WHERE instr(kind, value) = 1)
               AND (?5 = 'null' OR node IN (SELECT value FROM json_each(?5)))
               AND (?6 = '' OR instr(message, ?6) OR instr(data, ?6))
               ORDER BY time DESC, id DESC";
    let except = serde_json::to_string(&filter.except_kinds)?;
    let nodes = serde_json::to_string(&filter.nodes)?;
    let EventFilter {
        range,
        kind,
        contains,
        brief,
        ..
    } = filter;
    let values = params![
        range.start.0,
        range.end.0,
        kind,
        except,
        nodes,
        contains,
        brief
    ];
    read_page(db, sql, values, filter.limit)
}

/// Returns the local events that were stored after the event `id`, in that order.
pub(crate) fn after(db: &Connection, id: i64, from: Timestamp) -> Result<EventPage> {
    let sql = "SELECT * FROM events WHERE id > ? AND time >= ? AND origin = '' ORDER BY id";
    read_page(db, sql, [id, from.0], UNSAVED_MAX / 4)
}

/// Returns the local events from the time `from` on, oldest first.
pub(crate) fn since(db: &Connection, from: Timestamp) -> Result<EventPage> {
    let sql = "SELECT * FROM events WHERE time >= ? AND origin = '' ORDER BY time, id";
    read_page(db, sql, [from.0], usize::MAX)
}

/// Returns the events in `range` whose origin has this name, newest first.
pub(crate) fn of(db: &Connection, name: &str, range: Range<Timestamp>) -> Result<EventPage> {
    let sql = "SELECT * FROM events WHERE time >= ? AND time < ?
               AND instr(origin || '/', ? || '/') = 1 ORDER BY time DESC, id DESC";
    let values = params![range.start.0, range.end.0, name];
    read_page(db, sql, values, UNSAVED_MAX / 4)
}

/// Returns the origins of the events and process lists in a range of Unix seconds.
pub(crate) fn origins(db: &Connection, range: Range<i64>) -> Result<Vec<String>> {
    let mut statement = db.prepare_cached(
        "SELECT origin FROM events WHERE time BETWEEN ?1 * 1000000 AND ?2 * 1000000
         UNION SELECT origin FROM processes WHERE slot BETWEEN ?1 / ?3 AND ?2 / ?3",
    )?;
    let rows = statement.query_map([range.start, range.end, SLOT_SECONDS], |row| row.get(0))?;
    Ok(rows.collect::<rusqlite::Result<_>>()?)
}

fn read_page(
    db: &Connection,
    sql: &str,
    values: impl rusqlite::Params,
    limit: usize,
) -> Result<EventPage> {
    let mut statement = db.prepare_cached(sql)?;
    let mut rows = statement.query(values)?;
    let mut page = EventPage::default();
    let mut bytes = 0;
    while let Some(row) = rows.next()? {
        if page.events.len() >= limit || bytes > PAGE_BYTES_MAX {
            page.truncated = true;
            break;
        }

        let data: String = row.get(6)?;
        let event = JournalEvent {
            time: Timestamp(row.get(1)?),
            kind: row.get(3)?,
            node: row.get(4)?,
            message: row.get(5)?,
            data: serde_json::from_str(&data)?,
        };
        bytes += ROW_BYTES + event.message.len() + data.len();
        page.events.push(StoredEvent {
            id: row.get(0)?,
            origin: origin::name(&row.get::<_, String>(2)?).into(),
            event,
        });
    }
    Ok(page)
}

fn read_list(row: &rusqlite::Row<'_>) -> rusqlite::Result<ProcessList> {
    Ok(ProcessList {
        time: row.get(0)?,
        data: row.get(1)?,
    })
}

/// Deletes the oldest events whose kind starts with `kind`, so that about `bytes_max` of them remain.
fn shrink_kind(db: &Connection, kind: &str, bytes_max: i64) -> Result<()> {
    let sql = format!(
        "SELECT count(*), total(octet_length(kind || node || message || data) + {ROW_BYTES})
         FROM events WHERE instr(kind, ?) = 1"
    );
    let (rows, bytes): (i64, f64) = db.query_row(&sql, [kind], |row| row.try_into())?;
    let excess = (rows as f64 * (1.0 - bytes_max as f64 / bytes)) as i64;
    for _ in (0..excess).step_by(BATCH_ROWS as usize) {
        let sql = "DELETE FROM events WHERE rowid IN
                   (SELECT rowid FROM events WHERE instr(kind, ?) = 1 ORDER BY time LIMIT ?)";
        db.execute(sql, params![kind, BATCH_ROWS.min(excess)])?;
    }
    Ok(())
}

/// A table whose oldest rows can be deleted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Table {
    Events,
    Processes,
}

impl Table {
    /// Deletes a limited number of rows from before `cutoff`, in Unix seconds.
    pub(crate) fn expire(self, db: &Connection, cutoff: i64) -> Result<()> {
        for _ in 0..EXPIRY_BATCHES {
            if self.delete_oldest(db, "*", cutoff, BATCH_ROWS)? == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Deletes the oldest rows so that about `bytes_max` remain, starting with those of other nodes
    /// that exceed their share.
    pub(crate) fn shrink(self, db: &Connection, bytes_max: i64) -> Result<()> {
        if matches!(self, Table::Events) && self.size(db)?.1 > bytes_max {
            shrink_kind(db, KERNEL_WARNING, bytes_max / KERNEL_BYTES_DIVISOR)?;
            shrink_kind(db, JOB_EVENTS, bytes_max / JOB_BYTES_DIVISOR)?;
        }
        if self.size(db)?.1 <= bytes_max {
            return Ok(());
        }

        let text = match self {
            Table::Events => "kind || node || message || data",
            Table::Processes => "data",
        };
        // An origin ends with the 64 digits of the node that sent the data here.
        let sql = format!(
            "SELECT substr(origin, -64), count(*),
                    sum(octet_length({text}) + {ROW_BYTES})
             FROM {} WHERE instr(origin, '/') GROUP BY 1",
            self.name()
        );
        let authors: Vec<(String, i64, i64)> = (db.prepare(&sql)?)
            .query_map([], |row| row.try_into())?
            .collect::<rusqlite::Result<_>>()?;
        for (suffix, rows, bytes) in authors {
            let share = bytes_max / AUTHOR_BYTES_DIVISOR;
            self.delete_excess(db, &format!("*{suffix}"), (rows, bytes), share)?;
        }
        self.delete_excess(db, "*", self.size(db)?, bytes_max)
    }

    /// Deletes all rows of one origin.
    pub(crate) fn withdraw(self, db: &Connection, origin: &str) -> Result<()> {
        let table = self.name();
        let ids: Vec<i64> = db
            .prepare(&format!("SELECT rowid FROM {table} WHERE origin = ?"))?
            .query_map([origin], |row| row.get(0))?
            .collect::<rusqlite::Result<_>>()?;
        for batch in ids.chunks(BATCH_ROWS as usize) {
            let sql =
                format!("DELETE FROM {table} WHERE rowid IN (SELECT value FROM json_each(?))");
            db.execute(&sql, [serde_json::to_string(batch)?])?;
        }
        Ok(())
    }

    /// Returns the number of rows and their bytes.
    fn size(self, db: &Connection) -> Result<(i64, i64)> {
        let sql = format!(
            "SELECT (SELECT count(*) FROM {}), pgsize FROM dbstat('main', 1) WHERE name = ?",
            self.name()
        );
        Ok(db.query_row(&sql, [self.name()], |row| row.try_into())?)
    }

    fn delete_excess(
        self,
        db: &Connection,
        origins: &str,
        (rows, bytes): (i64, i64),
        bytes_max: i64,
    ) -> Result<()> {
        let mut excess = (rows as f64 * (1.0 - bytes_max as f64 / bytes as f64)) as i64;
        while excess > 0 {
            self.delete_oldest(db, origins, i64::MAX, excess.min(BATCH_ROWS))?;
            excess -= BATCH_ROWS;
        }
        Ok(())
    }

    /// Deletes rows whose origin matches the pattern `origins`.
    fn delete_oldest(
        self,
        db: &Connection,
        origins: &str,
        cutoff: i64,
        count: i64,
    ) -> Result<usize> {
        let table = self.name();
        let (column, cutoff) = match self {
            Table::Events => ("time", cutoff.saturating_mul(1_000_000)),
            Table::Processes => ("slot", cutoff / SLOT_SECONDS),
        };
        let sql = format!(
            "DELETE FROM {table} WHERE rowid IN
             (SELECT rowid FROM {table} WHERE {column} < ? AND origin GLOB ?
              ORDER BY {column} LIMIT ?)"
        );
        Ok(db.execute(&sql, params![cutoff, origins, count])?)
    }

    fn name(self) -> &'static str {
        match self {
            Table::Events => "events",
            Table::Processes => "processes",
        }
    }
}
