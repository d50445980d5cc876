use super::remove;
use super::shared::{print_change, text_cell};
use crate::Failure;
use crate::cli::parse_label;
use crate::output::{Cell, Column, Output, Table, format_labels};
use peermon_alerts::api::{
    AlertReceiver, AlertSettingKind, ApplyAlerts, ListAlertReceivers, ReceiverKind, Routing,
    Seconds, TestAlertReceiver,
};
use peermon_api::{AlertSeverity, Api, ConnectionExt};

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
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}

/// Add or replace a receiver
///
/// Every member stores the URL. To keep it on a few nodes, write secret:NAME instead, name its file
/// under `alerts.secrets` in their configuration, and select them with --nodes.
#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("kind").required(true), after_help = "\
Examples:
  peermon alert receiver add ops --webhook https://example.org/hook
  peermon alert receiver add mail --smtp smtp://relay --to ops@example.org
  peermon alert receiver add phone --ntfy http://ntfy/lab --severity critical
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
    /// Node name, node set or group that may send [default: all]
    #[arg(long, short = 'w', value_name = "SET")]
    nodes: Option<String>,
    /// Address of the web UI in links [default: that of a node where it is open]
    #[arg(long, value_name = "URL")]
    link: Option<String>,
    /// Lowest severity to send: info, warning or critical
    #[arg(long, default_value = "info", help_heading = "Routing")]
    severity: AlertSeverity,
    /// Send only alerts with this label; * matches any text (repeatable)
    #[arg(long = "match", value_name = "KEY=VALUE", value_parser = parse_label)]
    #[arg(help_heading = "Routing")]
    matchers: Vec<(String, String)>,
    /// Alerts with the same values of these labels share a message [default: alertname]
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
    /// Time between reminders [default: 4h; 1m for --alertmanager and --heartbeat]
    #[arg(long, value_name = "DURATION", help_heading = "Routing")]
    repeat: Option<Seconds>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: Args, client: &dyn Api, output: &mut Output<'_>) -> Result<(), Failure> {
    match args.command.unwrap_or(Command::List { json: args.json }) {
        Command::Add(args) => add(*args, client, output),
        Command::List { json } => list(json, client, output),
        Command::Remove(args) => remove::run(args, AlertSettingKind::Receiver, client, output),
        Command::Test { name, all, json } => {
            test(&TestAlertReceiver { name, all }, json, client, output)
        }
    }
}

fn add(args: AddArgs, client: &dyn Api, output: &mut Output<'_>) -> Result<(), Failure> {
    let targets = [
        (ReceiverKind::Webhook, args.webhook),
        (ReceiverKind::Smtp, args.smtp),
        (ReceiverKind::Slack, args.slack),
        (ReceiverKind::Ntfy, args.ntfy),
        (ReceiverKind::Alertmanager, args.alertmanager),
        (ReceiverKind::Command, args.command),
        (ReceiverKind::Heartbeat, args.heartbeat),
    ];
    let (kind, target) = targets
        .into_iter()
        .find_map(|(kind, target)| Some((kind, target?)))
        .expect("clap requires one kind");

    let defaults = Routing::default();
    let routing = Routing {
        severity: args.severity,
        matchers: args.matchers.into_iter().collect(),
        group_by: args.group_by.unwrap_or(defaults.group_by),
        group_wait: args.group_wait.unwrap_or(defaults.group_wait),
        repeat: args.repeat.unwrap_or(defaults.repeat),
    };
    let AddArgs {
        name,
        to,
        from,
        nodes,
        link,
        ..
    } = args;
    let receiver = AlertReceiver {
        kind,
        target,
        to,
        from,
        nodes,
        node_ids: Default::default(),
        link,
        routing,
    };
    let change = client.call(&ApplyAlerts {
        receivers: [(name.clone(), receiver)].into(),
        ..ApplyAlerts::default()
    })?;
    print_change(
        &change,
        args.json,
        &format!("Saved receiver {name}. To try it: peermon alert receiver test {name}"),
        output,
    )
}

fn list(json: bool, client: &dyn Api, output: &mut Output<'_>) -> Result<(), Failure> {
    let views = client.call(&ListAlertReceivers {})?;

    let mut table = Table::new(&[
        Column::text("NAME", 255),
        Column::text("KIND", 240),
        Column::text("TARGET", 230).shrinks_to(20),
        Column::text("SEVERITY", 140),
        Column::text("MATCH", 130),
        Column::text("OWNER", 220),
        Column::text("STANDBYS", 150),
        Column::text("ERROR", 250).wraps_to(20),
    ]);
    for view in &views {
        table.row(vec![
            Cell::new(&view.name),
            Cell::new(view.receiver.kind.name()),
            Cell::new(&view.receiver.target),
            Cell::new(view.receiver.routing.severity.name()),
            text_cell(&format_labels(&view.receiver.routing.matchers)),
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

fn test(
    request: &TestAlertReceiver,
    json: bool,
    client: &dyn Api,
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
