//! Replaces `trim(text, characters)` and its variants, which take quadratic time in SQLite.

use rusqlite::Connection;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::ValueRef;
use std::collections::BTreeSet;

pub(super) fn register(db: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    for name in ["trim", "ltrim", "rtrim"] {
        db.create_scalar_function(name, 2, flags, move |call| Ok(trim(name, call)))?;
    }
    Ok(())
}

fn trim(name: &str, call: &Context<'_>) -> Option<String> {
    let text = to_text(call.get_raw(0))?;
    let characters: BTreeSet<char> = to_text(call.get_raw(1))?.chars().collect();
    let is_listed = |character| characters.contains(&character);
    let trimmed = match name {
        "ltrim" => text.trim_start_matches(is_listed),
        "rtrim" => text.trim_end_matches(is_listed),
        _ => text.trim_matches(is_listed),
    };
    Some(trimmed.into())
}

fn to_text(value: ValueRef<'_>) -> Option<String> {
    match value {
        ValueRef::Null => None,
        ValueRef::Integer(number) => Some(number.to_string()),
        ValueRef::Real(number) => Some(format!("{number:?}")),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
            Some(String::from_utf8_lossy(bytes).into())
        }
    }
}
