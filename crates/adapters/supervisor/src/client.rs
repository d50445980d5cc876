//! What a supervisor and its client tell each other through ssh.
//!
//! ```text
//! supervisor                       client
//! GREETING                ─►                 ssh has logged in
//!                         ◄─  Prepare
//! Port, Ready, or Refused ─►                 the node can run the job as asked
//!                         ◄─  Go             nothing can have run before this
//! Started, or Refused     ─►
//! Output, Consumed        ◄►  Input          unless the job is detached
//! Ended                   ─►
//! ```
//!
//! The end of the supervisor's input means that the client has gone. That ends a job which is not detached.

pub use crate::refusal::{Refusal, RefusalKind};
use crate::spec::{Spec, TerminalSize};
use peermon_job_report::JobOutcome;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The first output of a supervisor. The start-up files of the user's shell may print text before it.
pub const GREETING: &[u8] = b"\0peermon supervisor\0";
/// The input that a client may send beyond what the job has [consumed](Notice::Consumed). The
/// supervisor can then always read, so a job that ignores its input still gets its signals.
pub const INPUT_BYTES_MAX: usize = 2 << 20;
/// The size in which streams are read.
pub const CHUNK_BYTES: usize = 64 << 10;

/// A message from the client.
#[derive(Debug, Serialize, Deserialize)]
pub enum Order {
    /// Check that the job can run here.
    Prepare(Box<Spec>),
    /// Start it.
    Go {
        /// Whether the node's daemon must agree. Otherwise it must only not object.
        needs_daemon: bool,
        /// Further variables, which depend on the job's other nodes.
        #[serde(default)]
        variables: Vec<(String, String)>,
    },
    /// Standard input.
    Input(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The end of standard input.
    EndOfInput,
    /// Nobody reads this stream any more.
    Close(Stream),
    /// Send the job SIGINT.
    Interrupt,
    /// End the job, because it has failed on another node.
    Abort,
    /// The client's terminal has a new size.
    Resize(TerminalSize),
    /// In place of a job: end the user's processes of the jobs with these IDs.
    Cancel(Vec<String>),
    /// In place of a job: send a file as [`Notice::Output`], and then [`Notice::Shown`].
    Show(Excerpt),
}

/// The part of a file to show.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Excerpt {
    /// The file's absolute path.
    pub path: String,
    /// The number of lines before its end with which to begin, or `None` for all.
    pub lines: Option<u64>,
    /// Whether to go on sending what is appended, until [`Order::EndOfInput`].
    pub follows: bool,
}

/// A message from the supervisor.
#[derive(Debug, Serialize, Deserialize)]
pub enum Notice {
    /// A TCP port that is free here.
    Port(u16),
    /// The job can run here.
    Ready,
    /// The job has not started, and will not.
    Refused(Refusal),
    /// The job has started.
    Started {
        /// The output file of a detached job.
        output: Option<String>,
    },
    /// Output of the job.
    Output(Stream, #[serde(with = "serde_bytes")] Vec<u8>),
    /// The job has taken this many more bytes of its input.
    Consumed(usize),
    /// Sent regularly, because sshd notices a dead client only when it writes.
    Heartbeat,
    /// All processes of the job have ended.
    Ended(JobOutcome),
    /// The answer to [`Order::Cancel`], by job ID.
    Cancelled(BTreeMap<String, Cancellation>),
    /// The end of the answer to [`Order::Show`], with the reason if the file could not be read.
    Shown(Option<String>),
}

/// An output stream of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stream {
    /// Standard output, or the terminal.
    Out,
    /// Standard error.
    Err,
}

/// What [`Order::Cancel`] has done to one job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cancellation {
    /// Its processes have ended.
    Ended,
    /// The user has no process in it.
    NotFound,
    /// Some of its processes have survived SIGKILL.
    Survived,
}
