//! PromQL on in-memory clusters, compared with an evaluation in one place.

use futures_util::{StreamExt, TryStreamExt, future, stream};
use peermon_api::archive::{ArchivedSeries, ListArchivedKeys, ListArchivedTargets, ReadArchive};
use peermon_api::history::HistorySource;
use peermon_api::query::{
    Evaluate, Evaluation, Explain, LabelListing, ListLabels, ReadWindow, ResultSeries,
};
use peermon_api::{Error, Route, Stream, Subscribe};
use peermon_history::FEATURE;
use peermon_model::Principal;
use peermon_model::float::{STALE, is_stale};
use peermon_model::memory::Pool;
use peermon_model::{
    Kind, NodeId, Point, Series, SeriesId, SeriesKey, Timestamp, Unit, Value, names,
};
use peermon_promql::{FixedBudget, Grid, MemoryStorage, Query, Sample, notation, series_labels};
use peermon_runtime::testing::{Cluster, eventually};
use peermon_runtime::{Context, Feature, SeriesSpec, now};
use peermon_storage::{Limits, Store};
use std::sync::Arc;
use std::time::Duration;

type TestResult = Result<(), Error>;

const MINUTE: i64 = 60;
const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;

/// Returns the Unix second `seconds` ago, rounded down to a multiple of `unit`.
fn ago(seconds: i64, unit: i64) -> i64 {
    (now().as_millis() / 1000 - seconds) / unit * unit
}

fn time(seconds: i64) -> Timestamp {
    Timestamp::from_millis(seconds * 1000)
}

/// Parses a series in the notation of Prometheus. The name can be that of a vital.
fn describe(instance: &str, text: &str) -> Series {
    let (name, labels) = text.split_at(text.find('{').unwrap_or(text.len()));
    let name = names::resolve_alias(name).map_or(name, |vital| &vital.name);
    let mut key = SeriesKey::new(instance, name);
    if !labels.is_empty() {
        key.labels = notation::labels(labels).expect("valid labels");
    }
    let is_counter = name.ends_with("_total");
    Series {
        id: SeriesId(0),
        key,
        unit: Unit::Count,
        kind: if is_counter {
            Kind::Counter
        } else {
            Kind::Gauge
        },
        has_own_time: false,
        producer: None,
    }
}

/// A cluster, and a storage that has everything that was published in it.
struct Fixture {
    cluster: Cluster,
    expected: MemoryStorage,
}

impl Fixture {
    fn new(count: usize) -> Fixture {
        Fixture {
            cluster: Cluster::new(count, &[FEATURE]),
            expected: MemoryStorage::default(),
        }
    }

    fn set_zone(&self, index: usize, zone: &str) {
        let zone = zone.parse().expect("a zone");
        self.cluster.edit_record(index, |record| record.zone = zone);
    }

    /// Publishes Unix seconds and values on the node `index`.
    fn publish(
        &mut self,
        index: usize,
        instance: &str,
        series: &str,
        samples: impl IntoIterator<Item = (i64, f64)>,
    ) {
        let cx = self.cluster.node(index);
        let Series {
            key, unit, kind, ..
        } = describe(instance, series);
        let table = cx.host.table();
        let member = table
            .nodes
            .iter()
            .find(|n| n.record.name.as_str() == instance);
        let node_labels = member.map(|node| node.record.target_labels());
        let labels = series_labels(&key, &node_labels.unwrap_or_default());

        let spec = SeriesSpec {
            key,
            unit,
            kind,
            has_own_time: false,
            help: "Help.".into(),
            ttl: Duration::from_hours(1),
        };
        // With the recorder's name, a test can add earlier heartbeats.
        let producer = Principal::Daemon;
        let series = cx.bus.register(&producer, spec).expect("a series");
        let mut points = Vec::new();
        for (second, value) in samples {
            let sample = Sample {
                time: second * 1000,
                value,
            };
            self.expected.add(labels.clone(), sample);
            points.push(Point {
                series: Arc::clone(&series),
                time: time(second),
                value,
            });
        }
        cx.bus.publish(points);
    }

    /// Asks the node `index`, and returns its answer if it equals the evaluation in one place.
    async fn compare(&self, index: usize, request: &Evaluate) -> Result<Evaluation, String> {
        let text = &request.query;
        let found = self.cluster.node(index).call(request).await;
        let found = found.map_err(|error| format!("{text}: {error}"))?;

        let end = found.time.as_millis();
        let grid = match request.from.zip(request.step) {
            Some((from, step)) => Grid::range(from.as_millis(), end, step as i64 * 1000),
            None => Grid::instant(end),
        };
        let query = Query::parse(text).expect("a query");
        let budget = FixedBudget::default();
        let expected = query.evaluate(grid.expect("a grid"), &self.expected, &budget);
        let expected = expected.expect("a result").value.into_series();

        let actual = &found.series;
        if actual.len() != expected.len() || !actual.iter().zip(&expected).all(is_same) {
            return Err(format!("{text}:\n{actual:?}\nis not\n{expected:?}"));
        }
        Ok(found)
    }

    /// Checks a query on the node `index`, and returns the assignments, catalogues and series that it took on all nodes.
    async fn cost(&self, index: usize, request: &Evaluate) -> [u64; 3] {
        let nodes = self.cluster.node(index).host.table().nodes.len();
        let total = |name| {
            let counts =
                (0..nodes).filter_map(|node| self.cluster.node(node).counters().remove(name));
            counts.sum::<u64>()
        };
        let before = [
            "query.assignments",
            "query.catalogues_sent",
            "query.series_read",
        ]
        .map(|name| (name, total(name)));
        let found = self.compare(index, request).await.expect("the same result");
        let table = self.cluster.node(index).host.table();
        let is_any_gone = table.nodes.iter().any(|node| node.state.is_gone());
        assert_eq!(
            found.warnings.len(),
            usize::from(is_any_gone),
            "{:?}",
            found.warnings
        );
        before.map(|(name, count)| total(name) - count)
    }

    /// Waits until the nodes have started and n0 has their catalogues, so that a query has this cost.
    async fn wait_for_cost(&self, request: &Evaluate, expected: [u64; 3]) {
        let has_cost = async || (self.cost(0, request).await == expected).then_some(());
        eventually(&format!("{expected:?} for {}", request.query), has_cost).await;
    }

    async fn check(&self, index: usize, request: &Evaluate) -> Evaluation {
        let compared = self.compare(index, request).await;
        let found = compared.unwrap_or_else(|problem| panic!("{problem}"));
        assert!(!found.series.is_empty(), "{} is empty", request.query);
        found
    }
}

/// Compares series, except for the last digits, which depend on the order of a sum.
fn is_same((actual, expected): (&ResultSeries, &peermon_promql::Series)) -> bool {
    let mut pairs = actual.points.iter().zip(&expected.samples);
    actual.labels == expected.labels.to_map()
        && actual.points.len() == expected.samples.len()
        && pairs.all(|((time, value), sample)| {
            let are_nan = value.is_nan() && sample.value.is_nan();
            time.as_millis() == sample.time && (are_nan || (value - sample.value).abs() < 1e-6)
        })
}

fn instant(query: &str, at: Option<i64>) -> Evaluate {
    Evaluate {
        query: query.into(),
        to: at.map(time),
        ..Evaluate::default()
    }
}

fn range(query: &str, from: i64, to: i64, step: i64) -> Evaluate {
    Evaluate {
        from: Some(time(from)),
        step: Some(step as f64),
        ..instant(query, Some(to))
    }
}

fn values(evaluation: &Evaluation) -> Vec<f64> {
    let points = evaluation.series.iter().flat_map(|one| &one.points);
    points.map(|point| point.1).collect()
}

fn unanswered(evaluation: &Evaluation) -> Vec<&str> {
    for (entry, warning) in evaluation.unanswered.iter().zip(&evaluation.warnings) {
        assert!(warning.starts_with(&entry.node), "{warning}");
    }
    evaluation.unanswered.iter().map(|u| &*u.node).collect()
}

/// Returns a sample every 10 s. The values rise irregularly, and now and then start again.
fn sawtooth(seconds: std::ops::Range<i64>, seed: i64) -> impl Iterator<Item = (i64, f64)> {
    seconds.step_by(10).map(move |second| {
        let phase = second / 10 % (37 + seed);
        (second, (phase * phase + seed) as f64 + seed as f64 / 64.0)
    })
}

#[tokio::test]
async fn distributed_evaluation_equals_evaluation_in_one_place() {
    let mut fixture = Fixture::new(4);
    fixture.set_zone(2, "b");
    fixture.set_zone(3, "b");
    fixture.cluster.edit_record(1, |record| {
        record
            .facts
            .put("label.{}", Some("rack"), Value::text("r1"));
    });
    let start = ago(1000, 10);
    let end = start + 900;
    for index in 0..4 {
        let name = format!("n{index}");
        let all = [
            "c_total{cpu=\"0\"}",
            "c_total{cpu=\"1\"}",
            "g",
            "g{zone=\"own\"}",
        ];
        for (seed, series) in (4 * index as i64..).zip(all) {
            fixture.publish(index, &name, series, sawtooth(start..end, seed));
        }
    }
    let ended = sawtooth(start..start + 200, 20).chain([(start + 200, STALE)]);
    fixture.publish(2, "n2", "g{state=\"ended\"}", ended);
    // The switch changed its poller. n1 polls two members, and n2 used to.
    fixture.publish(2, "switch", "c_total", sawtooth(start..start + 400, 21));
    fixture.publish(1, "switch", "c_total", sawtooth(start + 400..end, 21));
    fixture.publish(1, "n0", "polled", sawtooth(start..end, 22));
    fixture.publish(1, "n3", "polled", sawtooth(start..end, 23));
    fixture.publish(2, "n1", "polled", sawtooth(start..end, 24));

    let all = instant(r#"{__name__=~"c_total|g|polled"}[1h]"#, Some(end));
    eventually("all samples", async || fixture.compare(0, &all).await.ok()).await;

    let raw = r#"c_total{zone!="b"}[1m]"#;
    fixture.check(0, &instant(raw, Some(start + 420))).await;
    for query in [
        "g",
        "1 + 1",
        "sum(rate(c_total[1m]))",
        "avg by (zone, rack) (increase(c_total[2m]))",
        "count by (zone) (g)",
        r#"g{zone="b"}"#,
        r#"g{zone="own", rack!="r1"}"#,
        r#"max(g{instance=~"n[12].*"})"#,
        r#"rate(c_total{instance="switch"}[3m])"#,
        r#"rate(c_total{instance=~"sw.*|n1"}[3m])"#,
        r#"polled{instance="n3"} / on (instance) sum by (instance) (g)"#,
        "sum by (instance) (polled + on (instance) max by (instance) (g))",
        "topk(3, g)",
        "quantile(0.5, g) - scalar(min(g offset 1m))",
        "max_over_time(sum(g)[2m:20s])",
        "absent(nothing) or g",
        "predict_linear(g[1m], scalar(count(g)))",
    ] {
        for request in [
            instant(query, Some(start + 425)),
            range(query, start, end + 60, 35),
        ] {
            for index in [0, 3] {
                let found = fixture.check(index, &request).await;
                assert_eq!(found.warnings, [""; 0], "{query}");
            }
        }
    }

    let cx = fixture.cluster.node(0);
    let some = Evaluate {
        nodes: Some("n[1-2],switch,typo".into()),
        ..instant("count(c_total)", Some(end))
    };
    let found = cx.call(&some).await.expect("a result");
    assert_eq!(values(&found), [5.0]);
    assert_eq!(unanswered(&found), ["typo"]);
    assert_eq!(cx.memory.usage(Pool::Requests).used, 0);
}

#[tokio::test]
async fn replicas_answer_once_for_a_dead_node() -> TestResult {
    let mut fixture = Fixture::new(1);
    let start = ago(3000, 900);
    let end = start + 20 * MINUTE;
    let heartbeat = "peermon_history_heartbeat_seconds";
    fixture.publish(0, "n0", heartbeat, [(start, start as f64)]);
    let counter = (start..end).map(|second| (second, (second - start) as f64 * 3.0));
    fixture.publish(0, "n0", "disk_total", counter);
    fixture.publish(0, "n0", "cpu.busy", sawtooth(start..end, 0));
    for index in 1..3 {
        fixture.cluster.add("");
        let samples = sawtooth(start..end, index as i64);
        fixture.publish(index, &format!("n{index}"), "cpu.busy", samples);
    }

    // The holders have every sample of a vital, but only minutes of the counter.
    let sum = range("sum(cpu.busy)", start, end, 20);
    let rate = range("rate(disk_total[30s])", start + 90, end - 90, 20);
    let polled = instant("port_up", None);
    let found = eventually("the local replica", async || {
        fixture.cluster.partition(&[]);
        tokio::time::sleep(Duration::from_millis(1500)).await;
        fixture.publish(0, "switch", "port_up", [(ago(0, 1), 1.0)]);
        tokio::time::sleep(Duration::from_millis(500)).await;
        fixture.cluster.partition(&[0]);
        fixture.compare(1, &rate).await.ok()?;
        fixture.compare(1, &polled).await.ok()?;
        let found = fixture.compare(1, &sum).await.ok()?;
        (found.unanswered[0].covered_by == ["n1"]).then_some(found)
    })
    .await;
    assert_eq!(unanswered(&found), ["n0"]);

    let cx = fixture.cluster.node(1);
    let explained = cx.call(&Explain(sum)).await?;
    assert_eq!(explained.parts[0].nodes, ["n1", "n2"]);
    assert_eq!(explained.parts[0].replaced, ["n0"]);

    let listing = ListLabels {
        list: LabelListing::Values,
        label: "instance".into(),
        selector: vec!["disk_total".into()],
        ..ListLabels::default()
    };
    let list = cx.call(&listing).await?;
    assert_eq!(list.values, ["n0"]);
    assert!(list.warnings[0].starts_with("n0 did not answer"));
    Ok(())
}

#[tokio::test]
async fn every_reader_sees_one_run_at_a_time_also_after_a_restart() -> TestResult {
    let mut fixture = Fixture::new(3);
    let start = ago(200, 10);
    // Both poll from 60 to 100, and only the first finds version 1.
    for (index, seconds, version) in [(1, 0..100, 1), (2, 63..200, 2)] {
        for series in [
            "up{job='web'}".into(),
            format!("build{{job='web',version='{version}'}}"),
        ] {
            let polls = seconds
                .clone()
                .step_by(10)
                .map(|second| (start + second, 1.0));
            fixture.publish(index, "web:80", &series, polls);
        }
    }
    tokio::task::yield_now().await;
    fixture.cluster.stop(1).await;
    fixture.cluster.restart(1);

    for index in 0..3 {
        let cx = fixture.cluster.node(index);
        for (query, expected) in [
            (r#"count_over_time(up{instance=~"web.*"}[1h])"#, vec![20.0]),
            ("count(build)", vec![1.0]),
            ("build{version='1'}", vec![]),
        ] {
            assert_eq!(
                values(&cx.call(&instant(query, None)).await?),
                expected,
                "{query}"
            );
        }
        assert_eq!(
            values(&cx.call(&instant("up{job='web'}[1h]", None)).await?).len(),
            20
        );
        let statement = peermon_history::api::SqlQuery {
            sql: "SELECT count(*) FROM samples WHERE metric = 'up'".into(),
            ..Default::default()
        };
        assert_eq!(cx.call(&statement).await?.rows, [[20]]);
    }
    Ok(())
}

#[tokio::test]
async fn series_has_no_gap_when_its_poller_changes() -> TestResult {
    let mut fixture = Fixture::new(2);
    let start = ago(100, 10);
    fixture.publish(0, "switch", "port_up", [(start, 1.0)]);
    let bus = fixture.cluster.node(0).bus;
    let last = bus.latest(|series| series.key.target == "switch").remove(0);
    bus.publish(vec![Point::moved(last.series, time(start + 1))]);
    assert_eq!(bus.latest(|series| series.key.target == "switch"), []);
    fixture.check(1, &instant("sum(port_up)", None)).await;

    fixture.publish(1, "switch", "port_up", [(start + 20, 2.0)]);
    tokio::task::yield_now().await;
    for index in 0..2 {
        let query = range("sum(port_up)", start, start + 40, 5);
        assert_eq!(unanswered(&fixture.check(index, &query).await), [""; 0]);
    }
    Ok(())
}

#[tokio::test]
async fn extremes_from_rollups_equal_those_of_the_samples() {
    let mut fixture = Fixture::new(2);
    let start = ago(13 * HOUR, MINUTE);
    let samples = |minutes: std::ops::Range<i64>, peak: i64| {
        minutes.map(move |minute| (start + minute * MINUTE, -(minute - peak).abs() as f64))
    };
    // The peaks are just before the window, within it, and where the second poller takes over.
    for peak in [59, 200, 400] {
        let series = format!("g{{peak='{peak}'}}");
        fixture.publish(0, "switch", &series, samples(0..401, peak));
        fixture.publish(1, "switch", &series, samples(401..770, peak));
    }
    let end = start + 12 * HOUR;
    for text in ["min_over_time(g[11h])", "max_over_time(g[11h])"] {
        for request in [
            instant(text, Some(end)),
            range(text, end - 5 * MINUTE, end, MINUTE),
        ] {
            let found = eventually(text, async || fixture.compare(0, &request).await.ok()).await;
            assert_eq!(found.warnings, [""; 0]);
        }
    }
}

#[tokio::test]
async fn copies_that_exceed_the_memory_of_a_query_are_read_in_portions() {
    let mut fixture = Fixture::new(2);
    let start = ago(3 * HOUR, MINUTE);
    for series in 0..64 {
        for (node, seconds) in [(0, 0..4_000), (1, 4_000..8_000)] {
            let samples = seconds.map(|second| (start + second, (second % 7 + series) as f64));
            fixture.publish(node, "big", &format!("g{{n='{series}'}}"), samples);
        }
        let request = instant(&format!("count_over_time(g{{n='{series}'}}[4h])"), None);
        eventually("the samples", async || {
            fixture.compare(0, &request).await.ok()
        })
        .await;
    }

    // Each node has 4 MB of samples, and a query may take half of what is free.
    let _taken = [0, 1].map(|node| {
        let mut memory = fixture
            .cluster
            .node(node)
            .memory
            .for_request(&"other".into());
        memory.set(memory.limit() - (6 << 20));
        memory
    });
    let found = fixture
        .check(0, &instant("avg_over_time(g[4h])", None))
        .await;
    assert_eq!(found.warnings, [""; 0]);
}

#[tokio::test]
async fn cost_for_one_host_does_not_grow_with_other_hosts_or_nodes() {
    // With 200 hosts, a node's holdings match most other names too.
    let check = async |nodes: usize, hosts: usize| {
        let mut fixture = Fixture::new(nodes);
        let start = ago(100, 10);
        for host in 0..nodes * hosts {
            fixture.publish(
                host % nodes,
                &format!("h{host}"),
                "g{job='web'}",
                [(start, 1.0)],
            );
        }
        let query = |text| range(text, start, start + 60, 15);
        fixture
            .wait_for_cost(&query("g{instance='h1'}"), [1, 0, 1])
            .await;
        fixture
            .wait_for_cost(&query("other{instance='h1'}"), [0, 0, 0])
            .await;
        fixture
            .wait_for_cost(
                &query("sum(g)"),
                [nodes, 0, nodes * hosts].map(|count| count as u64),
            )
            .await;
    };
    future::join(check(2, 1), check(6, 200)).await;
}

#[tokio::test]
async fn only_nodes_with_a_copy_are_asked_for_the_target_of_a_dead_poller() {
    let mut fixture = Fixture::new(8);
    let start = ago(100, 10);
    fixture.publish(7, "a", "g{job='web'}", [(start, 1.0)]);
    let has_copy = |cluster: &Cluster, index| {
        cluster
            .node(index)
            .copies()
            .iter()
            .any(|copy| copy.name == "n7" && copy.since.is_some())
    };
    let holders = eventually("both copies", async || {
        let holders = Vec::from_iter((0..7).filter(|index| has_copy(&fixture.cluster, *index)));
        (holders.len() == 2).then_some(holders)
    })
    .await;
    let poller = (0..7)
        .find(|index| !holders.contains(index))
        .expect("a node");
    fixture.publish(poller, "a", "g{job='web',new='1'}", [(start + 30, 2.0)]);
    let query = |text| range(text, start, start + 60, 15);
    eventually("the copied sample", async || {
        fixture.cluster.partition(&[]);
        tokio::time::sleep(Duration::from_secs(1)).await;
        fixture.cluster.partition(&[7]);
        fixture.compare(0, &query("g")).await.ok()
    })
    .await;

    // The catalogues name the stores, so the evaluation by the new poller is the only assignment.
    for text in ["g{instance='a'}", "g{instance='a',new='2'}"] {
        eventually(text, async || {
            (fixture.cost(0, &query(text)).await[0] == 1).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn new_series_are_found_before_gossip_announces_them() {
    let mut fixture = Fixture::new(3);
    let start = ago(100, 10);
    let query = |text| range(text, start, start + 60, 10);
    fixture.publish(1, "a", "g{job='web'}", [(start, 1.0)]);
    fixture
        .wait_for_cost(&query("other{instance='a'}"), [0, 0, 0])
        .await;

    for (index, instance, series, text) in [
        (1, "a", "other{job='web'}", "other{instance='a'}"),
        (2, "b", "g{job='web'}", "g"),
        (2, "a", "g{job='pushed'}", "sum(g{instance='a'})"),
        (2, "a", "g{job='web'}", "g{instance='a',job='web'}"),
        (2, "n1", "result", "result{instance='n1'}"),
    ] {
        let known = fixture.cluster.node(0).host.table().nodes[index]
            .record
            .extensions
            .clone();
        fixture.publish(index, instance, series, [(start + 20, 2.0)]);
        tokio::task::yield_now().await;
        fixture
            .cluster
            .edit_record(index, |record| record.extensions = known);
        assert_eq!(fixture.check(0, &query(text)).await.warnings, [""; 0]);
    }
}

#[tokio::test]
async fn first_query_finds_a_series_before_gossip_announces_it() {
    let check = async |instance, text| {
        let mut fixture = Fixture::new(2);
        let start = ago(100, 10);
        let request = range(text, start, start + 60, 10);

        fixture.publish(0, instance, "g{job='old'}", [(start, 1.0)]);
        fixture.publish(1, instance, "g{job='web'}", [(start, 1.0)]);
        eventually("the catalogues", async || {
            fixture.compare(1, &request).await.ok()?;
            // Only the members evaluate, and no survey comes first.
            (fixture.cost(1, &instant("other", None)).await == [2, 0, 0]).then_some(())
        })
        .await;
        fixture
            .cluster
            .edit_record(1, |record| record.extensions.clear());

        assert_eq!(fixture.check(0, &request).await.warnings, [""; 0]);
    };
    check("a", "g").await;
    check("a", "g{instance='a'}").await;
    check("n0", "g{instance='n0'}").await;
}

#[tokio::test]
async fn rules_share_a_result_until_a_sample_changes_it() {
    let mut fixture = Fixture::new(2);
    let start = ago(100, 10);
    fixture.publish(1, "n1", "g", [(start, 1.0)]);
    let request = instant("sum(g) > 0", Some(start + 20));
    eventually("a shared result", async || {
        fixture
            .check(1, &instant("sum(g) < 9", Some(start + 20)))
            .await;
        (fixture.cost(0, &request).await[2] == 0).then_some(())
    })
    .await;

    fixture.publish(1, "n1", "g", [(start + 10, 2.0)]);
    assert_eq!(values(&fixture.check(0, &request).await), [2.0]);
}

/// Replaces the store of n0 with one that has `hours` of samples every 5 s from `start` on.
fn fill_store(cluster: &Cluster, start: i64, hours: i64, limits: Limits) -> Context {
    let directory = cluster.node(0).host.state_dir().join("filled");
    let mut store = Store::open(&directory, limits).expect("a store");
    for hour in 0..hours + 24 {
        let mut points = Vec::new();
        for second in (hour * HOUR..(hour + 1).min(hours) * HOUR).step_by(5) {
            let ended = match second.cmp(&(10 * HOUR + 30)) {
                std::cmp::Ordering::Less => Some(1.0),
                std::cmp::Ordering::Equal => Some(STALE),
                std::cmp::Ordering::Greater => None,
            };
            for (name, value) in [
                ("saw", Some((second % 60) as f64)),
                ("c_total", Some((second % (5 * HOUR + 30) * 2) as f64)),
                ("untyped", Some(second as f64)),
                ("ended", ended),
            ] {
                points.extend(value.map(|value| Point {
                    series: Arc::new(describe("n0", name)),
                    time: time(start + second),
                    value,
                }));
            }
        }
        store.append(&points);
        store.save(start + (hour + 1) * HOUR).expect("save");
    }
    drop(store);
    cluster.configure(0, "history.directory = 'filled'");
    cluster.restart(0)
}

#[tokio::test]
async fn rollups_are_read_only_where_samples_have_expired() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let start = ago(3 * DAY, DAY);
    // Only the minutes of the first hours remain.
    let mut limits = Limits::default();
    limits.retention[0] = Duration::from_hours(18);
    let cx = fill_store(&cluster, start, 30, limits);

    // Within a minute, a selector has the first sample, which is 0.
    let late = start + 22 * HOUR + 30;
    let early = start + HOUR + 30;
    for (from, hours, expected, warnings) in [(late, 7, 30.0, 0), (early, 1, 0.0, 1)] {
        let request = range("saw", from, from + hours * HOUR, 10 * MINUTE);
        let found = cx.call(&request).await?;
        assert_eq!(values(&found), vec![expected; hours as usize * 6 + 1]);
        assert_eq!(found.warnings.len(), warnings, "{:?}", found.warnings);
    }

    for (query, expected) in [
        ("max_over_time(saw[10m])", 55.0),
        ("min_over_time(saw[10m])", 0.0),
        ("count_over_time(saw[1h])", 720.0),
        ("rate(c_total[20s] offset 3m)", 2.0),
        ("rate(c_total[1h])", 2.0),
        ("rate(untyped[30s])", 1.0),
    ] {
        let request = range(query, start + 2 * HOUR, start + 29 * HOUR, 10 * MINUTE);
        let found = values(&cx.call(&request).await?);
        assert_eq!(found.len(), 27 * 6 + 1, "{query}");
        let is_close = |value: &f64| (value - expected).abs() <= expected * 0.01;
        assert!(found.iter().all(is_close), "{query}: {found:?}");
    }

    let ended = range("ended", start + 9 * HOUR, start + 20 * HOUR, MINUTE);
    assert_eq!(values(&cx.call(&ended).await?), [1.0; 61]);

    let window = ReadWindow {
        samples_only_of: None,
        selector: "ended".parse().expect("a selector"),
        start: (start + 10 * HOUR) * 1000,
        end: (start + 11 * HOUR) * 1000,
    };
    let items = cx.peer_subscribe(cx.host.id(), &window).await?;
    let found: Vec<_> = items.try_collect().await?;
    let widths = found[0].rollups.iter().map(|(width, _)| *width);
    assert_eq!(Vec::from_iter(widths), [60_000, 0]);
    assert!(is_stale(found[0].rollups[1].1.last));
    Ok(())
}

#[tokio::test]
async fn slow_series_has_no_gaps_and_a_new_sample_is_seen_at_once() -> TestResult {
    let mut fixture = Fixture::new(2);
    let cx = fixture.cluster.node(0);
    let start = ago(2 * HOUR, 1);
    let samples = (0..4).map(|index| (start + index * 900, index as f64));
    fixture.publish(1, "n1", "slow", samples);
    let request = range("slow", start + 1500, start + 2700, 400);
    assert_eq!(values(&cx.call(&request).await?), [1.0, 2.0, 2.0, 3.0]);
    let request = instant("slow", Some(start + 1700));
    assert_eq!(values(&cx.call(&request).await?), [1.0]);

    for value in [1.0, 2.0, 3.0] {
        fixture.publish(0, "n0", "pushed", [(ago(4 - value as i64, 1), value)]);
        for query in ["pushed", "last_over_time(pushed[1m])"] {
            assert_eq!(values(&cx.call(&instant(query, None)).await?), [value]);
        }
    }
    Ok(())
}

#[tokio::test]
async fn zones_combine_their_latest_values_unless_that_fails() -> TestResult {
    // n2 would combine zone c, but does not understand the request.
    fn start(cx: &Context) {
        if cx.host.name() != "n2" {
            (FEATURE.start)(cx);
        }
    }

    let mut fixture = Fixture {
        cluster: Cluster::new(0, &[Feature { start, ..FEATURE }]),
        expected: MemoryStorage::default(),
    };
    for index in 0..69 {
        fixture.cluster.add("history.enabled = false");
        fixture.set_zone(index, ["a", "b", "c"][index % 3]);
        if index != 2 {
            let sample = (ago(1, 1), index as f64);
            fixture.publish(index, &format!("n{index}"), "cpu.busy", [sample]);
        }
    }

    for query in ["avg by (zone) (cpu.busy)", "cpu.busy", "topk(2, cpu.busy)"] {
        let found = fixture.check(0, &instant(query, None)).await;
        assert_eq!(unanswered(&found), ["n2"]);
    }
    let pruned = instant(r#"sum(cpu.busy{zone="b"})"#, None);
    assert_eq!(fixture.check(0, &pruned).await.warnings, [""; 0]);

    let cx = fixture.cluster.node(0);
    let explained = cx.call(&Explain(instant("sum(cpu.busy)", None))).await?;
    assert_eq!(explained.parts[0].zones, ["b", "c"]);
    assert_eq!(cx.call(&Explain(pruned)).await?.parts[0].nodes.len(), 23);

    let window = instant(r#"max_over_time(cpu.busy{instance="n1"}[1m])"#, None);
    assert!(fixture.check(0, &window).await.warnings[0].contains("history is off"));
    Ok(())
}

#[tokio::test]
async fn hung_node_gives_a_warning_and_many_queries_wait_for_their_turn() -> TestResult {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct EvaluateParts {}

    impl Subscribe for EvaluateParts {
        type Item = ();
        const ROUTE: Route = Route::peer_binary("history/evaluate");
    }

    async fn hang((): (), _: NodeId, _: EvaluateParts) -> Result<Stream<()>, Error> {
        Ok(stream::pending().boxed())
    }

    fn start(cx: &Context) {
        match cx.host.name().as_str() {
            "n2" => cx.router.peer_subscribe(&(), hang),
            _ => (FEATURE.start)(cx),
        }
    }

    let mut fixture = Fixture {
        cluster: Cluster::new(3, &[Feature { start, ..FEATURE }]),
        expected: MemoryStorage::default(),
    };
    fixture.publish(0, "n0", "g", [(ago(1, 1), 1.0)]);
    fixture.publish(1, "n1", "g", [(ago(1, 1), 2.0)]);

    let request = instant(r#"sum(g{instance=~"n0|n1"})"#, None);
    let answers = future::join_all((0..100).map(|_| fixture.check(0, &request))).await;
    assert!(answers.iter().all(|found| found.warnings.is_empty()));

    let request = Evaluate {
        timeout: Some(4.0),
        ..instant("sum(g)", None)
    };
    assert_eq!(unanswered(&fixture.check(0, &request).await), ["n2"]);
    Ok(())
}

#[tokio::test]
async fn external_store_supplies_what_the_nodes_lack() -> TestResult {
    async fn archive(
        start: i64,
        _: NodeId,
        _: ReadArchive,
    ) -> Result<Option<Vec<ArchivedSeries>>, Error> {
        let series = ["n1", "forgotten"].map(|name| ArchivedSeries {
            key: SeriesKey::new(name, "g"),
            unit: Unit::Count,
            kind: Kind::Gauge,
            samples: vec![(time(start), 1.0), (time(start + 10), 1.0)],
            buckets: Vec::new(),
            recorders: Vec::new(),
        });
        Ok(Some(series.into()))
    }

    let mut fixture = Fixture::new(2);
    let start = ago(900, 1);
    for index in 0..2 {
        let cx = fixture.cluster.node(index);
        cx.router.peer_call(&start, archive);
        cx.router
            .peer_call(&(), |(), _, _: ListArchivedTargets| async {
                Ok(Some(vec!["n1".into(), "forgotten".into()]))
            });
        cx.host
            .advertise(peermon_model::Extension::ARCHIVE, Some(Vec::new()));
    }
    fixture.publish(1, "n1", "g", (1..4).map(|index| (start + 10 * index, 1.0)));
    for (source, expected) in [
        (HistorySource::Auto, vec![2.0, 4.0]),
        (HistorySource::Embedded, vec![3.0]),
        (HistorySource::Archive, vec![2.0, 2.0]),
    ] {
        let request = Evaluate {
            source,
            ..instant("count_over_time(g[1h])", None)
        };
        let found = fixture.cluster.node(0).call(&request).await?;
        assert_eq!(values(&found), expected, "{source:?}");
    }
    Ok(())
}

#[tokio::test]
async fn external_store_is_read_for_what_another_poller_has_evicted() -> TestResult {
    async fn archive(
        second: i64,
        _: NodeId,
        read: ReadArchive,
    ) -> Result<Option<Vec<ArchivedSeries>>, Error> {
        let series = (read.to > time(second)).then(|| ArchivedSeries {
            key: SeriesKey::new("n0", "g"),
            unit: Unit::Count,
            kind: Kind::Gauge,
            samples: vec![(time(second), 1.0)],
            recorders: Vec::new(),
            buckets: Vec::new(),
        });
        Ok(Some(Vec::from_iter(series)))
    }

    // This is later than the start of every store.
    let second = ago(0, 1) + 600;
    let mut fixture = Fixture::new(2);
    fixture.publish(1, "polled", "other", [(ago(0, 1), 1.0)]);
    let cx = fixture.cluster.node(0);
    cx.router.peer_call(&second, archive);
    cx.host
        .advertise(peermon_model::Extension::ARCHIVE, Some(Vec::new()));
    let request = instant("g{instance='n0'}", Some(second));
    assert!(cx.call(&request).await?.series.is_empty());

    let other = fixture.cluster.node(1).host;
    let until = time(second + 1).as_millis().to_le_bytes();
    other.advertise(peermon_model::Extension::EVICTED, Some(until.into()));
    // The other node counts only once it has announced that it records a target.
    let found = eventually("the store is read", async || {
        let found = cx.call(&request).await.expect("an answer");
        (!found.series.is_empty()).then_some(found)
    });
    assert_eq!(values(&found.await), [1.0]);
    Ok(())
}

#[tokio::test]
async fn node_without_replicas_says_when_its_history_begins() {
    use peermon_model::Extension;

    let started = now().as_millis();
    let fixture = Fixture::new(1);
    let cx = fixture.cluster.add("history.replicate = false");
    cx.host.advertise(Extension::ARCHIVE, Some(Vec::new()));
    let until = loop {
        tokio::time::pause();
        tokio::time::advance(Duration::from_mins(1)).await;
        tokio::time::resume();
        tokio::time::sleep(Duration::from_millis(200)).await;

        let table = cx.host.table();
        let me = table.node(&table.me).expect("it is a member");
        if let Some(bytes) = me.record.extensions.get(&Extension::EVICTED) {
            break i64::from_le_bytes(*bytes.first_chunk().expect("8 bytes"));
        }
        assert!(now().as_millis() < started + 60_000, "it never said so");
    };
    assert!((started - 1000..=now().as_millis()).contains(&until));
}

#[tokio::test]
async fn read_that_the_external_store_refuses_is_divided() -> TestResult {
    const TARGETS: [(&str, usize); 3] = [("a", 3), ("b", 40), ("c", 7)];

    async fn archive(
        second: i64,
        _: NodeId,
        read: ReadArchive,
    ) -> Result<Option<Vec<ArchivedSeries>>, Error> {
        let mut found = Vec::new();
        for (name, count) in TARGETS {
            found.extend((0..count).map(|index| ArchivedSeries {
                key: SeriesKey::new(name, "g").with_label("n", &index.to_string()),
                unit: Unit::Count,
                kind: Kind::Gauge,
                samples: vec![(time(second), 1.0)],
                buckets: Vec::new(),
                recorders: Vec::new(),
            }));
        }
        found.retain(|one| read.targets.contains(&one.key.target) && read.shard.contains(&one.key));
        if found.len() > 8 {
            return Err(Error::TooMany("too many samples".into()));
        }
        Ok(Some(found))
    }

    let fixture = Fixture::new(1);
    let cx = fixture.cluster.node(0);
    cx.router.peer_call(&ago(60, 1), archive);
    cx.router
        .peer_call(&(), |(), _, _: ListArchivedTargets| async {
            Ok(Some(TARGETS.map(|(name, _)| name.into()).into()))
        });
    let request = Evaluate {
        source: HistorySource::Archive,
        ..instant("sum by (instance) (g)", None)
    };
    assert_eq!(values(&cx.call(&request).await?), [3.0, 40.0, 7.0]);
    Ok(())
}

#[tokio::test]
async fn many_metrics_of_many_instances_are_read_from_the_store_by_metric() -> TestResult {
    const METRICS: [&str; 4] = ["g_a", "g_b", "g.c", "g_d"];

    fn targets() -> impl Iterator<Item = String> {
        (0..48).map(|index| format!("t{index}"))
    }

    async fn archive(
        second: i64,
        _: NodeId,
        read: ReadArchive,
    ) -> Result<Option<Vec<ArchivedSeries>>, Error> {
        let names = read.selectors[0].possible_values("__name__");
        if read.targets.len() > 1 && names.is_none_or(|names| names.len() > 2) {
            return Err(Error::Unavailable("this would scan the whole table".into()));
        }
        let keys = targets().flat_map(|name| METRICS.map(|metric| SeriesKey::new(&name, metric)));
        let found = keys.map(|key| ArchivedSeries {
            key,
            unit: Unit::Count,
            kind: Kind::Gauge,
            samples: vec![(time(second), 1.0)],
            buckets: Vec::new(),
            recorders: Vec::new(),
        });
        Ok(Some(found.collect()))
    }

    let mut fixture = Fixture::new(1);
    for name in targets() {
        // The store has the first metric too, and lacks the second.
        fixture.publish(0, &name, "g_a", [(ago(1, 1), 1.0)]);
        fixture.publish(0, &name, "g_new", [(ago(1, 1), 1.0)]);
    }
    let cx = fixture.cluster.node(0);
    cx.router.peer_call(&ago(200, 1), archive);
    cx.router
        .peer_call(&(), |(), _, _: ListArchivedTargets| async {
            Ok(Some(targets().collect()))
        });
    cx.router
        .peer_call(&(), |(), _, _: ListArchivedKeys| async {
            Ok(Some(METRICS.map(|name| SeriesKey::new("", name)).into()))
        });
    cx.host
        .advertise(peermon_model::Extension::ARCHIVE, Some(Vec::new()));
    for (source, metrics) in [(HistorySource::Archive, 4.0), (HistorySource::Auto, 5.0)] {
        let request = Evaluate {
            source,
            ..instant(r#"count({__name__=~"g.+",instance=~"t.+"})"#, None)
        };
        let found = cx.call(&request).await?;
        assert!(found.warnings.is_empty(), "{:?}", found.warnings);
        assert_eq!(values(&found), [48.0 * metrics], "{source:?}");
    }
    Ok(())
}

#[tokio::test]
async fn labels_are_listed_as_queries_see_them() -> TestResult {
    let mut fixture = Fixture::new(2);
    fixture.cluster.add("history.enabled = false");
    fixture.set_zone(1, "b");
    let sample = [(ago(1, 1), 1.0)];
    fixture.publish(0, "n0", "app_a{disk=\"x\"}", sample);
    fixture.publish(1, "n1", "app_a{disk=\"y\"}", sample);
    fixture.publish(2, "n2", "app_b_total", sample);
    tokio::task::yield_now().await;
    let cx = fixture.cluster.node(0);
    let request = |list, label: &str, selector: &str| ListLabels {
        list,
        label: label.into(),
        selector: vec![selector.into()],
        ..ListLabels::default()
    };

    for (label, selector, expected) in [
        ("__name__", "app_*", vec!["app_a", "app_b_total"]),
        ("instance", "app_*", vec!["n0", "n1", "n2"]),
        ("zone", "app_a", vec!["b"]),
        ("disk", "app_a{zone=\"b\"}", vec!["y"]),
        ("disk", "app_a{zone=\"\"}", vec!["x"]),
    ] {
        let list = cx
            .call(&request(LabelListing::Values, label, selector))
            .await?;
        assert_eq!(list.values, expected, "{label} of {selector}");
    }
    let names = cx.call(&request(LabelListing::Names, "", "app_a")).await?;
    assert_eq!(
        names.values,
        ["__name__", "disk", "instance", "job", "zone"]
    );
    let found = cx
        .call(&request(LabelListing::Metadata, "", "app_*"))
        .await?;
    let metadata = found.metadata.iter().map(|m| (m.kind, &*m.help));
    let expected = [(Kind::Gauge, "Help."), (Kind::Counter, "Help.")];
    assert_eq!(Vec::from_iter(metadata), expected);

    let limited = ListLabels {
        limit: Some(2),
        ..request(LabelListing::Series, "", "app_*")
    };
    let list = cx.call(&limited).await?;
    assert_eq!(list.series.len(), 2);
    assert!(list.warnings[0].contains("truncated"));
    Ok(())
}

#[tokio::test]
async fn labels_of_targets_are_listed_from_the_index_also_after_a_restart() -> TestResult {
    let mut fixture = Fixture::new(2);
    fixture.set_zone(1, "b");
    let sample = [(ago(1, 1), 1.0)];
    fixture.publish(0, "db:1", "app_a{job=\"db\",disk=\"x\"}", sample);
    fixture.publish(0, "db:1", "app_a{job=\"db\",mode=\"y\"}", sample);
    fixture.publish(0, "n1", "app_b{job=\"bmc\"}", sample);
    fixture.publish(1, "n1", "app_c{job=\"db\",disk=\"z\"}", sample);
    fixture.publish(0, "n0", "app_d{fan=\"1\"}", sample);

    let cases: [(&str, &str, &[&str]); 8] = [
        ("instance", "", &["db:1", "n0", "n1"]),
        ("fan", "{__name__=~\".+\"}", &["1"]),
        ("__name__", "{job=\"db\"}", &["app_a", "app_c"]),
        ("__name__", "{__name__=~\"app_[ab]\"}", &["app_a", "app_b"]),
        ("instance", "{job=\"db\"}", &["db:1", "n1"]),
        ("disk", "{job=\"db\"}", &["x", "z"]),
        ("zone", "{job=\"bmc\"}", &["b"]),
        (
            "",
            "{job=\"db\"}",
            &["__name__", "disk", "instance", "job", "mode", "zone"],
        ),
    ];
    for is_restarted in [false, true] {
        if is_restarted {
            fixture.cluster.stop(0).await;
            fixture.cluster.restart(0);
        }
        let cx = fixture.cluster.node(1);
        for (label, selector, expected) in cases {
            let request = ListLabels {
                list: if label.is_empty() {
                    LabelListing::Names
                } else {
                    LabelListing::Values
                },
                label: label.into(),
                selector: Vec::from_iter((!selector.is_empty()).then(|| selector.into())),
                ..ListLabels::default()
            };
            eventually("a list from both indexes", async || {
                let searches = || {
                    fixture
                        .cluster
                        .node(0)
                        .counters()
                        .get("query.unindexed_lists")
                        .copied()
                };
                let before = searches();
                let list = cx.call(&request).await.ok()?;
                (list.values == expected && searches() == before).then_some(())
            })
            .await;
        }
    }
    Ok(())
}

#[tokio::test]
async fn mistakes_are_explained() -> TestResult {
    let mut fixture = Fixture::new(2);
    let sample = [(ago(1, 1), 1.0)];
    fixture.publish(0, "n0", "app_requests", sample);
    fixture.publish(1, "n1", "app_request{a=\"1\"}", sample);
    fixture.publish(1, "n1", "app_request{a=\"2\"}", sample);
    let cx = fixture.cluster.node(0);

    let join = "app_request + on (instance) app_request";
    let elsewhere = Evaluate {
        nodes: Some("typo".into()),
        ..instant("up", None)
    };
    for (request, code) in [
        (instant("sum(", None), "bad_request"),
        (range("up", 0, DAY, 1), "bad_request"),
        (range("up[1m]", 0, 10, 1), "bad_request"),
        (instant(join, None), "conflict"),
        (elsewhere, "not_found"),
    ] {
        let error = cx.call(&request).await.expect_err("an error");
        assert_eq!(error.code(), code, "{error}");
    }

    let found = cx.call(&instant("app_requestss", None)).await?;
    assert!(found.infos[0].contains("did you mean `app_requests`"));
    let found = cx.call(&instant("app_request > 5", None)).await?;
    assert_eq!(found.infos, [""; 0], "another node has that metric");
    Ok(())
}
