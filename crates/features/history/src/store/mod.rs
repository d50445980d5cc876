//! The local store and its thread.

pub(crate) mod event_size;
mod problems;
pub(crate) mod space;
pub(crate) mod worker;
