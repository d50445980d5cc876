use super::shared::text_cell;
use crate::Failure;
use crate::cli::{NodesArg, PeriodArgs};
use crate::clock::format_time;
use crate::output::{Cell, Column, Output, Table};
use crate::stored::warn_unanswered;
use peermon_api::history::StoredEventsQuery;
use peermon_api::{Connection, ConnectionExt};

const DEFAULT_SECONDS: f64 = 86_400.0;

/// Show when alerts fired and were resolved, and which actions ran
///
/// The default period is one day.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon alert history
  peermon alert history node-down --since 30d")]
pub(super) struct Args {
    /// Show only this rule
    rule: Option<String>,
    #[command(flatten)]
    period: PeriodArgs,
    #[command(flatten)]
    nodes: NodesArg,
    /// Print a JSON array: time, kind, node, message, and the alert as data
    #[arg(long)]
    json: bool,
}

pub(super) fn run(
    args: Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let stored = client.call(&StoredEventsQuery {
        kind: "alert.".into(),
        nodes: args.nodes.set,
        from: args.period.start.since,
        to: args.period.end(),
        last: args.period.start.last_or(DEFAULT_SECONDS),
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
    output.list(
        args.json,
        &stored.events,
        table,
        "No alerts in this period.",
    )
}
