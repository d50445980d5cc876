//! Checks that new processes can be started.

use crate::probe::{Kind, Probe, ProbeContext, TargetSpec};
use peermon_health::ProbeOutcome;
use peermon_model::Severity;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Longer than for most probes because spawning a process costs about a millisecond.
const INTERVAL: Duration = Duration::from_secs(10);
/// Candidate locations of `true`.
const PROGRAMS: [&str; 2] = ["/bin/true", "/usr/bin/true"];

pub(crate) const KIND: Kind = Kind {
    name: "fork",
    discover,
};

fn discover(_: &ProbeContext) -> Vec<TargetSpec> {
    let Some(program) = PROGRAMS
        .into_iter()
        .map(Path::new)
        .find(|p| p.try_exists().unwrap_or(true))
    else {
        return Vec::new();
    };
    vec![TargetSpec {
        instance: None,
        server: None,
        interval: INTERVAL,
        late_after: Duration::from_secs(2),
        timeout: Duration::from_secs(5),
        timeout_message: "starting a process is slow".into(),
        severity: Severity::Avoid,
        optional: false,
        make: Box::new(|| Box::new(Fork(program.into()))),
    }]
}

struct Fork(PathBuf);

impl Probe for Fork {
    fn run(&mut self, _: &ProbeContext) -> Option<ProbeOutcome> {
        let result = Command::new(&self.0)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        match result {
            Ok(status) if status.success() => ProbeOutcome::good(),
            Ok(status) => ProbeOutcome::failed(
                Severity::Degraded,
                format!("{} failed: {status}", self.0.display()),
            ),
            Err(e) => {
                let reason = match e.kind() {
                    ErrorKind::WouldBlock => "process limit reached".to_string(),
                    ErrorKind::OutOfMemory => "out of memory".to_string(),
                    _ => e.to_string(),
                };
                ProbeOutcome::failed(Severity::Avoid, format!("cannot start a process: {reason}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(program: &str, expected: &str) {
        assert_eq!(
            Fork(program.into())
                .run(&ProbeContext::default())
                .expect("probe returns a result")
                .message,
            expected
        );
    }

    #[test]
    fn spawn_and_exit_failures_are_reported() {
        check("/bin/true", "");
        check("/bin/false", "/bin/false failed: exit status: 1");
        check(
            "/no/such/program",
            "cannot start a process: No such file or directory (os error 2)",
        );
    }
}
