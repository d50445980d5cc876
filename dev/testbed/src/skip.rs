//! Skipping tests whose prerequisites are missing.

use crate::report;
use anyhow::{Context, Result};
use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

/// Records that the current test is skipped, for example for lack of a privilege or kernel feature.
///
/// The test's name and the reason are printed, and appended to the file `$TEST_SKIP_LOG` if set.
///
/// # Panics
///
/// Panics if the log cannot be written.
pub fn skip(reason: impl Display) {
    // The test harness names each thread after its test.
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("unknown test");
    let line = format!("{test}: {reason}").trim().replace('\n', " ");
    report(&format!("skipped {line}"));

    if let Some(path) = std::env::var_os("TEST_SKIP_LOG") {
        // A single write keeps the lines of concurrent tests apart.
        File::options()
            .create(true)
            .append(true)
            .open(path)
            .and_then(|mut log| log.write_all((line + "\n").as_bytes()))
            .expect("TEST_SKIP_LOG is writable");
    }
}

/// Like [`skip`], for missing software that `make deps` installs.
///
/// # Panics
///
/// Panics if `CI=true`, so that an incomplete installation cannot hide failures.
pub fn skip_unless_ci(reason: impl Display) {
    let is_ci = std::env::var_os("CI").is_some_and(|value| value == "true");
    assert!(!is_ci, "cannot skip under CI=true: {reason}");
    skip(reason);
}

/// Returns the path of `program`, or calls [`skip_unless_ci`] and returns `None` if it is missing.
pub fn require_program(program: &str, package: &str) -> Option<PathBuf> {
    let path = find_program(program).ok();
    if path.is_none() {
        skip_unless_ci(format!("{program} not found: apt-get install {package}"));
    }
    path
}

/// Locates `program` in `PATH` or in the standard system directories.
///
/// # Errors
///
/// Fails if the program is not installed.
pub fn find_program(program: &str) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path)
        .chain(["/usr/sbin", "/sbin", "/usr/bin", "/bin"].map(PathBuf::from));
    directories
        .map(|p| p.join(program))
        .find(|p| p.is_file())
        .with_context(|| format!("{program} not found"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TestDir;
    use std::process::Command;

    #[test]
    fn missing_program_fails_only_in_ci() -> Result<()> {
        const NAME: &str = "skip::tests::missing_program_fails_only_in_ci";
        // The test runs itself in a child process to control the environment.
        if std::env::var_os("SKIP_TEST_CHILD").is_some() {
            assert_eq!(require_program("absent-tool", "tools"), None);
            return Ok(());
        }

        let directory = TestDir::new()?;
        let log = directory.path().join("skipped");
        for ci in [false, true] {
            let output = Command::new(std::env::current_exe()?)
                .args(["--exact", NAME])
                .env("SKIP_TEST_CHILD", "1")
                .env("CI", ci.to_string())
                .env("TEST_SKIP_LOG", &log)
                .output()?;
            assert_eq!(output.status.success(), !ci);
        }
        assert_eq!(
            std::fs::read_to_string(log)?,
            format!("{NAME}: absent-tool not found: apt-get install tools\n")
        );
        Ok(())
    }
}
