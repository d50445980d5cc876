//! The `events` table.
//!
//! If one read holds all events, it is an ordinary table, which SQLite can index for a join. Otherwise it is a virtual
//! one that passes conditions on time and kind to its source, and fails where a statement needs events that a read lacks.

#![expect(
    unsafe_code,
    reason = "rusqlite's virtual table traits are unsafe to implement"
)]

use super::limiter::infallibly;
use super::scan::{failure, narrow_time, row_id, time_condition};
use peermon_api::JournalEvent;
use peermon_api::history::StoredEvents;
use peermon_model::Timestamp;
use rusqlite::types::Value;
use rusqlite::vtab::{
    Context, Filters, IndexConstraintOp as Operator, IndexInfo, Module, VTab, VTabConnection,
    VTabCursor,
};
use rusqlite::{Connection, Error, Result, ffi, params};
use std::borrow::Cow;
use std::ffi::{CStr, c_int};
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

const SCHEMA: &CStr =
    c"CREATE TABLE events (time REAL, node TEXT, kind TEXT, message TEXT, data TEXT)";
const TIME: c_int = 0;
const NODE: c_int = 1;
const KIND: c_int = 2;
const MESSAGE: c_int = 3;
/// The number of a plan whose rows come newest first, so that a `LIMIT` can end it early.
const NEWEST_FIRST: c_int = 1;

/// The rows of `events`.
pub enum Events {
    /// All events, oldest first.
    All(Vec<JournalEvent>),
    /// There are too many for one read.
    Many(EventSource),
}

/// Reads the newest events of a scan.
pub type EventSource =
    Arc<dyn Fn(EventScan) -> Result<StoredEvents, peermon_api::Error> + Send + Sync>;

/// The events that a statement needs. A source may return more, because SQLite checks each row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EventScan {
    /// Their kind, or nothing for all.
    pub kind: String,
    /// Their times.
    pub range: Range<Timestamp>,
}

pub(super) fn register(db: &Connection, events: Events) -> Result<()> {
    const MODULE: Module<Table> = Module::eponymous_only_module();
    match events {
        Events::All(events) => load(db, events),
        Events::Many(source) => {
            db.create_module(c"events", &MODULE, Some(AssertUnwindSafe(source)))
        }
    }
}

fn load(db: &Connection, events: Vec<JournalEvent>) -> Result<()> {
    db.execute_batch(&SCHEMA.to_string_lossy())?;
    let mut insert = db.prepare("INSERT INTO events VALUES (?, ?, ?, ?, ?)")?;
    for event in events {
        let time = event.time.as_seconds();
        let data = event.data.to_string();
        insert.execute(params![time, event.node, event.kind, event.message, data])?;
    }
    Ok(())
}

#[repr(C)]
struct Table {
    base: ffi::sqlite3_vtab,
    source: EventSource,
}

// SAFETY: Only SQLite uses the pointers in `base`, on the thread that owns the connection.
unsafe impl Send for Table {}

// SAFETY: `Table` is `repr(C)` and starts with `sqlite3_vtab`.
unsafe impl VTab for Table {
    type Aux = AssertUnwindSafe<EventSource>;
    type Cursor<'a> = Cursor;

    fn connect(
        _: &mut VTabConnection,
        source: Option<&Self::Aux>,
        _module: &str,
        _database: &str,
        _table: &str,
        _arguments: &[&str],
    ) -> Result<(Cow<'static, CStr>, Self)> {
        let source = Arc::clone(&source.expect("the module is registered with a source").0);
        let base = ffi::sqlite3_vtab::default();
        Ok((SCHEMA.into(), Table { base, source }))
    }

    /// Plans a scan as one word per condition.
    fn best_index(&self, info: &mut IndexInfo) -> Result<bool> {
        let mut conditions = Vec::new();
        for (index, constraint) in info.constraints().enumerate() {
            let name = match (constraint.column(), constraint.operator()) {
                (TIME, operator) => time_condition(&operator),
                (KIND, Operator::SQLITE_INDEX_CONSTRAINT_EQ) => Some("kind"),
                _ => None,
            };
            if constraint.is_usable() && info.collation(index)? == "BINARY" {
                conditions.extend(name.map(|name| (index, name)));
            }
        }

        let mut plan = Vec::new();
        for (index, name) in conditions {
            plan.push(name);
            info.constraint_usage(index)
                .set_argv_index(plan.len() as c_int);
        }
        let order = info
            .order_bys()
            .map(|term| (term.column(), term.is_order_by_desc()));
        if order.eq([(TIME, true)]) {
            info.set_order_by_consumed(true);
            info.set_idx_num(NEWEST_FIRST);
        }
        info.set_estimated_cost(1e15 / 4_f64.powi(plan.len() as i32));
        info.set_idx_str(&plan.join(" "))?;
        Ok(true)
    }

    fn open(&self) -> Result<Cursor> {
        Ok(Cursor {
            base: ffi::sqlite3_vtab_cursor::default(),
            source: Arc::clone(&self.source),
            remaining: Vec::new(),
            lacks_older: false,
        })
    }
}

#[repr(C)]
struct Cursor {
    base: ffi::sqlite3_vtab_cursor,
    source: EventSource,
    /// The current row is the last one.
    remaining: Vec<JournalEvent>,
    lacks_older: bool,
}

impl Cursor {
    fn current(&self) -> Result<&JournalEvent> {
        self.remaining.last().ok_or(Error::QueryReturnedNoRows)
    }

    /// Fails if the next row is one that the read lacks.
    fn check_next(&self) -> Result<()> {
        if self.lacks_older && self.remaining.is_empty() {
            return Err(failure(
                "the statement reads too many events; add conditions on time or kind, or select nodes",
            ));
        }
        Ok(())
    }
}

// SAFETY: `Cursor` is `repr(C)` and starts with `sqlite3_vtab_cursor`.
unsafe impl VTabCursor for Cursor {
    fn filter(&mut self, order: c_int, plan: Option<&CStr>, values: &Filters<'_>) -> Result<()> {
        // Release the memory of the previous scan first.
        self.remaining = Vec::new();

        let mut scan = EventScan {
            kind: String::new(),
            range: Timestamp(0)..Timestamp(i64::MAX),
        };
        let plan = plan.unwrap_or_default().to_string_lossy();
        for (index, condition) in plan.split_whitespace().enumerate() {
            match (condition, infallibly(|| values.get(index))?) {
                ("kind", Value::Text(kind)) => scan.kind = kind,
                (_, value) => narrow_time(&mut scan.range, condition, &value),
            }
        }

        let stored = (self.source)(scan).map_err(|error| failure(&error))?;
        self.lacks_older = stored.truncated;
        if order == NEWEST_FIRST {
            self.remaining = stored.events;
        } else if !stored.truncated {
            self.remaining = stored.events.into_iter().rev().collect();
        }
        self.check_next()
    }

    fn next(&mut self) -> Result<()> {
        self.remaining.pop();
        self.check_next()
    }

    fn eof(&self) -> bool {
        self.remaining.is_empty()
    }

    fn column(&self, context: &mut Context, column: c_int) -> Result<()> {
        let event = self.current()?;
        match column {
            TIME => context.set_result(event.time.as_seconds()),
            NODE => context.set_result(event.node.as_str()),
            KIND => context.set_result(event.kind.as_str()),
            MESSAGE => context.set_result(event.message.as_str()),
            _ => context.set_result(event.data.to_string()),
        }
    }

    fn rowid(&self) -> Result<i64> {
        let event = self.current()?;
        let identity = (event.time, &event.node, &event.kind, &event.message);
        Ok(row_id(identity))
    }
}
