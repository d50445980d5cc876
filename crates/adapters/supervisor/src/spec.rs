//! What a job is to run, and in which surroundings.

use crate::daemon::Contact;
use crate::limits::Limit;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::time::Duration;

/// One node's part of a job. Only the client and the supervisor ever have it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Spec {
    /// A program and its arguments, or a single line for the user's shell.
    pub command: Vec<OsString>,
    /// The working directory.
    pub directory: Directory,
    /// The variables to set, besides those of the login. A later one replaces an earlier one.
    pub variables: Vec<(OsString, OsString)>,
    /// The umask.
    pub umask: u32,
    /// The resource limits. Others are those of the login.
    pub limits: Vec<Limit>,
    /// The time after which it is ended.
    pub time_limit: Option<Duration>,
    /// The bytes of memory at which it is killed.
    pub memory_max: Option<u64>,
    /// Where its input and output are.
    pub streams: Streams,
    /// How to report to the daemon, or `None` if the job has no record.
    pub contact: Option<Contact>,
}

/// A working directory.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directory {
    /// Whether `path` is relative to the user's home directory on the node. Otherwise it is absolute.
    pub is_in_home: bool,
    /// The path.
    pub path: OsString,
}

/// The standard streams of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Streams {
    /// Pipes to the client.
    #[default]
    Pipes,
    /// A terminal that is connected to the client.
    Terminal(TerminalSize),
    /// No input, and this file for both outputs. The job outlives the client.
    File(OsString),
}

/// The size of a terminal in characters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    /// Its height.
    pub rows: u16,
    /// Its width.
    pub columns: u16,
}
