//! Results of self-probes and peer probes.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The outcome of a probe attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Outcome {
    /// The probe succeeded in time.
    Good,
    /// The probe was slow, or is overdue and still running.
    Late,
    /// The probe failed.
    Failed,
}

impl Outcome {
    /// Returns the name used in JSON and for display.
    pub const fn name(self) -> &'static str {
        match self {
            Outcome::Good => "good",
            Outcome::Late => "late",
            Outcome::Failed => "failed",
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The effect of a failing probe on job placement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Severity {
    /// The node is usable, but healthy nodes are preferred.
    Degraded,
    /// The node is not eligible for jobs.
    Avoid,
}

impl Severity {
    /// Returns the name used in JSON and for display.
    pub const fn name(self) -> &'static str {
        match self {
            Severity::Degraded => "degraded",
            Severity::Avoid => "avoid",
        }
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The result of a probe attempt.
#[derive(Clone, PartialEq, Debug)]
pub struct ProbeResult {
    /// The probe's name.
    pub probe: &'static str,
    /// The target, such as a mount point or a server. `None` for host-wide probes.
    pub instance: Option<Arc<str>>,
    /// The outcome.
    pub outcome: Outcome,
    /// The severity of a late or failed outcome.
    pub severity: Severity,
    /// Time taken so far.
    pub elapsed: Duration,
    /// A description of the problem, or empty on success. It must not contain values that vary
    /// between attempts, because every change is gossiped to all nodes.
    pub message: Box<str>,
}

/// The reason the local node avoids a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerFault {
    /// The last probe got no response within 3 s.
    Missed,
    /// The peer responds again, but not yet to enough consecutive probes.
    Recovering,
    /// Packet loss to the peer is too high.
    Loss,
    /// The local node could not create a socket for the HTTP probe.
    Socket,
    /// The peer's name could not be resolved.
    Resolve,
    /// The connection to the peer's API port failed.
    Connect,
    /// The peer accepted the connection but sent no valid response.
    Data,
}

impl fmt::Display for PeerFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PeerFault::Missed => "no response to the last probe",
            PeerFault::Recovering => "recovering after missed probes",
            PeerFault::Loss => "packet loss from this node",
            PeerFault::Socket => "cannot create a local socket for the HTTP probe",
            PeerFault::Resolve => "cannot resolve its name",
            PeerFault::Connect => "cannot connect to its API port",
            PeerFault::Data => "its API port accepts connections but does not respond",
        })
    }
}
