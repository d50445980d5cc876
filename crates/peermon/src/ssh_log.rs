//! Finds out whether ssh failed before it could have started its command.
//!
//! The exit status cannot tell, because 255 also follows a lost connection and can be the command's
//! own. Neither can standard error, to which the command writes too. So ssh is given a file for its
//! own messages. Any doubt counts as a connection, so that a command never runs twice.

use std::ffi::OsStr;
use std::io::Read;
use std::process::{Command, Stdio};
use tempfile::NamedTempFile;

/// ssh exits with this after its own errors, and if a signal killed the remote shell.
pub(crate) const SSH_ERROR: i32 = 255;
/// Unreachable nodes after which a command gives up, because the cause is then probably local.
pub(crate) const UNREACHABLE_MAX: usize = 10;
/// By default, ssh waits minutes for a host that is off, and forever for a server that hangs.
const CONNECT_TIMEOUT: &str = "-oConnectTimeout=10";
/// The beginnings of the errors for a connection that the server has closed before a session. Since
/// 9.5, ssh may report only the second.
const TURNED_AWAY: [&str; 2] = ["kex_exchange_identification: ", "Connection closed by "];
/// The beginnings of the other errors that OpenSSH reports only before a session.
const CONNECT_ERRORS: [&str; 4] = [
    "ssh: connect to host ",
    "ssh: Could not resolve hostname ",
    "banner exchange: ",
    "Connection timed out during banner exchange",
];
/// Beginnings of messages that show a connection. A verbose log then quotes the command.
const CONNECTED: [&str; 2] = ["Authenticated to ", "debug1: Sending command"];
/// The part of the log that is searched. Errors in connecting come first.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// The messages of one ssh process.
pub(crate) struct SshLog {
    /// `None` if there is no temporary directory. ssh then writes to standard error.
    file: Option<NamedTempFile>,
    head: Vec<u8>,
    /// Whether the user has turned the messages off.
    is_quiet: bool,
}

impl SshLog {
    /// Creates the log of a connection to `host`, and adds what it needs to the user's `options`.
    pub(crate) fn new<S>(host: &str, options: &mut Vec<S>) -> SshLog
    where
        S: AsRef<OsStr> + From<String>,
    {
        let mut ssh = Command::new("ssh");
        ssh.arg("-G").arg(host).args(&*options).stdin(Stdio::null());
        let settings = ssh.output().map(|out| out.stdout).unwrap_or_default();
        let settings = String::from_utf8_lossy(&settings);
        let has = |setting| settings.lines().any(|line| line.starts_with(setting));
        // A proxy may wait for a password, and would inherit -v.
        let is_direct = !has("proxyjump ") && !has("proxycommand ");
        if is_direct && has("connecttimeout none") {
            options.push(CONNECT_TIMEOUT.to_string().into());
        }

        let file = NamedTempFile::with_prefix("peermon-ssh-").ok();
        let is_quiet = is_direct && (has("loglevel SILENT") || has("loglevel QUIET"));
        if let Some(path) = file.as_ref().and_then(|file| file.path().to_str()) {
            options.insert(0, format!("-E{path}").into());
            // Only -v overrides -q.
            options.extend(is_quiet.then(|| "-v".to_string().into()));
        }
        SshLog {
            file,
            head: Vec::new(),
            is_quiet,
        }
    }

    /// Returns the new messages, which the caller must show to the user.
    pub(crate) fn read(&mut self) -> Vec<u8> {
        let mut messages = Vec::new();
        if let Some(file) = &mut self.file {
            file.read_to_end(&mut messages).ok();
        }
        let room = HEAD_BYTES_MAX - self.head.len();
        self.head.extend(messages.iter().take(room));
        if self.is_quiet { Vec::new() } else { messages }
    }

    /// Returns whether the server closed the connection at once, as sshd does beyond `MaxStartups`.
    pub(crate) fn was_turned_away(&self) -> bool {
        self.has_line(&TURNED_AWAY) && !self.has_line(&CONNECTED)
    }

    /// Returns whether the messages read so far prove that the server refused the login, as for a missing account.
    pub(crate) fn was_denied(&self) -> bool {
        let head = String::from_utf8_lossy(&self.head);
        head.contains(": Permission denied (") && !self.has_line(&CONNECTED)
    }

    /// Returns whether the messages read so far prove that ssh did not connect.
    pub(crate) fn failed_to_connect(&self) -> bool {
        self.was_turned_away() || self.has_line(&CONNECT_ERRORS) && !self.has_line(&CONNECTED)
    }

    fn has_line(&self, starts: &[&str]) -> bool {
        let head = String::from_utf8_lossy(&self.head);
        let mut lines = head.lines();
        lines.any(|line| starts.iter().any(|start| line.starts_with(start)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_without_a_session_was_turned_away() {
        for (text, expected) in [
            ("kex_exchange_identification: read: Connection reset", true),
            ("Connection closed by 127.0.0.1 port 22", true),
            ("Connection to n1 closed by remote host.", false),
            ("Authenticated to n1\nConnection closed by n1", false),
        ] {
            let log = SshLog {
                file: None,
                head: text.into(),
                is_quiet: false,
            };
            assert_eq!(log.was_turned_away(), expected, "{text}");
            assert_eq!(log.failed_to_connect(), expected, "{text}");
        }
    }
}
