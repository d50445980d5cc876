//! A second process that cleans up after `peermon run`, even if that is killed with SIGKILL.
//!
//! `run` tells it through a pipe what it has started. If the pipe closes before [`Note::Finished`],
//! the guard ends the ssh processes, which ends the job, and releases the claims.

use super::accounting::Accounting;
use super::remote;
use super::session::{self, Session, Streams};
use crate::gpu_claims::HeldClaim;
use peermon_api::{ClaimView, Connection, ConnectionExt};
use peermon_jobs::api::{FinishRun, JobState, ListJobs};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

/// Set for the guard, which has the same arguments as `run` so that it finds the same daemon.
const VARIABLE: &str = "PEERMON_RUN_GUARD";
/// The time between two checks of whether a detached job is still running.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A detached job that no node has sampled after this long ended before its first sample.
const FIRST_SAMPLE_TIMEOUT: Duration = Duration::from_secs(15);

/// What `run` tells its guard.
#[derive(Serialize, Deserialize)]
pub(super) enum Note {
    /// The claim on the node with this index.
    Claim { index: usize, claim: ClaimView },
    /// The record of the job, to be completed when it ends.
    Job(FinishRun),
    /// ssh has been started for the node with this index.
    Started {
        index: usize,
        pid: i32,
        host: String,
    },
    /// That ssh has passed on the command's exit status, so there is nothing to cancel.
    Completed { index: usize },
    /// That ssh has exited. Unless the job is `detached` there, its claim has been released.
    Exited { index: usize, detached: bool },
    /// `run` has cleaned up, except for the claims of a detached job.
    Finished,
}

/// The pipe to the guard. Without a guard, claims expire and the job runs to its end.
pub(super) struct Guard(Option<ChildStdin>);

impl Guard {
    pub(super) fn spawn() -> Guard {
        let mut arguments = std::env::args_os();
        let mut guard = Command::new("/proc/self/exe");
        guard.arg0(arguments.next().unwrap_or_default());
        guard.args(arguments).env(VARIABLE, "1");
        // A signal to the process group of `run` must not reach it.
        guard.process_group(0).stdin(Stdio::piped());
        guard.stdout(Stdio::null()).stderr(Stdio::null());
        Guard(guard.spawn().ok().and_then(|child| child.stdin))
    }

    pub(super) fn tell(&mut self, note: &Note) {
        if let Some(pipe) = &mut self.0 {
            let line = serde_json::to_string(note).expect("notes serialise to JSON") + "\n";
            pipe.write_all(line.as_bytes()).ok();
        }
    }
}

/// Returns whether this process was started by [`Guard::spawn`].
pub(super) fn is_guard() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

/// Runs the guard until nothing is left to clean up.
pub(super) fn serve(api: &dyn Connection, ssh_options: &[String]) {
    let started = Instant::now();
    let mut claims = BTreeMap::new();
    let mut detached = Vec::new();
    let mut sessions = BTreeMap::new();
    let mut interrupted = BTreeMap::new();
    let mut job = None;
    let mut is_finished = false;

    let lines = io::stdin().lines().map_while(Result::ok);
    for note in lines.filter_map(|line| serde_json::from_str(&line).ok()) {
        match note {
            Note::Claim { index, claim } => drop(claims.insert(index, HeldClaim::new(&claim))),
            Note::Job(record) => job = Some(record),
            Note::Started { index, pid, host } => {
                sessions.insert(index, pid);
                interrupted.insert(index, host);
            }
            Note::Completed { index } => drop(interrupted.remove(&index)),
            Note::Exited {
                index,
                detached: is_detached,
            } => {
                sessions.remove(&index);
                detached.extend(claims.remove(&index).filter(|_| is_detached));
            }
            Note::Finished => is_finished = true,
        }
    }

    if !is_finished {
        for pid in sessions.into_values().filter_map(Pid::from_raw) {
            kill_process(pid, Signal::TERM).ok();
        }
        for claim in claims.into_values() {
            claim.release_after_renewals(api);
        }
        if let Some(record) = &job {
            Accounting::record_killed(api, record, started.elapsed());
        }
    }
    if let Some(job) = &job {
        cancel_over_shared_connections(&job.id, &interrupted, ssh_options);
        release_when_ended(api, job, detached);
    }
}

/// Ends the job on those `hosts` whose connection has outlived its ssh, as with `ControlMaster`.
/// Their sshd keeps the job's standard error open, so the job does not notice that it has no client.
fn cancel_over_shared_connections(id: &str, hosts: &BTreeMap<usize, String>, options: &[String]) {
    let command = remote::cancel(id);
    let (sender, events) = sync_channel(session::EVENT_QUEUE_CAPACITY);
    for (&index, host) in hosts {
        let session = Session {
            index,
            host,
            options,
            command: &command,
            streams: Streams::Lines,
        };
        if session.has_shared_connection() {
            session.start(&sender);
        }
    }
    drop(sender);
    events.into_iter().for_each(drop);
}

/// Releases the claims of a detached job if it ends before they expire.
fn release_when_ended(api: &dyn Connection, job: &FinishRun, mut claims: Vec<HeldClaim>) {
    let started = Instant::now();
    while claims.iter().any(HeldClaim::is_current) {
        std::thread::sleep(POLL_INTERVAL);
        let request = ListJobs {
            nodes: Some(job.nodes.clone()),
            last: Some(started.elapsed().as_secs_f64() + 1.0),
            limit: Some(1000),
            ..ListJobs::default()
        };
        let Ok(list) = api.call(&request) else {
            continue;
        };
        let is_complete = list.unanswered.is_empty() && !list.truncated;
        let has_ended = match list.jobs.iter().find(|listed| listed.id == job.id) {
            Some(listed) => matches!(listed.state, JobState::Finished | JobState::Failed),
            None => started.elapsed() > FIRST_SAMPLE_TIMEOUT,
        };
        if is_complete && has_ended {
            claims.iter_mut().for_each(|claim| claim.release(api));
        }
    }
}
