//! `peermon source targets`.

use crate::Failure;
use crate::output::{Cell, Column, Output, Table, sanitise};
use owo_colors::Style;
use peermon_api::{Connection, ConnectionExt};
use peermon_model::{Unit, units};
use peermon_targets::{ListTargets, TargetPort, TargetView};
use std::collections::BTreeSet;

/// List the targets with their state and poller, or show one with its labels and ports
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon source targets
  peermon source targets db1:9187
  peermon source targets --dropped
  peermon source targets --json")]
pub(crate) struct Args {
    /// Target to show
    name: Option<String>,
    /// List the addresses that scrape jobs have dropped, and why
    #[arg(long)]
    dropped: bool,
}

pub(crate) fn run(
    args: &Args,
    json: bool,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let list = client.call(&ListTargets {
        name: args.name.clone(),
        details: args.dropped || json,
    })?;
    let polled = list
        .targets
        .iter()
        .map(|view| (view, state(Some(view.up), Style::new().red())));
    let unpolled = |view, text| (view, Cell::new(text).styled(Style::new().dimmed()));
    let pending = list.pending.iter().map(|view| unpolled(view, "pending"));
    let dropped = list.dropped.iter().map(|view| unpolled(view, "dropped"));
    let rows = match args.dropped {
        true => Vec::from_iter(dropped),
        false => Vec::from_iter(polled.chain(pending).chain(dropped)),
    };

    if json {
        output.json(if args.dropped {
            &list.dropped
        } else {
            &list.targets
        })?;
    } else if rows.is_empty() && args.dropped {
        output.hint("No target was dropped.")?;
    } else if rows.is_empty() && list.dropped_total == 0 {
        output.hint("No targets. See `peermon source add --help`.")?;
    } else {
        let views = Vec::from_iter(rows.iter().map(|(view, _)| *view));
        print_targets(rows, output)?;
        for view in views.iter().filter(|_| args.name.is_some()) {
            print_details(view, output)?;
        }
        match list.dropped_total - list.dropped.len() {
            0 => {}
            count if args.dropped => output.hint(&format!("{count} more were dropped."))?,
            count => output.hint(&format!(
                "Dropped: {count}. `peermon source targets --dropped` says why."
            ))?,
        }
    }

    for (node, error) in &list.unanswered {
        output.hint(&sanitise(&format!("{node} did not answer: {error}")))?;
    }
    Ok(())
}

fn print_targets(rows: Vec<(&TargetView, Cell)>, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut table = Table::new(&[
        Column::text("TARGET", 255),
        Column::text("STATE", 255),
        Column::text("SOURCE", 205),
        Column::text("KIND", 40),
        Column::text("POLLER", 200),
        Column::number("PORTS", 45),
        Column::number("SERIES", 50),
        Column::text("DETAIL", 210).wraps_to(24),
    ]);
    for (view, state) in rows {
        let ports = Some(view.ports_total).filter(|total| *total > 0);
        let poller = Some(&view.node).filter(|node| !node.is_empty());
        table.row(vec![
            Cell::new(&view.name),
            state,
            Cell::new(&view.source),
            Cell::new(&view.kind),
            Cell::optional(poller, String::from),
            Cell::optional(ports, |total| format!("{}/{total}", view.ports_up)),
            Cell::optional(poller, |_| view.series.to_string()),
            Cell::new(view.detail()),
        ]);
    }
    table.print(output.out, output.screen)
}

fn print_details(view: &TargetView, output: &mut Output<'_>) -> Result<(), Failure> {
    let heading = [("source", &view.source), ("address", &view.address)];
    let facts = view
        .facts
        .iter()
        .map(|(name, value)| (name.as_str(), value));
    output.line("")?;
    for (name, value) in heading
        .into_iter()
        .chain(facts)
        .filter(|(_, value)| !value.is_empty())
    {
        output.line(&sanitise(&format!("{name}: {value}")))?;
    }
    if !view.discovered_labels.is_empty() {
        output.line("")?;
        print_labels(view, output)?;
    }
    if !view.ports.is_empty() {
        output.line("")?;
        print_ports(&view.ports, output)?;
    } else if view.series > 0 {
        let hint = format!("`peermon metrics --nodes {}` lists its series.", view.name);
        output.hint(&sanitise(&hint))?;
    }
    Ok(())
}

fn print_labels(view: &TargetView, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut table = Table::new(&[
        Column::text("LABEL", 255),
        Column::text("DISCOVERED", 255).folds_to(24),
        Column::text("AFTER RELABELLING", 255).folds_to(24),
    ]);
    for name in BTreeSet::from_iter(view.discovered_labels.keys().chain(view.labels.keys())) {
        table.row(vec![
            Cell::new(name),
            Cell::optional(view.discovered_labels.get(name), String::from),
            Cell::optional(view.labels.get(name), String::from),
        ]);
    }
    table.print(output.out, output.screen)
}

fn print_ports(ports: &[TargetPort], output: &mut Output<'_>) -> Result<(), Failure> {
    let mut table = Table::new(&[
        Column::text("PORT", 255),
        Column::text("STATE", 255),
        Column::number("SPEED", 100),
        Column::number("RECEIVED", 220),
        Column::number("SENT", 220),
        Column::number("USE", 90),
        Column::number("ERRORS", 200),
        Column::number("DROPS", 80),
        Column::text("ALIAS", 70).wraps_to(12),
    ]);
    let per_second = |value| format!("{}/s", units::number(value));
    for port in ports {
        table.row(vec![
            Cell::new(&port.port),
            state(port.up, Style::new().dimmed()),
            Cell::optional(port.speed, |speed| {
                units::format(Unit::BitsPerSecond, speed * 8.0)
            }),
            Cell::optional(port.rx_bytes, units::rate),
            Cell::optional(port.tx_bytes, units::rate),
            Cell::optional(port.utilisation(), units::percent),
            Cell::optional(port.errors, per_second),
            Cell::optional(port.drops, per_second),
            Cell::new(port.alias.as_deref().unwrap_or_default()),
        ]);
    }
    table.print(output.out, output.screen)
}

fn state(up: Option<bool>, down: Style) -> Cell {
    match up {
        Some(true) => Cell::new("up").styled(Style::new().green()),
        Some(false) => Cell::new("down").styled(down),
        None => Cell::unknown(),
    }
}
