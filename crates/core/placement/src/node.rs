//! Reads a node's reported values, treating invalid ones as unknown.

use peermon_model::{MemberState, NodeEntry};

/// Returns whether the node is alive and publishes its metrics.
pub(crate) fn is_running(node: &NodeEntry) -> bool {
    node.state == MemberState::Alive && !node.hidden && !node.record.listen_only
}

/// Returns a vital if it is present, finite and non-negative.
pub(crate) fn vital(node: &NodeEntry, name: &str) -> Option<f64> {
    node.record
        .vital(&node.vitals, name)
        .filter(|v| v.is_finite() && *v >= 0.0)
}

/// Returns the node's total memory in bytes, or 0 if it is unknown or invalid.
pub(crate) fn memory_total(node: &NodeEntry) -> f64 {
    let total = node.record.facts.number("mem.total");
    total.filter(|t| t.is_finite() && *t > 0.0).unwrap_or(0.0)
}

/// Returns the node's CPU count, or 1 if it is unknown or invalid. The fallback errs towards making
/// the node look busy.
pub(crate) fn cpu_count(node: &NodeEntry) -> f64 {
    node.record
        .facts
        .number("cpu.threads")
        .filter(|n| n.is_finite() && *n >= 1.0)
        .unwrap_or(1.0)
}
