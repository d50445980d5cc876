//! Runs each test in a process of its own.

use super::list::Test;
use super::tier::Tier;
use crate::metadata;
use anyhow::{Context, Result};
use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Instant;

/// Ends a test that hangs. It includes the wait for an exclusive testbed.
/// Release tests have no limit, because their length is configurable.
const TIME_LIMIT: &str = "25m";

/// The result of one test.
pub(super) enum Outcome {
    Passed,
    /// The test omitted some or all of its checks, for these reasons, one on each line.
    Skipped(String),
    /// The test failed with this output.
    Failed(String),
}

/// Runs `jobs` tests at a time, and prints the result of each as it ends.
///
/// The jobs are divided among the `queues`. A job whose queue is empty takes from the next.
pub(super) fn all<'a>(queues: &[&[&'a Test]], jobs: usize) -> Vec<(&'a Test, Outcome)> {
    let queues = Vec::from_iter(queues.iter().map(|tests| (tests, AtomicUsize::new(0))));
    let (sender, results) = mpsc::channel();
    std::thread::scope(|scope| {
        for job in 0..jobs {
            let (sender, order) = (&sender, queues.iter().cycle().skip(job).take(queues.len()));
            scope.spawn(move || {
                for (tests, next) in order {
                    while let Some(&test) = tests.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let outcome = run_and_print(test);
                        sender.send((test, outcome)).expect("the receiver exists");
                    }
                }
            });
        }
    });
    results.try_iter().collect()
}

fn run_and_print(test: &Test) -> Outcome {
    let start = Instant::now();
    let outcome = run(test).unwrap_or_else(|error| Outcome::Failed(format!("{error:#}")));
    let line = format!("{:6.1} s  {}", start.elapsed().as_secs_f64(), test.id());
    match &outcome {
        Outcome::Passed => println!("PASS {line}"),
        Outcome::Skipped(_) => println!("SKIP {line}"),
        Outcome::Failed(output) => println!("FAIL {line}\n{output}"),
    }
    outcome
}

fn run(test: &Test) -> Result<Outcome> {
    let logs = std::env::current_exe()?.with_file_name("test-logs");
    fs::create_dir_all(&logs)?;
    let log_path = logs.join(test.id() + ".log");
    let skips_path = logs.join(test.id() + ".skips");
    // A pipe would stay open for as long as any process that the test left behind.
    let log = File::create(&log_path)?;
    File::create(&skips_path)?;

    let status = command(test, log)?
        .args(["--exact", &test.name, "--include-ignored", "--nocapture"])
        .current_dir(&test.directory)
        .env("TEST_SKIP_LOG", &skips_path)
        // Otherwise each snapshot test runs `cargo metadata`.
        .env("INSTA_WORKSPACE_ROOT", metadata::root())
        .stdin(Stdio::null())
        .status()
        .context("cannot start the test")?;

    let skips = fs::read_to_string(&skips_path)?;
    fs::remove_file(skips_path)?;
    Ok(if !status.success() {
        let output = fs::read(log_path)?;
        Outcome::Failed(format!("{}{status}", String::from_utf8_lossy(&output)))
    } else if skips.is_empty() {
        Outcome::Passed
    } else {
        Outcome::Skipped(skips.trim_end().into())
    })
}

fn command(test: &Test, log: File) -> Result<Command> {
    // Release tests run alone and for long, so they print their progress directly.
    if matches!(test.tier, Tier::Release(_)) {
        return Ok(Command::new(&test.binary));
    }
    // Simulations take the CPU time that the other tests leave while they wait.
    let niceness = if test.is_simulation() { "-n10" } else { "-n0" };
    let mut command = Command::new("nice");
    command
        .args([niceness, "timeout"])
        .args(["--foreground", "--verbose", "--signal=KILL", TIME_LIMIT])
        .arg(&test.binary)
        .stdout(log.try_clone()?)
        .stderr(log);
    Ok(command)
}
