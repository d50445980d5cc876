//! A self-probe target on a simulated machine. The node schedules it as the daemon does.

use peermon_model::{Instant, Severity};
use peermon_node::{Node, ProbeId, ProbeOutcome, ProbeTarget, ProbeTiming};
use std::time::Duration;

/// The state of a simulated machine's network file system, which the `mounts` probe checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mount {
    /// Runs of the probe succeed at once.
    Healthy,
    /// Runs of the probe block until the state changes.
    Hung,
}

impl Mount {
    const ID: ProbeId = ProbeId(1);

    /// Returns the target that a machine with a mount gives to its node.
    pub(crate) fn target() -> ProbeTarget {
        ProbeTarget {
            id: Self::ID,
            probe: "mounts",
            instance: Some("/home".into()),
            timing: ProbeTiming {
                interval: Duration::from_secs(5),
                late_after: Duration::from_secs(2),
                timeout: Duration::from_secs(4),
                optional: false,
            },
            severity: Severity::Avoid,
            timeout_message: "/home is not responding".into(),
        }
    }

    /// Starts the runs that `node` requests, and finishes the one in progress if it can.
    pub(crate) fn run_probe(self, node: &mut Node, now: Instant) {
        while node.poll_self_probe().is_some() {}
        if self == Mount::Healthy {
            // The node ignores this if no run is in progress.
            node.handle_self_probe(now, Self::ID, ProbeOutcome::good(), Duration::ZERO);
        }
    }
}
