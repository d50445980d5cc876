//! Words the answer. It uses durations, because only the client knows its time zone.

use super::{Capacity, RECENT};
use crate::api::{Explanation, Period, ProgramUsage, Resource, ResourceReport};
use peermon_model::{Timestamp, Unit, units};

/// The share of the CPUs or the memory from which a program or user is named as the cause.
const SHARE_MIN: f64 = 0.1;
/// The bytes per second from which a program or user is named as the cause of a busy disk.
const DISK_RATE_MIN: f64 = 100e3;

/// What the wording depends on, besides the evidence.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Question {
    /// The time that was asked about.
    pub(crate) at: Timestamp,
    /// Whether that time is the present.
    pub(crate) is_now: bool,
    /// Whether a whole period was searched, and nothing was saturated in it.
    pub(crate) is_quiet_period: bool,
    pub(crate) capacity: Capacity,
    /// The last outage that began before `at`.
    pub(crate) outage: Option<Period>,
}

impl Question {
    fn ago(&self, time: Timestamp) -> String {
        let word = if self.is_now { "ago" } else { "earlier" };
        format!("{} {word}", duration(time, self.at))
    }
}

/// Returns one line each for an outage, the main saturation, its cause, how the node differs from
/// similar ones, and what else is relevant.
pub(crate) fn summarise(found: &Explanation, question: &Question) -> Vec<String> {
    if found.is_unknown {
        return unknown(found, question);
    }
    let mut saturated = found.resources.iter().filter(|r| r.saturated.is_some());
    let stop = found.outage.map(|outage| stop(found, outage, question));
    let node = &found.node;
    let difference = found.differences.iter().flatten().next();
    let is_outlier = difference.is_some_and(|difference| difference.outlier.is_some());

    let mut lines = match (saturated.next(), stop) {
        (Some(main), stop) => {
            let condition = condition(found, main, question);
            let cause = cause(main, question.capacity);
            match stop {
                Some(stop) => vec![stop, format!("It {condition}"), cause],
                None => vec![format!("{node} {condition}"), cause],
            }
        }
        (None, Some(stop)) if found.resources.is_empty() => vec![stop],
        (None, Some(stop)) if !found.kernel_warnings.is_empty() => {
            vec![stop, "No resource was saturated before that.".into()]
        }
        (None, Some(stop)) => vec![
            stop,
            "Found no cause: no resource was saturated before that.".into(),
        ],
        (None, None) if found.resources.is_empty() => {
            vec![format!("No metrics of {node} are recorded for that time.")]
        }
        (None, None) if is_outlier => {
            vec![format!(
                "{node} stands out from similar nodes, although no resource was saturated."
            )]
        }
        (None, None) => {
            let period = match question.is_quiet_period {
                true => "this period".into(),
                false if question.is_now => format!("the last {} min", RECENT / 60),
                false => format!("the {} min before that time", RECENT / 60),
            };
            let first = format!("Found no cause: no resource of {node} was saturated in {period}.");
            std::iter::once(first).chain(busiest(found)).collect()
        }
    };

    lines.extend(difference.map(|difference| difference.summary.clone()));

    let others = saturated.map(|report| {
        let program = main_program(report, question.capacity);
        let program = program.map_or_else(String::new, |p| format!(" ({})", name(p)));
        problem(found, report, question) + &program
    });
    let others = others.reduce(|all, next| format!("{all} and {next}"));
    let notes: Vec<_> = others
        .map(|text| format!("In addition, it {text}."))
        .into_iter()
        .chain(earlier_outage(found, question))
        .chain(warning(found, question))
        .chain(kernel_warning(found, question))
        .collect();
    lines.extend((!notes.is_empty()).then(|| notes.join(" ")));
    lines
}

fn unknown(found: &Explanation, question: &Question) -> Vec<String> {
    let node = &found.node;
    let reason = "is unknown, because no running node has that part of its history. Ask again when it is back.";
    match found.outage {
        Some(outage) => vec![
            format!("{node} had stopped by {}.", question.ago(outage.since)),
            format!("What it did before that {reason}"),
        ],
        None => vec![format!("What {node} did at that time {reason}")],
    }
}

fn stop(found: &Explanation, outage: Period, question: &Question) -> String {
    let mut events = found.events.iter().filter(|e| e.time >= outage.since);
    let manner = events.find_map(|event| match event.kind.as_str() {
        "member.left" => Some(", when its daemon was shut down"),
        "member.off" => Some(", when it went off"),
        "member.down" => Some(" without shutting down"),
        "member.stale" => Some(", when its zone became unreachable"),
        _ => None,
    });
    let end = outage.until.map_or_else(String::new, |until| {
        format!(", and was away for {}", duration(outage.since, until))
    });
    format!(
        "{} stopped reporting {}{}{end}.",
        found.node,
        question.ago(outage.since),
        manner.unwrap_or_default()
    )
}

/// Returns a predicate such as `is short of memory`.
fn problem(found: &Explanation, report: &ResourceReport, question: &Question) -> String {
    let continues = report.saturated.is_some_and(|p| p.until.is_none());
    let is_present = question.is_now && found.outage.is_none() && continues;
    let [present, past] = match report.resource {
        Resource::Cpu => ["has saturated CPUs", "had saturated CPUs"],
        Resource::Memory => ["is short of memory", "was short of memory"],
        Resource::Disk => ["has a saturated disk", "had a saturated disk"],
        Resource::Space => ["has a full file system", "had a full file system"],
        Resource::Network => ["has a saturated network", "had a saturated network"],
        Resource::Gpu => ["has a saturated GPU", "had a saturated GPU"],
        Resource::Hypervisor => ["waits for its hypervisor", "waited for its hypervisor"],
    };
    if is_present { present } else { past }.into()
}

fn condition(found: &Explanation, report: &ResourceReport, question: &Question) -> String {
    let mut text = problem(found, report, question);
    if let Some(Period { since, until }) = report.saturated {
        text += &match until {
            Some(until) => format!(
                " for {}, until {}",
                duration(since, until),
                question.ago(until)
            ),
            None if found.outage.is_some() => {
                format!(" in its last {}", duration(since, found.time))
            }
            // Without earlier data, the start is unknown.
            None if report.signals.first().is_some_and(|s| s.usual.is_none()) => {
                format!(", starting at least {}", question.ago(since))
            }
            None => format!(", starting {}", question.ago(since)),
        };
    }
    if let Some(signal) = report.signals.first() {
        text += &format!(": {} {}", signal.name, percent(signal.value));
        if let Some(usual) = signal.usual {
            text += &format!(", usually {}", percent(usual));
        }
    }
    text + "."
}

fn cause(report: &ResourceReport, capacity: Capacity) -> String {
    if let Some(program) = main_program(report, capacity) {
        let mut details = match program.pids.as_slice() {
            [pid] => format!("PID {pid}"),
            pids => format!("{} processes", pids.len()),
        };
        if let Some(user) = &program.user {
            details += &format!(", user {user}");
        }
        let grown = program.before.filter(|old| program.usage > 1.2 * old);
        return format!(
            "The likely cause is {}{} ({details}), using {}{}.",
            program.command.as_deref().unwrap_or("a hidden program"),
            in_workload(program),
            amount(report.unit, program.usage),
            grown.map_or_else(String::new, |old| format!(
                ", up from {}",
                amount(report.unit, old)
            )),
        );
    }
    if let Some(user) = report.users.first()
        && is_significant(report.resource, user.usage, capacity)
    {
        return format!(
            "No single program stands out, but the processes of {} add up to {}.",
            user.user,
            amount(report.unit, user.usage)
        );
    }

    match report.resource {
        Resource::Space => {
            "`peermon history peermon_filesystem_used_ratio` shows which one, and how fast it grew."
        }
        Resource::Network => {
            "Traffic is not recorded by process; `peermon status --devices` lists links."
        }
        Resource::Hypervisor => "The cause is outside this virtual machine; check its host.",
        Resource::Disk => {
            "No recorded process accounts for it; the daemon may not see other users' I/O."
        }
        _ if report.processes.is_empty() => {
            "No processes are recorded for that time; `peermon workloads` lists what runs now."
        }
        _ => "No recorded process accounts for it; suspect short-lived processes or the kernel.",
    }
    .into()
}

fn main_program(report: &ResourceReport, capacity: Capacity) -> Option<&ProgramUsage> {
    let mut programs = report.processes.iter();
    programs.find(|program| is_significant(report.resource, program.usage, capacity))
}

fn is_significant(resource: Resource, usage: f64, capacity: Capacity) -> bool {
    usage
        >= match resource {
            Resource::Cpu => SHARE_MIN * capacity.cpus.unwrap_or(1.0),
            Resource::Memory => SHARE_MIN * capacity.memory.unwrap_or(0.0),
            Resource::Disk => DISK_RATE_MIN,
            _ => 0.0,
        }
}

fn busiest(found: &Explanation) -> Option<String> {
    let programs = found.resources.iter().filter_map(|report| {
        let program = report.processes.first()?;
        let amount = amount(report.unit, program.usage);
        Some(format!("{} ({amount})", name(program)))
    });
    let programs: Vec<_> = programs.collect();
    (!programs.is_empty()).then(|| format!("The top consumers are {}.", programs.join(", ")))
}

fn earlier_outage(found: &Explanation, question: &Question) -> Option<String> {
    let outage = question.outage.filter(|_| found.outage.is_none())?;
    let until = outage.until?;
    Some(format!(
        "It came back {} after an outage of {}; ask about a time in it to see why.",
        question.ago(until),
        duration(outage.since, until)
    ))
}

/// Quotes the last alert, failed probe or hardware fault up to the time that was asked about.
fn warning(found: &Explanation, question: &Question) -> Option<String> {
    // What fires during an outage, such as `node-down`, is its effect and not a warning.
    let end = found.outage.map_or(question.at, |outage| outage.since);
    let event = found.events.iter().rfind(|event| {
        let kinds = ["alert.firing", "health.failing", "hardware.fault"];
        event.time <= end && kinds.contains(&&*event.kind)
    })?;
    Some(format!(
        "Last warning, {}: {}.",
        question.ago(event.time),
        event.message.trim_end_matches('.')
    ))
}

/// Quotes the last kernel warning of a node that stopped.
fn kernel_warning(found: &Explanation, question: &Question) -> Option<String> {
    let event = found.outage.and(found.kernel_warnings.last())?;
    Some(format!(
        "Last kernel warning, {}: {}.",
        question.ago(event.time),
        event.message.trim_end_matches('.')
    ))
}

fn name(program: &ProgramUsage) -> String {
    match (&program.command, program.pids.first()) {
        (Some(command), _) => format!("{command}{}", in_workload(program)),
        (None, pid) => format!("PID {}", pid.unwrap_or(&0)),
    }
}

fn in_workload(program: &ProgramUsage) -> String {
    let workload = program.workload.as_ref();
    workload.map_or_else(String::new, |workload| format!(" in {workload}"))
}

fn amount(unit: Unit, value: f64) -> String {
    match unit {
        Unit::Count => format!("{} CPUs", units::number(value)),
        _ => units::format(unit, value),
    }
}

/// Omits the space before the sign, at which a line could be wrapped.
fn percent(ratio: f64) -> String {
    units::percent(ratio).replace(' ', "")
}

fn duration(from: Timestamp, to: Timestamp) -> String {
    match to.since(from).as_secs().max(1) {
        seconds @ ..10 => format!("{seconds} s"),
        seconds => units::seconds(seconds as f64),
    }
}
