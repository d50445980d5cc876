//! A second process that keeps a job's grants while `peermon run` is suspended, and cleans up after it
//! even if it is killed with SIGKILL.
//!
//! `run` tells it through a pipe what it has started. When the pipe closes, the guard ends the ssh
//! processes that are left, which ends the job, and sends the report that `run` could not.

use super::accounting::part;
use super::remote;
use super::session::{self, Session, Streams};
use peermon_api::{Connection, ConnectionExt, Error};
use peermon_jobs::api::{PartStep, UpdateJob};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{ChildStdin, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel, sync_channel};
use std::time::{Duration, Instant};

/// Set for the guard, which has the same arguments as `run` so that it finds the same daemon.
const VARIABLE: &str = "PEERMON_RUN_GUARD";
/// A third of the time for which a node keeps a grant without a sign of its job.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// The time for which the last report is repeated while the daemon is down, and the pause in between.
const REPORT_TIME: Duration = Duration::from_mins(2);
const REPORT_PAUSE: Duration = Duration::from_secs(1);

/// What `run` tells its guard.
#[derive(Serialize, Deserialize)]
pub(super) enum Note {
    /// The report to send if `run` ends now. The grants that it would end are renewed until then.
    Report(Option<Box<UpdateJob>>),
    /// ssh has been started for the node with this index.
    Started {
        index: usize,
        pid: i32,
        host: String,
    },
    /// That ssh has passed on the command's exit status, so there is nothing to cancel.
    Completed { index: usize },
    /// That ssh has exited.
    Exited { index: usize },
}

/// The pipe to the guard. Without a guard, a grant lasts while the node sees its job.
pub(super) struct Guard(Option<ChildStdin>);

impl Guard {
    pub(super) fn spawn() -> Guard {
        let mut guard = super::this_program(std::env::args_os());
        guard.env(VARIABLE, "1");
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
    let (sender, notes) = channel();
    std::thread::spawn(move || {
        let lines = io::stdin().lines().map_while(Result::ok);
        let mut notes = lines.filter_map(|line| serde_json::from_str(&line).ok());
        notes.try_for_each(|note| sender.send(note)).ok();
    });

    let mut sessions = BTreeMap::new();
    let mut interrupted = BTreeMap::new();
    let mut id = None;
    let mut report: Option<(Box<UpdateJob>, Instant)> = None;
    let mut renew_at = Instant::now() + RENEWAL_INTERVAL;
    loop {
        match notes.recv_timeout(renew_at.saturating_duration_since(Instant::now())) {
            Ok(Note::Report(latest)) => {
                id = id.or(latest.as_ref().map(|report| report.id.clone()));
                report = latest.map(|report| (report, Instant::now()));
            }
            Ok(Note::Started { index, pid, host }) => {
                sessions.insert(index, pid);
                interrupted.insert(index, host);
            }
            Ok(Note::Completed { index }) => drop(interrupted.remove(&index)),
            Ok(Note::Exited { index }) => drop(sessions.remove(&index)),
            Err(RecvTimeoutError::Timeout) => {
                report.iter().for_each(|(report, _)| renew(api, report));
                renew_at = Instant::now() + RENEWAL_INTERVAL;
            }
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }

    for pid in sessions.into_values().filter_map(Pid::from_raw) {
        kill_process(pid, Signal::TERM).ok();
    }
    if let Some(id) = id {
        cancel_over_shared_connections(id, &interrupted, ssh_options);
    }
    if let Some((report, written)) = report {
        deliver(api, &report, written);
    }
}

fn renew(api: &dyn Connection, report: &UpdateJob) {
    let nodes = report.parts.iter().map(|ended| &ended.node);
    let renewal = UpdateJob {
        parts: nodes.map(|node| part(node, PartStep::Renew)).collect(),
        outcome: None,
        ..report.clone()
    };
    api.call(&renewal).ok();
}

fn deliver(api: &dyn Connection, report: &UpdateJob, written: Instant) {
    let deadline = Instant::now() + REPORT_TIME;
    loop {
        let report = UpdateJob {
            seconds: report.seconds + written.elapsed().as_secs_f64(),
            ..report.clone()
        };
        match api.call(&report) {
            Err(Error::Unavailable(_)) if Instant::now() < deadline => {
                std::thread::sleep(REPORT_PAUSE);
            }
            _ => return,
        }
    }
}

/// Ends the job on those `hosts` whose connection has outlived its ssh, as with `ControlMaster`.
/// Their sshd keeps the job's standard error open, so the job does not notice that it has no client.
fn cancel_over_shared_connections(id: String, hosts: &BTreeMap<usize, String>, options: &[String]) {
    let command = remote::cancel(&[id]);
    let (sender, events) = sync_channel(session::EVENT_QUEUE_CAPACITY);
    for (&index, host) in hosts {
        let session = Session {
            index,
            host,
            options,
            command: &command,
            streams: Streams::Lines,
            first_line: None,
        };
        if session.has_shared_connection() {
            session.start(&sender);
        }
    }
    drop(sender);
    events.into_iter().for_each(drop);
}
