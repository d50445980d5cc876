//! `peermon job cancel`: ends jobs of `peermon run`.
//!
//! The daemons cancel a job, and its supervisors end it. Where a daemon cannot, the command logs in
//! with ssh and ends the job's processes itself.

use super::select;
use super::ssh::SshArgs;
use crate::Failure;
use crate::output::{Output, sanitise};
use peermon_access::api::WhoAmI;
use peermon_api::{Connection, ConnectionExt, Error, NodesQuery, Role};
use peermon_expr::nodeset;
use peermon_jobs::api::{CancelJobs, JobEnding, JobOutcome, JobState, JobTotals, UpdateJob};
use peermon_supervisor::client::{Cancellation, Notice, Order};
use peermon_supervisor::frame;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The time that the daemons get to end a job. Its processes have 10 s after SIGTERM.
const END_TIME: Duration = Duration::from_secs(13);
/// The time for a job's record to show that its processes have gone.
const RECORD_TIME: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// ssh sessions at the same time.
const SESSIONS_MAX: usize = 32;
/// The IDs of one request, which must fit in its size limit.
const IDS_PER_REQUEST_MAX: usize = 2000;
const SURVIVED: &str = "some processes survived SIGKILL; they may wait for a device or run as root";

/// End your waiting or running jobs of `peermon run`, with all their processes
///
/// A running job gets SIGTERM, and SIGKILL 10 seconds later. If its node's daemon does not answer,
/// the command logs in there with ssh. It fails unless each job has ended and will never start.
/// Only a job's owner and an admin can cancel it.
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
    /// Node name, node set or group on which to look for the jobs' processes too, with ssh
    #[arg(long, short = 'w', value_name = "SET")]
    nodes: Option<String>,
    #[command(flatten)]
    ssh: SshArgs,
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

pub(super) fn run(
    args: &Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let (mut jobs, excess) = match (args.all, &args.nodes) {
        (true, _) => select::own_active(client, output)?,
        (false, Some(_)) => (select::find(client, &args.ids)?.jobs, None),
        (false, None) => (select::require(client, &args.ids)?, None),
    };
    let ids = jobs.iter().map(|job| &job.id).chain(&args.ids);
    let report = |id: &String| Report {
        id: id.clone(),
        ..Report::default()
    };
    let mut canceller = Canceller {
        args,
        client,
        reports: ids.map(|id| (id.clone(), report(id))).collect(),
        unanswered: BTreeMap::new(),
    };

    // A job that is lost only for want of a record may still have processes.
    let is_unrecorded = |job: &JobTotals| {
        let mut outcome = job.launch.iter().flat_map(|launch| &launch.outcome);
        job.state == JobState::Lost && outcome.all(|o| o.kind == JobEnding::Unknown)
    };
    let mut doubtful = Vec::from_iter(jobs.extract_if(.., |job| is_unrecorded(job)));
    jobs.retain(|job| job.state.is_active());
    canceller.ask_daemons(&mut jobs)?;

    doubtful.extend(jobs.iter().filter(|job| job.state.is_active()).cloned());
    if canceller.end_processes(&doubtful)? {
        doubtful.iter().for_each(|job| canceller.record(job));
        canceller.await_ends(&mut jobs, RECORD_TIME, |_, _| Ok(()))?;
    }
    canceller.conclude(&jobs, output)?;
    excess.map_or(Ok(()), Err)
}

struct Canceller<'a> {
    args: &'a Args,
    client: &'a dyn Connection,
    /// By job ID.
    reports: BTreeMap<String, Report>,
    /// See [`peermon_jobs::api::CancelledJobs::unanswered`].
    unanswered: BTreeMap<String, String>,
}

impl Canceller<'_> {
    fn ask_daemons(&mut self, jobs: &mut [JobTotals]) -> Result<(), Failure> {
        // The waiting jobs come first, or they would start in the place of the running ones.
        match self.call(jobs, false) {
            // A viewer can still end their own processes.
            Err(Error::Forbidden(_) | Error::Unauthorised(_)) => return Ok(()),
            result => result?,
        }
        let me = self.client.call(&WhoAmI {})?;
        let own_name = me.job_owner.unwrap_or(me.identity);
        if me.role != Role::Admin && jobs.iter().all(|job| job.user != own_name) {
            return Ok(());
        }
        // A job can be between two daemons when they are asked, so they are asked until it has ended.
        self.await_ends(jobs, END_TIME, |canceller, jobs| canceller.call(jobs, true))
    }

    fn call(&mut self, jobs: &[JobTotals], running: bool) -> Result<(), Error> {
        let ids = Vec::from_iter(
            jobs.iter()
                .filter(|job| self.is_open(job))
                .map(|job| job.id.clone()),
        );
        let mut chunks = Vec::from_iter(ids.chunks(IDS_PER_REQUEST_MAX));
        // Even without IDs, the answer names the daemons whose waiting jobs are not known.
        chunks.extend(chunks.is_empty().then_some(&[][..]));
        for ids in chunks {
            let ids = ids.to_vec();
            let answer = self.client.call(&CancelJobs { ids, running })?;
            for id in answer.cancelled {
                self.reports.entry(id).or_default().was_waiting = true;
            }
            self.unanswered = answer.unanswered;
        }
        Ok(())
    }

    /// Returns whether a job may still wait or run. One that was cancelled before it had nodes counts
    /// only when its daemon has confirmed that this is saved.
    fn is_open(&self, job: &JobTotals) -> bool {
        let is_confirmed = self
            .reports
            .get(&job.id)
            .is_some_and(|report| report.was_waiting);
        let was_waiting =
            job.state == JobState::Cancelled && nodes(job).is_empty() && job.nodes <= 1;
        !is_confirmed && (job.state.is_active() || (was_waiting && !self.unanswered.is_empty()))
    }

    /// Repeats `step` until the jobs have ended, for at most `time`.
    fn await_ends(
        &mut self,
        jobs: &mut [JobTotals],
        time: Duration,
        step: impl Fn(&mut Self, &[JobTotals]) -> Result<(), Error>,
    ) -> Result<(), Failure> {
        let started = Instant::now();
        let mut pause = RETRY_PAUSE / 8;
        while jobs.iter().any(|job| self.is_open(job)) && started.elapsed() < time {
            let result = step(self, jobs).and_then(|()| {
                std::thread::sleep(pause);
                select::refresh(self.client, jobs)
            });
            pause = RETRY_PAUSE.min(pause * 2);
            match result {
                // The daemon is restarting.
                Err(Error::Unavailable(_) | Error::TooMany(_)) => std::thread::sleep(RETRY_PAUSE),
                result => drop(result?),
            }
        }
        Ok(())
    }

    /// Ends the processes of `jobs` through ssh, with one login to each node. Returns whether there were any.
    fn end_processes(&mut self, jobs: &[JobTotals]) -> Result<bool, Failure> {
        let mut by_node = BTreeMap::<_, BTreeSet<_>>::new();
        for job in jobs {
            for name in nodes(job) {
                by_node.entry(name).or_default().insert(job.id.clone());
            }
        }
        if let Some(set) = &self.args.nodes {
            let mut nodes = self.client.call(&NodesQuery {
                all: true,
                ..NodesQuery::default()
            })?;
            crate::group::retain_nodeset(&mut nodes, set, self.client)?;
            for node in nodes {
                by_node
                    .entry(node.name)
                    .or_default()
                    .extend(self.reports.keys().cloned());
            }
        }

        let mut has_ended = false;
        for nodes in Vec::from_iter(by_node).chunks(SESSIONS_MAX) {
            let answers = std::thread::scope(|scope| {
                let log_in = |(name, ids)| {
                    let canceller = &*self;
                    scope.spawn(move || canceller.log_in(name, ids))
                };
                let threads = Vec::from_iter(nodes.iter().map(|(name, ids)| log_in((name, ids))));
                Vec::from_iter(
                    threads
                        .into_iter()
                        .map(|thread| thread.join().expect("it does not panic")),
                )
            });
            for ((name, ids), answer) in nodes.iter().zip(answers) {
                for id in ids {
                    let report = self.reports.entry(id.clone()).or_default();
                    let reason = match answer.as_ref().map(|results| results.get(id)) {
                        Ok(Some(Cancellation::Ended)) => {
                            has_ended = report.cancelled.insert(name.clone()) || has_ended;
                            continue;
                        }
                        Ok(Some(Cancellation::NotFound) | None) => continue,
                        Ok(Some(Cancellation::Survived)) => SURVIVED.into(),
                        Err(failure) => failure.to_string(),
                    };
                    report.failed.insert(name.clone(), reason);
                }
            }
        }
        Ok(has_ended)
    }

    fn log_in(
        &self,
        name: &str,
        ids: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, Cancellation>, Failure> {
        let mut login = self.args.ssh.log_in(self.client, name, "cancel")?;
        frame::write(
            &mut login.input,
            &Order::Cancel(ids.iter().cloned().collect()),
        )
        .ok();
        let answer = frame::read(&mut login.output);
        drop(login.input);
        match answer {
            Ok(Notice::Cancelled(results)) => {
                login.ssh.wait();
                Ok(results)
            }
            _ => Err(Failure::new(
                login.ssh.into_error("the connection was lost", &[]).reason,
            )),
        }
    }

    /// Records that a job's processes were ended on all nodes on which it was not known to have ended.
    fn record(&self, job: &JobTotals) {
        let (Some(launch), Some(report)) = (&job.launch, self.reports.get(&job.id)) else {
            return;
        };
        let has_ended = |name: &String| {
            let mut parts = launch.parts.iter();
            report.cancelled.contains(name)
                || parts.any(|p| p.node == *name && !p.state.is_active())
        };
        if report.cancelled.is_empty() || !nodes(job).iter().all(has_ended) {
            return;
        }
        let update = UpdateJob {
            id: launch.id.clone(),
            name: launch.name.clone(),
            user: Some(launch.user.clone()),
            request: launch.request,
            terms: launch.terms,
            submitted: Some(launch.submitted),
            seconds: peermon_runtime::now().since(launch.start).as_secs_f64(),
            nodes: launch.nodes.clone(),
            node_count: launch.node_count,
            failed: launch.node_count,
            outcome: Some(JobOutcome::cancelled()),
            ..UpdateJob::default()
        };
        // Without this record, the job is unknown until its node's daemon is back.
        self.client.call(&update).ok();
    }

    /// Reports what was ended, and fails if one of `jobs` may go on.
    fn conclude(mut self, jobs: &[JobTotals], output: &mut Output<'_>) -> Result<(), Failure> {
        let own_name = select::own_name(self.client).unwrap_or_default();
        for job in jobs {
            let is_open = self.is_open(job);
            let report = self.reports.entry(job.id.clone()).or_default();
            if job.state == JobState::Cancelled && !is_open {
                report.failed.clear();
                report.cancelled.extend(nodes(job));
            } else if is_open
                && report.failed.is_empty()
                && report.cancelled.len() < nodes(job).len().max(1)
            {
                let reason = match job.state {
                    _ if job.user != own_name => format!(
                        "it belongs to {}; only its owner and an admin can cancel it",
                        job.user
                    ),
                    JobState::Unknown if !job.detail.is_empty() => job.detail.clone(),
                    _ => "no daemon has confirmed its end; try again".into(),
                };
                let nodes = job.launch.as_ref().map(|launch| &*launch.nodes);
                let place = nodes
                    .filter(|nodes| !nodes.is_empty())
                    .unwrap_or(job.state.name());
                report.failed.insert(place.into(), reason);
            }
        }
        if self.reports.is_empty() && self.unanswered.is_empty() && !self.args.json {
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
        for (node, reason) in self.unanswered.iter().filter(|_| self.args.all) {
            errors.push(format!(
                "cannot cancel the jobs that wait at {node}: {reason}"
            ));
        }
        match errors.is_empty() {
            true => Ok(()),
            false => Err(Failure::new(errors.join("\n"))),
        }
    }
}

/// Returns the names of a job's nodes.
fn nodes(job: &JobTotals) -> Vec<String> {
    let set = job
        .launch
        .as_ref()
        .map(|launch| &launch.nodes)
        .filter(|set| !set.is_empty());
    set.and_then(|set| nodeset::unfold(set).ok())
        .unwrap_or_default()
}
