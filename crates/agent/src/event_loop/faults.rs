//! Passes hardware faults to the health score and the samples.

use crate::threads::shared::Shared;
use peermon_api::hardware::{FaultEffect, FaultView};
use peermon_collector::OMITTED;
use peermon_model::{Instant, Outcome, ProbeResult, Sample, Samples, Severity};
use peermon_node::Node;
use std::time::Duration;

/// The name under which faults appear among the probes, and in the notice `health.hardware`.
const PROBE: &str = "hardware";
/// The most severe faults decide the score, so the others need not take the places of probes.
const PROBLEMS_MAX: usize = 8;

/// Adds the series of the faults to a round, and makes them the problems of the `hardware` probe.
pub(super) fn handle_samples(now: Instant, shared: &Shared, node: &mut Node, round: &mut Samples) {
    let samples = shared.faults.samples(now);
    let results: Vec<_> = shared
        .faults
        .list("")
        .into_iter()
        .filter(|fault| fault.acknowledged_by.is_none())
        .filter_map(problem)
        .take(PROBLEMS_MAX)
        .collect();
    for result in &results {
        node.handle_probe(now, result);
    }
    let targets = node.probes().filter(|(name, ..)| *name == PROBE);
    let mut ended: Vec<_> = targets.map(|(_, target, _)| target.cloned()).collect();
    ended.retain(|target| results.iter().all(|result| result.instance != *target));
    for target in ended {
        node.remove_probe(now, PROBE, target.as_ref());
    }

    round.list.extend(samples);
    if let omitted @ 1.. = shared.faults.omitted() {
        round
            .list
            .push(Sample::labelled(OMITTED, ["faults"], omitted as f64));
    }
    if shared.faults.has_news() {
        shared.fault_news.notify_one();
    }
}

/// Returns the problem that a fault is for the whole node, if it is one.
fn problem(fault: FaultView) -> Option<ProbeResult> {
    let severity = match fault.effect {
        FaultEffect::Avoid => Severity::Avoid,
        FaultEffect::Degraded => Severity::Degraded,
        _ => return None,
    };
    Some(ProbeResult {
        probe: PROBE,
        instance: Some(format!("{} {}", fault.device, fault.kind).into()),
        outcome: Outcome::Failed,
        severity,
        elapsed: Duration::ZERO,
        message: fault.reason.into(),
    })
}
