//! Decides which series this node evaluates, when, and whether from its own samples or by queries.
//!
//! This module takes samples, the time and the results of queries. It returns changes of alerts, and work for the
//! caller. [`Rules`](rules::Rules) is the entry point.

pub mod active;
pub(crate) mod groups;
pub mod output;
pub mod rules;
mod sharing;
