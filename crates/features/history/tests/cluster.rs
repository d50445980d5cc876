//! History on in-memory clusters.

use futures_util::{StreamExt, TryStreamExt};
use peermon_api::archive::{ArchivedBucket, ArchivedSeries, ReadArchive, ReadLog};
use peermon_api::compare::Compare;
use peermon_api::hardware::KERNEL_WARNING;
use peermon_api::history::{
    HistoryQuery, HistoryResponse, HistorySource, ScanEvents, StoredEventsQuery,
};
use peermon_api::select::{Select, Selection};
use peermon_api::{Call, Caller, Error, Identity, JournalEvent, Role, Route, Stream, Subscribe};
use peermon_history::FEATURE;
use peermon_history::api::{SqlQuery, UsageReportQuery, WhyQuery};
use peermon_model::float::STALE;
use peermon_model::{
    Kind, NodeId, Point, Producer, ProducerKind, Series, SeriesKey, Timestamp, Unit, Value, names,
};
use peermon_runtime::testing::{Cluster, eventually};
use peermon_runtime::{Context, Feature, Owner, SeriesSpec, now};
use peermon_storage::{RangeQuery, SeriesData, SeriesFilter};
use peermon_timeseries::Bucket;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

type TestResult = Result<(), Error>;

fn ago(seconds: u64) -> Timestamp {
    Timestamp(now().0 / 1_000_000 * 1_000_000) - Duration::from_secs(seconds)
}

/// Registers a metric or the vital with a short name, optionally followed by ` label=value`.
fn register(cx: &Context, name: &str) -> Arc<Series> {
    let (metric, label) = name.split_once(' ').unwrap_or((name, ""));
    let metric = names::resolve_alias(metric).map_or(metric, |vital| &vital.name);
    let (label, value) = label.split_once('=').unwrap_or_default();
    let (unit, kind) = if metric.ends_with("_total") {
        (Unit::Bytes, Kind::Counter)
    } else {
        (Unit::Ratio, Kind::Gauge)
    };
    let spec = SeriesSpec {
        key: SeriesKey::new(cx.host.name(), metric).with_label(label, value),
        unit,
        kind,
        help: "".into(),
        ttl: Duration::from_hours(1),
    };
    // With the recorder's name, a test can add earlier heartbeats.
    let producer = Producer {
        kind: ProducerKind::Daemon,
        name: "history".into(),
        series_max: usize::MAX,
    };
    cx.bus.register(&producer, spec).expect("a new series")
}

/// Publishes one value per second. See [`register`] for the name.
async fn publish(cx: &Context, name: &str, start: Timestamp, values: &[f64]) {
    let series = register(cx, name);
    let points = values.iter().zip(0..).map(|(&value, offset)| Point {
        series: Arc::clone(&series),
        time: start + Duration::from_secs(offset),
        value,
    });
    cx.bus.publish(points.collect());
    tokio::task::yield_now().await;
}

async fn emit(cx: &Context, time: Timestamp, kind: &str) {
    let node = "n1".into();
    let message = String::new();
    cx.emit(JournalEvent {
        time,
        kind: kind.into(),
        node,
        message,
        data: json!(null),
    });
    tokio::task::yield_now().await;
}

fn query(selector: &str) -> HistoryQuery {
    let selector = vec![selector.into()];
    HistoryQuery {
        selector,
        last: Some(86_400.0),
        step: Some(1.0),
        ..Default::default()
    }
}

fn values(response: &HistoryResponse) -> Vec<f64> {
    let points = response.series.iter().flat_map(|series| &series.points);
    points.map(|point| point.1).collect()
}

#[tokio::test]
async fn counters_become_rates_and_selectors_match_node_labels() -> TestResult {
    let cluster = Cluster::new(2, &[FEATURE]);
    let cx = cluster.node(0);
    let start = ago(100);
    cluster.edit_record(1, |record| {
        record
            .facts
            .put("label.{}", Some("rack"), Value::text("r1"));
    });
    publish(&cx, "net.a.bytes_total device=a", start, &[50.0, 51.0, 2.0]).await;
    publish(&cx, "net.a.bytes_total device=b", start, &[0.0, 10.0, 30.0]).await;
    publish(
        &cluster.node(1),
        "net.a.bytes_total device=a",
        start,
        &[0.0, 100.0, 300.0],
    )
    .await;

    for (selector, expected) in [
        ("net.*", vec![1.0, 2.0, 10.0, 20.0, 100.0, 200.0]),
        ("net.*{rack=r1}", vec![100.0, 200.0]),
        ("net.*{rack!=r1,device=a}", vec![1.0, 2.0]),
    ] {
        let response = cx.call(&query(selector)).await?;
        assert_eq!(values(&response), expected, "{selector}");
        assert_eq!(response.series[0].unit, Unit::BytesPerSecond);
    }

    let sum = "sum by (rack) (irate(net.a.bytes_total[1m]))";
    let request = HistoryQuery {
        selector: vec![
            sum.into(),
            "net.a.bytes_total > 200".into(),
            "net.a.bytes_total > 250".into(),
            "quantile(2, no_such_metric)".into(),
        ],
        from: Some(start),
        to: Some(start + Duration::from_secs(3)),
        last: None,
        ..query("")
    };
    let response = cx.call(&request).await?;
    let names = response.series.iter().map(|series| {
        let labels = json!(series.labels);
        format!("{} {} {labels}", series.node, series.metric)
    });
    let expected = [
        format!("* {sum} {{}}"),
        format!(r#"* {sum} {{"rack":"r1"}}"#),
        r#"n1 net.a.bytes_total {"device":"a"}"#.into(),
        r#"n1 net.a.bytes_total > 250 {"device":"a"}"#.into(),
    ];
    assert_eq!(Vec::from_iter(names), expected);
    assert_eq!(values(&response), [11.0, 22.0, 100.0, 200.0, 300.0, 300.0]);
    assert_eq!(response.series[0].unit, Unit::BytesPerSecond);
    assert_eq!(response.warnings.len(), 1, "{:?}", response.warnings);
    Ok(())
}

#[tokio::test]
async fn selector_and_rate_agree_across_a_reset() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let start = Timestamp(ago(100).0 / 10_000_000 * 10_000_000);
    // The counter grows by 8 per second, and restarts from zero after 24 s.
    let totals = (0..50).map(|second| match second {
        ..25 => 1000.0 + 8.0 * f64::from(second),
        _ => 8.0 * f64::from(second - 24),
    });
    publish(&cx, "sent_total", start, &Vec::from_iter(totals)).await;
    let uneven = [50.0, 51.0, 70.0, 2.0, 9.0];
    publish(&cx, "uneven_total", start, &uneven).await;

    for (selector, function, step, seconds, expected) in [
        (
            "sent_total",
            "rate(sent_total[10s])",
            10,
            10..50,
            vec![8.0; 4],
        ),
        (
            "uneven_total",
            "irate(uneven_total[1m])",
            1,
            1..5,
            vec![1.0, 19.0, 2.0, 7.0],
        ),
    ] {
        for text in [selector, function] {
            let request = HistoryQuery {
                from: Some(start + Duration::from_secs(seconds.start)),
                to: Some(start + Duration::from_secs(seconds.end)),
                last: None,
                step: Some(f64::from(step)),
                ..query(text)
            };
            let response = cx.call(&request).await?;
            let rounded = values(&response)
                .into_iter()
                .map(|v| (v * 1e9).round() / 1e9);
            assert_eq!(Vec::from_iter(rounded), expected, "{text}");
            assert_eq!(response.series[0].unit, Unit::BytesPerSecond);
        }
    }
    Ok(())
}

fn select(selector: &str, from: Option<Timestamp>) -> Select {
    Select {
        selector: vec![selector.parse().expect("a selector")],
        from,
        ..Select::default()
    }
}

fn bits(points: &[(Timestamp, f64)]) -> Vec<(Timestamp, u64)> {
    points.iter().map(|(t, v)| (*t, v.to_bits())).collect()
}

fn nodes(selection: &Selection) -> Vec<&str> {
    selection.series.iter().map(|one| &*one.node).collect()
}

#[tokio::test]
async fn special_values_and_milliseconds_reach_every_reader() -> TestResult {
    let cluster = Cluster::new(2, &[FEATURE]);
    let cx = cluster.node(0);
    let start = ago(100) + Duration::from_millis(123);
    let published = [-0.0, f64::NAN, f64::INFINITY, STALE];
    publish(&cx, "cpu.busy", start, &published).await;
    let times = (0..).map(|second| start + Duration::from_secs(second));
    let expected = bits(&Vec::from_iter(times.zip(published)));

    let request = select("cpu.busy", Some(start));
    assert_eq!(bits(&cx.call(&request).await?.series[0].points), expected);
    let log = ReadLog {
        selectors: request.selector.clone(),
        from: start,
        until: None,
    };
    let page = cx.peer_call(cx.host.id(), &log).await?;
    assert_eq!(bits(&page.series[0].points), expected);

    let raw = HistoryQuery {
        raw: true,
        step: None,
        ..query("cpu.busy")
    };
    assert_eq!(bits(&cx.call(&raw).await?.series[0].points), expected[..3]);
    let steps = HistoryQuery {
        bands: true,
        ..query("cpu.busy")
    };
    let bands = &cx.call(&steps).await?.series[0].bands;
    assert_eq!(format!("{:?}", &bands[1..]), "[(NaN, NaN), (inf, inf)]");

    wait_for_copy(&cluster, 3).await;
    let copy = cluster.node(1).call(&request).await?;
    assert_eq!(bits(&copy.series[0].points), expected);
    Ok(())
}

#[tokio::test]
async fn latest_values_need_no_store_and_instance_matchers_choose_the_nodes() -> TestResult {
    let cluster = Cluster::new(2, &[FEATURE]);
    let without_store = cluster.add("history.enabled = false");
    let cx = cluster.node(0);
    publish(&cx, "app_x", ago(20), &[1.0, 2.0]).await;
    publish(&cx, "app_x state=ended", ago(20), &[1.0, STALE]).await;
    publish(&without_store, "app_x", ago(20), &[3.0, 4.0]).await;
    cluster.partition(&[1]);

    let latest = cx.call(&select("app_x", None)).await?;
    let values = latest.series.iter().flat_map(|one| &one.points);
    assert_eq!(Vec::from_iter(values.map(|point| point.1)), [2.0, 4.0]);
    assert_eq!(latest.unanswered.len(), 1);

    for (selector, expected) in [
        (r#"app_x{instance="n2"}"#, vec!["n2"]),
        (r#"app_x{instance=~"n0|n2"}"#, vec!["n0", "n2"]),
        (r#"app_x{instance="switch"}"#, vec![]),
    ] {
        let found = cx.call(&select(selector, None)).await?;
        assert_eq!(nodes(&found), expected);
        assert_eq!(found.unanswered, [], "{selector}");
    }

    for (from, expected) in [(ago(60), vec!["n2"]), (ago(10), vec![])] {
        let found = cx.call(&select("app_x{instance=n2}", Some(from))).await?;
        assert_eq!(nodes(&found), expected);
        assert!(found.unanswered[0].error.contains("history is off"));
    }
    Ok(())
}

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
async fn forecast_says_when_a_disk_is_full() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let start = ago(100);
    publish(&cx, "fs./data.used", start, &[0.5, 0.501, 0.502]).await;

    let response = cx
        .call(&HistoryQuery {
            forecast: Some(60.0),
            ..query("fs.*")
        })
        .await?;
    let forecast = response.series[0].forecast.expect("a forecast");
    assert_eq!(forecast.limit_time, Some(start + Duration::from_secs(500)));
    Ok(())
}

/// Waits until n1 can show `count` samples of n0 while they are partitioned, and leaves them so.
async fn wait_for_copy(cluster: &Cluster, count: usize) -> HistoryResponse {
    eventually("a complete replica", async || {
        cluster.partition(&[]);
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.partition(&[0]);
        let response = cluster.node(1).call(&query("cpu.busy")).await.ok()?;
        (values(&response).len() == count).then_some(response)
    })
    .await
}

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
        let summary = ReadSamples(RangeQuery {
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
async fn observations_are_merged_but_repeats_are_kept() -> TestResult {
    let cluster = Cluster::new(6, &[FEATURE]);
    let start = ago(100);
    for index in 0..6 {
        for (millis, kind) in [
            (0, "member.down"),
            (2000, "member.down"),
            (4000, "path.report"),
            (5000, "alert.firing"),
        ] {
            let time = start + Duration::from_millis(millis + index as u64);
            emit(&cluster.node(index), time, kind).await;
        }
    }

    for (kind, limit, count) in [("member.", None, 2), ("", None, 9), ("path", Some(2), 2)] {
        let request = StoredEventsQuery {
            kind: kind.into(),
            limit,
            ..Default::default()
        };
        let stored = cluster.node(0).call(&request).await?;
        assert_eq!(
            (stored.events.len(), stored.truncated),
            (count, limit.is_some()),
            "{kind}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn join_that_one_node_notices_late_is_one_event() -> TestResult {
    let cluster = Cluster::new(2, &[FEATURE]);
    emit(&cluster.node(0), ago(100), "member.joined").await;
    emit(&cluster.node(1), ago(60), "member.joined").await;

    let stored = cluster.node(0).call(&StoredEventsQuery::default()).await?;
    assert_eq!(stored.events.len(), 1, "{stored:?}");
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

#[tokio::test]
async fn report_counts_downtime_since_the_first_heartbeat() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let start = ago(4000);
    let heartbeats: Vec<_> = (0..3000)
        .map(|i| start.as_seconds() + f64::from(i))
        .collect();
    publish(&cx, "peermon_history_heartbeat_seconds", start, &heartbeats).await;
    publish(&cx, "cpu.busy", start, &[0.25, 0.75]).await;
    publish(&cx, "peermon_user_cpus user=ada", start, &[4.0; 10]).await;
    for label in ["job=app", "pushed_by=eve", "user=eve"] {
        publish(&cx, &format!("cpu.busy {label}"), start, &[1.0; 10]).await;
    }

    for (last, availability) in [(86_400.0, 0.75), (2000.0, 0.5)] {
        let report = cx
            .call(&UsageReportQuery {
                last: Some(last),
                ..Default::default()
            })
            .await?;
        assert!(
            (report.nodes[0].availability - availability).abs() < 0.03,
            "{report:?}"
        );
    }
    let report = cx
        .call(&UsageReportQuery {
            from: Some(start),
            ..Default::default()
        })
        .await?;
    assert_eq!(
        (report.nodes[0].cpu_mean, report.users[0].cpu_seconds),
        (Some(0.5), 80.0)
    );
    assert_eq!(report.users.len(), 1);
    Ok(())
}

#[tokio::test]
async fn archive_supplies_what_the_embedded_store_lacks() -> TestResult {
    async fn archive(
        (): (),
        _: NodeId,
        _: ReadArchive,
    ) -> Result<Option<Vec<ArchivedSeries>>, Error> {
        let key = SeriesKey {
            target: "n0".into(),
            metric: "peermon_cpu_busy_ratio".into(),
            labels: [].into(),
        };
        let bucket = ArchivedBucket {
            time: ago(900),
            last: 1.0,
            min: 1.0,
            max: 1.0,
            sum: 1.0,
            count: 1,
        };
        Ok(Some(vec![ArchivedSeries {
            key,
            unit: Unit::Ratio,
            kind: Kind::Gauge,
            buckets: vec![bucket],
        }]))
    }

    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    cx.router.peer_call(&(), archive);
    publish(&cx, "cpu.busy", ago(100), &[0.5]).await;
    for (source, expected) in [
        (HistorySource::Auto, vec![1.0, 0.5]),
        (HistorySource::Embedded, vec![0.5]),
        (HistorySource::Archive, vec![1.0]),
    ] {
        assert_eq!(
            values(
                &cx.call(&HistoryQuery {
                    source,
                    ..query("cpu.busy")
                })
                .await?
            ),
            expected
        );
    }
    Ok(())
}

#[tokio::test]
async fn queries_skip_and_name_a_live_peer_that_does_not_respond() -> TestResult {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Ping {}

    impl Call for Ping {
        type Response = ();
        const ROUTE: Route = Route::peer("history/ping");
    }

    fn start(cx: &Context) {
        match cx.host.name().as_str() {
            "n1" => cx
                .router
                .peer_call(&(), |(), _, _: Ping| std::future::pending()),
            _ => (FEATURE.start)(cx),
        }
    }

    let cluster = Cluster::new(2, &[Feature { start, ..FEATURE }]);
    publish(&cluster.node(0), "cpu.busy", ago(60), &[1.0; 60]).await;
    let why = WhyQuery {
        node: None,
        at: None,
    };
    let found = cluster.node(0).call(&why).await?;

    assert!(found.resources[0].saturated.is_some(), "{found:?}");
    let unanswered = found.unanswered.iter().map(|u| (&*u.node, &*u.error));
    assert_eq!(
        Vec::from_iter(unanswered),
        [("n1", "no response within 1 s")]
    );

    let statement = SqlQuery {
        sql: "SELECT count(*) FROM samples WHERE metric = 'cpu.busy'".into(),
        ..Default::default()
    };
    let result = cluster.node(0).call(&statement).await?;
    assert_eq!(result.rows, [[json!(60)]]);
    assert_eq!(result.unanswered[0].error, "no response within 2.5 s");

    let poll = HistoryQuery {
        from: Some(now() - Duration::from_secs(30)),
        last: None,
        ..query("cpu.busy")
    };
    let response = cluster.node(0).call(&poll).await?;
    assert_eq!(response.unanswered[0].error, "no response within 1 s");
    Ok(())
}

#[tokio::test]
async fn peer_that_stalls_in_its_answer_is_named_and_does_not_fail_the_query() -> TestResult {
    async fn stall(
        series: Arc<Series>,
        _: NodeId,
        _: ReadSamples,
    ) -> Result<Stream<SeriesData>, Error> {
        let buckets = vec![Bucket::sample(ago(5).as_millis(), 2.0)];
        let first = futures_util::stream::iter([Ok(SeriesData { series, buckets })]);
        Ok(Box::pin(first.chain(futures_util::stream::pending())))
    }

    fn start(cx: &Context) {
        if cx.host.name() == "n0" {
            (FEATURE.start)(cx);
        }
    }

    let cluster = Cluster::new(2, &[Feature { start, ..FEATURE }]);
    let series = register(&cluster.node(1), "app_x");
    cluster.node(1).router.peer_subscribe(&series, stall);
    publish(&cluster.node(0), "app_x", ago(5), &[1.0]).await;

    let response = cluster.node(0).call(&query("app_x")).await?;
    assert_eq!(values(&response), [1.0, 2.0]);
    let [unanswered] = &response.unanswered[..] else {
        panic!("{:?}", response.unanswered);
    };
    assert_eq!(unanswered.node, "n1");
    assert!(unanswered.error.contains("a part of its answer"));
    Ok(())
}

#[tokio::test]
async fn invalid_queries_are_explained() {
    let cluster = Cluster::new(1, &[FEATURE]);
    for (request, expected) in [
        (query("a{"), "no closing `}`\n  a{\n  ^^"),
        (query("a[5m]"), "range"),
        (
            HistoryQuery {
                raw: true,
                step: None,
                ..query("sum(a)")
            },
            "only a plain selector",
        ),
        (HistoryQuery::default(), "at least one selector"),
        (
            HistoryQuery {
                selector: vec!["a".into(); 65],
                ..query("a")
            },
            "at most 64 selectors",
        ),
        (
            HistoryQuery {
                selector: vec![r#"{a=~"x+",b=~"x+",c=~"x+"}"#.into(); 60],
                ..query("a")
            },
            "use fewer patterns",
        ),
        (
            HistoryQuery {
                step: Some(0.5),
                ..query("a")
            },
            "whole number",
        ),
        (
            HistoryQuery {
                last: Some(f64::NAN),
                ..query("a")
            },
            "`last` must",
        ),
        (
            HistoryQuery {
                to: Some(Timestamp(i64::MIN)),
                ..query("a")
            },
            "range is empty",
        ),
        (
            HistoryQuery {
                nodes: Some("typo".into()),
                ..query("a")
            },
            "not a node",
        ),
    ] {
        let error = cluster
            .node(0)
            .call(&request)
            .await
            .expect_err(expected)
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
}

const ANONYMOUS: Caller = Caller {
    identity: Identity::Anonymous,
    role: Role::Viewer,
};

fn statement(sql: &str) -> SqlQuery {
    SqlQuery {
        sql: sql.into(),
        ..Default::default()
    }
}

#[tokio::test]
async fn one_caller_cannot_hold_all_sql_slots() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let endless = SqlQuery {
        timeout: Some(2.0),
        ..statement("WITH n AS (SELECT 1 UNION ALL SELECT 1 FROM n) SELECT count(*) FROM n")
    };
    let backlog = [(); 12].map(|()| Box::pin(cx.call_as(ANONYMOUS, &endless)));
    let mut backlog = futures_util::stream::FuturesUnordered::from_iter(backlog);

    let quick = statement("SELECT 1");
    tokio::select! {
        biased;
        _ = futures_util::StreamExt::next(&mut backlog) => panic!("the statement waited for a slot"),
        result = cx.call(&quick) => assert_eq!(result?.rows, [[json!(1)]]),
    }
    Ok(())
}

/// The request with which a query reads a node's store.
#[derive(serde::Serialize, serde::Deserialize)]
struct ReadSamples(RangeQuery);

impl Subscribe for ReadSamples {
    type Item = SeriesData;
    const ROUTE: Route = Route::peer_binary("history/samples");
}

#[tokio::test]
async fn sql_reads_as_much_as_it_needs_and_stops_when_it_is_cancelled() -> TestResult {
    /// Sends samples without end. Each open stream holds a reference to the series.
    async fn endless(
        series: Arc<Series>,
        _: NodeId,
        _: ReadSamples,
    ) -> Result<Stream<SeriesData>, Error> {
        let items = futures_util::stream::unfold(0, move |time| {
            let series = Arc::clone(&series);
            async move {
                tokio::time::sleep(Duration::from_millis(1)).await;
                let buckets = vec![Bucket::sample(time, 1.0)];
                Some((Ok(SeriesData { series, buckets }), time + 1))
            }
        });
        Ok(Box::pin(items))
    }

    fn start(cx: &Context) {
        if cx.host.name() == "n0" {
            (FEATURE.start)(cx);
        }
    }

    let cluster = Cluster::new(2, &[Feature { start, ..FEATURE }]);
    let cx = cluster.node(0);
    let series = register(&cluster.node(1), "app_x");
    cluster.node(1).router.peer_subscribe(&series, endless);
    let references = Arc::strong_count(&series);
    let is_reading = || Arc::strong_count(&series) > references;
    let stopped = async || {
        let check = async || (!is_reading() && cx.memory.used() == 0).then_some(());
        // The statements' own time limit is longer.
        let wait = tokio::time::timeout(Duration::from_secs(30), eventually("the end", check));
        wait.await.expect("the statement stops");
    };
    let patient = |sql| SqlQuery {
        timeout: Some(50.0),
        ..statement(sql)
    };

    let result = cx.call(&patient("SELECT * FROM samples LIMIT 5")).await?;
    assert_eq!(result.rows.len(), 5);
    stopped().await;

    for sql in [
        "SELECT count(*) FROM samples",
        "WITH n AS (SELECT 1 UNION ALL SELECT 1 FROM n) SELECT count(*) FROM samples CROSS JOIN n",
    ] {
        let request = patient(sql);
        tokio::select! {
            result = cx.call(&request) => panic!("{result:?}"),
            () = eventually("the read", async || is_reading().then_some(())) => {}
        }
        stopped().await;
    }
    Ok(())
}

#[tokio::test]
async fn unread_stream_holds_one_page_and_delays_nobody() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    for index in 0..10 {
        let name = format!("app_x index={index}");
        publish(&cx, &name, ago(20_000), &vec![1.0; 10_000]).await;
    }
    let request = ReadSamples(RangeQuery {
        filter: SeriesFilter {
            selectors: select("app_x", None).selector,
            ..SeriesFilter::default()
        },
        range: Timestamp(0)..now(),
        step: Duration::ZERO,
        totals: true,
    });
    let mut items = cx.peer_subscribe(cx.host.id(), &request).await?;
    futures_util::StreamExt::next(&mut items)
        .await
        .transpose()?;
    let series_bytes = 10_000 * size_of::<Bucket>();
    assert_eq!(cx.memory.used() / series_bytes, 1);

    publish(&cx, "app_y", ago(10), &[2.0]).await;
    assert_eq!(values(&cx.call(&query("app_y")).await?), [2.0]);
    drop(items);
    let is_free = async || (cx.memory.used() == 0).then_some(());
    eventually("the memory", is_free).await;
    Ok(())
}

#[tokio::test]
async fn sql_counts_a_sample_once_although_two_replicas_have_it() {
    let cluster = Cluster::new(3, &[FEATURE]);
    publish(&cluster.node(0), "cpu.busy", ago(6000), &vec![0.5; 5000]).await;
    let count = statement("SELECT sum(count) FROM samples WHERE metric = 'cpu.busy'");
    let rows = eventually("both replicas", async || {
        wait_for_copy(&cluster, 5000).await;
        let result = cluster.node(1).call(&count).await.ok()?;
        (result.unanswered.first()?.covered_by.len() == 2).then_some(result.rows)
    })
    .await;
    assert_eq!(rows, [[json!(5000)]]);
}

#[tokio::test]
async fn memory_limit_falls_on_the_caller_that_reached_it() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    publish(&cx, "app.x", ago(30_000), &vec![1.0; 30_000]).await;
    let mut held = cx.memory.reservation(Owner::from(&ANONYMOUS.identity));
    held.grow(31 << 20)?;

    let sum = statement("SELECT sum(value) FROM samples WHERE metric = 'app.x'");
    let range_error = cx.call_as(ANONYMOUS, &query("app.x")).await.err();
    // A statement holds only a few parts of a series at a time.
    held.grow(700 << 10)?;
    let sql_error = cx.call_as(ANONYMOUS, &sum).await.err();
    for error in [range_error, sql_error] {
        assert!(error.is_some_and(|error| error.to_string().contains("memory limit")));
    }
    assert_eq!(cx.counters()["query.refused.memory"], 2);

    assert_eq!(values(&cx.call(&query("app.x")).await?).len(), 30_000);
    assert_eq!(cx.call(&sum).await?.rows, [[json!(30_000.0)]]);
    Ok(())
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

fn rename(cluster: &Cluster, index: usize, name: &str) {
    let name = name.parse().expect("a valid name");
    cluster.edit_record(index, |record| record.name = name);
}

/// Waits until the node `index` finds these values of `cpu.busy` for each name, and no others.
async fn wait_for_values(cluster: &Cluster, index: usize, expected: &[(&str, &[f64])]) {
    let cx = cluster.node(index);
    let count = peermon_api::query::Evaluate {
        query: "sum(count_over_time(cpu.busy[1h]))".into(),
        ..Default::default()
    };
    let total: usize = expected.iter().map(|(_, values)| values.len()).sum();
    eventually(&format!("{expected:?}"), async || {
        for (name, expected) in expected {
            let selector = format!("cpu.busy{{instance=\"{name}\"}}");
            let response = cx.call(&query(&selector)).await.ok()?;
            (values(&response) == *expected).then_some(())?;
        }
        let counted = cx.call(&count).await.ok()?;
        (counted.series.first()?.points[0].1 == total as f64).then_some(())
    })
    .await;
}

#[tokio::test]
async fn history_follows_nodes_that_swap_names() -> TestResult {
    let cluster = Cluster::new(2, &[FEATURE]);
    for (index, value) in [(0, 0.25), (1, 0.5)] {
        let cx = cluster.node(index);
        publish(&cx, "peermon_history_heartbeat_seconds", ago(99), &[0.0]).await;
        publish(&cx, "cpu.busy", ago(99), &[value]).await;
    }
    emit(&cluster.node(0), ago(99), "alert.firing").await;
    wait_for_replica(&cluster.node(1)).await;

    // One is renamed across a restart, and the other while it runs.
    cluster.stop(0).await;
    rename(&cluster, 0, "n1");
    rename(&cluster, 1, "n0");
    let cx = cluster.restart(0);
    publish(&cx, "cpu.busy", ago(50), &[0.75]).await;
    wait_for_values(&cluster, 0, &[("n0", &[0.5]), ("n1", &[0.25, 0.75])]).await;

    // The event was about the node that is now n0.
    eventually("the event under the new name", async || {
        let request = StoredEventsQuery {
            nodes: Some("n0".into()),
            ..StoredEventsQuery::default()
        };
        let found = cx.call(&request).await.ok()?;
        (found.events.first()?.node == "n0").then_some(())
    })
    .await;
    let report = cx.call(&UsageReportQuery::default()).await?;
    assert_eq!(report.nodes.len(), 2);
    Ok(())
}

#[tokio::test]
async fn replica_follows_a_renamed_node() {
    let cluster = Cluster::new(2, &[FEATURE]);
    let cx = cluster.node(0);
    publish(&cx, "peermon_history_heartbeat_seconds", ago(99), &[0.0]).await;
    publish(&cx, "cpu.busy", ago(99), &[0.25]).await;
    wait_for_replica(&cluster.node(1)).await;

    cluster.crash(0);
    rename(&cluster, 0, "new");
    wait_for_values(&cluster, 1, &[("new", &[0.25])]).await;
}

/// Waits until the store of `cx` has a sample of `cpu.busy` on n0.
async fn wait_for_replica(cx: &Context) {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct ReadSamples(RangeQuery);

    impl Subscribe for ReadSamples {
        type Item = SeriesData;
        const ROUTE: Route = Route::peer_binary("history/samples");
    }

    let request = ReadSamples(RangeQuery {
        filter: SeriesFilter {
            selectors: vec!["cpu.busy".parse().expect("a selector")],
            targets: Some(vec!["n0".into()]),
            replicas: true,
        },
        range: ago(3600)..now(),
        step: Duration::ZERO,
        totals: true,
    });
    eventually("a replica", async || {
        let mut found = cx.peer_subscribe(cx.host.id(), &request).await.ok()?;
        found.try_next().await.ok()?
    })
    .await;
}

#[tokio::test]
async fn external_store_is_read_under_former_names() {
    async fn archive(
        start: Timestamp,
        _: NodeId,
        request: ReadArchive,
    ) -> Result<Option<Vec<ArchivedSeries>>, Error> {
        let key = SeriesKey::new("n0", "peermon_cpu_busy_ratio");
        let is_selected = request.selectors.iter().any(|one| one.matches(&key))
            && (request.targets.is_empty() || request.targets.contains(&key.target));
        let bucket = |time, value| ArchivedBucket {
            time,
            last: value,
            min: value,
            max: value,
            sum: value,
            count: 1,
        };
        let earlier = start - Duration::from_secs(900);
        let series = is_selected.then(|| ArchivedSeries {
            key,
            unit: Unit::Ratio,
            kind: Kind::Gauge,
            buckets: vec![bucket(earlier, 1.0), bucket(start, 0.5)],
        });
        Ok(Some(Vec::from_iter(series)))
    }

    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let start = ago(100);
    cx.router.peer_call(&start, archive);
    let heartbeat = [start.as_seconds()];
    publish(&cx, "peermon_history_heartbeat_seconds", start, &heartbeat).await;
    publish(&cx, "cpu.busy", start, &[0.5]).await;
    wait_for_values(&cluster, 0, &[("n0", &[1.0, 0.5])]).await;

    rename(&cluster, 0, "new");
    wait_for_values(&cluster, 0, &[("new", &[1.0, 0.5])]).await;
}

#[tokio::test]
async fn false_former_name_takes_no_events_from_the_node_that_has_it() {
    let cluster = Cluster::new(2, &[FEATURE]);
    let victim = cluster.node(1);
    let start = ago(100);
    let heartbeat = [start.as_seconds()];
    publish(
        &victim,
        "peermon_history_heartbeat_seconds",
        start,
        &heartbeat,
    )
    .await;
    emit(&victim, ago(50), "alert.firing").await;
    // It has been restarted since.
    cluster.edit_record(1, |record| record.incarnation.0 = u32::MAX);

    let claim = format!("n1={} ", now().as_millis());
    eventually("the event under its own name", async || {
        let extension = peermon_model::Extension::FORMER_NAMES;
        let claimant = cluster.node(0).host;
        claimant.advertise(extension, Some(claim.clone().into()));
        let found = victim.call(&StoredEventsQuery::default()).await.ok()?;
        let table = victim.host.table();
        let is_claimed = table
            .node(&claimant.id())?
            .record
            .extensions
            .contains_key(&extension);
        (is_claimed && found.events.first()?.node == "n1").then_some(())
    })
    .await;
}

#[tokio::test]
async fn comparison_names_the_odd_nodes_and_those_without_data() -> TestResult {
    let cluster = Cluster::new(6, &[FEATURE]);
    for index in 0..6 {
        cluster.edit_record(index, |record| {
            let kernel = if index == 2 { "5.10" } else { "6.1" };
            record.facts.put("cpu.model", None, Value::text("EPYC"));
            record.facts.put("os.kernel", None, Value::text(kernel));
        });
    }
    for index in 0..5 {
        let cx = cluster.node(index);
        let clock = if index == 1 { 2.55e9 } else { 3e9 };
        publish(&cx, "cpu.busy", ago(600), &[0.8; 600]).await;
        publish(&cx, "peermon_cpu_frequency_hertz", ago(600), &[clock; 600]).await;
        publish(&cx, "app_rate", ago(600), &[[9.0, 6.0][index / 4]; 600]).await;
    }

    let cx = cluster.node(0);
    let request = Compare {
        query: Some("app_rate # steps per second".into()),
        ..Compare::default()
    };
    let found = cx.call(&request).await?;
    let findings = found.findings.iter().map(|f| (&*f.nodes[0], &*f.subject));
    assert_eq!(
        Vec::from_iter(findings),
        [
            ("n4", "the query's value"),
            ("n1", "CPU clock"),
            ("n2", "kernel")
        ]
    );
    assert_eq!(found.omitted[0].nodes, ["n5"], "{found:?}");

    let why = WhyQuery {
        node: Some("n1".into()),
        at: None,
    };
    // On a busy machine, `why` can give up on the comparison.
    let summary = eventually("a comparison in `why`", async || {
        let found = cx.call(&why).await.ok()?;
        (!found.differences?.is_empty()).then_some(found.summary)
    })
    .await;
    assert!(summary[0].starts_with("n1 stands out"), "{summary:?}");
    assert!(
        summary[1].contains("CPU clock was 15% lower"),
        "{summary:?}"
    );

    for query in ["app_rate[1m]", "sum(", "1"] {
        let request = Compare {
            query: Some(query.into()),
            ..Compare::default()
        };
        let result = cx.call(&request).await;
        assert!(matches!(result, Err(Error::BadRequest(_))), "{result:?}");
    }
    Ok(())
}

#[tokio::test]
async fn why_shows_the_last_kernel_warnings_of_a_dead_node() -> TestResult {
    let cluster = Cluster::new(3, &[FEATURE]);
    let event = |kind: &str, message: String| JournalEvent {
        time: now(),
        kind: kind.into(),
        node: "n1".into(),
        message,
        data: json!(null),
    };
    let dying = cluster.node(1);
    publish(&dying, "cpu.busy", ago(60), &[0.1; 60]).await;
    dying.emit(event("hardware.fault", "a drive failed".into()));
    for line in 10..40 {
        dying.emit(event(KERNEL_WARNING, format!("line {line}")));
    }
    (cluster.node(2)).emit(event(KERNEL_WARNING, "invented by n2".into()));

    let cx = cluster.node(0);
    eventually("the copy", async || {
        let scan = ScanEvents {
            kind: KERNEL_WARNING.into(),
            from: ago(600),
            to: now(),
        };
        let copied = cx.peer_call(cx.host.id(), &scan).await.ok()?;
        (copied.events.len() == 31).then_some(())
    })
    .await;
    cluster.crash(1);

    let why = WhyQuery {
        node: Some("n1".into()),
        at: None,
    };
    let found = cx.call(&why).await?;
    let lines = found.kernel_warnings.iter().map(|e| e.message.clone());
    assert!(lines.eq((30..40).map(|n| format!("line {n}"))), "{found:?}");
    assert!(found.summary.concat().contains(": line 39."), "{found:?}");
    assert_eq!(found.events.len(), 1, "{found:?}");
    Ok(())
}
