use super::shared::text_cell;
use crate::Failure;
use crate::clock::{format_time, parse_time};
use crate::output::{Cell, Column, Output, Table};
use crate::stored::warn_unanswered;
use peermon_api::history::StoredEventsQuery;
use peermon_api::{Api, ConnectionExt};
use peermon_model::Timestamp;

/// Show when alerts fired and were resolved, and which actions ran
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon alert history
  peermon alert history node-down --since 30d")]
pub(super) struct Args {
    /// Show only this rule
    rule: Option<String>,
    /// Start at this time, or this long ago
    #[arg(long, alias = "last", value_name = "TIME")]
    #[arg(default_value = "1d", value_parser = parse_time)]
    since: Timestamp,
    /// Node, node set or group [default: all]
    #[arg(long, value_name = "SET")]
    nodes: Option<String>,
    /// Print a JSON array: time, kind, node, message, and the alert as data
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: Args, client: &dyn Api, output: &mut Output<'_>) -> Result<(), Failure> {
    let stored = client.call(&StoredEventsQuery {
        kind: "alert.".into(),
        nodes: args.nodes,
        from: Some(args.since),
        contains: args
            .rule
            .map(|rule| format!("\"alertname\":\"{rule}\""))
            .unwrap_or_default(),
        ..StoredEventsQuery::default()
    })?;
    warn_unanswered(&stored.unanswered, output)?;
    if stored.truncated {
        output.hint("Only the latest events are shown. Name a rule or use --nodes.")?;
    }
    if args.json {
        return output.json(&stored.events);
    }
    if stored.events.is_empty() {
        return output.hint(&format!("No alerts since {}.", format_time(args.since)));
    }

    let mut table = Table::new(&[
        Column::text("TIME", 255),
        Column::text("NODE", 230).shrinks_to(14),
        Column::text("EVENT", 250).wraps_to(24),
    ]);
    for event in &stored.events {
        table.row(vec![
            Cell::new(format_time(event.time)),
            text_cell(&event.node),
            Cell::new(&event.message),
        ]);
    }
    table.print(output.out, output.screen)
}
