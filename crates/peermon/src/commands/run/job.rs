//! Runs one ssh process and streams its output.

use crate::commands::ssh::describe_spawn_error;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::SyncSender;
use std::thread;

/// Capacity of the event channel. A full channel applies backpressure to the commands.
pub(super) const EVENT_QUEUE_CAPACITY: usize = 256;
/// Longer lines are split to bound memory use.
const LINE_BYTES_MAX: u64 = 64 * 1024;

/// A command to run on one host.
pub(super) struct Job<'a> {
    /// Index into the caller's list of targets.
    pub(super) index: usize,
    pub(super) host: &'a str,
    pub(super) options: &'a [String],
    pub(super) command: &'a str,
}

/// A line of output or the exit of a job.
pub(super) enum JobEvent {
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

/// The result of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Success,
    Failed(String),
}

/// Builds the remote shell command. A single argument is used verbatim; several are quoted.
pub(super) fn remote_command(command: &[String]) -> String {
    if let [line] = command {
        return line.clone();
    }

    let is_shell_safe = |w: &str| {
        !w.is_empty()
            && w.chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_./:=,+@%".contains(c))
    };
    let quoted: Vec<_> = command
        .iter()
        .map(|w| {
            if is_shell_safe(w) {
                w.clone()
            } else {
                format!("'{}'", w.replace('\'', "'\\''"))
            }
        })
        .collect();
    quoted.join(" ")
}

/// Starts a job in the background. Its last event is always [`JobEvent::Exit`].
pub(super) fn start(job: &Job<'_>, events: &SyncSender<JobEvent>) {
    let index = job.index;
    let spawned = Command::new("ssh")
        .args(["-o", "BatchMode=yes"])
        .args(job.options)
        // Without timeouts, a dead or hung host blocks for hours. ssh uses the first value of an
        // option, so the user's options take precedence.
        .args(["-o", "ConnectTimeout=30", "-o", "ServerAliveInterval=60"])
        .arg(job.host)
        .arg(job.command)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();

    let events = events.clone();
    thread::spawn(move || {
        let outcome = match spawned {
            Ok(child) => wait_for_exit(child, index, &events),
            Err(e) => Outcome::Failed(describe_spawn_error(&e)),
        };
        // The receiver is gone if standard output was closed.
        let _ = events.send(JobEvent::Exit { index, outcome });
    });
}

fn wait_for_exit(mut child: Child, index: usize, events: &SyncSender<JobEvent>) -> Outcome {
    let stderr_reader = child.stderr.take().map(|pipe| {
        let events = events.clone();
        thread::spawn(move || forward_lines(pipe, index, true, &events))
    });
    if let Some(pipe) = child.stdout.take() {
        forward_lines(pipe, index, false, events);
    }
    if let Some(reader) = stderr_reader {
        // A panic in the reader would only lose output.
        let _ = reader.join();
    }

    match child.wait() {
        Ok(status) => to_outcome(status),
        Err(e) => Outcome::Failed(format!("cannot wait for ssh: {e}")),
    }
}

fn forward_lines(pipe: impl Read, index: usize, is_stderr: bool, events: &SyncSender<JobEvent>) {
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
        if events
            .send(JobEvent::Line {
                index,
                is_stderr,
                line,
            })
            .is_err()
        {
            return;
        }
    }
}

fn to_outcome(status: ExitStatus) -> Outcome {
    match (status.code(), status.signal()) {
        (Some(0), _) => Outcome::Success,
        // ssh uses 255 for its own errors and for a remote command killed by a signal.
        (Some(255), _) => Outcome::Failed(
            "exit code 255: ssh could not connect or log in, or the command was killed".into(),
        ),
        (Some(code), _) => Outcome::Failed(format!("exit code {code}")),
        (None, signal) => {
            Outcome::Failed(format!("killed by signal {}", signal.unwrap_or_default()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_multiple_arguments_are_quoted() {
        let check = |args: &[&str], expected: &str| {
            let args: Vec<_> = args.iter().map(|w| (*w).to_string()).collect();
            assert_eq!(remote_command(&args), expected);
        };
        check(&["ls | wc -l"], "ls | wc -l");
        check(&["ls", "-l", "a b"], "ls -l 'a b'");
        check(&["echo", "it's", "", "$HOME"], "echo 'it'\\''s' '' '$HOME'");
    }
}
