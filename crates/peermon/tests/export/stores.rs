//! One test suite for every store.

use super::fixture::{await_copy, block_on, command, daemon, get, history, isolated, outage};
use anyhow::{Result, ensure};
use peermon_api::JournalEvent;
use peermon_api::archive::{ArchivedBucket, LogPage, RawSeries, ReadArchive, ReadArchivedEvents};
use peermon_api::history::HistorySource;
use peermon_backends::{Access, Endpoint, Store, read};
use peermon_model::{Kind, MatchOperator, Selector, SeriesKey, Timestamp, Unit, float};
use peermon_testbed::{Process, TestDir, clickhouse, eventually, require_program};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const POSTGRES_URL: &str = "postgres://me:s3%40cret@127.0.0.1/postgres";
/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65534;
/// Text that needs escaping.
const AWKWARD: &str = "it's \"ü\"\\\t%";

#[test]
#[ignore = "system: needs the database and network namespaces"]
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
#[ignore = "system: needs the database and network namespaces"]
fn two_clickhouse_shards_pass_the_store_suite() -> Result<()> {
    if require_program("clickhouse-server", "clickhouse-server").is_none() {
        return Ok(());
    }
    isolated(move |directory| {
        let _first = clickhouse::start_shard(directory.path(), 0)?;
        let mut second = clickhouse::start_shard(directory.path(), 1)?;
        check_store(directory, clickhouse::URL, &mut second)?;

        for port in [8123, 8124] {
            let count = get(
                port,
                "/",
                &[("query", "SELECT count() FROM metrics.points_local")],
            )?;
            ensure!(count.trim() != "0", "the shard on port {port} is empty");
        }
        check_reader("clickhouse://reader@127.0.0.1/metrics")
    })
}

fn open_store(url: &str, access: Access) -> Result<Arc<dyn Store>> {
    Ok(peermon_backends::store(
        Endpoint::new(url.parse()?, None),
        access,
    )?)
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

fn check_store(directory: &TestDir, url: &str, server: &mut Process) -> Result<()> {
    let open = || open_store(url, Access::ReadWrite);
    eventually("the first write", || {
        block_on(async { Ok(open()?.write(&page()).await.map(drop)?) })
    })?;
    block_on(check_round_trip(&*open()?))?;
    block_on(check_special_values(&*open()?))?;
    block_on(check_selectors(&*open()?))?;

    // `member` has no credentials. The repository node writes and reads for it.
    let config = format!("[[export]]\nstore = '{url}'\nnodes = 'all'\ninterval = '1s'");
    let mut repository = daemon(directory, 0, &config)?;
    let member = daemon(directory, 1, "")?;
    let archived = || history(&member, HistorySource::Archive);
    await_copy(&member, Timestamp(0), archived)?;
    await_copy(&member, outage(server, &mut repository)?, archived)
}

async fn check_round_trip(store: &dyn Store) -> Result<()> {
    // This is the second write of the same page.
    let page = page();
    store.write(&page).await?;

    let mut query = query("app.*{shard=a}".parse()?);
    let found = read(store, &query).await?;
    let points: Vec<_> = found
        .iter()
        .flat_map(|s| &s.buckets)
        .map(|b| (b.time, b.last))
        .collect();
    assert_eq!(points, page.series[0].points);
    assert_eq!(
        (&found[0].key, found[0].unit, found[0].kind),
        (&page.series[0].key, Unit::Bytes, Kind::Counter)
    );

    query.from = at(1);
    query.to = at(61);
    query.step = Duration::from_mins(1);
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
    let buckets = read(store, &query).await?.remove(0).buckets;
    let expected = points
        .iter()
        .map(|&(t, v)| (t, v.to_bits(), u64::from(!float::is_stale(v))));
    assert_eq!(
        Vec::from_iter(buckets.iter().map(|b| (b.time, b.last.to_bits(), b.count))),
        Vec::from_iter(expected)
    );

    query.step = Duration::from_secs(1);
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
    // There are more of these than a query may return.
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

async fn write(store: &dyn Store, keys: Vec<SeriesKey>, points: &[(Timestamp, f64)]) -> Result<()> {
    let series = keys.into_iter().map(|key| RawSeries {
        key,
        unit: Unit::None,
        kind: Kind::Gauge,
        points: points.into(),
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
        targets: Vec::new(),
        from: at(0),
        to: at(100),
        step: Duration::ZERO,
    }
}

fn page() -> LogPage {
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
