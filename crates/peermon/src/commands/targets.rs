//! `peermon source targets`.

use crate::Failure;
use crate::output::{Cell, Column, Output, Table, sanitise};
use owo_colors::Style;
use peermon_api::{Connection, ConnectionExt};
use peermon_model::{Unit, units};
use peermon_targets::{ListTargets, TargetPort, TargetView};

/// List polled devices and hosts, or show one with its ports
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon source targets
  peermon source targets switch1
  peermon source targets --json")]
pub(crate) struct Args {
    /// Target to show
    name: Option<String>,
}

pub(crate) fn run(
    args: &Args,
    json: bool,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let name = args.name.clone();
    let list = client.call(&ListTargets { name })?;
    if json {
        output.json(&list.targets)?;
    } else if list.targets.is_empty() {
        output.hint("No targets. See `peermon source add --help`.")?;
    } else {
        print_targets(&list.targets, output)?;
        for view in list.targets.iter().filter(|_| args.name.is_some()) {
            print_details(view, output)?;
        }
    }

    for (node, error) in &list.unanswered {
        output.hint(&sanitise(&format!("{node} did not answer: {error}")))?;
    }
    Ok(())
}

fn print_targets(views: &[TargetView], output: &mut Output<'_>) -> Result<(), Failure> {
    let mut table = Table::new(&[
        Column::text("TARGET", 255),
        Column::text("STATE", 255),
        Column::text("KIND", 100),
        Column::text("NODE", 200),
        Column::number("PORTS", 60),
        Column::number("SERIES", 50),
        Column::text("DETAIL", 210).wraps_to(24),
    ]);
    for view in views {
        let ports = Some(view.ports_total).filter(|total| *total > 0);
        table.row(vec![
            Cell::new(&view.name),
            state(Some(view.up), Style::new().red()),
            Cell::new(&view.kind),
            Cell::new(&view.node),
            Cell::optional(ports, |total| format!("{}/{total}", view.ports_up)),
            Cell::new(view.series.to_string()),
            Cell::new(view.detail()),
        ]);
    }
    table.print(output.out, output.screen)
}

fn print_details(view: &TargetView, output: &mut Output<'_>) -> Result<(), Failure> {
    if !view.facts.is_empty() {
        output.line("")?;
    }
    for (name, value) in &view.facts {
        output.line(&sanitise(&format!("{name}: {value}")))?;
    }
    if view.ports.is_empty() {
        let hint = format!("`peermon metrics --nodes {}` lists its series.", view.name);
        return output.hint(&sanitise(&hint));
    }
    output.line("")?;
    print_ports(&view.ports, output)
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
