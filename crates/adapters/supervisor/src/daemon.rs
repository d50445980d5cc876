//! What a supervisor and its node's daemon tell each other.
//!
//! The supervisor sends a [`Challenge`], and the daemon a [`Proof`]. The supervisor then sends a
//! [`Report`] whenever the job changes, and again on each new connection. The daemon answers each
//! with a [`Verdict`], and sends [`Verdict::Cancel`] and [`Verdict::Abort`] unasked. The open connection shows that the
//! supervisor is alive, even if the daemon cannot see other users' processes.
//!
//! The socket is abstract, so it is also reachable from the host of a container that has the host's
//! network. Any user could take its name while the daemon is down, which the proof reveals.

use crate::process::ProcessId;
use peermon_job_report::JobOutcome;
use peermon_model::NodeId;
use serde::{Deserialize, Serialize};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;

/// The size of a message to the daemon.
pub const MESSAGE_BYTES_MAX: usize = 4096;

/// Returns the address at which the daemon of `node` listens for supervisors.
///
/// # Errors
///
/// Fails only if the system has no abstract sockets.
pub fn address(node: NodeId) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("peermon-jobs-{node}"))
}

/// What a supervisor needs to report on its job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Contact {
    /// The node's ID.
    pub node: String,
    /// The random text with which the client has taken the job's grant. Nobody else can report on the job.
    pub attempt: String,
}

/// Random bytes for the daemon to sign.
#[derive(Debug, Serialize, Deserialize)]
pub struct Challenge(pub [u8; 16]);

impl Challenge {
    /// Returns the message to sign with the node's key.
    pub fn message(&self) -> Vec<u8> {
        [b"peermon supervisor challenge\0".as_slice(), &self.0].concat()
    }
}

/// The signature of a [`Challenge`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Proof(#[serde(with = "serde_bytes")] pub Vec<u8>);

/// All that a supervisor knows about its job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The job's ID.
    pub id: String,
    /// See [`Contact::attempt`].
    pub attempt: String,
    /// The supervisor's process.
    pub supervisor: ProcessId,
    /// The command's process group, once it has started. Until then, the report asks to start it.
    pub group: Option<u32>,
    /// See [`peermon_job_report::JobPart::output`].
    #[serde(default)]
    pub output: String,
    /// How the job has ended.
    pub outcome: Option<JobOutcome>,
    /// The seconds since its start.
    pub seconds: f64,
    /// The seconds since its end, or 0.
    pub seconds_since_end: f64,
}

/// The daemon's answer to a [`Report`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The job may start, or go on.
    Proceed,
    /// The job has been cancelled.
    Cancel,
    /// The job has failed on another node.
    Abort,
    /// The outcome is saved.
    Saved,
    /// The daemon has no grant for the job.
    Unknown,
}
