//! Follows a detached job through the shell that waits for it on its node, its *keeper*.
//!
//! The keeper has the job's ID among its arguments. When the job ends, it replaces them with the exit
//! status, and stays for two minutes. Anybody can read arguments, so this needs neither privileges
//! nor a way for the job to reach the daemon. See `job.sh` in `peermon run`.

use std::io::Read;
use std::path::Path;

/// The first words of the script of a keeper whose job has ended. The ID and the status follow.
const ENDED: &str = "true peermon-exit ";
/// The ID comes before the user's command, and so within this many bytes.
const ARGUMENTS_BYTES_MAX: u64 = 4096;

/// What a keeper's arguments say about its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sighting {
    Running,
    Exited(i32),
    /// The process has gone, is hidden, or is replacing its arguments.
    Absent,
}

/// Reads the arguments of the process `pid`. It blocks.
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
    fn only_the_job_s_own_keeper_counts() {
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
