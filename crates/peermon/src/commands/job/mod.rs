//! `peermon job`: reports on one job, lists jobs, prints their output, cancels them or waits for them.

mod cancel;
pub(super) mod list;
mod logs;
mod report;
mod select;
mod ssh;
#[cfg(test)]
mod tests;
mod wait;

use crate::Failure;
use crate::cli::{NodesArg, PeriodArgs};
use crate::output::{Output, percent, sanitise};
use crate::stored::warn_unanswered;
use clap::builder::PossibleValuesParser;
use peermon_api::ConnectionExt;
use peermon_client::Client;
use peermon_jobs::api::{GetJob, JobOrder, JobShare, JobState, ListJobs};

/// Report on a job, print its output, or list, cancel or wait for jobs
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
  peermon job list --user ada --state failed,lost --last 7d
  peermon job --unused --last 30d
  peermon job logs -f run-3fa9c01d
  peermon job cancel run-3fa9c01d"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    /// A Slurm job ID, or the ID that `peermon run` printed
    #[arg(conflicts_with_all = ["nodes", "last", "since", "unused", "limit", "state", "name"])]
    id: Option<String>,
    #[command(flatten)]
    list: ListArgs,
}

// The options of a list.
#[derive(clap::Args, Debug)]
struct ListArgs {
    /// Consider only this user's jobs
    #[arg(long, short, value_name = "USER")]
    user: Option<String>,
    /// List only the jobs whose name or ID contains this text, in any case
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    #[command(flatten)]
    nodes: NodesArg,
    #[command(flatten)]
    period: PeriodArgs,
    /// List only the jobs in these states, separated by commas
    #[arg(
        long,
        value_name = "STATE",
        value_delimiter = ',',
        value_parser = PossibleValuesParser::new(JobState::ALL.map(JobState::name))
    )]
    state: Vec<String>,
    /// List the jobs with the most unused allocation first
    #[arg(long)]
    unused: bool,
    /// Maximum number of jobs to list [default: 500]
    #[arg(
        long,
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..=i64::from(select::LIMIT_MAX))
    )]
    limit: Option<u32>,
    /// Print a JSON object: the report, or without an ID jobs, truncated, users, shares and unanswered
    #[arg(long)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// List the jobs of the last day; this is the default
    ///
    /// Running jobs come first, then waiting jobs in their order, and then those that have ended.
    #[command(after_help = "\
Examples:
  peermon job list --state waiting
  peermon job list --user ada --state failed,lost --json | jq -r '.jobs[].name'")]
    List(ListArgs),
    Logs(logs::Args),
    Cancel(cancel::Args),
    Wait(wait::Args),
}

const DEFAULT_SECONDS: f64 = 86_400.0;
const DEFAULT_LIMIT: u32 = 500;
const DIFFERENCES_MAX: usize = 8;

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let (id, args) = match (&args.action, &args.id) {
        (Some(Action::List(args)), _) => return run_list(args, client, output),
        (Some(Action::Logs(args)), _) => return logs::run(args, client, output),
        (Some(Action::Cancel(args)), _) => return cancel::run(args, client, output),
        (Some(Action::Wait(args)), _) => return wait::run(args, client, output),
        (None, None) => return run_list(&args.list, client, output),
        (None, Some(id)) => (id, &args.list),
    };
    let response = client.call(&GetJob {
        id: id.clone(),
        user: args.user.clone(),
        before: args.period.end(),
    })?;
    if args.json {
        output.json(&response)?;
    } else {
        report::print(&response.job, response.waiting.as_ref(), output)?;
        if response.job.state != JobState::Waiting {
            let command = format!(
                "`peermon why {}` looks for what slowed or killed it.",
                response.job.id
            );
            output.hint(&sanitise(&command))?;
        }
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

fn run_list(args: &ListArgs, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let found = client.call(&ListJobs {
        nodes: args.nodes.set.clone(),
        user: args.user.clone(),
        name: args.name.clone(),
        state: (!args.state.is_empty()).then(|| args.state.join(",")),
        ids: None,
        from: args.period.start.since,
        to: args.period.end(),
        last: args.period.start.last_or(DEFAULT_SECONDS),
        order: if args.unused {
            JobOrder::Unused
        } else {
            JobOrder::Recent
        },
        limit: args.limit.or(Some(DEFAULT_LIMIT)),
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
        output.hint("There are more jobs; use --limit, --user, --name or --until.")?;
    }
    if !args.json && found.shares.iter().any(|user| user.waiting > 0) {
        for user in &found.shares {
            output.hint(&sanitise(&describe_share(user)))?;
        }
    }
    warn_unanswered(&found.unanswered, output)
}

/// Returns a line such as `ada holds 50 % of the cluster (3 GPUs, 3 CPUs); 12 waiting.`
fn describe_share(user: &JobShare) -> String {
    let held = match user.held.to_string() {
        amounts if amounts.is_empty() => "nothing".into(),
        amounts => format!("{} of the cluster ({amounts})", percent(user.share)),
    };
    format!("{} holds {held}; {} waiting.", user.user, user.waiting)
}
