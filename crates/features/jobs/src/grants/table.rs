//! The one table of what this node has granted: CPUs, memory and GPUs. It does no I/O.
//!
//! | Stage of a part | Begins when | Lasts |
//! | --- | --- | --- |
//! | Offered | The submitting daemon asks | Until the client takes it, or [`OFFER_TIME`] |
//! | Taken | The client is about to log in | While the client renews it |
//! | Supervised | The supervisor reports | Until that reports the end, or all its processes are gone |
//! | Unsupervised | The client of `--no-job` takes it | While the client renews it |
//! | Ended | | Until it is one of the oldest, so that late questions get the true answer |

#[cfg(test)]
mod tests;

use super::holdings;
use super::pool::GrantPool;
use crate::launch::{key, to_launch};
use peermon_api::Error;
use peermon_api::gpus::{AssignedGpu, GpuStatus};
use peermon_api::workloads::{JobProcess, LocalJob};
use peermon_job_report::{JobEnding, JobOutcome, JobRequest, JobState, Launch, Usage};
use peermon_model::{Instant, Resources, Timestamp};
use peermon_node::turns::Ticket;
use peermon_placement::{GrantSummary, Machine};
use peermon_supervisor::ProcessId;
use peermon_supervisor::daemon::{Report, Verdict};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The jobs on one node. Only jobs that ask for nothing can reach it.
const JOBS_MAX: usize = 4096;
/// The ended jobs that are remembered.
const ENDED_MAX: usize = 2048;
/// The submitting daemon withdraws an offer sooner, unless it has died.
const OFFER_TIME: Duration = Duration::from_secs(12);
/// Three times the interval at which a client renews its grants.
const LEASE_TIME: Duration = Duration::from_secs(30);
/// The lease of a job that runs without a supervisor. It covers a restart of the client's daemon.
const UNSUPERVISED_LEASE_TIME: Duration = Duration::from_mins(2);
/// The time that a supervisor has to connect again, if its process cannot be found.
const RECONNECT_TIME: Duration = Duration::from_secs(10);

/// The present, for one change of the table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub(super) now: Instant,
    pub(super) time: Timestamp,
    pub(super) machine: Machine,
}

/// This node's part of a job, as it is saved.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Part {
    /// Its state is [`JobState::Waiting`] while the grant is only an offer.
    pub(super) launch: Launch,
    gpus: Vec<AssignedGpu>,
    /// Whether the job is for named nodes, and so has no grant. It counts like any other program, or
    /// a command for all nodes would change the record of each.
    is_named: bool,
    /// What the job's supervisor must present. `None` if the job has none.
    attempt: Option<String>,
    supervisor: Option<Supervisor>,
    /// The process that waits for a detached job without a supervisor.
    pid: Option<u32>,
    /// The boot in which the grant was taken, or empty.
    boot: String,
    is_cancelled: bool,
    /// Whether it must end, because the job has failed on another node.
    is_aborted: bool,
    /// Whether its client was about to start all parts.
    #[serde(skip)]
    is_ready: bool,
    /// Whether that client then fell silent before it started this one. The others would wait for it for ever.
    is_deserted: bool,
    #[serde(skip)]
    expiry: Instant,
    #[serde(skip)]
    connections: u32,
    /// Whether the job's processes are measured now, or `None` if they never were.
    #[serde(skip)]
    is_measured: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Supervisor {
    process: ProcessId,
    uid: u32,
    group: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Offered,
    Taken,
    Supervised,
    Unsupervised,
}

impl Part {
    pub(super) fn key(&self) -> String {
        key(&self.launch)
    }

    /// Returns the stage, or for a part that has ended, its last.
    fn stage(&self) -> Stage {
        match (&self.attempt, &self.supervisor) {
            _ if self.launch.state == JobState::Waiting => Stage::Offered,
            (None, _) => Stage::Unsupervised,
            (Some(_), None) => Stage::Taken,
            (Some(_), Some(_)) => Stage::Supervised,
        }
    }

    fn lease_time(&self) -> Duration {
        match self.stage() {
            Stage::Offered => OFFER_TIME,
            Stage::Taken => LEASE_TIME,
            Stage::Unsupervised if self.pid.is_none() => UNSUPERVISED_LEASE_TIME,
            Stage::Supervised | Stage::Unsupervised => RECONNECT_TIME,
        }
    }

    /// Returns whether it has failed in a way that ends the job's other parts.
    pub(super) fn ends_others(&self) -> bool {
        let mut outcome = self.launch.outcome.iter();
        self.launch.terms.coupled
            && (self.stage() == Stage::Supervised || self.is_deserted)
            && outcome.any(JobOutcome::ends_other_parts)
    }

    /// Returns what its supervisor must be told to end the running job.
    fn ending_verdict(&self) -> Option<Verdict> {
        let aborted = self.is_aborted.then_some(Verdict::Abort);
        self.is_cancelled.then_some(Verdict::Cancel).or(aborted)
    }

    fn to_local(&self) -> LocalJob {
        LocalJob {
            id: self.launch.id.clone(),
            name: self.launch.name.clone(),
            user: self.launch.user.clone(),
            cpus: self.launch.request.cpus,
            memory: self.launch.request.memory,
            gpus: self.gpus.clone(),
            gpu_share: self.launch.request.gpu_share,
            // The time limit counts from the supervisor's start.
            deadline: self.launch.deadline().filter(|_| self.supervisor.is_some()),
            process: self.supervisor.as_ref().map(|supervisor| JobProcess {
                pid: supervisor.process.pid,
                uid: supervisor.uid,
            }),
        }
    }

    fn has_ending(&self, kind: JobEnding) -> bool {
        self.launch.outcome.iter().any(|o| o.kind == kind)
    }
}

/// What the caller of the table must do.
#[derive(Debug)]
pub(super) enum Effect {
    Save(Box<Part>),
    /// The part with this key need not be saved any more.
    Forget(String),
    /// Store this as an event.
    Record(Box<Launch>),
    /// End the other parts of this job.
    Abort(Box<Launch>),
}

/// How to find out whether a job without a connected supervisor still runs.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Probe {
    /// Look for the supervisor, and for this process group.
    Supervisor(ProcessId, Option<u32>),
    /// Look at the process that waits for the job with this ID.
    Waiter(u32, String),
}

/// The result of a [`Probe`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sighting {
    Running,
    Exited(i32),
    Absent,
}

/// The jobs of this node, by [`key`].
#[derive(Debug, Default)]
pub(super) struct Table {
    boot: String,
    pool: GrantPool,
    active: BTreeMap<String, Part>,
    ended: BTreeMap<String, Part>,
    effects: Vec<Effect>,
}

impl Table {
    /// Creates the table of a daemon that starts in the boot `boot`, with the parts that were saved.
    pub(super) fn new(at: &Moment, boot: &str, saved: Vec<Part>) -> Table {
        let mut table = Table {
            boot: boot.into(),
            ..Table::default()
        };
        for mut part in saved.into_iter().filter(|part| part.launch.is_valid()) {
            let key = part.key();
            let has_rebooted = !part.boot.is_empty() && part.boot != boot;
            if part.launch.outcome.is_some() {
                // The other nodes may not have heard of it.
                let unsent = part.ends_others().then(|| part.launch.clone().into());
                table.effects.extend(unsent.map(Effect::Abort));
                table.remember(part);
            } else if has_rebooted && part.stage() == Stage::Taken {
                // The job may have gone to another node, or have started without this daemon.
                table.effects.push(Effect::Forget(key));
            } else {
                part.expiry = at.now + part.lease_time();
                table.restore(at, part);
                if has_rebooted {
                    table.end(at, &key, JobOutcome::lost("its node rebooted"));
                }
            }
        }
        table
    }

    /// Sets resources aside for a job. Returns the grant's serial number, and the job's GPUs.
    pub(super) fn offer(
        &mut self,
        at: &Moment,
        ticket: &Ticket,
        gpus: &[GpuStatus],
    ) -> Result<(u32, Vec<AssignedGpu>), Error> {
        let launch = to_launch(ticket, at.time);
        let key = key(&launch);
        self.check_room(&key)?;

        // The job's earlier offer may still be here.
        let earlier = self.active.get(&key);
        let gpus = match earlier.filter(|part| part.launch.request == launch.request) {
            Some(part) => part.gpus.clone(),
            None => holdings::pick(&self.jobs(), gpus, &ticket.query)?,
        };
        self.end(at, &key, JobOutcome::moved());
        let request = to_resources(launch.request);
        let granted = self
            .pool
            .grant(at.now, &key, &launch.user, request, &at.machine);
        granted.map_err(|shortage| Error::Conflict(shortage.to_string()))?;

        let part = Part {
            launch,
            gpus: gpus.clone(),
            expiry: at.now + OFFER_TIME,
            ..Part::default()
        };
        self.active.insert(key, part);
        debug_assert!(
            !holdings::has_conflict(&self.jobs()),
            "a GPU is granted twice"
        );
        Ok((self.pool.serial(), gpus))
    }

    /// Gives a job its offer. A job for named nodes asks for nothing, and needs none.
    pub(super) fn take(
        &mut self,
        at: &Moment,
        launch: Launch,
        attempt: Option<String>,
    ) -> Result<(), Error> {
        let key = key(&launch);
        self.check_room(&key)?;
        if !self.active.contains_key(&key) && launch.request == JobRequest::default() {
            let part = Part {
                is_named: true,
                ..Part::default()
            };
            self.active.insert(key.clone(), part);
        }

        let part = self.active.get_mut(&key).ok_or_else(expired)?;
        part.launch = Launch {
            // It has what was offered, whatever its client says now.
            request: part.launch.request,
            state: JobState::Running,
            start: at.time,
            end: at.time,
            reported: 1,
            failed: 0,
            outcome: None,
            ..launch
        };
        part.attempt = attempt;
        part.boot.clone_from(&self.boot);
        part.expiry = at.now + part.lease_time();
        self.effects.push(Effect::Save(part.clone().into()));
        if part.stage() == Stage::Unsupervised {
            self.effects
                .push(Effect::Record(part.launch.clone().into()));
        }
        self.ended.remove(&key);
        Ok(())
    }

    /// Notes that a job's client is still there. `pid` is the process that waits for a detached job
    /// without a supervisor.
    pub(super) fn renew(
        &mut self,
        at: &Moment,
        launch: &Launch,
        pid: Option<u32>,
    ) -> Result<(), Error> {
        let key = key(launch);
        let Some(part) = self.active.get_mut(&key) else {
            let has_run = self
                .ended
                .get(&key)
                .is_some_and(|part| part.stage() == Stage::Supervised);
            return if has_run { Ok(()) } else { Err(expired()) };
        };
        // Another of the job's nodes may have been replaced.
        if !launch.nodes.is_empty() {
            part.launch.nodes.clone_from(&launch.nodes);
            part.launch.setbacks.clone_from(&launch.setbacks);
        }
        if pid.is_some() && part.stage() == Stage::Unsupervised {
            part.pid = pid;
            self.effects.push(Effect::Save(part.clone().into()));
        }
        part.expiry = at.now + part.lease_time();
        Ok(())
    }

    /// Notes that a job's client is about to start its parts.
    pub(super) fn set_ready(&mut self, key: &str) {
        if let Some(part) = self.active.get_mut(key) {
            part.is_ready = true;
        }
    }

    /// Returns whether `failed`, the record of another node, is of a part that has been replaced without knowing it.
    pub(super) fn has_replaced(&self, failed: &Launch) -> bool {
        let own = self.active.get(&key(failed));
        failed.has_ending(JobEnding::NotStarted)
            && own.is_some_and(|own| own.launch.nodes != failed.nodes)
    }

    /// Takes the outcome that a job's client reports. A supervisor knows better, so the client can only cancel its job.
    pub(super) fn release(
        &mut self,
        at: &Moment,
        key: &str,
        outcome: JobOutcome,
    ) -> Result<(), Error> {
        let is_cancel = outcome.kind == JobEnding::Cancelled;
        if is_cancel && let Some(part) = self.ended.get_mut(key).filter(|p| p.launch.has_moved()) {
            part.is_cancelled = true;
            let part = part.clone();
            self.finish(at.time, part, outcome);
            return Ok(());
        }

        let part = self.active.get_mut(key).ok_or_else(expired)?;
        part.is_cancelled |= is_cancel;
        match part.stage() {
            Stage::Supervised => self.effects.push(Effect::Save(part.clone().into())),
            _ => self.end(at, key, outcome),
        }
        Ok(())
    }

    /// Makes sure that a job will not start here. Returns `false` if it has, or if that is not known.
    pub(super) fn withdraw(&mut self, at: &Moment, key: &str) -> bool {
        if self
            .active
            .get(key)
            .is_some_and(|p| p.stage() == Stage::Taken)
        {
            self.end(at, key, JobOutcome::moved());
        }
        let ended = self.ended.get(key);
        ended.is_some_and(|part| part.launch.has_moved() || part.stage() == Stage::Taken)
    }

    /// Cancels the running jobs with this ID, of `user` if that is given. One that has not started is
    /// left to its submitting daemon, which would otherwise give it another node.
    pub(super) fn cancel(&mut self, id: &str, user: Option<&str>) -> bool {
        let mut is_found = false;
        for part in self.active.values_mut().filter(|part| part.launch.id == id) {
            let is_running = matches!(part.stage(), Stage::Supervised | Stage::Unsupervised);
            if is_running && !part.is_cancelled && user.is_none_or(|user| part.launch.user == user)
            {
                part.is_cancelled = true;
                self.effects.push(Effect::Save(part.clone().into()));
                is_found = true;
            }
        }
        is_found
    }

    /// Ends a part because its job has failed on another node. Returns whether that is news.
    pub(super) fn abort(&mut self, key: &str) -> bool {
        let Some(part) = self
            .active
            .get_mut(key)
            .filter(|part| !part.is_aborted && part.stage() != Stage::Offered)
        else {
            return false;
        };
        part.is_aborted = true;
        self.effects.push(Effect::Save(part.clone().into()));
        true
    }

    /// Returns the key of the part on which a supervisor may report.
    pub(super) fn find(&self, report: &Report) -> Option<String> {
        let tables = [&self.active, &self.ended].into_iter();
        let mut parts = tables.flat_map(|parts| {
            let from = parts.range(report.id.clone()..);
            from.take_while(|(_, part)| part.launch.id == report.id)
        });
        let (key, part) = parts.find(|(_, part)| part.attempt.as_ref() == Some(&report.attempt))?;
        let is_replaced = part.launch.outcome.is_some() && self.active.contains_key(key);
        let first = part.supervisor.as_ref().map(|first| &first.process);
        (!is_replaced && first.is_none_or(|first| *first == report.supervisor)).then(|| key.clone())
    }

    /// Takes a report of the user `uid`, and returns the answer. Its effects must be saved before that is sent.
    pub(super) fn handle_report(&mut self, at: &Moment, report: &Report, uid: u32) -> Verdict {
        let Some(key) = self.find(report) else {
            return Verdict::Unknown;
        };
        if let Some(ended) = self
            .ended
            .get(&key)
            .filter(|_| !self.active.contains_key(&key))
        {
            let is_own_word =
                ended.stage() == Stage::Supervised && !ended.has_ending(JobEnding::Lost);
            let is_repeated = report.outcome.is_some() && report.outcome == ended.launch.outcome;
            match (report.group, &report.outcome) {
                (None, None) if ended.is_cancelled => return Verdict::Cancel,
                (None, None) => return Verdict::Unknown,
                (Some(_), _) if !is_own_word && !is_repeated => self.revive(at, &key),
                _ => return Verdict::Saved,
            }
        }

        let part = self
            .active
            .get_mut(&key)
            .expect("it is active or was revived");
        let before = |seconds| at.time - Duration::try_from_secs_f64(seconds).unwrap_or_default();
        let supervisor = Some(Supervisor {
            process: report.supervisor.clone(),
            uid,
            group: report.group,
        });
        if part.supervisor.is_none() {
            if Launch::can_hold(&report.output) {
                part.launch.output.clone_from(&report.output);
            }
            part.launch.start =
                before(report.seconds).clamp(part.launch.start, at.time.max(part.launch.start));
            part.launch.end = part.launch.end.max(part.launch.start);
            self.effects
                .push(Effect::Record(part.launch.clone().into()));
        }
        if part.supervisor != supervisor {
            part.supervisor = supervisor;
            self.effects.push(Effect::Save(part.clone().into()));
        }
        part.expiry = at.now + RECONNECT_TIME;

        match report
            .outcome
            .clone()
            .filter(|outcome| Launch::can_hold(&outcome.text))
        {
            Some(outcome) => {
                let time = before(report.seconds_since_end);
                self.end(&Moment { time, ..*at }, &key, outcome);
                Verdict::Saved
            }
            // Only a job that has started can end with an outcome.
            None if report.group.is_none() && !part.is_cancelled => Verdict::Proceed,
            None => part.ending_verdict().unwrap_or(Verdict::Proceed),
        }
    }

    /// Notes that a supervisor has connected, or that its connection has closed.
    pub(super) fn handle_connection(&mut self, now: Instant, key: &str, is_open: bool) {
        if let Some(part) = self.active.get_mut(key) {
            part.connections = part
                .connections
                .saturating_add_signed(if is_open { 1 } else { -1 });
            part.expiry = now + part.lease_time();
        }
    }

    /// Takes what each job uses, by ID, and ends the leases that have expired. Returns the probes
    /// that are due. Call it about every second until [`Table::is_idle`].
    pub(super) fn handle_tick(
        &mut self,
        at: &Moment,
        usage: &BTreeMap<String, Usage>,
    ) -> Vec<(String, Probe)> {
        let mut expired = Vec::new();
        let mut probes = Vec::new();
        for (key, part) in &mut self.active {
            let used = usage.get(&part.launch.id).map(|usage| Resources {
                cpus: usage.cpus,
                mem: usage.memory,
                gpus: 0.0,
            });
            self.pool.handle_usage(key, used);
            part.is_measured = used.map(|_| true).or(part.is_measured.map(|_| false));

            if let Some(pid) = part.pid {
                probes.push((key.clone(), Probe::Waiter(pid, part.launch.id.clone())));
            } else if part.expiry > at.now || part.connections > 0 || used.is_some() {
                continue;
            } else if let Some(Supervisor { process, group, .. }) = &part.supervisor {
                // Zombies keep a group alive, and the measurement knows which processes those are.
                let group = group.filter(|_| part.is_measured.is_none());
                probes.push((key.clone(), Probe::Supervisor(process.clone(), group)));
            } else if part.stage() == Stage::Unsupervised {
                expired.push((key.clone(), JobOutcome::lost("its client stopped")));
            } else if part.is_ready && part.launch.terms.coupled {
                part.is_deserted = true;
                expired.push((key.clone(), JobOutcome::not_started("its client stopped")));
            } else {
                expired.push((key.clone(), JobOutcome::moved()));
            }
        }

        for (key, outcome) in expired {
            self.end(at, &key, outcome);
        }
        self.pool.handle_tick(at.now, &at.machine);
        probes
    }

    /// Takes the result of a probe.
    pub(super) fn handle_sighting(&mut self, at: &Moment, key: &str, sighting: Sighting) {
        let Some(part) = self
            .active
            .get_mut(key)
            .filter(|part| part.connections == 0)
        else {
            return;
        };
        match sighting {
            Sighting::Running => part.expiry = at.now + RECONNECT_TIME / 2,
            Sighting::Exited(status) => self.end(at, key, JobOutcome::exited(status)),
            Sighting::Absent if part.expiry > at.now => {}
            Sighting::Absent => {
                let reason = "its processes were killed, or its node restarted";
                self.end(at, key, JobOutcome::lost(reason));
            }
        }
    }

    pub(super) fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Returns the verdict that ends a running job, if it must end.
    pub(super) fn ending_verdict(&self, key: &str) -> Option<Verdict> {
        self.active.get(key)?.ending_verdict()
    }

    /// Returns whether a job has no grant, so that nothing depends on its being saved.
    pub(super) fn is_named(&self, key: &str) -> bool {
        self.active.get(key).is_some_and(|part| part.is_named)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.active.is_empty() && self.pool.is_idle()
    }

    /// Returns what the node's record should say, or `None` if it is idle.
    pub(super) fn summary(&self) -> Option<GrantSummary> {
        let mut summary = self.pool.summary()?;
        holdings::complete(&mut summary, &self.jobs());
        Some(summary)
    }

    /// Returns the jobs that hold something.
    pub(super) fn jobs(&self) -> Vec<LocalJob> {
        self.active.values().map(Part::to_local).collect()
    }

    /// Returns the records of the jobs that have taken their grants, as of `time`.
    pub(super) fn records(&self, time: Timestamp) -> Vec<Launch> {
        let taken = self.active.values().filter(|p| p.stage() != Stage::Offered);
        let launches = taken.chain(self.ended.values()).map(|part| &part.launch);
        let current = |launch: &Launch| Launch {
            end: if launch.outcome.is_some() {
                launch.end
            } else {
                time.max(launch.end)
            },
            ..launch.clone()
        };
        launches.map(current).collect()
    }

    fn check_room(&self, key: &str) -> Result<(), Error> {
        let has_run = |part: &Part| match part.stage() {
            Stage::Supervised => !part.launch.has_moved(),
            Stage::Unsupervised => part.launch.outcome.is_none(),
            Stage::Offered | Stage::Taken => false,
        };
        if self
            .active
            .get(key)
            .or(self.ended.get(key))
            .is_some_and(has_run)
        {
            return Err(Error::Conflict("the job has already started there".into()));
        }
        if self.active.len() >= JOBS_MAX {
            return Err(Error::Conflict(format!("it has {JOBS_MAX} jobs")));
        }
        Ok(())
    }

    /// Adds a part whether or not it fits, because its job is already running.
    fn restore(&mut self, at: &Moment, part: Part) {
        let key = part.key();
        if !part.is_named {
            let request = to_resources(part.launch.request);
            self.pool
                .restore(at.now, &key, &part.launch.user, request, &at.machine);
        }
        self.active.insert(key, part);
    }

    /// Takes back an end that this node only assumed.
    fn revive(&mut self, at: &Moment, key: &str) {
        let mut part = self.ended.remove(key).expect("the caller has found it");
        part.launch.state = JobState::Running;
        part.launch.outcome = None;
        part.launch.failed = 0;
        // The later of two records counts.
        part.launch.end = at.time.max(part.launch.end) + Duration::from_micros(1);
        part.supervisor = None;
        let jobs = self.jobs();
        part.gpus
            .retain(|gpu| holdings::on(&jobs, gpu).next().is_none());
        self.restore(at, part);
    }

    /// Releases a job's grant, if it has one.
    fn end(&mut self, at: &Moment, key: &str, outcome: JobOutcome) {
        let Some(part) = self.active.remove(key) else {
            return;
        };
        self.pool.release(at.now, key, &at.machine);
        if part.stage() != Stage::Offered {
            self.finish(at.time, part, outcome);
        }
    }

    fn finish(&mut self, time: Timestamp, mut part: Part, outcome: JobOutcome) {
        let is_cancelled = part.is_cancelled && outcome.state() != JobState::Finished;
        let outcome = match is_cancelled && outcome.kind != JobEnding::Cancelled {
            true => JobOutcome::cancelled(),
            false => outcome,
        };
        part.connections = 0;
        part.launch.finish(time.max(part.launch.end), outcome);
        part.launch.failed = u32::from(part.launch.state != JobState::Finished);

        // The start of a part that was only taken has no record to correct.
        if !part.launch.has_moved() || part.stage() != Stage::Taken {
            self.effects
                .push(Effect::Record(part.launch.clone().into()));
        }
        self.effects.push(Effect::Save(part.clone().into()));
        if part.ends_others() {
            self.effects.push(Effect::Abort(part.launch.clone().into()));
        }
        self.remember(part);
    }

    fn remember(&mut self, part: Part) {
        debug_assert!(part.launch.outcome.is_some());
        self.ended.insert(part.key(), part);
        if self.ended.len() > ENDED_MAX {
            let oldest = self.ended.values().min_by_key(|part| part.launch.end);
            let key = oldest.expect("there are parts").key();
            self.ended.remove(&key);
            self.effects.push(Effect::Forget(key));
        }
    }
}

fn expired() -> Error {
    Error::NotFound("its grant has expired".into())
}

fn to_resources(request: JobRequest) -> Resources {
    Resources {
        cpus: request.cpus.into(),
        mem: request.memory as f64,
        gpus: request.gpus.into(),
    }
}
