//! The log as exports read it.

use super::{TestResult, ago, emit, publish, select, wait_for_replica};
use futures_util::TryStreamExt;
use peermon_api::Error;
use peermon_api::archive::{LogPage, ReadLog};
use peermon_api::query::Evaluate;
use peermon_history::FEATURE;
use peermon_history::api::SqlQuery;
use peermon_model::names::SOURCE_UP;
use peermon_model::{Kind, Point, Principal, SeriesKey, Timestamp, Unit};
use peermon_runtime::Context;
use peermon_runtime::testing::{Cluster, eventually};
use peermon_runtime::{FirstPoll, SeriesSpec};
use serde_json::json;
use std::time::Duration;

fn request(selector: &str) -> ReadLog {
    ReadLog {
        selectors: select(selector, None).selector,
        ..ReadLog::default()
    }
}

pub(crate) async fn read_batch(cx: &Context, request: &ReadLog) -> Result<LogPage, Error> {
    let mut pieces: Vec<_> = cx
        .peer_subscribe(cx.host.id(), request)
        .await?
        .try_collect()
        .await?;
    let mut batch = pieces.pop().expect("a last item");
    batch
        .series
        .extend(pieces.into_iter().flat_map(|piece| piece.series));
    Ok(batch)
}

/// Reads until it has caught up, and advances `request`.
async fn read(cx: &Context, request: &mut ReadLog) -> Result<Vec<LogPage>, Error> {
    let mut batches: Vec<LogPage> = Vec::new();
    while batches.last().is_none_or(|batch| batch.more) {
        let batch = read_batch(cx, request).await?;
        request.done.push(batch.numbers.clone());
        batches.push(batch);
    }
    Ok(batches)
}

fn values(batches: &[LogPage]) -> Vec<f64> {
    let series = batches.iter().flat_map(|batch| &batch.series);
    series
        .flat_map(|one| &one.points)
        .map(|point| point.1)
        .collect()
}

#[tokio::test]
async fn each_sample_is_delivered_once_whatever_its_time() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let mut request = request("app_*");
    publish(&cx, "app_a", ago(10), &[1.0]).await;
    let first = read(&cx, &mut request).await?;
    assert_eq!(values(&first), [1.0]);

    // One is late, and one is from before the clock was set.
    publish(&cx, "app_b_total", ago(100), &[2.0]).await;
    publish(&cx, "app_c", ago(300_000_000), &[3.0]).await;
    assert_eq!(values(&read(&cx, &mut request).await?), [2.0, 3.0]);

    // The unread one is in the same page as the others by then.
    publish(&cx, "app_a", ago(5), &[4.0]).await;
    cluster.stop(0).await;
    let cx = cluster.restart(0);
    publish(&cx, "app_d", ago(50), &[5.0]).await;
    assert_eq!(values(&read(&cx, &mut request).await?), [4.0, 5.0]);
    assert_eq!(values(&read(&cx, &mut request).await?), [0.0; 0]);

    request.done.clear();
    request.again = Some(first[0].numbers.clone());
    assert_eq!(values(&[read_batch(&cx, &request).await?]), [1.0]);
    Ok(())
}

#[tokio::test]
async fn backfill_starts_at_its_time() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let start = ago(100);
    publish(&cx, "app_x", start, &[1.0, 2.0, 3.0]).await;
    let mut request = request("app_x");
    request.since = Some(start + std::time::Duration::from_secs(1));
    assert_eq!(values(&read(&cx, &mut request).await?), [2.0, 3.0]);
    Ok(())
}

#[tokio::test]
async fn log_and_sql_return_everything_after_a_clean_stop() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    for metric in ["test.a", "test.b"] {
        publish(&cx, metric, ago(200_000), &vec![0.5; 130_000]).await;
        // This gives each metric its own number.
        read(&cx, &mut request("other")).await?;
    }
    emit(&cx, ago(150_000), "alert.firing").await;
    cluster.stop(0).await;
    let cx = cluster.restart(0);
    // A node answers with an empty batch while its start takes long.
    eventually("a batch", async || {
        let batch = read_batch(&cx, &request("other")).await.ok()?;
        (!batch.numbers.is_empty()).then_some(())
    })
    .await;

    let batches = read(&cx, &mut request("test.*")).await?;
    let events: usize = batches.iter().map(|batch| batch.events.len()).sum();
    assert_eq!((values(&batches).len(), events), (260_000, 1));
    assert!(batches.iter().all(|batch| batch.series.len() <= 1));

    let mut streamed = ReadLog {
        is_streamed: true,
        ..request("test.*")
    };
    let batches = read(&cx, &mut streamed).await?;
    assert_eq!(values(&batches).len(), 260_000);
    assert!(batches.iter().any(|batch| batch.series.len() == 2));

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

#[tokio::test]
async fn batch_is_not_repeated_before_a_lost_store_has_been_restored() -> TestResult {
    let cluster = Cluster::new(2, &[FEATURE]);
    let cx = cluster.node(0);
    publish(&cx, "cpu.busy", ago(10), &[0.5]).await;
    let mut request = request("cpu.busy");
    let read = async |cx: &Context, request: &ReadLog| {
        eventually("a batch", async || {
            let batch = read_batch(cx, request).await.ok()?;
            (!batch.numbers.is_empty()).then_some(batch)
        })
        .await
    };
    request.again = Some(read(&cx, &request).await.numbers);
    wait_for_replica(&cluster.node(1)).await;

    cluster.crash(0);
    std::fs::remove_dir_all(cx.host.state_dir().join("history")).expect("the store exists");
    assert_eq!(values(&[read(&cluster.restart(0), &request).await]), [0.5]);
    Ok(())
}

/// Publishes the first poll of the target `web` in `rack`. Relabelling removes that label from the metrics whose names
/// end in `_relabelled`.
fn first_poll(cx: &Context, rack: Option<&str>, time: Timestamp, metrics: &[&str]) {
    let key = |name: &str| {
        let key = SeriesKey::new("web", name).with_label("job", "app");
        match rack {
            Some(rack) if !name.ends_with("_relabelled") => key.with_label("rack", rack),
            _ => key,
        }
    };
    let point = |name: &&str| {
        let spec = SeriesSpec {
            key: key(name),
            unit: Unit::None,
            kind: Kind::Gauge,
            has_own_time: false,
            help: "".into(),
            ttl: Duration::from_hours(1),
        };
        let series = cx.bus.register(&Principal::Source("app".into()), spec);
        let (series, value) = (series.expect("a new series"), 1.0);
        Point {
            series,
            time,
            value,
        }
    };
    cx.bus
        .publish([SOURCE_UP].iter().chain(metrics).map(point).collect());
    let key = key(SOURCE_UP);
    cx.targets.target_writer().announce(FirstPoll { key, time });
}

/// Waits until the metric `ended` has no value, and returns the sorted names of the `app_` metrics that have one.
async fn metrics_without(cx: &Context, ended: &str) -> Vec<String> {
    let request = Evaluate {
        query: "{__name__=~'app_.*'}".into(),
        ..Evaluate::default()
    };
    eventually("the end of a series", async || {
        let series = cx.call(&request).await.ok()?.series;
        let names = series.iter().map(|one| one.labels["__name__"].to_string());
        let mut names = Vec::from_iter(names);
        names.sort();
        (!names.is_empty() && names.iter().all(|name| name != ended)).then_some(names)
    })
    .await
}

#[tokio::test]
async fn series_that_a_target_lacks_after_a_restart_of_its_poller_ends() {
    let cluster = Cluster::new(1, &[FEATURE]);
    let metrics = ["app_kept", "app_gone", "app_relabelled"];
    first_poll(&cluster.node(0), Some("a"), ago(20), &metrics);
    tokio::task::yield_now().await;
    cluster.stop(0).await;

    let cx = cluster.restart(0);
    first_poll(&cx, Some("a"), ago(10), &["app_kept"]);
    assert_eq!(metrics_without(&cx, "app_gone").await, ["app_kept"]);
}

#[tokio::test]
async fn series_of_either_of_two_targets_ends_once_both_are_resumed() {
    let cluster = Cluster::new(1, &[FEATURE]);
    let (cx, time) = (cluster.node(0), ago(20));
    first_poll(&cx, Some("a"), time, &["app_gone", "app_gone_relabelled"]);
    first_poll(&cx, Some("b"), time, &["app_kept_relabelled"]);
    tokio::task::yield_now().await;
    cluster.stop(0).await;

    let cx = cluster.restart(0);
    first_poll(&cx, Some("a"), ago(10), &[]);
    let undecided = ["app_gone_relabelled", "app_kept_relabelled"];
    assert_eq!(metrics_without(&cx, "app_gone").await, undecided);

    first_poll(&cx, Some("b"), ago(5), &["app_kept_relabelled"]);
    let metrics = metrics_without(&cx, "app_gone_relabelled").await;
    assert_eq!(metrics, ["app_kept_relabelled"]);
}

#[tokio::test]
async fn resumed_target_ends_no_series_of_a_slower_target_with_more_labels() {
    let cluster = Cluster::new(1, &[FEATURE]);
    let (cx, time) = (cluster.node(0), ago(20));
    first_poll(&cx, None, time, &["app_gone"]);
    first_poll(&cx, Some("b"), time, &["app_slow"]);
    tokio::task::yield_now().await;
    cluster.stop(0).await;

    let cx = cluster.restart(0);
    first_poll(&cx, None, ago(10), &[]);
    assert_eq!(metrics_without(&cx, "app_gone").await, ["app_slow"]);
}
