//! What the ssh of one node tells `peermon run`, with a supervisor or without.

use super::terminal::RawTerminal;
use peermon_jobs::api::{JobOutcome, Setback, SetbackCause};
use rustix::process::getpgrp;
use std::io::{self, IsTerminal};
use std::sync::mpsc::SyncSender;

/// Capacity of the event channel. A full channel applies backpressure to the commands.
pub(super) const EVENT_QUEUE_CAPACITY: usize = 256;
/// Longer lines are split to bound memory use.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// How a command is connected to the standard streams of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Streams {
    /// It has no input, and its output arrives as [`Event::Line`].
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

    pub(super) fn has_input(self) -> bool {
        // Reading the terminal would stop a command that the shell runs in the background.
        let is_in_background =
            io::stdin().is_terminal() && rustix::termios::tcgetpgrp(io::stdin()) != Ok(getpgrp());
        self == Streams::Attached && !is_in_background
    }
}

/// What has happened on a node. The last event is always [`Event::End`].
#[derive(Debug)]
pub(super) enum Event {
    /// An ssh without a supervisor has this process ID.
    Spawned(i32),
    /// This TCP port is free on the node.
    Port(u16),
    /// The supervisor waits for the order to start.
    Ready,
    /// The command has started. A detached one writes to this file.
    Started(Option<String>),
    /// The command has this process's terminal, until the receiver drops it.
    Terminal(RawTerminal),
    Line {
        is_stderr: bool,
        line: Vec<u8>,
    },
    /// This process cannot go on with the job.
    Failed(crate::Failure),
    End(End),
}

/// How a session has ended.
#[derive(Clone, Debug)]
pub(super) enum End {
    /// The command has ended.
    Outcome(JobOutcome),
    /// The command runs on without this process.
    Detached,
    /// Nothing has run.
    NotStarted(Obstacle),
    /// The connection has ended, for this reason.
    Disconnected(String),
}

/// Why a command has not started on a node.
#[derive(Clone, Debug)]
pub(super) struct Obstacle {
    /// `None` if it says nothing about other jobs on the node.
    pub(super) cause: Option<SetbackCause>,
    /// What the job's record says.
    pub(super) reason: String,
    /// What only its owner is shown: a path, or several lines.
    pub(super) details: String,
}

impl Obstacle {
    pub(super) fn new(cause: Option<SetbackCause>, reason: impl Into<String>) -> Obstacle {
        Obstacle {
            cause,
            reason: reason.into(),
            details: String::new(),
        }
    }

    pub(super) fn to_setback(&self) -> Option<Setback> {
        let reason = self.reason.clone();
        self.cause.map(|cause| Setback { cause, reason })
    }
}

/// Sends the events of the node with one index. The receiver is gone when `run` ends early.
#[derive(Clone)]
pub(super) struct Events {
    pub(super) index: usize,
    pub(super) sender: SyncSender<(usize, Event)>,
}

impl Events {
    pub(super) fn send(&self, event: Event) {
        self.sender.send((self.index, event)).ok();
    }
}

/// Turns what is written to it into [`Event::Line`]. Dropping it sends the last line.
pub(super) struct Lines {
    events: Events,
    is_stderr: bool,
    line: Vec<u8>,
}

impl Lines {
    pub(super) fn new(events: &Events, is_stderr: bool) -> Lines {
        Lines {
            events: events.clone(),
            is_stderr,
            line: Vec::new(),
        }
    }

    fn send(&mut self) {
        let mut line = std::mem::take(&mut self.line);
        while line.pop_if(|byte| matches!(byte, b'\n' | b'\r')).is_some() {}
        let is_stderr = self.is_stderr;
        self.events.send(Event::Line { is_stderr, line });
    }
}

impl io::Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = &bytes[..bytes.len().min(LINE_BYTES_MAX - self.line.len())];
        let taken = room
            .split_inclusive(|byte| *byte == b'\n')
            .next()
            .unwrap_or_default();
        self.line.extend(taken);
        if taken.ends_with(b"\n") || self.line.len() == LINE_BYTES_MAX {
            self.send();
        }
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Lines {
    fn drop(&mut self) {
        if !self.line.is_empty() {
            self.send();
        }
    }
}
