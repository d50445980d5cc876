use super::shared::print_change;
use crate::Failure;
use crate::cli::parse_label;
use crate::output::Output;
use peermon_alerts::api::{AlertAction, AlertRule, ApplyAlerts, ListAlertRules, Seconds};
use peermon_api::{AlertSeverity, Connection, ConnectionExt};

/// Add, replace or adjust a rule
///
/// With --when, defines the rule from scratch. Without it, changes only the given options of an
/// existing rule. Conditions are PromQL.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon alert rule add swap --when 'swap.used > 8GiB' \\
    --clear 'swap.used < 6GiB'
  peermon alert rule add errors --when 'sum(rate(errors_total[5m])) > 10' \\
    --keep-firing-for 5m
  peermon alert rule add no-backup \\
    --when 'absent_over_time(backup.done{instance=\"db1\"}[25h])'
  peermon alert rule add busy --when 'cpu.busy > 90%' \\
    --annotation 'summary={{ $labels.instance }} is busy'
  peermon alert rule add web --when 'web.up == 0' --run restart-web --escalate
  peermon alert rule add node-down --for 2m")]
pub(super) struct Args {
    /// Name of the rule
    name: String,
    /// PromQL query; each series that it returns is an alert
    #[arg(long, value_name = "EXPR", allow_hyphen_values = true)]
    when: Option<String>,
    /// How long the condition must hold [default: 0s]
    #[arg(long = "for", value_name = "DURATION")]
    hold: Option<Seconds>,
    /// How long to keep firing after the condition has ended [default: 0s]
    #[arg(long, value_name = "DURATION")]
    keep_firing_for: Option<Seconds>,
    /// Keep firing until this query returns the series
    #[arg(long, value_name = "EXPR", allow_hyphen_values = true)]
    clear: Option<String>,
    /// info, warning or critical [default: warning]
    #[arg(long)]
    severity: Option<AlertSeverity>,
    /// Label for routing and silences (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_label)]
    label: Vec<(String, String)>,
    /// Text for notifications, such as 'summary={{ $value | humanize }} left' (repeatable)
    #[arg(long, value_name = "KEY=TEMPLATE", value_parser = parse_label)]
    annotation: Vec<(String, String)>,
    /// Message as a Go template, such as '{{ $labels.mountpoint }} is {{ $valueWithUnit }} full'
    #[arg(long, value_name = "TEMPLATE")]
    message: Option<String>,
    /// What the reader should check
    #[arg(long, value_name = "TEXT")]
    advice: Option<String>,
    /// Firings in 10 minutes at which the alert is flapping; 0 for never [default: 6]
    #[arg(long, value_name = "N")]
    flap_limit: Option<u8>,
    /// Take the node out of placement while the alert fires
    #[arg(long, help_heading = "Actions")]
    drain: bool,
    /// Run this command from `alerts.commands` in the node's configuration
    #[arg(long, value_name = "NAME", help_heading = "Actions")]
    run: Option<String>,
    /// How many times to run the command [default: 1]
    #[arg(long, value_name = "N", help_heading = "Actions")]
    attempts: Option<u32>,
    /// Minimum time between runs [default: 5m]
    #[arg(long, value_name = "DURATION", help_heading = "Actions")]
    cooldown: Option<Seconds>,
    /// Time limit of the command [default: 30s]
    #[arg(long, value_name = "DURATION", help_heading = "Actions")]
    timeout: Option<Seconds>,
    /// Notify and drain only if the attempts did not help
    #[arg(long, help_heading = "Actions")]
    escalate: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(
    args: Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let name = args.name;
    let existing = client
        .call(&ListAlertRules {})?
        .into_iter()
        .find(|view| view.name == name);
    // The new rule is made from what the node says, which a signature must not simply approve.
    let read = existing.iter().filter(|_| args.when.is_none());
    let expected = read
        .map(|view| (name.clone(), Some(view.rule.clone())))
        .collect();
    let (verb, mut base) = match (args.when, existing) {
        (Some(when), existing) => (
            existing.map_or("Added", |_| "Replaced"),
            AlertRule {
                when,
                ..AlertRule::default()
            },
        ),
        (None, Some(view)) => ("Changed", view.rule),
        (None, None) => {
            return Err(Failure::new(format!(
                "{name} is a new rule; add --when EXPR"
            )));
        }
    };

    if let Some(severity) = args.severity {
        // Routes match the label. The alerts of a Prometheus rule get it only from the rule's labels.
        match base.group {
            Some(_) => base
                .labels
                .insert("severity".into(), severity.name().into()),
            None => base.labels.remove("severity"),
        };
    }
    let rule = AlertRule {
        keep_firing_for: args.keep_firing_for.unwrap_or(base.keep_firing_for),
        annotations: base
            .annotations
            .into_iter()
            .chain(args.annotation)
            .collect(),
        for_duration: args.hold.unwrap_or(base.for_duration),
        clear: args.clear.or(base.clear),
        severity: args.severity.unwrap_or(base.severity),
        labels: base.labels.into_iter().chain(args.label).collect(),
        message: args.message.or(base.message),
        advice: args.advice.unwrap_or(base.advice),
        flap_limit: args.flap_limit.unwrap_or(base.flap_limit),
        action: AlertAction {
            drain: args.drain || base.action.drain,
            run: args.run.or(base.action.run),
            attempts: args.attempts.unwrap_or(base.action.attempts),
            cooldown: args.cooldown.unwrap_or(base.action.cooldown),
            timeout: args.timeout.unwrap_or(base.action.timeout),
            escalate: args.escalate || base.action.escalate,
        },
        enabled: true,
        ..base
    };
    let change = client.call(&ApplyAlerts {
        rules: [(name.clone(), rule)].into(),
        expected,
        ..ApplyAlerts::default()
    })?;
    print_change(&change, args.json, &format!("{verb} rule {name}."), output)
}
