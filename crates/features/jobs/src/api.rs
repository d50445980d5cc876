//! Endpoints for API clients.

use peermon_api::compare::ComparisonFinding;
use peermon_api::gpus::AssignedGpu;
use peermon_api::history::{QUERY_TIMEOUT, UnansweredNode};
use peermon_api::{BestQuery, BestResponse, Call, ExcludedNode, Role, Route};
use peermon_model::Timestamp;
use peermon_supervisor::ProcessId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use utoipa::ToSchema;

pub use peermon_job_report::{
    FinalUsage, JobEnding, JobGpu, JobNode, JobOrder, JobOutcome, JobPart, JobReport, JobRequest,
    JobSetback, JobState, JobTerms, JobTimeline, JobTotals, JobUsage, Launch, UserAllocation,
};
pub use peermon_why::api::{JobCause, JobCauseKind, JobExplanation};

/// Names what slowed or killed a job: a neighbour, a file server, its hardware, a lack of memory or a crash.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExplainJob {
    /// A Slurm job ID, or the ID that `peermon run` printed.
    pub id: String,
    /// Considers only the jobs of this user. Without it, the caller's own job comes first.
    pub user: Option<String>,
    /// Considers only the jobs that started before this time, in Unix seconds.
    pub before: Option<Timestamp>,
}

impl Call for ExplainJob {
    type Response = JobExplanation;
    const ROUTE: Route = Route::query("jobs/why").timeout(QUERY_TIMEOUT);
}

/// Reports on a running or finished job across its nodes, including nodes that are down.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GetJob {
    /// A Slurm job ID, or the ID that `peermon run` printed.
    pub id: String,
    /// Considers only the jobs of this user. Without it, the caller's own job comes first.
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
    /// Its place and what stops it, if it waits for its turn.
    #[serde(default)]
    pub waiting: Option<WaitingJob>,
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
    /// Counts only the jobs whose name or ID contains this text, in any case.
    pub name: Option<String>,
    /// Lists only the jobs in these states, separated by commas, such as `failed,lost`.
    pub state: Option<String>,
    /// Counts only the jobs with these IDs, separated by commas.
    pub ids: Option<String>,
    /// The start in Unix seconds.
    pub from: Option<Timestamp>,
    /// The end in Unix seconds. Defaults to now.
    pub to: Option<Timestamp>,
    /// The length of the period in seconds, instead of `from`. Defaults to one day.
    pub last: Option<f64>,
    /// The order of the jobs.
    pub order: JobOrder,
    /// The most jobs to return: 50 by default, and at most 5,000.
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
    /// The users who have running or waiting jobs of `peermon run` now, smallest share first.
    #[serde(default)]
    pub shares: Vec<JobShare>,
    /// The nodes that did not answer.
    pub unanswered: Vec<UnansweredNode>,
}

/// Lists the waiting jobs of the cluster in their order, and each user's share.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ListWaiting {}

impl Call for ListWaiting {
    type Response = WaitingList;
    const ROUTE: Route = Route::query("jobs/waiting").timeout(QUERY_TIMEOUT);
}

/// The result of [`ListWaiting`].
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct WaitingList {
    /// The jobs, in the order in which they would start if no running job ended.
    pub jobs: Vec<WaitingJob>,
    /// The users who have running or waiting jobs of `peermon run`, smallest share first.
    pub users: Vec<JobShare>,
    /// The reason why the jobs of each remaining node are not listed, by node name.
    pub unanswered: BTreeMap<String, String>,
}

/// A job that waits for its turn.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct WaitingJob {
    /// The job's ID.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its owner.
    pub user: String,
    /// When it was submitted, in Unix seconds.
    pub submitted: Timestamp,
    /// Its place in the order, from 1.
    pub place: u32,
    /// Its place and what it waits for, such as `3rd; needs 2 GPUs, 1 CPU on one node`.
    pub detail: String,
    /// What it waits for, such as `2 GPUs (model "a100"), 1 CPU on one node`.
    #[serde(default)]
    pub needs: String,
    /// Whether the `obstacles` leave it too few nodes, so that the end of other jobs cannot help.
    #[serde(default)]
    pub is_blocked: bool,
    /// When the time limits of the running jobs will have freed what it needs, in Unix seconds. Earlier jobs can take that.
    pub free_by: Option<Timestamp>,
    /// Up to eight nodes that would not take it even after their other jobs, with the reasons of `best`.
    #[serde(default)]
    pub obstacles: Vec<ExcludedNode>,
}

/// What one user's jobs of `peermon run` hold and wait for.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct JobShare {
    /// The user's name.
    pub user: String,
    /// The largest fraction that the running jobs hold of the cluster's CPUs, memory or GPUs.
    pub share: f64,
    /// What they hold. Each counts for at least one CPU.
    pub held: JobRequest,
    /// The number of waiting jobs.
    pub waiting: u32,
}

/// Asks for the nodes of a job, and returns when they have granted its request, or with `wait` after at
/// most `hold` seconds. The job belongs to the caller.
///
/// A waiting job keeps its turn only while the caller repeats this request at once, or after
/// `retry_after`. It is lost when its `client` has ended, or without one after ten minutes of silence. Grants lapse unless the caller starts the job through `jobs/update` within 8 s.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SubmitJob {
    /// The job's ID: `run-` and eight hexadecimal digits.
    pub id: String,
    /// Its name.
    pub name: String,
    /// What it needs. Its CPUs, memory and GPUs are granted on each node.
    pub query: BestQuery,
    /// How it runs and ends.
    #[serde(skip_serializing_if = "JobTerms::is_default")]
    pub terms: JobTerms,
    /// Whether it waits for its turn. It then needs at least one CPU, and all `n` nodes.
    pub wait: bool,
    /// The time from an earlier response, by which the job keeps its place if the daemon restarts.
    pub submitted: Option<Timestamp>,
    /// The most seconds to wait for a response, up to 300.
    pub hold: f64,
    /// Whether a job that does not wait needs all `n` nodes. Otherwise it accepts fewer.
    pub needs_all: bool,
    /// The process that waits.
    #[schema(value_type = Option<Object>)]
    pub client: Option<ProcessId>,
    /// Present if the job will have supervisors.
    pub scope: Option<JobScope>,
}

/// Names what a job's start depends on, so that its failure keeps only similar jobs off a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct JobScope {
    /// A text of up to 64 bytes that is equal for jobs which log in the same way.
    pub login: String,
    /// Another that is equal for jobs with the same directories and limits.
    pub place: String,
}

/// Why a job could not start on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Setback {
    /// The step that failed.
    pub cause: SetbackCause,
    /// The reason in words, which all users can read.
    pub reason: String,
}

/// The parts of a [`JobScope`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SetbackCause {
    /// No supervisor has answered.
    Login,
    /// The supervisor has refused the job.
    Place,
}

impl SubmitJob {
    /// The limit of [`SubmitJob::hold`].
    pub const HOLD_MAX: Duration = Duration::from_mins(5);
}

impl Call for SubmitJob {
    type Response = Turn;
    const ROUTE: Route = Route::control("jobs/submit", Role::User).timeout(Duration::from_mins(6));
}

/// The result of [`SubmitJob`].
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Turn {
    /// Whether the job can start.
    pub state: TurnState,
    /// When it was submitted, in Unix seconds.
    pub submitted: Timestamp,
    /// The seconds to pause before asking again. Only a job that is far from its turn has a pause.
    pub retry_after: f64,
    /// The nodes that have granted the request, or the reasons why none is eligible.
    pub nodes: BestResponse,
    /// The GPUs of each of those nodes.
    pub gpus: Vec<Vec<AssignedGpu>>,
    /// For `no_room`, whether too few nodes could ever take the job, so that waiting cannot help.
    #[serde(default)]
    pub is_impossible: bool,
}

/// Whether a job can start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TurnState {
    /// It is still waiting.
    #[default]
    Waiting,
    /// It has its grants.
    Granted,
    /// It does not wait, and too few nodes have room for it. Or it waits, and too few ever will.
    NoRoom,
    /// It was cancelled while it waited.
    Cancelled,
}

/// Reports the start, progress or end of one of the caller's jobs.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct UpdateJob {
    /// The job's ID: `run-` and eight hexadecimal digits.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its owner. Only an admin can name another user than the caller.
    pub user: Option<String>,
    /// What it asked of each node.
    pub request: JobRequest,
    /// How it runs and ends. Its supervisors enforce a time limit.
    #[serde(skip_serializing_if = "JobTerms::is_default")]
    pub terms: JobTerms,
    /// When it was submitted, in Unix seconds. Defaults to its start.
    pub submitted: Option<Timestamp>,
    /// How long it has run, in seconds.
    pub seconds: f64,
    /// Its nodes, as a node set.
    pub nodes: String,
    /// The number of its nodes.
    pub node_count: u32,
    /// The number of nodes on which the command failed or was interrupted.
    pub failed: u32,
    /// How the whole job has ended, if it has.
    pub outcome: Option<JobOutcome>,
    /// What has happened on its nodes.
    pub parts: Vec<PartUpdate>,
    /// For `start`, a secret of up to 64 bytes with which the job's supervisors report on it. Without
    /// one, the nodes rely on the client.
    pub attempt: Option<String>,
    /// The process that starts the job.
    #[schema(value_type = Option<Object>)]
    pub client: Option<ProcessId>,
    /// The same as in `jobs/submit`.
    pub scope: Option<JobScope>,
}

impl Call for UpdateJob {
    type Response = UpdatedJob;
    const ROUTE: Route = Route::control("jobs/update", Role::User).timeout(Duration::from_mins(1));
}

/// What has happened to a job on one of its nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PartUpdate {
    /// The node's ID.
    pub node: String,
    /// What has happened.
    pub step: PartStep,
    /// For `detach` without a supervisor, the ID of the process that waits for the job.
    pub pid: Option<u32>,
    /// For `end`, how it ended.
    pub outcome: Option<JobOutcome>,
    /// For `end`, why it could not start.
    pub setback: Option<Setback>,
}

/// The steps of a job on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum PartStep {
    /// The client takes the grant, and is about to start the command.
    Start,
    /// The client is still there. Without this, a job loses its grant after 30 s if its supervisor has
    /// not reported, and after two minutes if it has none.
    #[default]
    Renew,
    /// The supervisor is ready to start the command. It also renews the grant.
    Ready,
    /// The job has started, and the node follows it.
    Detach,
    /// The client does not know whether the job has started. If it has not, it never will there.
    Withdraw,
    /// The job must end there, because it has failed on another node.
    Abort,
    /// The job has ended there, and its grant is free.
    End,
}

/// The result of [`UpdateJob`].
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UpdatedJob {
    /// Whether the job must not start, because it has been cancelled.
    pub cancelled: bool,
    /// The reason for each node that has not taken its update, by node ID.
    pub failed: BTreeMap<String, String>,
    /// The IDs of those nodes that are members and have not answered.
    #[serde(default)]
    pub silent: BTreeSet<String>,
    /// For `start`, the path of peermon on each node that can supervise jobs, by node ID. It can be empty.
    #[serde(default)]
    pub executables: BTreeMap<String, String>,
    /// For `start`, the IDs of the nodes whose peermon is too old for a supervisor.
    #[serde(default)]
    pub too_old: BTreeSet<String>,
}

/// Cancels jobs, wherever they were submitted. Only an admin can cancel another user's.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CancelJobs {
    /// The IDs of the jobs.
    pub ids: Vec<String>,
    /// Whether to end running jobs too. They are listed as cancelled once their processes have ended.
    #[serde(default)]
    pub running: bool,
}

impl Call for CancelJobs {
    type Response = CancelledJobs;
    const ROUTE: Route = Route::control("jobs/cancel", Role::User).timeout(Duration::from_mins(1));
}

/// The result of [`CancelJobs`].
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct CancelledJobs {
    /// The IDs of the jobs that were cancelled while they waited. They will never start.
    pub cancelled: Vec<String>,
    /// The reason for each node at which jobs wait, and which has not answered, by name.
    #[serde(default)]
    pub unanswered: BTreeMap<String, String>,
}
