//! `peermon job cancel`: ends jobs of `peermon run`.
//!
//! It logs in to the nodes of a running job with ssh, so their kernels decide whose processes it may end.

use super::select;
use crate::Failure;
use crate::commands::run::remote::{self, NO_PROCESS, PROCESSES_REMAIN};
use crate::commands::run::session::{self, Session, SessionEvent, Streams};
use crate::commands::run::targets::to_target;
use crate::hosts::host_of_each;
use crate::output::{Output, sanitise};
use peermon_api::{ConnectionExt, GetNode, NodesQuery};
use peermon_client::Client;
use peermon_expr::nodeset;
use peermon_jobs::api::{CancelWaiting, JobOutcome, JobState, JobTotals, UpdateJob};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

/// A job has processes within this time of being listed as running, unless its login is slow.
const START_TIME: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// ssh sessions at the same time.
const SESSIONS_MAX: usize = 32;

/// End your waiting or running jobs of `peermon run`, with all their processes
///
/// Logs in to the nodes of a running job with ssh and sends SIGTERM, and SIGKILL 10 seconds later.
/// Only a job's owner and root can cancel it.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon job cancel run-3fa9c01d run-77b02e19
  peermon job cancel --all
  peermon job cancel run-3fa9c01d --nodes gpu01")]
pub(super) struct Args {
    /// The IDs that `peermon run` printed
    #[arg(value_name = "ID", value_parser = select::parse_id, required_unless_present = "all")]
    ids: Vec<String>,
    /// Cancel all your jobs that are waiting or running
    #[arg(long, short, conflicts_with_all = ["ids", "nodes"])]
    all: bool,
    /// Node name, node set or group on which to look for the jobs [default: their recorded nodes]
    #[arg(long, short = 'w', value_name = "SET")]
    nodes: Option<String>,
    /// Use addresses instead of names
    #[arg(long, short = 'I')]
    addresses: bool,
    /// Extra argument for ssh, such as --ssh-option=-luser (repeatable)
    #[arg(long, value_name = "OPTION", allow_hyphen_values = true)]
    ssh_option: Vec<String>,
    /// Print JSON Lines: id, was_waiting, cancelled (node names) and failed (the reason for each node)
    #[arg(long)]
    json: bool,
}

/// What has become of one job.
#[derive(Default, Serialize)]
struct Report {
    id: String,
    was_waiting: bool,
    cancelled: BTreeSet<String>,
    failed: BTreeMap<String, String>,
}

pub(super) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut jobs = match (args.all, &args.nodes) {
        (true, _) => select::own_active(client, output)?,
        (false, Some(_)) => select::find(client, &args.ids)?,
        (false, None) => select::require(client, &args.ids)?,
    };
    let ids = jobs.iter().map(|job| &job.id).chain(&args.ids);
    let report = |id: &String| Report {
        id: id.clone(),
        ..Report::default()
    };
    let mut cancellation = Cancellation {
        args,
        client,
        own_name: select::own_name(client)?,
        reports: ids.map(|id| (id.clone(), report(id))).collect(),
    };

    // A job that is just starting is neither waiting nor has processes, so it takes another round.
    let started = Instant::now();
    loop {
        cancellation.cancel_waiting(&jobs)?;
        cancellation.cancel_running(&jobs, output)?;
        jobs.retain(|job| cancellation.record(job));
        jobs = select::refresh(client, &jobs)?.jobs;
        jobs.retain(|job| job.state.is_active());

        let has_own = jobs.iter().any(|job| job.user == cancellation.own_name);
        if !has_own || args.nodes.is_some() || started.elapsed() > START_TIME {
            break;
        }
        std::thread::sleep(RETRY_PAUSE);
    }
    cancellation.conclude(&jobs, output)
}

struct Cancellation<'a> {
    args: &'a Args,
    client: &'a Client,
    own_name: String,
    /// By job ID.
    reports: BTreeMap<String, Report>,
}

impl Cancellation<'_> {
    /// Comes first, or these jobs would start in the place of the running ones.
    fn cancel_waiting(&mut self, jobs: &[JobTotals]) -> Result<(), Failure> {
        let waiting = jobs.iter().filter(|job| job.state == JobState::Waiting);
        let ids = Vec::from_iter(waiting.map(|job| job.id.clone()));
        if ids.is_empty() {
            return Ok(());
        }
        for id in self.client.call(&CancelWaiting { ids })?.cancelled {
            self.reports.entry(id).or_default().was_waiting = true;
        }
        Ok(())
    }

    /// Returns the IDs of the jobs that may have processes on each node, by node name.
    fn locate(&self, jobs: &[JobTotals]) -> Result<BTreeMap<String, Vec<String>>, Failure> {
        if let Some(set) = &self.args.nodes {
            let mut nodes = self.client.call(&NodesQuery::default())?;
            crate::group::retain_nodeset(&mut nodes, set, self.client)?;
            let all = Vec::from_iter(self.reports.keys().cloned());
            return Ok(nodes.into_iter().map(|n| (n.name, all.clone())).collect());
        }
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        for job in jobs {
            let may_run = matches!(job.state, JobState::Running | JobState::Lost);
            let launch = job.launch.as_ref().filter(|_| may_run);
            let names = launch.and_then(|launch| nodeset::unfold(&launch.nodes).ok());
            for name in names.unwrap_or_default() {
                by_node.entry(name).or_default().push(job.id.clone());
            }
        }
        Ok(by_node)
    }

    /// Logs in once to each node, because sshd refuses more than ten logins at a time.
    fn cancel_running(
        &mut self,
        jobs: &[JobTotals],
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let mut nodes = Vec::new();
        let mut ids = Vec::new();
        for (name, own_ids) in self.locate(jobs)? {
            match self.client.call(&GetNode::new(&name)) {
                Ok(view) => {
                    nodes.push(to_target(view));
                    ids.push(own_ids);
                }
                Err(error) => self.fail(&own_ids, &name, &error.to_string()),
            }
        }

        let hosts = host_of_each(self.client, &nodes, self.args.addresses);
        let mut hosts = hosts.into_iter().enumerate();
        let (sender, events) = sync_channel(session::EVENT_QUEUE_CAPACITY);
        let mut running = 0;
        loop {
            while running < SESSIONS_MAX
                && let Some((index, host)) = hosts.next()
            {
                let Ok(host) = host.inspect_err(|error| {
                    self.fail(&ids[index], &nodes[index].name, &error.to_string());
                }) else {
                    continue;
                };
                let session = Session {
                    index,
                    host: &host,
                    options: &self.args.ssh_option,
                    command: &remote::cancel(&ids[index]),
                    streams: Streams::Lines,
                    first_line: None,
                };
                session.start(&sender);
                running += 1;
            }
            if running == 0 {
                return Ok(());
            }
            match events.recv().expect("the sender is in scope") {
                SessionEvent::Line { index, line, .. } => {
                    let line = String::from_utf8_lossy(&line);
                    if !self.handle_line(&nodes[index].name, &line) {
                        output.hint(&sanitise(&format!("{}: {line}", nodes[index].name)))?;
                    }
                }
                SessionEvent::Exit { index, outcome, .. } => {
                    running -= 1;
                    if let Some(reason) = outcome.reason() {
                        self.fail(&ids[index], &nodes[index].name, &reason);
                    }
                }
            }
        }
    }

    /// Returns whether `line` is the result for one job.
    fn handle_line(&mut self, node: &str, line: &str) -> bool {
        let (id, status) = line.split_once(' ').unwrap_or_default();
        let (Some(report), Ok(status)) = (self.reports.get_mut(id), status.parse()) else {
            return false;
        };
        match status {
            0 => drop(report.cancelled.insert(node.into())),
            NO_PROCESS => {}
            PROCESSES_REMAIN => {
                let reason =
                    "some processes survived SIGKILL; they may wait for a device or run as root";
                report.failed.insert(node.into(), reason.into());
            }
            _ => return false,
        }
        true
    }

    fn fail(&mut self, ids: &[String], node: &str, reason: &str) {
        for id in ids {
            let report = self.reports.entry(id.clone()).or_default();
            report.failed.insert(node.into(), reason.into());
        }
    }

    /// Records that a job's processes were ended on purpose. Returns whether nothing is known yet.
    fn record(&self, job: &JobTotals) -> bool {
        let Some(report) = self.reports.get(&job.id) else {
            return false;
        };
        if let Some(launch) = &job.launch
            && !report.cancelled.is_empty()
            && report.failed.is_empty()
        {
            let update = UpdateJob {
                id: launch.id.clone(),
                name: launch.name.clone(),
                user: Some(launch.user.clone()),
                request: launch.request,
                submitted: Some(launch.submitted),
                seconds: peermon_runtime::now().since(launch.start).as_secs_f64(),
                nodes: launch.nodes.clone(),
                node_count: launch.node_count,
                failed: launch.node_count,
                outcome: Some(JobOutcome::cancelled()),
                parts: Vec::new(),
            };
            // Without this record, the job is listed with the signal that ended it.
            self.client.call(&update).ok();
        }
        !report.was_waiting && report.cancelled.is_empty() && report.failed.is_empty()
    }

    /// Reports what was ended, and fails if a job may go on. The `active` ones certainly do.
    fn conclude(mut self, active: &[JobTotals], output: &mut Output<'_>) -> Result<(), Failure> {
        for job in active {
            let reason = match job.user == self.own_name {
                true => "you have no process of it there; name its nodes with --nodes".into(),
                false => format!(
                    "it belongs to {}; only its owner and root can cancel it",
                    job.user
                ),
            };
            let nodes = job.launch.as_ref().map(|launch| &*launch.nodes);
            let place = nodes.filter(|nodes| !nodes.is_empty());
            let ids = std::slice::from_ref(&job.id);
            self.fail(ids, place.unwrap_or(job.state.name()), &reason);
        }
        if self.reports.is_empty() && !self.args.json {
            output.hint("You have no waiting or running jobs.")?;
        }

        let mut errors = Vec::new();
        for (id, report) in &self.reports {
            if self.args.json {
                output.json_line(report)?;
            } else if report.was_waiting {
                output.line(&format!("Cancelled waiting job {id}."))?;
            } else if !report.cancelled.is_empty() {
                let nodes = nodeset::fold(report.cancelled.iter().map(String::as_str)).text;
                output.line(&sanitise(&format!("Cancelled job {id} on {nodes}.")))?;
            } else if report.failed.is_empty() {
                output.line(&format!("Job {id} has already ended."))?;
            }
            errors.extend((!report.failed.is_empty()).then(|| format!("cannot cancel job {id}:")));
            let reasons = report.failed.iter();
            errors.extend(reasons.map(|(node, reason)| format!("  {node}: {reason}")));
        }
        match errors.is_empty() {
            true => Ok(()),
            false => Err(Failure::new(errors.join("\n"))),
        }
    }
}
