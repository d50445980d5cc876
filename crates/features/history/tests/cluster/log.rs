//! The log from which exports read.

use super::{TestResult, ago, emit, publish, select};
use peermon_api::Error;
use peermon_api::archive::ReadLog;
use peermon_history::FEATURE;
use peermon_history::api::SqlQuery;
use peermon_model::Timestamp;
use peermon_runtime::now;
use peermon_runtime::testing::{Cluster, eventually};
use serde_json::json;
use std::time::Duration;

#[tokio::test]
async fn log_waits_for_a_slow_poll() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let began = ago(30);
    let poll = cx.bus.begin_poll(began);
    let mut request = ReadLog {
        selectors: select("app_x", None).selector,
        from: ago(60),
        until: None,
    };
    request.from = cx.peer_call(cx.host.id(), &request).await?.next;
    assert_eq!(request.from, began);

    publish(&cx, "app_x", began, &[1.0]).await;
    drop(poll);
    eventually("the sample", async || {
        let mut page = cx.peer_call(cx.host.id(), &request).await.ok()?;
        page.series.pop()
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn log_delivers_a_late_sample_once_and_in_order() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let start = ago(100);
    let at = |second| start + Duration::from_secs(second);
    let read = async |seconds: std::ops::Range<u64>| {
        let request = ReadLog {
            selectors: select("app_*", None).selector,
            from: at(seconds.start),
            until: Some(at(seconds.end)),
        };
        let page = cx.peer_call(cx.host.id(), &request).await?;
        assert_eq!(page.next, at(seconds.end));
        let points = page.series.iter().flat_map(|series| &series.points);
        Ok::<_, Error>(Vec::from_iter(points.map(|point| point.1)))
    };
    publish(&cx, "app_b", at(40), &[7.0]).await;
    assert_eq!(read(0..50).await?, [7.0]);

    publish(&cx, "app_a_total", at(10), &[0.0]).await;
    publish(&cx, "app_a_total", at(55), &[5.0]).await;
    // This one is older than a sample that has been delivered.
    publish(&cx, "app_b", at(20), &[6.0]).await;
    assert_eq!(read(0..15).await?, [0.0; 0], "a slower reader");
    for _attempt in 0..2 {
        assert_eq!(read(50..60).await?, [0.0, 5.0]);
    }
    assert_eq!(read(60..70).await?, [0.0; 0]);
    assert_eq!(read(0..70).await?, [0.0, 5.0, 6.0, 7.0]);
    Ok(())
}

#[tokio::test]
async fn log_sends_a_reader_that_is_ahead_of_the_clock_back() -> TestResult {
    let started = now();
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let request = ReadLog {
        selectors: Vec::new(),
        from: now() + Duration::from_hours(2),
        until: None,
    };
    let page = cx.peer_call(cx.host.id(), &request).await?;
    assert!((started - Duration::from_mins(1)..started).contains(&page.next));
    Ok(())
}

#[tokio::test]
async fn log_crosses_a_gap_of_years_in_few_pages() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let before_jump = ago(300_000_000);
    publish(&cx, "app_x", before_jump, &[1.0]).await;
    publish(&cx, "app_x", ago(100), &[2.0]).await;

    let mut request = ReadLog {
        selectors: select("app_x", None).selector,
        from: before_jump,
        until: None,
    };
    let mut values = Vec::new();
    for _ in 0..4 {
        let page = cx.peer_call(cx.host.id(), &request).await?;
        let points = page.series.iter().flat_map(|series| &series.points);
        values.extend(points.map(|point| point.1));
        request.from = page.next;
    }
    assert_eq!(values, [1.0, 2.0]);
    Ok(())
}

#[tokio::test]
async fn log_delivers_late_samples_across_a_restart() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let mut request = ReadLog {
        selectors: select("app_*", None).selector,
        from: ago(60),
        until: None,
    };
    request.from = cx.peer_call(cx.host.id(), &request).await?.next;

    publish(&cx, "app_before_total", ago(50), &[0.0]).await;
    cluster.stop(0).await;
    let cx = cluster.restart(0);
    publish(&cx, "app_after_total", ago(50), &[0.0]).await;
    eventually("both zeros", async || {
        let page = cx.peer_call(cx.host.id(), &request).await.ok()?;
        (page.series.len() == 2).then_some(())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn log_and_sql_return_everything_after_a_clean_stop() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    for metric in ["test.a", "test.b"] {
        publish(&cluster.node(0), metric, ago(200_000), &vec![0.5; 130_000]).await;
    }
    emit(&cluster.node(0), ago(150_000), "alert.firing").await;
    cluster.stop(0).await;
    let cx = cluster.restart(0);

    let selectors = vec!["test.*".parse().expect("selector")];
    let mut request = ReadLog {
        selectors,
        from: Timestamp(0),
        until: None,
    };
    let mut samples = 0;
    let mut events = 0;
    let mut more = true;
    while more {
        let page = cx.peer_call(cx.host.id(), &request).await?;
        samples += page
            .series
            .iter()
            .map(|series| series.points.len())
            .sum::<usize>();
        events += page.events.len();
        request.from = page.next;
        more = page.more;
    }
    assert_eq!((samples, events), (260_000, 1));

    let sql = "SELECT state, count(*), (SELECT kind FROM events)
               FROM samples JOIN nodes ON name = node WHERE metric LIKE 'test.%'";
    let request = SqlQuery {
        sql: sql.into(),
        timeout: Some(50.0),
        ..Default::default()
    };
    assert_eq!(
        json!(cx.call(&request).await?.rows),
        json!([["alive", 260_000, "alert.firing"]])
    );
    Ok(())
}
