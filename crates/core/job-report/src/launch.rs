//! The record of a job of `peermon run`, from waiting to its end.
//!
//! The daemon through which it was submitted writes one, and so does each of its nodes. Any of them
//! can die, so a reader merges what it finds.

use crate::summary::{JobState, are_short, is_run_id};
use peermon_model::{Timestamp, units};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use utoipa::ToSchema;

/// The length of a node set or of a reason, in bytes.
const TEXT_BYTES_MAX: usize = 1024;
/// The usual limit on the time between the first and the last answer to one query.
const QUERY_TIME: Duration = Duration::from_secs(10);
/// A shell reports the signal N as this plus N.
const SIGNAL_BASE: i32 = 128;
/// Linux's highest signal.
const SIGNAL_MAX: i32 = 64;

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
}

/// What a job asks of each of its nodes. Zero means that it asked for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct JobRequest {
    /// The number of CPUs.
    pub cpus: u32,
    /// The memory in bytes.
    pub memory: u64,
    /// The number of GPUs.
    pub gpus: u32,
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
        let parts = [counted(self.gpus, "GPU"), counted(self.cpus, "CPU"), memory];
        f.write_str(&Vec::from_iter(parts.into_iter().flatten()).join(", "))
    }
}

/// How a job ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct JobOutcome {
    /// The kind of end.
    pub kind: JobEnding,
    /// The command's exit status as a shell reports it, if it exited.
    pub exit_status: Option<i32>,
    /// The signal that ended the command, if its status is 128 plus that of a signal.
    pub signal: Option<i32>,
    /// The outcome in words, such as `exit 3`.
    pub text: String,
}

/// The ways in which a job ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobEnding {
    /// Its command exited, or was ended by a signal.
    Exited,
    /// Its owner cancelled or interrupted it.
    Cancelled,
    /// Its command was never started.
    NotStarted,
    /// It left a node before it started, and went to another.
    Moved,
    /// Nobody saw its end.
    #[default]
    Unknown,
}

impl JobOutcome {
    /// Returns the outcome of a command whose shell reported `status`.
    pub fn exited(status: i32) -> JobOutcome {
        let signal = status.checked_sub(SIGNAL_BASE);
        let signal = signal.filter(|signal| (1..=SIGNAL_MAX).contains(signal));
        let text = match (status, signal) {
            (126, _) => "exit 126 (not executable)".into(),
            (127, _) => "exit 127 (not found)".into(),
            (_, Some(signal)) => match signal_name(signal) {
                Some(name) => format!("signal {signal} ({name})"),
                None => format!("signal {signal}"),
            },
            (_, None) => format!("exit {status}"),
        };
        JobOutcome {
            kind: JobEnding::Exited,
            exit_status: Some(status),
            signal,
            text,
        }
    }

    /// Returns the outcome of a job that was cancelled.
    pub fn cancelled() -> JobOutcome {
        JobOutcome::described(JobEnding::Cancelled, "cancelled")
    }

    /// Returns the outcome of a job that could not start. It keeps the first line of `reason`.
    pub fn not_started(reason: &str) -> JobOutcome {
        JobOutcome::described(JobEnding::NotStarted, &format!("not started: {reason}"))
    }

    /// Returns the outcome on a node that the job has left for another.
    pub fn moved() -> JobOutcome {
        JobOutcome::described(JobEnding::Moved, "moved to another node")
    }

    /// Returns the outcome of a job whose end nobody saw.
    pub fn unknown(reason: &str) -> JobOutcome {
        JobOutcome::described(JobEnding::Unknown, &format!("unknown: {reason}"))
    }

    /// Returns the state of a job with this outcome.
    pub fn state(&self) -> JobState {
        match self.kind {
            JobEnding::Exited if self.exit_status == Some(0) => JobState::Finished,
            JobEnding::Exited | JobEnding::NotStarted => JobState::Failed,
            JobEnding::Cancelled => JobState::Cancelled,
            JobEnding::Moved | JobEnding::Unknown => JobState::Lost,
        }
    }

    fn described(kind: JobEnding, text: &str) -> JobOutcome {
        let line = text.lines().next().unwrap_or_default();
        JobOutcome {
            kind,
            text: line[..line.floor_char_boundary(TEXT_BYTES_MAX)].into(),
            ..JobOutcome::default()
        }
    }
}

/// Names the common signals that have the same number on every architecture.
fn signal_name(signal: i32) -> Option<&'static str> {
    Some(match signal {
        1 => "SIGHUP",
        2 => "SIGINT",
        4 => "SIGILL",
        6 => "SIGABRT",
        8 => "SIGFPE",
        9 => "SIGKILL",
        11 => "SIGSEGV",
        13 => "SIGPIPE",
        15 => "SIGTERM",
        _ => return None,
    })
}

/// The part in which a daemon wrote a [`Launch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Witness {
    Client,
    Node,
    /// A cancellation stands beside the client's own record, which only shows a signal.
    Canceller,
}

impl Launch {
    /// Ends the job at `time`.
    pub fn finish(&mut self, time: Timestamp, outcome: JobOutcome) {
        self.state = outcome.state();
        self.end = time.max(self.start);
        self.outcome = Some(outcome);
    }

    /// Marks a stored record as lost if it has no end. If the job is still there, its daemon has a
    /// newer record.
    pub fn mark_stored(&mut self, now: Timestamp) {
        // The job's nodes may have been asked just before it started.
        let has_just_started = self.state == JobState::Running && now.since(self.end) < QUERY_TIME;
        if has_just_started && self.witness() == Witness::Client {
            return;
        }
        let reason = match self.state {
            JobState::Waiting => "it was waiting when the node that submitted it stopped",
            JobState::Running => "its node stopped, or does not answer",
            _ => return,
        };
        self.finish(self.end, JobOutcome::unknown(reason));
    }

    /// Marks the job as lost if it counts as finished although some of its nodes have not reported.
    pub fn require_all_nodes(&mut self) {
        if self.state == JobState::Finished && (1..self.node_count).contains(&self.reported) {
            let outcome = JobOutcome::unknown("some of its nodes have not reported its end");
            self.finish(self.end, outcome);
        }
    }

    /// Returns whether the ID is that of `peermon run`, and the texts are of a size to store.
    pub fn is_valid(&self) -> bool {
        is_run_id(&self.id)
            && are_short([&self.id, &self.name, &self.user])
            && Launch::can_hold(&self.nodes)
            && self.outcome.iter().all(|o| Launch::can_hold(&o.text))
            && self.start <= self.end
    }

    /// Returns whether a node set is short enough for [`Launch::nodes`].
    pub fn can_hold(nodes: &str) -> bool {
        nodes.len() <= TEXT_BYTES_MAX
    }

    pub(crate) fn witness(&self) -> Witness {
        match self.state {
            _ if self.reported > 0 => Witness::Node,
            JobState::Cancelled => Witness::Canceller,
            _ => Witness::Client,
        }
    }

    /// Returns whether this replaces `other`, which the same daemon wrote as the same witness.
    pub(crate) fn supersedes(&self, other: &Launch) -> bool {
        let key = |launch: &Launch| {
            (
                launch.end,
                launch.state != JobState::Lost,
                launch.outcome.is_some(),
            )
        };
        key(self) > key(other)
    }

    pub(crate) fn has_moved(&self) -> bool {
        self.outcome.iter().any(|o| o.kind == JobEnding::Moved)
    }

    /// Adds what another daemon knows about the same job. The order does not matter.
    pub(crate) fn merge(&mut self, mut other: Launch) {
        if (other.authority(), other.state, other.end) > (self.authority(), self.state, self.end) {
            std::mem::swap(self, &mut other);
        }
        if self.reported > 0 && other.reported > 0 {
            self.reported = self.reported.saturating_add(other.reported);
            self.failed = self.failed.saturating_add(other.failed);
            self.start = self.start.min(other.start);
            self.end = self.end.max(other.end);
        }
    }

    /// A client that saw the end knows most. Otherwise the nodes do, because a job can outlive it.
    fn authority(&self) -> u8 {
        match (self.witness(), self.state) {
            (Witness::Canceller, _) => 4,
            (Witness::Client, JobState::Finished | JobState::Failed) => 3,
            (Witness::Node, _) => 2,
            (Witness::Client, JobState::Waiting | JobState::Running) => 1,
            (Witness::Client, _) => 0,
        }
    }

    /// Returns the job's state, given that of its measured processes.
    pub(crate) fn state_beside(&self, measured: JobState) -> JobState {
        match (self.state, measured) {
            (JobState::Lost, JobState::Running) => JobState::Running,
            (state, _) => state,
        }
    }
}

/// The latest records of each daemon, from which the merged ones follow.
#[derive(Clone, Debug, Default)]
pub struct Launches(BTreeMap<(String, String, String, Witness), Launch>);

impl Launches {
    /// Adds a record of the daemon on `node`, unless it has a later one.
    pub fn add(&mut self, node: &str, launch: &Launch) {
        let Launch { id, user, .. } = launch.clone();
        let key = (id, user, node.into(), launch.witness());
        if self.0.get(&key).is_none_or(|old| launch.supersedes(old)) {
            self.0.insert(key, launch.clone());
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns one record for each job.
    pub(crate) fn merged(self) -> Vec<Launch> {
        merge_all(self.0.into_values().filter(|launch| !launch.has_moved()))
    }
}

/// Merges the records that have the same ID and user.
pub(crate) fn merge_all(launches: impl Iterator<Item = Launch>) -> Vec<Launch> {
    let mut jobs = BTreeMap::<_, Launch>::new();
    for launch in launches {
        let key = (launch.id.clone(), launch.user.clone());
        match jobs.get_mut(&key) {
            Some(known) => known.merge(launch),
            None => drop(jobs.insert(key, launch)),
        }
    }
    jobs.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record of a node, whether it is that of a part, and its outcome. `None` is a stored start.
    type Written = (&'static str, bool, Option<JobOutcome>);

    fn check(records: &[Written], expected: &str) {
        let launch = |(index, (node, is_part, outcome)): (usize, &Written)| {
            let mut launch = Launch {
                node_count: 2,
                reported: u32::from(*is_part),
                end: Timestamp::from_seconds(index as f64),
                ..Launch::default()
            };
            if let Some(outcome) = outcome {
                launch.finish(launch.end, outcome.clone());
            }
            launch.mark_stored(Timestamp::from_seconds(100.0));
            (*node, launch)
        };
        let mut written = Vec::from_iter(records.iter().enumerate().map(launch));
        for _ in 0..2 {
            let mut launches = Launches::default();
            for (node, launch) in &written {
                launches.add(node, launch);
            }
            let mut job = launches.merged().remove(0);
            job.require_all_nodes();
            let text = job.outcome.expect("an end").text;
            assert!(text.starts_with(expected), "{text} for {records:?}");
            written.reverse();
        }
    }

    #[test]
    fn outcome_is_success_only_if_every_node_or_the_client_saw_it() {
        let exit = |status| Some(JobOutcome::exited(status));
        let started = ("login", false, None);
        let first = ("a", true, exit(0));
        let with = |last: &[Written]| [&[started.clone(), first.clone()], last].concat();

        check(&with(&[("b", true, None), ("b", true, exit(0))]), "exit 0");
        check(&with(&[("b", true, exit(137))]), "signal 9 (SIGKILL)");
        check(&with(&[("b", true, None)]), "unknown: its node stopped");
        check(&with(&[]), "unknown: some of its nodes");
        check(
            &with(&[("b", true, None), ("login", false, exit(0))]),
            "exit 0",
        );

        let moved = ("c", true, Some(JobOutcome::moved()));
        check(
            &with(&[("c", true, None), moved, ("b", true, exit(0))]),
            "exit 0",
        );
        let cancelled = ("login", false, Some(JobOutcome::cancelled()));
        check(
            &with(&[cancelled, ("login", false, exit(143))]),
            "cancelled",
        );
    }
}
