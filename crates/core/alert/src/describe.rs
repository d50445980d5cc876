//! The labels, message and evidence of an alert.

use crate::config::AlertRule;
use crate::moment::Moment;
use minijinja::value::Serde;
use peermon_api::Alert;
use peermon_expr::nodeset;
use peermon_expr::series::{Instance, Outcome};
use peermon_model::names::{NAME_LABEL, short_name};
use peermon_model::{Float, Labels, NodeEntry, Usage, Value, units};

/// Processes listed as evidence, by CPU and again by memory.
const TOP_PROCESSES: usize = 3;
/// Bounds the size of reports and of the notification log.
const MESSAGE_BYTES_MAX: usize = 400;
/// Leaves room in a message for the node and the labels.
const CONDITION_BYTES_MAX: usize = 200;
/// The labels that identify an alert. Those of a series get the prefix `exported_`.
const OWN_LABELS: [&str; 3] = ["alertname", "node", "severity"];
/// Template instructions per message, which stops runaway loops.
const TEMPLATE_FUEL: u64 = 5_000;

/// Returns the labels of the node, the series and the rule. Later ones take precedence.
pub(crate) fn alert_labels(
    name: &str,
    rule: &AlertRule,
    instance: &Instance,
    node: Option<&NodeEntry>,
) -> Labels {
    let mut labels = Labels::new();
    if let Some(node) = node {
        labels.insert("zone".into(), node.record.zone.to_string());
        for fact in node
            .record
            .facts
            .iter()
            .filter(|fact| fact.kind.name == "label.{}")
        {
            if let (Some(name), Value::Text(value)) = (&fact.instance, &fact.value) {
                labels.insert(name.to_string(), value.to_string());
            }
        }
    }
    for (name, value) in &instance.labels {
        let mut name = name.clone();
        if OWN_LABELS.contains(&name.as_str()) {
            while instance.labels.contains_key(&name) {
                name.insert_str(0, "exported_");
            }
        }
        labels.insert(name, value.clone());
    }
    labels.extend(rule.labels.clone());
    labels.insert("alertname".into(), name.into());
    labels.insert("severity".into(), rule.severity.name().into());
    labels.insert("node".into(), instance.target.clone());
    labels.retain(|_, value| !value.is_empty());
    labels
}

/// Renders the rule's template on one line. Without one, or if it fails, quotes the condition.
pub(crate) fn message(
    rule: &AlertRule,
    alert: &Alert,
    outcome: &Outcome,
    moment: &Moment<'_>,
) -> String {
    let rendered = rule.message.as_ref().and_then(|template| {
        let value = outcome.subject.zip(alert.unit).map(|(value, unit)| {
            let special = Float(value).special_name();
            special.map_or_else(|| units::format(unit, value), Into::into)
        });
        let variables = minijinja::context! {
            node => alert.node.clone(),
            value => value.unwrap_or_default(),
            number => outcome.subject,
            labels => Serde(alert.labels.clone()),
            unreachable => nodeset::fold(moment.isolated_from()).text,
        };
        let mut environment = minijinja::Environment::new();
        environment.set_fuel(Some(TEMPLATE_FUEL));
        environment.render_str(template, variables).ok()
    });

    let text = rendered.unwrap_or_else(|| default_message(&rule.when, &outcome.instance));
    text[..text.floor_char_boundary(MESSAGE_BYTES_MAX)].replace(char::is_control, " ")
}

/// Returns a text such as `errors > 0 on node7, job=web`.
fn default_message(condition: &str, instance: &Instance) -> String {
    let mut text = condition[..condition.floor_char_boundary(CONDITION_BYTES_MAX)].to_string();
    if text.len() < condition.len() {
        text += "...";
    }
    if !instance.target.is_empty() {
        text += &format!(" on {}", instance.target);
    }
    text.extend(instance.labels.iter().map(|(name, value)| match &**name {
        NAME_LABEL => format!(", {}", short_name(value)),
        _ => format!(", {name}={value}"),
    }));
    text
}

/// Describes the processes that use the most CPU, then those that use the most memory.
pub(crate) fn top_processes(usage: &Usage) -> Vec<String> {
    let mut processes: Vec<_> = usage.processes.iter().collect();
    if let Some(others) = processes.get_mut(TOP_PROCESSES..) {
        others.sort_by_key(|process| std::cmp::Reverse(process.memory));
    }

    let lines = processes.iter().take(2 * TOP_PROCESSES).map(|process| {
        format!(
            "{} (PID {}{}): {} CPU, {}",
            process
                .command
                .as_deref()
                .unwrap_or("process")
                .replace(char::is_control, " "),
            process.pid,
            process
                .user
                .as_ref()
                .map(|user| format!(", {user}"))
                .unwrap_or_default(),
            process.cpu.map_or("unknown".into(), units::percent),
            units::bytes(process.memory as f64),
        )
    });
    lines.collect()
}
