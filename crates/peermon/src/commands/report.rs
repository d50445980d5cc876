use super::job;
use crate::Failure;
use crate::cli::PeriodArgs;
use crate::clock::format_time;
use crate::output::{Cell, Column, Output, Table, bytes, percent, seconds};
use crate::stored::{ScopeArgs, warn_gap, warn_unanswered};
use peermon_api::ConnectionExt;
use peermon_client::Client;
use peermon_history::api::{
    GpuUserTotals, NodeUtilisation, UsageReport, UsageReportQuery, UserTotals,
};
use peermon_jobs::api::{JobOrder, JobTotals, ListJobs, UserAllocation};
use serde::Serialize;

/// Summarise availability, utilisation, usage by user and unused allocations
///
/// The default period is 30 days. OBSERVED is the part of it since a node's history began, and
/// AVAILABLE is the share of that time in which its daemon ran. Usage by user is sampled, so it
/// misses very short processes.
///
/// If jobs requested CPUs or memory, it also ranks the users and jobs that left the most unused.
/// If there are GPUs, it shows for how long each user held them, and left them idle.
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
    /// Print a JSON object: from, to, nodes, users, gpu_users, unused, unanswered, gap
    #[arg(long)]
    json: bool,
}

const DEFAULT_SECONDS: f64 = 30.0 * 86_400.0;
/// The jobs in the ranking. `peermon job --unused` lists more.
const JOBS_MAX: u32 = 10;

#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    usage: &'a UsageReport,
    unused: &'a Unused,
}

/// The users and jobs with the most unused allocation first.
#[derive(Default, Serialize)]
struct Unused {
    users: Vec<UserAllocation>,
    jobs: Vec<JobTotals>,
}

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut report = client.call(&UsageReportQuery {
        nodes: args.scope.nodes.set.clone(),
        source: args.scope.source,
        from: args.period.start.since,
        to: args.period.end(),
        last: args.period.start.last_or(DEFAULT_SECONDS),
    })?;
    let unused = read_unused(args, client, &mut report, output)?;

    if args.json {
        output.json(&Report {
            usage: &report,
            unused: &unused,
        })?;
    } else if report.nodes.is_empty() {
        output.hint("No node has history in this period.")?;
    } else {
        output.line(&format!(
            "{} to {}\n",
            format_time(report.from),
            format_time(report.to)
        ))?;
        node_table(&report.nodes).print(output.out, output.screen)?;
        if report.nodes.iter().any(|node| node.availability.is_none()) {
            output.hint("note: where AVAILABLE is unknown, no running node has all of the history, and the other figures cover only a part")?;
        }
        if !report.users.is_empty() {
            output.line("")?;
            user_table(&report.users).print(output.out, output.screen)?;
        }
        if !report.gpu_users.is_empty() {
            output.line("\nGPUs held by user:")?;
            gpu_table(&report.gpu_users).print(output.out, output.screen)?;
        }
        if !unused.users.is_empty() {
            output.line("\nUnused allocation by user:")?;
            job::list::user_table(&unused.users).print(output.out, output.screen)?;
            output.line("\nJobs with the most unused allocation:")?;
            job::list::unused_table(&unused.jobs).print(output.out, output.screen)?;
        }
    }
    warn_gap(report.gap, output)?;
    warn_unanswered(&report.unanswered, output)
}

/// Ranks the jobs, and adds the nodes that did not answer to `report`.
fn read_unused(
    args: &Args,
    client: &Client,
    report: &mut UsageReport,
    output: &mut Output<'_>,
) -> Result<Unused, Failure> {
    let list = client.call(&ListJobs {
        name: None,
        state: None,
        ids: None,
        nodes: args.scope.nodes.set.clone(),
        from: args.period.start.since,
        to: args.period.end(),
        last: args.period.start.last_or(DEFAULT_SECONDS),
        order: JobOrder::Unused,
        limit: Some(JOBS_MAX),
        user: None,
    });
    // The rest of the report can cover nodes that are no longer members.
    let list = match list {
        Ok(list) => list,
        Err(error) => {
            output.hint(&format!("warning: cannot rank jobs: {error}"))?;
            return Ok(Unused::default());
        }
    };

    for entry in list.unanswered {
        if report.unanswered.iter().all(|n| n.node != entry.node) {
            report.unanswered.push(entry);
        }
    }
    Ok(Unused {
        users: list.users,
        jobs: list.jobs,
    })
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
            Cell::new(seconds(
                (node.observed_seconds - node.unknown_seconds).max(0.0),
            )),
            Cell::new(
                node.availability
                    .map_or("unknown".into(), |share| format!("{:.2} %", share * 100.0)),
            ),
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

fn gpu_table(users: &[GpuUserTotals]) -> Table {
    let mut table = Table::new(&[
        Column::text("USER", 255).shrinks_to(8),
        Column::number("GPU HOURS", 250),
        Column::number("IDLE HOURS", 245),
        Column::number("IDLE", 240),
        Column::number("SM ACTIVE", 230),
        Column::number("kWh", 235),
    ]);
    for user in users {
        let share = (user.held_seconds > 0.0).then_some(user.idle_seconds / user.held_seconds);
        table.row(vec![
            Cell::new(&user.user),
            Cell::new(format!("{:.2}", user.held_seconds / 3600.0)),
            Cell::new(format!("{:.2}", user.idle_seconds / 3600.0)),
            Cell::optional(share, percent),
            Cell::optional(user.sm_active, percent),
            Cell::optional(user.energy, peermon_job_report::format_kwh),
        ]);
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
