use super::shared::{one_line, parse_matchers, severity_cell, text_cell};
use crate::Failure;
use crate::output::{Cell, Column, Output, Table, sanitise, seconds};
use peermon_alerts::api::ListAlertReceivers;
use peermon_api::{Alert, Connection, ConnectionExt, ListAlerts};
use peermon_expr::nodeset;
use peermon_model::units;
use std::collections::BTreeMap;

#[derive(clap::Args, Debug)]
pub(super) struct Options {
    /// Only the alerts that match, such as team=storage or 'job=~node.*' (repeatable)
    #[arg(long = "match", value_name = "MATCHER")]
    matchers: Vec<String>,
    /// Also show the trend, the top processes, annotations and what to check
    #[arg(long, short, conflicts_with = "json")]
    verbose: bool,
    /// Print a JSON array: name, node, state, severity, labels, annotations, since, value, message
    #[arg(long)]
    json: bool,
}

pub(super) fn run(
    options: &Options,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let matchers = parse_matchers(&options.matchers, output)?;
    let mut list = client.call(&ListAlerts::default())?;
    list.alerts.retain(|alert| matchers.matches(&alert.labels));
    if !list.unreachable.is_empty() {
        let nodes = nodeset::fold(list.unreachable.iter().map(String::as_str)).text;
        output.hint(&format!("The alerts of {nodes} could not be fetched."))?;
    }
    if options.json {
        return output.json(&list.alerts);
    }

    if list.alerts.is_empty() {
        output.hint("No alerts.")?;
    } else if options.verbose {
        list.alerts
            .iter()
            .try_for_each(|alert| print_details(alert, output))?;
    } else {
        print_table(&list.alerts, output)?;
    }

    let receivers = client.call(&ListAlertReceivers {})?;
    if receivers.is_empty() {
        output
            .hint("Nobody is notified of alerts yet. See `peermon alert receiver add --help`.")?;
    }
    if receivers.iter().any(|view| view.receiver.record_only) {
        output.hint(
            "Some receivers only record their messages, as in the demo or after `peermon import \
             --record-only`. `peermon events --kind notification.recorded` lists them.",
        )?;
    }
    for receiver in receivers {
        if let Some(error) = receiver.error {
            output.hint(&format!(
                "Receiver {} is failing: {}",
                receiver.name,
                sanitise(&error)
            ))?;
        }
    }
    Ok(())
}

/// Returns the firing alerts that are not suppressed, or none if the daemon cannot list them.
pub(in crate::commands) fn firing(client: &dyn Connection) -> Vec<Alert> {
    let mut alerts = client
        .call(&ListAlerts::default())
        .unwrap_or_default()
        .alerts;
    alerts.retain(|alert| alert.state.is_firing() && alert.suppressed.is_none());
    alerts
}

/// Names each rule with its nodes, as in `node-down on node[1-4], oom-kill on node7`.
pub(in crate::commands) fn summarise(alerts: &[Alert]) -> String {
    let mut by_rule = BTreeMap::<&str, Vec<&str>>::new();
    for alert in alerts {
        by_rule.entry(&alert.name).or_default().push(&alert.node);
    }
    let rules = by_rule
        .into_iter()
        .map(|(rule, nodes)| match nodeset::fold(nodes).text.as_str() {
            "" => rule.to_string(),
            nodes => format!("{rule} on {nodes}"),
        });
    sanitise(&rules.collect::<Vec<_>>().join(", "))
}

fn print_table(alerts: &[Alert], output: &mut Output<'_>) -> Result<(), Failure> {
    let mut table = Table::new(&[
        Column::text("STATE", 255),
        Column::text("SEVERITY", 220),
        Column::text("RULE", 255),
        Column::text("NODE", 250).shrinks_to(14),
        Column::number("AGE", 150),
        Column::text("MESSAGE", 240).wraps_to(24),
    ]);
    for alert in alerts {
        table.row(vec![
            Cell::new(alert.state.name()),
            severity_cell(alert.severity),
            Cell::new(&alert.name),
            text_cell(&alert.node),
            Cell::new(age(alert)),
            Cell::new(message(alert)),
        ]);
    }
    table.print(output.out, output.screen)
}

fn print_details(alert: &Alert, output: &mut Output<'_>) -> Result<(), Failure> {
    output.paragraph(&sanitise(&format!("{}: {}", alert.name, message(alert))))?;
    let state = alert.state.name();
    let severity = alert.severity.name();
    let trend = alert
        .evidence
        .trend
        .iter()
        .filter_map(|value| Some(units::format(alert.unit?, *value)));
    for (label, text) in [
        ("node", alert.node.clone()),
        (
            "state",
            format!("{state}, {severity}, began {} ago", age(alert)),
        ),
        ("trend", trend.collect::<Vec<_>>().join(", ")),
        ("processes", alert.evidence.processes.join("; ")),
        ("advice", one_line(&alert.advice)),
    ] {
        if !text.is_empty() {
            output.entry(label, &text)?;
        }
    }
    for (name, text) in &alert.annotations {
        // These are the message and the advice, unless the rule has its own.
        let text = one_line(text);
        if text != one_line(&alert.message) && text != one_line(&alert.advice) {
            output.entry("annotation", &format!("{name}: {text}"))?;
        }
    }
    output.line("")
}

fn age(alert: &Alert) -> String {
    seconds(peermon_runtime::now().since(alert.since).as_secs_f64())
}

fn message(alert: &Alert) -> String {
    match &alert.suppressed {
        Some(reason) => format!("{} ({reason})", alert.message),
        None => alert.message.clone(),
    }
}
