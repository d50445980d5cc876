//! Copies history to other nodes and to external stores.

mod handover;
pub(crate) mod log;
mod minutes;
mod polled;
pub(crate) mod replica;
pub(crate) mod restore;
pub(crate) mod ring;
pub(crate) mod segments;
