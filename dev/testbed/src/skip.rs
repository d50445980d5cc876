//! Skipping tests whose prerequisites are missing.

use crate::combined_output;
use crate::wait::report;
use anyhow::{Context, Result};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

/// Records that the current test cannot make some or all of its checks, for example without root.
///
/// The test runner names a file in `$TEST_SKIP_LOG`, and reports a test that writes to it as skipped.
///
/// # Panics
///
/// Panics without that file, because `cargo test` would count the test as passed.
pub fn skip(reason: impl Display) {
    let Some(path) = std::env::var_os("TEST_SKIP_LOG") else {
        panic!("this test cannot run here: {reason}");
    };
    let line = reason.to_string().trim().replace('\n', " ");
    File::options()
        .create(true)
        .append(true)
        .open(path)
        .and_then(|mut log| writeln!(log, "{line}"))
        .expect("TEST_SKIP_LOG is writable");
}

/// Returns the path of `program`, or calls [`skip`] and returns `None` if it is missing.
pub fn require_program(program: &str, package: &str) -> Option<PathBuf> {
    let path = find_program(program).ok();
    if path.is_none() {
        skip(format!("{program} not found: apt-get install {package}"));
    }
    path
}

/// Locates `program` in `PATH` or in the standard system directories, unless a variable such as
/// `PROMETHEUS` names it.
///
/// # Errors
///
/// Fails if the program is not installed.
pub fn find_program(program: &str) -> Result<PathBuf> {
    if let Some(path) = program_from_environment(program) {
        return Ok(path);
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path)
        .chain(["/usr/sbin", "/sbin", "/usr/bin", "/bin"].map(PathBuf::from));
    directories
        .map(|p| p.join(program))
        .find(|p| p.is_file())
        .with_context(|| format!("{program} not found"))
}

/// Returns the executable that an environment variable names in place of `program`.
///
/// Panics if it does not run, so that a wrong path cannot make tests skip.
fn program_from_environment(program: &str) -> Option<PathBuf> {
    let variable = match program {
        "prometheus" => "PROMETHEUS",
        "promtool" => "PROMTOOL",
        "prometheus-alertmanager" => "ALERTMANAGER",
        "amtool" => "AMTOOL",
        _ => return None,
    };
    let path = PathBuf::from(std::env::var_os(variable).filter(|path| !path.is_empty())?);
    if let Err(error) = report_version(&path) {
        panic!("cannot run {variable}={}: {error:#}", path.display());
    }
    Some(path)
}

/// Prints the version of a program, once in each process.
pub(crate) fn report_version(path: &Path) -> Result<()> {
    static REPORTED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    let mut reported = REPORTED.lock().expect("no holder panics");
    if !reported.contains(path) {
        let output = combined_output(Command::new(path).arg("--version"))?;
        let version = output.lines().next().unwrap_or_default();
        report(&format!("using {}: {version}", path.display()));
        reported.insert(path.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TestDir;

    #[test]
    fn skip_is_recorded_or_fails_the_test() -> Result<()> {
        const NAME: &str = "skip::tests::skip_is_recorded_or_fails_the_test";
        // The test runs itself in a child process to control the environment.
        if std::env::var_os("SKIP_TEST_CHILD").is_some() {
            assert_eq!(require_program("absent-tool", "tools"), None);
            return Ok(());
        }

        let directory = TestDir::new()?;
        let log = directory.path().join("skipped");
        let mut child = Command::new(std::env::current_exe()?);
        child.args(["--exact", NAME]).env("SKIP_TEST_CHILD", "1");
        assert!(!child.env_remove("TEST_SKIP_LOG").output()?.status.success());
        assert!(child.env("TEST_SKIP_LOG", &log).output()?.status.success());
        assert_eq!(
            std::fs::read_to_string(log)?,
            "absent-tool not found: apt-get install tools\n"
        );
        Ok(())
    }
}
