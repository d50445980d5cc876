use super::remove;
use super::shared::{parse_matchers, print_change, text_cell};
use crate::Failure;
use crate::cli::parse_pair;
use crate::output::{Cell, Column, Output, Table};
use peermon_alert::routing::ALL_LABELS;
use peermon_alerts::api::{
    AlertEffect, AlertReceiver, AlertReceiverView, AlertSettingKind, ApplyAlerts,
    CheckAlertReceivers, CheckOutcome, ListAlertReceivers, ReceiverKind, Routing, Seconds,
    TestAlertReceiver,
};
use peermon_api::{AlertSeverity, Connection, ConnectionExt};

/// Manage where notifications go
#[derive(clap::Args, Debug)]
#[command(
    alias = "receivers",
    after_help = "\
Examples:
  peermon alert receiver add ops --webhook https://example.org/hook
  peermon alert receiver test ops"
)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Without a subcommand, list the receivers as JSON
    #[arg(long)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    Add(Box<AddArgs>),
    /// List the receivers and the nodes that send to them
    #[command(after_help = "Examples:\n  peermon alert receiver list")]
    List {
        /// Print a JSON array: name, kind, target, routing, owner, standbys and error
        #[arg(long)]
        json: bool,
    },
    /// Remove a receiver
    #[command(after_help = "Examples:\n  peermon alert receiver remove ops")]
    Remove(remove::Args),
    /// Send a trial message from the node that would send alerts
    #[command(after_help = "Examples:\n  peermon alert receiver test ops --all")]
    Test {
        /// Name of the receiver
        name: String,
        /// Also send one from each standby
        #[arg(long, short)]
        all: bool,
        /// Send nothing, but connect from every node that could become its sender
        #[arg(long, conflicts_with = "all")]
        dry_run: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}

/// Add a receiver, with a route of its own
///
/// The URL or key is encrypted to the nodes in --nodes, or else to those that are not ephemeral. To keep
/// it in a file on those nodes, write secret:NAME, and name the file under `alerts.secrets`.
#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("kind").required(true), after_help = "\
Examples:
  peermon alert receiver add ops --webhook https://example.org/hook
  peermon alert receiver add mail --smtp smtp://relay --to ops@example.org
  peermon alert receiver add phone --ntfy http://ntfy/lab --severity critical
  peermon alert receiver add pager --pagerduty KEY --match 'team=~db|storage'
  peermon alert receiver add bot --telegram TOKEN --option chat_id=-1001234
  peermon alert receiver add chat --slack secret:chat --nodes 'login[1-3]'")]
struct AddArgs {
    /// Name of the receiver
    name: String,
    /// POST Alertmanager's webhook payload
    #[arg(long, group = "kind", value_name = "URL")]
    webhook: Option<String>,
    /// Send mail through smtp://HOST:PORT or smtps://USER:PASSWORD@HOST; a password implies TLS
    #[arg(long, group = "kind", value_name = "URL", requires = "to")]
    smtp: Option<String>,
    /// POST to a Slack-compatible incoming webhook
    #[arg(long, group = "kind", value_name = "URL")]
    slack: Option<String>,
    /// Publish to an ntfy topic
    #[arg(long, group = "kind", value_name = "URL")]
    ntfy: Option<String>,
    /// Open and resolve incidents in PagerDuty, with this integration key
    #[arg(long, group = "kind", value_name = "KEY")]
    pagerduty: Option<String>,
    /// Write to the Telegram chat in --option chat_id=NUMBER, as the bot with this token
    #[arg(long, group = "kind", value_name = "TOKEN")]
    telegram: Option<String>,
    /// POST to a Discord webhook
    #[arg(long, group = "kind", value_name = "URL")]
    discord: Option<String>,
    /// POST to a workflow of Microsoft Teams
    #[arg(long, group = "kind", value_name = "URL")]
    msteamsv2: Option<String>,
    /// POST to an older connector of Microsoft Teams
    #[arg(long, group = "kind", value_name = "URL")]
    msteams: Option<String>,
    /// Forward alerts to an Alertmanager
    #[arg(long, group = "kind", value_name = "URL")]
    alertmanager: Option<String>,
    /// Run this command from `alerts.commands` in the sending node's configuration
    #[arg(long, group = "kind", value_name = "NAME")]
    command: Option<String>,
    /// GET this URL regularly, so that another system notices the loss of the whole cluster
    #[arg(long, group = "kind", value_name = "URL")]
    heartbeat: Option<String>,
    /// Recipient of mail (repeatable)
    #[arg(long, value_name = "ADDRESS", requires = "smtp")]
    to: Vec<String>,
    /// Sender of mail [default: the first recipient]
    #[arg(long, value_name = "ADDRESS", requires = "smtp")]
    from: Option<String>,
    /// Field of the message, as in Alertmanager, such as 'text={{ .CommonLabels.team }}' (repeatable)
    #[arg(long = "option", value_name = "KEY=VALUE", value_parser = parse_pair)]
    options: Vec<(String, String)>,
    /// Replace the receiver that has this name
    #[arg(long)]
    replace: bool,
    /// Node name, node set or group that may send [default: all, but ephemeral nodes get no secrets]
    #[arg(long, short = 'w', value_name = "SET")]
    nodes: Option<String>,
    /// Address of the web UI in links [default: that of a node where it is open]
    #[arg(long, value_name = "URL")]
    link: Option<String>,
    /// Lowest severity to send: info, warning or critical
    #[arg(long, default_value = "info", help_heading = "Routing")]
    severity: AlertSeverity,
    /// Send only what matches, such as team=storage, 'team!=ops' or 'job=~node.*' (repeatable)
    #[arg(long = "match", value_name = "MATCHER", help_heading = "Routing")]
    matchers: Vec<String>,
    /// Also send the messages of `peermon run --notify`, which have the labels alertname=job-ended, user and state
    #[arg(long, help_heading = "Routing")]
    jobs: bool,
    /// Alerts with the same values of these labels share a message [default: alertname; for --pagerduty,
    /// "...", which stands for all labels]
    #[arg(
        long,
        value_name = "LABELS",
        value_delimiter = ',',
        help_heading = "Routing"
    )]
    group_by: Option<Vec<String>>,
    /// Time to wait for more alerts of a group [default: 5s]
    #[arg(long, value_name = "DURATION", help_heading = "Routing")]
    group_wait: Option<Seconds>,
    /// Time between messages about a group that changes [default: the group wait, or at least 1s]
    #[arg(long, value_name = "DURATION", help_heading = "Routing")]
    group_interval: Option<Seconds>,
    /// Do not say when an alert ends
    #[arg(long, help_heading = "Routing")]
    no_resolved: bool,
    /// Send what the imported route tree gives to its receiver NAME, instead of adding a route
    #[arg(long, value_name = "NAME", help_heading = "Routing")]
    routed_as: Option<String>,
    /// Time between reminders [default: 4h; 1m for --alertmanager and --heartbeat]
    #[arg(long, value_name = "DURATION", help_heading = "Routing")]
    repeat: Option<Seconds>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(
    args: Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match args.command.unwrap_or(Command::List { json: args.json }) {
        Command::Add(args) => add(*args, client, output),
        Command::List { json } => list(json, client, output),
        Command::Remove(args) => remove::run(args, AlertSettingKind::Receiver, client, output),
        Command::Test {
            name,
            dry_run: true,
            json,
            ..
        } => check(name, json, client, output),
        Command::Test {
            name, all, json, ..
        } => {
            for name in receivers_named(name, client)? {
                test(&TestAlertReceiver { name, all }, json, client, output)?;
            }
            Ok(())
        }
    }
}

fn add(args: AddArgs, client: &dyn Connection, output: &mut Output<'_>) -> Result<(), Failure> {
    let targets = [
        (ReceiverKind::Webhook, args.webhook),
        (ReceiverKind::Smtp, args.smtp),
        (ReceiverKind::Slack, args.slack),
        (ReceiverKind::Ntfy, args.ntfy),
        (ReceiverKind::Pagerduty, args.pagerduty),
        (ReceiverKind::Telegram, args.telegram),
        (ReceiverKind::Discord, args.discord),
        (ReceiverKind::Msteams, args.msteams),
        (ReceiverKind::Msteamsv2, args.msteamsv2),
        (ReceiverKind::Alertmanager, args.alertmanager),
        (ReceiverKind::Command, args.command),
        (ReceiverKind::Heartbeat, args.heartbeat),
    ];
    let (kind, target) = targets
        .into_iter()
        .find_map(|(kind, target)| Some((kind, target?)))
        .expect("clap requires one kind");

    let defaults = Routing::default();
    let group_by = match args.group_by {
        Some(labels) => labels,
        None if kind == ReceiverKind::Pagerduty && args.routed_as.is_none() => {
            incident_grouping(&args.name, client, output)?
        }
        None => defaults.group_by,
    };
    let routing = Routing {
        severity: args.severity,
        matchers: parse_matchers(&args.matchers, output)?,
        routed_as: args.routed_as,
        send_resolved: !args.no_resolved,
        group_interval: args.group_interval,
        group_by,
        group_wait: args.group_wait.unwrap_or(defaults.group_wait),
        repeat: args.repeat.unwrap_or(defaults.repeat),
    };
    let options = args.options.into_iter().map(|(name, text)| {
        let value = kind.parse_option(&name, text);
        (name, value)
    });
    let receiver = AlertReceiver {
        to: args.to,
        from: args.from,
        options: options.collect(),
        nodes: args.nodes,
        link: args.link,
        jobs: args.jobs,
        routing,
        ..AlertReceiver::new(kind, target)
    };
    let name = args.name;
    let mut request = ApplyAlerts {
        receivers: [(name.clone(), receiver)].into(),
        dry_run: true,
        ..ApplyAlerts::default()
    };
    if !args.replace {
        let planned = client.call(&request)?.differences;
        if planned
            .iter()
            .any(|change| change.effect == AlertEffect::Changed)
        {
            return Err(Failure::new(format!(
                "the receiver {name} exists; choose another name, or add --replace"
            )));
        }
    }

    request.dry_run = false;
    let change = client.call(&request)?;
    let key = format!("{}{name}", peermon_api::statement::RECEIVER_PREFIX);
    for audience in peermon_import::audiences::describe_audiences(client, |other| other == key)? {
        output.hint(&audience)?;
    }
    print_change(
        &change,
        args.json,
        &format!("Saved receiver {name}. To try it: peermon alert receiver test {name}"),
        output,
    )
}

/// Returns the default grouping for PagerDuty, where a group is an incident: one for each alert. An existing receiver
/// keeps its own, because its open incidents could not be resolved with another.
fn incident_grouping(
    name: &str,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<Vec<String>, Failure> {
    let each_alert = vec![ALL_LABELS.to_string()];
    let views = client.call(&ListAlertReceivers {})?;
    let existing = views.into_iter().find(|view| view.name == name);
    match existing.map(|view| (view.receiver.kind, view.receiver.routing)) {
        Some((ReceiverKind::Pagerduty, routing))
            if routing.routed_as.is_none() && routing.group_by != each_alert =>
        {
            output.hint(&format!(
                "{name} keeps its grouping, which identifies its open incidents; for one incident for each \
                 alert, add --group-by ... while none is open"
            ))?;
            Ok(routing.group_by)
        }
        _ => Ok(each_alert),
    }
}

/// Says which alerts a receiver gets.
fn describe_routing(view: &AlertReceiverView) -> String {
    let routing = &view.receiver.routing;
    let mut parts = Vec::from_iter(
        routing
            .routed_as
            .iter()
            .map(|name| format!("routes to {name}")),
    );
    if routing.severity > AlertSeverity::Info {
        parts.push(format!("{} or worse", routing.severity.name()));
    }
    parts.extend(routing.matchers.texts());
    if parts.is_empty() && view.receiver.kind != ReceiverKind::Heartbeat {
        parts.push("all".into());
    }
    parts.extend(view.receiver.jobs.then(|| "open to jobs".into()));
    parts.extend(view.receiver.record_only.then(|| "only recorded".into()));
    parts.join(", ")
}

fn list(json: bool, client: &dyn Connection, output: &mut Output<'_>) -> Result<(), Failure> {
    let views = client.call(&ListAlertReceivers {})?;

    let mut table = Table::new(&[
        Column::text("NAME", 255),
        Column::text("KIND", 240),
        Column::text("TARGET", 230).shrinks_to(20),
        Column::text("ALERTS", 160).wraps_to(20),
        Column::text("OWNER", 220),
        Column::text("STANDBYS", 150),
        Column::text("ERROR", 250).wraps_to(20),
    ]);
    for view in &views {
        table.row(vec![
            Cell::new(&view.name),
            Cell::new(view.receiver.kind.name()),
            Cell::new(view.receiver.target.expose()),
            text_cell(&describe_routing(view)),
            text_cell(view.owner.as_deref().unwrap_or_default()),
            text_cell(&view.standbys.join(",")),
            text_cell(view.error.as_deref().unwrap_or_default()),
        ]);
    }
    output.list(
        json,
        &views,
        table,
        "No receivers. See `peermon alert receiver add --help`.",
    )
}

/// Returns `name`, or else the receivers that have it in the route tree.
fn receivers_named(name: String, client: &dyn Connection) -> Result<Vec<String>, Failure> {
    let mut views = client.call(&ListAlertReceivers {})?;
    let is_known = views.iter().any(|view| view.name == name);
    views.retain(|view| view.receiver.routing.routed_as.as_ref() == Some(&name));
    Ok(match is_known || views.is_empty() {
        true => vec![name],
        false => views.into_iter().map(|view| view.name).collect(),
    })
}

fn check(
    name: String,
    json: bool,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut checks = Vec::new();
    for name in receivers_named(name, client)? {
        checks.extend(client.call(&CheckAlertReceivers { name: Some(name) })?);
    }
    if json {
        output.json(&checks)?;
    }

    let mut errors = Vec::new();
    for check in checks {
        let text = crate::output::sanitise(&check.to_string());
        match check.outcome {
            CheckOutcome::Failed | CheckOutcome::Unchecked => errors.push(text),
            _ if json => {}
            _ => output.line(&text)?,
        }
    }
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(errors.join("\n"))),
    }
}

fn test(
    request: &TestAlertReceiver,
    json: bool,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let trials = client.call(request)?;
    if json {
        output.json(&trials)?;
    }

    let mut errors = Vec::new();
    for trial in trials {
        match trial.error {
            None if json => {}
            None => output.line(&format!(
                "{} accepted a trial message from {}.",
                request.name, trial.node
            ))?,
            Some(error) => errors.push(format!(
                "{} cannot send to {}: {error}",
                trial.node, request.name
            )),
        }
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(errors.join("\n")))
    }
}
