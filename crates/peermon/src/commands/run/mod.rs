//! `peermon run`: runs a command on several nodes in parallel.

mod accounting;
mod job;

use crate::Failure;
use crate::claiming::{ClaimArgs, choose_request, release_on_error};
use crate::gpu_claims::{HeldClaim, shell_prefixes};
use crate::group;
use crate::hosts::connect_hosts;
use crate::output::{Output, Progress, sanitise};
use crate::selection::{CountArg, SelectionArgs, parse_count, warn_if_too_few};
use crate::signals;
use accounting::Accounting;
use job::{Job, JobEvent, Outcome};
use peermon_api::{Api, BestNode, ChooseRequest, NodeView, NodesQuery, State};
use peermon_expr::nodeset;
use serde_json::json;
use std::collections::{BTreeSet, VecDeque};
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

/// Maximum delay before a signal is noticed.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Run a command on the best nodes over ssh
///
/// Each output line is prefixed with the node name. If the command fails on any node, prints a
/// summary and exits with 1. ssh must be able to log in without a prompt.
///
/// A single argument is run by the remote shell. Multiple arguments are quoted and passed as is.
///
/// The requested --cpus and --mem (or one CPU) are reserved on each node for a minute, or until its
/// command finishes. The requested --gpus are reserved until then, and named in CUDA_VISIBLE_DEVICES
/// or ROCR_VISIBLE_DEVICES.
///
/// The command is a job, on which `peermon job` reports. Its ID is printed to standard error.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon run -n 4 -- hostname
  peermon run -n 4 --mem 8G -- 'cd /data && ls | wc -l'
  peermon run --gpus 2 -- python train.py
  peermon run --nodes 'node[1-8]' -- systemctl is-active chrony
  peermon run --group up -- uptime
  peermon run --group up --json -- uname -r | jq -r 'select(.line) | .line'")]
pub(crate) struct Args {
    #[command(flatten)]
    count: CountArg,
    #[command(flatten)]
    selection: SelectionArgs,
    #[command(flatten)]
    claiming: ClaimArgs,
    /// Node name, node set or group to run on, regardless of state. --label, --zone and --where
    /// still apply
    #[arg(
        long,
        short = 'w',
        value_name = "SET",
        conflicts_with = "group",
        conflicts_with_all = RANKING_OPTIONS
    )]
    nodes: Option<String>,
    /// Run on every node in a group (see `peermon groups`). --label, --zone and --where still apply
    #[arg(long, value_name = "GROUP", conflicts_with_all = RANKING_OPTIONS)]
    group: Option<String>,
    /// Use addresses instead of names
    #[arg(long, short = 'I')]
    addresses: bool,
    /// Maximum number of concurrent ssh sessions
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = parse_count)]
    parallel: usize,
    /// Extra argument for ssh, such as --ssh-option=-luser (repeatable)
    #[arg(long, value_name = "OPTION", allow_hyphen_values = true)]
    ssh_option: Vec<String>,
    /// Send the command unchanged, without the prefix that makes it a job. Use it if the nodes
    /// allow only certain commands
    #[arg(long)]
    no_job: bool,
    /// Print JSON Lines: node, id, job, stream (out or err) and line for output; node, id, job,
    /// success and, on failure, reason when a command exits
    #[arg(long)]
    json: bool,
    /// Hide the progress bar and the job's ID
    #[arg(long, short)]
    quiet: bool,
    /// Command to run
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// Options that conflict with `--nodes` and `--group`. Ignoring them silently would run the command
/// on more nodes than intended.
const RANKING_OPTIONS: [&str; 9] = [
    "n",
    "cpus",
    "mem",
    "gpus",
    "gpu_mem",
    "gpu_model",
    "select",
    "order",
    "claim",
];

pub(crate) fn run(args: &Args, service: &dyn Api, output: &mut Output<'_>) -> Result<(), Failure> {
    let job_id = (!args.no_job).then(Accounting::new_id).transpose()?;
    // Before claiming, so that a signal cannot leave the claims behind.
    let stop = register_signals()?;
    let mut targets = select_targets(args, service, job_id.clone(), output)?;
    warn_if_too_few(args.count.n, targets.nodes.len(), output)?;
    if let Some(id) = job_id {
        let job = Accounting::start(id, args, service, &targets.nodes);
        if !args.quiet && !args.json {
            output.hint(&format!("Job {0}; see `peermon job {0}`.", job.id()))?;
        }
        targets.job = Some(job);
    }

    let mut outcomes = vec![None; targets.nodes.len()];
    let result = run_jobs(args, service, &mut targets, &stop, &mut outcomes, output);

    let unfinished: Vec<usize> = (0..outcomes.len())
        .filter(|i| outcomes[*i].is_none())
        .collect();
    // Closing terminals and `timeout` signal twice in a row. Reset the flag so that only a later
    // signal interrupts the cleanup.
    let signal = stop.swap(0, Ordering::Relaxed);
    for i in unfinished
        .iter()
        .take_while(|_| stop.load(Ordering::Relaxed) == 0)
    {
        release(&mut targets.claims, service, *i);
    }
    if let Some(job) = targets.job.as_ref()
        && stop.load(Ordering::Relaxed) == 0
    {
        job.finish(service, &outcomes, output);
    }
    if signal > 0 {
        // Die from the signal, so that Ctrl-C also stops a calling shell loop.
        drop(signal_hook::low_level::emulate_default_handler(
            signal as i32,
        ));
    }

    match result {
        Err(Failure::OutputClosed) if !unfinished.is_empty() => Err(Failure::new(format!(
            "standard output was closed before the command finished on {} of {} nodes",
            unfinished.len(),
            outcomes.len()
        ))),
        Ok(()) | Err(Failure::OutputClosed) => summarise(&targets.nodes, &outcomes),
        Err(e) => Err(e),
    }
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

/// Runs the command on all targets and prints their output. Returns early on a signal.
fn run_jobs(
    args: &Args,
    service: &dyn Api,
    targets: &mut Targets,
    stop: &AtomicUsize,
    outcomes: &mut [Option<Outcome>],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let nodes = &targets.nodes;
    let hosts = connect_hosts(service, nodes, args.addresses)?;
    let mut command = job::remote_command(&args.command);
    if targets.job.is_some() {
        command = peermon_collector::RunMarker::keep_shell(command);
    }
    let job_id = targets.job.as_ref().map(Accounting::id);
    let width = nodes
        .iter()
        .map(|n| n.name.chars().count())
        .max()
        .unwrap_or_default();

    let mut waiting: VecDeque<usize> = (0..nodes.len()).collect();
    let (sender, events) = sync_channel(job::EVENT_QUEUE_CAPACITY);
    let mut progress = Progress::new(!args.quiet && !args.json);
    let mut running = 0;
    let mut done = 0;

    while done < nodes.len() && stop.load(Ordering::Relaxed) == 0 {
        while running < args.parallel
            && let Some(index) = waiting.pop_front()
        {
            let devices = targets
                .claims
                .get(index)
                .map_or(&[][..], HeldClaim::devices);
            let prefix = (targets.job.as_ref()).map(|job| job.prefix(&nodes[index].name, devices));
            let gpus = targets.gpu_prefixes.get(index).map_or("", String::as_str);
            let command = prefix.unwrap_or_default() + gpus + &command;
            let job = Job {
                index,
                host: &hosts[index],
                options: &args.ssh_option,
                command: &command,
            };
            job::start(&job, &sender);
            running += 1;
        }

        for claim in &mut targets.claims {
            claim.keep(service, output);
        }

        match events.recv_timeout(SIGNAL_POLL_INTERVAL) {
            Ok(JobEvent::Line {
                index,
                is_stderr,
                line,
            }) => {
                if args.json {
                    let line = String::from_utf8_lossy(&line);
                    let node = &nodes[index];
                    let stream = if is_stderr { "err" } else { "out" };
                    output.json_line(&json!({
                        "node": node.name,
                        "id": node.id,
                        "job": job_id,
                        "stream": stream,
                        "line": line,
                    }))?;
                    continue;
                }

                progress.hide(output)?;
                let name = sanitise(&nodes[index].name);
                let writer: &mut dyn Write = if is_stderr { output.hints } else { output.out };
                write!(writer, "{name:width$}: ")?;
                writer.write_all(&line)?;
                writeln!(writer)?;
                writer.flush()?;
            }
            Ok(JobEvent::Exit { index, outcome }) => {
                release(&mut targets.claims, service, index);
                running -= 1;
                done += 1;
                outcomes[index] = Some(outcome);
                if args.json {
                    let node = &nodes[index];
                    let outcome = &outcomes[index];
                    let mut event = json!({
                        "node": node.name,
                        "id": node.id,
                        "job": job_id,
                        "success": *outcome == Some(Outcome::Success),
                    });
                    if let Some(Outcome::Failed(reason)) = outcome {
                        event["reason"] = reason.as_str().into();
                    }
                    output.json_line(&event)?;
                }
            }
            Err(RecvTimeoutError::Timeout) => continue,
            // Unreachable while `sender` is in scope.
            Err(RecvTimeoutError::Disconnected) => break,
        }
        progress.show(done, nodes.len(), "done", output)?;
    }
    progress.hide(output)
}

/// The nodes to run on and their claims.
struct Targets {
    nodes: Vec<BestNode>,
    /// The claim on each node; empty if nothing was claimed.
    claims: Vec<HeldClaim>,
    /// The text that limits each node's command to its GPUs; empty if nodes were named.
    gpu_prefixes: Vec<String>,
    job: Option<Accounting>,
}

fn release(claims: &mut [HeldClaim], service: &dyn Api, index: usize) {
    if let Some(claim) = claims.get_mut(index) {
        claim.release(service);
    }
}

fn select_targets(
    args: &Args,
    service: &dyn Api,
    job: Option<String>,
    output: &mut Output<'_>,
) -> Result<Targets, Failure> {
    if args.nodes.is_none() && args.group.is_none() {
        let query = args.selection.query(args.count.n);
        let request = ChooseRequest {
            job: job.filter(|_| query.gpu_count() > 0),
            ..choose_request(query, args.claiming.claim, None)
        };
        let response = args.claiming.send(service, &request, output)?;
        let prefixes = || shell_prefixes(service, &request.query, &response);
        return Ok(Targets {
            gpu_prefixes: release_on_error(service, &response, prefixes)?,
            claims: response.claims.iter().map(HeldClaim::new).collect(),
            nodes: response.best,
            job: None,
        });
    }

    let mut query = NodesQuery {
        all: true,
        conditions: filter_conditions(&args.selection),
        ..NodesQuery::default()
    };
    if let Some(group) = &args.group {
        let condition = group::condition(group);
        group::ensure_exists(service, group, &condition)?;
        query.conditions.push(condition);
    }

    let mut found = service.nodes(&query)?;
    let is_gone = |n: &NodeView| matches!(n.state, State::Down | State::Left);
    if let Some(set) = &args.nodes {
        super::nodes::retain_nodeset(&mut found, set, service)?;
        // A reinstalled machine leaves a dead entry with the same name. Do not run there twice.
        let live_names = service
            .nodes(&NodesQuery::default())?
            .into_iter()
            .filter(|n| !is_gone(n))
            .map(|n| n.name);
        let live_names: BTreeSet<String> = live_names.collect();
        found.retain(|n| !is_gone(n) || !live_names.contains(&n.name));
    } else {
        // Label groups also match dead nodes.
        found.retain(|n| !is_gone(n));
    }
    if found.is_empty() {
        return Err(Failure::new("no matching nodes; see `peermon nodes`"));
    }

    let to_target = |n: NodeView| BestNode {
        address: n
            .addresses
            .first()
            .and_then(|a| a.parse().ok())
            .map_or(String::new(), |a: std::net::SocketAddr| a.ip().to_string()),
        age_seconds: n.age_seconds.unwrap_or_default(),
        name: n.name,
        id: n.id,
        score: 0.0,
        busy: false,
        reasons: Vec::new(),
    };
    Ok(Targets {
        nodes: found.into_iter().map(to_target).collect(),
        claims: Vec::new(),
        gpu_prefixes: Vec::new(),
        job: None,
    })
}

/// Converts `--where`, `--label` and `--zone` to filter expressions.
fn filter_conditions(selection: &SelectionArgs) -> Vec<String> {
    let labels = selection.label.iter().map(|l| group::label_condition(l));
    let zone = selection
        .zone
        .iter()
        .map(|z| format!("zone == {}", group::quote(z)));
    selection
        .conditions
        .iter()
        .cloned()
        .chain(labels)
        .chain(zone)
        .collect()
}

/// Returns an error that groups the failed nodes by reason, if any failed.
fn summarise(nodes: &[BestNode], outcomes: &[Option<Outcome>]) -> Result<(), Failure> {
    let mut by_reason: Vec<(String, Vec<&str>)> = Vec::new();
    for (node, outcome) in nodes.iter().zip(outcomes) {
        let reason = match outcome {
            Some(Outcome::Success) => continue,
            Some(Outcome::Failed(reason)) => reason.as_str(),
            None => "did not finish",
        };
        match by_reason.iter_mut().find(|k| k.0 == reason) {
            Some(entry) => entry.1.push(&node.name),
            None => by_reason.push((reason.to_string(), vec![&node.name])),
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
    use peermon_api::BestQuery;
    use peermon_api::Service;

    #[test]
    fn selection_options_become_filters() {
        let selection = SelectionArgs {
            label: vec!["role=web".into(), "ssd".into()],
            zone: Some("rack \"7\"".into()),
            conditions: vec!["me".into()],
            ..SelectionArgs::default()
        };
        assert_eq!(
            filter_conditions(&selection),
            [
                "me",
                "label.\"role\" == \"web\"",
                "tag(\"ssd\")",
                "zone == \"rack \\\"7\\\"\""
            ]
        );
    }

    #[test]
    fn failures_are_grouped_by_reason() {
        let best = FakeService::five_nodes()
            .best(&BestQuery {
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
