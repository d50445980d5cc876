//! How a job of `peermon run` has ended.

use crate::summary::{JobState, first_line};
use peermon_model::units;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::ToSchema;

/// A shell reports the signal N as this plus N.
const SIGNAL_BASE: i32 = 128;
/// Linux's highest signal.
const SIGNAL_MAX: i32 = 64;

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
    /// What the job's cgroup had counted at its end, if it had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<FinalUsage>,
}

/// The exact usage of a job on one node, which includes what happened between two samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct FinalUsage {
    /// The highest memory usage without the page cache, in bytes. Null before Linux 5.19.
    pub memory_peak: Option<u64>,
    /// The processes that were killed for lack of memory. Null without the memory controller.
    pub oom_kills: Option<u64>,
    /// Bytes read from disks and network file systems.
    pub read: u64,
    /// Bytes written to them.
    pub written: u64,
}

/// The ways in which a job ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobEnding {
    /// Its command exited, or was ended by a signal.
    Exited,
    /// Its owner cancelled or interrupted it.
    Cancelled,
    /// It has reached its time limit.
    TimedOut,
    /// It was ended on this node, because it has failed on another.
    Aborted,
    /// Its command was never started.
    NotStarted,
    /// It left a node before it started, and went to another.
    Moved,
    /// Its node has found it gone, and did not see how it ended.
    Lost,
    /// No node has a record of its end.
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
            usage: None,
        }
    }

    /// Adds what the job's cgroup has counted.
    #[must_use]
    pub fn with_usage(mut self, usage: FinalUsage) -> JobOutcome {
        if usage.oom_kills > Some(0)
            && self.kind == JobEnding::Exited
            && self.exit_status != Some(0)
        {
            self.text += ", out of memory";
        }
        self.usage = Some(usage);
        self
    }

    /// Returns the outcome of a command that `signal` has ended.
    pub fn signalled(signal: i32) -> JobOutcome {
        JobOutcome::exited(SIGNAL_BASE + signal)
    }

    /// Returns the outcome of a job that was cancelled.
    pub fn cancelled() -> JobOutcome {
        JobOutcome::described(JobEnding::Cancelled, "cancelled")
    }

    /// Returns the outcome of a job that has ended because its client has.
    pub fn abandoned() -> JobOutcome {
        let text = "cancelled: its client ended, or lost its connection";
        JobOutcome::described(JobEnding::Cancelled, text)
    }

    /// Returns the outcome of a job that has run for its `limit`.
    pub fn timed_out(limit: Duration) -> JobOutcome {
        let limit = units::seconds(limit.as_secs_f64());
        let text = format!("reached its time limit of {limit}");
        JobOutcome::described(JobEnding::TimedOut, &text)
    }

    /// Returns the outcome of a part that was ended because another has failed.
    pub fn aborted() -> JobOutcome {
        let text = "stopped because the job failed on another node";
        JobOutcome::described(JobEnding::Aborted, text)
    }

    /// Returns the outcome of a job that could not start. It keeps the first line of `reason`.
    pub fn not_started(reason: &str) -> JobOutcome {
        JobOutcome::described(JobEnding::NotStarted, &format!("not started: {reason}"))
    }

    /// Returns the outcome on a node that the job has left for another.
    pub fn moved() -> JobOutcome {
        JobOutcome::described(JobEnding::Moved, "moved to another node")
    }

    /// Returns the outcome of a job that is known to be gone.
    pub fn lost(reason: &str) -> JobOutcome {
        JobOutcome::described(JobEnding::Lost, reason)
    }

    /// Returns the outcome of a job of whose end there is no record.
    pub fn unknown(reason: &str) -> JobOutcome {
        JobOutcome::described(JobEnding::Unknown, reason)
    }

    /// Returns the state of a job with this outcome.
    pub fn state(&self) -> JobState {
        match self.kind {
            JobEnding::Exited if self.exit_status == Some(0) => JobState::Finished,
            JobEnding::Exited
            | JobEnding::TimedOut
            | JobEnding::Aborted
            | JobEnding::NotStarted => JobState::Failed,
            JobEnding::Cancelled => JobState::Cancelled,
            JobEnding::Moved | JobEnding::Lost | JobEnding::Unknown => JobState::Lost,
        }
    }

    /// Returns a key by which the highest outcome of a job's parts stands for the whole job. A failure comes before the
    /// ends that it has caused.
    pub fn severity(&self) -> (JobState, bool) {
        (self.state(), self.kind != JobEnding::Aborted)
    }

    /// Returns whether the other parts of a [coupled](crate::JobTerms::coupled) job must end too. Each reaches a time
    /// limit by itself.
    pub fn ends_other_parts(&self) -> bool {
        let is_exempt = matches!(
            self.kind,
            JobEnding::TimedOut | JobEnding::Aborted | JobEnding::Moved | JobEnding::Unknown
        );
        !is_exempt && self.state() != JobState::Finished
    }

    fn described(kind: JobEnding, text: &str) -> JobOutcome {
        JobOutcome {
            kind,
            text: first_line(text),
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
