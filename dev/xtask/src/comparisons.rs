//! Checks that the lock file of `dev/bench/comparisons` lists all dependencies of our crates.
//!
//! No test builds that workspace, so a stale lock file would only show when the benchmark runs.

use crate::metadata::{self, Package};
use anyhow::{Context, Result};
use std::collections::BTreeMap;

const LOCK: &str = "dev/bench/comparisons/Cargo.lock";

pub(crate) fn check() -> Result<Vec<String>> {
    let lock = std::fs::read_to_string(metadata::root().join(LOCK))
        .with_context(|| format!("cannot read {LOCK}"))?;
    let locked = parse_lock(&lock);
    let members = metadata::packages()?;
    Ok(missing(&locked, &members))
}

/// Returns the dependency names of each package in a lock file.
fn parse_lock(lock: &str) -> BTreeMap<&str, Vec<&str>> {
    let mut packages: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut name = "";
    for line in lock.lines() {
        if let Some(quoted) = line.strip_prefix("name = ") {
            name = quoted.trim_matches('"');
            packages.entry(name).or_default();
        } else if let Some(dependency) = line.strip_prefix(" \"") {
            // A version follows the name if several versions are locked.
            let dependency = dependency
                .trim_end_matches([',', '"'])
                .split(' ')
                .next()
                .unwrap_or_default();
            packages.entry(name).or_default().push(dependency);
        }
    }
    packages
}

fn missing(locked: &BTreeMap<&str, Vec<&str>>, members: &[Package]) -> Vec<String> {
    let mut violations = Vec::new();
    for p in members {
        let Some(known) = locked.get(p.name.as_str()) else {
            continue;
        };
        for d in p
            .dependencies
            .iter()
            .filter(|d| !d.is_dev() && !d.optional && !known.contains(&d.name.as_str()))
        {
            violations.push(format!(
                "{LOCK} lacks the dependency of {} on {}; run: cargo update --workspace \
                 --manifest-path dev/bench/comparisons/Cargo.toml",
                p.name, d.name
            ));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::Dependency;

    #[test]
    fn missing_dependency_is_reported() {
        let lock = "[[package]]\nname = \"a\"\nversion = \"1\"\ndependencies = [\n \"b\",\n \"c \
                    2.0.0\",\n]\n\n[[package]]\nname = \"b\"\n";
        let needs = |name: &str, optional| Dependency {
            name: name.into(),
            optional,
            ..Dependency::default()
        };
        let package = |name: &str, dependencies| Package {
            name: name.into(),
            dependencies,
            ..Package::default()
        };
        let members = [
            package(
                "a",
                vec![
                    needs("b", false),
                    needs("c", false),
                    needs("d", false),
                    needs("e", true),
                ],
            ),
            package("x", vec![needs("y", false)]),
        ];
        let violations = missing(&parse_lock(lock), &members);
        assert_eq!(violations.len(), 1);
        assert!(violations[0].contains("of a on d;"), "{violations:?}");
    }
}
