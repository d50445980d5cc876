//! Copies of a node's history on other nodes.

use super::{
    TestResult, ago, emit, publish, query, values, wait_for_copy, wait_for_replica, wait_for_values,
};
use futures_util::TryStreamExt;
use peermon_api::history::StoredEventsQuery;
use peermon_api::query::Evaluate;
use peermon_history::FEATURE;
use peermon_history::api::StoredCopiesQuery;
use peermon_history::sizing::SizingQuery;
use peermon_model::{Kind, Point, Principal, SeriesKey, Unit};
use peermon_runtime::testing::{Cluster, eventually};
use peermon_runtime::{Context, SeriesSpec, now};
use serde_json::json;
use std::time::Duration;

/// Waits until two running nodes have a full copy of the history of n0, and returns their names.
async fn wait_for_holders(cx: &Context) -> Vec<String> {
    let node = Some("n0".into());
    let request = StoredCopiesQuery { node };
    eventually("two full copies", async || {
        let view = cx.call(&request).await.ok()?.pop()?;
        let table = cx.host.table();
        let is_running = |name: &String| {
            peermon_api::find_node(&table, name).is_ok_and(|node| node.state.is_live())
        };
        let is_full = view.holders.len() >= 2 && view.incomplete.is_empty();
        (is_full && view.holders.iter().all(is_running)).then_some(view.holders)
    })
    .await
}

#[tokio::test]
async fn holders_get_everything_after_joining_and_after_a_partition() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    publish(&cx, "cpu.busy", ago(30_000), &vec![0.5; 25_000]).await;
    for label in ["device=a", "job=app", "pushed_by=eve"] {
        publish(&cx, &format!("app_x {label}"), ago(50), &[1.0]).await;
    }
    cluster.add("");
    cluster.add("history.enabled = false");
    wait_for_copy(&cluster, 25_000).await;
    eventually("the other series", async || {
        let response = cluster.node(1).call(&query("app_x")).await.ok();
        cluster.partition(&[]);
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.partition(&[0]);
        (values(&response?) == [1.0; 3]).then_some(())
    })
    .await;

    publish(&cx, "cpu.busy", ago(0), &[0.75]).await;
    emit(&cx, now(), "alert.firing").await;
    let response = wait_for_copy(&cluster, 25_001).await;
    assert_eq!(response.unanswered[0].covered_by, ["n1"]);
    assert!(response.unanswered[1].error.contains("history is off"));

    let stored = cluster.node(2).call(&StoredEventsQuery::default()).await?;
    assert_eq!(stored.events.len(), 1);
    Ok(())
}

#[tokio::test]
async fn dead_node_is_read_from_the_local_copy_alone() {
    let cluster = Cluster::new(3, &[FEATURE]);
    publish(&cluster.node(0), "cpu.busy", ago(60), &[0.5]).await;
    for index in [1, 2] {
        wait_for_replica(&cluster.node(index)).await;
    }
    cluster.crash(0);

    // The holders first give each other the last pages that only one of them has.
    for index in [1, 2] {
        eventually("an answer from one copy", async || {
            let response = cluster.node(index).call(&query("cpu.busy")).await.ok()?;
            let is_local = response.unanswered.first()?.covered_by == [format!("n{index}")];
            (is_local && values(&response) == [0.5]).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn returning_node_gets_back_what_it_lost() {
    for loses_store in [false, true] {
        let cluster = Cluster::new(2, &[FEATURE]);
        publish(&cluster.node(0), "cpu.busy", ago(60), &[0.5]).await;
        wait_for_replica(&cluster.node(1)).await;
        let directory = cluster.node(0).host.state_dir().join("history");
        cluster.crash(0);
        if loses_store {
            std::fs::remove_dir_all(directory).expect("the store exists");
        }

        let cx = cluster.restart(0);
        publish(&cx, "cpu.busy", ago(5), &[0.75]).await;
        eventually("the sample in the node's own store", async || {
            cluster.partition(&[]);
            tokio::time::sleep(Duration::from_secs(1)).await;
            cluster.partition(&[0]);
            let response = cx.call(&query("cpu.busy")).await.ok()?;
            (values(&response) == [0.5, 0.75]).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn copy_of_a_dead_node_outlives_all_its_holders() {
    let cluster = Cluster::new(6, &[FEATURE]);
    publish(&cluster.node(0), "app_x job=app", ago(60), &[7.0]).await;
    wait_for_holders(&cluster.node(0)).await;
    cluster.stop(0).await;

    let mut running = vec![1, 2, 3, 4, 5];
    while running.len() > 2 {
        let holders = wait_for_holders(&cluster.node(running[0])).await;
        let holder = holders[0][1..].parse().expect("a number");
        cluster.crash(holder);
        running.retain(|index| *index != holder);
    }
    let cx = cluster.node(running[0]);
    wait_for_holders(&cx).await;
    let response = cx.call(&query("app_x")).await.expect("an answer");
    assert_eq!(values(&response), [7.0]);
}

#[tokio::test]
async fn reinstalled_machine_has_the_past_of_its_former_id() {
    let cluster = Cluster::new(2, &[FEATURE]);
    publish(&cluster.node(0), "cpu.busy", ago(60), &[0.5]).await;
    wait_for_replica(&cluster.node(1)).await;
    cluster.crash(0);

    let cx = cluster.add("");
    cluster.edit_record(2, |record| record.name = "n0".parse().expect("a name"));
    publish(&cx, "cpu.busy", ago(5), &[0.75]).await;
    wait_for_values(&cluster, 1, &[("n0", &[0.5, 0.75])]).await;
}

#[tokio::test]
async fn replica_names_its_sources_and_outlasts_a_revocation() -> TestResult {
    let cluster = Cluster::new(2, &[FEATURE]);
    emit(&cluster.node(0), ago(20), "alert.firing").await;
    publish(&cluster.node(0), "cpu.busy", ago(20), &[0.5]).await;
    wait_for_copy(&cluster, 1).await;

    let events = StoredEventsQuery {
        from: Some(ago(100)),
        ..Default::default()
    };
    let stored = cluster.node(1).call(&events).await?.events;
    assert_eq!(stored.len(), 1, "{stored:?}");
    assert_eq!(
        stored[0].data,
        json!({"reported_by": "n0", "copy_from": "n1"})
    );

    // The holder learns of the revocation only when it returns.
    cluster.stop(1).await;
    cluster.revoke(0);
    let cx = cluster.restart(1);
    let samples = Evaluate {
        nodes: Some("n[0-1]".into()),
        ..query("cpu.busy")
    };
    eventually("the copy", async || {
        let response = cx.call(&samples).await.ok()?;
        (!response.series.is_empty()).then_some(())
    })
    .await;
    assert_eq!(cx.call(&events).await?.events, stored);
    Ok(())
}

#[tokio::test]
async fn series_polled_about_a_member_outlive_their_poller() -> TestResult {
    // With two nodes, the member itself has the only copy.
    let cluster = Cluster::new(2, &[FEATURE]);
    let poller = cluster.node(0);
    let spec = SeriesSpec {
        key: SeriesKey::new("n1", "watts").with_label("job", "bmc"),
        unit: Unit::None,
        kind: Kind::Gauge,
        has_own_time: false,
        help: "".into(),
        ttl: Duration::from_hours(1),
    };
    let series = poller
        .bus
        .register(&Principal::Daemon, spec)
        .expect("a new series");
    poller.bus.publish(vec![Point {
        series,
        time: ago(5),
        value: 300.0,
    }]);

    let request = peermon_api::query::Evaluate {
        query: r#"watts{instance="n1"}"#.into(),
        ..Default::default()
    };
    eventually("the copy", async || {
        cluster.partition(&[]);
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.partition(&[0]);
        tokio::time::sleep(Duration::from_secs(1)).await;
        let response = cluster.node(1).call(&request).await.ok()?;
        (response.series.first()?.points[0].1 == 300.0).then_some(())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn copy_says_that_a_series_has_its_own_times() {
    let cluster = Cluster::new(2, &[FEATURE]);
    let (poller, holder) = (cluster.node(0), cluster.node(1));
    let spec = SeriesSpec {
        key: SeriesKey::new("db:9100", "timed"),
        unit: Unit::None,
        kind: Kind::Gauge,
        has_own_time: true,
        help: "".into(),
        ttl: Duration::from_hours(1),
    };
    let series = poller
        .bus
        .register(&Principal::Daemon, spec)
        .expect("a new series");
    poller.bus.publish(vec![Point {
        series,
        time: ago(5),
        value: 1.0,
    }]);

    let request = super::ReadTiers::of_copies("timed");
    let copy = eventually("the copy", async || {
        let found = holder.peer_subscribe(holder.host.id(), &request).await;
        found.ok()?.try_next().await.ok()?
    });
    assert!(copy.await.data.series.has_own_time);
}

#[tokio::test]
async fn first_query_after_a_crash_has_what_only_the_holders_had() -> TestResult {
    let cluster = Cluster::new(2, &[FEATURE]);
    publish(&cluster.node(0), "cpu.busy", ago(9), &[0.5]).await;
    wait_for_replica(&cluster.node(1)).await;

    // The node sends these at once, but does not write them yet.
    publish(&cluster.node(0), "mem.available", ago(9), &[1.0, 2.0]).await;
    let holder = cluster.node(1);
    let request = super::ReadTiers::of_copies("mem.available{instance=n0}");
    eventually("the unsaved samples", async || {
        let mut found = holder
            .peer_subscribe(holder.host.id(), &request)
            .await
            .ok()?;
        found.try_next().await.ok()?
    })
    .await;

    cluster.crash(0);
    let response = cluster.restart(0).call(&query("mem.available")).await?;
    assert_eq!(values(&response), [1.0, 2.0]);
    Ok(())
}

#[tokio::test]
async fn sizing_counts_copies_and_planned_series() -> TestResult {
    let cluster = Cluster::new(2, &[FEATURE]);
    let cx = cluster.node(0);
    for index in 0..100 {
        publish(&cx, &format!("app_x n={index}"), ago(5), &[1.0, 2.0]).await;
    }
    let mut query = SizingQuery {
        node: Some("n1".into()),
        ..SizingQuery::default()
    };
    let small = eventually("the series of the copy", async || {
        cx.call(&query).await.ok().filter(|one| one.series >= 100)
    })
    .await;
    assert!(
        (100.0..110.0).contains(&small.samples_per_second),
        "{small:?}"
    );
    assert!(small.fitting_seconds == small.retention_seconds && small.has_enough_memory);

    query.added_series = 1e6;
    query.added_stored_series = 1e6;
    query.added_samples_per_second = 1e5;
    let large = cx.call(&query).await?;
    assert!(large.fitting_seconds < large.retention_seconds && !large.has_enough_memory);
    assert!(large.disk_needed_bytes > large.disk_limit_bytes);

    query.added_samples_per_second = 1e11;
    assert!(cx.call(&query).await?.is_disk_too_small && !small.is_disk_too_small);

    query.added_series = 1e300;
    assert!(cx.call(&query).await.is_err());
    Ok(())
}
