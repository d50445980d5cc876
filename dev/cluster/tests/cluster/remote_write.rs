//! An imported `remote_write` gets every scrape once and in order, whichever nodes poll and send.

use crate::harness::store::{COUNTER_PATH, URL};
use crate::harness::{ADMIN, Sim, pass, run};
use peermon_export::ApplyRemoteWrites;
use serde_json::json;

async fn set_up(sim: &Sim) {
    let request = json!({"destinations": {"store": {"url": URL}}});
    sim.administer(serde_json::from_value::<ApplyRemoteWrites>(request).expect("a valid request"))
        .await;
    let targets = Vec::from_iter((1..9).map(|port| format!("10.0.1.1:{port}")));
    let job = json!({"static_configs": [{"targets": targets}], "metrics_path": COUNTER_PATH});
    sim.add_job("app", ADMIN, job).await;
    sim.apply(
        json!({"rules": {"total": {"record": "total", "when": "sum(scrapes)", "interval": "5s"}}}),
    )
    .await;
    pass(27).await;
}

/// Checks that all scrapes so far arrive. A crash can lose one of each target before it is copied.
async fn check(sim: &Sim, crashes: usize) {
    let scrapes = sim.store().scrapes.clone();
    pass(40).await;

    let store = sim.store();
    assert!(store.rejected.is_empty(), "{:?}", store.rejected);
    assert!(
        store
            .series
            .keys()
            .all(|labels| labels["__name__"] == "ALERTS"
                || labels.get("job").is_none_or(|job| job != "node"))
    );
    assert_eq!(scrapes.len(), 8);
    for (instance, count) in scrapes {
        let labels = [
            ("__name__", "scrapes"),
            ("job", "app"),
            ("instance", &instance),
        ];
        let samples = &store.series[&labels
            .map(|(name, value)| (name.into(), value.into()))
            .into()];
        let values = Vec::from_iter(samples.iter().map(|(_, value)| *value));
        let lost = (1..=count).filter(|number| !values.contains(&f64::from(*number)));
        assert!(
            lost.count() <= crashes && values.is_sorted(),
            "{instance}: {values:?}"
        );
    }
}

#[test]
#[ignore = "release/simulation: restarts every node"]
fn rolling_restart_loses_and_repeats_nothing() {
    run(3, async |sim| {
        set_up(&sim).await;
        for host in sim.hosts() {
            sim.stop(host).await;
            pass(13).await;
            sim.restart(host).await;
            pass(13).await;
        }
        check(&sim, 0).await;
    });
}

#[test]
fn standby_sends_the_backlog_of_a_sender_that_dies_during_an_outage() {
    run(3, async |sim| {
        set_up(&sim).await;
        let sender = sim.store().sender;
        sim.store().is_down = true;
        sim.stop((sender + 1) % 3).await;
        pass(15).await;
        sim.restart((sender + 1) % 3).await;
        pass(30).await;
        sim.crash(sender);
        pass(30).await;
        sim.store().is_down = false;
        check(&sim, 1).await;

        sim.restart(sender).await;
        pass(10).await;
        check(&sim, 1).await;
    });
}

#[test]
fn samples_arrive_while_any_standby_reaches_the_store() {
    run(3, async |sim| {
        set_up(&sim).await;
        let sender = sim.store().sender;
        sim.store().blocked = vec![sender, (sender + 1) % 3];
        pass(15).await;
        check(&sim, 0).await;

        sim.store().blocked = vec![(sender + 2) % 3];
        pass(15).await;
        check(&sim, 0).await;
    });
}

#[test]
fn sender_that_starts_late_sends_everything_since_the_import() {
    run(3, async |sim| {
        sim.crash(0);
        set_up(&sim).await;
        check(&sim, 0).await;
    });
}
