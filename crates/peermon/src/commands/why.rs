use crate::Failure;
use crate::cli::{PeriodArgs, SubjectArg};
use crate::clock::{format_time, parse_past_time};
use crate::each_node::each_node;
use crate::output::{Cell, Column, Output, Table, percent, sanitise, wrap};
use crate::stored::{warn_gap, warn_unanswered};
use peermon_api::{ConnectionExt, GetNode, JournalEvent};
use peermon_client::Client;
use peermon_history::api::{Explanation, ProgramUsage, ResourceReport, WhyQuery};
use peermon_job_report::is_run_id;
use peermon_jobs::api::{ExplainJob, JobCauseKind, JobExplanation};
use peermon_model::{Timestamp, Unit, WorkloadKind, units};

const DIFFERENCES_MAX: usize = 8;

/// Explain why a node or a job is slow, or why it stopped
///
/// Names the saturated resource, when that began, the programs and users responsible, and nearby
/// events and alerts. For a node that is down, it examines the last data that other nodes copied.
/// Given a period, it examines the worst moment in it.
///
/// Given the ID of a job instead of a node, it names what slowed or killed that job.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon why node-7
  peermon why node-7 --at 03:00
  peermon why node-7 --since 22:00 --until 06:00
  peermon why run-3fa9c01d
  peermon why node-7 --json | jq '.resources[] | select(.saturated)'")]
pub(crate) struct Args {
    #[command(flatten)]
    nodes: SubjectArg,
    /// Examine this time: 03:00, 'yesterday 22:00' or 2h (ago) [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_past_time, conflicts_with_all = ["start", "until"])]
    at: Option<Timestamp>,
    #[command(flatten)]
    period: PeriodArgs,
    /// Examine this job, even if a node has its ID as a name
    #[arg(long, conflicts_with_all = ["node", "nodes"])]
    job: Option<String>,
    /// Print a JSON object: summary, outage, resources, differences, kernel_warnings, events; for a job, summary and causes
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    if let Some(id) = args.job.as_deref().or_else(|| job_id(args, client)) {
        return report_job(id, args, client, output);
    }
    let nodes = args.nodes.get();
    each_node(nodes, args.json, client, output, |node, output| {
        report(node, args, client, output)
    })
}

/// Returns the argument if it has the form of a job's ID, and no node has that name. Slurm's start with a number.
fn job_id<'a>(args: &'a Args, client: &Client) -> Option<&'a str> {
    let text = args.nodes.argument.as_deref()?;
    let is_slurm_id = text
        .split(['_', '+'])
        .all(|part| part.parse::<u64>().is_ok());
    let is_node = || {
        client
            .call(&GetNode::new(text))
            .is_ok_and(|node| node.name == text)
    };
    ((is_run_id(text) || is_slurm_id) && !is_node()).then_some(text)
}

fn report_job(
    id: &str,
    args: &Args,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if args.at.is_some() || args.period.start.since.is_some() || args.period.start.last.is_some() {
        return Err(Failure::new(
            "a job is examined as a whole; --until chooses among jobs with the same ID",
        ));
    }
    let found = client.call(&ExplainJob {
        id: id.into(),
        user: None,
        before: args.period.end(),
    })?;
    if args.json {
        output.json(&found)?;
    } else {
        print_job(&found, output)?;
    }
    warn_gap(found.gap, output)?;
    warn_unanswered(&found.unanswered, output)
}

/// A silence counts as an outage after this time.
const NOTICE: std::time::Duration = std::time::Duration::from_secs(16);
/// A search prefers a saturation that begins within its period.
const LEAD: std::time::Duration = std::time::Duration::from_mins(1);

/// Prints each paragraph, with the command that shows the evidence for it.
fn print_job(found: &JobExplanation, output: &mut Output<'_>) -> Result<(), Failure> {
    for (index, text) in found.summary.iter().enumerate() {
        if index > 0 {
            output.line("")?;
        }
        output.paragraph(&sanitise(text))?;
        let Some(cause) = found.causes.iter().find(|cause| cause.text == *text) else {
            continue;
        };
        let times = match cause.kind {
            JobCauseKind::JobItself => continue,
            JobCauseKind::Crash => format!("--at '{}'", format_time(cause.since + NOTICE)),
            _ => format!(
                "--since '{}' --until '{}'",
                format_time(cause.since - LEAD),
                format_time(cause.until)
            ),
        };
        output.line(&format!(
            "  More: peermon why {} {times}",
            sanitise(&cause.node)
        ))?;
    }
    Ok(())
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
        brief: false,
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
        if report.saturated.is_some()
            && !(report.processes.is_empty() && report.workloads.is_empty())
        {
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
    // A workload is listed if its programs are not, as when the daemon may not see their I/O.
    let is_listed = |workload: &&ProgramUsage| {
        report
            .processes
            .iter()
            .any(|program| program.workload == workload.workload)
    };
    let is_session = |one: &&ProgramUsage| {
        let is_user = one
            .workload
            .as_ref()
            .is_some_and(|workload| workload.kind == WorkloadKind::User);
        is_user
            && report
                .users
                .iter()
                .any(|user| Some(&user.user) == one.user.as_ref())
    };
    let workloads = report
        .workloads
        .iter()
        .filter(|one| !is_listed(one) && !is_session(one));
    let mut rows = Vec::from_iter(report.processes.iter().chain(workloads));
    rows.sort_by(|a, b| b.usage.total_cmp(&a.usage));
    for program in rows {
        let pids: Vec<_> = program.pids.iter().map(u32::to_string).collect();
        table.row(vec![
            Cell::new(sanitise(&match (&program.command, &program.workload) {
                (Some(command), Some(workload)) => format!("{command} in {workload}"),
                (Some(command), None) => command.clone(),
                (None, Some(workload)) => workload.to_string(),
                (None, None) => "-".into(),
            })),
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
