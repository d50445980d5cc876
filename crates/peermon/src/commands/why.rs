use crate::Failure;
use crate::cli::{PeriodArgs, SubjectArg};
use crate::clock::{format_time, parse_past_time};
use crate::each_node::each_node;
use crate::output::{Cell, Column, Output, Table, percent, sanitise, wrap};
use crate::stored::{warn_gap, warn_unanswered};
use peermon_api::{ConnectionExt, JournalEvent};
use peermon_client::Client;
use peermon_history::api::{Explanation, ResourceReport, WhyQuery};
use peermon_model::{Timestamp, Unit, units};

const DIFFERENCES_MAX: usize = 8;

/// Explain why a node is slow, or why it stopped
///
/// Names the saturated resource, when that began, the programs and users responsible, and nearby
/// events and alerts. For a node that is down, it examines the last data that other nodes copied.
/// Given a period, it examines the worst moment in it.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon why node-7
  peermon why node-7 --at 03:00
  peermon why node-7 --since 22:00 --until 06:00
  peermon why node-7 --json | jq '.resources[] | select(.saturated)'")]
pub(crate) struct Args {
    #[command(flatten)]
    nodes: SubjectArg,
    /// Examine this time: 03:00, 'yesterday 22:00' or 2h (ago) [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_past_time, conflicts_with_all = ["start", "until"])]
    at: Option<Timestamp>,
    #[command(flatten)]
    period: PeriodArgs,
    /// Print a JSON object: summary, outage, resources, differences, kernel_warnings, events
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let nodes = args.nodes.get();
    each_node(nodes, args.json, client, output, |node, output| {
        report(node, args, client, output)
    })
}

fn report(
    node: Option<&str>,
    args: &Args,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let found = client.call(&WhyQuery {
        node: node.map(String::from),
        at: args.at,
        from: args.period.start.since,
        to: args.period.end(),
        last: args.period.start.last,
    })?;
    if args.json {
        output.json(&found)?;
    } else {
        if args.at.is_none()
            && !found.is_now
            && found.resources.iter().any(|one| one.saturated.is_some())
        {
            output.line(&format!("At {}:", format_time(found.time)))?;
        }
        print(&found, output)?;
    }
    warn_gap(found.gap, output)?;
    warn_unanswered(&found.unanswered, output)
}

fn print(found: &Explanation, output: &mut Output<'_>) -> Result<(), Failure> {
    for line in &found.summary {
        output.paragraph(&sanitise(line))?;
    }
    if !found.resources.is_empty() {
        output.line(&format!("\nMeasurements at {}:", format_time(found.time)))?;
        output.prose_table(signal_table(&found.resources))?;
    }

    for report in &found.resources {
        if report.saturated.is_some() && !report.processes.is_empty() {
            output.line("")?;
            print_consumers(report, output)?;
        }
    }

    // The summary has the first one.
    if let Some(differences @ [_, _, ..]) = found.differences.as_deref() {
        output.line("\nDifferences from similar nodes:")?;
        super::compare::print_findings(differences, DIFFERENCES_MAX, output)?;
    }
    print_events("Kernel warnings", &found.kernel_warnings, output)?;
    print_events("Events", &found.events, output)
}

fn print_events(
    title: &str,
    events: &[JournalEvent],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if !events.is_empty() {
        output.line(&format!("\n{title}:"))?;
    }
    for event in events {
        let message = sanitise(&event.message);
        let line = format!("{}  {message}", format_time(event.time));
        output.line(&wrap(&line, output.screen.width, 2))?;
    }
    Ok(())
}

fn signal_table(reports: &[ResourceReport]) -> Table {
    let mut table = Table::new(&[
        Column::text("SIGNAL", 255),
        Column::number("VALUE", 250),
        Column::number("USUAL", 230),
        Column::number("THRESHOLD", 200),
        Column::text("SATURATED", 240),
    ]);
    for report in reports {
        for (index, signal) in report.signals.iter().enumerate() {
            let period = report.saturated.filter(|_| index == 0);
            table.row(vec![
                Cell::new(&signal.name),
                Cell::new(percent(signal.value)),
                Cell::optional(signal.usual, percent),
                Cell::new(percent(signal.threshold)),
                Cell::optional(period, |period| match period.until {
                    Some(until) => {
                        format!("{} to {}", format_time(period.since), format_time(until))
                    }
                    None => format!("since {}", format_time(period.since)),
                }),
            ]);
        }
    }
    table
}

fn print_consumers(report: &ResourceReport, output: &mut Output<'_>) -> Result<(), Failure> {
    let format = |value| units::format(report.unit, value);
    let header = match report.unit {
        Unit::Count => "CPUS",
        Unit::Bytes => "MEMORY",
        _ => "DISK IO",
    };
    let mut table = Table::new(&[
        Column::text("PROGRAM", 255).shrinks_to(24),
        Column::text("USER", 240),
        Column::number(header, 250),
        Column::number("BEFORE", 230),
        Column::text("PIDS", 220).shrinks_to(8),
    ]);
    for program in &report.processes {
        let pids: Vec<_> = program.pids.iter().map(u32::to_string).collect();
        table.row(vec![
            Cell::optional(program.command.as_deref(), |command| {
                sanitise(&match &program.workload {
                    Some(workload) => format!("{command} in {workload}"),
                    None => command.into(),
                })
            }),
            Cell::optional(program.user.as_deref(), sanitise),
            Cell::new(format(program.usage)),
            Cell::optional(program.before, format),
            Cell::new(pids.join(",")),
        ]);
    }
    output.prose_table(table)?;

    let users = report.users.iter();
    let users: Vec<_> = users
        .map(|user| format!("{} {}", user.user, format(user.usage)))
        .collect();
    if users.is_empty() {
        return Ok(());
    }
    output.paragraph(&sanitise(&format!("By user: {}", users.join(", "))))
}
