//! Runs one ssh process and streams its output.

use super::remote::HEARTBEAT;
use crate::commands::ssh::describe_spawn_error;
use crate::ssh_log::SSH_ERROR;
use rustix::process::{Pid, getpgrp};
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::SyncSender;
use std::thread;

/// Capacity of the event channel. A full channel applies backpressure to the commands.
pub(in crate::commands) const EVENT_QUEUE_CAPACITY: usize = 256;
/// Longer lines are split to bound memory use.
const LINE_BYTES_MAX: u64 = 64 * 1024;

/// A command to run on one host.
pub(in crate::commands) struct Session<'a> {
    /// Index into the caller's list of targets.
    pub(in crate::commands) index: usize,
    pub(in crate::commands) host: &'a str,
    pub(in crate::commands) options: &'a [String],
    pub(in crate::commands) command: &'a str,
    pub(in crate::commands) streams: Streams,
}

/// How a command is connected to the standard streams of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands) enum Streams {
    /// It has no input, and its output arrives as [`SessionEvent::Line`].
    Lines,
    /// It uses this process's streams, and a terminal if they are one.
    Attached,
}

/// A line of output or the exit of a command.
pub(in crate::commands) enum SessionEvent {
    Line {
        index: usize,
        is_stderr: bool,
        line: Vec<u8>,
    },
    Exit {
        index: usize,
        outcome: Outcome,
    },
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::commands) enum Outcome {
    Success,
    /// It exited with this status, which is not zero.
    Exited(i32),
    /// ssh failed, for this reason.
    Failed(String),
}

impl Outcome {
    /// Returns whether this is certain to be the command's own exit status.
    pub(super) fn is_from_command(&self) -> bool {
        !matches!(self, Outcome::Exited(SSH_ERROR) | Outcome::Failed(_))
    }

    /// Returns why the command failed, or `None` if it did not.
    pub(in crate::commands) fn reason(&self) -> Option<String> {
        match self {
            Outcome::Success => None,
            Outcome::Exited(SSH_ERROR) => Some(
                "exit code 255: ssh could not connect or log in, or the command was killed".into(),
            ),
            Outcome::Exited(code) => Some(format!("exit code {code}")),
            Outcome::Failed(reason) => Some(reason.clone()),
        }
    }
}

impl Session<'_> {
    /// Starts ssh in the background, and returns its process ID unless that failed. The last event
    /// is always [`SessionEvent::Exit`].
    pub(in crate::commands) fn start(&self, events: &SyncSender<SessionEvent>) -> Option<Pid> {
        let index = self.index;
        let spawned = self.ssh().spawn();
        let pid = spawned.as_ref().ok().map(Pid::from_child);

        let events = events.clone();
        thread::spawn(move || {
            let outcome = match spawned {
                Ok(child) => wait_for_exit(child, index, &events),
                Err(e) => Outcome::Failed(describe_spawn_error(&e)),
            };
            // The receiver is gone if standard output was closed.
            let _ = events.send(SessionEvent::Exit { index, outcome });
        });
        pid
    }

    /// Returns whether ssh would use the open connection of a `ControlMaster`. It connects nowhere.
    pub(super) fn has_shared_connection(&self) -> bool {
        let mut ssh = Command::new("ssh");
        ssh.args(self.options).args(["-O", "check", self.host]);
        ssh.output().is_ok_and(|output| output.status.success())
    }

    fn ssh(&self) -> Command {
        let mut ssh = Command::new("ssh");
        // ssh uses the first value of an option, so the user's options take precedence.
        ssh.args(["-o", "BatchMode=yes"]).args(self.options);
        // Without timeouts, a dead or hung host blocks for hours.
        ssh.args(["-o", "ConnectTimeout=30", "-o", "ServerAliveInterval=60"]);
        ssh.stderr(Stdio::piped());

        let has_terminal = io::stdin().is_terminal();
        if self.streams == Streams::Lines {
            ssh.stdin(Stdio::null()).stdout(Stdio::piped());
        } else if has_terminal && rustix::termios::tcgetpgrp(io::stdin()) != Ok(getpgrp()) {
            // Reading the terminal would stop a command that the shell runs in the background.
            ssh.stdin(Stdio::null());
        } else if has_terminal && io::stdout().is_terminal() && io::stderr().is_terminal() {
            // At the default level, ssh reports that it has closed the connection.
            ssh.args(["-t", "-o", "LogLevel=ERROR"]);
        }
        ssh.arg(self.host).arg(self.command);
        ssh
    }
}

fn wait_for_exit(mut child: Child, index: usize, events: &SyncSender<SessionEvent>) -> Outcome {
    let stdout = child.stdout.take();
    let stderr = child.stderr.take().map(WithoutHeartbeats::new);
    thread::scope(|scope| match (stdout, stderr) {
        (Some(stdout), Some(stderr)) => {
            scope.spawn(move || forward_lines(stderr, index, true, events));
            forward_lines(stdout, index, false, events);
        }
        (None, Some(mut stderr)) => {
            if io::copy(&mut stderr, &mut io::stderr()).is_err() {
                io::copy(&mut stderr, &mut io::sink()).ok();
            }
        }
        (_, None) => {}
    });

    match child.wait() {
        Ok(status) => to_outcome(status),
        Err(e) => Outcome::Failed(format!("cannot wait for ssh: {e}")),
    }
}

fn forward_lines(
    pipe: impl Read,
    index: usize,
    is_stderr: bool,
    events: &SyncSender<SessionEvent>,
) {
    let mut reader = BufReader::new(pipe);
    loop {
        let mut line = Vec::new();
        match reader
            .by_ref()
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)
        {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }

        while line.last().is_some_and(|b| matches!(b, b'\n' | b'\r')) {
            line.pop();
        }
        let event = SessionEvent::Line {
            index,
            is_stderr,
            line,
        };
        if events.send(event).is_err() {
            return;
        }
    }
}

fn to_outcome(status: ExitStatus) -> Outcome {
    match (status.code(), status.signal()) {
        (Some(0), _) => Outcome::Success,
        (Some(code), _) => Outcome::Exited(code),
        (None, signal) => {
            Outcome::Failed(format!("killed by signal {}", signal.unwrap_or_default()))
        }
    }
}

/// Removes each [`HEARTBEAT`] from a stream.
struct WithoutHeartbeats<R> {
    inner: R,
    /// Bytes that were read and not returned yet.
    pending: Vec<u8>,
    /// The length of the end of `pending` that may be the start of a heartbeat.
    matched: usize,
}

impl<R> WithoutHeartbeats<R> {
    fn new(inner: R) -> Self {
        WithoutHeartbeats {
            inner,
            pending: Vec::new(),
            matched: 0,
        }
    }

    fn push(&mut self, byte: u8) {
        self.pending.push(byte);
        self.matched = if byte == HEARTBEAT[self.matched] {
            self.matched + 1
        } else {
            usize::from(byte == HEARTBEAT[0])
        };
        if self.matched == HEARTBEAT.len() {
            self.pending.truncate(self.pending.len() - self.matched);
            self.matched = 0;
        }
    }
}

impl<R: Read> Read for WithoutHeartbeats<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.pending.len() == self.matched && !buffer.is_empty() {
            let count = self.inner.read(buffer)?;
            if count == 0 {
                self.matched = 0;
                break;
            }
            buffer[..count].iter().for_each(|byte| self.push(*byte));
        }
        let count = buffer.len().min(self.pending.len() - self.matched);
        buffer[..count].copy_from_slice(&self.pending[..count]);
        self.pending.drain(..count);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_are_removed_wherever_reads_end() {
        let input = [b"a\x1e", HEARTBEAT, HEARTBEAT, b"\x1epeerb\0\x1epe"].concat();
        for split in 0..input.len() {
            let (first, second) = input.split_at(split);
            let mut output = Vec::new();
            let mut reader = WithoutHeartbeats::new(first.chain(second));
            reader.read_to_end(&mut output).expect("bytes");
            assert_eq!(output, b"a\x1e\x1epeerb\0\x1epe", "split at {split}");
        }
    }
}
