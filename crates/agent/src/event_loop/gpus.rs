//! Keeps the node's record in step with the state of its GPUs.

use crate::threads::shared::Shared;
use peermon_model::{Extension, Facts, Instant};
use peermon_node::{Node, SharedFaults};

/// Advertises the summary of the GPUs, and returns their facts.
pub(super) fn publish(now: Instant, node: &Node, shared: &Shared) -> Facts {
    let mut pool = shared.gpus();
    let obstacle = (!pool.is_empty()).then(|| obstacle(now, node, shared));
    pool.handle_tick(now, &shared.features.revoked.borrow(), obstacle.flatten());

    let (facts, summary) = pool.to_record(now);
    shared.advertise(Extension::GPUS, summary);
    facts
}

/// Returns why placement excludes this node whatever a job needs.
fn obstacle(now: Instant, node: &Node, shared: &Shared) -> Option<String> {
    // Unlike the node's own record, the table includes the drains of administrators.
    let table = shared.snapshot.load();
    let record = table
        .node(&table.me)
        .map_or(node.record(), |entry| &entry.record);
    let reason = |extension| Some(String::from_utf8_lossy(record.extensions.get(&extension)?));

    if let Some(reason) = reason(Extension::DRAINED) {
        return Some(format!("the node is drained: {reason}"));
    }
    if let Some(reason) = reason(Extension::SCHEDULER) {
        return Some(format!("the node is reserved by {reason}"));
    }
    let has_own_fault = |entry| SharedFaults::new(&table).own_fault(entry).is_some();
    let is_excluded =
        node.health_score(now) <= 0.0 && table.node(&table.me).is_none_or(has_own_fault);
    is_excluded.then(|| "the node is unhealthy".into())
}
