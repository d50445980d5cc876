//! Endpoints for API clients.

use peermon_api::compare::ComparisonFinding;
use peermon_api::history::{QUERY_TIMEOUT, UnansweredNode};
use peermon_api::{Call, Role, Route};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use peermon_job_report::{
    JobGpu, JobNode, JobOrder, JobReport, JobState, JobTimeline, JobTotals, JobUsage,
    UserAllocation,
};

/// Reports on a running or finished job across its nodes, including nodes that are down.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GetJob {
    /// A Slurm job ID, or the ID that `peermon run` printed.
    pub id: String,
    /// Considers only the jobs of this user.
    pub user: Option<String>,
    /// Considers only the jobs that started before this time, in Unix seconds.
    pub before: Option<Timestamp>,
}

impl Call for GetJob {
    type Response = JobResponse;
    const ROUTE: Route = Route::query("jobs/report").timeout(QUERY_TIMEOUT);
}

/// The result of [`GetJob`].
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct JobResponse {
    /// The report.
    #[serde(flatten, deserialize_with = "peermon_api::codec::flattened")]
    pub job: JobReport,
    /// How some of its nodes differed from the others: slow ranks first, then software and hardware.
    #[serde(default)]
    pub differences: Vec<ComparisonFinding>,
    /// The nodes that did not answer.
    pub unanswered: Vec<UnansweredNode>,
    /// Other reasons why the report may be incomplete.
    pub warnings: Vec<String>,
}

/// Lists the jobs of a period, and each user's unused allocation.
///
/// A job counts in full if any of it was in the period.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ListJobs {
    /// Counts only what ran on this node, node set or group.
    pub nodes: Option<String>,
    /// Counts only the jobs of this user.
    pub user: Option<String>,
    /// The start in Unix seconds.
    pub from: Option<Timestamp>,
    /// The end in Unix seconds. Defaults to now.
    pub to: Option<Timestamp>,
    /// The length of the period in seconds, instead of `from`. Defaults to one day.
    pub last: Option<f64>,
    /// The order of the jobs.
    pub order: JobOrder,
    /// The most jobs to return: 50 by default, and at most 1,000.
    pub limit: Option<u32>,
}

impl Call for ListJobs {
    type Response = JobList;
    const ROUTE: Route = Route::query("jobs").timeout(QUERY_TIMEOUT);
}

/// The result of [`ListJobs`].
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct JobList {
    /// The first jobs in the requested order.
    pub jobs: Vec<JobTotals>,
    /// Whether there are more jobs.
    pub truncated: bool,
    /// The sums of all jobs by user, most unused CPU time first.
    pub users: Vec<UserAllocation>,
    /// The nodes that did not answer.
    pub unanswered: Vec<UnansweredNode>,
}

/// Announces that the caller is starting a job with `peermon run`, so that its nodes look for it at
/// once.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StartRun {
    /// The job's nodes, as a node set.
    pub nodes: String,
}

impl Call for StartRun {
    type Response = ();
    const ROUTE: Route = Route::control("jobs/start", Role::User);
}

/// Records that a job of `peermon run` has ended. The record belongs to the caller.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FinishRun {
    /// The job's ID: `run-` and eight hexadecimal digits.
    pub id: String,
    /// The program's name.
    pub name: String,
    /// How long it ran, in seconds.
    pub seconds: f64,
    /// Its nodes, as a node set.
    pub nodes: String,
    /// The number of its nodes.
    pub node_count: u32,
    /// The number of nodes on which the command failed or was interrupted.
    pub failed: u32,
}

impl Call for FinishRun {
    type Response = ();
    const ROUTE: Route = Route::control("jobs/finish", Role::User);
}
