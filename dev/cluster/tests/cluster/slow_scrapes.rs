//! Clean stops and returns while targets take long to answer.

use crate::harness::store::COUNTER_PATH;
use crate::harness::{ADMIN, OWNER, Sim, pass, run};
use peermon_api::query::Evaluate;
use peermon_cluster::elapsed;
use serde_json::json;
use std::time::Duration;

const TARGETS: usize = 30;

#[test]
fn reboot_finishes_the_scrapes_that_have_begun() {
    check_reboot(15, 8);
}

#[test]
fn next_poller_repeats_the_scrapes_that_would_hold_up_a_reboot() {
    check_reboot(60, 25);
}

#[test]
fn targets_that_are_down_do_not_hold_up_a_stop() {
    run(3, async |sim| {
        add_targets(&sim, 15, 60).await;
        assert!(stop(&sim).await < Duration::from_secs(2));
    });
}

/// Checks that each target has a sample for each `interval` around a reboot, if it answers after `seconds`.
fn check_reboot(interval: u64, seconds: u64) {
    run(3, async move |sim| {
        add_targets(&sim, interval, seconds).await;
        assert!(stop(&sim).await < Duration::from_secs(12));
        pass(2 * interval).await;
        sim.restart(OWNER).await;
        pass(3 * interval).await;

        let window = 6 * interval;
        let request = Evaluate {
            query: format!("count_over_time(scrapes[{window}s] offset {interval}s)"),
            ..Evaluate::default()
        };
        let series = sim.call(ADMIN, request).await.series;
        let counts = Vec::from_iter(series.iter().map(|series| series.points[0].1));
        assert_eq!(counts, [6.0; TARGETS]);
    });
}

async fn add_targets(sim: &Sim, interval: u64, seconds: u64) {
    sim.store().scrape_duration = Duration::from_secs(seconds);
    let targets = Vec::from_iter((1..=TARGETS).map(|port| format!("10.0.1.1:{port}")));
    let job = json!({
        "static_configs": [{"targets": targets}],
        "metrics_path": COUNTER_PATH,
        "interval": format!("{interval}s"),
        "timeout": format!("{}s", interval * 2 / 3),
        "nodes": "@all",
    });
    sim.add_job("app", ADMIN, job).await;
    pass(5 * interval).await;
}

/// Stops a node cleanly, and returns how long that took in virtual time.
async fn stop(sim: &Sim) -> Duration {
    let start = elapsed();
    sim.stop(OWNER).await;
    elapsed() - start
}
