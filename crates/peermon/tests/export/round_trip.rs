//! What goes in is what comes out: generated series are read back on every route.

use super::fixture::{block_on, daemon, isolated};
use super::stores::{POSTGRES_URL, postgres};
use super::writers::{query, start_prometheus};
use anyhow::{Context, Result, ensure};
use peermon_api::ConnectionExt;
use peermon_api::archive::ReadArchive;
use peermon_api::channels::{Push, PushSample, Watch};
use peermon_api::chart::Chart;
use peermon_api::query::{ChartValues, Evaluate};
use peermon_backends::Access;
use peermon_history::api::SqlQuery;
use peermon_model::escaping::{is_legacy_label_name, is_legacy_metric_name};
use peermon_model::{Float, Labels, Selector, SeriesKey, float};
use peermon_outbound::http;
use peermon_runtime::now;
use peermon_testbed::{Daemon, eventually, require_program};
use proptest::collection::btree_map;
use proptest::prelude::{Just, Strategy, prop_oneof};
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use prost::Message;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

/// Every generated series has this label, so that its name can be anything.
const SELECTOR: &str = r#"{generated="yes"}"#;
const SERIES_PER_INPUT: usize = 60;

/// Series by all their labels, each with the text of its value.
type Found = BTreeMap<Labels, String>;
/// Series by name and labels, as a producer gives them.
type Input = BTreeMap<(String, Labels), f64>;

/// Set `PROPTEST_RNG_SEED` to try other series.
#[test]
#[ignore = "system: needs Prometheus and network namespaces"]
fn generated_series_are_the_same_on_every_route() -> Result<()> {
    let programs = [
        ("pg_config", "postgresql"),
        ("clickhouse-server", "clickhouse-server"),
        ("prometheus", "prometheus"),
    ];
    let [Some(pg_config), Some(_), Some(_)] =
        programs.map(|(program, package)| require_program(program, package))
    else {
        return Ok(());
    };
    isolated(move |directory| {
        let _postgres = postgres(&pg_config, directory)?;
        let _clickhouse = peermon_testbed::clickhouse::start_shard(directory.path(), 0)?;
        let _prometheus = start_prometheus(directory, "")?;

        let [scraped, written, pushed] = generate()?;
        serve(exposition(&scraped))?;
        let files = directory.path().join("text");
        std::fs::create_dir(&files)?;
        std::fs::write(files.join("generated.prom"), exposition(&written))?;
        let node = daemon(directory, 0, &config(&files.to_string_lossy()))?;
        eventually("the push", || push(&node, &pushed))?;

        let mut expected = Found::new();
        for (job, input) in [("web", scraped), ("files", written), ("node", pushed)] {
            for ((metric, labels), value) in input {
                let key = SeriesKey::received("n0", job, metric, labels);
                expected.insert(key.all_labels(), text(value));
            }
        }
        let routes: [(&str, &dyn Fn() -> Result<Found>); 8] = [
            ("watch", &|| from_watch(&node)),
            ("history", &|| from_history(&node)),
            ("SQL", &|| from_sql(&node)),
            ("/metrics", &from_metrics),
            ("remote read", &from_remote_read),
            ("remote write", &from_prometheus),
            ("PostgreSQL", &|| from_store(POSTGRES_URL)),
            ("ClickHouse", &|| from_store("clickhouse://127.0.0.1")),
        ];
        for (route, read) in routes {
            eventually(route, || compare(&read()?, &expected))?;
        }
        Ok(())
    })
}

fn config(files: &str) -> String {
    let exports = [
        format!("name = 'postgres'\nstore = '{POSTGRES_URL}'"),
        "name = 'clickhouse'\nstore = 'clickhouse://127.0.0.1'".into(),
        "remote_write = 'http://127.0.0.1:9090/api/v1/write'\nescaping = 'allow-utf-8'".into(),
    ];
    let sources = [
        "name = 'web'\nkind = 'prometheus'\ntarget = 'http://127.0.0.1:8000/metrics'".into(),
        format!("name = 'files'\nkind = 'textfile'\ntarget = '{files}'"),
    ];
    let exports = exports.map(|keys| format!("[[export]]\n{keys}\nmetrics = ['{SELECTOR}']\n"));
    let sources = sources.map(|keys| format!("[[source]]\n{keys}\n"));
    let tables = exports.iter().chain(&sources);
    tables
        .map(|table| format!("{table}interval = '1s'\n"))
        .collect()
}

/// Returns the series to scrape, to write to a text file, and to push.
fn generate() -> Result<[Input; 3]> {
    // Names that differ only in punctuation or in a suffix must stay apart.
    let name = prop_oneof![
        "(http_requests|rpc_seconds|app)(_total|_sum|_count|_bucket|_info|_bytes|)",
        "a[._:-]b[._:]?",
        "[a-zA-Z_:][a-zA-Z0-9_:]{3,12}",
        r#"[a-cX0-9ü字 .*%_'"\\{},=/]{1,8}"#,
    ];
    let label = prop_oneof![
        "le|quantile|node|job|instance|pushed_by|exported_job|source|target",
        "a[._:-]b",
        r#"[a-cX0-9ü字 .*%'"\\{},=]{1,6}"#,
    ];
    let labels = btree_map(label, r#"[a-cX0-9ü字 .*%_'"\\\n\t{},=#]{0,8}"#, 0..4);
    let labels = labels.prop_map(|mut labels| {
        labels.retain(|_, value| !value.is_empty());
        labels.insert("generated".into(), "yes".into());
        labels
    });
    let value = prop_oneof![
        (-1000..1000).prop_map(f64::from),
        proptest::num::f64::NORMAL,
        0.0..1.0,
        Just(f64::NAN),
        Just(f64::INFINITY),
        Just(f64::NEG_INFINITY),
    ];

    let mut config = Config::default();
    if matches!(config.rng_seed, RngSeed::Random) {
        config.rng_seed = RngSeed::Fixed(1);
    }
    let input = btree_map((name, labels), value, SERIES_PER_INPUT);
    let inputs = [&input; 3].new_tree(&mut TestRunner::new(config));
    Ok(inputs.map_err(|e| anyhow::anyhow!("{e}"))?.current())
}

/// Formats series in the text format of Prometheus 3.
fn exposition(input: &Input) -> String {
    let quote = |text: &str| {
        let escaped = text.replace('\\', r"\\").replace('"', r#"\""#);
        format!("\"{}\"", escaped.replace('\n', r"\n"))
    };
    let mut lines = String::new();
    for ((name, labels), value) in input {
        let pairs = labels.iter().map(|(label, value)| {
            if is_legacy_label_name(label) {
                format!("{label}={}", quote(value))
            } else {
                format!("{}={}", quote(label), quote(value))
            }
        });
        let pairs = pairs.collect::<Vec<_>>().join(",");
        lines += &if is_legacy_metric_name(name) {
            format!("{name}{{{pairs}}} {}\n", text(*value))
        } else {
            format!("{{{},{pairs}}} {}\n", quote(name), text(*value))
        };
    }
    lines
}

/// Answers every request on port 8000 with `body`.
fn serve(body: String) -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:8000")?;
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let request = BufReader::new(&stream).lines().map_while(Result::ok);
            request.take_while(|line| !line.is_empty()).for_each(drop);
            let headers = format!("content-length: {}\r\nconnection: close", body.len());
            write!(stream, "HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{body}").ok();
        }
    });
    Ok(())
}

fn push(node: &Daemon, input: &Input) -> Result<()> {
    let samples = input.iter().map(|((metric, labels), value)| PushSample {
        metric: metric.clone(),
        labels: labels.clone(),
        value: *value,
        ..PushSample::default()
    });
    node.client().call(&Push {
        samples: samples.collect(),
        ttl: None,
    })?;
    Ok(())
}

fn compare(found: &Found, expected: &Found) -> Result<()> {
    let only_in = |a: &Found, b: &Found| -> Vec<String> {
        let different = a.iter().filter(|(key, value)| b.get(*key) != Some(value));
        different.take(5).map(|pair| format!("{pair:?}")).collect()
    };
    ensure!(
        found == expected,
        "missing {:#?}, unexpected {:#?}",
        only_in(expected, found),
        only_in(found, expected)
    );
    Ok(())
}

/// Formats a value without rounding it.
fn text(value: f64) -> String {
    let special = Float(value).special_name();
    special.map_or_else(|| format!("{value:e}"), String::from)
}

fn entry(target: String, metric: String, labels: Labels, value: f64) -> (Labels, String) {
    let key = SeriesKey {
        target,
        metric,
        labels: labels.into(),
    };
    (key.all_labels(), text(value))
}

fn from_watch(node: &Daemon) -> Result<Found> {
    let request = Watch {
        selector: vec![SELECTOR.into()],
        ..Watch::default()
    };
    let mut found = Found::new();
    // The sources publish every second, so updates keep coming.
    for update in node.client().subscribe(&request)?.take(6) {
        let samples = update?.samples.into_iter();
        found.extend(samples.map(|s| entry(s.node, s.metric, s.labels, s.value)));
    }
    Ok(found)
}

fn from_history(node: &Daemon) -> Result<Found> {
    let response = node.client().call(&Evaluate {
        query: SELECTOR.into(),
        chart: Some(ChartValues::Raw),
        ..Evaluate::default()
    })?;
    let series = Chart::new(response, SELECTOR).series.into_iter();
    Ok(series
        .filter_map(|s| Some(entry(s.node, s.metric, s.labels, s.points.last()?.1)))
        .collect())
}

fn from_sql(node: &Daemon) -> Result<Found> {
    let response = node.client().call(&SqlQuery {
        sql: "SELECT DISTINCT node, metric, labels, value FROM samples
              WHERE labels ->> 'generated' = 'yes'"
            .into(),
        ..SqlQuery::default()
    })?;
    let mut found = Found::new();
    for row in response.rows {
        let (node, metric, labels, value): (_, _, String, Option<Float>) =
            serde_json::from_value(row.into())?;
        // SQLite has NULL in place of NaN.
        let value = value.map_or(f64::NAN, |value| value.0);
        found.extend([entry(node, metric, serde_json::from_str(&labels)?, value)]);
    }
    Ok(found)
}

fn from_metrics() -> Result<Found> {
    let body = block_on(async {
        let request = http::client().get("http://127.0.0.1:9000/metrics");
        let request = request.header("accept", "text/plain;version=1.0.0;escaping=allow-utf-8");
        Ok(http::fetch(request, usize::MAX).await?)
    })?;

    let mut found = Found::new();
    for line in std::str::from_utf8(&body)?.lines() {
        if line.contains(r#"generated="yes""#) {
            let (series, value) = line.rsplit_once(' ').context("no value")?;
            // A scraper adds these labels to series that lack them.
            let mut labels = SeriesKey::new("n0", "").all_labels();
            for matcher in series.parse::<Selector>()?.matchers() {
                let value = matcher.required_value().context("not a label")?;
                labels.insert(matcher.label().into(), value.into());
            }
            found.insert(labels, text(value.parse()?));
        }
    }
    Ok(found)
}

fn from_prometheus() -> Result<Found> {
    let mut found = Found::new();
    for mut series in query(9090, SELECTOR)? {
        let value = series["value"][1].as_str().context("no value")?.parse()?;
        found.insert(
            serde_json::from_value(series["metric"].take())?,
            text(value),
        );
    }
    Ok(found)
}

fn from_store(url: &str) -> Result<Found> {
    let store = peermon_backends::store(url, None, Access::ReadWrite)?;
    let request = ReadArchive {
        selectors: vec![SELECTOR.parse()?],
        to: now(),
        ..ReadArchive::default()
    };
    let series = block_on(async { Ok(peermon_backends::read(&*store, &request).await?) })?;
    let last_values = series
        .iter()
        .filter_map(|s| Some((s.key.all_labels(), text(s.samples.last()?.1))));
    Ok(last_values.collect())
}

/// Speaks the protocol itself, because the Prometheus of Debian 12 refuses names in UTF-8.
fn from_remote_read() -> Result<Found> {
    let request = wire::ReadRequest {
        queries: vec![wire::Query {
            end_ms: now().as_millis(),
            matchers: vec![wire::Matcher {
                name: "generated".into(),
                value: "yes".into(),
            }],
        }],
    };
    let body = snap::raw::Encoder::new().compress_vec(&request.encode_to_vec())?;
    let body = block_on(async {
        let request = http::client()
            .post("http://127.0.0.1:9000/api/v1/read")
            .header("content-type", "application/x-protobuf")
            .header("content-encoding", "snappy")
            .header("user-agent", "Prometheus/3.5.0");
        Ok(http::fetch(request.body(body), usize::MAX).await?)
    })?;

    let body = snap::raw::Decoder::new().decompress_vec(&body)?;
    let mut found = Found::new();
    for result in wire::ReadResponse::decode(&*body)?.results {
        for series in result.series {
            let value = series.samples.last().map_or(float::STALE, |s| s.value);
            let labels = series.labels.into_iter().map(|l| (l.name, l.value));
            found.insert(labels.collect(), text(value));
        }
    }
    Ok(found)
}

/// The fields of Prometheus's remote read messages that the test uses.
mod wire {
    use prost::Message;

    #[derive(Message)]
    pub(super) struct ReadRequest {
        #[prost(message, repeated, tag = "1")]
        pub(super) queries: Vec<Query>,
    }

    #[derive(Message)]
    pub(super) struct Query {
        #[prost(int64, tag = "2")]
        pub(super) end_ms: i64,
        #[prost(message, repeated, tag = "3")]
        pub(super) matchers: Vec<Matcher>,
    }

    #[derive(Message)]
    pub(super) struct Matcher {
        #[prost(string, tag = "2")]
        pub(super) name: String,
        #[prost(string, tag = "3")]
        pub(super) value: String,
    }

    #[derive(Message)]
    pub(super) struct ReadResponse {
        #[prost(message, repeated, tag = "1")]
        pub(super) results: Vec<QueryResult>,
    }

    #[derive(Message)]
    pub(super) struct QueryResult {
        #[prost(message, repeated, tag = "1")]
        pub(super) series: Vec<Series>,
    }

    #[derive(Message)]
    pub(super) struct Series {
        #[prost(message, repeated, tag = "1")]
        pub(super) labels: Vec<Label>,
        #[prost(message, repeated, tag = "2")]
        pub(super) samples: Vec<Sample>,
    }

    #[derive(Message)]
    pub(super) struct Label {
        #[prost(string, tag = "1")]
        pub(super) name: String,
        #[prost(string, tag = "2")]
        pub(super) value: String,
    }

    #[derive(Message)]
    pub(super) struct Sample {
        #[prost(double, tag = "1")]
        pub(super) value: f64,
    }
}
