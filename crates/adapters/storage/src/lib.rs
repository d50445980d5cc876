//! The history store of one node, and the SQL engine.
//!
//! A [`Store`] is a directory of pages: the node's own log, and its copies of other nodes' logs.
//! `dev/docs/storage.md` describes the layout. All calls block, and the caller supplies the
//! time. Times that are plain integers are Unix seconds, except in buckets and pages, which use
//! milliseconds.
//!
//! Each module imports only those before it in this list: `page`, `head`, `read`, `merge`, `import`,
//! `store`.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod error;
mod head;
mod import;
mod merge;
mod page;
mod read;
pub mod sql;
mod store;

pub use error::{Error, ImportError};
pub use import::{ImportSizer, ImportedPage, import_id, import_order};
pub use page::{Author, Keys, decode_page};
pub use read::{
    Basis, EventFilter, EventPage, ExportCursor, IMPORT_MARGIN, Listing, PagesRead, ProcessList,
    RangeQuery, SeriesData, SeriesFilter, StoredEvent, TierCursor, TierQuery, TieredSeries,
};
pub use store::{
    Damage, Delivery, Forecast, LOCAL, Limits, LogSummary, PartContents, Shipment, Store,
    StoredPart, Tombstone,
};
