//! `peermon job cancel`: ends a job of `peermon run`.
//!
//! It logs in to the job's nodes with ssh, so their kernels decide whose processes it may end.

use crate::Failure;
use crate::commands::run::remote::{self, NO_PROCESS, PROCESSES_REMAIN};
use crate::commands::run::session::{self, Outcome, Session, SessionEvent, Streams};
use crate::commands::run::targets::to_target;
use crate::hosts::connect_hosts;
use crate::output::{Output, sanitise};
use crate::stored::warn_unanswered;
use peermon_api::{BestNode, ConnectionExt, Error, GetNode, NodesQuery};
use peermon_client::Client;
use peermon_expr::nodeset;
use peermon_jobs::api::{GetJob, JobReport, JobResponse, JobState};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

/// Every node of a job has sampled it within this time of its start.
const DISCOVERY_TIME: Duration = Duration::from_secs(5);
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(500);
/// ssh sessions at the same time.
const SESSIONS_MAX: usize = 32;

/// End one of your jobs of `peermon run`, with all its processes
///
/// Logs in to the job's nodes with ssh and sends SIGTERM, and SIGKILL 10 seconds later. Only the
/// job's owner and root can do that.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon job cancel run-3fa9c01d
  peermon job cancel run-3fa9c01d --nodes gpu01")]
pub(super) struct Args {
    /// The ID that `peermon run` printed
    #[arg(value_parser = parse_id)]
    id: String,
    /// Node name, node set or group on which to look for the job [default: those that report it]
    #[arg(long, short = 'w', value_name = "SET")]
    nodes: Option<String>,
    /// Use addresses instead of names
    #[arg(long, short = 'I')]
    addresses: bool,
    /// Extra argument for ssh, such as --ssh-option=-luser (repeatable)
    #[arg(long, value_name = "OPTION", allow_hyphen_values = true)]
    ssh_option: Vec<String>,
    /// Print JSON: id, cancelled (node names) and failed (the reason for each node)
    #[arg(long)]
    json: bool,
}

fn parse_id(text: &str) -> Result<String, &'static str> {
    if peermon_job_report::is_run_id(text) {
        return Ok(text.into());
    }
    Err("expected an ID such as run-3fa9c01d; for a job of Slurm, use scancel")
}

pub(super) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut cancellation = Cancellation {
        args,
        client,
        outcomes: BTreeMap::new(),
    };
    if let Some(set) = &args.nodes {
        let mut nodes = client.call(&NodesQuery::default())?;
        crate::group::retain_nodeset(&mut nodes, set, client)?;
        cancellation.cancel_on(&Vec::from_iter(nodes.into_iter().map(to_target)), output)?;
        return cancellation.conclude(None, output);
    }

    let mut found = find(&args.id, client)?;
    let age = Duration::from_secs_f64(found.job.seconds());
    let discovered = Instant::now() + DISCOVERY_TIME.saturating_sub(age);
    cancellation.cancel_reported(&found.job, output)?;
    // Some nodes of a new job may not have reported it yet.
    if age < DISCOVERY_TIME && found.job.state == JobState::Running {
        std::thread::sleep(discovered.saturating_duration_since(Instant::now()));
        cancellation.cancel_reported(&find(&args.id, client)?.job, output)?;
    }
    // The job may have left the nodes on which none of its processes was found.
    if cancellation
        .nodes_with(&Outcome::Exited(NO_PROCESS))
        .is_some()
    {
        std::thread::sleep(DISCOVERY_TIME / 2);
        found = find(&args.id, client)?;
    }
    warn_unanswered(&found.unanswered, output)?;
    cancellation.conclude(Some(&found.job), output)
}

/// Returns a job's report, and waits for it if the job has only just started.
fn find(id: &str, client: &Client) -> Result<JobResponse, Failure> {
    let request = GetJob {
        id: id.into(),
        ..GetJob::default()
    };
    let started = Instant::now();
    loop {
        match client.call(&request) {
            Err(Error::NotFound(_)) if started.elapsed() < DISCOVERY_TIME => {
                std::thread::sleep(DISCOVERY_INTERVAL);
            }
            Err(Error::NotFound(_)) => {
                return Err(Failure::new(format!(
                    "no node reports job {id}; see `peermon job`, or name its nodes with --nodes"
                )));
            }
            result => return Ok(result?),
        }
    }
}

struct Cancellation<'a> {
    args: &'a Args,
    client: &'a Client,
    /// By node name.
    outcomes: BTreeMap<String, Outcome>,
}

impl Cancellation<'_> {
    /// Cancels the job on the nodes where it may be running, and that were not tried before.
    fn cancel_reported(&mut self, job: &JobReport, output: &mut Output<'_>) -> Result<(), Failure> {
        let mut targets = Vec::new();
        for node in &job.nodes {
            let may_run = matches!(node.state, JobState::Running | JobState::Lost);
            if !may_run || self.outcomes.contains_key(&node.node) {
                continue;
            }
            match self.client.call(&GetNode::new(&node.node)) {
                Ok(view) => targets.push(to_target(view)),
                Err(error) => {
                    let outcome = Outcome::Failed(error.to_string());
                    self.outcomes.insert(node.node.clone(), outcome);
                }
            }
        }
        self.cancel_on(&targets, output)
    }

    fn cancel_on(&mut self, nodes: &[BestNode], output: &mut Output<'_>) -> Result<(), Failure> {
        let hosts = connect_hosts(self.client, nodes, self.args.addresses)?;
        let command = remote::cancel(&self.args.id);
        let (sender, events) = sync_channel(session::EVENT_QUEUE_CAPACITY);
        let mut started = 0;
        let mut done = 0;

        while done < nodes.len() {
            while started < nodes.len() && started - done < SESSIONS_MAX {
                let session = Session {
                    index: started,
                    host: &hosts[started],
                    options: &self.args.ssh_option,
                    command: &command,
                    streams: Streams::Lines,
                };
                session.start(&sender);
                started += 1;
            }
            match events.recv().expect("the sender is in scope") {
                SessionEvent::Line { index, line, .. } => {
                    let line = String::from_utf8_lossy(&line);
                    output.hint(&sanitise(&format!("{}: {line}", nodes[index].name)))?;
                }
                SessionEvent::Exit { index, outcome } => {
                    self.outcomes.insert(nodes[index].name.clone(), outcome);
                    done += 1;
                }
            }
        }
        Ok(())
    }

    /// Returns the nodes with this outcome as a node set, unless there are none.
    fn nodes_with(&self, wanted: &Outcome) -> Option<String> {
        let nodes = self.outcomes.iter().filter(|(_, found)| *found == wanted);
        let folded = nodeset::fold(nodes.map(|(name, _)| name.as_str()));
        let names = std::iter::once(folded.text).chain(folded.skipped);
        let names = Vec::from_iter(names.filter(|name| !name.is_empty()));
        (!names.is_empty()).then(|| sanitise(&names.join(",")))
    }

    /// Reports what was ended, and fails if the job may still be running somewhere.
    fn conclude(&self, job: Option<&JobReport>, output: &mut Output<'_>) -> Result<(), Failure> {
        let id = &self.args.id;
        let cancelled = self.nodes_with(&Outcome::Success);

        let mut failed = BTreeMap::new();
        for (name, outcome) in &self.outcomes {
            let reason = match outcome {
                // Ending one part of a job ends the others.
                Outcome::Exited(NO_PROCESS) if cancelled.is_some() => None,
                Outcome::Exited(NO_PROCESS) => describe_absence(job, name),
                Outcome::Exited(PROCESSES_REMAIN) => Some(
                    "some processes survived SIGKILL; they may wait for a device or run as root"
                        .into(),
                ),
                other => other.reason(),
            };
            failed.extend(reason.map(|reason| (name, reason)));
        }

        if self.args.json {
            let ended = self.outcomes.iter().filter(|o| *o.1 == Outcome::Success);
            let names = Vec::from_iter(ended.map(|(name, _)| name));
            output.json(&json!({ "id": id, "cancelled": names, "failed": failed }))?;
        } else if let Some(nodes) = &cancelled {
            output.line(&format!("Cancelled job {id} on {nodes}."))?;
        } else if failed.is_empty() {
            output.line(&format!("Job {id} has already ended."))?;
        }
        if failed.is_empty() {
            return Ok(());
        }

        let lines = failed
            .iter()
            .map(|(name, reason)| sanitise(&format!("  {name}: {reason}")));
        let lines = Vec::from_iter(lines).join("\n");
        Err(Failure::new(format!("cannot cancel job {id}:\n{lines}")))
    }
}

/// Explains why the user has no process of the job on `node`, unless the job has left it.
fn describe_absence(job: Option<&JobReport>, node: &str) -> Option<String> {
    let Some(job) = job else {
        return Some("you have no process of this job there".into());
    };
    let mut running = job.nodes.iter().filter(|n| n.state == JobState::Running);
    let owner = Some(&*job.user).filter(|user| !user.is_empty());
    running.any(|running| running.node == node).then(|| {
        format!(
            "it belongs to {}; only its owner and root can cancel it",
            owner.unwrap_or("another user")
        )
    })
}
