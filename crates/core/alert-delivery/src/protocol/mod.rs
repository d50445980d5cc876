//! The requests of delivery: work for the caller, and messages between nodes.

pub mod messages;
pub mod output;
