//! Checks for exhaustion of process IDs, file descriptors and entropy.

use crate::probe::{Kind, Probe, ProbeContext, TargetSpec};
use peermon_health::ProbeOutcome;
use peermon_model::Severity;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(2);
/// Usage above which a kernel table counts as exhausted. The threshold comes from CoDeeN.
const USAGE_MAX: f64 = 0.95;
/// Entropy pool level below which reads may block. The pool is always full since Linux 5.18.
const ENTROPY_LOW: f64 = 0.05;

pub(crate) const KIND: Kind = Kind {
    name: "limits",
    discover,
};

fn discover(_: &ProbeContext) -> Vec<TargetSpec> {
    vec![TargetSpec {
        instance: None,
        server: None,
        interval: INTERVAL,
        late_after: Duration::from_secs(3),
        timeout: Duration::from_secs(10),
        timeout_message: "reading /proc is slow".into(),
        severity: Severity::Degraded,
        optional: false,
        make: Box::new(|| {
            Box::new(Limits {
                proc: "/proc".into(),
            })
        }),
    }]
}

struct Limits {
    proc: PathBuf,
}

impl Probe for Limits {
    fn run(&mut self, _: &ProbeContext) -> Option<ProbeOutcome> {
        let number = |path: &str| read_field(&self.proc.join(path), 0);
        let tasks = task_count(&self.proc);
        let limit = [
            number("sys/kernel/pid_max"),
            number("sys/kernel/threads-max"),
        ]
        .into_iter()
        .flatten()
        .reduce(f64::min);
        if tasks
            .zip(limit)
            .is_some_and(|(tasks, limit)| tasks > USAGE_MAX * limit)
        {
            return ProbeOutcome::failed(Severity::Avoid, "process IDs are nearly exhausted");
        }

        let files = self.proc.join("sys/fs/file-nr");
        if read_field(&files, 0)
            .zip(read_field(&files, 2))
            .is_some_and(|(open, limit)| open > USAGE_MAX * limit)
        {
            return ProbeOutcome::failed(
                Severity::Avoid,
                "the system-wide open file limit is nearly reached",
            );
        }

        let entropy =
            number("sys/kernel/random/entropy_avail").zip(number("sys/kernel/random/poolsize"));
        if entropy.is_some_and(|(available, pool)| available < ENTROPY_LOW * pool) {
            return ProbeOutcome::failed(
                Severity::Degraded,
                "entropy is low; reading random numbers may block",
            );
        }

        ProbeOutcome::good()
    }
}

/// Reads the whitespace-separated field at `index` as a number.
fn read_field(path: &Path, index: usize) -> Option<f64> {
    fs::read_to_string(path)
        .ok()?
        .split_whitespace()
        .nth(index)?
        .parse()
        .ok()
}

/// Returns the total from the `running/total` field of `loadavg`.
fn task_count(proc: &Path) -> Option<f64> {
    fs::read_to_string(proc.join("loadavg"))
        .ok()?
        .split_whitespace()
        .nth(3)?
        .split_once('/')?
        .1
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::Outcome;

    fn check(loadavg: &str, file_nr: &str, entropy: &str, expected: &str) {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().expect("path has a parent")).expect("a directory");
            fs::write(path, text).expect("a file");
        };
        write("loadavg", loadavg);
        write("sys/kernel/pid_max", "1000\n");
        write("sys/kernel/threads-max", "4000\n");
        write("sys/fs/file-nr", file_nr);
        write("sys/kernel/random/entropy_avail", entropy);
        write("sys/kernel/random/poolsize", "4096\n");

        let result = Limits {
            proc: dir.path().into(),
        }
        .run(&ProbeContext::default())
        .expect("probe returns a result");
        assert_eq!(result.message, expected);
        assert_eq!(result.outcome == Outcome::Good, expected.is_empty());
    }

    #[test]
    fn exhausted_resources_are_reported() {
        check("0.1 0.1 0.1 1/900 77\n", "100 0 1000\n", "3000\n", "");
        check(
            "0.1 0.1 0.1 1/960 77\n",
            "100 0 1000\n",
            "3000\n",
            "process IDs are nearly exhausted",
        );
        check(
            "0.1 0.1 0.1 1/900 77\n",
            "960 0 1000\n",
            "3000\n",
            "the system-wide open file limit is nearly reached",
        );
        check(
            "0.1 0.1 0.1 1/900 77\n",
            "1 0 1000\n",
            "100\n",
            "entropy is low; reading random numbers may block",
        );
        check("nonsense", "", "x", "");
    }
}
