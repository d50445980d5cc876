//! Sources on real daemons, against the programs that they read.

mod cluster;
mod import_conflicts;
mod import_history;
mod input;
mod jobs;
mod kinds;
mod limits;
mod panics;
mod saved_files;
mod verify;

use anyhow::{Context, Result};
use peermon_testbed::{LoopbackCluster, eventually};
use serde_json::Value;

const PROGRAM: &str = env!("CARGO_BIN_EXE_peermon");

/// Waits until a source has a state, and returns its entry in the list.
fn wait_for_source(lab: &LoopbackCluster, daemon: usize, name: &str, state: &str) -> Result<Value> {
    eventually(&format!("{name} to be {state}"), || {
        let list = lab.json(daemon, "source list")?;
        let mut entries = list.as_array().into_iter().flatten();
        let found = entries.find(|entry| entry["name"] == name && entry["state"] == state);
        found.cloned().with_context(|| list.to_string())
    })
}

/// Checks that a command line fails on the first node, with `text` in its message.
fn expect_error(lab: &LoopbackCluster, arguments: &str, text: &str) -> Result<()> {
    let error = lab.shell(0, arguments).err().context("it succeeded")?;
    peermon_testbed::contains(&peermon_testbed::squeeze(&error.to_string()), text)
}
