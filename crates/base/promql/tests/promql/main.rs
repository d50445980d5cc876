//! Tests of the engine through its public interface.

#![expect(clippy::unwrap_used, reason = "tests")]

mod buffer;
mod distributed;
mod limits;
mod missing;
mod recorded;
mod rollups;
#[expect(clippy::disallowed_methods, reason = "the cases are files")]
mod runner;

use peermon_promql::{FixedBudget, Grid, Millis, Query, Series, Storage};

#[test]
fn cases_pass() {
    let skipped =
        check_cases(&|data, query, grid| Some(query.evaluate(grid, data, &FixedBudget::default())));
    assert_eq!(skipped, 0);
}

/// Runs the test files, and returns the number of evaluations that were skipped.
fn check_cases(evaluate: &runner::Evaluate<'_>) -> usize {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cases");
    let totals = runner::run_directory(directory.as_ref(), evaluate).unwrap();
    assert!(totals.failures.is_empty(), "{}", totals.failures.join("\n"));
    assert!(totals.passed > 50, "{totals:?}");
    totals.skipped
}

fn evaluate(text: &str, grid: Grid, storage: &dyn Storage) -> Vec<Series> {
    let query = Query::parse(text).unwrap();
    let answer = query.evaluate(grid, storage, &FixedBudget::default());
    answer.unwrap().value.into_series()
}

/// Returns the value of an instant query that has at most one series.
fn value_at(text: &str, time: Millis, storage: &dyn Storage) -> Option<f64> {
    let series = evaluate(text, Grid::instant(time).unwrap(), storage);
    assert!(series.len() <= 1, "{series:?}");
    Some(series.first()?.samples[0].value)
}

#[track_caller]
fn assert_near(found: Option<f64>, expected: f64, tolerance: f64) {
    let is_near = found.is_some_and(|value| (value - expected).abs() <= expected.abs() * tolerance);
    assert!(is_near, "{found:?} is not near {expected}");
}
