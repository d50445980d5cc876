//! `peermon run`: runs a job on one node, or on several in parallel.

mod accounting;
mod background;
mod environment;
mod guard;
pub(super) mod remote;
pub(super) mod session;
pub(super) mod targets;

use crate::Failure;
use crate::gpu_claims::shell_prefix;
use crate::hosts::host_of_each;
use crate::output::{Output, Progress, sanitise};
use crate::selection::{CountArg, SelectionArgs, parse_count, warn_if_too_few};
use crate::signals;
use crate::ssh_log::{SSH_ERROR, SshLog, UNREACHABLE_MAX};
use accounting::Accounting;
use guard::{Guard, Note};
use peermon_api::gpus::AssignedGpu;
use peermon_api::{BestNode, BestQuery, Connection, ConnectionExt, Error};
use peermon_collector::RunMarker;
use peermon_expr::nodeset;
use peermon_jobs::api::{JobOutcome, UpdatedJob};
use remote::RemoteJob;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use session::{Outcome, Reach, Session, SessionEvent, Streams};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};
use targets::Placement;

/// Maximum delay before a signal is noticed.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time for ssh to restore the terminal and exit after SIGTERM.
const SSH_EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The least time between reports of the nodes on which the job has ended.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// The times that a job tries again if sshd is busy with other logins, and the longest pause before.
const LOGIN_RETRIES_MAX: usize = 8;
const LOGIN_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The length of a job's name, in characters.
const NAME_CHARS_MAX: usize = 64;

/// Run a job on the best nodes over ssh
///
/// The job starts in the current directory, if the node has it, with your PATH and the variables
/// of an activated environment. ssh must be able to log in without a prompt.
/// A single argument is run by the remote shell. Multiple arguments are passed as is.
/// A chosen node to which ssh cannot connect is replaced by the next best.
///
/// On one node, standard input, the terminal and the exit status pass through. On several, each
/// output line is prefixed with the node name, and a failure gives a summary and the status 1.
///
/// Ctrl-C, a lost connection and `peermon job cancel` end the job with all its processes.
/// `peermon job` reports on it. Its ID is printed to standard error.
///
/// Each node grants the requested --cpus, --mem and --gpus, and gives them to no other job until
/// this one has ended. The GPUs are named in CUDA_VISIBLE_DEVICES or ROCR_VISIBLE_DEVICES.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon run --gpus 2 -- python train.py
  peermon run --gpus 1 --wait --detach -- python train.py
  peermon run --name seed-1 --env SEED=1 -- python train.py
  peermon run -w 'gpu[01-04]' --gpus 1 -- bash
  peermon run -n 4 --mem 8G -- 'cd /data && ls | wc -l'
  peermon run --nodes 'node[1-8]' -- systemctl is-active chrony
  peermon run --group up --json -- uname -r | jq -r 'select(.line) | .line'")]
pub(crate) struct Args {
    #[command(flatten)]
    count: CountArg,
    #[command(flatten)]
    selection: SelectionArgs,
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
        value_parser = clap::builder::NonEmptyStringValueParser::new()
    )]
    output: Option<String>,
    /// Name of the job in `peermon job` [default: the program]
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    name: Option<String>,
    /// Pass this variable to the job, or set it there (repeatable). A command for all nodes of a set
    /// or group gets only these variables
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
    /// Maximum number of concurrent ssh sessions
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = parse_count)]
    parallel: usize,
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
    command: Vec<String>,
}

/// Options that conflict with `--group`. Ignoring them silently would run the command on more nodes
/// than intended.
const PLACEMENT_OPTIONS: [&str; 8] = [
    "n",
    "cpus",
    "mem",
    "gpus",
    "gpu_mem",
    "gpu_model",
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

impl Args {
    /// Returns what the job needs of each node.
    fn query(&self) -> BestQuery {
        let mut query = self.selection.query(self.count.n);
        if self.wait.is_some() {
            query.cpus = query.cpus.max(Some(1));
        }
        query
    }

    /// Returns whether the best nodes are chosen, instead of all that were named.
    fn uses_placement(&self) -> bool {
        let query = self.selection.query(None);
        let has_request = query.cpus.is_some()
            || query.mem.is_some()
            || query.gpus.is_some()
            || query.gpu_count() > 0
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
        guard::serve(api, &args.ssh_option);
        return Ok(());
    }

    environment::hide_values(&args.env)?;
    let (id, submitted) = match background::resume() {
        Some((id, submitted)) => (id, Some(submitted)),
        None => (Accounting::new_id()?, None),
    };
    let has_own_environment = args.uses_placement() || args.asks_for_one_node();
    let variables = environment::collect(&args.env, has_own_environment && !args.no_job)?;
    let directory = remote::current_directory().map_err(|e| {
        Failure::new(format!(
            "cannot read the current directory: {e}; change to another"
        ))
    })?;
    // Before the grants, so that a signal cannot leave them behind.
    let stop = register_signals()?;
    let mut job = Accounting::new(id, submitted, args);
    let selected = match args.uses_placement() {
        true => Placement::new(args, api, submitted.is_some())
            .and_then(|placement| placement.acquire(&mut job, &stop, output)),
        false => targets::named(args, api, &mut job).map(Some),
    };
    let selected = selected.inspect_err(|error| {
        if job.submitted().is_some() {
            job.give_up(api, &JobOutcome::not_started(&error.to_string()));
        }
    });
    let Some(targets) = selected? else {
        return print_waiting(args, job.id(), output);
    };

    let is_single = targets.nodes.len() == 1 && args.asks_for_one_node();
    let mut run = Run {
        args,
        api,
        directory,
        streams: if is_single && !args.json && !args.detach {
            Streams::Attached
        } else {
            Streams::Lines
        },
        is_single,
        outcomes: vec![None; targets.nodes.len()],
        nodes: targets.nodes,
        gpus: targets.gpus,
        variables,
        job,
        is_resumed: submitted.is_some(),
        is_handed_over: false,
        guard: Guard::spawn(),
        sessions: BTreeMap::new(),
        keepers: BTreeMap::new(),
        logs: BTreeMap::new(),
        login_retries: 0,
        unreachable: Vec::new(),
    };
    run.tell_guard();

    let result = run.execute(&stop, output);
    // Closing terminals and `timeout` signal twice in a row. Reset the flag so that only a later
    // signal interrupts the cleanup.
    let signal = stop.swap(0, Ordering::Relaxed);
    run.clean_up(result.as_ref().err(), &stop, output);
    die_from(signal);
    run.conclude(result, output)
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
    let mut command = Command::new(file.unwrap_or_else(|| "/proc/self/exe".into()));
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

/// A job whose nodes have been chosen. The lists have the order of `nodes`.
struct Run<'a> {
    args: &'a Args,
    api: &'a dyn Connection,
    directory: String,
    streams: Streams,
    /// Whether one node was asked for, so that its output and status need no name.
    is_single: bool,
    nodes: Vec<BestNode>,
    gpus: Vec<Vec<AssignedGpu>>,
    outcomes: Vec<Option<Outcome>>,
    /// The line that passes the job's variables.
    variables: Option<String>,
    job: Accounting,
    /// Whether this process has waited in the background.
    is_resumed: bool,
    /// Whether another process has taken over the job, to wait for another node.
    is_handed_over: bool,
    guard: Guard,
    /// The running ssh processes, by the index of their node.
    sessions: BTreeMap<usize, Pid>,
    /// Their messages, if another node could take their place.
    logs: BTreeMap<usize, SshLog>,
    /// The process that waits for a detached job, by the index of its node.
    keepers: BTreeMap<usize, u32>,
    login_retries: usize,
    /// The names of the nodes that have been replaced.
    unreachable: Vec<String>,
}

impl Run<'_> {
    /// Runs the command on all nodes and prints their output. Returns early on a signal.
    fn execute(&mut self, stop: &AtomicUsize, output: &mut Output<'_>) -> Result<(), Failure> {
        let count = self.nodes.len();
        let mut hosts = Vec::new();
        for host in host_of_each(self.api, &self.nodes, self.args.addresses) {
            let index = hosts.len();
            hosts
                .push(host.or_else(|error: Error| self.replace(index, stop, output).ok_or(error))?);
        }
        warn_if_too_few(self.args.count.n, count, output)?;
        let is_verbose = !self.args.quiet && !self.args.json;
        if let Some(id) = self.job_id().filter(|_| is_verbose) {
            let place = match self.nodes.as_slice() {
                [only] => sanitise(&only.name),
                _ => format!("{count} nodes"),
            };
            output.hint(&format!("Job {id} on {place}; see `peermon job {id}`."))?;
        }

        let names = self.nodes.iter().map(|node| node.name.chars().count());
        let width = names.max().unwrap_or_default();
        let cancellation = self.job_id().map(remote::cancellation_notice);
        let (sender, events) = sync_channel(session::EVENT_QUEUE_CAPACITY);
        let mut progress = Progress::new(is_verbose && !self.is_single);
        let mut started = 0;
        let mut done = 0;
        let mut reported = Instant::now();

        while done < count && stop.load(Ordering::Relaxed) == 0 {
            while started < count && started - done < self.args.parallel {
                self.start(started, &hosts[started], &sender)?;
                started += 1;
            }
            if self.job.has_news() && reported.elapsed() >= REPORT_INTERVAL {
                let updated = self.job.flush(self.api).unwrap_or_default();
                self.warn_if_unfollowed(&updated, output);
                self.tell_guard();
                reported = Instant::now();
            }

            match events.recv_timeout(SIGNAL_POLL_INTERVAL) {
                Ok(SessionEvent::Line {
                    index,
                    is_stderr,
                    line,
                }) => {
                    if let Some(pid) = keeper(&line).filter(|_| self.args.detach) {
                        self.keepers.insert(index, pid);
                        continue;
                    }
                    if self.args.detach
                        && self.args.quiet
                        && line.starts_with(remote::OUTPUT_NOTICE)
                    {
                        continue;
                    }
                    progress.hide(output)?;
                    self.print_line(index, is_stderr, &line, width, output)?;
                    // Nodes that are still waiting for their turn must not start it.
                    let notice = cancellation.as_ref().filter(|_| is_stderr && count > 1);
                    if notice.is_some_and(|notice| line.ends_with(notice.as_bytes())) {
                        return Err(Failure::new("the job was cancelled"));
                    }
                }
                // A signal to the process group ends ssh too. The job is then cancelled, and not lost.
                Ok(SessionEvent::Exit { outcome, .. })
                    if !outcome.is_from_command() && stop.load(Ordering::Relaxed) != 0 => {}
                Ok(SessionEvent::Exit {
                    index,
                    outcome,
                    reach,
                }) => {
                    progress.hide(output)?;
                    self.sessions.remove(&index);
                    self.guard.tell(&Note::Exited { index });
                    if outcome == Outcome::Exited(SSH_ERROR)
                        && let Some(host) = self.retry(index, &hosts[index], width, stop, output)?
                    {
                        self.start(index, &host, &sender)?;
                        hosts[index] = host;
                        continue;
                    }
                    done += 1;
                    self.print_logs(width, output)?;
                    self.handle_exit(index, outcome, reach, output)?;
                }
                Err(_) => {
                    self.print_logs(width, output)?;
                    continue;
                }
            }
            progress.show(done, count, "done", output)?;
        }
        progress.hide(output)
    }

    /// Returns the host to try next, if ssh has failed before anything could have run on `host`.
    fn retry(
        &mut self,
        index: usize,
        host: &str,
        width: usize,
        stop: &AtomicUsize,
        output: &mut Output<'_>,
    ) -> Result<Option<String>, Failure> {
        let Some(log) = self.logs.get_mut(&index) else {
            return Ok(None);
        };
        let messages = log.read();
        // A node that fails each job at once always has room, and would otherwise get a whole sweep.
        let is_unusable = log.failed_to_connect() || log.was_denied();
        if log.was_turned_away() && self.login_retries < LOGIN_RETRIES_MAX {
            self.login_retries += 1;
            let [jitter, ..] = crate::secret::random()?;
            std::thread::sleep(LOGIN_PAUSE_MAX.mul_f64(f64::from(jitter) / 255.0));
            return Ok(Some(host.into()));
        }
        self.print_log(index, &messages, width, output)?;
        let replaced = is_unusable.then(|| self.replace(index, stop, output));
        Ok(replaced.flatten())
    }

    /// Puts the next best node in the place of one on which nothing has run, and returns its host.
    fn replace(
        &mut self,
        index: usize,
        stop: &AtomicUsize,
        output: &mut Output<'_>,
    ) -> Option<String> {
        while self.args.uses_placement() && self.unreachable.len() < UNREACHABLE_MAX {
            let mut others = self.nodes.clone();
            let old = others.remove(index);
            self.unreachable.push(old.name.clone());
            // A job may wait for its only node. One of several stays, to record that it did not start.
            if others.is_empty() {
                self.job.leave(&old);
                self.job.flush(self.api).ok();
            }

            let placement = Placement::new(self.args, self.api, self.is_resumed).ok()?;
            let placement = placement.replacing(&self.unreachable, &others);
            let next = placement.acquire(&mut self.job, stop, output);
            self.tell_guard();
            let next =
                next.inspect_err(|e| drop(output.hint(&format!("warning: no other node: {e}"))));
            let Some(mut next) = next.ok()? else {
                self.is_handed_over = true;
                return None;
            };
            if !others.is_empty() {
                self.job.leave(&old);
            }
            self.nodes[index] = next.nodes.pop()?;
            self.gpus[index] = next.gpus.pop()?;
            let hint = format!(
                "Cannot connect to {}; using {}.",
                old.name, self.nodes[index].name
            );
            output.hint(&sanitise(&hint)).ok();

            let node = &self.nodes[index..=index];
            if let Ok(host) = host_of_each(self.api, node, self.args.addresses).remove(0) {
                return Some(host);
            }
        }
        None
    }

    /// Tells the guard what to report if this process is killed now.
    fn tell_guard(&mut self) {
        let killed = JobOutcome {
            text: "cancelled: its client was killed".into(),
            ..JobOutcome::cancelled()
        };
        let report = self.job.last_report(&killed);
        self.guard.tell(&Note::Report(report.map(Box::new)));
    }

    fn warn_if_unfollowed(&self, updated: &UpdatedJob, output: &mut Output<'_>) {
        for node in self.keepers.keys().map(|index| &self.nodes[*index]) {
            if let Some(reason) = updated.failed.get(&node.id) {
                let name = &node.name;
                let warning = format!(
                    "warning: {name} cannot keep the job's grant or record its end: {reason}"
                );
                output.hint(&sanitise(&warning)).ok();
            }
        }
    }

    /// Prints the new messages of the ssh processes as their standard error.
    fn print_logs(&mut self, width: usize, output: &mut Output<'_>) -> Result<(), Failure> {
        let logs = self
            .logs
            .iter_mut()
            .map(|(index, log)| (*index, log.read()));
        for (index, messages) in Vec::from_iter(logs) {
            self.print_log(index, &messages, width, output)?;
        }
        Ok(())
    }

    fn print_log(
        &self,
        index: usize,
        messages: &[u8],
        width: usize,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        if self.streams == Streams::Attached {
            output.hints.write_all(messages).ok();
            return Ok(());
        }
        for line in String::from_utf8_lossy(messages).lines() {
            self.print_line(index, true, line.as_bytes(), width, output)?;
        }
        Ok(())
    }

    fn job_id(&self) -> Option<&str> {
        (!self.args.no_job).then(|| self.job.id())
    }

    fn start(
        &mut self,
        index: usize,
        host: &str,
        events: &SyncSender<SessionEvent>,
    ) -> Result<(), Failure> {
        let mut options = self.args.ssh_option.clone();
        if self.args.uses_placement() {
            self.logs.insert(index, SshLog::new(host, &mut options));
        }
        let (source, first_line) = match self.variables.as_deref() {
            None => (String::new(), None),
            Some(line) if self.streams.has_terminal() => (self.send_variables(host, line), None),
            Some(line) => ("-".into(), Some(line)),
        };
        let session = Session {
            index,
            host,
            options: &options,
            command: &self.remote_command(index, &source)?,
            streams: self.streams,
            first_line,
        };
        if let Some(pid) = session.start(events) {
            self.sessions.insert(index, pid);
            self.guard.tell(&Note::Started {
                index,
                pid: pid.as_raw_pid(),
                host: host.into(),
            });
        }
        Ok(())
    }

    /// Saves the job's variables on `host` with a login of its own, and returns the name of the file.
    /// After a failure it returns an empty file, and the job's own login reports the cause.
    fn send_variables(&self, host: &str, line: &str) -> String {
        let (sender, events) = sync_channel(session::EVENT_QUEUE_CAPACITY);
        let session = Session {
            index: 0,
            host,
            options: &self.args.ssh_option,
            command: &remote::keep_variables(),
            streams: Streams::Lines,
            first_line: Some(line),
        };
        session.start(&sender);
        drop(sender);
        let file = |event| match event {
            SessionEvent::Line { line, .. } => {
                let line = String::from_utf8(line).ok()?;
                line.strip_prefix(remote::VARIABLES_PREFIX)
                    .map(String::from)
            }
            SessionEvent::Exit { .. } => None,
        };
        let found = events.into_iter().filter_map(file).last();
        found.unwrap_or_else(|| "/dev/null".into())
    }

    fn remote_command(&self, index: usize, variables: &str) -> Result<String, Failure> {
        let name = &self.nodes[index].name;
        let request = self.job.request();
        let gpu_prefix = match request.gpus {
            0 => String::new(),
            _ => shell_prefix(name, &self.gpus[index])?,
        };
        let Some(id) = self.job_id() else {
            return Ok(gpu_prefix + &remote::command_line(&self.args.command));
        };

        let mut file = self
            .args
            .output
            .clone()
            .unwrap_or(format!("peermon-{id}.out"));
        if !self.is_single {
            // The nodes may share the directory.
            file += &format!(".{}", name.replace('/', "_"));
        }
        let gpus = self.gpus[index].iter();
        let remote = RemoteJob {
            marker: &RunMarker {
                id: id.into(),
                node: name.clone(),
                name: self.job.name().into(),
                cpus: Some(request.cpus).filter(|cpus| *cpus > 0),
                memory: Some(request.memory).filter(|bytes| *bytes > 0),
                gpus: gpus.map(|gpu| gpu.visible_as.clone()).collect(),
            },
            directory: &self.directory,
            output: self.args.detach.then_some(&file),
            variables,
            gpu_prefix: &gpu_prefix,
            command: &self.args.command,
        };
        Ok(remote.start())
    }

    fn print_line(
        &self,
        index: usize,
        is_stderr: bool,
        line: &[u8],
        width: usize,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let node = &self.nodes[index];
        if self.args.json {
            return output.json_line(&json!({
                "node": node.name,
                "id": node.id,
                "job": self.job_id(),
                "stream": if is_stderr { "err" } else { "out" },
                "line": String::from_utf8_lossy(line),
            }));
        }

        // With --detach, standard output has only the job's ID.
        let is_hint = is_stderr || self.args.detach;
        let writer: &mut dyn Write = if is_hint { output.hints } else { output.out };
        if !self.is_single {
            write!(writer, "{:width$}: ", sanitise(&node.name))?;
        }
        writer.write_all(line)?;
        writeln!(writer)?;
        Ok(writer.flush()?)
    }

    fn handle_exit(
        &mut self,
        index: usize,
        outcome: Outcome,
        reach: Reach,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        if outcome.is_from_command() {
            self.guard.tell(&Note::Completed { index });
        }
        if self.is_handed_over {
            return Ok(());
        }
        if self.args.detach && outcome == Outcome::Success {
            let pid = self.keepers.get(&index).copied();
            self.job.detach(&self.nodes[index], pid);
        } else {
            let ended = self.job_outcome(index, &outcome, reach);
            self.job.end(&self.nodes[index], ended);
        }
        self.logs.remove(&index);

        let reason = outcome.reason();
        self.outcomes[index] = Some(outcome);
        if !self.args.json {
            return Ok(());
        }
        let node = &self.nodes[index];
        let mut event = json!({
            "node": node.name,
            "id": node.id,
            "job": self.job_id(),
            "success": reason.is_none(),
        });
        if let Some(reason) = reason {
            event["reason"] = reason.into();
        }
        output.json_line(&event)
    }

    /// Returns how the job has ended on a node, given how its ssh has.
    fn job_outcome(&self, index: usize, outcome: &Outcome, reach: Reach) -> JobOutcome {
        let sends_heartbeats = !self.args.no_job && !self.streams.has_terminal();
        let failed_to_connect = self.logs.get(&index).is_some_and(SshLog::failed_to_connect);
        let has_started = !failed_to_connect && (reach != Reach::Nowhere || !sends_heartbeats);
        match outcome {
            Outcome::Success => JobOutcome::exited(0),
            Outcome::Exited(SSH_ERROR) if reach == Reach::Exited => JobOutcome::exited(SSH_ERROR),
            Outcome::Exited(SSH_ERROR) if has_started => {
                JobOutcome::unknown("ssh lost its connection")
            }
            Outcome::Exited(SSH_ERROR) => {
                JobOutcome::not_started("ssh could not connect or log in")
            }
            Outcome::Exited(_) if self.args.detach && has_started => {
                JobOutcome::not_started("cannot write the output file, or find setsid")
            }
            Outcome::Exited(status) if has_started => JobOutcome::exited(*status),
            Outcome::Exited(status) => {
                JobOutcome::not_started(&format!("the login exited with {status}"))
            }
            Outcome::Failed(reason) if has_started => {
                JobOutcome::unknown(&format!("ssh was {reason}"))
            }
            Outcome::Failed(reason) => JobOutcome::not_started(reason),
        }
    }

    /// Ends what is still running, and records the job. After another signal, the guard does that.
    fn clean_up(&mut self, error: Option<&Failure>, stop: &AtomicUsize, output: &mut Output<'_>) {
        let rest = match error {
            Some(error) if self.sessions.is_empty() => JobOutcome::not_started(&error.to_string()),
            _ => JobOutcome::cancelled(),
        };
        self.logs.clear();
        // Each node ends its part of the job when its connection closes.
        for pid in self.sessions.values() {
            kill_process(*pid, Signal::TERM).ok();
        }
        let deadline = Instant::now() + SSH_EXIT_TIMEOUT;
        let is_running = |pid: &Pid| rustix::process::test_kill_process(*pid).is_ok();
        while self.sessions.values().any(is_running) && Instant::now() < deadline {
            std::thread::sleep(SIGNAL_POLL_INTERVAL / 10);
        }

        for index in std::mem::take(&mut self.sessions).into_keys() {
            self.guard.tell(&Note::Exited { index });
        }

        let report = self.job.last_report(&rest).filter(|_| !self.is_handed_over);
        self.guard.tell(&Note::Report(report.clone().map(Box::new)));
        let Some(report) = report.filter(|_| stop.load(Ordering::Relaxed) == 0) else {
            return;
        };
        match self.api.call(&report) {
            Ok(updated) => self.warn_if_unfollowed(&updated, output),
            // The guard tries again.
            Err(Error::Unavailable(_)) => return,
            Err(error) => {
                let warning = format!("warning: cannot record job {}: {error}", report.id);
                output.hint(&warning).ok();
            }
        }
        self.guard.tell(&Note::Report(None));
    }

    /// Turns the outcomes into the result of the command.
    fn conclude(
        &self,
        result: Result<(), Failure>,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        if self.is_handed_over {
            return print_waiting(self.args, self.job.id(), output);
        }
        if self.job.is_detached() && !self.args.json {
            output.line(self.job.id())?;
        }

        let unfinished = self.outcomes.iter().filter(|o| o.is_none()).count();
        match (result, self.outcomes.as_slice()) {
            (Err(Failure::OutputClosed), _) if unfinished > 0 => Err(Failure::new(format!(
                "standard output was closed before the command finished on {unfinished} of {} nodes",
                self.nodes.len()
            ))),
            (Ok(()), [Some(Outcome::Exited(code))]) if self.is_single => {
                output.out.flush()?;
                std::process::exit(*code)
            }
            (Ok(()) | Err(Failure::OutputClosed), outcomes) => summarise(&self.nodes, outcomes),
            (Err(e), _) => Err(e),
        }
    }
}

/// Returns the process ID in a line that names the keeper of a detached job.
fn keeper(line: &[u8]) -> Option<u32> {
    // The start-up files of the user's shell may have printed part of a line.
    let (_, pid) = str::from_utf8(line)
        .ok()?
        .split_once(remote::KEEPER_PREFIX)?;
    pid.parse().ok()
}

/// Returns an error that groups the failed nodes by reason, if any failed.
fn summarise(nodes: &[BestNode], outcomes: &[Option<Outcome>]) -> Result<(), Failure> {
    let mut by_reason: Vec<(String, Vec<&str>)> = Vec::new();
    for (node, outcome) in nodes.iter().zip(outcomes) {
        let reason = match outcome {
            Some(outcome) => outcome.reason(),
            None => Some("did not finish".into()),
        };
        let Some(reason) = reason else { continue };
        match by_reason.iter_mut().find(|k| k.0 == reason) {
            Some(entry) => entry.1.push(&node.name),
            None => by_reason.push((reason, vec![&node.name])),
        }
    }
    if by_reason.is_empty() {
        return Ok(());
    }

    let failed: usize = by_reason.iter().map(|k| k.1.len()).sum();
    let mut lines = vec![format!(
        "command failed on {failed} of {} nodes:",
        nodes.len()
    )];
    lines.extend(by_reason.into_iter().map(|(reason, names)| {
        let folded = nodeset::fold(names);
        let all: Vec<_> = [folded.text]
            .into_iter()
            .filter(|t| !t.is_empty())
            .chain(folded.skipped)
            .collect();
        format!("  {}: {reason}", all.join(","))
    }));
    Err(Failure::new(lines.join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeService;

    #[test]
    fn failures_are_grouped_by_reason() {
        let best = FakeService::five_nodes()
            .call(&BestQuery {
                n: 2,
                ..BestQuery::default()
            })
            .expect("two")
            .best;
        let failed = |reason: &str| Some(Outcome::Failed(reason.into()));
        let summary =
            |outcomes: &[Option<Outcome>]| summarise(&best, outcomes).err().map(|e| e.to_string());

        assert_eq!(
            summary(&[Some(Outcome::Success), Some(Outcome::Success)]),
            None
        );
        assert_eq!(
            summary(&[failed("exit code 3"), failed("exit code 3")]).expect("failures"),
            "command failed on 2 of 2 nodes:\n  here-[1-2]: exit code 3"
        );
        let two =
            "command failed on 2 of 2 nodes:\n  here-2: exit code 3\n  here-1: did not finish";
        assert_eq!(
            summary(&[failed("exit code 3"), None]).expect("failures"),
            two
        );
    }
}
