use super::shared::text_cell;
use crate::Failure;
use crate::cli::{PeriodArgs, SubjectArg};
use crate::clock::format_time;
use crate::output::{Cell, Column, Output, Table, sanitise};
use peermon_alerts::api::{AlertStep, ExplainAlert};
use peermon_api::{Connection, ConnectionExt};

const DEFAULT_SECONDS: f64 = 86_400.0;

/// Tell why an alert was or was not sent
///
/// Shows when it was pending and firing, which node evaluated it, what muted it, and each attempt to
/// deliver it. The default period is one day.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon alert why node-down
  peermon alert why filesystem-full node7 --since 7d")]
pub(super) struct Args {
    /// The name of the rule, or of its alerts
    name: String,
    #[command(flatten)]
    period: PeriodArgs,
    #[command(flatten)]
    nodes: SubjectArg,
    /// Print a JSON object: summary, steps (time, kind, by, text, repeats) and warnings
    #[arg(long)]
    json: bool,
}

pub(super) fn run(
    args: Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let story = client.call(&ExplainAlert {
        name: args.name,
        nodes: args.nodes.get().map(String::from),
        from: args.period.start.since,
        to: args.period.end(),
        last: args.period.start.last_or(DEFAULT_SECONDS),
    })?;
    for warning in &story.warnings {
        output.hint(&sanitise(warning))?;
    }
    if args.json {
        return output.json(&story);
    }

    for sentence in &story.summary {
        output.paragraph(&sanitise(sentence))?;
    }
    if story.steps.is_empty() {
        return output.hint("It did not fire in this period.");
    }
    let mut table = Table::new(&[
        Column::text("TIME", 255),
        Column::text("EVENT", 254),
        Column::text("BY", 230).shrinks_to(14),
        Column::text("DETAILS", 250).wraps_to(24),
    ]);
    for step in &story.steps {
        table.row(vec![
            Cell::new(format_time(step.time)),
            Cell::new(&step.kind),
            text_cell(&step.by),
            Cell::new(details(step)),
        ]);
    }
    output.paragraph("")?;
    table.print(output.out, output.screen)
}

fn details(step: &AlertStep) -> String {
    match step.repeats.last() {
        Some(last) => {
            let attempts = step.repeats.len() + 1;
            format!(
                "{} ({attempts} attempts, the last at {})",
                step.text,
                format_time(*last)
            )
        }
        None => step.text.clone(),
    }
}
