//! Keeps the saved records of the submitted jobs: takes their clients' reports, cancels them, and
//! notices when their clients have gone.

use super::logins::Attempt;
use super::submissions::{Cancelled, Refusal};
use super::{Queue, SETTLE_TIME, SILENCE_PAUSE, State, ended, turn};
use crate::api::{PartStep, Turn, TurnState, UpdateJob};
use crate::grants::UpdatePart;
use crate::journal::Survive;
use crate::launch::key;
use crate::report::node_name;
use futures_util::future::join_all;
use peermon_api::Error;
use peermon_job_report::{JobOutcome, JobState, Launch};
use peermon_model::NodeId;
use peermon_runtime::{blocking, now};
use peermon_supervisor::ProcessId;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time between two looks at the silent clients.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The time within which every waiting client returns to a restarted daemon.
const RETURN_TIME: Duration = Duration::from_secs(75);

impl Queue {
    /// Returns the records of the jobs that are open here, or were closed lately.
    pub(crate) fn current(&self) -> Vec<Launch> {
        let state = self.state.lock();
        let annotate = |mut launch: Launch| {
            if launch.state == JobState::Waiting && state.waiting.ticket(&launch.id).is_none() {
                launch.note =
                    "its client is suspended, or has not asked for its turn again yet".into();
            }
            launch
        };
        state.submissions.records(now()).map(annotate).collect()
    }

    /// Returns whether jobs may still wait here of which this daemon has no record yet.
    pub(crate) fn expects_clients(&self) -> bool {
        self.is_new && self.cx.host.now() < self.started + RETURN_TIME
    }

    /// Takes a client's report before its nodes do, and adds the job's setbacks to `launch`. Returns
    /// `false` if the job has been cancelled, and so must not start.
    pub(crate) async fn admit(
        &self,
        launch: &mut Launch,
        update: &UpdateJob,
    ) -> Result<bool, Error> {
        let nodes = |step| update.parts.iter().filter(move |part| part.step == step);
        let starting = Vec::from_iter(nodes(PartStep::Start).map(|part| part.node.clone()));
        let is_start = !starting.is_empty();
        {
            let mut state = self.state.lock();
            self.note_parts(&mut state, launch, update);
            if is_start || nodes(PartStep::Ready).next().is_some() {
                match state.submissions.check(launch) {
                    Ok(()) => {}
                    Err(Refusal::Cancelled) => return Ok(false),
                    Err(Refusal::Ended) => return Err(ended()),
                }
            }
            if is_start {
                let client = update.client.clone().filter(ProcessId::is_local);
                let supervised = update.attempt.as_ref().map(|_| starting);
                let now = self.cx.host.now();
                state
                    .submissions
                    .handle_start(now, launch, client, supervised);
                self.leave(&mut state, launch, Err(ended()), false);
            }
            if let Some(saved) = state.submissions.launch(&key(launch)) {
                launch.setbacks.clone_from(&saved.setbacks);
            }
            self.save_changes(&mut state);
        }
        if is_start {
            // The record of the start matters if a node dies before its own has been copied.
            self.recorder.store_launch(launch.clone());
            // A record that still says "waiting" after a crash does no harm, because the nodes' come first.
            self.journal.save(Survive::Crash).await.ok();
        }
        Ok(true)
    }

    /// Records the end of a job.
    pub(crate) async fn close(&self, launch: Launch) -> Result<(), Error> {
        {
            let mut state = self.state.lock();
            self.leave(&mut state, &launch, Err(ended()), true);
            if state.submissions.handle_end(self.cx.host.now(), &launch) {
                self.recorder.store_launch(launch);
            }
            self.save_changes(&mut state);
        }
        self.journal.save(Survive::Crash).await
    }

    /// Leaves a node out of the plans for a while, because it has not let a job take its grant.
    pub(crate) fn avoid(&self, node: NodeId) {
        let until = self.cx.host.now() + SILENCE_PAUSE;
        self.state.lock().avoided.insert(node, until);
    }

    /// Cancels the jobs with these IDs, of `user` if that is given. Returns those that were waiting.
    pub(crate) async fn cancel(
        &self,
        ids: &BTreeSet<String>,
        user: Option<&str>,
        running: bool,
    ) -> Result<Vec<String>, Error> {
        let mut waiting = Vec::new();
        let mut starting = Vec::new();
        {
            let mut state = self.state.lock();
            for id in ids {
                for cancelled in state.submissions.cancel(now(), id, user, running) {
                    match cancelled {
                        Cancelled::Waiting(launch) => {
                            self.leave(&mut state, &launch, Ok(turn(TurnState::Cancelled)), true);
                            waiting.push(launch.id.clone());
                            self.recorder.store_launch(launch);
                        }
                        Cancelled::Starting(launch, nodes) => starting.push((launch, nodes)),
                    }
                }
            }
            if !self.save_changes(&mut state) {
                return Ok(waiting);
            }
        }
        self.journal.save(Survive::PowerFailure).await?;

        // Only now can the job not go to another node.
        let tell = |(launch, nodes): (Launch, BTreeSet<String>)| async move {
            let nodes = nodes.iter().filter_map(|node| node.parse().ok()).collect();
            let update = UpdatePart::end(launch, JobOutcome::cancelled());
            tokio::time::timeout(crate::NODE_TIMEOUT / 2, self.cx.fan_out(nodes, &update)).await
        };
        join_all(starting.into_iter().map(tell)).await;
        Ok(waiting)
    }

    /// Closes the jobs whose clients have gone.
    pub(super) async fn follow_clients(self) {
        loop {
            while !self.state.lock().submissions.has_open() {
                self.has_open_jobs.notified().await;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;

            let mut silent = {
                let state = &mut *self.state.lock();
                let is_waiting = |launch: &Launch| {
                    state
                        .waiting
                        .ticket(&launch.id)
                        .is_some_and(|t| t.user == launch.user)
                };
                state.submissions.silent(self.cx.host.now(), is_waiting)
            };
            if silent.is_empty() {
                continue;
            }
            let gone = blocking(move || {
                silent.retain(|(_, client)| !client.as_ref().is_some_and(ProcessId::is_alive));
                silent
            });
            let gone = gone.await.unwrap_or_default();

            let mut state = self.state.lock();
            for (key, client) in gone {
                if let Some(launch) = state.submissions.handle_gone(now(), &key, client.as_ref()) {
                    self.recorder.store_launch(launch);
                    self.has_changed.notify_one();
                }
            }
            self.save_changes(&mut state);
        }
    }

    /// Passes the changed records to the journal. Returns whether there were any.
    pub(super) fn save_changes(&self, state: &mut State) -> bool {
        let changes = state.submissions.take_changes();
        for (key, job) in &changes {
            match job {
                Some(job) => self.journal.set(key.clone(), job),
                None => self.journal.forget(key),
            }
        }
        if !changes.is_empty() {
            self.has_open_jobs.notify_one();
        }
        !changes.is_empty()
    }

    fn note_parts(&self, state: &mut State, launch: &Launch, update: &UpdateJob) {
        let now = self.cx.host.now();
        let table = self.cx.host.table();
        let key = key(launch);
        let client = update.client.clone().filter(ProcessId::is_local);
        state.submissions.handle_client(now, &key, client);
        for part in &update.parts {
            if matches!(part.step, PartStep::Detach | PartStep::End) {
                let has_started = part.step == PartStep::Detach;
                state.submissions.handle_part(&key, &part.node, has_started);
            }
            let Ok(node) = part.node.parse() else {
                continue;
            };
            if let Some(setback) = &part.setback {
                let name = node_name(&table, node);
                state
                    .submissions
                    .handle_setback(&key, &name, &setback.reason);
            }

            let attempt = Attempt {
                user: &launch.user,
                job: &launch.id,
                node,
            };
            let has_result = part.step == PartStep::Ready || part.setback.is_some();
            match &update.scope {
                Some(scope) if has_result => {
                    state
                        .logins
                        .handle_result(now, attempt, scope, part.setback.as_ref());
                }
                _ if part.step == PartStep::End => state.logins.handle_end(attempt),
                _ => continue,
            }
            if part.step == PartStep::End {
                // The table does not show yet that the job has gone.
                state.unsettled_until = now + SETTLE_TIME;
            }
            self.has_changed.notify_one();
        }
    }

    /// Takes a job out of the order, and gives its client `answer`. If it `has_ended`, its offers are returned.
    fn leave(
        &self,
        state: &mut State,
        launch: &Launch,
        answer: Result<Turn, Error>,
        has_ended: bool,
    ) {
        self.has_changed.notify_one();
        let ticket = state.waiting.ticket(&launch.id);
        let Some(ticket) = ticket.filter(|t| t.user == launch.user).cloned() else {
            return;
        };
        if let Some(turn) = state
            .waiting
            .remove(&launch.id, answer)
            .filter(|_| has_ended)
        {
            self.withdraw(&mut state.logins, &ticket, &turn.nodes);
        }
    }
}
