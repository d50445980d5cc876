//! Read-only SQL over samples, nodes and events.
//!
//! Each statement runs in its own temporary database, so it cannot reach or lock a store's file.

mod events;
mod limiter;
mod samples;
mod scan;
mod trim;

pub use events::{EventScan, EventSource, Events};
pub use samples::{Scan, SeriesIter, Source};

use limiter::{FILE_BYTES_MAX, FILE_SYSTEM, HEAP_BYTES_MAX, Limiter, infallibly};
use peermon_api::NodeView;
use peermon_model::Float;
use peermon_platform::clock::instant;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, OpenFlags, params};
use serde_json::{Value, json};
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::time::Instant;

/// The size of a result in memory.
const RESULT_BYTES_MAX: usize = 16 << 20;
/// The memory of a row or a string in a result, without its contents.
const ALLOCATION_BYTES: usize = 48;
/// The longest JSON escape sequence, which a control character becomes in the response.
const ESCAPE_BYTES: usize = 6;
/// Limits that bound the stack and time used by the planner, and the time of one function call,
/// which can be quadratic in the length of its arguments and cannot be interrupted.
const LIMITS: [(Limit, i32); 5] = [
    (Limit::SQLITE_LIMIT_LENGTH, 128 << 10),
    (Limit::SQLITE_LIMIT_SQL_LENGTH, 16 << 10),
    (Limit::SQLITE_LIMIT_COLUMN, 64),
    (Limit::SQLITE_LIMIT_EXPR_DEPTH, 100),
    (Limit::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, 256),
];
/// Virtual machine instructions between checks of the time limit.
const INSTRUCTIONS_PER_CHECK: i32 = 200;

/// Asks for more bytes of memory, which the statement and its result keep. It must not use SQLite.
pub type Reserve = Arc<dyn Fn(usize) -> Result<(), peermon_api::Error> + Send + Sync>;

/// When a statement has to stop.
#[derive(Clone)]
pub struct Deadline {
    /// The end of its time limit.
    pub time: Instant,
    /// Returns whether the caller no longer waits for the result. It must not use SQLite.
    pub is_cancelled: Arc<dyn Fn() -> bool + Send + Sync + RefUnwindSafe>,
}

impl Deadline {
    fn has_passed(&self) -> bool {
        instant() >= self.time || (self.is_cancelled)()
    }
}

/// The data that a statement can read.
pub struct Tables {
    /// Supplies the `samples` view.
    pub samples: Source,
    /// The rows of `nodes`.
    pub nodes: Vec<NodeView>,
    /// The rows of `events`.
    pub events: Events,
}

/// The result of a statement.
#[derive(Clone, PartialEq, Debug)]
pub struct Rows {
    /// The column names.
    pub columns: Vec<String>,
    /// One value per column in each row. Infinities are the strings `+Inf` and `-Inf`.
    pub rows: Vec<Vec<Value>>,
}

/// The reason why a statement failed.
#[derive(Debug, thiserror::Error)]
pub enum SqlError {
    /// The statement is not a query.
    #[error("SQL access is read-only; use a single SELECT statement")]
    NotReadOnly,
    /// The statement reached its [`Deadline`].
    #[error("the statement exceeded its time limit; add conditions on metric, node or time")]
    TimedOut,
    /// The result is too large.
    #[error("the result is larger than {} MiB; add LIMIT or GROUP BY", RESULT_BYTES_MAX >> 20)]
    TooLarge,
    /// The statement reached the limit of its heap.
    #[error("the statement exceeded its memory limit of {} MiB; simplify it", HEAP_BYTES_MAX >> 20)]
    OutOfMemory,
    /// The statement reached the limit of its temporary files.
    #[error(
        "the statement exceeded its limit of {} MiB for temporary files; sort or group fewer rows",
        FILE_BYTES_MAX >> 20
    )]
    FilesTooLarge,
    /// [`Reserve`] failed.
    #[error(transparent)]
    Refused(peermon_api::Error),
    /// Other code in this process initialised SQLite, so the limits cannot be installed.
    #[error("SQL is unavailable because its limits cannot be enforced; report this as a bug")]
    Unlimited,
    /// The statement is invalid, or its data could not be read.
    #[error("{0}; `peermon sql --help` lists the tables")]
    Failed(rusqlite::Error),
}

impl From<rusqlite::Error> for SqlError {
    fn from(error: rusqlite::Error) -> SqlError {
        match error.sqlite_error_code() {
            Some(ErrorCode::AuthorizationForStatementDenied) => SqlError::NotReadOnly,
            _ if error.to_string().contains("may not be modified") => SqlError::NotReadOnly,
            _ => SqlError::Failed(error),
        }
    }
}

/// Runs one `SELECT` statement until `deadline`, with the memory that `reserve` grants.
///
/// # Errors
///
/// See [`SqlError`].
pub fn execute(
    sql: &str,
    tables: Tables,
    deadline: &Deadline,
    reserve: &Reserve,
) -> Result<Rows, SqlError> {
    let limiter = Limiter::start(deadline.clone(), Arc::clone(reserve))?;
    let result = open(tables, deadline.clone())
        .map_err(SqlError::from)
        .and_then(|db| select(&db, sql, reserve));

    result.map_err(|error| match limiter.exceeded() {
        Some(limit) => limit,
        None if deadline.has_passed() => SqlError::TimedOut,
        None => error,
    })
}

fn open(tables: Tables, deadline: Deadline) -> rusqlite::Result<Connection> {
    let mut db = load(tables)?;
    for (limit, value) in LIMITS {
        db.set_limit(limit, value)?;
    }
    db.authorizer(Some(authorise))?;
    db.progress_handler(INSTRUCTIONS_PER_CHECK, Some(move || deadline.has_passed()))?;
    Ok(db)
}

fn load(tables: Tables) -> rusqlite::Result<Connection> {
    // A database without a name moves to a temporary file when it outgrows its cache.
    let db = Connection::open_with_flags_and_vfs("", OpenFlags::default(), FILE_SYSTEM)?;
    samples::register(&db, tables.samples)?;
    trim::register(&db)?;
    // `LIKE` patterns become selectors, which are case-sensitive.
    db.execute_batch(
        "PRAGMA case_sensitive_like = ON;
         PRAGMA journal_mode = OFF;
         CREATE TABLE nodes (name TEXT, id TEXT, zone TEXT, state TEXT, facts TEXT, vitals TEXT)",
    )?;

    for node in tables.nodes {
        let facts = json!(node.facts).to_string();
        let vitals = json!(node.vitals).to_string();
        db.prepare_cached("INSERT INTO nodes VALUES (?, ?, ?, ?, ?, ?)")?
            .execute(params![
                node.name,
                node.id,
                node.zone,
                node.state.name(),
                facts,
                vitals
            ])?;
    }
    events::register(&db, tables.events)?;

    // The first use of a virtual table declares its schema, which the authoriser would refuse.
    db.prepare("SELECT 1 FROM samples, events, json_each('[]'), json_tree('[]')")?;
    Ok(db)
}

fn authorise(context: AuthContext<'_>) -> Authorization {
    match context.action {
        AuthAction::Function {
            function_name: "load_extension" | "fts3_tokenizer",
        } => Authorization::Deny,
        // One call can take from seconds to a minute, and cannot be interrupted.
        AuthAction::Function {
            function_name: "unhex" | "json_patch" | "jsonb_patch",
        } => Authorization::Deny,
        AuthAction::Select
        | AuthAction::Read { .. }
        | AuthAction::Function { .. }
        | AuthAction::Recursive => Authorization::Allow,
        _ => Authorization::Deny,
    }
}

fn select(db: &Connection, sql: &str, reserve: &Reserve) -> Result<Rows, SqlError> {
    let mut statement = db.prepare(sql)?;
    let columns: Vec<_> = statement.column_names().map(String::from).collect();
    if columns.is_empty() || !statement.readonly() {
        return Err(SqlError::NotReadOnly);
    }

    let mut cursor = statement.query([])?;
    let mut rows = Vec::new();
    let mut total_bytes = 0;
    while let Some(row) = cursor.next()? {
        let mut values = Vec::with_capacity(columns.len());
        let mut bytes = ALLOCATION_BYTES;
        for index in 0..columns.len() {
            let value = match infallibly(|| row.get_ref(index))? {
                ValueRef::Null => Value::Null,
                ValueRef::Integer(number) => number.into(),
                ValueRef::Real(number) => json!(Float(number)),
                ValueRef::Text(text) | ValueRef::Blob(text) => String::from_utf8_lossy(text).into(),
            };
            bytes += size_of::<Value>() + value.as_str().map_or(0, text_bytes);
            if total_bytes + bytes > RESULT_BYTES_MAX {
                return Err(SqlError::TooLarge);
            }
            values.push(value);
        }
        reserve(bytes).map_err(SqlError::Refused)?;
        total_bytes += bytes;
        rows.push(values);
    }
    Ok(Rows { columns, rows })
}

/// Returns the memory of a string in a result, allowing for its growth when it is encoded.
fn text_bytes(text: &str) -> usize {
    let controls = text.bytes().filter(u8::is_ascii_control).count();
    ALLOCATION_BYTES + text.len() + controls * (ESCAPE_BYTES - 1)
}
