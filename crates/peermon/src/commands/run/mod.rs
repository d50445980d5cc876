//! `peermon run`: runs a job on one node, or on several in parallel.
//!
//! | Step | Modules |
//! | --- | --- |
//! | Take what the job needs from the shell | `surroundings`, `environment` |
//! | Get its nodes, and wait for them | `targets`, `background` |
//! | Start and follow it | `execution`, `ranks`, `accounting`, `printer`, `terminal` |
//! | Talk to one node | `session`; `login`, `sharing`, `remote` and `supervised`; for `--no-job`, `plain` and `guard` |

mod accounting;
mod background;
mod environment;
mod execution;
mod guard;
pub(super) mod login;
mod plain;
mod printer;
mod ranks;
pub(super) mod remote;
mod session;
mod sharing;
mod supervised;
mod surroundings;
pub(super) mod targets;
mod terminal;

use crate::Failure;
use crate::output::Output;
use crate::selection::{CountArg, SelectionArgs, parse_count, parse_gpu_share};
use crate::signals;
use accounting::Accounting;
use clap::builder::TypedValueParser;
use execution::{Conclusion, Execution};
use peermon_alerts::api::ListJobReceivers;
use peermon_api::{BestNode, BestQuery, Connection, ConnectionExt};
use peermon_jobs::api::JobTerms;
use serde_json::json;
use session::End;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use targets::{Job, Placement};

/// The length of a job's name, in characters.
const NAME_CHARS_MAX: usize = 64;
/// The default of `--parallel`.
const SESSIONS_DEFAULT: usize = 32;
/// The longest time limit, in seconds.
const TIME_LIMIT_MAX: u32 = 366 * 86_400;

/// Run a job on the best nodes over ssh
///
/// The job runs in the current directory, with your variables, umask and limits. A node that lacks
/// the directory runs nothing. ssh must be able to log in without a prompt.
/// A single argument is run by the remote shell. Multiple arguments are passed as is.
/// A chosen node on which the job cannot start is replaced by the next best.
///
/// On one node, standard input, the terminal and the exit status pass through. On several, each
/// output line is prefixed with the node name, and a failure gives a summary and the status 1.
/// The parts of a job with -n end together if one fails. Each has the variables PEERMON_JOB_RANK,
/// PEERMON_JOB_SIZE and PEERMON_JOB_NODES, and the first one's PEERMON_JOB_ADDRESS and PEERMON_JOB_PORT.
///
/// Ctrl-C sends the job SIGINT. A second Ctrl-C, a lost connection and `peermon job cancel` end it
/// with all its processes.
/// `peermon job` reports on it. Its ID is printed to standard error.
///
/// Each node grants the requested --cpus, --mem and --gpus, and gives them to no other job until
/// this one has ended. The GPUs are named in CUDA_VISIBLE_DEVICES or ROCR_VISIBLE_DEVICES.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon run --gpus 2 -- python train.py
  peermon run --gpus 1 --wait --detach -- python train.py
  peermon run --gpu-share 15G --time 2h --notify -d -- python train.py
  peermon run --name seed-1 --env SEED=1 -- python train.py
  peermon run -w 'gpu[01-04]' --gpus 1 -- bash
  peermon run -n 4 --mem 8G --chdir /data -- 'ls | wc -l'
  peermon run --nodes 'node[1-8]' -C / -- systemctl is-active chrony
  peermon run --group up -C / --json -- uname -r | jq -r 'select(.line) | .line'")]
pub(crate) struct Args {
    #[command(flatten)]
    count: CountArg,
    /// Run on fewer nodes than -n asks for, if no more are eligible
    #[arg(long, requires = "n", conflicts_with = "wait")]
    allow_fewer: bool,
    /// Let the other parts of a job with -n go on if one fails
    #[arg(long, requires = "n")]
    keep_going: bool,
    /// Run on one GPU together with other jobs that ask for this, with this much of its memory, such as 15G
    #[arg(
        long,
        value_name = "SIZE",
        value_parser = parse_gpu_share,
        conflicts_with_all = ["gpu_mem", "no_job"],
        help_heading = "Requirements"
    )]
    gpu_share: Option<f64>,
    #[command(flatten)]
    selection: SelectionArgs,
    /// End the job after it has run for this long, such as 90m or 2d: with SIGTERM, and SIGKILL 10 s later.
    /// The status is then 124
    #[arg(
        long,
        value_name = "DURATION",
        value_parser = parse_time_limit,
        conflicts_with = "no_job"
    )]
    time: Option<u32>,
    /// Kill the job if it uses more memory than --mem. Nodes that cannot enforce that are left out
    #[arg(long, requires = "mem", conflicts_with = "no_job")]
    enforce_mem: bool,
    /// Send yourself the job's outcome and usage when it ends, through the receivers that are open to jobs
    #[arg(long, conflicts_with = "no_job")]
    notify: bool,
    /// Node name, node set or group. With -n, --wait, or a request such as --gpus or --mem, choose
    /// the best of them. Otherwise run on all of them, regardless of state
    #[arg(long, short = 'w', value_name = "SET", conflicts_with = "group")]
    nodes: Option<String>,
    /// Run on every node in a group (see `peermon nodes groups`). --label, --zone and --where still apply
    #[arg(long, value_name = "GROUP", conflicts_with_all = PLACEMENT_OPTIONS)]
    group: Option<String>,
    /// Wait for the job's turn, for at most this long. First is the user who holds the smallest
    /// share of the cluster, and then the oldest job. Implies at least --cpus 1
    #[arg(
        long,
        value_name = "DURATION",
        num_args = 0..=1,
        require_equals = true,
        value_parser = crate::duration::parse_seconds
    )]
    #[allow(clippy::option_option, reason = "clap's type for an optional value")]
    wait: Option<Option<f64>>,
    /// Leave the job running with its output in a file, and print its ID. With --wait, it also
    /// waits in the background
    #[arg(long, short, conflicts_with = "no_job")]
    detach: bool,
    /// Output file of a detached job, on its node. With several nodes, their names are appended
    /// [default: peermon-ID.out]
    #[arg(
        long,
        short,
        value_name = "FILE",
        requires = "detach",
        value_parser = clap::builder::PathBufValueParser::new().map(OsString::from)
    )]
    output: Option<OsString>,
    /// Run in this directory instead of the current one. A quoted '~' is your home on each node
    #[arg(long, short = 'C', value_name = "DIRECTORY", conflicts_with = "no_job")]
    chdir: Option<PathBuf>,
    /// Name of the job in `peermon job` [default: the program]
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    name: Option<String>,
    /// Set this variable in the job, or pass it although it belongs to your login (repeatable). A
    /// command for all nodes of a set or group gets only these variables
    #[arg(
        long,
        value_name = "NAME[=VALUE]",
        value_parser = environment::parse_variable,
        conflicts_with = "no_job"
    )]
    env: Vec<environment::Variable>,
    /// Use addresses instead of names
    #[arg(long, short = 'I')]
    addresses: bool,
    /// Maximum number of nodes that run the command at the same time. If that is fewer than -n, it implies --keep-going
    /// [default: 32, or all parts of a job that ends together]
    #[arg(long, value_name = "N", value_parser = parse_count)]
    parallel: Option<usize>,
    /// Extra argument for ssh, such as --ssh-option=-luser (repeatable)
    #[arg(long, value_name = "OPTION", allow_hyphen_values = true)]
    ssh_option: Vec<String>,
    /// Send the command unchanged, as ssh does: it starts in the home directory, and nothing ends
    /// its processes. Use it to start a daemon, or if the nodes allow only certain commands
    #[arg(long)]
    no_job: bool,
    /// Print JSON Lines: node, id, job, stream (out or err) and line for output; node, id, job,
    /// success and, on failure, reason when a command exits
    #[arg(long)]
    json: bool,
    /// Hide the progress bar and the notices of the job's ID, its wait and its output file
    #[arg(long, short)]
    quiet: bool,
    /// Command to run
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Options that conflict with `--group`. Ignoring them silently would run the command on more nodes
/// than intended.
const PLACEMENT_OPTIONS: [&str; 9] = [
    "n",
    "cpus",
    "mem",
    "gpus",
    "gpu_mem",
    "gpu_model",
    "gpu_share",
    "order",
    "wait",
];

fn parse_name(text: &str) -> Result<String, String> {
    if (1..=NAME_CHARS_MAX).contains(&text.chars().count()) && !text.contains(char::is_control) {
        return Ok(text.into());
    }
    Err(format!(
        "expected 1 to {NAME_CHARS_MAX} printable characters"
    ))
}

fn parse_time_limit(text: &str) -> Result<u32, String> {
    // Slurm reads a bare number as minutes, and the other options of peermon read it as seconds.
    if text.parse::<f64>().is_ok() {
        return Err(format!(
            "the limit needs a unit, as in {text}s, {text}m or {text}h"
        ));
    }
    crate::duration::whole_seconds(1..=TIME_LIMIT_MAX)(text)
}

impl Args {
    /// Returns what the job needs of each node.
    fn query(&self) -> BestQuery {
        let mut query = self.selection.query(self.count.n);
        query.gpu_share = self.gpu_share;
        if self.wait.is_some() {
            query.cpus = query.cpus.max(Some(1));
        }
        query
    }

    fn terms(&self) -> JobTerms {
        let count = self.count.n.unwrap_or(1);
        let is_together = self.parallel.is_none_or(|limit| limit >= count);
        JobTerms {
            time_limit: self.time,
            coupled: count > 1 && is_together && !self.keep_going && !self.no_job,
            detached: self.detach,
            notify: self.notify,
            enforces_memory: self.enforce_mem,
        }
    }

    /// Returns the limit of the open sessions. In a coupled job, it applies only to those that are logging in.
    fn sessions_max(&self) -> usize {
        self.parallel.unwrap_or(SESSIONS_DEFAULT)
    }

    /// Returns whether the best nodes are chosen, instead of all that were named.
    fn uses_placement(&self) -> bool {
        let query = self.selection.query(None);
        let has_request = query.cpus.is_some()
            || query.mem.is_some()
            || query.gpus.is_some()
            || query.gpu_count() > 0
            || self.gpu_share.is_some()
            || !query.order.is_empty()
            || self.count.n.is_some()
            || self.wait.is_some();
        self.group.is_none() && (self.nodes.is_none() || has_request)
    }

    /// Returns whether one node was asked for. The form of the output must not depend on how many
    /// members a group happens to have.
    fn asks_for_one_node(&self) -> bool {
        match &self.nodes {
            _ if self.uses_placement() => self.count.n.is_none_or(|n| n == 1),
            Some(set) => !set.contains(['@', '=', '*']) && set != "all",
            None => false,
        }
    }
}

pub(crate) fn run(
    args: &Args,
    api: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if guard::is_guard() {
        guard::serve(api);
        return Ok(());
    }
    if args.detach && login::has_forwarding(&args.ssh_option) {
        return Err(Failure::new(
            "a detached job keeps no connection, so it cannot forward a port; leave out --detach",
        ));
    }
    if args.gpu_share.is_some() && args.query().gpu_count() != 1 {
        return Err(Failure::new(
            "a share is on one GPU of each node; leave out --gpus",
        ));
    }

    environment::hide_values(&args.env)?;
    let resumed = background::resume();
    if args.notify && resumed.is_none() && api.call(&ListJobReceivers {})?.is_empty() {
        return Err(Failure::new(
            "no receiver takes messages about your jobs; leave out --notify, or ask an administrator to \
             add one with `peermon alert receiver add --jobs`",
        ));
    }
    let spec = (!args.no_job)
        .then(|| surroundings::capture(args))
        .transpose()?;
    let scope = spec.as_ref().map(|spec| surroundings::scope(args, spec));
    let (id, submitted) = resumed.clone().unzip();
    let record = Accounting::new(
        id.map_or_else(Accounting::new_id, Ok)?,
        submitted,
        scope,
        args,
    );
    // Before the grants, so that a signal cannot leave them behind.
    let stop = register_signals()?;
    let mut job = Job {
        args,
        api,
        spec,
        record,
        is_resumed: resumed.is_some(),
        stop: &stop,
    };
    if job.is_resumed {
        background::take_over(&mut job.record, job.api);
    }

    let placement = args
        .uses_placement()
        .then(|| Placement::new(&job))
        .transpose()?;
    loop {
        let Some(targets) = select(&mut job, placement.as_ref(), output)? else {
            return print_waiting(args, job.record.id(), output);
        };
        if let (Conclusion::Ended(ends), result) = Execution::new(&mut job, targets).run(output) {
            die_from(stop.load(Ordering::Relaxed));
            return conclude(&job, &ends, result, output);
        }
    }
}

/// Returns the job's nodes, or `None` if another process waits for them.
fn select(
    job: &mut Job<'_>,
    placement: Option<&Placement<'_>>,
    output: &mut Output<'_>,
) -> Result<Option<Vec<targets::Target>>, Failure> {
    let selected = match placement {
        Some(placement) => placement.acquire(job, output),
        None => targets::named(job).map(Some),
    };
    selected.inspect_err(|error| {
        if job.record.job().submitted.is_some() {
            job.record.give_up(job.api, &targets::outcome_of(error));
        }
    })
}

/// Turns the ends of a job's parts into the result of the command.
fn conclude(
    job: &Job<'_>,
    ends: &[(BestNode, Option<End>)],
    result: Result<(), Failure>,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let id = job.record.id();
    let may_run = |end: &End| matches!(end, End::Detached | End::Disconnected(_));
    if job.args.detach && !job.args.json && ends.iter().any(|(_, end)| end.iter().any(may_run)) {
        output.line(id)?;
    }

    let unfinished = ends.iter().filter(|(_, end)| end.is_none()).count();
    match (result, ends) {
        (Err(Failure::OutputClosed), _) if unfinished > 0 => Err(Failure::new(format!(
            "standard output was closed before the command finished on {unfinished} of {} nodes",
            ends.len()
        ))),
        (Ok(()), [(node, Some(end))]) if job.args.asks_for_one_node() => {
            output.out.flush()?;
            std::process::exit(printer::conclude_single(job.args, id, node, end, output))
        }
        (Ok(()) | Err(Failure::OutputClosed), ends) => printer::summarise(ends),
        (Err(error), _) => Err(error),
    }
}

/// Prints the ID of a job that waits in the background.
fn print_waiting(args: &Args, id: &str, output: &mut Output<'_>) -> Result<(), Failure> {
    match args.json {
        true => output.json_line(&json!({ "job": id, "waiting": true })),
        false => output.line(id),
    }
}

/// Returns a command that runs this program again. The first of `arguments` is its name.
fn this_program(mut arguments: impl Iterator<Item = OsString>) -> Command {
    // `ps` shows the name of the file, but an upgrade may have replaced that.
    let file = std::env::current_exe().ok().filter(|file| file.exists());
    let mut command = Command::new(file.unwrap_or_else(|| remote::OWN_EXECUTABLE.into()));
    command.arg0(arguments.next().unwrap_or_default());
    command.args(arguments);
    command
}

/// Returns a cell that holds the last termination signal received, or 0.
fn register_signals() -> Result<Arc<AtomicUsize>, Failure> {
    let stop = Arc::new(AtomicUsize::new(0));
    for signal in signals::termination_signals() {
        let registered = signal_hook::flag::register_usize(signal, stop.clone(), signal as usize);
        registered.map_err(|e| Failure::new(format!("cannot handle signal {signal}: {e}")))?;
    }
    Ok(stop)
}

/// Dies from `signal` unless it is 0, so that Ctrl-C also stops a calling shell loop.
fn die_from(signal: usize) {
    if signal > 0 {
        signal_hook::low_level::emulate_default_handler(signal as i32).ok();
    }
}
