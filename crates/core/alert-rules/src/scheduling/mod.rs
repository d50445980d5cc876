//! Decides which series this node evaluates, when, and whether from its own samples or by queries.
//!
//! The inputs of this module are samples, clock readings and the results of queries. Its outputs are changes of alerts,
//! and work for the caller. [`Rules`](rules::Rules) is the entry point.

pub mod active;
pub(crate) mod groups;
pub mod output;
mod progress;
pub mod rules;
mod selected;
mod sharing;
