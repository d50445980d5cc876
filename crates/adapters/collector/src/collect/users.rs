//! Logged-in users and sessions, from utmp or systemd-logind.

use super::{Collector, Round, Setup};
use crate::limits::FILE_BYTES_MAX;
use crate::metrics::{metrics, push, vital};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::{read_bounded, read_trimmed};
use peermon_model::{Metric, Sample, Unit::Count};
use rustix::process::{Pid, test_kill_process};
use std::collections::HashSet;
use std::fs;

metrics! {
    USERS = vital("users.logged_in");
    SESSIONS = &Metric::gauge("peermon_users_sessions", Count, "Login sessions.");
}

/// Possible sizes of glibc's `struct utmp`, native size first. The fields used here have the same
/// offsets in both layouts.
const RECORD_BYTES: [usize; 2] = if cfg!(target_arch = "aarch64") {
    [400, 384]
} else {
    [384, 400]
};
const USER_PROCESS: i16 = 7;

struct Users(Root);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Users(setup.root.clone()))
}

impl Collector for Users {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        if let Some(logins) = utmp_logins(&self.0)? {
            push(out, USERS, count_users(&logins));
            push(out, SESSIONS, logins.len() as u64);
        } else if let Some(logins) = logind_logins(&self.0) {
            push(out, USERS, count_users(&logins));
        }
        Ok(())
    }
}

/// A user's session.
pub(super) struct Login {
    user: Vec<u8>,
    /// logind's ID for it.
    pub(super) session: Option<String>,
    /// Whether it uses the machine's own screen and keyboard.
    pub(super) is_at_console: bool,
}

fn count_users(logins: &[Login]) -> u64 {
    let users: HashSet<_> = logins.iter().map(|login| &login.user).collect();
    users.len() as u64
}

/// Returns the sessions in utmp, or `None` if the host does not use it.
pub(super) fn utmp_logins(root: &Root) -> Result<Option<Vec<Login>>, CollectError> {
    // Reopen the file each time because it can be replaced.
    for path in ["run/utmp", "var/run/utmp"].map(|p| root.path(p)) {
        let Some(records) = read_bounded(&path, FILE_BYTES_MAX)? else {
            continue;
        };
        // Distributions that have dropped utmp can leave an empty file behind.
        if records.is_empty() && root.path("run/systemd/sessions").exists() {
            break;
        }
        let Some(size) = RECORD_BYTES
            .into_iter()
            .find(|size| records.len().is_multiple_of(*size))
        else {
            let found = format!("{} bytes", records.len());
            let expected = "a multiple of 384 or 400 bytes";
            return Err(CollectError::Parse {
                file: path,
                field: "the length".into(),
                found,
                expected,
            });
        };

        return Ok(Some(parse_utmp(&records, size, |pid| {
            if root.is_mounted_host() {
                // The PID belongs to the host's namespace, where the daemon cannot signal it.
                return root.path(&format!("proc/{pid}")).exists();
            }
            !root.is_host() || is_alive(pid)
        })));
    }
    Ok(None)
}

/// Returns the sessions, ignoring stale records left by killed logins.
fn parse_utmp(records: &[u8], size: usize, is_alive: impl Fn(i32) -> bool) -> Vec<Login> {
    let mut logins = Vec::new();
    for record in records.chunks_exact(size) {
        let kind = i16::from_ne_bytes([record[0], record[1]]);
        let pid = i32::from_ne_bytes([record[4], record[5], record[6], record[7]]);
        let user = record[44..76].split(|b| *b == 0).next().unwrap_or_default();
        if kind == USER_PROCESS && !user.is_empty() && is_alive(pid) {
            logins.push(Login {
                user: user.into(),
                session: None,
                is_at_console: is_console(&record[8..40]),
            });
        }
    }
    logins
}

/// Returns whether a utmp line is a virtual terminal, a local X display or a seat.
fn is_console(line: &[u8]) -> bool {
    ["tty", ":", "seat"].iter().any(|prefix| {
        matches!(
            line.strip_prefix(prefix.as_bytes()),
            Some([b'0'..=b'9', ..])
        )
    })
}

fn is_alive(pid: i32) -> bool {
    // A corrupt file can contain negative PIDs, which rustix does not accept.
    let Some(pid) = (pid > 0).then(|| Pid::from_raw(pid)).flatten() else {
        return false;
    };
    test_kill_process(pid) != Err(rustix::io::Errno::SRCH)
}

/// Returns logind's sessions, except greeters and background sessions, or `None` without logind.
pub(super) fn logind_logins(root: &Root) -> Option<Vec<Login>> {
    let files = fs::read_dir(root.path("run/systemd/sessions")).ok()?;
    Some(
        files
            .flatten()
            .filter_map(|file| read_session(&file))
            .collect(),
    )
}

fn read_session(file: &fs::DirEntry) -> Option<Login> {
    let text = read_trimmed(&file.path())?;
    let field = |key: &str| text.lines().find_map(|line| line.strip_prefix(key));
    let state = field("STATE=")?;
    if !matches!(state, "active" | "online") || !field("CLASS=")?.starts_with("user") {
        return None;
    }
    Some(Login {
        user: field("UID=")?.into(),
        session: file.file_name().into_string().ok(),
        is_at_console: state == "active" && field("SEAT=").is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(kind: i16, pid: i32, user: &str) -> [u8; 384] {
        let mut bytes = [0; 384];
        bytes[..2].copy_from_slice(&kind.to_ne_bytes());
        bytes[4..8].copy_from_slice(&pid.to_ne_bytes());
        bytes[44..44 + user.len()].copy_from_slice(user.as_bytes());
        bytes
    }

    fn logged_in(records: &[u8], size: usize, is_alive: fn(i32) -> bool) -> (u64, usize) {
        let logins = parse_utmp(records, size, is_alive);
        (count_users(&logins), logins.len())
    }

    #[test]
    fn remote_and_serial_lines_are_not_the_console() {
        let lines = ["tty2", ":0", "seat0", "pts/1", "ttyS0", "far:0", ""];
        let found = lines.into_iter().filter(|line| is_console(line.as_bytes()));
        assert_eq!(Vec::from_iter(found), ["tty2", ":0", "seat0"]);
    }

    #[test]
    fn duplicate_users_and_stale_records_are_ignored() {
        let records = [
            record(2, 1, "reboot"),
            record(7, 10, "ada"),
            record(7, 11, "ada"),
            record(7, 12, "bob"),
            record(7, 99, "eve"),
            record(8, 13, ""),
        ];
        assert_eq!(logged_in(&records.concat(), 384, |pid| pid != 99), (2, 3));
        let longer: Vec<u8> = records
            .iter()
            .flat_map(|r| r.iter().copied().chain([0; 16]))
            .collect();
        assert_eq!(logged_in(&longer, 400, |pid| pid != 99), (2, 3));
        assert_eq!(logged_in(&[], 384, |_| true), (0, 0));
        assert!(is_alive(std::process::id() as i32) && !is_alive(0) && !is_alive(-1));
    }
}
