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
mod text;
mod tracker;

pub use gpus::{Activity, GpuSummary, JobGpu};
pub use launch::{GRACE, JobPart, JobRequest, JobSetback, JobTerms, Launch};
pub use ledger::{JobOrder, JobTotals, Ledger, Ranking, UserAllocation};
pub use merge::Launches;
pub use outcome::{FinalUsage, JobEnding, JobOutcome};
pub use report::{JobNode, JobReport, JobTimeline, JobUsage, NodeSummary, OtherJob, Records};
pub use summary::{JobState, Mark, Summary, is_run_id};
pub use text::{format_cpus, format_kwh};
pub use tracker::{Tracker, Usage};
