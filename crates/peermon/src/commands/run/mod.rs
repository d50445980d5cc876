//! `peermon run`: runs a job on one node, or on several in parallel.

mod accounting;
mod guard;
pub(super) mod remote;
pub(super) mod session;
pub(super) mod targets;

use crate::Failure;
use crate::claiming::ClaimArgs;
use crate::gpu_claims::HeldClaim;
use crate::hosts::host_of_each;
use crate::output::{Output, Progress, sanitise};
use crate::selection::{CountArg, SelectionArgs, parse_count, warn_if_too_few};
use crate::signals;
use crate::ssh_log::{SSH_ERROR, SshLog, UNREACHABLE_MAX};
use accounting::Accounting;
use guard::{Guard, Note};
use peermon_api::{BestNode, Connection, Error};
use peermon_expr::nodeset;
use remote::RemoteJob;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use session::{Outcome, Session, SessionEvent, Streams};
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// Maximum delay before a signal is noticed.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time for ssh to restore the terminal and exit after SIGTERM.
const SSH_EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Run a job on the best nodes over ssh
///
/// The job starts in the current directory, if the node has it. ssh must be able to log in without
/// a prompt. A single argument is run by the remote shell. Multiple arguments are passed as is.
/// A chosen node to which ssh cannot connect is replaced by the next best.
///
/// On one node, standard input, the terminal and the exit status pass through. On several, each
/// output line is prefixed with the node name, and a failure gives a summary and the status 1.
///
/// Ctrl-C, a lost connection and `peermon job cancel` end the job with all its processes.
/// `peermon job` reports on it. Its ID is printed to standard error.
///
/// The requested --cpus and --mem (or one CPU) are reserved on each node for a minute, or until its
/// command finishes. The requested --gpus are reserved until then, and named in CUDA_VISIBLE_DEVICES
/// or ROCR_VISIBLE_DEVICES.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon run --gpus 2 -- python train.py
  peermon run --gpus 1 --wait --detach -- python train.py
  peermon run -w 'gpu[01-04]' --gpus 1 -- bash
  peermon run -n 4 --mem 8G -- 'cd /data && ls | wc -l'
  peermon run --nodes 'node[1-8]' -- systemctl is-active chrony
  peermon run --group up --json -- uname -r | jq -r 'select(.line) | .line'")]
pub(crate) struct Args {
    #[command(flatten)]
    count: CountArg,
    #[command(flatten)]
    selection: SelectionArgs,
    #[command(flatten)]
    claiming: ClaimArgs,
    /// Node name, node set or group. With -n, --wait, or a request such as --gpus or --mem, choose
    /// the best of them. Otherwise run on all of them, regardless of state
    #[arg(long, short = 'w', value_name = "SET", conflicts_with = "group")]
    nodes: Option<String>,
    /// Run on every node in a group (see `peermon nodes groups`). --label, --zone and --where still apply
    #[arg(long, value_name = "GROUP", conflicts_with_all = PLACEMENT_OPTIONS)]
    group: Option<String>,
    /// Wait until enough nodes are eligible, for at most this long. This is no queue: waiting jobs
    /// start in any order
    #[arg(
        long,
        value_name = "DURATION",
        num_args = 0..=1,
        require_equals = true,
        value_parser = crate::duration::parse_seconds
    )]
    #[allow(clippy::option_option, reason = "clap's type for an optional value")]
    wait: Option<Option<f64>>,
    /// Leave the job running with its output in a file, and print its ID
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
    /// Hide the progress bar, the job's ID and the reasons for waiting
    #[arg(long, short)]
    quiet: bool,
    /// Command to run
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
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
    "order",
    "claim",
    "wait",
];

impl Args {
    /// Returns whether the best nodes are chosen, instead of all that were named.
    fn uses_placement(&self) -> bool {
        let query = self.selection.query(None);
        let has_request = query.cpus.is_some()
            || query.mem.is_some()
            || query.gpus.is_some()
            || query.gpu_count() > 0
            || !query.order.is_empty()
            || self.count.n.is_some()
            || self.claiming.claim.is_some()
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

    let job_id = (!args.no_job).then(Accounting::new_id).transpose()?;
    let directory = remote::current_directory().map_err(|e| {
        Failure::new(format!(
            "cannot read the current directory: {e}; change to another"
        ))
    })?;
    // Before claiming, so that a signal cannot leave the claims behind.
    let stop = register_signals()?;
    let targets = targets::select(args, api, job_id.clone(), &stop, output)?;
    if targets.nodes.is_empty() {
        die_from(stop.load(Ordering::Relaxed));
    }

    let mut guard = Guard::spawn();
    let claims = targets
        .claims
        .iter()
        .map(HeldClaim::new)
        .enumerate()
        .collect();
    for (index, claim) in targets.claims.into_iter().enumerate() {
        guard.tell(&Note::Claim { index, claim });
    }
    let job = job_id.map(|id| Accounting::start(id, args, api, &targets.nodes));
    if let Some(job) = &job {
        guard.tell(&Note::Job(job.record().clone()));
    }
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
        claims,
        gpu_prefixes: targets.gpu_prefixes,
        job,
        guard,
        sessions: BTreeMap::new(),
        logs: BTreeMap::new(),
        unreachable: Vec::new(),
    };

    let result = run.execute(&stop, output);
    // Closing terminals and `timeout` signal twice in a row. Reset the flag so that only a later
    // signal interrupts the cleanup.
    let signal = stop.swap(0, Ordering::Relaxed);
    run.clean_up(&stop, output);
    die_from(signal);
    run.conclude(result, output)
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
    claims: BTreeMap<usize, HeldClaim>,
    gpu_prefixes: Vec<String>,
    outcomes: Vec<Option<Outcome>>,
    job: Option<Accounting>,
    guard: Guard,
    /// The running ssh processes, by the index of their node.
    sessions: BTreeMap<usize, Pid>,
    /// Their messages, if another node could take their place.
    logs: BTreeMap<usize, SshLog>,
    /// The names of the nodes that have been replaced.
    unreachable: Vec<String>,
}

impl Run<'_> {
    /// Runs the command on all nodes and prints their output. Returns early on a signal.
    fn execute(&mut self, stop: &AtomicUsize, output: &mut Output<'_>) -> Result<(), Failure> {
        let count = self.nodes.len();
        let mut hosts = Vec::new();
        for host in host_of_each(self.api, &self.nodes, self.args.addresses) {
            hosts
                .push(host.or_else(|error: Error| self.replace(hosts.len(), output).ok_or(error))?);
        }
        warn_if_too_few(self.args.count.n, count, output)?;
        let is_verbose = !self.args.quiet && !self.args.json;
        if let Some(job) = self.job.as_ref().filter(|_| is_verbose) {
            let place = match self.nodes.as_slice() {
                [only] => sanitise(&only.name),
                _ => format!("{count} nodes"),
            };
            output.hint(&format!(
                "Job {0} on {place}; see `peermon job {0}`.",
                job.id()
            ))?;
        }

        let names = self.nodes.iter().map(|node| node.name.chars().count());
        let width = names.max().unwrap_or_default();
        let cancellation = self.job_id().map(remote::cancellation_notice);
        let (sender, events) = sync_channel(session::EVENT_QUEUE_CAPACITY);
        let mut progress = Progress::new(is_verbose && !self.is_single);
        let mut started = 0;
        let mut done = 0;

        while done < count && stop.load(Ordering::Relaxed) == 0 {
            while started < count && started - done < self.args.parallel {
                self.start(started, &hosts[started], &sender);
                started += 1;
            }
            for claim in self.claims.values_mut() {
                claim.keep(self.api, output);
            }

            match events.recv_timeout(SIGNAL_POLL_INTERVAL) {
                Ok(SessionEvent::Line {
                    index,
                    is_stderr,
                    line,
                }) => {
                    progress.hide(output)?;
                    self.print_line(index, is_stderr, &line, width, output)?;
                    // Nodes that are still waiting for their turn must not start it.
                    let notice = cancellation.as_ref().filter(|_| is_stderr && count > 1);
                    if notice.is_some_and(|notice| line.ends_with(notice.as_bytes())) {
                        return Err(Failure::new("the job was cancelled"));
                    }
                }
                Ok(SessionEvent::Exit { index, outcome }) => {
                    progress.hide(output)?;
                    self.print_logs(width, output)?;
                    let log = self.logs.remove(&index);
                    if outcome == Outcome::Exited(SSH_ERROR)
                        && log.is_some_and(|log| log.failed_to_connect())
                        && let Some(host) = self.replace(index, output)
                    {
                        self.start(index, &host, &sender);
                        continue;
                    }
                    done += 1;
                    self.handle_exit(index, outcome, output)?;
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

    /// Puts the next best node in the place of one on which nothing has run, and returns its host.
    fn replace(&mut self, index: usize, output: &mut Output<'_>) -> Option<String> {
        while self.args.uses_placement() && self.unreachable.len() < UNREACHABLE_MAX {
            let used = self
                .nodes
                .iter()
                .map(|node| &node.name)
                .chain(&self.unreachable);
            let job = self.job_id().map(Into::into);
            let next =
                targets::select_another(self.args, self.api, job, used.map(String::as_str), output);
            let mut next = next
                .inspect_err(|e| drop(output.hint(&format!("warning: no other node: {e}"))))
                .ok()?;
            let old = std::mem::replace(&mut self.nodes[index], next.nodes.pop()?).name;
            let hint = format!("Cannot connect to {old}; using {}.", self.nodes[index].name);
            output.hint(&sanitise(&hint)).ok();
            self.unreachable.push(old);

            self.end_session(index, false);
            self.gpu_prefixes[index] = next.gpu_prefixes.remove(0);
            if let Some(claim) = next.claims.pop() {
                self.claims.insert(index, HeldClaim::new(&claim));
                self.guard.tell(&Note::Claim { index, claim });
            }
            if let Some(job) = &mut self.job {
                job.set_nodes(self.api, &self.nodes);
                self.guard.tell(&Note::Job(job.record().clone()));
            }

            let node = &self.nodes[index..=index];
            if let Ok(host) = host_of_each(self.api, node, self.args.addresses).remove(0) {
                return Some(host);
            }
        }
        None
    }

    /// Forgets the ssh process of a node, and releases its claim unless the job is `detached` there.
    fn end_session(&mut self, index: usize, detached: bool) {
        self.sessions.remove(&index);
        if !detached && let Some(mut claim) = self.claims.remove(&index) {
            claim.release(self.api);
        }
        self.guard.tell(&Note::Exited { index, detached });
    }

    /// Prints the new messages of the ssh processes as their standard error.
    fn print_logs(&mut self, width: usize, output: &mut Output<'_>) -> Result<(), Failure> {
        let logs = self
            .logs
            .iter_mut()
            .map(|(index, log)| (*index, log.read()));
        for (index, messages) in Vec::from_iter(logs) {
            if self.streams == Streams::Attached {
                output.hints.write_all(&messages).ok();
                continue;
            }
            for line in String::from_utf8_lossy(&messages).lines() {
                self.print_line(index, true, line.as_bytes(), width, output)?;
            }
        }
        Ok(())
    }

    fn job_id(&self) -> Option<&str> {
        self.job.as_ref().map(Accounting::id)
    }

    fn start(&mut self, index: usize, host: &str, events: &SyncSender<SessionEvent>) {
        let mut options = self.args.ssh_option.clone();
        if self.args.uses_placement() {
            self.logs.insert(index, SshLog::new(host, &mut options));
        }
        let session = Session {
            index,
            host,
            options: &options,
            command: &self.remote_command(index),
            streams: self.streams,
        };
        if let Some(pid) = session.start(events) {
            self.sessions.insert(index, pid);
            self.guard.tell(&Note::Started {
                index,
                pid: pid.as_raw_pid(),
                host: host.into(),
            });
        }
    }

    fn remote_command(&self, index: usize) -> String {
        let gpu_prefix = self.gpu_prefixes.get(index).map_or("", String::as_str);
        let Some(job) = &self.job else {
            return gpu_prefix.to_string() + &remote::command_line(&self.args.command);
        };

        let name = &self.nodes[index].name;
        let devices = self.claims.get(&index).map_or(&[][..], HeldClaim::devices);
        let mut file = self
            .args
            .output
            .clone()
            .unwrap_or(format!("peermon-{}.out", job.id()));
        if !self.is_single {
            // The nodes may share the directory.
            file += &format!(".{}", name.replace('/', "_"));
        }
        let remote = RemoteJob {
            marker: &job.marker(name, devices),
            directory: &self.directory,
            output: self.args.detach.then_some(&file),
            gpu_prefix,
            command: &self.args.command,
        };
        remote.start()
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
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        if outcome.is_from_command() {
            self.guard.tell(&Note::Completed { index });
        }
        self.end_session(index, self.args.detach && outcome == Outcome::Success);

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

    /// Returns whether the job was left running on some node.
    fn is_detached(&self) -> bool {
        self.args.detach && self.outcomes.contains(&Some(Outcome::Success))
    }

    /// Ends what is still running, and records the job. After another signal, the guard does that.
    fn clean_up(&mut self, stop: &AtomicUsize, output: &mut Output<'_>) {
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

        let unfinished = (0..self.nodes.len()).filter(|index| self.outcomes[*index].is_none());
        for index in Vec::from_iter(unfinished) {
            if stop.load(Ordering::Relaxed) != 0 {
                return;
            }
            self.end_session(index, false);
        }
        if let Some(job) = self.job.as_ref().filter(|_| !self.is_detached()) {
            job.finish(self.api, &self.outcomes, output);
        }
        self.guard.tell(&Note::Finished);
    }

    /// Turns the outcomes into the result of the command.
    fn conclude(
        &self,
        result: Result<(), Failure>,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        if let Some(id) = self.job_id()
            && self.is_detached()
            && !self.args.json
        {
            output.line(id)?;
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
    use peermon_api::{BestQuery, ConnectionExt};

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
