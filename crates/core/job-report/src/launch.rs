//! The record of a job of `peermon run`, from waiting to its end.

use crate::outcome::{JobEnding, JobOutcome};
use crate::summary::{JobState, are_short, first_line, is_run_id};
use peermon_model::{Timestamp, units};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;
use utoipa::ToSchema;

/// The length of a node set or of a reason, in bytes.
const TEXT_BYTES_MAX: usize = 1024;
/// The limits of [`Launch::setbacks`] and [`Launch::parts`], which keep a list of jobs small.
const SETBACKS_MAX: usize = 8;
pub(crate) const PARTS_MAX: usize = 64;
/// The time between SIGTERM and SIGKILL, in which a program can save its state.
pub const GRACE: Duration = Duration::from_secs(10);

/// What a job of `peermon run` asked for, where it ran, and how it ended.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = JobLaunch)]
pub struct Launch {
    /// The job's ID.
    pub id: String,
    /// Its name, which defaults to that of its program.
    pub name: String,
    /// Who ran `peermon run`.
    pub user: String,
    /// Whether it waits, runs or has ended.
    pub state: JobState,
    /// What it asked of each node.
    pub request: JobRequest,
    /// How it runs and ends.
    #[serde(skip_serializing_if = "JobTerms::is_default")]
    pub terms: JobTerms,
    /// When it was submitted, in Unix seconds.
    pub submitted: Timestamp,
    /// When it started, in Unix seconds. Until then, the same as `submitted`.
    pub start: Timestamp,
    /// When it ended or was last seen, in Unix seconds.
    pub end: Timestamp,
    /// The nodes as a node set. Empty if it has none, or if that would be too long.
    pub nodes: String,
    /// The number of nodes.
    pub node_count: u32,
    /// The number of nodes on which the command failed or was interrupted.
    pub failed: u32,
    /// The number of nodes whose own records this includes.
    pub reported: u32,
    /// How it ended, or null if it has not. For several nodes, the worst of their outcomes.
    pub outcome: Option<JobOutcome>,
    /// Its state on each node that has a record of it. Of over 64, those that have succeeded are left out first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<JobPart>,
    /// The last eight nodes on which it could not start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub setbacks: Vec<JobSetback>,
    /// Why its state is unknown, or why it waits without a place in the order.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// In a node's own record, [`JobPart::output`]. Merging moves it there.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schema(ignore)]
    pub output: String,
}

/// What a job asks of each of its nodes. Zero means that it asked for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct JobRequest {
    /// The number of CPUs.
    pub cpus: u32,
    /// The memory in bytes.
    pub memory: u64,
    /// The number of whole GPUs.
    pub gpus: u32,
    /// The memory on a GPU that it shares, in bytes.
    #[serde(skip_serializing_if = "is_zero")]
    pub gpu_share: u64,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero(bytes: &u64) -> bool {
    *bytes == 0
}

/// How a job runs and ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct JobTerms {
    /// The seconds after which it is ended.
    pub time_limit: Option<u32>,
    /// Whether all its parts end when one fails.
    pub coupled: bool,
    /// Whether its output goes to a file.
    pub detached: bool,
    /// Whether its owner is told of its end.
    pub notify: bool,
    /// Whether it is killed if it uses more memory than it asked for.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub enforces_memory: bool,
}

impl JobTerms {
    /// Returns whether the job has asked for none of these.
    pub fn is_default(&self) -> bool {
        *self == JobTerms::default()
    }

    /// Returns the time limit.
    pub fn limit(&self) -> Option<Duration> {
        Some(Duration::from_secs(self.time_limit?.into()))
    }
}

/// Writes a list such as `1 GPU, 4 CPUs, 8.0 GiB`, or nothing.
impl fmt::Display for JobRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counted = |count: u32, noun: &str| match count {
            0 => None,
            1 => Some(format!("1 {noun}")),
            _ => Some(format!("{count} {noun}s")),
        };
        let memory = (self.memory > 0).then(|| units::bytes(self.memory as f64));
        let share =
            (self.gpu_share > 0).then(|| units::bytes(self.gpu_share as f64) + " GPU share");
        let parts = [
            counted(self.gpus, "GPU"),
            share,
            counted(self.cpus, "CPU"),
            memory,
        ];
        f.write_str(&Vec::from_iter(parts.into_iter().flatten()).join(", "))
    }
}

/// A job on one of its nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct JobPart {
    /// The node's name.
    pub node: String,
    /// Whether the job runs there.
    pub state: JobState,
    /// How it ended there, or null if it has not.
    pub outcome: Option<JobOutcome>,
    /// The path of the file to which a detached job writes there. Absent if it has over 1,024 bytes.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub output: String,
}

/// A node on which a job could not start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct JobSetback {
    /// The node's name.
    pub node: String,
    /// What was wrong.
    pub reason: String,
}

impl Launch {
    /// Ends the job at `time`.
    pub fn finish(&mut self, time: Timestamp, outcome: JobOutcome) {
        self.state = outcome.state();
        self.end = time.max(self.start);
        self.outcome = Some(outcome);
    }

    /// Returns when the running job will have ended at the latest, if it has a time limit.
    pub fn deadline(&self) -> Option<Timestamp> {
        let limit = self
            .terms
            .limit()
            .filter(|_| self.state == JobState::Running)?;
        Some(self.start + limit + GRACE)
    }

    /// Notes why the job could not start on `node`, in place of an earlier reason.
    pub fn add_setback(&mut self, node: &str, reason: &str) {
        self.setbacks.retain(|setback| setback.node != node);
        if self.setbacks.len() >= SETBACKS_MAX {
            self.setbacks.remove(0);
        }
        self.setbacks.push(JobSetback {
            node: node.into(),
            reason: first_line(reason),
        });
    }

    /// Returns whether the ID is that of `peermon run`, and the texts are of a size to store.
    pub fn is_valid(&self) -> bool {
        let setbacks = self.setbacks.iter().flat_map(|s| [&s.node, &s.reason]);
        let outcome = self.outcome.iter().map(|outcome| &outcome.text);
        let files = self.parts.iter().map(|part| &part.output);
        let own = [&self.nodes, &self.note, &self.output];
        let mut texts = setbacks.chain(outcome).chain(files).chain(own);

        is_run_id(&self.id)
            && are_short([&self.id, &self.name, &self.user])
            && texts.all(|text| Launch::can_hold(text))
            && self.setbacks.len() <= SETBACKS_MAX
            && self.parts.len() <= PARTS_MAX
            && self.start <= self.end
    }

    /// Returns whether a node set or a reason is short enough for a record.
    pub fn can_hold(text: &str) -> bool {
        text.len() <= TEXT_BYTES_MAX
    }

    /// Returns whether the job left this record's node before it started.
    pub fn has_moved(&self) -> bool {
        self.has_ending(JobEnding::Moved)
    }

    /// Returns whether the job has ended in this way.
    pub fn has_ending(&self, kind: JobEnding) -> bool {
        self.outcome.iter().any(|outcome| outcome.kind == kind)
    }
}
