//! The local store and its thread.

pub(crate) mod late;
mod problems;
pub(crate) mod steps;
pub(crate) mod worker;
