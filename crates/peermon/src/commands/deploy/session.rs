//! One login to a machine, in which this program is copied there and started.

use super::protocol::{Hello, MARK, Request};
use crate::commands::run::login::{OVERRIDES, ssh_command};
use crate::commands::run::remote::{OWN_EXECUTABLE, script};
use crate::commands::ssh::describe_spawn_error;
use data_encoding::HEXLOWER;
use serde::de::DeserializeOwned;
use std::env::consts::ARCH;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Once, OnceLock};
use std::time::Duration;

/// Longer than it takes to stop a daemon, start another, and go back if that fails.
const ANSWER_TIMEOUT: Duration = Duration::from_mins(3);
const LINE_BYTES_MAX: u64 = 4 << 20;

/// Its arguments are the name of the build and its size.
///
/// A build is never replaced, because other machines may be running it from the same home directory. For the same
/// reason, an unused one is deleted only when the caller closes the input, which it does on all machines together.
const START: &str = concat!(
    r#"exec 2>&1; PATH=$PATH:/usr/sbin:/usr/bin:/sbin:/bin; umask 022; m=@peermon-deploy; prefix=$HOME/.local; "#,
    r#"[ "$(id -u)" = 0 ] && prefix=/usr/local; root=$prefix/lib/peermon; program=$root/$1/peermon; "#,
    r#"echo; echo "$m $(uname -sm)"; read -r go || exit; "#,
    r#"[ -x "$program" ] || { mkdir -p "$root/$1" && new=$(mktemp "$root/$1/new-XXXXXX") && echo "$m send" && "#,
    r#"head -c "$2" >"$new" && [ $(wc -c <"$new") = "$2" ] && chmod 755 "$new" && "#,
    r#"{ ln "$new" "$program" 2>/dev/null || [ -x "$program" ] || mv "$new" "$program"; }; }; "#,
    r#"status=$?; rm -f "$new"; [ $status = 0 ] && "$program" deploy host; echo "$m ended"; exec >/dev/null 2>&1; cat; "#,
    r#"rmdir "$root/hosts"; [ -d "$root/hosts" ] || { rm -rf "$root"; "#,
    r#"[ "$prefix" = /usr/local ] || rmdir "$prefix/lib" "$prefix"; }"#,
);
/// Its arguments are a script and that script's arguments. The prompt becomes a line of its own.
const WITH_SUDO: &str = concat!(
    r#"text=$1; shift; "#,
    r#"exec sudo -S -p "$(printf '@peermon-deploy password\n ')" /bin/sh -c "$text" peermon "$@" 2>&1"#,
);

/// What all sessions share.
pub(super) struct Source {
    executable: Vec<u8>,
    build: String,
    ssh_options: Vec<String>,
    uses_sudo: bool,
    password: OnceLock<Result<String, String>>,
    /// The first copy goes alone, because it may serve all machines.
    first_copy: Once,
}

pub(super) struct Session {
    child: Child,
    input: Option<ChildStdin>,
    lines: Receiver<String>,
    /// The standard error of ssh. A pipe would stay open in the process of `ControlPersist`.
    errors: File,
}

impl Source {
    pub(super) fn new(ssh_options: &[String], uses_sudo: bool) -> io::Result<Source> {
        let executable = std::fs::read(OWN_EXECUTABLE)?;
        let digest = ring::digest::digest(&ring::digest::SHA256, &executable);
        Ok(Source {
            build: format!(
                "{}-{}",
                env!("CARGO_PKG_VERSION"),
                HEXLOWER.encode(&digest.as_ref()[..8])
            ),
            executable,
            ssh_options: ssh_options.into(),
            uses_sudo,
            password: OnceLock::new(),
            first_copy: Once::new(),
        })
    }

    fn command(&self) -> OsString {
        let size = self.executable.len().to_string();
        match self.uses_sudo {
            true => script(WITH_SUDO, [START, &self.build, &size]),
            false => script(START, [&*self.build, &size]),
        }
    }

    fn password(&self) -> Result<String, String> {
        let ask = || {
            rpassword::prompt_password("\r\u{1b}[KPassword for sudo on the machines: ")
                .map_err(|_| "sudo needs a password, and there is no terminal to ask for it".into())
        };
        self.password.get_or_init(ask).clone()
    }
}

impl Session {
    /// Starts to log in to `host`, or starts a shell on this machine.
    pub(super) fn open(host: Option<&str>, source: &Source) -> Result<Session, String> {
        let mut command = match host {
            Some(host) => {
                let timeout = "-oConnectTimeout=10".into();
                let mut ssh = ssh_command(source.ssh_options.iter().chain([&timeout]));
                ssh.args(["-T", "-oClearAllForwardings=yes"]);
                ssh.args(OVERRIDES.map(|setting| format!("-o{setting}")))
                    .arg(host);
                ssh
            }
            None => {
                let mut shell = Command::new("/bin/sh");
                let names = std::env::vars_os().map(|(name, _)| name);
                for name in names.filter(|name| name.as_encoded_bytes().starts_with(b"PEERMON_")) {
                    shell.env_remove(name);
                }
                shell.arg("-c");
                shell
            }
        };
        command
            .arg(source.command())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut spawn = || {
            let errors = tempfile::tempfile()?;
            Ok((command.stderr(errors.try_clone()?).spawn()?, errors))
        };
        let (mut child, errors) =
            spawn().map_err(|error: io::Error| describe_spawn_error(&error))?;

        let mut output = BufReader::new(child.stdout.take().expect("it is a pipe"));
        let (sender, lines) = mpsc::sync_channel(64);
        std::thread::spawn(move || {
            let mut line = Vec::new();
            while matches!(
                (&mut output)
                    .take(LINE_BYTES_MAX)
                    .read_until(b'\n', &mut line),
                Ok(1..)
            ) && sender
                .send(String::from_utf8_lossy(&line).trim().to_string())
                .is_ok()
            {
                line.clear();
            }
        });
        Ok(Session {
            input: child.stdin.take(),
            child,
            lines,
            errors,
        })
    }

    /// Completes the login, and starts this program there.
    pub(super) fn greet(&mut self, source: &Source) -> Result<Hello, String> {
        let mut system = self.answer().map_err(|reason| explain_login(&reason))?;
        if system == "password" {
            self.send(format!("{}\n", source.password()?).as_bytes());
            system = self.answer()?;
        }
        if system == "password" {
            return Err("sudo did not accept the password".into());
        }
        if system != format!("Linux {ARCH}") {
            return Err(format!(
                "it runs {system}, and this program is for Linux {ARCH}; deploy to it from a machine of its kind"
            ));
        }

        let mut start = || {
            self.send(b"go\n");
            let mut answer = self.answer()?;
            if answer == "send" {
                self.send(&source.executable);
                answer = self.answer()?;
            }
            decode(&answer)
        };
        let mut first = None;
        source.first_copy.call_once(|| first = Some(start()));
        let hello = first.unwrap_or_else(start);
        hello.map_err(|reason| format!("cannot run this program there: {reason}"))
    }

    pub(super) fn call<T: DeserializeOwned>(&mut self, request: &Request) -> Result<T, String> {
        let line = serde_json::to_string(request).expect("a request has no map") + "\n";
        self.send(line.as_bytes());
        decode(&self.answer()?)
    }

    /// Runs a peermon command with the machine's daemon.
    pub(super) fn run(&mut self, arguments: &[&str], input: &str) -> Result<String, String> {
        self.call(&Request::Command {
            arguments: arguments.iter().map(ToString::to_string).collect(),
            input: input.into(),
        })
    }

    /// Lets the machine clean up.
    pub(super) fn close(&mut self) {
        self.input = None;
    }

    /// A failure shows in the next answer, with its cause.
    fn send(&mut self, bytes: &[u8]) {
        self.input.as_mut().map(|input| input.write_all(bytes));
    }

    /// Returns the next marked line, or else the last thing that the machine or ssh has said.
    fn answer(&mut self) -> Result<String, String> {
        let mut said = None;
        loop {
            let line = match self.lines.recv_timeout(ANSWER_TIMEOUT) {
                Ok(line) => line,
                Err(RecvTimeoutError::Timeout) => {
                    self.child.kill().ok();
                    return Err("it stopped answering; is its home directory available?".into());
                }
                Err(RecvTimeoutError::Disconnected) => {
                    self.child.wait().ok();
                    let mut errors = Vec::new();
                    self.errors
                        .rewind()
                        .and_then(|()| self.errors.read_to_end(&mut errors))
                        .ok();
                    let errors = String::from_utf8_lossy(&errors);
                    let last = errors.lines().map(str::trim).rfind(|line| !line.is_empty());
                    return Err(said.unwrap_or(last.unwrap_or("the connection was closed").into()));
                }
            };
            match line.split_once(MARK) {
                Some((_, "ended")) => {
                    return Err(said.unwrap_or("it ended without a message".into()));
                }
                Some((_, answer)) => return Ok(answer.into()),
                None if line.is_empty() => {}
                None => said = Some(line),
            }
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.close();
        self.child.wait().ok();
    }
}

fn decode<T: DeserializeOwned>(answer: &str) -> Result<T, String> {
    serde_json::from_str(answer).map_err(|error| format!("its answer is invalid: {error}"))?
}

fn explain_login(reason: &str) -> String {
    let hint = if reason.starts_with("Host key verification failed") {
        "; log in once, or add --ssh-option=-oStrictHostKeyChecking=accept-new"
    } else if reason.contains("Permission denied (") {
        "; ssh must work without a password, for example after ssh-copy-id"
    } else {
        ""
    };
    format!("cannot log in: {}{hint}", reason.trim_end_matches('.'))
}
