use crate::Failure;
use crate::cli::PeriodArgs;
use crate::clock::format_time;
use crate::output::{Cell, Column, Output, Table, bytes, percent, seconds};
use crate::stored::{ScopeArgs, warn_unanswered};
use peermon_api::ConnectionExt;
use peermon_client::Client;
use peermon_history::api::{NodeUtilisation, UsageReportQuery, UserTotals};

/// Summarise availability and utilisation by node, and usage by user
///
/// The default period is 30 days. OBSERVED is the part of it since a node's history began, and
/// AVAILABLE is the share of that time in which its daemon ran. Usage by user is sampled, so it
/// misses very short processes.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon report --last 30d
  peermon report --since 2026-01-01 --until 2026-02-01 --nodes rack=r1 --json")]
pub(crate) struct Args {
    #[command(flatten)]
    period: PeriodArgs,
    #[command(flatten)]
    scope: ScopeArgs,
    /// Print a JSON object: from, to, nodes, users, unanswered
    #[arg(long)]
    json: bool,
}

const DEFAULT_SECONDS: f64 = 30.0 * 86_400.0;

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let report = client.call(&UsageReportQuery {
        nodes: args.scope.nodes.set.clone(),
        source: args.scope.source,
        from: args.period.start.since,
        to: args.period.until,
        last: args.period.start.last_or(DEFAULT_SECONDS),
    })?;

    if args.json {
        output.json(&report)?;
    } else if report.nodes.is_empty() {
        output.hint("No node has history in this period.")?;
    } else {
        output.line(&format!(
            "{} to {}\n",
            format_time(report.from),
            format_time(report.to)
        ))?;
        node_table(&report.nodes).print(output.out, output.screen)?;
        if !report.users.is_empty() {
            output.line("")?;
            user_table(&report.users).print(output.out, output.screen)?;
        }
    }
    warn_unanswered(&report.unanswered, output)
}

fn node_table(nodes: &[NodeUtilisation]) -> Table {
    let mut table = Table::new(&[
        Column::text("NODE", 255).shrinks_to(8),
        Column::number("OBSERVED", 150),
        Column::number("AVAILABLE", 250),
        Column::number("CPU", 240),
        Column::number("CPU MAX", 120),
        Column::number("MEMORY", 230),
        Column::number("MEMORY MAX", 130),
        Column::number("GPU", 140),
    ]);
    for node in nodes {
        let mut cells = vec![
            Cell::new(&node.node),
            Cell::new(seconds(node.observed_seconds)),
            Cell::new(format!("{:.2} %", node.availability * 100.0)),
        ];
        let ratios = [
            node.cpu_mean,
            node.cpu_max,
            node.memory_mean,
            node.memory_max,
            node.gpu_mean,
        ];
        cells.extend(ratios.map(|ratio| Cell::optional(ratio, percent)));
        table.row(cells);
    }
    table
}

fn user_table(users: &[UserTotals]) -> Table {
    let mut table = Table::new(&[
        Column::text("USER", 255).shrinks_to(8),
        Column::number("CPU HOURS", 250),
        Column::number("SHARE", 150),
        Column::number("MEMORY MAX", 240),
        Column::number("NODES", 140),
    ]);
    let total: f64 = users.iter().map(|user| user.cpu_seconds).sum();
    for user in users {
        table.row(vec![
            Cell::new(&user.user),
            Cell::new(format!("{:.2}", user.cpu_seconds / 3600.0)),
            Cell::optional((total > 0.0).then_some(user.cpu_seconds / total), percent),
            Cell::new(bytes(user.memory_max)),
            Cell::new(user.nodes.to_string()),
        ]);
    }
    table
}
