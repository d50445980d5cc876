//! Describes a finding for the list of known differences. Circumstances excuse nothing by themselves.

use super::About;
use crate::{FaultKind, NodeFault, Scenario};
use std::collections::BTreeSet;

/// A fault counts for this many seconds after its end, besides the past that the rule reads.
const AFTERMATH: u32 = 360;

pub(super) fn of(scenario: &Scenario, about: About<'_>, time: u32) -> BTreeSet<String> {
    let mut names = Vec::from_iter(
        about
            .inputs
            .iter()
            .flat_map(|inputs| inputs.features.iter().copied()),
    );
    if names.contains(&"default-rule") || about.subject == "probe-failing" {
        names.push(about.subject);
    }

    let past = about.inputs.map_or(0, |inputs| inputs.past);
    let recent = time.saturating_sub(past + AFTERMATH)..time + scenario.lateness_max();
    let mut kinds = Vec::from_iter(scenario.faults_in(recent.clone()));
    kinds.retain(|kind| kind.rule().is_none_or(|rule| rule == about.subject));
    for kind in &kinds {
        names.extend(kind.moves_work().then_some("failover"));
        names.extend(kind.hinders_calls().then_some("calls-hindered"));
        names.extend(kind.target().map(|_| "series-ended"));
        names.extend(
            matches!(
                kind.node_fault(),
                Some(NodeFault::DiskFull | NodeFault::DiskHang)
            )
            .then_some("disk-fault"),
        );
    }

    let edges = scenario
        .faults
        .iter()
        .map(|fault| fault.at.max(recent.start))
        .filter(|at| recent.contains(at));
    let sides = edges.flat_map(|at| {
        scenario
            .all_nodes()
            .map(move |node| scenario.side_of(node, at).len())
    });
    let smallest_side = sides
        .filter(|size| *size > 0)
        .min()
        .unwrap_or(scenario.nodes);
    let so_far = 0..about.asked.unwrap_or(0).max(recent.end);
    let count_so_far = |fault| {
        scenario
            .faults_in(so_far.clone())
            .filter(|kind| kind.node_fault() == Some(fault))
            .count()
    };
    let has_lost_power = |at| {
        scenario
            .all_nodes()
            .all(|node| !scenario.is_running(node, at))
            && scenario
                .all_nodes()
                .any(|node| scenario.has_fault(node, NodeFault::Crash, at))
    };
    let states = [
        ("restart-loop", count_so_far(NodeFault::Kill) >= 3),
        (
            "site-lost-power",
            scenario
                .faults
                .iter()
                .any(|fault| so_far.contains(&fault.at) && has_lost_power(fault.at)),
        ),
        ("node-out-of-reach", smallest_side < scenario.nodes),
        ("no-majority", 2 * smallest_side <= scenario.nodes),
        (
            "lone-node-lost",
            scenario
                .faults
                .iter()
                .any(|fault| so_far.contains(&fault.at) && stops_lone_node(scenario, fault)),
        ),
        (
            "ever-failover",
            scenario
                .faults_in(so_far.clone())
                .any(FaultKind::moves_work),
        ),
        (
            "clock-far-off",
            scenario
                .faults_in(so_far)
                .any(|kind| matches!(kind, FaultKind::ClockError { ahead, .. } if ahead.abs() > 3)),
        ),
        (
            "asked-during-fault",
            about
                .asked
                .is_some_and(|at| scenario.out_of_reach(1).contains(at)),
        ),
    ];
    names.extend(
        states
            .into_iter()
            .filter_map(|(name, applies)| applies.then_some(name)),
    );

    // The join of a node has a name of its own, because a rule can have a join too.
    let faults = kinds
        .iter()
        .map(|kind| kind.name().replace("join", "node-joins"));
    names.into_iter().map(String::from).chain(faults).collect()
}

/// Returns whether a node stops that could not reach any other, and is then erased or outlived by one. What only it
/// has measured or sent is out of reach.
fn stops_lone_node(scenario: &Scenario, fault: &crate::Fault) -> bool {
    let (&[node], true) = (fault.kind.nodes(), fault.kind.stops_daemon()) else {
        return false;
    };
    let hangs = |node, time| scenario.has_fault(node, NodeFault::HangingCalls, time);
    let is_alone = |time| {
        hangs(node, time)
            || scenario
                .side_of(node, time)
                .iter()
                .all(|other| *other == node || hangs(*other, time))
    };
    let last = fault.end().min(scenario.duration).saturating_sub(1);
    (fault.at.saturating_sub(crate::oracle::FAILOVER)..fault.at).any(is_alone)
        && scenario
            .all_nodes()
            .any(|other| scenario.is_running(other, last))
}
