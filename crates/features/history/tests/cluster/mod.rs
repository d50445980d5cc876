//! History on in-memory clusters.

mod limits;
mod log;
mod queries;
mod refresh;
mod renames;
mod replicas;
mod reports;

use futures_util::TryStreamExt;
use peermon_api::query::{ChartValues, Evaluate, Evaluation};
use peermon_api::select::Select;
use peermon_api::{Error, JournalEvent, Route, Stream, Subscribe};
use peermon_history::api::SqlQuery;
use peermon_model::Principal;
use peermon_model::{Kind, NodeId, Point, Series, SeriesKey, Timestamp, Unit, names};
use peermon_runtime::testing::{Cluster, eventually};
use peermon_runtime::{Context, SeriesSpec, now};
use peermon_storage::{SeriesFilter, TierQuery, TieredSeries};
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
        has_own_time: false,
        help: "".into(),
        ttl: Duration::from_hours(1),
    };
    // With the recorder's name, a test can add earlier heartbeats.
    let producer = Principal::Daemon;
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

fn query(selector: &str) -> Evaluate {
    Evaluate {
        query: selector.into(),
        chart: Some(ChartValues::Means),
        last: Some(86_400.0),
        step: Some(1.0),
        ..Default::default()
    }
}

fn values(response: &Evaluation) -> Vec<f64> {
    let points = response.series.iter().flat_map(|series| &series.points);
    points.map(|point| point.1).collect()
}

fn select(selector: &str, from: Option<Timestamp>) -> Select {
    Select {
        selector: vec![selector.parse().expect("a selector")],
        from,
        ..Select::default()
    }
}

/// Waits until n1 can show `count` samples of n0 while they are partitioned, and leaves them so.
async fn wait_for_copy(cluster: &Cluster, count: usize) -> Evaluation {
    eventually("a complete replica", async || {
        cluster.partition(&[]);
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.partition(&[0]);
        let response = cluster.node(1).call(&query("cpu.busy")).await.ok()?;
        (values(&response).len() == count).then_some(response)
    })
    .await
}

fn statement(sql: &str) -> SqlQuery {
    SqlQuery {
        sql: sql.into(),
        ..Default::default()
    }
}

/// Stands for the request with which a query gives a node its work.
#[derive(serde::Serialize, serde::Deserialize)]
struct Assignments {}

impl Subscribe for Assignments {
    type Item = Progress;
    const ROUTE: Route = Route::peer_binary("history/evaluate");
}

/// Makes a node without the feature say that it holds no other instances, so that its first work is the evaluation.
fn serve_empty_catalogue(cx: &Context) {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct WatchCatalogue {}

    impl Subscribe for WatchCatalogue {
        type Item = serde_json::Value;
        const ROUTE: Route = Route::peer_binary("history/catalogue");
    }

    async fn serve(
        (): (),
        _: NodeId,
        _: WatchCatalogue,
    ) -> Result<Stream<serde_json::Value>, Error> {
        let empty = json!({"own": {}, "copies": {}, "unlisted": []});
        Ok(Box::pin(futures_util::stream::iter([Ok(empty)])))
    }

    cx.router.peer_subscribe(&(), serve);
}

/// A message of the answer. Its variants have the names of the real ones.
#[derive(serde::Serialize, serde::Deserialize)]
enum Progress {
    Working,
    Samples(TieredSeries),
}

fn one_sample(series: Arc<Series>, time: i64, value: f64) -> Progress {
    let mut data = TieredSeries::new(series);
    data.samples.push((time, value));
    Progress::Samples(data)
}

/// Waits until the node `index` finds these values of `cpu.busy` for each name, and no others.
async fn wait_for_values(cluster: &Cluster, index: usize, expected: &[(&str, &[f64])]) {
    let cx = cluster.node(index);
    let count = Evaluate {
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

/// Waits until `cx` has a sample of `cpu.busy` on n0.
async fn wait_for_replica(cx: &Context) {
    let request = ReadTiers::of_copies("cpu.busy{instance=n0}");
    eventually("a replica", async || {
        let mut found = cx.peer_subscribe(cx.host.id(), &request).await.ok()?;
        found.try_next().await.ok()?
    })
    .await;
}

/// Stands for the request with which a query reads one store.
#[derive(serde::Serialize, serde::Deserialize)]
struct ReadTiers {
    query: TierQuery,
    latest: String,
    shard: serde_json::Value,
}

/// The part of its answer that the tests read.
#[derive(serde::Serialize, serde::Deserialize)]
struct Recording {
    data: TieredSeries,
}

impl Subscribe for ReadTiers {
    type Item = Recording;
    const ROUTE: Route = Route::peer_binary("history/tiers");
}

impl ReadTiers {
    fn of_copies(selector: &str) -> ReadTiers {
        let filter = SeriesFilter {
            selectors: vec![selector.parse().expect("a selector")],
            targets: None,
            replicas: true,
        };
        let query = TierQuery {
            filter,
            times: 0..=now().as_millis(),
            resolution: 0,
            lookback: 0,
        };
        let latest = "Never".into();
        let shard = json!({"index": 0, "count": 1});
        ReadTiers {
            query,
            latest,
            shard,
        }
    }
}
