use super::remove;
use super::shared::{invalid_input, text_cell};
use crate::Failure;
use crate::clock::{format_time, parse_future_time};
use crate::output::{Cell, Column, Output, Table};
use peermon_alerts::api::{
    AlertSettingKind, CreateSilence, ListAlertRules, ListSilences, ParsedMatchers, Seconds,
};
use peermon_alerts::describe_unknown_nodes;
use peermon_api::{Connection, ConnectionExt, NodesQuery};
use peermon_expr::nodeset;
use peermon_model::Timestamp;
use std::collections::BTreeSet;

/// Stop the notifications and actions of matching alerts for a while
///
/// An alert must match the rule, the nodes and all matchers that are given.
#[derive(clap::Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  peermon alert silence --nodes 'node[01-40]' --for 4h --reason 'rack move'
  peermon alert silence 'filesystem-*' --match mountpoint=/scratch --for 2d
  peermon alert silence --nodes db1 --at 22:00 --for 4h
  peermon alert silence list"
)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    add: AddArgs,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Add a silence; this is the default
    #[command(after_help = "Examples:\n  peermon alert silence add --nodes db1 --for 4h")]
    Add(Box<AddArgs>),
    List(ListArgs),
    /// End a silence
    #[command(after_help = "Examples:\n  peermon alert silence remove 5e0c41aa")]
    Remove(remove::Args),
}

#[derive(clap::Args, Debug)]
struct AddArgs {
    /// Name of the rule; * is any text
    #[arg(required_unless_present_any = ["nodes", "matchers"])]
    rule: Option<String>,
    /// Node name, node set or group to silence
    #[arg(long, short = 'w', value_name = "SET", alias = "node")]
    nodes: Option<String>,
    /// What the alert must match, such as team=storage, 'team!=ops' or 'job=~node.*' (repeatable)
    #[arg(long = "match", value_name = "MATCHER")]
    matchers: Vec<String>,
    /// How long the silence lasts
    #[arg(long = "for", value_name = "DURATION", default_value = "2h")]
    duration: Seconds,
    /// When it starts, such as 22:00, 'tomorrow 02:00' or 2h (from now) [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_future_time)]
    at: Option<Timestamp>,
    /// Explanation that users see
    #[arg(long, alias = "comment", value_name = "TEXT")]
    reason: Option<String>,
    /// Print the silence as JSON
    #[arg(long)]
    json: bool,
}

/// List the active and scheduled silences
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:\n  peermon alert silence list")]
struct ListArgs {
    /// Print a JSON array: id, match, nodes, active, start, until, author and comment
    #[arg(long)]
    json: bool,
}

pub(super) fn run(
    args: Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match args.command {
        None => add(args.add, client, output),
        Some(Command::Add(args)) => add(*args, client, output),
        Some(Command::List(args)) => list(&args, client, output),
        Some(Command::Remove(args)) => remove::run(args, AlertSettingKind::Silence, client, output),
    }
}

fn add(args: AddArgs, client: &dyn Connection, output: &mut Output<'_>) -> Result<(), Failure> {
    let rules = match args.rule {
        Some(_) => client.call(&ListAlertRules {})?,
        None => Vec::new(),
    };
    let rules = rules.iter().map(|view| (&view.name, &view.rule));
    let ParsedMatchers { matchers, warnings } =
        ParsedMatchers::for_silence(&args.matchers, args.rule.as_deref(), rules)
            .map_err(invalid_input)?;
    for warning in warnings {
        output.hint(&format!("warning: {warning}"))?;
    }

    let view = client.call(&CreateSilence {
        matchers,
        nodes: args.nodes,
        duration: args.duration,
        start: args.at,
        comment: args.reason.unwrap_or_default(),
        ..CreateSilence::default()
    })?;
    warn_unknown_nodes(&view.silence.nodes, client, output)?;
    if args.json {
        return output.json(&view);
    }

    let end = format_time(view.window_end);
    let when = match view.active {
        true => format!("until {end}"),
        false => format!("from {} until {end}", format_time(view.window_start)),
    };
    output.paragraph(&format!(
        "Silenced {when}. To end it: peermon alert silence remove {}",
        view.silence.id
    ))
}

fn warn_unknown_nodes(
    names: &BTreeSet<String>,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let query = NodesQuery {
        all: true,
        ..NodesQuery::default()
    };
    let nodes = client.call(&query)?;
    let known = nodes.iter().map(|node| node.name.as_str());
    match describe_unknown_nodes(names.clone(), known) {
        Some(warning) => output.hint(&format!("warning: {warning}")),
        None => Ok(()),
    }
}

fn list(args: &ListArgs, client: &dyn Connection, output: &mut Output<'_>) -> Result<(), Failure> {
    let silences = client.call(&ListSilences {})?;

    let mut table = Table::new(&[
        Column::text("ID", 255),
        Column::text("WHEN", 250).wraps_to(25),
        Column::text("NODES", 240).shrinks_to(14),
        Column::text("MATCH", 240).shrinks_to(20),
        Column::text("AUTHOR", 150),
        Column::text("REASON", 180).wraps_to(16),
    ]);
    for view in &silences {
        let silence = &view.silence;
        let mut when = format!("until {}", format_time(view.window_end));
        if !view.active {
            when = format!("from {} {when}", format_time(view.window_start));
        }
        table.row(vec![
            Cell::new(&silence.id),
            Cell::new(when),
            text_cell(&nodeset::fold(silence.nodes.iter().map(String::as_str)).text),
            text_cell(&silence.matchers.to_string()),
            Cell::new(silence.author.to_string()),
            text_cell(&silence.comment),
        ]);
    }
    output.list(args.json, &silences, table, "No silences.")
}
