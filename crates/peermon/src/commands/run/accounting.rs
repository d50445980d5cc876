//! Reports the start and the end of a job, so that its nodes keep and release its grants.

use super::Args;
use crate::Failure;
use peermon_api::{BestNode, Connection, ConnectionExt, Error};
use peermon_collector::RunMarker;
use peermon_expr::nodeset;
use peermon_jobs::api::{
    JobOutcome, JobRequest, JobState, PartStep, PartUpdate, UpdateJob, UpdatedJob,
};
use peermon_model::Timestamp;
use std::collections::BTreeSet;
use std::time::Instant;

/// What the daemons have been told about a job, and what they have not.
pub(super) struct Accounting {
    /// The next report. Its parts have not been sent yet.
    update: UpdateJob,
    /// The IDs of the nodes on which this client holds a grant.
    holding: BTreeSet<String>,
    /// The worst outcome on a node so far.
    worst: Option<JobOutcome>,
    is_detached: bool,
    /// `false` if nothing is to be recorded.
    is_enabled: bool,
    started: Option<Instant>,
}

impl Accounting {
    /// Chooses the ID of a job.
    pub(super) fn new_id() -> Result<String, Failure> {
        let [a, b, c, d, ..] = crate::secret::random()?;
        Ok(format!("run-{:08x}", u32::from_be_bytes([a, b, c, d])))
    }

    pub(super) fn new(id: String, submitted: Option<Timestamp>, args: &Args) -> Self {
        let query = args.query();
        let program = || RunMarker::program_name(&args.command[0]);
        Accounting {
            update: UpdateJob {
                id,
                name: args.name.clone().unwrap_or_else(program),
                request: JobRequest {
                    cpus: query.cpus.unwrap_or(0),
                    memory: query.mem.unwrap_or(0.0) as u64,
                    gpus: query.gpu_count(),
                },
                submitted,
                node_count: query.n as u32,
                ..UpdateJob::default()
            },
            holding: BTreeSet::new(),
            worst: None,
            is_detached: false,
            is_enabled: args.uses_placement() || !args.no_job,
            started: None,
        }
    }

    pub(super) fn id(&self) -> &str {
        &self.update.id
    }

    pub(super) fn name(&self) -> &str {
        &self.update.name
    }

    pub(super) fn request(&self) -> JobRequest {
        self.update.request
    }

    /// Returns when the daemon first heard of the job, if it has.
    pub(super) fn submitted(&self) -> Option<Timestamp> {
        self.update.submitted
    }

    pub(super) fn set_submitted(&mut self, time: Timestamp) {
        self.update.submitted = Some(time);
    }

    /// Reports nothing from now on, because the caller may not.
    pub(super) fn disable(&mut self) {
        self.is_enabled = false;
    }

    /// Returns whether the job was left running on some node.
    pub(super) fn is_detached(&self) -> bool {
        self.is_detached
    }

    /// Takes the grants of the `new` nodes. The job also runs on the `others`.
    pub(super) fn start(
        &mut self,
        api: &dyn Connection,
        new: &[BestNode],
        others: &[BestNode],
    ) -> Result<UpdatedJob, Error> {
        let names = new.iter().chain(others).map(|node| node.name.as_str());
        self.update.nodes = nodeset::fold(names).text;
        self.update.node_count = (new.len() + others.len()) as u32;
        self.started.get_or_insert_with(Instant::now);
        self.flush(api)?;

        let mut start = self.report();
        start.parts = Vec::from_iter(new.iter().map(|node| part(&node.id, PartStep::Start)));
        self.holding.extend(new.iter().map(|node| node.id.clone()));
        self.send(api, &start)
    }

    /// Notes that the job has left a node before it started there.
    pub(super) fn leave(&mut self, node: &BestNode) {
        self.release(&node.id, JobOutcome::moved());
    }

    /// Notes that the job has ended on a node.
    pub(super) fn end(&mut self, node: &BestNode, outcome: JobOutcome) {
        self.update.failed += u32::from(outcome.state() != JobState::Finished);
        let worst = self.worst.as_ref();
        if worst.is_none_or(|worst| outcome.state() > worst.state()) {
            self.worst = Some(outcome.clone());
        }
        self.release(&node.id, outcome);
    }

    /// Notes that the job continues on a node, where the process `pid` waits for it.
    pub(super) fn detach(&mut self, node: &BestNode, pid: Option<u32>) {
        self.is_detached = true;
        self.holding.remove(&node.id);
        let detached = part(&node.id, PartStep::Detach);
        self.update.parts.push(PartUpdate { pid, ..detached });
    }

    pub(super) fn has_news(&self) -> bool {
        !self.update.parts.is_empty()
    }

    /// Sends what has been noted. After an error, the next report includes it.
    pub(super) fn flush(&mut self, api: &dyn Connection) -> Result<UpdatedJob, Error> {
        if !self.has_news() {
            return Ok(UpdatedJob::default());
        }
        let updated = self.send(api, &self.report())?;
        self.update.parts.clear();
        Ok(updated)
    }

    /// Returns the job's last report, in which `rest` is the outcome on the nodes that have none.
    pub(super) fn last_report(&self, rest: &JobOutcome) -> Option<UpdateJob> {
        let mut report = self.report();
        report.failed += self.holding.len() as u32;
        report
            .parts
            .extend(self.holding.iter().map(|node| PartUpdate {
                outcome: Some(rest.clone()),
                ..part(node, PartStep::End)
            }));
        // The nodes of a detached job record its end.
        let worst = self.worst.as_ref().filter(|_| self.holding.is_empty());
        report.outcome = (!self.is_detached).then(|| worst.unwrap_or(rest).clone());
        self.is_enabled.then_some(report)
    }

    /// Records the end of a job that has no nodes. Without the daemon, it is listed as lost.
    pub(super) fn give_up(&self, api: &dyn Connection, outcome: &JobOutcome) {
        if let Some(report) = self.last_report(outcome) {
            api.call(&report).ok();
        }
    }

    fn release(&mut self, node: &str, outcome: JobOutcome) {
        self.holding.remove(node);
        self.update.parts.push(PartUpdate {
            outcome: Some(outcome),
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
