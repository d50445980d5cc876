//! `peermon drain` and `undrain`.

use crate::Failure;
use crate::output::{Cell, Column, Output, Table, seconds};
use peermon_admin::api::{Drain, ListDrains, Undrain};
use peermon_api::{Connection, ConnectionExt};
use peermon_model::units::parse_duration;
use peermon_runtime::now;
use std::time::Duration;

/// Take nodes out of placement, or list the drained nodes
///
/// A drained node is still monitored, but is never recommended. Running jobs are not affected.
/// Root on any member can drain that node. Draining others needs --admin-key, or an administrator
/// node.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon drain node-7 --reason 'replacing a disk' --for 2h
  peermon drain 'node-[1-8]' --reason 'kernel upgrade'
  peermon drain")]
pub(crate) struct Args {
    /// Node name, node set or group
    #[arg(value_name = "SET", requires = "reason")]
    nodes: Option<String>,
    /// Explanation that users see
    #[arg(long, value_name = "TEXT", requires = "nodes")]
    reason: Option<String>,
    /// End the drain after this time [default: at `peermon undrain`]
    #[arg(long = "for", value_name = "DURATION", requires = "nodes", value_parser = parse_duration)]
    duration: Option<Duration>,
    /// Print a JSON array: the names or, when listing, node, reason, until, author
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let Some((nodes, reason)) = args.nodes.clone().zip(args.reason.clone()) else {
        return list(args, daemon, output);
    };

    let duration = args.duration.as_ref().map(Duration::as_secs_f64);
    let names = daemon.call(&Drain {
        nodes,
        reason,
        seconds: duration,
    })?;
    let end = duration.map_or("until `peermon undrain`".into(), |duration| {
        format!("for {}", seconds(duration))
    });
    let text = format!("Drained {} {end}.", names.join(", "));
    output.result(args.json, &names, &text)
}

fn list(args: &Args, daemon: &dyn Connection, output: &mut Output<'_>) -> Result<(), Failure> {
    let drains = daemon.call(&ListDrains {})?;

    let mut table = Table::new(&[
        Column::text("NODE", 255),
        Column::number("ENDS IN", 200),
        Column::text("BY", 100),
        Column::text("REASON", 255).wraps_to(20),
    ]);
    for drain in &drains {
        table.row(vec![
            Cell::new(&drain.node),
            Cell::optional(drain.until, |until| {
                seconds(until.since(now()).as_secs_f64())
            }),
            Cell::new(drain.author.as_deref().unwrap_or("itself")),
            Cell::new(&drain.reason),
        ]);
    }
    output.list(args.json, &drains, table, "No node is drained.")
}

/// Return drained nodes to placement
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon undrain node-7
  peermon undrain all")]
pub(crate) struct UndrainArgs {
    /// Node name, node set or group
    #[arg(value_name = "SET")]
    nodes: String,
    /// Print the names as a JSON array
    #[arg(long)]
    json: bool,
}

pub(crate) fn undrain(
    args: &UndrainArgs,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let names = daemon.call(&Undrain {
        nodes: args.nodes.clone(),
    })?;
    let text = format!("Undrained {}.", names.join(", "));
    output.result(args.json, &names, &text)
}
