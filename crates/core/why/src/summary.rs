//! Words the answer about a node.

use crate::api::{Explanation, Period, Resource, ResourceReport};
use crate::search::Coverage;
use crate::words::{self, amount, name, percent};
use crate::{RECENT, outage, timestamp};
use peermon_model::Timestamp;

/// What the wording depends on, besides the evidence.
#[derive(Clone, Copy, Debug, Default)]
pub struct Question {
    /// The time that was asked about.
    pub at: Timestamp,
    /// Whether that time is the present.
    pub is_now: bool,
    /// What could have been found, if a whole period was searched and nothing was saturated in it.
    pub quiet: Option<Coverage>,
    /// The last outage that began before `at`.
    pub outage: Option<Period>,
}

impl Question {
    fn ago(&self, time: Timestamp) -> String {
        let word = if self.is_now { "ago" } else { "earlier" };
        format!("{} {word}", duration(time, self.at))
    }
}

/// Returns one line each for an outage, the main saturation, its cause, how the node differs from
/// similar ones, and what else is relevant.
pub fn summarise(found: &Explanation, question: &Question) -> Vec<String> {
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
            let cause = main.cause.clone();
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
            let first = format!(
                "Found no cause: no resource of {node} was saturated {}",
                searched(question)
            );
            std::iter::once(first).chain(busiest(found)).collect()
        }
    };

    lines.extend(difference.map(|difference| difference.summary.clone()));

    let others = saturated.map(|report| {
        let culprit = report
            .culprit
            .as_ref()
            .map(|culprit| format!(" ({})", words::short(culprit, node)));
        problem(report, is_present(found, report, question)) + &culprit.unwrap_or_default()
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

/// Returns [`Explanation::headline`].
pub fn headline(node: &str, resources: &[ResourceReport]) -> String {
    match resources.first().filter(|main| main.saturated.is_some()) {
        Some(main) => format!(
            "{node} {}{} {}",
            problem(main, false),
            evidence(main),
            main.cause
        ),
        None => String::new(),
    }
}

/// Returns the end of the sentence which says that nothing was saturated.
fn searched(question: &Question) -> String {
    let Some(coverage) = question.quiet else {
        return match question.is_now {
            true => format!("in the last {} min.", RECENT / 60),
            false => format!("in the {} min before that time.", RECENT / 60),
        };
    };
    let length = if coverage.is_by_minute {
        "for a whole minute "
    } else {
        ""
    };
    match coverage.unknown_until {
        Some(time) => format!(
            "{length}in the last {} of this period. Before that, its history is missing or too coarse to tell.",
            duration(timestamp(time), question.at)
        ),
        None => format!("{length}in this period."),
    }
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
    let end = outage.until.map_or_else(String::new, |until| {
        format!(", and was away for {}", duration(outage.since, until))
    });
    format!(
        "{} stopped reporting {}{}{end}.",
        found.node,
        question.ago(outage.since),
        outage::manner(&found.events, outage)
    )
}

fn is_present(found: &Explanation, report: &ResourceReport, question: &Question) -> bool {
    let continues = report.saturated.is_some_and(|p| p.until.is_none());
    question.is_now && found.outage.is_none() && continues
}

/// Returns a predicate such as `is short of memory`.
fn problem(report: &ResourceReport, is_present: bool) -> String {
    let [present, past] = match report.resource {
        Resource::Cpu => ["has saturated CPUs", "had saturated CPUs"],
        Resource::Memory => ["is short of memory", "was short of memory"],
        Resource::Disk => ["has a saturated disk", "had a saturated disk"],
        Resource::FileServer => ["waits for", "waited for"],
        Resource::Space => ["has a full file system", "had a full file system"],
        Resource::Network => ["has a saturated network", "had a saturated network"],
        Resource::Gpu => ["has a saturated GPU", "had a saturated GPU"],
        Resource::Hypervisor => ["waits for its hypervisor", "waited for its hypervisor"],
    };
    let predicate = if is_present { present } else { past };
    match report.resource {
        Resource::FileServer => format!("{predicate} {}", report.mount.as_deref().unwrap_or("I/O")),
        _ => predicate.into(),
    }
}

fn condition(found: &Explanation, report: &ResourceReport, question: &Question) -> String {
    let mut text = problem(report, is_present(found, report, question));
    if let Some(Period { since, until }) = report.saturated {
        text += &match until {
            Some(until) if until > question.at => format!(
                " for {}, starting {}",
                duration(since, until),
                question.ago(since)
            ),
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
    text + &evidence(report)
}

/// Returns the end of a sentence about a saturation.
fn evidence(report: &ResourceReport) -> String {
    let Some(signal) = report.signals.first() else {
        return ".".into();
    };
    let usual = signal
        .usual
        .map(|usual| format!(", usually {}", percent(usual)));
    format!(
        ": {} {}{}.",
        signal.name,
        percent(signal.value),
        usual.unwrap_or_default()
    )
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
    if event.message == peermon_api::kernel_log::HIDDEN {
        return None;
    }
    Some(format!(
        "Last kernel warning, {}: {}.",
        question.ago(event.time),
        event.message.trim_end_matches('.')
    ))
}

fn duration(from: Timestamp, to: Timestamp) -> String {
    words::duration(to.since(from).as_secs().cast_signed())
}
