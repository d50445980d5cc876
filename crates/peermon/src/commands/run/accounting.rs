//! Tells the daemon what a job's client does, so that its nodes keep and release its grants.

use super::{Args, surroundings};
use crate::Failure;
use data_encoding::HEXLOWER;
use peermon_api::{BestNode, Connection, ConnectionExt, Error, ExcludedNode};
use peermon_expr::nodeset;
use peermon_jobs::api::{
    JobOutcome, JobRequest, JobScope, JobState, PartStep, PartUpdate, Setback, UpdateJob,
    UpdatedJob,
};
use peermon_model::Timestamp;
use peermon_supervisor::ProcessId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// What the daemons have been told about a job, and what they have not.
pub(super) struct Accounting {
    /// The next report. Its parts have not been sent yet.
    update: UpdateJob,
    /// The IDs of the nodes on which the job has a grant, and has neither ended nor been left.
    holding: BTreeSet<String>,
    /// Those of them on which a supervisor may have started it.
    released: BTreeSet<String>,
    /// The nodes on which it could not start, with the last reasons, by name.
    setbacks: BTreeMap<String, ExcludedNode>,
    /// The worst outcome on a node so far.
    worst: Option<JobOutcome>,
    /// Whether only a node will know how the job has ended there.
    is_left: bool,
    /// `false` if nothing is to be recorded.
    is_enabled: bool,
    created: Instant,
    started: Option<Instant>,
}

impl Accounting {
    /// Chooses the ID of a job.
    pub(super) fn new_id() -> Result<String, Failure> {
        let [a, b, c, d, ..] = crate::secret::random()?;
        Ok(format!("run-{:08x}", u32::from_be_bytes([a, b, c, d])))
    }

    /// Creates the record of a job, which has a `scope` if it has supervisors.
    pub(super) fn new(
        id: String,
        submitted: Option<Timestamp>,
        scope: Option<JobScope>,
        args: &Args,
    ) -> Self {
        let query = args.query();
        let program = || surroundings::program_name(&args.command[0].to_string_lossy());
        Accounting {
            update: UpdateJob {
                id,
                name: args.name.clone().unwrap_or_else(program),
                request: JobRequest {
                    cpus: query.cpus.unwrap_or(0),
                    memory: query.mem.unwrap_or(0.0) as u64,
                    gpus: args.gpu_share.map_or(query.gpu_count(), |_| 0),
                    gpu_share: args.gpu_share.unwrap_or(0.0) as u64,
                },
                terms: args.terms(),
                submitted,
                node_count: query.n as u32,
                client: Some(ProcessId::current()),
                scope,
                ..UpdateJob::default()
            },
            holding: BTreeSet::new(),
            released: BTreeSet::new(),
            setbacks: BTreeMap::new(),
            worst: None,
            is_left: false,
            is_enabled: args.uses_placement() || !args.no_job,
            created: Instant::now(),
            started: None,
        }
    }

    /// Returns what every report says about the job.
    pub(super) fn job(&self) -> &UpdateJob {
        &self.update
    }

    /// Returns the nodes on which the job could not start, by name.
    pub(super) fn setbacks(&self) -> &BTreeMap<String, ExcludedNode> {
        &self.setbacks
    }

    pub(super) fn id(&self) -> &str {
        &self.update.id
    }

    /// Returns the time since this process has got the job.
    pub(super) fn age(&self) -> Duration {
        self.created.elapsed()
    }

    pub(super) fn set_submitted(&mut self, time: Timestamp) {
        self.update.submitted = Some(time);
    }

    /// Reports nothing from now on, because the caller may not.
    pub(super) fn disable(&mut self) {
        self.is_enabled = false;
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Takes the grants of the `new` nodes. The job also runs on the `others`. Returns the secret for
    /// the supervisors on the new ones, with the answer.
    pub(super) fn start(
        &mut self,
        api: &dyn Connection,
        new: &[BestNode],
        others: &[BestNode],
    ) -> Result<(Option<String>, UpdatedJob), Error> {
        self.flush(api)?;
        let names = new.iter().chain(others).map(|node| node.name.as_str());
        self.update.nodes = nodeset::fold(names).text;
        self.update.node_count = (new.len() + others.len()) as u32;
        if others.is_empty() {
            self.started = Some(Instant::now());
        }
        self.holding.extend(new.iter().map(|node| node.id.clone()));

        let secret = crate::secret::random().map_err(|e| Error::Unavailable(e.to_string()))?;
        let start = UpdateJob {
            parts: Vec::from_iter(new.iter().map(|node| part(&node.id, PartStep::Start))),
            attempt: self
                .update
                .scope
                .as_ref()
                .map(|_| HEXLOWER.encode(&secret[..16])),
            ..self.report()
        };
        let updated = self.send(api, &start)?;
        Ok((start.attempt.filter(|_| self.is_enabled), updated))
    }

    /// Sends the same step for these nodes at once, after what has been noted.
    pub(super) fn ask<'a>(
        &mut self,
        api: &dyn Connection,
        step: PartStep,
        nodes: impl IntoIterator<Item = &'a BestNode>,
    ) -> Result<UpdatedJob, Error> {
        let mut report = self.report();
        report
            .parts
            .extend(nodes.into_iter().map(|node| part(&node.id, step)));
        let updated = self.send(api, &report)?;
        self.update.parts.clear();
        Ok(updated)
    }

    /// Notes that the job has left a node before it started there.
    pub(super) fn leave(&mut self, node: &BestNode, setback: Option<Setback>) {
        if let Some(setback) = &setback {
            let excluded = ExcludedNode {
                name: node.name.clone(),
                id: node.id.clone(),
                reason: format!("the job could not start there: {}", setback.reason),
            };
            self.setbacks.insert(node.name.clone(), excluded);
        }
        self.release(&node.id, JobOutcome::moved(), setback);
        if self.holding.is_empty() && self.worst.is_none() && !self.is_left {
            self.update.nodes.clear();
            self.started = None;
        }
    }

    /// Notes that a node's supervisor is told to start the job.
    pub(super) fn set_released(&mut self, node: &BestNode) {
        self.released.insert(node.id.clone());
    }

    /// Notes that the job has started on a node.
    pub(super) fn set_started(&mut self, node: &BestNode) {
        self.update.parts.push(part(&node.id, PartStep::Detach));
    }

    /// Notes that the job must end on a node, because it has failed on another.
    pub(super) fn abort(&mut self, node: &BestNode) {
        self.update.parts.push(part(&node.id, PartStep::Abort));
    }

    /// Notes that this process will not learn how the job ends on a node.
    pub(super) fn set_left(&mut self, node: &BestNode) {
        self.is_left = true;
        self.holding.remove(&node.id);
        self.released.remove(&node.id);
    }

    /// Notes that the job has ended on a node.
    pub(super) fn end(&mut self, node: &BestNode, outcome: JobOutcome, setback: Option<Setback>) {
        self.update.failed += u32::from(outcome.state() != JobState::Finished);
        let worst = self.worst.as_ref();
        if worst.is_none_or(|worst| outcome.severity() > worst.severity()) {
            self.worst = Some(outcome.clone());
        }
        self.release(&node.id, outcome, setback);
    }

    pub(super) fn has_news(&self) -> bool {
        !self.update.parts.is_empty()
    }

    /// Sends what has been noted. After an error, the next report includes it.
    pub(super) fn flush(&mut self, api: &dyn Connection) -> Result<(), Error> {
        if self.has_news() {
            self.ask(api, PartStep::Renew, [])?;
        }
        Ok(())
    }

    /// Returns the job's last report, in which `rest` is the outcome on the nodes that have none.
    pub(super) fn last_report(&self, rest: &JobOutcome) -> Option<UpdateJob> {
        let mut report = self.report();
        if self.started.is_none() {
            report.seconds = self.age().as_secs_f64();
        }
        report.failed += self.holding.len() as u32;
        report
            .parts
            .extend(self.holding.iter().map(|node| PartUpdate {
                outcome: Some(rest.clone()),
                ..part(node, PartStep::End)
            }));
        // A job that may still be running has its outcome from its nodes.
        let is_known = !self.is_left && self.released.is_empty();
        let worst = self.worst.as_ref().filter(|_| self.holding.is_empty());
        report.outcome = is_known.then(|| worst.unwrap_or(rest).clone());
        self.is_enabled.then_some(report)
    }

    /// Records the end of a job that has not started. Without the daemon, it is listed as lost.
    pub(super) fn give_up(&self, api: &dyn Connection, outcome: &JobOutcome) {
        if let Some(report) = self.last_report(outcome) {
            api.call(&report).ok();
        }
    }

    fn release(&mut self, node: &str, outcome: JobOutcome, setback: Option<Setback>) {
        self.holding.remove(node);
        self.released.remove(node);
        // The daemon passes the parts of one report on in any order.
        self.update.parts.retain(|part| part.node != node);
        self.update.parts.push(PartUpdate {
            outcome: Some(outcome),
            setback,
            ..part(node, PartStep::End)
        });
    }

    fn report(&self) -> UpdateJob {
        UpdateJob {
            seconds: self.started.map_or(0.0, |at| at.elapsed().as_secs_f64()),
            ..self.update.clone()
        }
    }

    fn send(&self, api: &dyn Connection, update: &UpdateJob) -> Result<UpdatedJob, Error> {
        match self.is_enabled {
            true => api.call(update),
            false => Ok(UpdatedJob::default()),
        }
    }
}

pub(super) fn part(node: &str, step: PartStep) -> PartUpdate {
    PartUpdate {
        node: node.into(),
        step,
        ..PartUpdate::default()
    }
}
