//! The phrases that several answers share. They use durations, because only the client knows its time zone.

use crate::api::{Culprit, ProgramUsage};
use peermon_model::{Unit, WorkloadKind, units};

/// A suspect has grown if it uses this multiple of what it did.
const GROWN: f64 = 1.2;

/// Returns a name such as `train in job 7`, `service backup` or `user ada`.
pub(crate) fn name(suspect: &ProgramUsage) -> String {
    let program = match (&suspect.command, suspect.pids.first()) {
        (Some(command), _) => Some(command.clone()),
        (None, pid) => pid.map(|pid| format!("PID {pid}")),
    };
    match (program, &suspect.workload) {
        (Some(program), Some(workload)) => format!("{program} in {workload}"),
        (Some(program), None) => program,
        (None, Some(workload)) => workload.to_string(),
        (None, None) => format!("user {}", suspect.user.as_deref().unwrap_or("unknown")),
    }
}

/// Returns the [`name`] of a culprit, with its node unless that is `here`.
pub(crate) fn short(culprit: &Culprit, here: &str) -> String {
    let suspect = ProgramUsage {
        command: culprit.command.clone(),
        user: culprit.user.clone(),
        workload: culprit.workload.clone(),
        ..ProgramUsage::default()
    };
    match (&culprit.command, &culprit.workload, &culprit.user) {
        (None, None, None) if culprit.node == here => "a hidden program".into(),
        (None, None, None) => culprit.node.clone(),
        _ if culprit.node == here => name(&suspect),
        _ => format!("{} on {}", name(&suspect), culprit.node),
    }
}

/// Returns the [`name`] with its processes and its owner.
pub(crate) fn identify(suspect: &ProgramUsage) -> String {
    let processes = match suspect.pids.as_slice() {
        [pid] => suspect.command.as_ref().map(|_| format!("PID {pid}")),
        [] => None,
        pids => Some(format!("{} processes", pids.len())),
    };
    let workload = suspect.workload.as_ref();
    let is_user =
        suspect.pids.is_empty() && workload.is_none_or(|one| one.kind == WorkloadKind::User);
    let user = suspect.user.as_ref().filter(|_| !is_user);
    let user = user.map(|user| format!("user {user}"));
    match Vec::from_iter(processes.into_iter().chain(user)).join(", ") {
        details if details.is_empty() => name(suspect),
        details => format!("{} ({details})", name(suspect)),
    }
}

/// Returns the sentence that names a culprit.
pub(crate) fn blame(culprit: &ProgramUsage, unit: Unit) -> String {
    let usage = amount(unit, culprit.usage);
    if let (Some(user), None, []) = (&culprit.user, &culprit.workload, &culprit.pids[..]) {
        return format!(
            "No single program stands out, but the processes of {user} add up to {usage}."
        );
    }
    let before = culprit.before.filter(|old| culprit.usage > GROWN * old);
    let before = before.map(|old| format!(", up from {}", amount(unit, old)));
    format!(
        "The likely cause is {}, using {usage}{}.",
        identify(culprit),
        before.unwrap_or_default()
    )
}

/// Returns `a`, `a and b` or `a, b and c`.
pub(crate) fn list(items: &[String]) -> String {
    match items {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => items.concat(),
    }
}

pub(crate) fn amount(unit: Unit, value: f64) -> String {
    match unit {
        Unit::Count => format!("{} CPUs", units::number(value)),
        _ => units::format(unit, value),
    }
}

/// Omits the space before the sign, at which a line could be wrapped.
pub(crate) fn percent(ratio: f64) -> String {
    units::percent(ratio).replace(' ', "")
}

pub(crate) fn duration(seconds: i64) -> String {
    match seconds.max(1) {
        seconds @ ..10 => format!("{seconds} s"),
        seconds => units::seconds(seconds as f64),
    }
}
