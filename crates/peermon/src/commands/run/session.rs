//! Runs one ssh process and streams its output.

use super::remote::{HEARTBEAT, OWN_STATUS_NOTICE};
use crate::commands::ssh::describe_spawn_error;
use crate::ssh_log::SSH_ERROR;
use rustix::process::{Pid, getpgrp};
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel};
use std::thread;

/// Capacity of the event channel. A full channel applies backpressure to the commands.
pub(in crate::commands) const EVENT_QUEUE_CAPACITY: usize = 256;
/// Longer lines are split to bound memory use.
const LINE_BYTES_MAX: u64 = 64 * 1024;
/// The end of standard error that is searched for [`OWN_STATUS_NOTICE`]. ssh's messages can follow it.
const TAIL_BYTES: usize = 1024;

/// A command to run on one host.
pub(in crate::commands) struct Session<'a> {
    /// Index into the caller's list of targets.
    pub(in crate::commands) index: usize,
    pub(in crate::commands) host: &'a str,
    pub(in crate::commands) options: &'a [String],
    pub(in crate::commands) command: &'a str,
    pub(in crate::commands) streams: Streams,
    /// What a job reads before its own input. A session with a terminal cannot have it.
    pub(in crate::commands) first_line: Option<&'a str>,
}

/// How a command is connected to the standard streams of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands) enum Streams {
    /// It has no input, and its output arrives as [`SessionEvent::Line`].
    Lines,
    /// It uses this process's streams, and a terminal if they are one.
    Attached,
}

impl Streams {
    /// Returns whether the command gets a terminal.
    pub(super) fn has_terminal(self) -> bool {
        self.has_input()
            && io::stdin().is_terminal()
            && io::stdout().is_terminal()
            && io::stderr().is_terminal()
    }

    fn has_input(self) -> bool {
        // Reading the terminal would stop a command that the shell runs in the background.
        let is_in_background =
            io::stdin().is_terminal() && rustix::termios::tcgetpgrp(io::stdin()) != Ok(getpgrp());
        self == Streams::Attached && !is_in_background
    }
}

/// How far a job has got, by what it has written to standard error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands) enum Reach {
    /// There is no sign that ssh has logged in.
    Nowhere,
    Started,
    /// Its command has exited with the status that ssh also uses for its own errors.
    Exited,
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
        reach: Reach,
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
        let first_line = self.first_line.unwrap_or_default().to_string();
        let has_input = self.streams.has_input();
        thread::spawn(move || {
            let (outcome, reach) = match spawned {
                Ok(mut child) => {
                    let (on_heartbeat, heartbeats) = channel();
                    if let Some(pipe) = child.stdin.take() {
                        let heartbeats = has_input.then_some(heartbeats);
                        thread::spawn(move || write_input(pipe, &first_line, heartbeats));
                    }
                    wait_for_exit(child, index, on_heartbeat, &events)
                }
                Err(e) => (Outcome::Failed(describe_spawn_error(&e)), Reach::Nowhere),
            };
            // The receiver is gone if standard output was closed.
            let _ = events.send(SessionEvent::Exit {
                index,
                outcome,
                reach,
            });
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

        ssh.env_remove(super::background::VARIABLE);

        if self.streams == Streams::Lines {
            ssh.stdout(Stdio::piped());
        }
        if self.first_line.is_some() {
            ssh.stdin(Stdio::piped());
        } else if !self.streams.has_input() {
            ssh.stdin(Stdio::null());
        } else if self.streams.has_terminal() {
            // At the default level, ssh reports that it has closed the connection.
            ssh.args(["-t", "-o", "LogLevel=ERROR"]);
        }
        ssh.arg(self.host).arg(self.command);
        ssh
    }
}

/// Writes `first_line`, and then this process's input once the job has sent one of its `heartbeats`.
/// Until then, another node can still take the job and its input.
fn write_input(
    mut pipe: ChildStdin,
    first_line: &str,
    heartbeats: Option<Receiver<()>>,
) -> io::Result<()> {
    pipe.write_all(first_line.as_bytes())?;
    if heartbeats.is_none_or(|heartbeats| heartbeats.recv().is_err()) {
        return Ok(());
    }
    // `io::copy` would use splice, which locks the pipe while it waits for a terminal or a socket.
    let mut input = io::stdin().lock();
    while let bytes @ [_, ..] = input.fill_buf()? {
        pipe.write_all(bytes)?;
        let count = bytes.len();
        input.consume(count);
    }
    Ok(())
}

fn wait_for_exit(
    mut child: Child,
    index: usize,
    on_heartbeat: Sender<()>,
    events: &SyncSender<SessionEvent>,
) -> (Outcome, Reach) {
    let stdout = child.stdout.take();
    let stderr = child.stderr.take().expect("standard error is a pipe");
    let mut stderr = WithoutHeartbeats::new(stderr, on_heartbeat);
    if let Some(stdout) = stdout {
        thread::scope(|scope| {
            scope.spawn(|| forward_lines(&mut stderr, index, true, events));
            forward_lines(stdout, index, false, events);
        });
    } else if io::copy(&mut stderr, &mut io::stderr()).is_err() {
        io::copy(&mut stderr, &mut io::sink()).ok();
    }

    let outcome = match child.wait() {
        Ok(status) => to_outcome(status),
        Err(e) => Outcome::Failed(format!("cannot wait for ssh: {e}")),
    };
    (outcome, stderr.reach())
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
    /// Taken at the first heartbeat.
    on_heartbeat: Option<Sender<()>>,
    /// The last [`TAIL_BYTES`] that were returned.
    tail: Vec<u8>,
}

impl<R> WithoutHeartbeats<R> {
    fn new(inner: R, on_heartbeat: Sender<()>) -> Self {
        WithoutHeartbeats {
            inner,
            pending: Vec::new(),
            matched: 0,
            on_heartbeat: Some(on_heartbeat),
            tail: Vec::new(),
        }
    }

    fn reach(&self) -> Reach {
        match self.on_heartbeat {
            Some(_) => Reach::Nowhere,
            None if String::from_utf8_lossy(&self.tail).contains(OWN_STATUS_NOTICE) => {
                Reach::Exited
            }
            None => Reach::Started,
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
            self.on_heartbeat.take().map(|sender| sender.send(()));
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
        self.tail.extend(self.pending.drain(..count));
        self.tail
            .drain(..self.tail.len().saturating_sub(TAIL_BYTES));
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
            let mut reader = WithoutHeartbeats::new(first.chain(second), channel().0);
            reader.read_to_end(&mut output).expect("bytes");
            assert_eq!(output, b"a\x1e\x1epeerb\0\x1epe", "split at {split}");
        }
    }
}
