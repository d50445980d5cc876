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
        // Reopen the file each time because it can be replaced.
        for path in ["run/utmp", "var/run/utmp"].map(|p| self.0.path(p)) {
            let Some(records) = read_bounded(&path, FILE_BYTES_MAX)? else {
                continue;
            };
            // Distributions that have dropped utmp can leave an empty file behind.
            if records.is_empty() && self.0.path("run/systemd/sessions").exists() {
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

            let (users, sessions) = logged_in(&records, size, |pid| {
                if self.0.is_mounted_host() {
                    // The PID belongs to the host's namespace, where the daemon cannot signal it.
                    return self.0.path(&format!("proc/{pid}")).exists();
                }
                !self.0.is_host() || is_alive(pid)
            });
            push(out, USERS, users as u64);
            push(out, SESSIONS, sessions as u64);
            return Ok(());
        }

        if let Some(users) = systemd_users(&self.0) {
            push(out, USERS, users);
        }
        Ok(())
    }
}

/// Counts distinct users and sessions, ignoring stale records left by killed logins.
fn logged_in(records: &[u8], size: usize, is_alive: impl Fn(i32) -> bool) -> (usize, usize) {
    let mut users = HashSet::new();
    let mut sessions = 0;
    for record in records.chunks_exact(size) {
        let kind = i16::from_ne_bytes([record[0], record[1]]);
        let pid = i32::from_ne_bytes([record[4], record[5], record[6], record[7]]);
        let user = record[44..76].split(|b| *b == 0).next().unwrap_or_default();
        if kind == USER_PROCESS && !user.is_empty() && is_alive(pid) {
            users.insert(user);
            sessions += 1;
        }
    }
    (users.len(), sessions)
}

fn is_alive(pid: i32) -> bool {
    // A corrupt file can contain negative PIDs, which rustix does not accept.
    let Some(pid) = (pid > 0).then(|| Pid::from_raw(pid)).flatten() else {
        return false;
    };
    test_kill_process(pid) != Err(rustix::io::Errno::SRCH)
}

/// Counts users with a logind session, excluding greeter and background sessions.
fn systemd_users(root: &Root) -> Option<u64> {
    let files = fs::read_dir(root.path("run/systemd/sessions")).ok()?;
    let user = |text: String| {
        let field = |key: &str| {
            text.lines()
                .find_map(|l| l.strip_prefix(key))
                .map(str::to_string)
        };
        let is_login = matches!(field("STATE=")?.as_str(), "active" | "online")
            && field("CLASS=")?.starts_with("user");
        if is_login { field("UID=") } else { None }
    };
    let users: HashSet<_> = files
        .flatten()
        .filter_map(|f| user(read_trimmed(&f.path())?))
        .collect();
    Some(users.len() as u64)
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
