//! Creates what a database lacks.
//!
//! `IF NOT EXISTS` needs the right to create even if nothing is created, so the catalogue is asked
//! first.

use super::connection::Transaction;
use crate::backend::Error;

/// The statements, which an administrator can also run with psql.
const SQL: &str = include_str!("schema.sql");
/// What each statement of [`SQL`] creates.
const OBJECTS: [&str; 6] = [
    "peermon",
    "series",
    "series_by_metric",
    "points",
    "events",
    "samples",
];
/// The index and the view are optional, and are only created together with a table.
const TABLES: [&str; 3] = ["series", "points", "events"];

/// Returns whether any table was missing.
pub(super) async fn create_missing(transaction: &Transaction) -> Result<bool, Error> {
    if missing(transaction).await?.is_empty() {
        return Ok(false);
    }

    // Another node may be doing the same.
    let lock = "SELECT pg_advisory_xact_lock(19810)";
    transaction.execute(lock).await?;
    for (name, statement) in missing(transaction).await? {
        tracing::info!(name, "creating what PostgreSQL lacks");
        transaction.execute(statement).await.map_err(|error| {
            let kind = if name == OBJECTS[0] { "the schema " } else { "peermon." };
            Error::Unavailable(format!(
                "cannot create {kind}{name}: {error}; the export guide lists the rights that the account needs"
            ))
        })?;
    }
    Ok(true)
}

/// Returns the names and statements of the missing objects, unless all tables exist.
async fn missing(transaction: &Transaction) -> Result<Vec<(&'static str, &'static str)>, Error> {
    let sql = "SELECT nspname::text FROM pg_namespace WHERE nspname = 'peermon'
               UNION SELECT relname::text FROM pg_class
               WHERE relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = 'peermon')";
    let rows = transaction.query(sql, &[]).await?;
    let names = rows.iter().map(|row| row.try_get(0));
    let names = names.collect::<Result<Vec<&str>, _>>()?;
    if TABLES.iter().all(|table| names.contains(table)) {
        return Ok(Vec::new());
    }
    let all = OBJECTS.into_iter().zip(SQL.split("\n\n"));
    Ok(all.filter(|(name, _)| !names.contains(name)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_statement_has_its_object() {
        assert_eq!(SQL.split("\n\n").count(), OBJECTS.len());
        for (name, statement) in OBJECTS.into_iter().zip(SQL.split("\n\n")) {
            assert!(statement.contains(name), "{name}: {statement}");
        }
    }
}
