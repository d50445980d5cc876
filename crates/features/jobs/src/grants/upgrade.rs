//! Follows the jobs that peermon 1.0 has started, through a rolling upgrade.
//!
//! Such a job has no supervisor. If it is detached, a shell waits for it with the job's ID among its
//! arguments, and then shows the exit status there for two minutes.

use super::table::{Part, Sighting};
use std::io::Read;
use std::path::Path;

/// The file in which 1.0 has saved the running jobs.
pub(super) const FILE: &str = "jobs.json";
/// The first words of the script of a shell whose job has ended. The ID and the status follow.
const ENDED: &str = "true peermon-exit ";
/// The ID comes before the user's command, and so within this many bytes.
const ARGUMENTS_BYTES_MAX: u64 = 4096;

/// Returns the jobs in [`FILE`].
pub(super) fn load(state_dir: &Path) -> Vec<Part> {
    let Ok(bytes) = std::fs::read(state_dir.join(FILE)) else {
        return Vec::new();
    };
    serde_json::from_slice(&bytes).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read {FILE}; the grants in it have ended");
        Vec::new()
    })
}

/// Reads the arguments of the shell `pid`. It blocks.
pub(super) fn look(root: &Path, pid: u32, job: &str) -> Sighting {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(root.join(format!("proc/{pid}/cmdline")));
    match file.and_then(|file| file.take(ARGUMENTS_BYTES_MAX).read_to_end(&mut bytes)) {
        Ok(_) => interpret(&String::from_utf8_lossy(&bytes), job),
        Err(_) => Sighting::Absent,
    }
}

fn interpret(arguments: &str, job: &str) -> Sighting {
    let status = |script: &str| {
        let (status, _) = script
            .strip_prefix(ENDED)?
            .strip_prefix(job)?
            .split_once(';')?;
        status.trim().parse().ok()
    };
    let mut arguments = arguments.split('\0');
    match arguments.nth(2).and_then(status) {
        Some(status) => Sighting::Exited(status),
        None if arguments.any(|argument| argument == job) => Sighting::Running,
        None => Sighting::Absent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_job_s_own_shell_counts() {
        let check = |arguments: &str| interpret(&arguments.replace('|', "\0"), "run-0000000a");
        assert_eq!(check("sh|-c|eval|x|start|run-0000000a"), Sighting::Running);
        assert_eq!(
            check("sh|-c|true peermon-exit run-0000000a 137; sleep 120"),
            Sighting::Exited(137)
        );
        for other in ["", "vi", "sh|-c|true peermon-exit run-0000000b 0; sleep 1"] {
            assert_eq!(check(other), Sighting::Absent);
        }
    }
}
