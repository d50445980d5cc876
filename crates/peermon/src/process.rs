//! Reads details of a local process for `peermon top`, with the invoking user's permissions.
//!
//! Command lines can contain secrets, so the daemon's process lists do not have them.

use peermon_tui::ProcessDetails;
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

/// Maximum number of command-line bytes to show.
const COMMAND_LINE_MAX: u64 = 4096;
/// Stop counting open files here to bound the cost.
const FILES_MAX: usize = 100_000;
/// Allowed difference between a process's age and the daemon's last sample of it.
const AGE_TOLERANCE_SECONDS: u64 = 30;

/// Reads details of `pid` from the procfs mounted at `proc`.
///
/// Returns `None` unless the process is about `expected_age` seconds old. This guards against PID
/// reuse and against a daemon on another machine.
pub(crate) fn read_details(
    proc: &Path,
    pid: u32,
    expected_age: Option<u64>,
) -> Option<ProcessDetails> {
    let dir = proc.join(pid.to_string());
    let age = age_seconds(proc, &dir)?;
    if age.abs_diff(expected_age?) > AGE_TOLERANCE_SECONDS {
        return None;
    }

    let read_link = |name: &str| {
        fs::read_link(dir.join(name))
            .ok()
            .map(|p| p.display().to_string())
    };
    let files = fs::read_dir(dir.join("fd"))
        .ok()
        .map(|entries| entries.take(FILES_MAX).count());
    let cgroups = read_prefix(&dir.join("cgroup"), COMMAND_LINE_MAX);
    // There is one line per hierarchy; cgroup v2 comes last.
    let cgroup = cgroups
        .as_deref()
        .and_then(|g| g.lines().last()?.splitn(3, ':').nth(2).map(str::to_string));
    let line = read_prefix(&dir.join("cmdline"), COMMAND_LINE_MAX)
        .map(|l| l.replace('\0', " ").trim().to_string());

    Some(ProcessDetails {
        command_line: line.filter(|l| !l.is_empty()),
        executable: read_link("exe"),
        working_dir: read_link("cwd"),
        open_files: files,
        cgroup: cgroup.filter(|g| g != "/"),
    })
}

/// Reads up to `max_bytes` of a file as lossy UTF-8.
fn read_prefix(path: &Path, max_bytes: u64) -> Option<String> {
    let mut bytes = Vec::new();
    File::open(path)
        .ok()?
        .take(max_bytes)
        .read_to_end(&mut bytes)
        .ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the time since the process started.
fn age_seconds(proc: &Path, dir: &Path) -> Option<u64> {
    let stat = read_prefix(&dir.join("stat"), COMMAND_LINE_MAX)?;
    // `comm` can contain any character. `starttime` is the 20th field after it.
    let started: u64 = stat
        .rsplit_once(')')?
        .1
        .split_whitespace()
        .nth(19)?
        .parse()
        .ok()?;
    let uptime: f64 = read_prefix(&proc.join("uptime"), COMMAND_LINE_MAX)?
        .split_whitespace()
        .next()?
        .parse()
        .ok()?;
    Some((uptime as u64).saturating_sub(started / rustix::param::clock_ticks_per_second()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_require_a_matching_process_age() {
        let proc = Path::new("/proc");
        let pid = std::process::id();
        let age = age_seconds(proc, Path::new("/proc/self")).expect("process age");
        let details = read_details(proc, pid, Some(age)).expect("this process");
        assert!(details.command_line.is_some_and(|l| l.contains("peermon")));
        assert_eq!(
            details.working_dir,
            std::env::current_dir()
                .ok()
                .map(|d| d.display().to_string())
        );
        assert!(details.open_files >= Some(3) && details.executable.is_some());

        assert_eq!(read_details(proc, pid, Some(age + 1000)), None);
        assert_eq!(read_details(proc, pid, None), None);
        assert_eq!(read_details(proc, u32::MAX, Some(age)), None);
    }
}
