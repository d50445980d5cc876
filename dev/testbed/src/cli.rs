//! Runs `peermon` commands for a daemon.

use crate::daemon::Daemon;
use crate::output::{contains, squeeze, stdout};
use crate::wait::eventually;
use anyhow::{Result, ensure};
use serde_json::Value;
use std::process::Output;

/// `peermon` commands for this daemon. Their arguments are separated by whitespace.
impl Daemon {
    /// Runs a command, which may fail.
    pub fn output(&self, args: &str) -> Result<Output> {
        Ok(self.command(args).output()?)
    }

    /// Returns the standard output of a command that must succeed.
    pub fn run(&self, args: &str) -> Result<String> {
        stdout(&mut self.command(args))
    }

    /// Runs a command with `--json`, and parses its output.
    pub fn json(&self, args: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&format!("{args} --json"))?)?)
    }

    /// Checks that a command exits with status 1 and prints `message` to standard error.
    pub fn fails(&self, args: &str, message: &str) -> Result<()> {
        let output = self.output(args)?;
        let has_message = String::from_utf8_lossy(&output.stderr).contains(message);
        ensure!(
            output.status.code() == Some(1) && has_message,
            "{args}: {output:?}"
        );
        Ok(())
    }

    /// Waits until the output of a command contains `text`, ignoring alignment.
    #[track_caller]
    pub fn shows(&self, args: &str, text: &str) -> Result<()> {
        eventually(args, || contains(&squeeze(&self.run(args)?), text))
    }

    /// Waits until the output of a command does not contain `text`.
    #[track_caller]
    pub fn omits(&self, args: &str, text: &str) -> Result<()> {
        eventually(args, || {
            let output = self.run(args)?;
            ensure!(!output.contains(text), "{text:?} is in:\n{output}");
            Ok(())
        })
    }
}
