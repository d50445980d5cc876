//! Reports local file systems that are running out of space or inodes.
//!
//! The check evaluates collected samples, so it has no scheduled targets.

use crate::probe::Kind;
use peermon_model::{Outcome, ProbeResult, Severity};
use std::time::Duration;

pub(crate) const KIND: Kind = Kind {
    name: "space",
    discover: |_| Vec::new(),
};

/// Returns the result for a host on which the file systems at these mount points are `full`.
pub fn disk_space(full: &[String]) -> ProbeResult {
    // The message omits the percentage, because every change to it is gossiped.
    let (outcome, message) = match full {
        [] => (Outcome::Good, String::new()),
        [one] => (
            Outcome::Failed,
            format!("file system {one} is full or nearly full"),
        ),
        many => (
            Outcome::Failed,
            format!("file systems are full or nearly full: {}", many.join(", ")),
        ),
    };
    ProbeResult {
        probe: KIND.name,
        instance: None,
        outcome,
        // Jobs may not need this file system. The `write` probe covers those that they do need.
        severity: Severity::Degraded,
        elapsed: Duration::ZERO,
        message: message.into(),
    }
}
