//! Generates the schedule of faults.

use super::placement::{placement, some_nodes};
use super::{Fault, FaultKind, Function, Scenario, Target};
use crate::random::Random;
use crate::span::Span;

/// No fault begins earlier, so that there is history to lose.
const FIRST_FAULT: u32 = 25;
/// Faults end this long before the run, or never, so that what they delayed can still be judged.
const QUIET_END: f64 = 30.0;
/// The time between two faults of one node, in which it starts and joins.
const RECOVERY: f64 = 8.0;
/// A fault that does not fit into the schedule is drawn again, up to this number of draws.
const DRAWS_MAX: usize = 100;

/// Returns faults for the nodes, targets and receivers of `scenario`, in order of time.
pub(super) fn generate(scenario: &Scenario, random: &mut Random) -> Vec<Fault> {
    let mut faults = Vec::new();
    if random.chance(0.3) {
        let node = random.integer(1..=scenario.nodes as u32) as usize;
        let ahead = *random.pick(&[-3.0, -1.5, 1.5, 3.0]);
        faults.push(Fault {
            at: 0.0,
            seconds: 0.0,
            kind: FaultKind::ClockError { node, ahead },
        });
    }

    let layers: [(Draw, u32); 3] = [
        (cluster_fault, random.integer(1..=3)),
        (target_fault, random.integer(1..=4)),
        (receiver_fault, random.integer(0..=1)),
    ];
    for (draw, count) in layers {
        let wanted = faults.len() + count as usize;
        for _ in 0..DRAWS_MAX {
            let (kind, seconds) = draw(scenario, random);
            let at = start_time(scenario, &faults, random);
            let fault = Fault { at, seconds, kind };
            if faults.len() < wanted && fits(scenario, &faults, &fault) {
                faults.push(fault);
            }
        }
    }

    faults.sort_by(|a, b| a.at.total_cmp(&b.at));
    faults
}

/// Chooses a kind of fault and its length in seconds.
type Draw = fn(&Scenario, &mut Random) -> (FaultKind, f64);

fn cluster_fault(scenario: &Scenario, random: &mut Random) -> (FaultKind, f64) {
    let node = random.integer(1..=scenario.nodes as u32) as usize;
    match random.integer(0..=10) {
        0 => (FaultKind::Kill { node }, random.number(5..=50)),
        1 | 2 => (FaultKind::Kill { node }, scenario.duration.into()),
        3 | 4 => (FaultKind::Restart { node }, random.number(1..=8)),
        5 => (FaultKind::Reinstall { node }, random.number(1..=20)),
        6 | 7 => {
            let period = random.number(8..=14);
            let kind = FaultKind::RestartLoop { node, period };
            (kind, random.number(50..=80))
        }
        _ => {
            let size = random.integer(1..=scenario.nodes as u32 / 2) as usize;
            let kind = FaultKind::Partition {
                nodes: some_nodes(scenario.nodes, size, random),
                cuts_receivers: random.chance(0.7),
            };
            (kind, random.number(20..=60))
        }
    }
}

fn target_fault(scenario: &Scenario, random: &mut Random) -> (FaultKind, f64) {
    let target = random.pick(&scenario.targets);
    let job = target.job.clone();
    match random.integer(0..=5) {
        0 => (FaultKind::SourceRemoved { job }, 0.0),
        1 => {
            let pollers = placement(scenario.nodes, random);
            (FaultKind::SourceMoved { job, pollers }, 0.0)
        }
        2 if has_info(target) => (FaultKind::CounterReset { job }, 0.0),
        3..=5 if has_info(target) => (FaultKind::LabelChange { job }, 0.0),
        _ => (FaultKind::TargetDown { job }, random.number(6..=30)),
    }
}

fn receiver_fault(scenario: &Scenario, random: &mut Random) -> (FaultKind, f64) {
    let receiver = random.pick(&scenario.receivers).name.clone();
    let kind = if random.chance(0.7) {
        FaultKind::ReceiverDown { receiver }
    } else {
        let delay = random.number(2..=8);
        FaultKind::ReceiverSlow { receiver, delay }
    };
    (kind, random.number(30..=75))
}

/// Half of all faults begin together with another one, because most bugs need two conditions.
fn start_time(scenario: &Scenario, faults: &[Fault], random: &mut Random) -> f64 {
    if !faults.is_empty() && random.chance(0.5) {
        return random.pick(faults).at;
    }
    random.number(FIRST_FAULT..=scenario.duration)
}

fn fits(scenario: &Scenario, faults: &[Fault], fault: &Fault) -> bool {
    let duration = f64::from(scenario.duration);
    let is_permanent = fault.seconds >= duration;
    let last_change = fault.at + if is_permanent { 0.0 } else { fault.seconds };
    if fault.at < f64::from(FIRST_FAULT) || last_change > duration - QUIET_END {
        return false;
    }
    if let Some(job) = fault.kind.job() {
        return faults.iter().all(|other| other.kind.job() != Some(job));
    }
    if fault.kind.receiver().is_some() {
        return true;
    }

    let period = fault.span().widen(RECOVERY, RECOVERY);
    leaves_two_nodes(scenario, faults, fault, period)
}

/// Returns whether no node has two faults in `period`, and two nodes have none.
fn leaves_two_nodes(scenario: &Scenario, faults: &[Fault], fault: &Fault, period: Span) -> bool {
    let mut affected = fault.kind.nodes().to_vec();
    for other in faults.iter().filter(|other| other.span().overlaps(period)) {
        let both_partitions = is_partition(fault) && is_partition(other);
        let mut nodes = other.kind.nodes().iter();
        if both_partitions || nodes.any(|node| affected.contains(node)) {
            return false;
        }
        affected.extend(other.kind.nodes());
    }
    affected.len() + 2 <= scenario.nodes
}

fn is_partition(fault: &Fault) -> bool {
    matches!(fault.kind, FaultKind::Partition { .. })
}

fn has_info(target: &Target) -> bool {
    let mut series = target.series.iter();
    series.any(|series| series.function == Function::Info)
}
