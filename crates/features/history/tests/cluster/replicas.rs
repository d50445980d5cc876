//! Copies of a node's history on other nodes.

use super::{
    ReadCopy, TestResult, ago, emit, publish, query, statement, values, wait_for_copy,
    wait_for_replica, wait_for_values,
};
use futures_util::TryStreamExt;
use peermon_api::Error;
use peermon_api::history::{HistoryQuery, StoredEventsQuery};
use peermon_history::FEATURE;
use peermon_model::{Kind, Point, Principal, SeriesKey, Timestamp, Unit};
use peermon_runtime::testing::{Cluster, eventually};
use peermon_runtime::{Context, SeriesSpec, now};
use peermon_storage::{RangeQuery, SeriesData, SeriesFilter};
use serde_json::json;
use std::time::Duration;

#[tokio::test]
async fn replicas_backfill_after_joining_and_after_a_partition() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    publish(
        &cluster.node(0),
        "cpu.busy",
        ago(30_000),
        &vec![0.5; 25_000],
    )
    .await;
    for label in ["job=app", "pushed_by=eve"] {
        // These are not the host's series, so they are not copied.
        publish(
            &cluster.node(0),
            &format!("cpu.busy {label}"),
            ago(50),
            &[1.0],
        )
        .await;
    }
    cluster.add("");
    cluster.add("history.enabled = false");
    wait_for_copy(&cluster, 25_000).await;

    publish(&cluster.node(0), "cpu.busy", ago(0), &[0.75]).await;
    emit(&cluster.node(0), now(), "alert.firing").await;
    let response = wait_for_copy(&cluster, 25_001).await;
    assert_eq!(response.unanswered[0].covered_by, ["n1"]);
    assert!(response.unanswered[1].error.contains("history is off"));

    let stored = cluster.node(2).call(&StoredEventsQuery::default()).await?;
    assert_eq!(stored.events.len(), 1);
    Ok(())
}

#[tokio::test]
async fn returning_node_restores_what_it_lost_from_a_replica() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    publish(&cluster.node(0), "cpu.busy", ago(9000), &vec![0.5; 8000]).await;
    cluster.stop(0).await;
    publish(&cluster.restart(0), "cpu.busy", ago(0), &[0.75]).await;
    cluster.add("");
    wait_for_copy(&cluster, 8001).await;
    cluster.partition(&[]);

    for loses_store in [false, true] {
        let directory = cluster.node(0).host.state_dir().join("history");
        cluster.crash(0);
        if loses_store {
            std::fs::remove_dir_all(directory).expect("the store exists");
        }
        let cx = cluster.restart(0);
        eventually("all samples in the node's own store", async || {
            let response = cx.call(&query("cpu.busy")).await.ok()?;
            (values(&response).len() == 8001 && response.unanswered.is_empty()).then_some(())
        })
        .await;

        // A summary counts both copies of a sample, whereas a raw read would drop one.
        let summary = ReadCopy(RangeQuery {
            filter: SeriesFilter {
                selectors: vec!["cpu.busy".parse().expect("a selector")],
                ..SeriesFilter::default()
            },
            range: ago(86_400)..now(),
            step: Duration::from_secs(1),
            totals: true,
        });
        let parts = cx.peer_subscribe(cx.host.id(), &summary).await?;
        let parts: Vec<SeriesData> = parts.try_collect().await?;
        let buckets = parts.iter().flat_map(|part| &part.buckets);
        let counts = Vec::from_iter(buckets.map(|bucket| bucket.count));
        assert_eq!(counts, vec![1; 8001], "no sample is stored twice");
    }
    Ok(())
}

#[tokio::test]
async fn samples_from_before_history_starts_do_not_prevent_a_restore() {
    let cluster = Cluster::new(2, &[FEATURE]);
    publish(&cluster.node(0), "cpu.busy", ago(60), &[0.5]).await;
    wait_for_replica(&cluster.node(1)).await;
    let directory = cluster.node(0).host.state_dir().join("history");
    cluster.crash(0);
    std::fs::remove_dir_all(directory).expect("the store exists");

    publish(&cluster.restart(0), "cpu.busy", ago(5), &[0.75]).await;
    wait_for_values(&cluster, 0, &[("n0", &[0.5, 0.75])]).await;
}

#[tokio::test]
async fn replica_names_its_sources_omits_future_times_and_ends_with_revocation() -> TestResult {
    let cluster = Cluster::new(2, &[FEATURE]);
    let future = now() + Duration::from_hours(25);
    emit(&cluster.node(0), future, "alert.future").await;
    emit(&cluster.node(0), ago(20), "alert.firing").await;
    publish(&cluster.node(0), "cpu.busy", ago(20), &[0.5]).await;
    wait_for_copy(&cluster, 1).await;

    let events = StoredEventsQuery {
        from: Some(ago(100)),
        to: Some(future + Duration::from_secs(1)),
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
    let samples = HistoryQuery {
        nodes: Some("n[0-1]".into()),
        ..query("cpu.busy")
    };
    let samples = eventually("the store", async || {
        let response = cx.call(&samples).await.ok()?;
        let is_answered = response.unanswered.iter().all(|entry| entry.node != "n1");
        is_answered.then_some(response)
    })
    .await;
    assert!(samples.series.is_empty());
    assert!(cx.call(&events).await?.events.is_empty());
    Ok(())
}

#[tokio::test]
async fn restored_samples_end_with_the_revocation_of_their_holder() -> TestResult {
    let cluster = Cluster::new(2, &[FEATURE]);
    publish(&cluster.node(0), "cpu.busy", ago(20), &[0.5]).await;
    wait_for_copy(&cluster, 1).await;
    cluster.partition(&[]);
    let directory = cluster.node(0).host.state_dir().join("history");
    cluster.crash(0);
    std::fs::remove_dir_all(directory).expect("the store exists");

    let cx = cluster.restart(0);
    eventually("the restored sample", async || {
        let response = cx.call(&query("cpu.busy")).await.ok()?;
        (response.unanswered.is_empty() && values(&response) == [0.5]).then_some(())
    })
    .await;
    cluster.revoke(1);
    assert!(cx.call(&query("cpu.busy")).await?.series.is_empty());
    Ok(())
}

/// Publishes 20 minutes of a gauge and of a counter with a reset from about an hour ago, and the
/// gauge's minute before the last. Returns the start.
async fn publish_devices(cx: &Context) -> Timestamp {
    let whole = |time: Timestamp, seconds: i64| Timestamp(time.0 - time.0 % (seconds * 1_000_000));
    let start = whole(ago(3000), 900);
    let rising: Vec<_> = (0..1200).map(|second| f64::from(second % 700)).collect();
    publish(cx, "peermon_history_heartbeat_seconds", start, &[0.0]).await;
    publish(cx, "disk_heat device=a", start, &rising).await;
    publish(cx, "disk_heat device=a", whole(ago(70), 60), &[7.0; 60]).await;
    publish(cx, "disk_bytes_total device=a", start, &rising).await;
    start
}

fn by_minute(selector: &str) -> HistoryQuery {
    HistoryQuery {
        step: Some(60.0),
        ..query(selector)
    }
}

/// Waits until `holders` answer for n0 with the `expected` minutes, and leaves n0 partitioned.
async fn wait_for_minutes(cluster: &Cluster, holders: &[&str], expected: &[f64]) {
    eventually("the minutes of n0", async || {
        cluster.partition(&[]);
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.partition(&[0]);
        // The holders save the last minutes when they notice.
        tokio::time::sleep(Duration::from_millis(200)).await;
        let response = cluster.node(1).call(&by_minute("disk_*")).await.ok()?;
        let covered_by = &response.unanswered.first()?.covered_by;
        (covered_by == holders && values(&response) == expected).then_some(())
    })
    .await;
}

#[tokio::test]
async fn dead_node_keeps_one_point_per_minute_of_its_host_series() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let start = publish_devices(&cx).await;
    publish(&cx, "cpu.busy", start, &[0.5; 100]).await;
    for label in ["job=app", "pushed_by=eve"] {
        publish(&cx, &format!("app_x {label}"), start, &[1.0]).await;
    }
    let own = values(&cx.call(&by_minute("disk_*")).await?);
    assert_eq!(own.len(), 41);

    cluster.add("");
    cluster.add("");
    wait_for_minutes(&cluster, &["n1", "n2"], &own).await;
    let count = async |metric: &str| {
        let sql = format!("SELECT count(*) FROM samples WHERE metric = '{metric}'");
        let response = cluster.node(1).call(&statement(&sql)).await?;
        Ok::<_, Error>(response.rows[0][0].clone())
    };
    assert_eq!(count("disk_heat").await?, 21);
    assert_eq!(count("cpu.busy").await?, 100, "vitals keep every sample");
    assert_eq!(count("app_x").await?, 0);

    cluster.partition(&[]);
    assert_eq!(count("disk_heat").await?, 1260);
    Ok(())
}

/// Returns a cluster in which only n3 runs. It has the copy of n0 from n2, which had it from n1.
async fn cluster_after_two_handovers() -> Result<Cluster, Error> {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    publish_devices(&cx).await;
    publish(&cx, "cpu.busy", ago(20), &[0.5, 0.75]).await;
    emit(&cx, ago(20), "alert.firing").await;
    let own = values(&cx.call(&by_minute("disk_*")).await?);
    cluster.add("");
    wait_for_minutes(&cluster, &["n1"], &own).await;
    cluster.crash(0);

    for holder in [1, 2] {
        let cx = cluster.add("");
        eventually("the whole copy", async || {
            cluster.partition(&[]);
            tokio::time::sleep(Duration::from_secs(3)).await;
            cluster.partition(&[holder]);
            let minutes = values(&cx.call(&by_minute("disk_*")).await.ok()?);
            let samples = values(&cx.call(&query("cpu.busy")).await.ok()?);
            (minutes == own && samples == [0.5, 0.75]).then_some(())
        })
        .await;
        cluster.crash(holder);
        cluster.partition(&[]);
    }
    assert_eq!(traces_of_n0(&cluster).await?, [43, 1]);
    Ok(cluster)
}

/// Returns the numbers of points and of events that n3 finds.
async fn traces_of_n0(cluster: &Cluster) -> Result<[usize; 2], Error> {
    let cx = cluster.node(3);
    let mut points = 0;
    for request in [by_minute("disk_*"), query("cpu.busy")] {
        let nodes = Some("n[0-3]".into());
        points += values(&cx.call(&HistoryQuery { nodes, ..request }).await?).len();
    }
    let events = cx.call(&StoredEventsQuery::default()).await?.events;
    Ok([points, events.len()])
}

#[tokio::test]
async fn copy_of_a_dead_node_is_passed_on_until_a_revocation_or_its_return() -> TestResult {
    let revoke = async |index| {
        let cluster = cluster_after_two_handovers().await?;
        cluster.revoke(index);
        assert_eq!(traces_of_n0(&cluster).await?, [0, 0], "n{index} is revoked");
        Ok(())
    };
    let restart = async {
        let cluster = cluster_after_two_handovers().await?;
        let state = cluster.node(3).host.state_dir().with_file_name("0");
        std::fs::remove_dir_all(state.join("history")).expect("the store exists");
        cluster.restart(0);
        eventually("the deletion", async || {
            (traces_of_n0(&cluster).await.ok()? == [0, 0]).then_some(())
        })
        .await;
        cluster.crash(0);
        assert_eq!(traces_of_n0(&cluster).await?, [0, 0]);
        Ok(())
    };
    tokio::try_join!(revoke(0), revoke(1), restart).map(drop)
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
        help: "".into(),
        ttl: Duration::from_hours(1),
    };
    let series = (poller.bus.register(&Principal::Daemon, spec)).expect("a new series");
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
