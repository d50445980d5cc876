//! Finds the problems of one node.
//!
//! Faults, alerts, probes and vitals can report the same thing, with less detail in that order.
//! Each is left out if an earlier one already reports it.

use super::{Problem, ProblemAlert};
use crate::hardware::{FaultEffect, FaultView};
use crate::thresholds::{CAPACITY, HEALTH_LOSS, MEMORY_PRESSURE};
use crate::{Alert, AlertSeverity, FactValue, NodeView, NoticeView, State};
use AlertSeverity::{Critical, Info, Warning};
use peermon_model::Timestamp;
use peermon_model::units::percent;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The default rules that repeat what the cluster table shows.
const DOWN_RULE: &str = "node-down";
const MEMORY_PRESSURE_RULE: &str = "memory-pressure";
/// The share of CPU time in the kernel above which a node does no useful work.
const SYSTEM_TIME_MAX: f64 = 0.95;
/// The tag for a text that contains one of some words. The first match counts.
const TAGS: &[(&str, &[&str])] = &[
    ("GPU", &["gpu"]),
    (
        "disk",
        &[
            "filesystem",
            "file system",
            "disk",
            "raid",
            "drive",
            "mount",
        ],
    ),
    ("mem", &["memory", "oom", "ecc"]),
    ("temp", &["overheat", "temperature"]),
    ("clock", &["clock"]),
    ("stop", &["node-stopped", "node-overdue"]),
];

/// Returns the node's problems, most severe first. `alerts` are those that fire on it.
pub(super) fn problems(
    view: &NodeView,
    alerts: &[&Alert],
    faults: &[FaultView],
    now: Timestamp,
) -> Vec<Problem> {
    let mut unreported = alerts.to_vec();
    let mut problems = Vec::from_iter(from_state(view));
    if let (State::Down | State::Stale, Some(problem)) = (view.state, problems.first_mut()) {
        problem.alert = take_alert(&mut unreported, |alert| alert.name == DOWN_RULE);
    }
    for fault in faults {
        let alert = take_alert(&mut unreported, |alert| reports_fault(alert, fault));
        problems.push(from_fault(fault, alert, now));
    }
    problems.extend(unreported.iter().map(|alert| from_alert(alert, now)));

    if view.state.is_live() {
        // A silence mutes an alert, but does not hide what the node measures.
        let mut active = alerts.to_vec();
        active.retain(|alert| alert.suppressed.is_none());
        problems.extend(from_probes(view, &active, faults));
        problems.extend(from_vitals(view, &active, &problems));
    }

    problems.sort_by_key(|problem| Reverse(problem.severity));
    let mut seen = BTreeSet::new();
    problems.retain(|problem| {
        let fault = problem.fault.as_ref().map(|fault| fault.id);
        let alert = problem.alert.as_ref().map(|alert| alert.name.clone());
        seen.insert((problem.message.clone(), fault, alert))
    });
    for problem in &mut problems {
        problem.node.clone_from(&view.name);
        problem.node_id = Some(view.id.clone());
    }
    problems
}

pub(super) fn from_alert(alert: &Alert, now: Timestamp) -> Problem {
    let message = without_name(&alert.message, &alert.node);
    let tag = tag_of(&alert.name).or_else(|| tag_of(&message));
    let severity = match alert.suppressed {
        Some(_) => Info,
        None => alert.severity,
    };
    Problem {
        node: alert.node.clone(),
        seconds: Some(now.since(alert.since).as_secs_f64()),
        alert: Some(reference(alert)),
        ..Problem::new(&alert.name, tag.unwrap_or("alert"), message, severity)
    }
}

fn from_state(view: &NodeView) -> Option<Problem> {
    let lasting = |kind, message: &str| Problem {
        seconds: Some(view.state_seconds),
        ..Problem::new(kind, kind, message, Critical)
    };
    let warning = |kind, tag, message: &str| Problem::new(kind, tag, message, Warning);
    match (view.state, &view.avoided) {
        (State::Down, _) => Some(lasting("down", "down")),
        (State::Stale, _) => Some(lasting("stale", "zone unreachable")),
        (State::Suspect, _) => Some(warning(
            "suspect",
            "late",
            "suspect: missed its last update",
        )),
        (State::Left | State::Off, _) => None,
        (State::Alive, Some(reason)) => {
            let message = format!("avoided by the local node: {reason}");
            Some(warning("avoided", "avoid", &message))
        }
        (State::Alive, None) => {
            let is_late = !view.has_recent_vitals();
            is_late.then(|| warning("no recent data", "late", "no recent data"))
        }
    }
}

fn from_fault(fault: &FaultView, alert: Option<ProblemAlert>, now: Timestamp) -> Problem {
    let severity = match (&fault.acknowledged_by, fault.effect) {
        (Some(_), _) => Info,
        _ if alert.as_ref().is_some_and(|one| one.suppressed.is_some()) => Info,
        (None, FaultEffect::Record) => Warning,
        (None, _) => Critical,
    };
    let tag = tag_of(&fault.component).unwrap_or(&fault.component);
    Problem {
        seconds: Some(now.since(fault.since).as_secs_f64()),
        alert,
        fault: Some(Box::new(fault.clone())),
        ..Problem::new(&fault.kind, tag, fault.reason.as_str(), severity)
    }
}

fn reports_fault(alert: &Alert, fault: &FaultView) -> bool {
    let has = |label: &str, value: &String| alert.labels.get(label) == Some(value);
    alert.labels.contains_key("effect") && has("device", &fault.device) && has("kind", &fault.kind)
}

/// Returns the failing self-probes that no alert or fault reports.
fn from_probes(view: &NodeView, alerts: &[&Alert], faults: &[FaultView]) -> Vec<Problem> {
    let severity = HEALTH_LOSS.severity(health_loss(view)).unwrap_or(Warning);
    let problem = |notice: &NoticeView| {
        let probe = notice.failing_probe()?;
        let is_reported = (probe == "hardware" && !faults.is_empty())
            || alerts.iter().any(|a| reports_probe(a, probe, &notice.text));
        let kind = format!("{probe} probe failing");
        let (tag, severity) = match probe {
            "space" => ("disk", Critical),
            _ => (tag_of(&notice.text).unwrap_or("probe"), severity),
        };
        (!is_reported).then(|| Problem {
            seconds: notice.seconds,
            ..Problem::new(&kind, tag, notice.text.as_str(), severity)
        })
    };
    view.notices.iter().filter_map(problem).collect()
}

fn reports_probe(alert: &Alert, probe: &str, text: &str) -> bool {
    let label = |name: &str| alert.labels.get(name).map(String::as_str);
    let is_named = |mount| text.split([' ', ',']).any(|word| word == mount);
    match probe {
        _ if label("probe") == Some(probe) => true,
        "hardware" => label("effect").is_some(),
        "space" => alert.severity == Critical && label("mountpoint").is_some_and(is_named),
        _ => false,
    }
}

/// Returns what the vitals show, unless an alert or a `known` problem says more about it.
fn from_vitals(view: &NodeView, alerts: &[&Alert], known: &[Problem]) -> Vec<Problem> {
    let vital = |name: &str| view.vitals.get(name).copied().unwrap_or(0.0);
    let probes = Vec::from_iter(view.notices.iter().filter_map(NoticeView::failing_probe));
    let mut found = Vec::new();

    let fullest = vital("fs.used.max");
    let is_about_space =
        |alert: &&Alert| alert.severity == Critical && alert.labels.contains_key("mountpoint");
    if fullest >= CAPACITY.critical
        && !probes.contains(&"space")
        && !alerts.iter().any(is_about_space)
    {
        let message = format!("a file system is {} full", percent(fullest));
        found.push(Problem::new("file system full", "disk", message, Critical));
    }

    let is_about_gpu = |problem: &Problem| problem.tag == "GPU" && problem.severity == Critical;
    if let Some(&FactValue::Number(failed)) = view.facts.get("gpu.failed")
        && failed > 0.0
        && !known.iter().any(is_about_gpu)
    {
        let noun = if failed > 1.0 { "GPUs" } else { "GPU" };
        let message = format!("{failed} {noun} faulty or lost");
        found.push(Problem::new("GPU failed", "GPU", message, Critical));
    }

    let pressure = vital("pressure.memory");
    if let Some(severity) = MEMORY_PRESSURE.severity(pressure)
        && !alerts
            .iter()
            .any(|alert| alert.name == MEMORY_PRESSURE_RULE && alert.severity >= severity)
    {
        let message = format!("memory pressure {}", percent(pressure));
        found.push(Problem::new("memory pressure", "mem", message, severity));
    }

    if vital("cpu.system.max3m") > SYSTEM_TIME_MAX {
        let limit = percent(SYSTEM_TIME_MAX);
        let message = format!("system CPU time exceeded {limit} in the last 3 minutes");
        found.push(Problem::new("system time", "CPU", message, Warning));
    }

    let loss = health_loss(view);
    if let Some(severity) = HEALTH_LOSS.severity(loss)
        && probes.is_empty()
    {
        let message = format!("recovering, health score {}", percent(1.0 - loss));
        found.push(Problem::new("recovering", "health", message, severity));
    }
    found
}

fn health_loss(view: &NodeView) -> f64 {
    view.vitals.get("health").map_or(0.0, |score| 1.0 - score)
}

/// Removes the first alert that matches, and returns a reference to it.
fn take_alert(alerts: &mut Vec<&Alert>, matches: impl Fn(&Alert) -> bool) -> Option<ProblemAlert> {
    let index = alerts.iter().position(|alert| matches(alert))?;
    Some(reference(alerts.remove(index)))
}

fn reference(alert: &Alert) -> ProblemAlert {
    ProblemAlert {
        id: alert.id.clone(),
        name: alert.name.clone(),
        suppressed: alert.suppressed.clone(),
    }
}

fn tag_of(text: &str) -> Option<&'static str> {
    let text = text.to_lowercase();
    let mut tags = TAGS.iter();
    let found = tags.find(|(_, words)| words.iter().any(|word| text.contains(word)));
    found.map(|(tag, _)| *tag)
}

/// Removes the node from "n1 has no memory" or "sshd failed on n1", which are shown after its name.
fn without_name(message: &str, name: &str) -> String {
    if name.is_empty() {
        return message.into();
    }
    if let Some(rest) = message.strip_prefix(&format!("{name} ")) {
        return rest.into();
    }
    format!("{message} ")
        .replacen(&format!(" on {name} "), " ", 1)
        .replacen(&format!(" on {name}: "), ": ", 1)
        .trim_end()
        .into()
}
