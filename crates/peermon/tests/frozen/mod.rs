//! Starts a daemon from the state directory of every earlier version.

pub(crate) mod jobs;
mod origins;

use crate::admin::fixture::start_with;
use anyhow::{Context, Result, ensure};
use peermon_alert::SavedState;
use peermon_api::{ConnectionExt, GetStatus, codec};
use peermon_testbed::{Daemon, TestDir};
use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

const FROZEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/frozen");
const CURRENT: &str = concat!(
    "state-",
    env!("CARGO_PKG_VERSION_MAJOR"),
    ".",
    env!("CARGO_PKG_VERSION_MINOR")
);
const NAME: &str = "node-one";
/// The file that the test adds to a directory: the node's ID, and a time at which it had a sample.
const EXPECTED: &str = "expected";
/// The files that describe a process instead of a node.
const TRANSIENT: &[&str] = &["addresses", "lock", "pid"];
/// Keeps the repository small.
const BYTES_MAX: u64 = 300_000;

#[test]
fn daemon_answers_from_the_state_of_every_version() -> Result<()> {
    let current = Path::new(FROZEN).join(CURRENT);
    if std::env::var_os("UPDATE_FROZEN").is_some() && !current.exists() {
        record(&current)?;
    }
    ensure!(current.exists(), "{CURRENT} is missing; run `make frozen`");

    for entry in fs::read_dir(FROZEN)? {
        let path = entry?.path();
        if path.join(EXPECTED).exists() {
            check(&path).with_context(|| path.display().to_string())?;
        }
    }
    Ok(())
}

fn check(frozen: &Path) -> Result<()> {
    let expected = fs::read_to_string(frozen.join(EXPECTED))?;
    let (id, time) = expected.trim().split_once(' ').context("no time")?;
    for line in fs::read_to_string(frozen.join("alerts.jsonl"))?.lines() {
        codec::check_known::<SavedState>(false, line.as_bytes())?;
    }

    let dir = TestDir::new()?;
    copy(frozen, &dir.path().join(NAME).join("state"))?;
    let daemon = start(&dir)?;
    ensure!(
        daemon.client().call(&GetStatus {})?.id == id,
        "the node has a new ID"
    );
    daemon.shows("config list labels", "labels.rack r7")?;
    daemon.shows("alert rule list", "kept-rule")?;
    daemon.shows("alert list", "kept-rule")?;
    daemon.shows("alert silence list", "kept-silence")?;
    daemon.shows("source list", "kept-source")?;
    daemon.shows(&format!("query app.kept==42 --at {time}"), NAME)?;

    let log = daemon.log();
    for warning in ["cannot read the roster", "cannot fully apply", "damaged"] {
        ensure!(!log.contains(warning), "{log}");
    }
    Ok(())
}

fn record(frozen: &Path) -> Result<()> {
    let dir = TestDir::new()?;
    let mut daemon = start(&dir)?;
    daemon.run("config set labels.rack r7")?;
    daemon.run("alert rule add kept-rule --when cpu.busy>=0")?;
    daemon.run("alert silence node-down --for 10000d --reason kept-silence")?;
    daemon.run("source add tcp 127.0.0.1:1 --name kept-source")?;
    daemon.run("push app.kept 42")?;
    daemon.shows("query app.kept==42", NAME)?;
    let time = peermon_runtime::now().as_seconds();
    daemon.shows("alert list", "kept-rule")?;
    let id = daemon.client().call(&GetStatus {})?.id;
    daemon.stop()?;

    let bytes = copy(&daemon.state_dir(), frozen)?;
    fs::write(frozen.join(EXPECTED), format!("{id} {time}\n"))?;
    ensure!(bytes <= BYTES_MAX, "the directory has {bytes} bytes");
    Ok(())
}

/// Starts a daemon that keeps its history for decades, and records nothing about the real host.
fn start(dir: &TestDir) -> Result<Daemon> {
    start_with(dir, NAME, |spec| {
        spec.key = [1; 32];
        spec.flags = vec!["--replay".into(), "idle-desktop".into()];
        spec.config += "history.retention = {raw = '10000d', minute = '10000d', hour = '10000d'}\n";
    })
}

/// Copies a directory with the private modes that Git does not keep, and returns its size.
fn copy(from: &Path, to: &Path) -> Result<u64> {
    DirBuilder::new().recursive(true).mode(0o700).create(to)?;
    let mut bytes = 0;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name();
        let target = to.join(&name);
        if entry.file_type()?.is_dir() {
            bytes += copy(&entry.path(), &target)?;
        } else if !TRANSIENT.iter().any(|transient| name == *transient) {
            bytes += fs::copy(entry.path(), &target)?;
            fs::set_permissions(&target, Permissions::from_mode(0o600))?;
        }
    }
    Ok(bytes)
}
