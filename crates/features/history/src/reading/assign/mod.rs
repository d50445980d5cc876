//! Stage 2: takes a `Task` and its `Scope`, and returns the `Combination` of all evaluators' results.
//!
//! This stage runs on the asking node. [`choice`] finds the instances that the query can match, and [`catalogues`]
//! finds the nodes that store them. [`distribute`] then gives each instance to one evaluator, in an `Assignment`.
//! [`absence`] finds out since when the missing members have been gone, and [`gaps`] for which times the stores
//! lack samples.

pub(crate) mod absence;
mod catalogues;
pub(crate) mod choice;
pub(crate) mod distribute;
pub(super) mod gaps;
