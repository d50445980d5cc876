//! Removes from a scenario what real programs cannot carry out.

use peermon_scenario::{Fault, FaultKind, HOST_METRIC, NODE_JOB, NodeFault, Scenario};

/// A real daemon has its clock error from its installation on, when a larger one could keep it from
/// joining. In seconds.
const CLOCK_ERROR_MAX: u32 = 3;

/// Removes what only the simulator can do, and returns a description of each part.
pub(crate) fn for_daemons(scenario: &mut Scenario) -> Vec<String> {
    let host = scenario.receiver_host.take();
    let mut removed =
        Vec::from_iter(host.map(|node| format!("the receivers' place on node {node}")));
    for job in &mut scenario.jobs {
        let series = job
            .series
            .extract_if(.., |series| series.metric == HOST_METRIC);
        removed.extend(series.map(|series| format!("{} and its rules", series.metric)));
    }
    scenario
        .records
        .retain(|rule| !rule.expr.contains(HOST_METRIC));
    for rule in scenario
        .alerts
        .extract_if(.., |rule| rule.expr.contains(HOST_METRIC))
    {
        scenario
            .faults
            .retain(|fault| fault.kind.rule() != Some(&rule.name));
        scenario
            .inhibitions
            .retain(|pair| pair.source != rule.name && pair.target != rule.name);
    }

    let faults = scenario
        .faults
        .extract_if(.., |fault| needs_simulator(fault, scenario.duration));
    removed.extend(faults.map(|fault| format!("`{}` at {} s", fault.kind, fault.at)));
    removed
}

/// Returns the scenario of one server that never fails, and whose receivers always work.
pub(crate) fn for_prometheus(scenario: &Scenario) -> Scenario {
    let mut single = Scenario {
        nodes: 1,
        administrators: 1,
        ..scenario.clone()
    };
    single
        .faults
        .retain(|fault| fault.kind.target().is_some() || fault.kind.rule().is_some());
    for receiver in &mut single.receivers {
        receiver.senders.clear();
    }
    for job in &mut single.jobs {
        job.pollers.clear();
        if job.name == NODE_JOB {
            job.targets = job.targets.min(1);
            for incident in job
                .series
                .iter_mut()
                .flat_map(|series| &mut series.incidents)
            {
                incident.targets.retain(|target| *target == 1);
            }
        }
    }
    single
}

fn needs_simulator(fault: &Fault, duration: u32) -> bool {
    use NodeFault::{DiskFull, DiskHang, SlowCalls};
    match fault.kind {
        FaultKind::Node { fault, .. } => matches!(fault, DiskFull | DiskHang | SlowCalls),
        // All targets have one address.
        FaultKind::Partition {
            ref keeps_targets, ..
        } => !keeps_targets.is_empty(),
        FaultKind::ClockError { ahead, .. } => {
            fault.at > 0 || fault.end() < duration || ahead.unsigned_abs() > CLOCK_ERROR_MAX
        }
        FaultKind::ReceiverFailsOn { .. } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_scenario::Length;

    #[test]
    fn reduced_scenarios_are_valid() {
        for seed in 1..=50 {
            let original = Scenario::generate(seed, Length::Short);
            let mut scenario = original.clone();
            let removed = for_daemons(&mut scenario);
            assert_eq!(removed.is_empty(), scenario == original);
            assert!(!scenario.to_toml().contains(HOST_METRIC));
            scenario.validate().unwrap();
            for_prometheus(&scenario).validate().unwrap();
        }
    }
}
