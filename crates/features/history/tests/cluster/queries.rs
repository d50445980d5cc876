//! Selecting samples from live nodes and from the external store.

use super::{
    Assignments, Progress, TestResult, ago, one_sample, publish, query, register, select,
    serve_empty_catalogue, values, wait_for_copy,
};
use futures_util::StreamExt;
use peermon_api::archive::{ArchivedSeries, ListArchivedTargets, ReadArchive, ReadLog};
use peermon_api::chart::Chart;
use peermon_api::history::HistorySource;
use peermon_api::query::{ChartValues, Evaluate};
use peermon_api::select::{Select, Selection};
use peermon_api::{Call, Error, Route, Stream};
use peermon_history::FEATURE;
use peermon_history::api::{SqlQuery, WhyQuery};
use peermon_model::float::STALE;
use peermon_model::{Kind, NodeId, Point, Principal, Series, SeriesKey, Timestamp, Unit, Value};
use peermon_runtime::testing::{Cluster, eventually};
use peermon_runtime::{Context, Feature, SeriesSpec, now};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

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
    let request = |text: &str| Evaluate {
        from: Some(start),
        to: Some(start + Duration::from_secs(3)),
        last: None,
        ..query(text)
    };
    let sums = cx.call(&request(sum)).await?;
    assert_eq!(values(&sums), [11.0, 22.0, 100.0, 200.0]);
    assert_eq!(sums.series[0].unit, Unit::BytesPerSecond);
    let large = cx.call(&request("net.a.bytes_total > 200")).await?;
    assert_eq!(values(&large), [300.0]);
    let plain = cx.call(&request("net.*{rack=r1}")).await?;

    let charts = [sums, large, plain].map(|result| Chart::new(result, sum));
    let names = charts.iter().flat_map(|chart| &chart.series).map(|series| {
        let labels = json!(series.labels);
        format!("{} {} {labels}", series.node, series.metric)
    });
    let expected = [
        format!("* {sum} {{}}"),
        format!(r#"* {sum} {{"rack":"r1"}}"#),
        r#"n1 net.a.bytes_total {"device":"a"}"#.into(),
        r#"n1 net.a.bytes_total {"device":"a"}"#.into(),
    ];
    assert_eq!(Vec::from_iter(names), expected);

    let response = cx.call(&request("quantile(2, no_such_metric)")).await?;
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
            let request = Evaluate {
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
        ..ReadLog::default()
    };
    let page = super::log::read_batch(&cx, &log).await?;
    assert_eq!(bits(&page.series[0].points), expected);

    let raw = Evaluate {
        chart: Some(ChartValues::Raw),
        step: None,
        ..query("cpu.busy")
    };
    assert_eq!(bits(&cx.call(&raw).await?.series[0].points), expected[..3]);
    let steps = Evaluate {
        chart: Some(ChartValues::Bands),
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
        Ok(Some(vec![ArchivedSeries {
            key,
            unit: Unit::Ratio,
            kind: Kind::Gauge,
            samples: vec![(ago(900), 1.0)],
            buckets: Vec::new(),
            recorders: Vec::new(),
        }]))
    }

    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    cx.router.peer_call(&(), archive);
    cx.router
        .peer_call(&(), |(), _, _: ListArchivedTargets| async {
            Ok(Some(vec!["n0".into()]))
        });
    cx.host
        .advertise(peermon_model::Extension::ARCHIVE, Some(Vec::new()));
    publish(&cx, "cpu.busy", ago(100), &[0.5]).await;
    for (source, expected) in [
        (HistorySource::Auto, vec![1.0, 0.5]),
        (HistorySource::Embedded, vec![0.5]),
        (HistorySource::Archive, vec![1.0]),
    ] {
        assert_eq!(
            values(
                &cx.call(&Evaluate {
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
        ..WhyQuery::default()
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

    let poll = Evaluate {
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
        _: Assignments,
    ) -> Result<Stream<Progress>, Error> {
        let first = futures_util::stream::iter([Ok(one_sample(series, ago(5).as_millis(), 2.0))]);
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
    serve_empty_catalogue(&cluster.node(1));
    publish(&cluster.node(0), "app_x", ago(5), &[1.0]).await;

    let response = cluster.node(0).call(&query("app_x")).await?;
    assert_eq!(values(&response), [1.0, 2.0]);
    let [unanswered] = &response.unanswered[..] else {
        panic!("{:?}", response.unanswered);
    };
    assert_eq!(unanswered.node, "n1");
    assert!(unanswered.error.contains("no response within 5 s"));
    Ok(())
}

#[tokio::test]
async fn invalid_queries_are_explained() {
    let cluster = Cluster::new(1, &[FEATURE]);
    for (request, expected) in [
        (query("a{"), "no closing `}`\n  a{\n  ^^"),
        (query("a[5m]"), "range"),
        (
            Evaluate {
                chart: Some(ChartValues::Raw),
                step: None,
                ..query("sum(a)")
            },
            "only a plain selector",
        ),
        (
            Evaluate {
                chart: None,
                ..query("a")
            },
            "only a `chart`",
        ),
        (
            Evaluate {
                step: Some(0.5),
                ..query("a")
            },
            "whole number",
        ),
        (
            Evaluate {
                last: Some(f64::NAN),
                ..query("a")
            },
            "`last` must",
        ),
        (
            Evaluate {
                to: Some(Timestamp(i64::MIN)),
                ..query("a")
            },
            "range is empty",
        ),
        (
            Evaluate {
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

#[tokio::test]
async fn selectors_of_one_read_are_limited() {
    let cluster = Cluster::new(1, &[FEATURE]);
    for (text, count, expected) in [
        ("a", 0, "at least one selector"),
        ("a", 65, "at most 64 selectors"),
        (r"{a=~`\pL+`,b=~`\pL+`,c=~`\pL+`}", 60, "use fewer patterns"),
    ] {
        let request = Select {
            selector: vec![text.parse().expect("a selector"); count],
            ..Select::default()
        };
        let error = cluster.node(0).call(&request).await.expect_err(expected);
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn rate_of_a_host_series_stays_the_same_when_its_interval_changes() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let spec = SeriesSpec {
        key: SeriesKey::new(cx.host.name(), "node_sent_total"),
        unit: Unit::None,
        kind: Kind::Counter,
        has_own_time: false,
        help: "".into(),
        ttl: Duration::from_hours(1),
    };
    let series = cx.bus.register(&Principal::Host, spec)?;
    let start = ago(400);
    let seconds = (0..120)
        .step_by(15)
        .chain(120..210)
        .chain((210..=330).step_by(15));
    let point = |second: u32| Point {
        series: series.clone(),
        time: start + Duration::from_secs(second.into()),
        value: f64::from(1000 + 20 * second),
    };
    cx.bus.publish(seconds.map(point).collect());

    let request = Evaluate {
        query: "rate(node_sent_total[1m])".into(),
        from: Some(start + Duration::from_secs(60)),
        to: Some(start + Duration::from_secs(330)),
        step: Some(1.0),
        ..Evaluate::default()
    };
    let found = async || cx.call(&request).await.ok()?.series.pop();
    let rates = eventually("the rates", found).await.points;
    assert_eq!(rates.len(), 271);
    assert!(
        rates.iter().all(|(_, rate)| (rate - 20.0).abs() < 1e-9),
        "{rates:?}"
    );
    Ok(())
}
