use crate::Failure;
use crate::output::{Cell, Column, Output, Table, age, bytes, percent, seconds};
use owo_colors::Style;
use peermon_api::{Connection, ConnectionExt, ListZones, ZoneView};

/// List zones and their capacity
///
/// The local zone comes first. Totals cover all nodes that are up; CPUS counts logical CPUs. LISTED
/// is the number of those nodes known to this daemon: large clusters share only each zone's best
/// nodes. A stale zone is unreachable and shows the last values received. DOWN includes stopped nodes.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon nodes zones
  peermon nodes zones --json | jq -r '.[] | select(.stale) | .name'")]
pub(crate) struct Args {
    /// Print a JSON array: name, stale, age_seconds, relays and totals, in base units
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let zones = service.call(&ListZones {})?;
    if args.json {
        return output.json(&zones);
    }

    let mut table = Table::new(&[
        Column::text("ZONE", 255).shrinks_to(14),
        Column::text("STATE", 255),
        Column::number("AGE", 240),
        Column::number("PERIOD", 130),
        Column::number("UP", 250),
        Column::number("DOWN", 245),
        Column::number("CPUS", 210),
        Column::number("CPU", 225),
        Column::number("AVAILABLE", 235),
        Column::number("MEMORY", 150),
        Column::number("GPUS", 140),
        Column::number("LISTED", 160),
        Column::text("RELAYS", 120).shrinks_to(12),
    ]);
    for zone in &zones {
        let totals = |f: &dyn Fn(&peermon_api::ZoneTotals) -> String| {
            Cell::optional(zone.totals.as_ref(), f)
        };
        table.row(vec![
            Cell::new(&zone.name).styled(if zone.this {
                Style::new().bold()
            } else {
                Style::new()
            }),
            Cell::new(state(zone)).styled(if zone.stale {
                Style::new().yellow()
            } else {
                Style::new().green()
            }),
            Cell::optional(zone.age_seconds, age),
            Cell::new(seconds(zone.period_seconds)),
            totals(&|t| t.up.to_string()),
            totals(&|t| t.down.to_string()),
            totals(&|t| t.threads.to_string()),
            totals(&|t| percent(t.cpu_busy)),
            totals(&|t| bytes(t.mem_available)),
            totals(&|t| bytes(t.mem_total)),
            totals(&|t| t.gpus.to_string()),
            Cell::new(zone.nodes.to_string()),
            Cell::new(if zone.relays.is_empty() {
                "none".to_string()
            } else {
                zone.relays.join(",")
            }),
        ]);
    }
    table.print(output.out, output.screen)?;

    match &zones[..] {
        [_] if output.screen.terminal => output.hint(
            "There is one zone. Set the `zone` option to separate sites connected by slow, \
             expensive or unreliable links.",
        ),
        _ => Ok(()),
    }
}

fn state(zone: &ZoneView) -> &'static str {
    match zone {
        ZoneView { stale: true, .. } => "stale",
        ZoneView {
            age_seconds: None, ..
        } => "silent",
        _ => "fresh",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::{FakeService, check_text, terminal};

    #[test]
    fn output_matches_snapshots() {
        for (screen, file) in [(Screen::PIPE, "zones_pipe"), (terminal(60), "zones_60")] {
            let (out, hints, result) = capture(screen, |o| {
                run(&Args { json: false }, &FakeService::five_nodes(), o)
            });
            result.expect("command succeeds");
            check_text(file, &format!("{out}--- hints\n{hints}"));
        }
    }

    #[test]
    fn json_is_an_array() {
        let (out, _, _) = capture(Screen::PIPE, |o| {
            run(&Args { json: true }, &FakeService::five_nodes(), o)
        });
        let v: serde_json::Value = serde_json::from_str(&out).expect("JSON");
        assert_eq!(
            (v[1]["name"].as_str(), v[1]["totals"]["up"].as_u64()),
            (Some("rack-7"), Some(20))
        );
    }
}
