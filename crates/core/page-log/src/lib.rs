//! The log in which a node keeps its history, and how other nodes copy it. It does no I/O.
//!
//! Everything that a node records gets a [`Number`]. A page has all data of one *part* of the log,
//! such as the host's series, for some numbers. Only the node itself, the *author*, makes pages, and
//! they never change. It merges small pages into larger ones, and those into rollups, each at a higher
//! [`Level`]. A [`Log`] is the pages that one store has of one author.
//!
//! The [`Ring`] says which nodes must have a log, and a [`Link`] sends one of them the pages that
//! it lacks. That one loop replicates a running node, passes on the log of a dead one, and repairs
//! a store. `dev/docs/storage.md` follows a sample through it.
//!
//! With one writer and immutable pages, copies cannot conflict. They can only lack pages, so replication
//! needs no leader or quorum, and any node that has a page can pass it on.
//!
//! # Invariants
//!
//! - No number is used twice. Each start of a store takes a new [`Epoch`].
//! - A sample keeps its number through all merges, so a read of overlapping pages counts it once.
//! - Whether a store lacks a page follows from sets of numbers, and never from a clock.
//! - Each page names the time at which the one before it ended, so the pages that remain show which times are missing.
//!
//! `tests/simulation.rs` checks at every step that no fault loses a sample or counts it twice.

mod completeness;
mod coverage;
mod eviction;
mod import;
mod link;
mod log;
mod merge;
mod numbers;
mod page;
mod retention;
mod ring;

pub use completeness::Completeness;
pub use coverage::{Coverage, without};
pub use eviction::{Groups, seconds_that_fit};
pub use import::ImportId;
pub use link::{Link, OFFERS_MAX, Piece, Plan, Receipt};
pub use log::{Choice, Log, PageId};
pub use merge::{ROLLUP_PERCENT_MAX, Room};
pub use numbers::{Epoch, Number, Numbers};
pub use page::{Content, Encoding, Level, ListInfo, PageInfo, Tier};
pub use retention::{Cutoffs, Reach};
pub use ring::{CANDIDATES, COPIES, Duty, LOGS_PER_HOLDER, Member, Ring};
