//! The types and constants that the stages pass to each other. They depend on no stage.

pub(crate) mod assignment;
pub(crate) mod batch;
pub(crate) mod budget;
pub(crate) mod downtime;
pub(crate) mod label_changes;
mod label_periods;
pub(crate) mod limits;
pub(crate) mod need;
pub(crate) mod node_labels;
pub(crate) mod outcome;
pub(crate) mod removals;
pub(crate) mod time;
pub(crate) mod window;
