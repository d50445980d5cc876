//! What the scans of all virtual tables share.

use peermon_model::Timestamp;
use rusqlite::types::Value;
use rusqlite::vtab::IndexConstraintOp as Operator;
use rusqlite::{Error, ffi};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Range;
use std::time::Duration;

/// Returns the word in a plan for a comparison of `time`, if it can narrow a scan.
pub(super) fn time_condition(operator: &Operator) -> Option<&'static str> {
    match operator {
        Operator::SQLITE_INDEX_CONSTRAINT_EQ => Some("at"),
        Operator::SQLITE_INDEX_CONSTRAINT_GT | Operator::SQLITE_INDEX_CONSTRAINT_GE => Some("from"),
        Operator::SQLITE_INDEX_CONSTRAINT_LT | Operator::SQLITE_INDEX_CONSTRAINT_LE => Some("to"),
        _ => None,
    }
}

/// Applies a word of [`time_condition`]. Other words, and values that are no numbers, change nothing.
pub(super) fn narrow_time(range: &mut Range<Timestamp>, condition: &str, value: &Value) {
    let time = match *value {
        Value::Integer(seconds) => Timestamp::from_seconds(seconds as f64),
        Value::Real(seconds) => Timestamp::from_seconds(seconds),
        _ => return,
    };
    if matches!(condition, "from" | "at") {
        range.start = range.start.max(time);
    }
    if matches!(condition, "to" | "at") {
        range.end = range.end.min(time + Duration::from_micros(1));
    }
}

/// Identifies a row across scans, which SQLite relies on to evaluate `OR` as several scans.
pub(super) fn row_id(identity: impl Hash) -> i64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(identity) as i64
}

pub(super) fn failure(cause: &(impl ToString + ?Sized)) -> Error {
    Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ERROR), Some(cause.to_string()))
}
