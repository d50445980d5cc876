//! Runs a site with a constant population for up to two simulated years, and compares sizes and
//! costs with those of the first week. See `dev/docs/simulation.md`.

mod alerts;
mod fleet;
mod measurements;
mod roster;
mod settings;
mod store;

use measurements::Measurements;
use peermon_model::Timestamp;
use std::time::Duration;
use store::Retention;

/// The time at which every run starts, which is a midnight in UTC.
const EPOCH: Timestamp = Timestamp(20_000 * 86_400 * 1_000_000);
const DAY: Duration = Duration::from_hours(24);
const TWO_YEARS: u32 = 104;

#[test]
fn settings_after_12_weeks() {
    check("settings", 12, 1, settings::run);
}

#[test]
#[ignore = "system: slow simulation"]
fn alerts_after_6_weeks() {
    check("alerts", 6, 1, alerts::run);
}

#[test]
fn roster_after_two_years() {
    check("roster", TWO_YEARS, 1, roster::run);
}

#[test]
fn store_after_4_weeks() {
    check("store", 4, 1, |seed, measurements| {
        store::run(seed, Retention::Short, measurements);
    });
}

#[test]
#[ignore = "release/ageing: simulates two years"]
fn reference_settings_after_two_years() {
    check("settings", TWO_YEARS, 2, settings::run);
}

#[test]
#[ignore = "release/ageing: simulates two years"]
fn reference_alerts_after_two_years() {
    check("alerts", TWO_YEARS, 2, alerts::run);
}

#[test]
#[ignore = "release/ageing: simulates two years"]
fn reference_store_after_two_years() {
    check("store", TWO_YEARS, 2, |seed, measurements| {
        store::run(seed, Retention::Short, measurements);
    });
}

#[test]
#[ignore = "release/ageing: simulates two years"]
fn reference_store_with_default_retention_after_two_years() {
    check("default store", TWO_YEARS, 2, |seed, measurements| {
        store::run(seed, Retention::Default, measurements);
    });
}

/// Ages one part of the daemon, prints its measurements, and judges them.
#[expect(clippy::print_stdout, reason = "the table is the test's report")]
fn check(part: &str, weeks: u32, seed: u64, run: fn(u64, &mut Measurements)) {
    let case = format!("{part}, {weeks} weeks, seed {seed}");
    let mut measurements = Measurements::new(weeks);
    run(seed, &mut measurements);

    println!("{case}\n{measurements}");
    if let Err(mismatch) = peermon_differences::judge("ageing", &case, &measurements.differences())
    {
        panic!("{mismatch}");
    }
}
