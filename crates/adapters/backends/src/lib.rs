//! External stores and writers for history.
//!
//! A [`Writer`] receives samples and events. A [`Store`] is a writer that can be read back.

mod backend;
mod candidates;
mod clickhouse;
mod command;
mod described;
mod endpoint;
mod otlp;
mod postgres;
pub mod prometheus;
mod search;
mod split;

pub use backend::{
    Access, Error, Rejection, SampleVisitor, Store, StoredSeries, WriteReport, Writer,
};
pub use candidates::{Candidates, Filter, Points};
pub use command::Command;
pub use endpoint::Endpoint;
pub use otlp::Otlp;
pub use search::{list_keys, list_targets, read};

use std::path::PathBuf;
use std::sync::Arc;

/// Returns the store that the URL's scheme names, without connecting to it. `secret_file` holds
/// the password, and is read for each operation.
///
/// # Errors
///
/// Fails if the scheme is unknown or the URL is invalid for it.
pub fn store(
    url: &str,
    secret_file: Option<PathBuf>,
    access: Access,
) -> Result<Arc<dyn Store>, Error> {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    Ok(match scheme {
        "postgres" | "postgresql" => Arc::new(postgres::Postgres::new(rest, secret_file, access)?),
        "clickhouse" | "clickhouse+https" => {
            let url = url.parse();
            let url = url.map_err(|error| Error::Invalid(format!("invalid URL: {error}")))?;
            let endpoint = Endpoint::new(url, secret_file);
            Arc::new(clickhouse::ClickHouse::new(&endpoint, access)?)
        }
        scheme => {
            return Err(Error::Invalid(format!(
                "unknown store {scheme:?}; use postgres://, clickhouse:// or clickhouse+https://"
            )));
        }
    })
}
