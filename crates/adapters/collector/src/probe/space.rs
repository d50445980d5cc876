//! Reports local file systems that are running out of space or inodes.
//!
//! The check evaluates collected samples, so it has no scheduled targets.

use super::Kind;
use crate::collect::full_file_systems;
use peermon_model::{Outcome, ProbeResult, Samples, Severity};
use std::time::Duration;

pub(super) const KIND: Kind = Kind {
    name: "space",
    discover: |_| Vec::new(),
};

/// Checks for full file systems. Returns `None` if the round has no file system usage.
pub fn disk_space(samples: &Samples) -> Option<ProbeResult> {
    // The message omits the percentage, because every change to it is gossiped.
    let (outcome, message) = match full_file_systems(&samples.list)?.as_slice() {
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
    Some(ProbeResult {
        probe: KIND.name,
        instance: None,
        outcome,
        // Jobs may not need this file system. The `write` probe covers those that they do need.
        severity: Severity::Degraded,
        elapsed: Duration::ZERO,
        message: message.into(),
    })
}
