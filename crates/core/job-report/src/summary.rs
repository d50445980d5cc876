//! The records that are stored for each job.

use crate::amount::is_amount;
use crate::gpus::{GPUS_MAX, GpuSummary};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::ToSchema;

/// The marks of a timeline, which are most of a summary's size.
pub(crate) const MARKS_MAX: usize = 32;
/// The length of an ID, a name or a user's name, in bytes.
const TEXT_BYTES_MAX: usize = 256;
/// The error of a start time, which the kernel gives relative to the boot.
const START_TOLERANCE: Duration = Duration::from_secs(1);

/// Whether a job is still running. A job on several nodes has the last of their states in this list.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum JobState {
    /// It has ended. For a job of `peermon run`, its command exited with 0 on every node.
    Finished,
    /// Its command failed on some node, or could not be started.
    Failed,
    /// It has ended, and nobody saw how, for example because its node rebooted.
    Lost,
    /// Its owner cancelled or interrupted it.
    Cancelled,
    /// A node that knows its state does not answer. It may still wait or run.
    Unknown,
    /// It is waiting for its turn.
    Waiting,
    /// It is running.
    #[default]
    Running,
}

impl JobState {
    /// All states, in the order of a job's life.
    pub const ALL: [JobState; 7] = [
        Self::Waiting,
        Self::Running,
        Self::Unknown,
        Self::Finished,
        Self::Failed,
        Self::Cancelled,
        Self::Lost,
    ];

    /// Returns the name used in JSON and for display.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Unknown => "unknown",
            Self::Finished => "finished",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Lost => "lost",
        }
    }

    /// Returns whether the job may be waiting or running.
    pub const fn is_active(self) -> bool {
        matches!(self, Self::Waiting | Self::Running | Self::Unknown)
    }
}

/// What one job has used on one node. A missing amount was not measured, and a missing limit was
/// not set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// The job's ID.
    pub id: String,
    /// Its name, or empty.
    pub name: String,
    /// Its owner, or empty if the node hides owners.
    pub user: String,
    /// The state at `end`.
    pub state: JobState,
    /// When it started.
    pub start: Timestamp,
    /// The time of the last sample.
    pub end: Timestamp,
    /// CPU time in seconds.
    pub cpu_seconds: f64,
    /// The CPUs that it requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_limit: Option<f64>,
    /// The highest memory usage, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_peak: Option<f64>,
    /// The memory that it requested, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_limit: Option<f64>,
    /// The processes that were killed for lack of memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oom_kills: Option<f64>,
    /// Bytes read from disks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read: Option<f64>,
    /// Bytes written to disks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written: Option<f64>,
    /// The most GPUs that it had.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpus: Option<f64>,
    /// What it used of each GPU.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub gpu_usage: Vec<GpuSummary>,
    /// The timeline, oldest first.
    pub marks: Vec<Mark>,
}

/// A point of a timeline. It is stored as an array, which takes half the space of an object.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "(f64, f64, Option<f64>)", into = "(f64, f64, Option<f64>)")]
pub struct Mark {
    /// Seconds since the start.
    pub age: f64,
    /// The CPU time since the start, in seconds.
    pub cpu_seconds: f64,
    /// The highest memory usage since the previous mark, in bytes.
    pub memory: Option<f64>,
}

impl From<(f64, f64, Option<f64>)> for Mark {
    fn from((age, cpu_seconds, memory): (f64, f64, Option<f64>)) -> Mark {
        Mark {
            age,
            cpu_seconds,
            memory,
        }
    }
}

impl From<Mark> for (f64, f64, Option<f64>) {
    fn from(mark: Mark) -> Self {
        (mark.age, mark.cpu_seconds, mark.memory)
    }
}

impl Summary {
    /// Returns the time from the start to the last sample, in seconds.
    pub fn seconds(&self) -> f64 {
        self.end.since(self.start).as_secs_f64()
    }

    /// Returns whether a [`Tracker`](crate::Tracker) could have written this. Check the summaries of
    /// other nodes with it.
    pub fn is_valid(&self) -> bool {
        let optional = [
            self.cpu_limit,
            self.memory_peak,
            self.memory_limit,
            self.oom_kills,
            self.read,
            self.written,
            self.gpus,
        ];
        let marks = self
            .marks
            .iter()
            .flat_map(|m| [Some(m.age), Some(m.cpu_seconds), m.memory]);
        let mut amounts = optional.into_iter().chain(marks).flatten();

        are_short([&self.id, &self.name, &self.user])
            && self.start <= self.end
            && self.marks.len() <= MARKS_MAX
            && self.gpu_usage.len() <= GPUS_MAX
            && self.gpu_usage.iter().all(GpuSummary::is_valid)
            && is_amount(self.cpu_seconds)
            && amounts.all(is_amount)
    }

    /// Returns whether a later summary of the same job and node, which starts at `start`, includes
    /// this one. Otherwise the job had left the node and returned, as it does between Slurm's steps.
    pub(crate) fn is_included_in(&self, start: Timestamp) -> bool {
        start < self.end || start <= self.start + START_TOLERANCE
    }
}

/// Returns whether `id` is that of a job of `peermon run`: `run-` and eight hexadecimal digits.
pub fn is_run_id(id: &str) -> bool {
    let digits = id.strip_prefix("run-").unwrap_or_default();
    digits.len() == 8 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns as much of the first line of `text` as a record can hold.
pub(crate) fn first_line(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    line[..line.floor_char_boundary(TEXT_BYTES_MAX)].into()
}

pub(crate) fn are_short(texts: [&str; 3]) -> bool {
    texts.iter().all(|text| text.len() <= TEXT_BYTES_MAX)
}
