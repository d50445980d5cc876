//! Runs a command of `--no-job` as ssh does, without a supervisor.

use super::login::{Stopper, jittered, ssh_command};
use super::session::{End, Event, Events, Lines, Obstacle, Streams};
use crate::commands::ssh::describe_spawn_error;
use crate::ssh_log::{SSH_ERROR, SshLog};
use peermon_jobs::api::{JobOutcome, SetbackCause};
use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

/// The times that a command tries again if sshd is busy with other logins, and the longest pause before.
const LOGIN_RETRIES_MAX: usize = 8;
const LOGIN_PAUSE_MAX: Duration = Duration::from_secs(2);

/// A command to run on one host.
pub(super) struct Plain {
    pub(super) host: String,
    pub(super) options: Vec<String>,
    pub(super) command: OsString,
    pub(super) streams: Streams,
    /// Whether to find out if ssh has failed before the command, so that another node can take it.
    pub(super) is_movable: bool,
}

impl Plain {
    /// Runs ssh in the background.
    pub(super) fn start(self, stopper: Stopper, events: Events) {
        thread::spawn(move || events.send(Event::End(self.run(&stopper, &events))));
    }

    fn run(&self, stopper: &Stopper, events: &Events) -> End {
        let not_started =
            |reason: String| End::NotStarted(Obstacle::new(Some(SetbackCause::Login), reason));
        let mut retries = 0;
        loop {
            let mut options = self.options.clone();
            let mut log = self
                .is_movable
                .then(|| SshLog::new(&self.host, &mut options));
            let status = match self.run_ssh(&options, stopper, events) {
                Ok(status) => status,
                Err(error) => return not_started(describe_spawn_error(&error)),
            };
            let messages = log.as_mut().map(SshLog::read).unwrap_or_default();
            let log = log.filter(|_| status.code() == Some(SSH_ERROR));
            if log.as_ref().is_some_and(SshLog::was_turned_away) && retries < LOGIN_RETRIES_MAX {
                retries += 1;
                thread::sleep(jittered(LOGIN_PAUSE_MAX));
                continue;
            }

            match self.streams {
                Streams::Attached => io::stderr().write_all(&messages).ok(),
                Streams::Lines => Lines::new(events, true).write_all(&messages).ok(),
            };
            return match status.code() {
                _ if log.is_some_and(|log| log.failed_to_connect() || log.was_denied()) => {
                    not_started("ssh could not connect or log in".into())
                }
                Some(SSH_ERROR) => End::Disconnected(
                    "exit code 255: ssh could not connect or log in, or the command was killed"
                        .into(),
                ),
                Some(code) => End::Outcome(JobOutcome::exited(code)),
                None => {
                    End::Disconnected(format!("killed by signal {}", status.signal().unwrap_or(0)))
                }
            };
        }
    }

    fn run_ssh(
        &self,
        options: &[String],
        stopper: &Stopper,
        events: &Events,
    ) -> io::Result<ExitStatus> {
        let mut ssh = ssh_command(options);
        if self.streams == Streams::Lines {
            ssh.stdout(Stdio::piped()).stderr(Stdio::piped());
        }
        if !self.streams.has_input() {
            ssh.stdin(Stdio::null());
        } else if self.streams.has_terminal() {
            // At the default level, ssh reports that it has closed the connection.
            ssh.args(["-t", "-o", "LogLevel=ERROR"]);
        }
        let mut child = stopper.spawn(ssh.arg(&self.host).arg(&self.command))?;
        events.send(Event::Spawned(child.id().cast_signed()));

        if let (Some(mut stdout), Some(mut stderr)) = (child.stdout.take(), child.stderr.take()) {
            thread::scope(|scope| {
                scope.spawn(|| io::copy(&mut stderr, &mut Lines::new(events, true)));
                io::copy(&mut stdout, &mut Lines::new(events, false)).ok();
            });
        }
        let status = child.wait();
        stopper.release();
        status
    }
}
