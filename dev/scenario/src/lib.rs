//! Scenarios of a whole cluster under faults, and the oracle that judges their runs.
//!
//! A [`Scenario`] is read or generated. A runner, which is the simulator or a set of real programs,
//! carries out its [`steps`] and returns a [`record`]. The [`judge`] compares that with what the
//! [`oracle`] computes from the scenario alone. See `dev/docs/cluster-simulation.md`.
//!
//! Times are in seconds since the start of the scenario, and nodes are numbered from 1.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod budget;
mod exposition;
mod fault;
mod files;
mod generate;
pub mod grammar;
pub mod judge;
pub mod oracle;
pub mod periods;
pub mod random;
pub mod record;
mod scenario;
mod schedule;
mod series;
pub mod steps;

pub use exposition::HOST_METRIC;
pub use fault::{Fault, FaultKind, NodeFault};
pub use generate::{Length, Soak};
pub use scenario::{
    AlertingRule, Inhibition, Job, NODE_JOB, Receiver, RecordingRule, Route, Scenario, node_name,
    parse_seeds,
};
pub use series::{Function, Incident, Series};
