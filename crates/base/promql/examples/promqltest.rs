//! Runs the `promqltest` files in a directory, such as Prometheus's `promql/promqltest/testdata`.

#![expect(clippy::disallowed_methods, clippy::print_stdout, reason = "a command")]

#[path = "../tests/promql/runner.rs"]
mod runner;

use peermon_promql::FixedBudget;
use std::process::ExitCode;

fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let directory = std::env::args()
        .nth(1)
        .ok_or("usage: promqltest DIRECTORY")?;
    let totals = runner::run_directory(directory.as_ref(), &|data, query, grid| {
        Some(query.evaluate(grid, data, &FixedBudget::default()))
    })?;
    for failure in &totals.failures {
        println!("{failure}");
    }
    println!(
        "{} passed, {} failed, {} skipped for native histograms or experimental features",
        totals.passed,
        totals.failures.len(),
        totals.skipped
    );
    Ok(ExitCode::from(u8::from(!totals.failures.is_empty())))
}
