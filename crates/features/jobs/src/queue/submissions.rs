//! The saved record of each job that was submitted through this daemon. It does no I/O.
//!
//! A job is open until its nodes follow it, or it ends. A job whose client is only silent stays open,
//! so it can be listed and cancelled. One that is closed never starts afterwards.

use crate::launch::key;
use peermon_job_report::{JobOutcome, JobState, Launch};
use peermon_model::{Instant, Timestamp};
use peermon_supervisor::ProcessId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The cancelled jobs that are remembered, for clients that were not connected then.
const CANCELLED_MAX: usize = 8192;
/// The other jobs that are remembered.
const CLOSED_MAX: usize = 2048;
/// The silence after which a client's process is looked for.
const PROBE_AFTER: Duration = Duration::from_secs(3);
/// The silence after which a client on another machine is given up.
const REMOTE_CLIENT_TIME: Duration = Duration::from_mins(10);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Submission {
    pub(super) launch: Launch,
    stage: Stage,
    /// The client, if it is a process on this machine.
    client: Option<ProcessId>,
    /// The IDs of the nodes on which the job is starting.
    starting: BTreeSet<String>,
    is_cancelled: bool,
    #[serde(skip)]
    heard: Instant,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Stage {
    #[default]
    Waiting,
    /// Its client logs in to its nodes. It may have to wait again.
    Starting,
    /// Its nodes follow it. A job without a supervisor may still ask for another node.
    Started,
    Closed,
}

impl Submission {
    pub(super) fn key(&self) -> String {
        key(&self.launch)
    }

    fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Waiting | Stage::Starting)
    }
}

/// Why a job may neither wait nor start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Cancelled,
    Ended,
}

/// What [`Submissions::cancel`] has done to a job.
#[derive(Debug, PartialEq)]
pub(super) enum Cancelled {
    /// It was waiting, and has ended.
    Waiting(Launch),
    /// It is starting on the nodes with these IDs, which must be told.
    Starting(Launch, BTreeSet<String>),
}

/// The jobs, by [`key`].
#[derive(Debug, Default)]
pub(super) struct Submissions {
    jobs: BTreeMap<String, Submission>,
    /// The keys of the jobs that have changed or were removed.
    changed: BTreeSet<String>,
}

impl Submissions {
    pub(super) fn new(now: Instant, saved: Vec<Submission>) -> Submissions {
        let valid = saved.into_iter().filter(|job| job.launch.is_valid());
        let jobs = valid.map(|job| (job.key(), Submission { heard: now, ..job }));
        Submissions {
            jobs: jobs.collect(),
            changed: BTreeSet::new(),
        }
    }

    /// Checks that the job of `launch` may still wait or start.
    pub(super) fn check(&self, launch: &Launch) -> Result<(), Refusal> {
        match self.jobs.get(&key(launch)) {
            Some(job) if job.is_cancelled => Err(Refusal::Cancelled),
            Some(job) if job.stage == Stage::Closed => Err(Refusal::Ended),
            None if self.may_have_forgotten(launch.submitted) => Err(Refusal::Ended),
            _ => Ok(()),
        }
    }

    /// Notes that a job waits. Call [`Submissions::check`] first.
    pub(super) fn handle_wait(&mut self, now: Instant, launch: &Launch, client: Option<ProcessId>) {
        let known = self.jobs.get_mut(&key(launch));
        match known.filter(|job| job.stage == Stage::Waiting && job.client == client) {
            Some(job) => job.heard = now,
            None => self
                .replace(now, launch, Stage::Waiting, client)
                .starting
                .clear(),
        }
    }

    /// Notes that a job is about to start on `nodes`. Call [`Submissions::check`] first.
    pub(super) fn handle_start(
        &mut self,
        now: Instant,
        launch: &Launch,
        client: Option<ProcessId>,
        supervised_nodes: Option<Vec<String>>,
    ) {
        let stage = match supervised_nodes {
            Some(_) => Stage::Starting,
            None => Stage::Started,
        };
        let job = self.replace(now, launch, stage, client);
        job.starting.extend(supervised_nodes.unwrap_or_default());
    }

    /// Notes that a job's client is there. It may be another process than before.
    pub(super) fn handle_client(&mut self, now: Instant, key: &str, client: Option<ProcessId>) {
        let Some(job) = self.jobs.get_mut(key).filter(|job| job.is_open()) else {
            return;
        };
        job.heard = now;
        if client.is_some() && job.client != client {
            job.client = client;
            self.changed.insert(key.into());
        }
    }

    /// Notes that a job has started on a node, or has left it.
    pub(super) fn handle_part(&mut self, key: &str, node: &str, has_started: bool) {
        let Some(job) = self.jobs.get_mut(key) else {
            return;
        };
        if job.starting.remove(node) {
            if job.stage == Stage::Starting && job.starting.is_empty() && has_started {
                job.stage = Stage::Started;
            }
            self.changed.insert(key.into());
        }
    }

    /// Notes why a job could not start on the node `name`.
    pub(super) fn handle_setback(&mut self, key: &str, name: &str, reason: &str) {
        if let Some(job) = self.jobs.get_mut(key) {
            job.launch.add_setback(name, reason);
            self.changed.insert(key.into());
        }
    }

    /// Takes the end of a job. Returns `false` if it was cancelled while it waited, which stands.
    pub(super) fn handle_end(&mut self, now: Instant, launch: &Launch) -> bool {
        debug_assert!(launch.outcome.is_some());
        let known = self.jobs.get(&key(launch));
        let stands = known.is_some_and(|job| job.launch.state == JobState::Cancelled);
        if !stands {
            self.replace(now, launch, Stage::Closed, None);
        }
        !stands
    }

    /// Cancels the jobs with this ID, of `user` if that is given. Those that are starting count as `running`.
    pub(super) fn cancel(
        &mut self,
        time: Timestamp,
        id: &str,
        user: Option<&str>,
        running: bool,
    ) -> Vec<Cancelled> {
        let jobs = self.jobs.range_mut(id.to_string()..);
        let jobs = jobs.take_while(|(_, job)| job.launch.id == id);
        let mut cancelled = Vec::new();
        for (key, job) in jobs.filter(|(_, job)| user.is_none_or(|user| job.launch.user == user)) {
            match job.stage {
                Stage::Waiting => {
                    job.stage = Stage::Closed;
                    job.launch.finish(time, JobOutcome::cancelled());
                    cancelled.push(Cancelled::Waiting(job.launch.clone()));
                }
                // The first answer may have been lost.
                Stage::Closed if job.is_cancelled && job.launch.nodes.is_empty() => {
                    cancelled.push(Cancelled::Waiting(job.launch.clone()));
                }
                _ if running && job.launch.outcome.is_none() => {
                    cancelled.push(Cancelled::Starting(
                        job.launch.clone(),
                        job.starting.clone(),
                    ));
                }
                _ => continue,
            }
            job.is_cancelled = true;
            self.changed.insert(key.clone());
        }
        cancelled
    }

    /// Returns the open jobs whose clients are silent, with the process to look for. A job without
    /// one has been silent for too long. `is_waiting` tells whether a job's client asks for its turn.
    pub(super) fn silent(
        &mut self,
        now: Instant,
        is_waiting: impl Fn(&Launch) -> bool,
    ) -> Vec<(String, Option<ProcessId>)> {
        let mut silent = Vec::new();
        for (key, job) in self.jobs.iter_mut().filter(|(_, job)| job.is_open()) {
            let limit = if job.client.is_some() {
                PROBE_AFTER
            } else {
                REMOTE_CLIENT_TIME
            };
            if is_waiting(&job.launch) {
                job.heard = now;
            } else if now.since(job.heard) >= limit {
                silent.push((key.clone(), job.client.clone()));
            }
        }
        silent
    }

    /// Closes a job whose `client` has gone. Returns its record if that has ended it.
    pub(super) fn handle_gone(
        &mut self,
        time: Timestamp,
        key: &str,
        client: Option<&ProcessId>,
    ) -> Option<Launch> {
        let job = self.jobs.get_mut(key);
        let job = job.filter(|job| job.is_open() && job.client.as_ref() == client)?;
        self.changed.insert(key.into());
        // The nodes of a job that was starting know whether it has.
        let was_waiting = std::mem::replace(&mut job.stage, Stage::Closed) == Stage::Waiting;
        was_waiting.then(|| {
            let reason = match client {
                Some(client) if !client.is_local() => {
                    "the node that submitted it rebooted while it waited"
                }
                Some(_) => "its client was killed while it waited",
                None => "its client stopped asking for its turn",
            };
            job.launch.finish(time, JobOutcome::lost(reason));
            job.launch.clone()
        })
    }

    /// Returns the jobs to save, and `None` for those to forget.
    pub(super) fn take_changes(&mut self) -> Vec<(String, Option<&Submission>)> {
        if !self.changed.is_empty() {
            self.forget_oldest(true, CANCELLED_MAX);
            self.forget_oldest(false, CLOSED_MAX);
        }
        let keys = std::mem::take(&mut self.changed).into_iter();
        keys.map(|key| (key.clone(), self.jobs.get(&key))).collect()
    }

    pub(super) fn launch(&self, key: &str) -> Option<&Launch> {
        self.jobs.get(key).map(|job| &job.launch)
    }

    pub(super) fn has_open(&self) -> bool {
        self.jobs.values().any(Submission::is_open)
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.jobs.values().any(|job| job.stage == Stage::Waiting)
    }

    /// Returns the records as of `time`.
    pub(super) fn records(&self, time: Timestamp) -> impl Iterator<Item = Launch> {
        self.jobs.values().map(move |job| {
            let mut launch = job.launch.clone();
            match job.is_open() {
                true => launch.end = time.max(launch.end),
                false => launch.mark_stored(time),
            }
            launch
        })
    }

    fn replace(
        &mut self,
        now: Instant,
        launch: &Launch,
        stage: Stage,
        client: Option<ProcessId>,
    ) -> &mut Submission {
        self.changed.insert(key(launch));
        let job = self.jobs.entry(key(launch)).or_default();
        job.launch = Launch {
            setbacks: std::mem::take(&mut job.launch.setbacks),
            ..launch.clone()
        };
        job.stage = stage;
        job.client = client;
        job.heard = now;
        job
    }

    fn closed(&self, is_cancelled: bool) -> impl Iterator<Item = &Submission> {
        let closed = self.jobs.values().filter(|job| !job.is_open());
        closed.filter(move |job| job.is_cancelled == is_cancelled)
    }

    /// Returns whether a job that was submitted at this time may be a cancelled one that is no longer remembered.
    fn may_have_forgotten(&self, submitted: Timestamp) -> bool {
        self.jobs.len() >= CANCELLED_MAX
            && self.closed(true).count() >= CANCELLED_MAX
            && self.closed(true).all(|job| submitted < job.launch.end)
    }

    fn forget_oldest(&mut self, is_cancelled: bool, count_max: usize) {
        if self.jobs.len() <= count_max {
            return;
        }
        let mut closed = Vec::from_iter(self.closed(is_cancelled).map(|job| (job.launch.end, job)));
        let Some(excess @ 1..) = closed.len().checked_sub(count_max) else {
            return;
        };
        closed.select_nth_unstable_by_key(excess, |(end, _)| *end);
        for key in Vec::from_iter(closed[..excess].iter().map(|(_, job)| job.key())) {
            self.jobs.remove(&key);
            self.changed.insert(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_millis(1000);

    fn time(seconds: usize) -> Timestamp {
        Timestamp::from_seconds(seconds as f64)
    }

    fn job(number: usize) -> Launch {
        Launch {
            id: format!("run-{number:08x}"),
            user: "ada".into(),
            state: JobState::Waiting,
            submitted: time(number),
            ..Launch::default()
        }
    }

    fn waiting(client: Option<ProcessId>) -> Submissions {
        let mut jobs = Submissions::default();
        jobs.handle_wait(NOW, &job(1), client);
        jobs
    }

    fn restarted(jobs: &mut Submissions) -> Submissions {
        let changes = jobs.take_changes().into_iter();
        let saved = Vec::from_iter(changes.filter_map(|(_, job)| job));
        let text = serde_json::to_string(&saved).expect("JSON");
        Submissions::new(NOW, serde_json::from_str(&text).expect("jobs"))
    }

    #[test]
    fn cancellation_holds_before_and_after_a_restart() {
        let cancel =
            |jobs: &mut Submissions, user| jobs.cancel(time(9), &job(1).id, user, false).len();
        let mut before = waiting(None);
        assert_eq!(cancel(&mut before, Some("bob")), 0);
        assert_eq!(cancel(&mut before, Some("ada")), 1);
        assert_eq!(
            restarted(&mut before).check(&job(1)),
            Err(Refusal::Cancelled)
        );

        let mut after = restarted(&mut waiting(None));
        assert_eq!(cancel(&mut after, None), 1);
        assert_eq!(after.check(&job(1)), Err(Refusal::Cancelled));
    }

    #[test]
    fn starting_job_is_cancelled_through_its_nodes_and_cannot_wait_again() {
        let mut jobs = waiting(None);
        jobs.handle_start(NOW, &job(1), None, Some(vec!["n1".into()]));
        assert_eq!(jobs.cancel(time(9), &job(1).id, None, false), []);

        let expected = Cancelled::Starting(job(1), ["n1".into()].into());
        assert_eq!(jobs.cancel(time(9), &job(1).id, None, true), [expected]);
        assert_eq!(jobs.check(&job(1)), Err(Refusal::Cancelled));
    }

    #[test]
    fn job_is_lost_only_with_its_client_and_then_never_starts() {
        let client = Some(ProcessId::current());
        let mut jobs = waiting(client.clone());
        let later = NOW + Duration::from_mins(1);
        assert_eq!(waiting(None).silent(later, |_| false), []);
        assert_eq!(
            jobs.silent(later, |_| false),
            [(key(&job(1)), client.clone())]
        );
        assert_eq!(jobs.check(&job(1)), Ok(()));

        // The process that waits in the background has taken over from the one that has gone.
        assert_eq!(
            jobs.handle_gone(time(9), &key(&job(1)), Some(&ProcessId::default())),
            None
        );
        let lost = jobs.handle_gone(time(9), &key(&job(1)), client.as_ref());
        assert_eq!(lost.map(|launch| launch.state), Some(JobState::Lost));
        assert_eq!(jobs.check(&job(1)), Err(Refusal::Ended));
    }

    #[test]
    fn cancelled_job_that_is_forgotten_is_still_refused() {
        let mut jobs = Submissions::default();
        for number in 0..CANCELLED_MAX + 10 {
            jobs.handle_wait(NOW, &job(number), None);
            jobs.cancel(time(number + 1), &job(number).id, None, false);
        }
        jobs.take_changes();
        assert_eq!(jobs.jobs.len(), CANCELLED_MAX);
        assert_eq!(jobs.check(&job(3)), Err(Refusal::Ended));
        assert_eq!(jobs.check(&job(CANCELLED_MAX + 10)), Ok(()));
    }
}
