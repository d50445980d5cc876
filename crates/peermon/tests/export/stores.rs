//! One test suite for every store.

use super::fixture::{METRIC, await_copy, block_on, command, daemon, history, isolated, outage};
use anyhow::{Result, anyhow, ensure};
use peermon_api::archive::{
    ArchivedBucket, LogPage, RawSeries, ReadArchive, ReadArchivedEvents, RecorderId, Reduction,
};
use peermon_api::history::HistorySource;
use peermon_api::query::{Evaluate, LabelListing, ListLabels};
use peermon_api::{ConnectionExt, JournalEvent};
use peermon_backends::{Access, Store, read};
use peermon_model::{Kind, MatchOperator, Selector, SeriesKey, Timestamp, Unit, float};
use peermon_outbound::http;
use peermon_testbed::{
    Daemon, Process, TestDir, clickhouse, contains, eventually, python_environment, require_program,
};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const POSTGRES_URL: &str = "postgres://me:s3%40cret@127.0.0.1/postgres";
/// PostgreSQL refuses to run as root.
pub(super) const NOBODY: u32 = 65534;
/// Text that needs escaping.
const AWKWARD: &str = "it's \"ü\"\\\t%";

#[test]
#[ignore = "system/alone: needs the database and network namespaces"]
fn postgresql_passes_the_store_suite() -> Result<()> {
    let Some(pg_config) = require_program("pg_config", "postgresql") else {
        return Ok(());
    };
    isolated(move |directory| {
        let mut server = postgres(&pg_config, directory)?;
        check_store(directory, POSTGRES_URL, &mut server)?;

        // The view has every sample of the series, and not its marker.
        let sql = "SELECT string_agg(coalesce(value::text, 'NULL'), ' ' ORDER BY time)
                   FROM peermon.samples WHERE metric = 'special'";
        let output = command(Path::new("psql"), directory.path(), "-XAt -c")
            .args([sql, POSTGRES_URL])
            .output()?;
        let expected = "NaN 1 -Infinity Infinity Infinity NaN NaN 1e+308 1e+308 -0\n";
        ensure!(output.stdout == expected.as_bytes(), "{output:?}");

        let sql = "CREATE ROLE reader LOGIN PASSWORD 'r'; GRANT USAGE ON SCHEMA peermon TO reader;
                   GRANT SELECT ON ALL TABLES IN SCHEMA peermon TO reader";
        let output = command(Path::new("psql"), directory.path(), "-XAt -c")
            .args([sql, POSTGRES_URL])
            .output()?;
        ensure!(output.status.success(), "{output:?}");
        check_reader("postgres://reader:r@127.0.0.1/postgres")
    })
}

pub(crate) fn postgres(pg_config: &Path, directory: &TestDir) -> Result<Process> {
    let output = command(pg_config, directory.path(), "--bindir").output()?;
    let programs = PathBuf::from(String::from_utf8(output.stdout)?.trim());
    let home = directory.path().join("postgres");
    std::fs::create_dir(&home)?;
    std::os::unix::fs::chown(&home, Some(NOBODY), None)?;
    std::fs::write(home.join("password"), "s3@cret")?;

    let options = "-D data -U me -A scram-sha-256 --pwfile password -E UTF8 --no-locale -N";
    let output = command(&programs.join("initdb"), &home, options)
        .uid(NOBODY)
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    let mut postgres = command(
        &programs.join("postgres"),
        &home,
        "-D data -F -c unix_socket_directories=",
    );
    postgres.uid(NOBODY);
    Process::serve(postgres, 5432)
}

#[test]
#[ignore = "system/alone: needs the database and network namespaces"]
fn two_clickhouse_shards_pass_the_store_suite() -> Result<()> {
    if require_program("clickhouse-server", "clickhouse-server").is_none() {
        return Ok(());
    }
    isolated(move |directory| {
        let _first = clickhouse::start_shard(directory.path(), 0)?;
        let mut second = clickhouse::start_shard(directory.path(), 1)?;
        check_store(directory, clickhouse::URL, &mut second)?;

        for port in [8123, 8124] {
            let count = execute(port, "SELECT count() FROM metrics.points_local")?;
            ensure!(count.trim() != "0", "the shard on port {port} is empty");
        }
        check_reader("clickhouse://reader@127.0.0.1/metrics")?;
        check_writer_without_ddl()?;
        check_growth()?;
        check_retention(clickhouse::URL, &[8123, 8124], "DROP PARTITION")
    })
}

#[test]
#[ignore = "system/alone: needs the database and network namespaces"]
fn current_clickhouse_passes_the_store_suite() -> Result<()> {
    let Some(bin) = python_environment(&["--no-deps", "chdb-core"]) else {
        return Ok(());
    };
    isolated(move |directory| {
        let url = "clickhouse://127.0.0.1/metrics";
        let mut engine = command(&bin.join("python"), directory.path(), "-c");
        engine.arg(include_str!("clickhouse_engine.py"));
        let mut server = Process::serve(engine, 8123)?;
        check_store(directory, url, &mut server)?;

        ensure!(execute(8123, "SHOW CREATE metrics.points")?.contains("ZSTD"));
        check_retention(url, &[8123], "MODIFY TTL")
    })
}

/// An account that may not create anything writes to the tables that exist, and is told why it cannot have others.
fn check_writer_without_ddl() -> Result<()> {
    let write = |database: &str| {
        let url = clickhouse::URL
            .replace("//", "//writer@")
            .replace("metrics", database);
        block_on(async { Ok(open_store(&url, Access::ReadWrite)?.write(&page()).await?) })
    };
    write("metrics")?;
    let error = write("other").err().ok_or(anyhow!("the write succeeded"))?;
    contains(&error.to_string(), "error 392 (QUERY_IS_PROHIBITED)")
}

#[test]
fn clickhouse_error_with_status_200_fails_the_write() -> Result<()> {
    use std::io::{Read, Write};
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    let url = format!("clickhouse://{}/metrics", listener.local_addr()?);
    let replies = [
        "X-ClickHouse-Exception-Code: 209\r\nContent-Length: 0\r\n\r\n",
        "Content-Length: 10\r\n\r\nCode: 209.",
    ];
    std::thread::spawn(move || {
        for (stream, reply) in listener.incoming().zip(replies) {
            let mut stream = stream?;
            stream.read_exact(&mut [0; 4])?;
            write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\n{reply}")?;
            std::io::copy(&mut stream, &mut std::io::sink())?;
        }
        std::io::Result::Ok(())
    });

    for _reply in replies {
        // With this access, the insert is the only request.
        let store = open_store(&url, Access::ReadOnly)?;
        let result = block_on(async { Ok(store.write(&page()).await?) });
        let error = result.err().ok_or(anyhow!("the write succeeded"))?;
        contains(&error.to_string(), "error 209 (SOCKET_TIMEOUT)")?;
    }
    Ok(())
}

/// Shards a store that has begun on one server. Writes must fail until its tables are renamed, as the error says.
fn check_growth() -> Result<()> {
    let single = open_store("clickhouse://127.0.0.1/grown", Access::ReadWrite)?;
    block_on(async { Ok(single.write(&page()).await?) })?;

    let url = clickhouse::URL.replace("/metrics", "/grown");
    let sharded = open_store(&url, Access::ReadWrite)?;
    let write = || block_on(async { Ok(sharded.write(&page()).await?) });
    for _table in 0..3 {
        let error = write()
            .err()
            .ok_or(anyhow!("the write succeeded"))?
            .to_string();
        let (_, statement) = error.split_once("run there: ").ok_or(anyhow!("{error}"))?;
        execute(8123, statement)?;
    }
    write()?;
    let found = block_on(async { Ok(read(&*sharded, &query("app.*".parse()?)).await?) })?;
    ensure!(
        found.len() == 2 && found[0].samples == page().series[0].points,
        "{found:?}"
    );
    Ok(())
}

/// Runs those statements of the guide that contain `keyword`. They must delete the samples of 2017, and keep today's.
fn check_retention(url: &str, ports: &[u16], keyword: &str) -> Result<()> {
    let guide = include_str!("../../../../docs/guides/export.md");
    for line in guide
        .lines()
        .filter(|line| line.starts_with("ALTER") && line.contains(keyword))
    {
        for port in ports {
            execute(*port, &line.replace("2026-01-05", "2017-07-10"))?;
        }
    }

    eventually("the deletion", || {
        for rows in [
            "series WHERE week < '2018-01-01'",
            "points WHERE time < 1600000000000000",
            "events WHERE time < 1600000000000000",
        ] {
            let count = execute(ports[0], &format!("SELECT count() FROM metrics.{rows}"))?;
            ensure!(count.trim() == "0", "{rows}: {count}");
        }
        Ok(())
    })?;
    let recent = ReadArchive {
        to: peermon_runtime::now(),
        ..query(Selector::named(METRIC))
    };
    let store = open_store(url, Access::ReadOnly)?;
    ensure!(!block_on(async { Ok(read(&*store, &recent).await?) })?.is_empty());
    Ok(())
}

fn execute(port: u16, sql: &str) -> Result<String> {
    block_on(async {
        let request = http::client()
            .post(format!("http://127.0.0.1:{port}"))
            .body(sql.to_string());
        let body = http::fetch(request, usize::MAX).await;
        Ok(String::from_utf8(
            body.map_err(|error| anyhow!("{sql}: {error:?}"))?,
        )?)
    })
}

pub(super) fn open_store(url: &str, access: Access) -> Result<Arc<dyn Store>> {
    Ok(peermon_backends::store(url, None, access)?)
}

/// Reads what [`check_store`] has written, through an account that may do nothing else.
fn check_reader(url: &str) -> Result<()> {
    let store = open_store(url, Access::ReadOnly)?;
    let events = ReadArchivedEvents {
        kind: String::new(),
        nodes: Vec::new(),
        from: at(0),
        to: peermon_runtime::now(),
        limit: 1,
    };
    block_on(async {
        ensure!(
            !read(&*store, &query(Selector::named("special")))
                .await?
                .is_empty()
        );
        ensure!(store.events(&events).await?.len() == 1);
        ensure!(store.write(&page()).await.is_err(), "the account can write");
        Ok(())
    })
}

pub(super) fn check_store(directory: &TestDir, url: &str, server: &mut Process) -> Result<()> {
    let open = || open_store(url, Access::ReadWrite);
    eventually("the first write", || {
        block_on(async { Ok(open()?.write(&page()).await.map(drop)?) })
    })?;
    block_on(check_round_trip(&*open()?))?;
    block_on(check_special_values(&*open()?))?;
    block_on(check_selectors(&*open()?))?;
    block_on(check_reductions(&*open()?))?;
    block_on(write_handover(&*open()?))?;

    // `member` has no credentials. The repository node writes and reads for it.
    let config = format!("[[export]]\nstore = '{url}'\nnodes = 'all'\ninterval = '1s'");
    let mut repository = daemon(directory, 0, &config)?;
    let member = daemon(directory, 1, "")?;
    let archived = || history(&member, HistorySource::Archive);
    await_copy(&member, Timestamp(0), archived)?;
    check_queries(&member)?;
    check_label_lists(&member)?;
    await_copy(&member, outage(server, &mut repository)?, archived)
}

async fn check_round_trip(store: &dyn Store) -> Result<()> {
    // This is the second write of the same page.
    let page = page();
    store.write(&page).await?;

    let mut query = query("app.*{shard=a}".parse()?);
    let found = read(store, &query).await?;
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].samples, page.series[0].points);
    assert_eq!(
        (&found[0].key, found[0].unit, found[0].kind),
        (&page.series[0].key, Unit::Bytes, Kind::Counter)
    );

    query.from = at(1);
    query.to = at(61);
    query.reduction = Reduction::Buckets(Duration::from_mins(1));
    let expected = ArchivedBucket {
        time: at(3),
        last: 2.0,
        min: -1.0,
        max: 8.0,
        sum: 9.0,
        count: 3,
    };
    assert_eq!(read(store, &query).await?[0].buckets, [expected]);
    query.targets = vec![AWKWARD.into()];
    assert_eq!(read(store, &query).await?, []);

    let mut query = ReadArchivedEvents {
        kind: String::new(),
        nodes: Vec::new(),
        from: at(0),
        to: at(100),
        limit: 2,
    };
    assert_eq!(store.events(&query).await?, page.events[1..]);
    query.kind = "member.".into();
    query.nodes = vec!["old".into()];
    assert_eq!(store.events(&query).await?, page.events[..2]);
    Ok(())
}

async fn check_special_values(store: &dyn Store) -> Result<()> {
    let seconds = [
        &[f64::NAN, 1.0, f64::NEG_INFINITY, f64::INFINITY][..],
        &[f64::INFINITY, f64::NAN],
        &[f64::NAN],
        &[1e308, 1e308, -0.0, float::STALE],
    ];
    let mut points = Vec::new();
    for (second, values) in (0..).zip(seconds) {
        let times = (at(second).as_millis()..).map(Timestamp::from_millis);
        points.extend(times.zip(values.iter().copied()));
    }
    write(store, vec![SeriesKey::new("old", "special")], &points).await?;

    let mut query = query(Selector::named("special"));
    let samples = read(store, &query).await?.remove(0).samples;
    assert_eq!(bits(&samples), bits(&points));

    query.reduction = Reduction::Buckets(Duration::from_secs(1));
    let buckets = read(store, &query).await?.remove(0).buckets;
    let summary = |b: &ArchivedBucket| format!("{} {:?}", b.count, [b.last, b.min, b.max, b.sum]);
    assert_eq!(
        Vec::from_iter(buckets.iter().map(summary)),
        [
            "1 [1.0, 1.0, 1.0, 1.0]",
            "1 [inf, inf, inf, inf]",
            "1 [NaN, NaN, NaN, NaN]",
            "3 [-0.0, -0.0, 1e308, inf]"
        ]
    );
    Ok(())
}

async fn check_selectors(store: &dyn Store) -> Result<()> {
    let key = |name: &str| SeriesKey::new("old", name).with_label(name, name);
    let names = [AWKWARD, "x%", "x\\", "x_", "x\0", "x ", "x\n"];
    // These take several pages.
    let many = (0..20_001).map(|n| SeriesKey::new("old", "many").with_label("n", &n.to_string()));
    let keys = names.map(key).into_iter().chain(many).collect();
    write(store, keys, &[(at(0), 1.0)]).await?;

    for name in names {
        let matchers = ["__name__", name].map(|label| (label, MatchOperator::Equal, name));
        let found = read(store, &query(Selector::from_matchers(matchers)?)).await?;
        assert_eq!(
            Vec::from_iter(found.into_iter().map(|s| s.key)),
            [key(name)]
        );
    }
    for (selector, expected) in [
        (r#"{__name__=~"x%.*"}"#, 1),
        (r#"{__name__=~"x_|special",job="node",absent=""}"#, 2),
        (r#"{__name__=~"x.",__name__!="x_"}"#, 5),
        (r#"{n=~"1234.?"}"#, 11),
    ] {
        let found = read(store, &query(selector.parse()?)).await?;
        assert_eq!(found.len(), expected, "{selector}");
    }
    Ok(())
}

async fn check_reductions(store: &dyn Store) -> Result<()> {
    let point = |second: i64| {
        (
            at(second),
            if second == 590 {
                float::STALE
            } else {
                second as f64
            },
        )
    };
    let points = Vec::from_iter((0..600).step_by(10).map(point));
    write(store, vec![SeriesKey::new("old", "clock")], &points).await?;
    write(
        store,
        vec![SeriesKey::new("old", "hourly")],
        &[0, 3600, 7200].map(point),
    )
    .await?;
    let bursts = [250, 260, 270, 2050, 2060, 2070, 3850, 3860, 3870].map(point);
    write(store, vec![SeriesKey::new("old", "bursts")], &bursts).await?;

    let end = at(600);
    let step = Duration::from_mins(5);
    let length = Duration::from_secs(20);
    for (reduction, seconds) in [
        (
            Reduction::Latest { end, step },
            vec![0, 60, 180, 300, 360, 480, 590],
        ),
        (
            Reduction::Windows { end, step, length },
            vec![0, 290, 300, 590],
        ),
    ] {
        let query = ReadArchive {
            to: end,
            reduction,
            ..query(Selector::named("clock"))
        };
        let expected = Vec::from_iter(seconds.into_iter().map(point));
        assert_eq!(
            bits(&read(store, &query).await?[0].samples),
            bits(&expected),
            "{reduction:?}"
        );
    }
    Ok(())
}

/// Writes a counter that two nodes poll three times while it moves. The clock of the one that is answered first is ahead.
async fn write_handover(store: &dyn Store) -> Result<()> {
    let run = |recorder, polls: std::ops::Range<i64>, lead, error| RawSeries {
        key: SeriesKey::new("old", "moved_total"),
        unit: Unit::None,
        kind: Kind::Counter,
        points: polls
            .map(|poll| (at(15 * poll) + lead, (1000 + 15 * poll) as f64 + error))
            .collect(),
        recorder: RecorderId(recorder),
    };
    let page = LogPage {
        series: vec![
            run(u32::MAX, 0..7, Duration::ZERO, 0.0),
            run(1, 4..12, Duration::from_millis(2), -0.01),
        ],
        ..LogPage::default()
    };
    store.write(&page).await?;
    Ok(())
}

/// Lists labels that only the store has, as a dashboard's variable does.
fn check_label_lists(daemon: &Daemon) -> Result<()> {
    for (label, selector, expected) in [
        ("instance", "many", &["old"][..]),
        ("instance", r#"{shard="a"}"#, &["old"]),
        ("instance", r#"many{n="none"}"#, &[]),
        (
            "shard",
            r#"{__name__=~"app.*",instance="old"}"#,
            &["a", "b"],
        ),
        ("__name__", r#"{n=~"1234.?"}"#, &["many"]),
    ] {
        let list = daemon.client().call(&ListLabels {
            list: LabelListing::Values,
            label: label.into(),
            selector: vec![selector.into()],
            ..ListLabels::default()
        })?;
        assert_eq!(list.values, expected, "{label} of {selector}: {list:?}");
    }
    Ok(())
}

/// Evaluates queries about a target of which only the store knows.
fn check_queries(daemon: &Daemon) -> Result<()> {
    for (query, second, expected) in [
        ("count(many)", 10, 20_001.0),
        ("sum_over_time(clock[15m:5m])", 600, 300.0),
        (
            "sum_over_time(sum_over_time(clock[20s])[15m:5m])",
            600,
            590.0,
        ),
        ("sum_over_time(clock[15m:5m])", 710, 300.0),
        (
            "sum_over_time(sum_over_time(clock[20s])[15m:5m])",
            710,
            590.0,
        ),
        ("count_over_time(hourly[100m:10m])", 7200, 10.0),
        ("count_over_time(bursts[90m:5m])", 5400, 3.0),
        ("hourly", 5000, 3600.0),
        ("resets(moved_total[5m])", 200, 0.0),
        ("count_over_time(moved_total[5m])", 200, 12.0),
    ] {
        let request = Evaluate {
            query: query.into(),
            to: Some(at(second)),
            ..Evaluate::default()
        };
        // On a busy machine, the store can exceed its time limit.
        let response = eventually(query, || {
            let response = daemon.client().call(&request)?;
            ensure!(response.unanswered.is_empty(), "{response:?}");
            Ok(response)
        })?;
        let values = response.series.iter().map(|series| series.points[0].1);
        assert_eq!(Vec::from_iter(values), [expected], "{query}: {response:?}");
    }
    Ok(())
}

fn bits(points: &[(Timestamp, f64)]) -> Vec<(Timestamp, u64)> {
    points
        .iter()
        .map(|(time, value)| (*time, value.to_bits()))
        .collect()
}

async fn write(store: &dyn Store, keys: Vec<SeriesKey>, points: &[(Timestamp, f64)]) -> Result<()> {
    let series = keys.into_iter().map(|key| RawSeries {
        key,
        unit: Unit::None,
        kind: Kind::Gauge,
        points: points.into(),
        recorder: RecorderId::default(),
    });
    let page = LogPage {
        series: series.collect(),
        ..LogPage::default()
    };
    store.write(&page).await?;
    Ok(())
}

/// Returns a query for the raw samples that the tests write.
fn query(selector: Selector) -> ReadArchive {
    ReadArchive {
        selectors: vec![selector],
        from: at(0),
        to: at(100),
        ..ReadArchive::default()
    }
}

pub(super) fn page() -> LogPage {
    let series = ["a", "b"].map(|shard| RawSeries {
        key: SeriesKey {
            target: "old".into(),
            metric: "app.queue_size".into(),
            labels: [("shard", shard), ("note", AWKWARD)].into(),
        },
        unit: Unit::Bytes,
        kind: Kind::Counter,
        points: vec![
            (at(0), 0.1 + 0.2),
            (at(1), 8.0),
            (at(2), -1.0),
            (at(3), 2.0),
            (at(61), 1e300),
        ],
        recorder: RecorderId::default(),
    });
    let events =
        [(1, "member.down"), (2, "member.alive"), (3, "alert.firing")].map(|(second, kind)| {
            JournalEvent {
                time: at(second),
                kind: kind.into(),
                node: "old".into(),
                message: AWKWARD.into(),
                data: serde_json::json!({"note": AWKWARD}),
            }
        });
    LogPage {
        series: series.into(),
        events: events.into(),
        ..LogPage::default()
    }
}

/// Returns a time relative to the start of a minute.
fn at(second: i64) -> Timestamp {
    Timestamp((1_500_000_000 + second) * 1_000_000)
}
