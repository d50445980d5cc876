use super::shared::text_cell;
use crate::Failure;
use crate::cli::{NodesArg, StartArgs};
use crate::clock::format_time;
use crate::output::{Cell, Column, Output, Table, seconds};
use peermon_alerts::api::{PreviewAlertRule, Seconds};
use peermon_api::{Connection, ConnectionExt};
use peermon_import::wording::print_notes;
use peermon_model::units;
use std::time::Duration;

/// Replay a rule over history and show when it would have fired
///
/// The default period is 6 hours. Nothing is sent and no action runs.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon alert rule test --when 'cpu.iowait > 30%' --for 5m --last 7d
  peermon alert rule test node-down --for 2m")]
pub(super) struct Args {
    /// An existing rule; the options override its fields
    #[arg(required_unless_present = "when")]
    rule: Option<String>,
    /// PromQL query; each series that it returns is an alert
    #[arg(long, value_name = "EXPR", allow_hyphen_values = true)]
    when: Option<String>,
    /// How long the condition must hold
    #[arg(long = "for", value_name = "DURATION")]
    hold: Option<Seconds>,
    /// Keep firing until this query returns the series
    #[arg(long, value_name = "EXPR", allow_hyphen_values = true)]
    clear: Option<String>,
    #[command(flatten)]
    start: StartArgs,
    #[command(flatten)]
    nodes: NodesArg,
    /// Print a JSON array: fired, resolved and alert
    #[arg(long)]
    json: bool,
}

pub(super) fn run(
    args: Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let elapsed = |since| peermon_runtime::now().since(since);
    let last = args.start.last.map(Duration::from_secs_f64);
    let preview = client.call(&PreviewAlertRule {
        name: args.rule,
        when: args.when,
        clear: args.clear,
        hold: args.hold,
        nodes: args.nodes.set,
        last: last.or(args.start.since.map(elapsed)).map(Seconds::from),
    })?;
    print_notes(&preview.warnings, output)?;
    if args.json {
        return output.json(&preview.episodes);
    }
    if preview.episodes.is_empty() {
        return output.line(&format!(
            "The rule would not have fired since {}.",
            format_time(preview.from)
        ));
    }

    let mut table = Table::new(&[
        Column::text("FIRED", 255),
        Column::number("DURATION", 250),
        Column::text("NODE", 255).shrinks_to(14),
        Column::number("VALUE", 230),
        Column::text("MESSAGE", 220).wraps_to(24),
    ]);
    for episode in &preview.episodes {
        let alert = &episode.alert;
        let duration = episode
            .resolved
            .map(|end| end.since(episode.fired).as_secs_f64());
        table.row(vec![
            Cell::new(format_time(episode.fired)),
            Cell::new(duration.map_or("ongoing".into(), seconds)),
            text_cell(&alert.node),
            Cell::optional(alert.unit.zip(alert.value), |(unit, value)| {
                units::format(unit, value)
            }),
            Cell::new(&alert.message),
        ]);
    }
    table.print(output.out, output.screen)
}
