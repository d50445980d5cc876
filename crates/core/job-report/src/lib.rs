//! Job summaries: accounting on one node, reports across nodes, and advice.
//!
//! Each node's [`Tracker`] turns the series of its jobs into one [`Summary`] per job.
//! [`JobReport::new`] combines the summaries of one job, and a [`Ledger`] ranks many jobs.

mod advice;
mod amount;
mod combine;
mod devices;
mod gpus;
mod launch;
mod ledger;
mod merge;
mod outcome;
mod report;
mod summary;
#[cfg(test)]
mod tests;
mod tracker;

pub use advice::format_cpus;
pub use gpus::{GpuSummary, JobGpu};
pub use launch::{JobPart, JobRequest, JobSetback, Launch};
pub use ledger::{JobOrder, JobTotals, Ledger, Ranking, UserAllocation};
pub use merge::Launches;
pub use outcome::{JobEnding, JobOutcome};
pub use report::{JobNode, JobReport, JobTimeline, JobUsage, NodeSummary, OtherJob, Records};
pub use summary::{JobState, Mark, Summary, is_run_id};
pub use tracker::{Tracker, Usage};
