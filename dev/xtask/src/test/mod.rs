//! Runs one tier of tests, for `make test`, `make test-system` and `make test-release`.
//!
//! `cargo test` cannot select tests by tier or report one as skipped, and runs one binary at a time.

mod list;
mod run;
mod skips;
mod tier;

use anyhow::{Context, Result, ensure};
use list::Test;
use run::Outcome;
use std::collections::BTreeMap;
use std::time::Instant;
use tier::Tier;

/// Most tests wait for daemons, so this many more of them run at once than there are CPUs.
const EXTRA_JOBS: usize = 2;

/// Runs the tests of `tier` that match `filters`; see [`Test::matches`].
///
/// # Errors
///
/// Fails if a test fails or none passes. With `CI=true`, also fails on a skip that is not allowed.
pub(crate) fn run(tier: &str, filters: &[String]) -> Result<()> {
    let tier = Tier::parse(tier)?;
    let tests = list::all()?;
    for filter in filters.chunks(1) {
        anyhow::ensure!(
            tests.iter().any(|test| test.matches(filter)),
            "no test matches {:?}",
            filter[0]
        );
    }
    let selected = tests
        .iter()
        .filter(|test| test.tier == tier && test.matches(filters));
    let (alone, others): (Vec<&Test>, Vec<_>) = selected.partition(|test| test.runs_alone);
    let (simulations, others): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|test| test.is_simulation());
    let (networked, others): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|test| test.needs_testbed());

    let start = Instant::now();
    let (jobs, cpus) = (jobs()?, std::thread::available_parallelism()?.get());
    let results = std::thread::scope(|scope| {
        let simulated = scope.spawn(|| run::all(&[&simulations], cpus.min(jobs)));
        let mut results = run::all(&[&networked, &others], jobs);
        results.extend(run::all(&[&alone], 1));
        results.extend(simulated.join().expect("running a test does not panic"));
        results
    });
    println!("\nThe tests ran for {} s.", start.elapsed().as_secs());

    let is_ci = std::env::var_os("CI").is_some_and(|value| value == "true");
    summarise(&tier, &results, is_ci)
}

/// Prints the number of tests that each command runs.
pub(crate) fn count() -> Result<()> {
    let mut counts = BTreeMap::<Tier, usize>::new();
    for test in list::all()? {
        *counts.entry(test.tier).or_default() += 1;
    }
    for (tier, count) in counts {
        println!("{count:>5}  {}", tier.command());
    }
    Ok(())
}

fn jobs() -> Result<usize> {
    match std::env::var("TEST_JOBS") {
        Ok(jobs) => jobs.parse().context("TEST_JOBS is not a number"),
        Err(_) => Ok(std::thread::available_parallelism()?.get() + EXTRA_JOBS),
    }
}

fn summarise(tier: &Tier, results: &[(&Test, Outcome)], is_ci: bool) -> Result<()> {
    let mut passed = 0;
    let mut skipped = 0;
    let mut failed = 0;
    for (test, outcome) in results {
        match outcome {
            Outcome::Passed => passed += 1,
            Outcome::Skipped(reasons) if is_ci && !skips::are_allowed(&test.id(), reasons) => {
                failed += 1;
                println!("failed: {}: {reasons}", test.id());
                println!("  dev/xtask/allowed-skips.txt does not allow this skip");
            }
            Outcome::Skipped(reasons) => {
                skipped += 1;
                println!("skipped: {}: {reasons}", test.id());
            }
            Outcome::Failed(output) => {
                failed += 1;
                // The end of a long log is often all that is kept.
                let lines = output.lines().skip_while(|line| {
                    !line.starts_with("Error: ") && !line.contains(" panicked at ")
                });
                let reason =
                    Vec::from_iter(lines.filter(|line| !line.is_empty()).take(3)).join(" ");
                println!("failed: {}: {reason:.500}", test.id());
            }
        }
    }

    let command = tier.command();
    println!("{command}: {passed} passed, {skipped} skipped, {failed} failed");
    ensure!(failed == 0, "some tests failed");
    ensure!(passed > 0, "no test checked anything");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn succeeds<const N: usize>(outcomes: [Outcome; N], is_ci: bool) -> bool {
        let test = Test::default();
        let results = outcomes.map(|outcome| (&test, outcome));
        summarise(&Tier::Basic, &results, is_ci).is_ok()
    }

    #[test]
    fn run_needs_a_pass_and_in_ci_no_unlisted_skip() {
        let skipped = || Outcome::Skipped("needs root".into());
        let failed = Outcome::Failed(String::new());
        assert!(succeeds([Outcome::Passed], true));
        assert!(succeeds([Outcome::Passed, skipped()], false));
        assert!(!succeeds([Outcome::Passed, skipped()], true));
        assert!(!succeeds([Outcome::Passed, failed], false));
        assert!(!succeeds([skipped()], false));
        assert!(!succeeds([], false));
    }
}
