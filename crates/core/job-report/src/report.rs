//! Combines the summaries of one job.

use crate::gpus::JobGpu;
use crate::launch::Launch;
use crate::summary::{JobState, Summary};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A summary and the node that wrote it.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeSummary {
    /// The node's name.
    pub node: String,
    /// The summary. If it is a stored checkpoint, its state must be [`JobState::Lost`].
    pub summary: Summary,
}

/// Everything that is known about one job ID. It can have duplicates and checkpoints.
#[derive(Clone, Debug, Default)]
pub struct Records {
    /// The summaries.
    pub summaries: Vec<NodeSummary>,
    /// The merged records of `peermon run`, one for each user who has used the ID.
    pub launches: Vec<Launch>,
}

/// What a job used on all its nodes, compared with what it requested.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobReport {
    /// The job's ID.
    pub id: String,
    /// Its name, or empty.
    pub name: String,
    /// Its owner, or empty if the nodes hide owners.
    pub user: String,
    /// Whether it is running.
    pub state: JobState,
    /// When it started, in Unix seconds.
    pub start: Timestamp,
    /// When it ended if that is known, or else the time of its last sample, in Unix seconds.
    pub end: Timestamp,
    /// The sums over its nodes. All are null if it was never sampled.
    #[serde(flatten)]
    pub usage: JobUsage,
    /// One minus the ratio of the mean to the highest CPU utilisation of its nodes: 0 if they are
    /// equally busy. Null for one node or an idle job.
    pub imbalance: Option<f64>,
    /// What to change, in a few sentences.
    pub advice: String,
    /// The nodes on which it was sampled, sorted by name.
    pub nodes: Vec<JobNode>,
    /// Its GPUs, sorted by node and index.
    #[serde(default)]
    pub gpu_usage: Vec<JobGpu>,
    /// The sums over its nodes.
    pub timeline: JobTimeline,
    /// What `peermon run` reported, if that started the job.
    pub launch: Option<Launch>,
    /// Other jobs that had this ID.
    pub others: Vec<OtherJob>,
}

/// Usage and requests. Null means that it was not measured, or not requested on every node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobUsage {
    /// CPU time in seconds.
    pub cpu_seconds: Option<f64>,
    /// The mean number of CPUs in use while the job was on a node.
    pub cpus: Option<f64>,
    /// The CPUs that it requested.
    pub cpu_limit: Option<f64>,
    /// The highest memory usage, in bytes.
    pub memory_peak: Option<f64>,
    /// The memory that it requested, in bytes.
    pub memory_limit: Option<f64>,
    /// The processes that were killed for lack of memory.
    pub oom_kills: Option<f64>,
    /// Bytes read from disks.
    pub read: Option<f64>,
    /// Bytes written to disks.
    pub written: Option<f64>,
    /// The number of GPUs.
    pub gpus: Option<f64>,
}

/// A job on one of its nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobNode {
    /// The node's name.
    pub node: String,
    /// Whether the job is running there, or how it has ended.
    pub state: JobState,
    /// How long it ran there, in seconds.
    pub seconds: f64,
    /// Its usage there.
    #[serde(flatten)]
    pub usage: JobUsage,
    /// Its usage there, in the steps of the whole job.
    pub timeline: JobTimeline,
}

/// Usage in equal steps from the start of a job to its end. Null marks a step without data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobTimeline {
    /// The length of a step, in seconds.
    pub step: f64,
    /// The mean number of CPUs in use.
    pub cpus: Vec<Option<f64>>,
    /// The highest sampled memory usage, in bytes.
    pub memory: Vec<Option<f64>>,
}

/// Another job with the same ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OtherJob {
    /// Its owner.
    pub user: String,
    /// When it started, in Unix seconds.
    pub start: Timestamp,
}

impl JobReport {
    /// Returns the time from its start to its end, in seconds.
    pub fn seconds(&self) -> f64 {
        self.end.since(self.start).as_secs_f64()
    }

    /// Returns the mean utilisation of its GPUs from 0 to 1, or `None` if none reported one.
    pub fn gpu_busy(&self) -> Option<f64> {
        self.gpu_mean(|gpu| gpu.busy)
    }

    /// Returns the mean of a field over the GPUs that have it.
    pub(crate) fn gpu_mean(&self, field: fn(&JobGpu) -> Option<f64>) -> Option<f64> {
        let known = Vec::from_iter(self.gpu_usage.iter().filter_map(field));
        (!known.is_empty()).then(|| known.iter().sum::<f64>() / known.len() as f64)
    }

    /// Returns the bytes that it asked for on a GPU that it shares.
    pub fn gpu_share(&self) -> Option<f64> {
        let bytes = self.launch.as_ref()?.request.gpu_share;
        (bytes > 0).then_some(bytes as f64)
    }

    /// Returns the most memory that it had on one GPU, in bytes.
    pub(crate) fn gpu_memory_peak(&self) -> Option<f64> {
        let peaks = self.gpu_usage.iter().filter_map(|gpu| gpu.memory_peak);
        peaks.reduce(f64::max)
    }
}

impl JobNode {
    /// Returns the number by which nodes are compared: the share of its requested CPUs that the job
    /// used if `is_relative`, and otherwise their number.
    pub(crate) fn load(&self, is_relative: bool) -> f64 {
        let limit = self.usage.cpu_limit.filter(|n| is_relative && *n > 0.0);
        self.usage.cpus.unwrap_or(0.0) / limit.unwrap_or(1.0)
    }
}
