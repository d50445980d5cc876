//! Logs in to a node with ssh, and returns when its supervisor has answered.
//!
//! Only that answer counts as a login. Whatever ssh prints or returns before it, nothing of a job has run.

use super::{environment, remote, sharing};
use crate::commands::ssh::describe_spawn_error;
use crate::ssh_log::SSH_ERROR;
use peermon_supervisor::client::GREETING;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The longest pauses before a connection that sshd has turned away is repeated, in seconds.
const RETRY_PAUSES: [u64; 4] = [1, 2, 3, 4];
/// The beginnings of ssh's messages about such a connection.
const TURNED_AWAY: [&str; 4] = [
    "kex_exchange_identification:",
    "banner exchange:",
    "Connection closed by",
    "Connection reset by",
];
/// The end of a login's messages that is kept.
const MESSAGE_BYTES_MAX: usize = 4096;
/// The length of a reason in a job's record.
const REASON_BYTES_MAX: usize = 200;
/// Settings that are meant for logins, with the values that a job needs. ssh has known these since 7.6.
pub(in crate::commands) const OVERRIDES: [&str; 3] = [
    "RemoteCommand=none",
    "PermitLocalCommand=no",
    "LogLevel=INFO",
];
/// The same for settings that an ssh before 8.7 refuses, and its message. It connects nowhere then.
const NEWER_OVERRIDES: [&str; 3] = [
    "SessionType=default",
    "StdinNull=no",
    "ForkAfterAuthentication=no",
];
const TOO_NEW: &str = "Bad configuration option: sessiontype";

static IS_SSH_OLD: AtomicBool = AtomicBool::new(false);

/// How to reach a node.
#[derive(Clone, Debug)]
pub(in crate::commands) struct Route {
    pub(in crate::commands) host: String,
    /// The user's arguments for ssh.
    pub(in crate::commands) options: Vec<String>,
    /// Whether other jobs may use the same connection.
    pub(in crate::commands) is_shared: bool,
    /// The path of peermon that the node has named.
    pub(in crate::commands) executable: Option<String>,
}

/// An open conversation with a supervisor. Closing `input` ends it.
pub(in crate::commands) struct Login {
    pub(in crate::commands) input: ChildStdin,
    pub(in crate::commands) output: BufReader<ChildStdout>,
    pub(in crate::commands) ssh: Ssh,
}

/// A running ssh.
pub(in crate::commands) struct Ssh {
    child: Child,
    /// Its standard error. A pipe would stay open in the process of `ControlPersist`.
    messages: File,
}

/// A login that has failed.
#[derive(Debug)]
pub(in crate::commands) struct LoginError {
    /// One line.
    pub(in crate::commands) reason: String,
    /// All that ssh and the node have said.
    pub(super) messages: String,
    status: Option<i32>,
    is_turned_away: bool,
}

/// Lets another thread end an ssh. Clones share it.
#[derive(Clone, Default)]
pub(in crate::commands) struct Stopper(Arc<Mutex<(bool, Option<Pid>)>>);

impl Stopper {
    pub(super) fn stop(&self) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.0 = true;
        state.1.map(|pid| kill_process(pid, Signal::TERM));
    }

    pub(super) fn spawn(&self, ssh: &mut Command) -> io::Result<Child> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if state.0 {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let child = ssh.spawn()?;
        state.1 = Some(Pid::from_child(&child));
        Ok(child)
    }

    /// Leaves the current ssh alone from now on.
    pub(super) fn release(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).1 = None;
    }
}

impl Route {
    /// Starts the supervisor of the job `id`. If the node has no executable, it first copies this one there.
    pub(in crate::commands) fn log_in(
        &self,
        id: &str,
        stopper: &Stopper,
    ) -> Result<Login, LoginError> {
        let command = remote::supervisor(id, self.executable.as_deref());
        let log_in = || with_retries(|| self.await_greeting(&command, stopper));
        let result = match log_in() {
            Err(error) if error.reason.ends_with(TOO_NEW) => {
                IS_SSH_OLD.store(true, Ordering::Relaxed);
                log_in()
            }
            result => result,
        };
        match result {
            Err(error) if error.status == Some(remote::NO_EXECUTABLE) => {
                with_retries(|| self.copy_executable(stopper))?;
                log_in()
            }
            result => result,
        }
    }

    fn await_greeting(&self, command: &OsString, stopper: &Stopper) -> Result<Login, LoginError> {
        let mut ssh = self.spawn(command, Stdio::piped(), stopper)?;
        let input = ssh.child.stdin.take().expect("it is a pipe");
        let mut output = BufReader::new(ssh.child.stdout.take().expect("it is a pipe"));

        let mut text = Vec::new();
        while !text.ends_with(GREETING) {
            text.drain(..text.len().saturating_sub(MESSAGE_BYTES_MAX));
            let mut limited = io::Read::take(&mut output, MESSAGE_BYTES_MAX as u64);
            if !matches!(limited.read_until(0, &mut text), Ok(1..)) {
                stopper.release();
                drop(input);
                return Err(ssh.into_error("the login failed", &text));
            }
        }
        // It may now carry other sessions too, as their `ControlMaster`.
        stopper.release();
        if self.options.iter().any(|option| option.starts_with("-v")) {
            io::stderr().write_all(ssh.messages().as_bytes()).ok();
        }
        Ok(Login { input, output, ssh })
    }

    fn copy_executable(&self, stopper: &Stopper) -> Result<(), LoginError> {
        let what = "it has no peermon that you can run, and copying this one failed";
        let file = File::open(remote::OWN_EXECUTABLE)
            .map_err(|e| LoginError::new(format!("{what}: {e}")))?;
        let mut ssh = self.spawn(&remote::save_copy(), file.into(), stopper)?;
        io::copy(
            &mut ssh.child.stdout.take().expect("it is a pipe"),
            &mut io::sink(),
        )
        .ok();
        stopper.release();
        match ssh.child.wait() {
            Ok(status) if status.success() => Ok(()),
            _ => Err(ssh.into_error(what, &[])),
        }
    }

    fn spawn(
        &self,
        command: &OsString,
        input: Stdio,
        stopper: &Stopper,
    ) -> Result<Ssh, LoginError> {
        let sharing = match self.is_shared && !has_forwarding(&self.options) {
            true => sharing::arguments(&self.host, &self.options),
            false => Vec::new(),
        };
        let options = self.options.iter().filter(|option| *option != "-n");
        let mut ssh = ssh_command(options.chain(&sharing));
        ssh.arg("-T")
            .args(OVERRIDES.map(|setting| format!("-o{setting}")));
        ssh.arg(match has_forwarding(&self.options) {
            true => "-oExitOnForwardFailure=yes",
            // Several jobs would ask for the same port.
            false => "-oClearAllForwardings=yes",
        });
        if !IS_SSH_OLD.load(Ordering::Relaxed) {
            ssh.args(NEWER_OVERRIDES.map(|setting| format!("-o{setting}")));
        }
        // Ctrl-C must reach the job, and not end its connection.
        ssh.arg(&self.host).arg(command).process_group(0);

        let spawn = || {
            let messages = File::from(memfd_create("ssh", MemfdFlags::CLOEXEC)?);
            ssh.stdin(input)
                .stdout(Stdio::piped())
                .stderr(messages.try_clone()?);
            let child = stopper.spawn(&mut ssh)?;
            Ok(Ssh { child, messages })
        };
        spawn().map_err(|error| LoginError::new(describe_spawn_error(&error)))
    }
}

impl Ssh {
    /// Waits for ssh to exit.
    pub(in crate::commands) fn wait(mut self) {
        self.child.wait().ok();
    }

    /// Waits for ssh to exit, and describes its failure. `output` is what the node has printed.
    pub(in crate::commands) fn into_error(mut self, what: &str, output: &[u8]) -> LoginError {
        let status = self.child.wait().ok().and_then(|status| status.code());
        let messages = String::from_utf8_lossy(output).into_owned() + &self.messages();
        let lines = Vec::from_iter(significant_lines(&messages));
        let cause = match (lines.last(), status) {
            (_, Some(remote::NO_EXECUTABLE)) => {
                "it lets you run neither its peermon nor a copy".into()
            }
            (Some(last), Some(SSH_ERROR)) => (*last).into(),
            (Some(last), Some(status)) => format!("{last} (status {status})"),
            (None, Some(status)) => format!("status {status}, and no supervisor answered"),
            (_, None) => "ssh was killed".into(),
        };
        let mut reason = format!("{what}: {cause}").replace(char::is_control, " ");
        reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
        LoginError {
            reason,
            messages: if lines.len() > 1 {
                messages.clone()
            } else {
                String::new()
            },
            status,
            is_turned_away: !lines.is_empty()
                && lines
                    .iter()
                    .all(|line| TURNED_AWAY.iter().any(|text| line.starts_with(text))),
        }
    }

    fn messages(&self) -> String {
        let length = self.messages.metadata().map_or(0, |file| file.len());
        let mut bytes = vec![0; MESSAGE_BYTES_MAX];
        let start = length.saturating_sub(MESSAGE_BYTES_MAX as u64);
        let count = self.messages.read_at(&mut bytes, start).unwrap_or(0);
        String::from_utf8_lossy(&bytes[..count]).into_owned()
    }
}

impl LoginError {
    pub(super) fn new(reason: String) -> LoginError {
        LoginError {
            reason,
            messages: String::new(),
            status: None,
            is_turned_away: false,
        }
    }
}

/// Returns ssh with the user's `options`. It never asks a question, and gives up on a dead host.
pub(in crate::commands) fn ssh_command<'a>(
    options: impl IntoIterator<Item = &'a String>,
) -> Command {
    let mut ssh = Command::new("ssh");
    // ssh uses the first value of an option, so the user's options take precedence over later ones.
    ssh.args(["-o", "BatchMode=yes"]).args(options);
    ssh.args(["-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=60"]);
    ssh.env_remove(environment::WAITING);
    ssh
}

/// Returns whether the user's arguments for ssh forward a port.
pub(super) fn has_forwarding(options: &[String]) -> bool {
    options.iter().any(|option| {
        let setting = option.trim_start_matches("-o").to_ascii_lowercase();
        ["-L", "-R", "-D"]
            .iter()
            .any(|flag| option.starts_with(flag))
            || ["localforward", "remoteforward", "dynamicforward"]
                .iter()
                .any(|name| setting.starts_with(name))
    })
}

/// Repeats a connection that sshd has closed before any login, as it does beyond `MaxStartups`. Any
/// other failure would only recur, and sshd holds failed logins against the address.
fn with_retries<T>(connect: impl Fn() -> Result<T, LoginError>) -> Result<T, LoginError> {
    for pause in RETRY_PAUSES.map(Duration::from_secs) {
        match connect() {
            Err(error) if error.is_turned_away => std::thread::sleep(jittered(pause)),
            result => return result,
        }
    }
    connect()
}

/// Returns a random time up to `pause`, so that the clients of a sweep do not return together.
pub(super) fn jittered(pause: Duration) -> Duration {
    let [fraction, ..] = crate::secret::random().unwrap_or([u8::MAX; _]);
    pause.mul_f64(f64::from(fraction) / f64::from(u8::MAX))
}

fn significant_lines(messages: &str) -> impl Iterator<Item = &str> {
    let lines = messages.lines().map(str::trim);
    // If a shared connection fails, ssh goes on with one of its own.
    let is_aside = |line: &str| ["debug", "mux_client"].iter().any(|t| line.starts_with(t));
    lines.filter(move |line| !line.is_empty() && !is_aside(line))
}
