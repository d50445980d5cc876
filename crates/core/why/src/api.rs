//! The questions and the answers.

use peermon_api::compare::ComparisonFinding;
use peermon_api::history::{HistoryGap, QUERY_TIMEOUT, UnansweredNode};
use peermon_api::{Call, JournalEvent, Route};
use peermon_model::{Timestamp, Unit, Workload};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Explains why a node is slow or has stopped, from its history.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct WhyQuery {
    /// The node's name or ID. Defaults to the local node.
    pub node: Option<String>,
    /// The time to examine, in Unix seconds. Defaults to now, unless a period is given.
    pub at: Option<Timestamp>,
    /// The start of a period whose worst moment is examined, in Unix seconds.
    pub from: Option<Timestamp>,
    /// Its end in Unix seconds. Defaults to now.
    pub to: Option<Timestamp>,
    /// Its length in seconds, instead of `from`.
    pub last: Option<f64>,
    /// Leaves out the comparison with similar nodes, which asks all of them.
    pub brief: bool,
}

impl Call for WhyQuery {
    type Response = Explanation;
    const ROUTE: Route = Route::query("why").timeout(QUERY_TIMEOUT);
}

/// What limited a node at one time, and the evidence.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    /// The node's name.
    pub node: String,
    /// The time that was examined, in Unix seconds. For a stopped node, that of its last data.
    pub time: Timestamp,
    /// Whether the present was examined.
    #[serde(default)]
    pub is_now: bool,
    /// The answer, in one to five short lines.
    pub summary: Vec<String>,
    /// The main saturation and its cause, without words such as `ago`. Empty if nothing was saturated.
    #[serde(default)]
    pub headline: String,
    /// The period without data that includes the requested time, if the node had stopped.
    pub outage: Option<Period>,
    /// Whether no running node has its history for the examined time. It may then have stopped earlier.
    #[serde(default)]
    pub is_unknown: bool,
    /// The resources that have data. Saturated ones come first, starting with the likeliest cause.
    pub resources: Vec<ResourceReport>,
    /// Nearby events and alerts, oldest first.
    pub events: Vec<JournalEvent>,
    /// The node's last kernel warnings of that time, oldest first.
    #[serde(default)]
    pub kernel_warnings: Vec<JournalEvent>,
    /// How it differed from similar nodes. Null if they could not be compared.
    #[serde(default)]
    pub differences: Option<Vec<ComparisonFinding>>,
    /// The stores that could not be read.
    pub unanswered: Vec<UnansweredNode>,
    /// The period for which the history lacks samples, if the answer reaches into one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap: Option<HistoryGap>,
}

/// A period that may not have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Period {
    /// The start in Unix seconds.
    pub since: Timestamp,
    /// The end in Unix seconds, or null if the period continued.
    pub until: Option<Timestamp>,
}

/// Something that a node can run short of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Resource {
    /// CPU time.
    Cpu,
    /// Memory.
    Memory,
    /// Disk throughput.
    Disk,
    /// A network file system, or other I/O that the local disks do not explain.
    FileServer,
    /// Space in a file system.
    Space,
    /// Network bandwidth.
    Network,
    /// GPU time or memory.
    Gpu,
    /// The CPU time that a hypervisor grants.
    Hypervisor,
}

/// The state of one resource, and who used it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ResourceReport {
    /// The resource.
    pub resource: Resource,
    /// When it was last saturated, if that was within 15 minutes of the examined time.
    pub saturated: Option<Period>,
    /// The measurements. If the resource was saturated, the first one shows that.
    pub signals: Vec<ResourceSignal>,
    /// The unit of `usage` and `before`. A count is a number of CPUs.
    pub unit: Unit,
    /// The programs that used it, starting with the likeliest cause.
    pub processes: Vec<ProgramUsage>,
    /// The users who used it, highest usage first.
    pub users: Vec<UserShare>,
    /// The workloads that used it during the saturation, likeliest cause first. They have no `command` or `pids`.
    #[serde(default)]
    pub workloads: Vec<ProgramUsage>,
    /// The programs that waited for a disk or a file server. Their `usage` is the mean number of waiting processes.
    #[serde(default)]
    pub waiting: Vec<ProgramUsage>,
    /// The mount point that was slow or did not respond, if that is known.
    #[serde(default)]
    pub mount: Option<String>,
    /// Who accounts for the saturation, or null if nobody does.
    #[serde(default)]
    pub culprit: Option<Culprit>,
    /// The cause of the saturation in words, or else empty.
    #[serde(default)]
    pub cause: String,
}

/// A measurement of a resource, as a ratio from 0 to 1.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ResourceSignal {
    /// What was measured, such as `CPU usage`.
    pub name: String,
    /// The mean of the last 30 s of the saturation, or else before the examined time.
    pub value: f64,
    /// The median of the preceding day without the saturation, or null if there is too little data.
    pub usual: Option<f64>,
    /// The value from which the resource counts as saturated.
    pub threshold: f64,
}

/// The usage of a resource by the top processes that share a command name, user and workload.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ProgramUsage {
    /// The command name, or null if the node hides it.
    pub command: Option<String>,
    /// The owner, or null if the node hides it.
    pub user: Option<String>,
    /// The job, service, container or virtual machine that the processes are part of.
    #[serde(default)]
    pub workload: Option<Workload>,
    /// The process IDs.
    pub pids: Vec<u32>,
    /// Their total usage.
    pub usage: f64,
    /// The program's usage before the saturation, or null if it was not a top process then.
    pub before: Option<f64>,
}

/// The usage of a resource by all processes of one user.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UserShare {
    /// The user's name.
    pub user: String,
    /// The total usage.
    pub usage: f64,
}

/// The program, workload or user whose usage accounts for a saturation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Culprit {
    /// The node on which it ran. For a file server, that can be one of its clients.
    pub node: String,
    /// The command name, if one program accounts for it.
    pub command: Option<String>,
    /// The owner, if that is known.
    pub user: Option<String>,
    /// The job, service, container, virtual machine or user's session, if that is known.
    pub workload: Option<Workload>,
}

/// What slowed or killed a job.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct JobExplanation {
    /// The job's ID.
    pub job: String,
    /// The answer, with one paragraph for each cause.
    pub summary: Vec<String>,
    /// The causes. What ended the job comes first, and then what slowed it for longest.
    pub causes: Vec<JobCause>,
    /// The stores that could not be read.
    pub unanswered: Vec<UnansweredNode>,
    /// The period for which the history lacks samples, if the answer reaches into one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap: Option<HistoryGap>,
}

/// One thing that slowed or killed a job.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct JobCause {
    /// What happened.
    pub kind: JobCauseKind,
    /// The job's node on which it happened.
    pub node: String,
    /// When it began, in Unix seconds.
    pub since: Timestamp,
    /// When it ended or was last seen, in Unix seconds.
    pub until: Timestamp,
    /// Who caused it, or null if nobody else accounts for it.
    pub culprit: Option<Culprit>,
    /// The cause in a few sentences.
    pub text: String,
}

/// The kinds of [`JobCause`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobCauseKind {
    /// Its node stopped.
    Crash,
    /// The kernel killed one of its processes for lack of memory.
    OutOfMemory,
    /// Its hardware had a fault or was throttled, or a hypervisor withheld its CPUs.
    Hardware,
    /// Others took its CPUs.
    Cpu,
    /// Its node was short of memory.
    Memory,
    /// It waited for a saturated disk.
    Disk,
    /// It waited for a network file system.
    FileServer,
    /// Another process used its GPU.
    Gpu,
    /// One of its nodes was slower than the others.
    SlowNode,
    /// The job itself was the limit.
    JobItself,
}
