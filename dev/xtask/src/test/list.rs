//! Builds the test binaries, and asks them for their tests.

use super::tier::Tier;
use crate::metadata;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// One test function.
#[derive(Debug, Default)]
pub(super) struct Test {
    pub(super) package: String,
    /// The package's directory, in which Cargo would run the test.
    pub(super) directory: PathBuf,
    pub(super) binary: PathBuf,
    pub(super) name: String,
    pub(super) tier: Tier,
    /// Why the test is not in the basic tier.
    pub(super) reason: String,
    pub(super) runs_alone: bool,
}

impl Test {
    /// Returns the name with its package.
    pub(super) fn id(&self) -> String {
        format!("{}::{}", self.package, self.name)
    }

    /// Returns whether the ID or reason contains a `WORD`, if any is given, and no `-WORD`.
    pub(super) fn matches(&self, filters: &[String]) -> bool {
        let text = format!("{} {}", self.id(), self.reason);
        let (excluded, included): (Vec<_>, _) = filters.iter().partition(|f| f.starts_with('-'));
        let is_included = included.is_empty() || included.iter().any(|word| text.contains(*word));
        is_included && !excluded.iter().any(|word| text.contains(&word[1..]))
    }

    /// Returns whether the test runs in virtual time, so that its result does not depend on the load.
    pub(super) fn is_simulation(&self) -> bool {
        self.package == "peermon-cluster" || self.reason.contains("slow simulation")
    }

    /// Returns whether the test may have to wait for the machine's one testbed.
    pub(super) fn needs_testbed(&self) -> bool {
        self.reason.contains("network namespaces")
    }

    fn apply_ignore_message(&mut self, message: &str) -> Result<()> {
        let (tier, reason) = message
            .split_once(": ")
            .context("expected #[ignore = \"TIER: reason\"]")?;
        self.tier = Tier::parse(tier.trim_end_matches("/alone"))?;
        self.runs_alone = tier.ends_with("/alone") || matches!(self.tier, Tier::Release(_));
        self.reason = reason.into();
        Ok(())
    }
}

/// Returns the workspace's tests, in order of ID.
///
/// # Errors
///
/// Fails if the build fails, or if a test is ignored without a tier.
pub(super) fn all() -> Result<Vec<Test>> {
    let packages = metadata::packages()?;
    let mut tests = Vec::new();
    for artifact in build()? {
        let package = packages
            .iter()
            .find(|package| package.manifest_path == artifact.manifest_path)
            .context("a test binary belongs to no package")?;
        tests.extend(tests_in(&artifact.executable, package)?);
    }
    tests.sort_by_cached_key(Test::id);
    Ok(tests)
}

/// Cargo's message about an executable that it has built.
#[derive(Deserialize)]
struct Artifact {
    manifest_path: PathBuf,
    executable: PathBuf,
    profile: Profile,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

fn build() -> Result<Vec<Artifact>> {
    let messages = stdout(
        Command::new("cargo")
            .args(["build", "--workspace", "--tests", "--locked", "--quiet"])
            .arg("--message-format=json-render-diagnostics")
            .current_dir(metadata::root()),
    )?;
    // The other messages are about libraries and build scripts.
    let artifacts = messages.lines().flat_map(serde_json::from_str::<Artifact>);
    Ok(artifacts.filter(|artifact| artifact.profile.test).collect())
}

fn tests_in(binary: &Path, package: &metadata::Package) -> Result<Vec<Test>> {
    let ignored = names(Command::new(binary).arg("--ignored"))?;
    let mut tests = Vec::new();
    for name in names(&mut Command::new(binary))? {
        let mut test = Test {
            package: package.name.clone(),
            directory: package.manifest_path.with_file_name(""),
            binary: binary.into(),
            name,
            ..Test::default()
        };
        if ignored.contains(&test.name) {
            test.apply_ignore_message(&ignore_message(binary, &test.name)?)
                .with_context(|| test.id())?;
        }
        tests.push(test);
    }
    Ok(tests)
}

fn names(binary: &mut Command) -> Result<Vec<String>> {
    let list = stdout(binary.arg("--list"))?;
    let names = list.lines().filter_map(|line| line.strip_suffix(": test"));
    Ok(names.map(String::from).collect())
}

/// A test binary prints the message only when it is asked to run the ignored test.
fn ignore_message(binary: &Path, name: &str) -> Result<String> {
    let output = stdout(Command::new(binary).args(["--exact", name]))?;
    let found = output
        .lines()
        .find_map(|line| line.split_once(" ignored, "));
    Ok(found.map_or("", |(_, message)| message).into())
}

fn stdout(command: &mut Command) -> Result<String> {
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed");
    Ok(String::from_utf8(output.stdout)?)
}
