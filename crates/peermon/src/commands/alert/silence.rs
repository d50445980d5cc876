use super::shared::text_cell;
use crate::Failure;
use crate::cli::parse_label;
use crate::clock::format_time;
use crate::output::{Cell, Column, Output, Table, format_labels};
use peermon_alerts::api::{CreateSilence, ListAlertRules, ListSilences, Seconds};
use peermon_api::{Api, ConnectionExt, NodesQuery};
use peermon_expr::nodeset;
use peermon_model::glob;
use std::collections::BTreeSet;

/// Stop the notifications and actions of matching alerts for a while
///
/// An alert must match the rule, the nodes and all labels that are given. * matches any text.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon alert silence --nodes 'node[01-40]' --for 4h --reason 'rack move'
  peermon alert silence 'filesystem-*' --match mountpoint=/scratch --for 2d")]
pub(super) struct Args {
    /// Name of the rule
    #[arg(required_unless_present_any = ["nodes", "matchers"])]
    rule: Option<String>,
    /// Node name, node set or group to silence
    #[arg(long, short = 'w', value_name = "SET", alias = "node")]
    nodes: Option<String>,
    /// Label that the alert must have (repeatable)
    #[arg(long = "match", value_name = "KEY=VALUE", value_parser = parse_label)]
    matchers: Vec<(String, String)>,
    /// How long the silence lasts
    #[arg(long = "for", value_name = "DURATION", default_value = "2h")]
    duration: Seconds,
    /// Explanation that users see
    #[arg(long, alias = "comment", value_name = "TEXT")]
    reason: Option<String>,
    /// Print the silence as JSON
    #[arg(long)]
    json: bool,
}

/// List the active silences
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:\n  peermon alert silences")]
pub(super) struct ListArgs {
    /// Print a JSON array: id, match, nodes, until, author and comment
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: Args, client: &dyn Api, output: &mut Output<'_>) -> Result<(), Failure> {
    if let Some(pattern) = &args.rule
        && !client
            .call(&ListAlertRules {})?
            .iter()
            .any(|rule| glob(pattern, &rule.name))
    {
        return Err(Failure::new(format!(
            "no rule matches {pattern:?}; see `peermon alert rules`, or use --nodes or --match"
        )));
    }

    let by_rule = args.rule.map(|rule| ("alertname".into(), rule));
    let silence = client.call(&CreateSilence {
        matchers: args.matchers.into_iter().chain(by_rule).collect(),
        nodes: args.nodes,
        duration: args.duration,
        comment: args.reason.unwrap_or_default(),
    })?;
    warn_unknown_nodes(&silence.nodes, client, output)?;
    if args.json {
        return output.json(&silence);
    }
    let (until, id) = (format_time(silence.until), silence.id);
    output.paragraph(&format!(
        "Silenced until {until}. To end it: peermon alert unsilence {id}"
    ))
}

/// Points out likely typing mistakes. They are not errors, because alerts can also be about polled
/// devices and about nodes that join later.
fn warn_unknown_nodes(
    names: &BTreeSet<String>,
    client: &dyn Api,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let query = NodesQuery {
        all: true,
        ..NodesQuery::default()
    };
    let mut unknown = names.clone();
    for node in client.nodes(&query)? {
        unknown.remove(node.name.as_str());
    }
    if unknown.is_empty() {
        return Ok(());
    }
    let unknown = nodeset::fold(unknown.iter().map(String::as_str)).text;
    output.hint(&format!(
        "warning: no node is named {unknown}; see `peermon nodes`"
    ))
}

pub(super) fn list(
    args: &ListArgs,
    client: &dyn Api,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let silences = client.call(&ListSilences {})?;

    let mut table = Table::new(&[
        Column::text("ID", 255),
        Column::text("UNTIL", 250),
        Column::text("NODES", 240).shrinks_to(14),
        Column::text("MATCH", 240).shrinks_to(20),
        Column::text("AUTHOR", 150),
        Column::text("COMMENT", 180).wraps_to(16),
    ]);
    for silence in &silences {
        table.row(vec![
            Cell::new(&silence.id),
            Cell::new(format_time(silence.until)),
            text_cell(&nodeset::fold(silence.nodes.iter().map(String::as_str)).text),
            text_cell(&format_labels(&silence.matchers)),
            Cell::new(&silence.author),
            text_cell(&silence.comment),
        ]);
    }
    output.list(args.json, &silences, table, "No silences.")
}
