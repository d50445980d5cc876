//! A second process that keeps the grants of a `--no-job` command while `peermon run` is suspended, and
//! cleans up after it even if it is killed with SIGKILL. Other jobs have a supervisor for this.
//!
//! `run` tells it through a pipe what it has started. When the pipe closes, the guard ends the ssh
//! processes that are left, and sends the report that `run` could not.

use super::accounting::part;
use peermon_api::{Connection, ConnectionExt, Error};
use peermon_jobs::api::{PartStep, UpdateJob};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{ChildStdin, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// Set for the guard, which has the same arguments as `run` so that it finds the same daemon.
const VARIABLE: &str = "PEERMON_RUN_GUARD";
/// Well within the time for which a node keeps a grant without a sign of its job.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// The time for which the last report is repeated while the daemon is down, and the pause in between.
const REPORT_TIME: Duration = Duration::from_mins(2);
const REPORT_PAUSE: Duration = Duration::from_secs(1);

/// What `run` tells its guard.
#[derive(Serialize, Deserialize)]
enum Note {
    /// The report to send if `run` ends now. The grants that it would end are renewed until then.
    Report(Option<Box<UpdateJob>>),
    /// The ssh of the node with this index has this process ID, or has exited.
    Ssh(usize, Option<i32>),
}

/// The way to the guard.
pub(super) struct Guard {
    pipe: Option<ChildStdin>,
    sessions: BTreeMap<usize, i32>,
}

impl Guard {
    pub(super) fn spawn() -> Guard {
        let mut guard = super::this_program(std::env::args_os());
        guard.env(VARIABLE, "1");
        // A signal to the process group of `run` must not reach it.
        guard.process_group(0).stdin(Stdio::piped());
        guard.stdout(Stdio::null()).stderr(Stdio::null());
        Guard {
            pipe: guard.spawn().ok().and_then(|child| child.stdin),
            sessions: BTreeMap::new(),
        }
    }

    pub(super) fn set_report(&mut self, report: Option<UpdateJob>) {
        self.tell(&Note::Report(report.map(Box::new)));
    }

    /// Names the ssh of the node with this index, or with `None` says that it has exited.
    pub(super) fn watch(&mut self, index: usize, pid: Option<i32>) {
        self.sessions.remove(&index);
        self.sessions.extend(pid.map(|pid| (index, pid)));
        self.tell(&Note::Ssh(index, pid));
    }

    /// Waits for at most `timeout` until the ssh processes have exited.
    pub(super) fn await_ssh(&mut self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        for (index, pid) in self.sessions.clone() {
            let is_running =
                || Pid::from_raw(pid).is_some_and(|pid| test_kill_process(pid).is_ok());
            while is_running() && Instant::now() < deadline {
                std::thread::sleep(timeout / 100);
            }
            self.watch(index, None);
        }
    }

    fn tell(&mut self, note: &Note) {
        if let Some(pipe) = &mut self.pipe {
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
pub(super) fn serve(api: &dyn Connection) {
    let (sender, notes) = channel();
    std::thread::spawn(move || {
        let lines = io::stdin().lines().map_while(Result::ok);
        let mut notes = lines.filter_map(|line| serde_json::from_str(&line).ok());
        notes.try_for_each(|note| sender.send(note)).ok();
    });

    let mut sessions = BTreeMap::new();
    let mut report: Option<(Box<UpdateJob>, Instant)> = None;
    let mut renew_at = Instant::now() + RENEWAL_INTERVAL;
    loop {
        match notes.recv_timeout(renew_at.saturating_duration_since(Instant::now())) {
            Ok(Note::Report(latest)) => report = latest.map(|report| (report, Instant::now())),
            Ok(Note::Ssh(index, pid)) => drop(sessions.insert(index, pid)),
            Err(RecvTimeoutError::Timeout) => {
                report.iter().for_each(|(report, _)| renew(api, report));
                renew_at = Instant::now() + RENEWAL_INTERVAL;
            }
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }

    for pid in sessions.into_values().flatten().filter_map(Pid::from_raw) {
        kill_process(pid, Signal::TERM).ok();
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
