//! `peermon job`: reports on one job, lists jobs, or cancels one.

mod cancel;
pub(super) mod list;
mod report;

use crate::Failure;
use crate::cli::{NodesArg, PeriodArgs};
use crate::output::{Output, sanitise};
use crate::stored::warn_unanswered;
use peermon_api::ConnectionExt;
use peermon_client::Client;
use peermon_jobs::api::{GetJob, JobOrder, JobState, ListJobs};

/// Report on a job, list jobs, or cancel one
///
/// Compares what a job of Slurm or of `peermon run` used on all its nodes with what it requested,
/// and gives advice. Without an ID, it lists the jobs of the last day.
#[derive(clap::Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  peermon job 4711
  peermon job run-3fa9c01d --json | jq .advice
  peermon job --user ada --last 7d
  peermon job --unused --last 30d
  peermon job cancel run-3fa9c01d"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    /// A Slurm job ID, or the ID that `peermon run` printed
    #[arg(conflicts_with_all = ["nodes", "last", "since", "unused", "limit"])]
    id: Option<String>,
    /// Consider only this user's jobs
    #[arg(long, short, value_name = "USER")]
    user: Option<String>,
    #[command(flatten)]
    nodes: NodesArg,
    #[command(flatten)]
    period: PeriodArgs,
    /// List the jobs with the most unused allocation first
    #[arg(long)]
    unused: bool,
    /// Maximum number of jobs to list [default: 50]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: Option<u32>,
    /// Print a JSON object: the report, or without an ID jobs, truncated, users and unanswered
    #[arg(long)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    Cancel(cancel::Args),
}

const DEFAULT_SECONDS: f64 = 86_400.0;
const DIFFERENCES_MAX: usize = 8;

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    if let Some(Action::Cancel(args)) = &args.action {
        return cancel::run(args, client, output);
    }
    let Some(id) = &args.id else {
        return run_list(args, client, output);
    };
    let response = client.call(&GetJob {
        id: id.clone(),
        user: args.user.clone(),
        before: args.period.end(),
    })?;
    if args.json {
        output.json(&response)?;
    } else {
        report::print(&response.job, output)?;
        if !response.differences.is_empty() {
            output.line("\nNodes that differ from the others:")?;
            super::compare::print_findings(&response.differences, DIFFERENCES_MAX, output)?;
        }
    }
    for warning in &response.warnings {
        output.hint(&sanitise(&format!("warning: {warning}")))?;
    }
    warn_unanswered(&response.unanswered, output)
}

fn run_list(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let found = client.call(&ListJobs {
        nodes: args.nodes.set.clone(),
        user: args.user.clone(),
        from: args.period.start.since,
        to: args.period.end(),
        last: args.period.start.last_or(DEFAULT_SECONDS),
        order: if args.unused {
            JobOrder::Unused
        } else {
            JobOrder::Recent
        },
        limit: args.limit,
    })?;

    if args.json {
        output.json(&found)?;
    } else if found.jobs.is_empty() {
        output.hint("No matching job ran in this period; --last chooses a longer one.")?;
    } else if args.unused {
        list::unused_table(&found.jobs).print(output.out, output.screen)?;
    } else {
        list::recent_table(&found.jobs).print(output.out, output.screen)?;
    }
    if found.truncated && !args.json {
        output.hint("There are more jobs; use --limit, --user or --until.")?;
    }
    warn_unanswered(&found.unanswered, output)
}

fn state_name(state: JobState) -> &'static str {
    match state {
        JobState::Running => "running",
        JobState::Finished => "finished",
        JobState::Failed => "failed",
        JobState::Lost => "lost",
    }
}
