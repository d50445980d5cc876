//! Read-only SQL over samples, nodes and events.
//!
//! Each statement runs in its own in-memory database, so it cannot reach or lock a store's file.

mod samples;

pub use samples::{Scan, SeriesIter, Source};

use peermon_api::{JournalEvent, NodeView};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, params};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The size of a result in memory.
const RESULT_BYTES_MAX: usize = 32 << 20;
/// Limits that bound the memory of one row, and the stack and time used by the planner.
const LIMITS: [(Limit, i32); 5] = [
    (Limit::SQLITE_LIMIT_LENGTH, 1 << 20),
    (Limit::SQLITE_LIMIT_SQL_LENGTH, 16 << 10),
    (Limit::SQLITE_LIMIT_COLUMN, 64),
    (Limit::SQLITE_LIMIT_EXPR_DEPTH, 100),
    (Limit::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, 256),
];
/// Virtual machine instructions between checks of the time limit.
const INSTRUCTIONS_PER_CHECK: i32 = 200;

/// The data that a statement can read.
pub struct Tables {
    /// Supplies the `samples` view.
    pub samples: Source,
    /// The rows of `nodes`.
    pub nodes: Vec<NodeView>,
    /// The rows of `events`.
    pub events: Vec<JournalEvent>,
}

/// The result of a statement.
#[derive(Clone, PartialEq, Debug)]
pub struct Rows {
    /// The column names.
    pub columns: Vec<String>,
    /// One value per column in each row.
    pub rows: Vec<Vec<Value>>,
}

/// The reason why a statement failed.
#[derive(Debug, thiserror::Error)]
pub enum SqlError {
    /// The statement is not a query.
    #[error("SQL access is read-only; use a single SELECT statement")]
    NotReadOnly,
    /// The statement reached its time limit.
    #[error("the statement exceeded its time limit; add conditions on metric, node or time")]
    TimedOut,
    /// The result is too large.
    #[error("the result is larger than 32 MiB; add LIMIT or GROUP BY")]
    TooLarge,
    /// The statement is invalid, or its samples could not be read.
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

/// Runs one `SELECT` statement for at most `timeout`.
///
/// # Errors
///
/// See [`SqlError`].
pub fn execute(sql: &str, tables: Tables, timeout: Duration) -> Result<Rows, SqlError> {
    let deadline = Instant::now() + timeout;
    let mut db = load(tables)?;
    for (limit, value) in LIMITS {
        db.set_limit(limit, value)?;
    }
    db.authorizer(Some(authorise))?;
    db.progress_handler(
        INSTRUCTIONS_PER_CHECK,
        Some(move || Instant::now() >= deadline),
    )?;

    match select(&db, sql) {
        Err(_) if Instant::now() >= deadline => Err(SqlError::TimedOut),
        result => result,
    }
}

fn load(tables: Tables) -> rusqlite::Result<Connection> {
    let db = Connection::open_in_memory()?;
    samples::register(&db, tables.samples)?;
    // `LIKE` patterns become selectors, which are case-sensitive.
    db.execute_batch(
        "PRAGMA case_sensitive_like = ON;
         CREATE TABLE nodes (name TEXT, id TEXT, zone TEXT, state TEXT, facts TEXT, vitals TEXT);
         CREATE TABLE events (time REAL, node TEXT, kind TEXT, message TEXT, data TEXT)",
    )?;

    for node in tables.nodes {
        let (facts, vitals) = (
            json!(node.facts).to_string(),
            json!(node.vitals).to_string(),
        );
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
    for event in tables.events {
        let (time, data) = (event.time.as_seconds(), event.data.to_string());
        db.prepare_cached("INSERT INTO events VALUES (?, ?, ?, ?, ?)")?
            .execute(params![time, event.node, event.kind, event.message, data])?;
    }

    // The first use of a virtual table declares its schema, which the authoriser would refuse.
    db.prepare("SELECT 1 FROM samples, json_each('[]'), json_tree('[]')")?;
    Ok(db)
}

fn authorise(context: AuthContext<'_>) -> Authorization {
    match context.action {
        AuthAction::Function {
            function_name: "load_extension" | "fts3_tokenizer",
        } => Authorization::Deny,
        AuthAction::Select
        | AuthAction::Read { .. }
        | AuthAction::Function { .. }
        | AuthAction::Recursive => Authorization::Allow,
        _ => Authorization::Deny,
    }
}

fn select(db: &Connection, sql: &str) -> Result<Rows, SqlError> {
    let mut statement = db.prepare(sql)?;
    let columns: Vec<_> = statement.column_names().map(String::from).collect();
    if columns.is_empty() || !statement.readonly() {
        return Err(SqlError::NotReadOnly);
    }

    let mut cursor = statement.query([])?;
    let (mut rows, mut bytes) = (Vec::new(), 0);
    while let Some(row) = cursor.next()? {
        let mut values = Vec::with_capacity(columns.len());
        for index in 0..columns.len() {
            let value = match row.get_ref(index)? {
                ValueRef::Null => Value::Null,
                ValueRef::Integer(number) => number.into(),
                ValueRef::Real(number) => number.into(),
                ValueRef::Text(text) | ValueRef::Blob(text) => String::from_utf8_lossy(text).into(),
            };
            bytes += size_of::<Value>() + value.as_str().map_or(0, str::len);
            values.push(value);
        }
        if bytes > RESULT_BYTES_MAX {
            return Err(SqlError::TooLarge);
        }
        rows.push(values);
    }
    Ok(Rows { columns, rows })
}
