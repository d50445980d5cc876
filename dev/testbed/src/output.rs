//! Runs commands and checks their output.

use anyhow::{Result, ensure};
use std::process::Command;

/// Returns the standard output of a command that must succeed.
pub fn stdout(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    let text = String::from_utf8(output.stdout)?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {errors}{text:.1500}");
    Ok(text)
}

/// Returns the standard output of a command that must succeed, followed by its standard error.
pub fn combined_output(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "{command:?}: {text}");
    Ok(text)
}

/// Fails unless `text` contains `part`.
pub fn contains(text: &str, part: &str) -> Result<()> {
    ensure!(text.contains(part), "{part:?} is not in:\n{text}");
    Ok(())
}

/// Replaces each run of whitespace with one space.
pub fn squeeze(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}
