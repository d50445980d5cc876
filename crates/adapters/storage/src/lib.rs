//! The embedded history store and the SQL engine, both built on SQLite.
//!
//! A [`Store`] holds a node's samples, events and process lists, and its replicas of other nodes'
//! data. `docs/internals/storage.md` describes the layout. All calls block, and the caller supplies
//! the time. Times that are plain integers are Unix seconds, except in buckets and blocks, which
//! use milliseconds.

mod blocks;
mod catalog;
mod compaction;
mod database;
mod error;
mod head;
mod journal;
pub mod origin;
mod read;
mod recovery;
mod rename;
mod retention;
mod segments;
pub mod sql;
mod store;
mod unregistered;
mod write;

pub use catalog::SeriesFilter;
pub use compaction::Limits;
pub use database::set_aside_files;
pub use error::Error;
pub use journal::{EventFilter, EventPage, ProcessList, StoredEvent};
pub use origin::LOCAL;
pub use read::{Cursor, Listing, RangeQuery, SeriesData, TierCursor, TierQuery, TieredSeries};
pub use recovery::{Loss, Recovery, recover};
pub use segments::{Resolution, Segment, SegmentWriter, Span, StoredSegment, decode_segment};
pub use store::Store;
pub use write::Refused;
