//! Follows the processes of a running job until the last has ended.

use crate::family::{self, KILL_INTERVAL, KILL_TIME};
use crate::process::Stat;
use peermon_job_report::{GRACE, JobOutcome};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process_group, wait};
use signal_hook::consts::SIGINT;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The time for which a command's other processes may outlive it, as the `tee` of its output does.
const STRAGGLER_TIME: Duration = Duration::from_secs(1);

/// What is done about a job's processes.
#[derive(Clone, Copy)]
enum Phase {
    Running,
    /// The command has exited, and the others get SIGTERM at this time.
    Straggling(Instant),
    /// They have got SIGTERM, and get SIGKILL at this time.
    Terminating(Instant),
    /// They get SIGKILL until this time.
    Killing(Instant),
}

/// The processes of a job, which are the supervisor's descendants.
pub(crate) struct Job {
    command: Pid,
    /// Its time limit, and when it reaches that.
    limit: Option<(Duration, Instant)>,
    phase: Phase,
    status: Option<WaitStatus>,
    /// The outcome if the command was told to end.
    imposed: Option<JobOutcome>,
    is_interrupted: bool,
    has_stragglers: bool,
    has_survivors: bool,
}

impl Job {
    pub(crate) fn new(command: Pid, time_limit: Option<Duration>) -> Job {
        Job {
            command,
            limit: time_limit.and_then(|limit| Some((limit, Instant::now().checked_add(limit)?))),
            phase: Phase::Running,
            status: None,
            imposed: None,
            is_interrupted: false,
            has_stragglers: false,
            has_survivors: false,
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Running => self.limit.map(|(_, at)| at),
            Phase::Straggling(at) | Phase::Terminating(at) => Some(at),
            Phase::Killing(_) => Some(Instant::now() + KILL_INTERVAL),
        }
    }

    /// Reaps the processes that have exited, and sends the signals that are due. Returns whether
    /// any is left to wait for.
    pub(crate) fn advance(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.command => self.status = Some(status),
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => break,
                Err(_) => return false,
            }
        }

        let now = Instant::now();
        match self.phase {
            Phase::Running if self.status.is_some() => {
                self.phase = Phase::Straggling(now + STRAGGLER_TIME);
            }
            Phase::Running => {
                if let Some((limit, _)) = self.limit.filter(|(_, at)| *at <= now) {
                    self.imposed = Some(JobOutcome::timed_out(limit));
                    self.terminate();
                }
            }
            Phase::Straggling(at) if at <= now => {
                self.has_stragglers = true;
                self.terminate();
            }
            Phase::Terminating(at) if at <= now => {
                family::kill(&descendants());
                self.phase = Phase::Killing(now + KILL_TIME);
            }
            Phase::Killing(until) if until <= now => self.has_survivors = true,
            Phase::Killing(_) => family::kill(&descendants()),
            Phase::Straggling(_) | Phase::Terminating(_) => {}
        }
        !self.has_survivors
    }

    /// Sends SIGINT to the command's process group, as Ctrl-C does.
    pub(crate) fn interrupt(&mut self) {
        if self.status.is_none() {
            self.is_interrupted = true;
            kill_process_group(self.command, Signal::INT).ok();
        }
    }

    /// Notes that the job's terminal has got Ctrl-C, and so sends SIGINT itself.
    pub(crate) fn note_interrupt(&mut self) {
        self.is_interrupted = true;
    }

    /// Ends the job with `outcome`, unless its command has exited or it is being ended.
    pub(crate) fn end(&mut self, outcome: JobOutcome) {
        if self.advance() && matches!(self.phase, Phase::Running) {
            self.imposed = Some(outcome);
            self.terminate();
        }
    }

    /// Ends the job because another of its parts has failed. After Ctrl-C, each part may take its time to save its state.
    pub(crate) fn abort(&mut self) {
        if !self.is_interrupted {
            self.end(JobOutcome::aborted());
        }
    }

    fn terminate(&mut self) {
        family::terminate(&descendants());
        self.phase = Phase::Terminating(Instant::now() + GRACE);
    }

    pub(crate) fn remark(&self, id: &str) -> Option<String> {
        if self.has_survivors {
            return Some(format!("some processes of job {id} have survived SIGKILL"));
        }
        let text = format!("ended the processes that job {id} left behind");
        self.has_stragglers.then_some(text)
    }

    pub(crate) fn outcome(self) -> JobOutcome {
        let own = || {
            let status = self
                .status
                .expect("a command that was not told to end has exited");
            match (status.exit_status(), status.terminating_signal()) {
                (Some(status), _) => JobOutcome::exited(status),
                (None, signal) => JobOutcome::signalled(signal.unwrap_or_default()),
            }
        };
        let outcome = self.imposed.unwrap_or_else(own);
        match self.is_interrupted && outcome.signal == Some(SIGINT) {
            // The client exits with the command's status.
            true => JobOutcome {
                exit_status: outcome.exit_status,
                signal: outcome.signal,
                ..JobOutcome::cancelled()
            },
            false => outcome,
        }
    }
}

fn descendants() -> HashMap<Pid, Stat> {
    family::find(|_, stat| stat.parent == Some(getpid()))
}
