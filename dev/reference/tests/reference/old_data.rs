//! Queries over old samples and rollups, compared with Prometheus's over the same samples.

use anyhow::Result;
use peermon_reference::old_data::{Case, run};
use peermon_reference::suite::find_peermon;
use peermon_testbed::{report, require_program};

#[test]
#[ignore = "system: needs Prometheus"]
fn four_days_differ_only_as_listed() -> Result<()> {
    check(&four_days(1))
}

#[test]
#[ignore = "release/old-data: compares long histories with Prometheus"]
fn reference_four_days_differ_only_as_listed_with_more_seeds() -> Result<()> {
    (2..=10).try_for_each(|seed| check(&four_days(seed)))
}

#[test]
#[ignore = "release/old-data: compares long histories with Prometheus"]
fn reference_forty_days_differ_only_as_listed() -> Result<()> {
    check(&Case {
        seed: 1,
        days: 40,
        intervals: vec![30, 60, 120],
        block_hours: 6,
        kept_days: [2, 20, 30],
        queries: 140,
    })
}

#[test]
#[ignore = "release/old-data: compares long histories with Prometheus"]
fn reference_one_year_differs_only_as_listed() -> Result<()> {
    check(&Case {
        seed: 1,
        days: 365,
        intervals: vec![60, 120, 120],
        block_hours: 24,
        kept_days: [2, 60, 180],
        queries: 180,
    })
}

fn four_days(seed: u64) -> Case {
    Case {
        seed,
        days: 4,
        intervals: vec![30, 5, 60],
        block_hours: 1,
        kept_days: [1, 2, 2],
        queries: 60,
    }
}

fn check(case: &Case) -> Result<()> {
    for program in ["prometheus", "promtool"] {
        if require_program(program, "prometheus").is_none() {
            return Ok(());
        }
    }

    let outcome = run(case, &find_peermon()?)?;
    for tally in &outcome.stages {
        report(&format!("{case}, {tally}"));
    }
    peermon_differences::judge("old-data", &case.to_string(), &outcome.differences)?;
    Ok(())
}
