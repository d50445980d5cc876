//! Runs each simulation in a process of its own.

use anyhow::{Context, Result, ensure};
use peermon_cluster::Outcome;
use peermon_scenario::Scenario;
use std::io::{self, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The real time that a second of one node may take. It is far above that of an unoptimised build.
const NODE_SECOND_MAX: Duration = Duration::from_millis(100);

pub(crate) fn simulate(scenario: &Scenario) -> Result<Outcome> {
    // This stays the same program even if a build replaces its file meanwhile.
    let mut child = Command::new("/proc/self/exe")
        .arg("worker")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    child
        .stdin
        .take()
        .context("no pipe")?
        .write_all(scenario.to_toml().as_bytes())?;
    let output = child.wait_with_output()?;
    ensure!(
        output.status.success(),
        "the simulation ended with {}",
        output.status
    );
    Ok(postcard::from_bytes(&output.stdout)?)
}

pub(crate) fn serve() -> Result<()> {
    let scenario = Scenario::parse(&io::read_to_string(io::stdin())?)?;
    let limit = NODE_SECOND_MAX * (scenario.duration + 600) * scenario.nodes as u32;
    let (sender, finished) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(peermon_cluster::run(&scenario)).ok());
    let outcome = finished.recv_timeout(limit);
    let outcome = outcome.context(
        "virtual time has stopped: a task is in a loop, or a thread waits while it holds a lock",
    )??;
    Ok(io::stdout().write_all(&postcard::to_vec(&outcome)?)?)
}
