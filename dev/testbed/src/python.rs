//! Python environments for counterpart programs that Debian does not package.

use crate::skip::{require_program, skip};
use anyhow::{Result, ensure};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the `bin` directory of a virtual environment with these PyPI packages, or skips the test
/// like [`require_program`].
///
/// The environment is created next to the test executable on first use, so call this before
/// entering a network namespace.
pub fn python_environment(packages: &[&str]) -> Option<PathBuf> {
    let python = require_program("python3", "python3-venv")?;
    install("python", packages, |directory| {
        run(Command::new(python).args(["-m", "venv"]).arg(directory))?;
        run(Command::new(directory.join("bin/python"))
            .args(["-m", "pip", "install", "--no-compile"])
            .args(packages))
    })
}

/// Like [`python_environment`], with packages from conda-forge.
pub fn conda_environment(packages: &[&str]) -> Option<PathBuf> {
    let micromamba = require_program("micromamba", "micromamba")?;
    install("conda", packages, |directory| {
        run(Command::new(micromamba)
            .args(["create", "-qy", "-c", "conda-forge", "-p"])
            .arg(directory)
            .args(packages))
    })
}

fn install(
    kind: &str,
    packages: &[&str],
    create: impl FnOnce(&Path) -> Result<()>,
) -> Option<PathBuf> {
    let name = packages
        .join("-")
        .replace(|c: char| !c.is_alphanumeric(), "-");
    create_once(&format!("{kind}-{name}"), create)
        .map_err(|error| skip(format!("cannot install {packages:?}: {error:#}")))
        .ok()
}

fn create_once(name: &str, create: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let directory = std::env::current_exe()?.with_file_name(name);
    let lock = File::create(directory.with_extension("lock"))?;
    lock.lock()?;

    let complete = directory.join("complete");
    if !complete.exists() {
        create(&directory)?;
        File::create(complete)?;
    }
    Ok(directory.join("bin"))
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
