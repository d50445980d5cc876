//! The local store and its thread.

mod problems;
pub(crate) mod worker;
