//! Clean stops, returns and edits while targets take long to answer.

use crate::harness::store::COUNTER_PATH;
use crate::harness::{ADMIN, OWNER, Sim, pass, run};
use peermon_api::query::Evaluate;
use peermon_cluster::elapsed;
use serde_json::{Value, json};
use std::time::Duration;

const TARGETS: usize = 30;

#[test]
fn reboot_finishes_the_scrapes_that_have_begun() {
    check_reboot(15, 8, 30);
}

#[test]
fn next_poller_repeats_the_scrapes_that_would_hold_up_a_reboot() {
    check_reboot(60, 25, 120);
}

#[test]
fn rules_read_the_only_scrape_of_a_stand_in() {
    check_reboot(60, 25, 45);
}

#[test]
fn targets_that_are_down_do_not_hold_up_a_stop() {
    run(3, async |sim| {
        add_targets(&sim, 15, 60).await;
        assert!(stop(&sim).await < Duration::from_secs(2));
    });
}

#[test]
fn edit_of_a_job_finishes_the_scrapes_that_have_begun() {
    run(1, async |sim| {
        add_targets(&sim, 15, 8).await;
        let mut edited = job(15);
        edited["timeout"] = "12s".into();
        sim.add_job("app", OWNER, edited).await;
        pass(30).await;

        // Each target counts its scrapes, so the values have a gap where one was discarded.
        let request = Evaluate {
            query: "scrapes - count_over_time(scrapes[1h])".into(),
            ..Evaluate::default()
        };
        let series = sim.call(OWNER, request).await.series;
        let discarded = Vec::from_iter(series.iter().map(|series| series.points[0].1));
        assert_eq!(discarded, [0.0; TARGETS]);
    });
}

/// Checks that queries and rules have a sample of each target for each `interval`, if the targets answer after `seconds`
/// and a node is off for `pause`. All are in seconds.
fn check_reboot(interval: u64, seconds: u64, pause: u64) {
    run(3, async move |sim| {
        add_targets(&sim, interval, seconds).await;
        // The newest of the four scrapes can be under way.
        let too_few = format!("count_over_time(scrapes[{}s]) < 3", 4 * interval);
        sim.set_rule("too-few", &too_few).await;
        pass(interval).await;

        assert!(stop(&sim).await < Duration::from_secs(14));
        pass(pause).await;
        sim.restart(OWNER).await;
        pass(5 * interval).await;

        let paged = sim.notices().map(|notice| notice.key);
        let paged = Vec::from_iter(paged.filter(|key| key.starts_with("too-few")));
        assert!(paged.is_empty(), "{paged:?}");

        let window = 8 * interval;
        let request = Evaluate {
            query: format!("count_over_time(scrapes[{window}s] offset {interval}s)"),
            ..Evaluate::default()
        };
        let series = sim.call(ADMIN, request).await.series;
        let counts = Vec::from_iter(series.iter().map(|series| series.points[0].1));
        assert_eq!(counts, [8.0; TARGETS]);
    });
}

async fn add_targets(sim: &Sim, interval: u64, seconds: u64) {
    sim.store().scrape_duration = Duration::from_secs(seconds);
    sim.add_job("app", OWNER, job(interval)).await;
    pass(5 * interval).await;
}

fn job(interval: u64) -> Value {
    let targets = Vec::from_iter((1..=TARGETS).map(|port| format!("10.0.1.1:{port}")));
    json!({
        "static_configs": [{"targets": targets}],
        "metrics_path": COUNTER_PATH,
        "interval": format!("{interval}s"),
        "timeout": format!("{}s", interval * 2 / 3),
        "nodes": "@all",
    })
}

/// Stops a node cleanly, and returns how long that took in virtual time.
async fn stop(sim: &Sim) -> Duration {
    let start = elapsed();
    sim.stop(OWNER).await;
    elapsed() - start
}
