//! The tiers that `#[ignore = "TIER: reason"]` can name.

use anyhow::{Result, bail};

/// The Makefile lists the parts, and `release-part.sh` prepares what their tests need.
const MAKEFILE: &str = include_str!("../../../../Makefile");

/// The command that runs a test.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tier {
    /// Tests that are not ignored.
    #[default]
    Basic,
    /// Tests that need root or other programs, and the slower simulations.
    System,
    /// One part of the tests that are slow or need a quiet machine.
    Release(String),
}

impl Tier {
    /// Parses `basic`, `system` or `release/PART`.
    pub(super) fn parse(text: &str) -> Result<Tier> {
        match text.split_once('/') {
            None if text == "basic" => Ok(Tier::Basic),
            None if text == "system" => Ok(Tier::System),
            Some(("release", part)) if is_part(part) => Ok(Tier::Release(part.into())),
            _ => bail!("`{text}` is not a tier; see \"Tests\" in CONTRIBUTING.md"),
        }
    }

    /// Returns the command that runs this tier.
    pub(super) fn command(&self) -> String {
        match self {
            Tier::Basic => "make test".into(),
            Tier::System => "make test-system".into(),
            Tier::Release(part) => format!("make test-release PART={part}"),
        }
    }
}

fn is_part(name: &str) -> bool {
    MAKEFILE
        .lines()
        .filter_map(|line| line.strip_prefix("TEST_PARTS := "))
        .flat_map(str::split_whitespace)
        .any(|part| part == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tier_that_no_command_runs_is_rejected() {
        assert!(Tier::parse("release/lab").is_ok());
        for text in ["", "slow", "release", "release/lba", "system/lab"] {
            assert!(Tier::parse(text).is_err(), "{text}");
        }
    }
}
