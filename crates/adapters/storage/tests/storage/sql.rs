use crate::{event, series};
use peermon_api::history::StoredEvents;
use peermon_model::{Kind, Timestamp, float};
use peermon_storage::SeriesData;
use peermon_storage::sql::{
    Deadline, EventScan, Events, Reserve, Scan, SeriesIter, SqlError, Tables, execute,
};
use peermon_timeseries::Bucket;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Serves several metrics with the values 0 to 9 at the times 0 to 9, `special` and `rollup`.
/// Reading `broken` fails, so a statement succeeds only if its condition on the metric reaches the
/// source.
fn source(scan: Scan) -> Result<SeriesIter, peermon_api::Error> {
    let Scan {
        selector, range, ..
    } = scan;
    let names = [
        "a.x",
        "b.x",
        "peermon_cpu_busy_ratio",
        "c*",
        "c*'\"é {",
        "special",
        "rollup",
        "broken",
    ]
    .into_iter()
    .filter(move |name| selector.matches_name(name));
    Ok(Box::new(names.map(move |name| {
        let mut buckets: Vec<_> = match name {
            "special" => [f64::INFINITY, f64::NAN, float::STALE]
                .into_iter()
                .zip(1001..)
                .map(|(value, time)| Bucket::sample(time, value))
                .collect(),
            "rollup" => {
                let mut rollup = Bucket::sample(1000, 1.0);
                rollup.merge(&Bucket::sample(2000, 2.0));
                vec![rollup, Bucket::sample(3000, 6.0)]
            }
            _ => (0..10)
                .map(|time| Bucket::sample(time * 1000, time as f64))
                .collect(),
        };
        buckets.retain(|bucket| range.contains(&Timestamp::from_millis(bucket.time)));
        let data = SeriesData {
            series: series(name, Kind::Gauge),
            buckets,
        };
        (name != "broken")
            .then_some(data)
            .ok_or(peermon_api::Error::Unavailable("unreadable".into()))
    })))
}

fn run(sql: &str, timeout: Duration) -> Result<Value, SqlError> {
    let unlimited: Reserve = Arc::new(|_| Ok(()));
    run_with(sql, timeout, &unlimited)
}

fn run_with(sql: &str, timeout: Duration, reserve: &Reserve) -> Result<Value, SqlError> {
    let events = vec![event(4, "member.down", json!({ "a": 1 }))];
    run_on(sql, timeout, reserve, Events::All(events))
}

fn run_on(
    sql: &str,
    timeout: Duration,
    reserve: &Reserve,
    events: Events,
) -> Result<Value, SqlError> {
    let deadline = Deadline {
        time: peermon_platform::clock::instant() + timeout,
        is_cancelled: Arc::new(|| false),
    };
    let tables = Tables {
        samples: Arc::new(source),
        nodes: Vec::new(),
        events,
    };
    Ok(json!(execute(sql, tables, &deadline, reserve)?.rows))
}

#[test]
fn conditions_reach_the_source_without_changing_the_result() {
    for (condition, sum) in [
        ("metric = 'a.x'", 45.0),
        ("metric = 'cpu.busy'", 45.0),
        ("metric IN ('cpu.busy', 'a.x', '', NULL)", 90.0),
        (
            "metric IN ('cpu.busy', 'a.x') AND metric LIKE 'peermon%'",
            45.0,
        ),
        (
            "metric IN ('cpu.busy', 'a.x') AND metric IN ('a.x', 'b.x')",
            45.0,
        ),
        (
            "time > 7 AND node = 'n1' AND (metric = 'cpu.busy' AND value > 8 OR metric = 'a.x')",
            26.0,
        ),
        ("metric = 'c*'", 45.0),
        ("metric = 'c*''\"é {'", 45.0),
        ("metric LIKE 'c*''%'", 45.0),
        ("metric IN ('a.x', 'b.x') AND time > 7", 34.0),
        ("metric LIKE '_.%' AND time <= 2.5", 6.0),
        ("metric GLOB 'a.*' AND time BETWEEN 3 AND 4", 7.0),
        (
            "(metric = 'a.x' AND time < 3) OR (metric = 'b.x' AND time > 7)",
            20.0,
        ),
        (
            "metric = 'a.x' AND time = (SELECT time FROM events, json_each(data))",
            4.0,
        ),
        (
            "metric = 'a.x' AND node = 'n1' AND labels ->> 'device' = 'sda'",
            45.0,
        ),
    ] {
        let sql = format!("SELECT sum(value) FROM samples WHERE {condition}");
        assert_eq!(
            run(&sql, Duration::from_mins(1)).expect(&sql),
            json!([[sum]]),
            "{sql}"
        );
    }
}

#[test]
fn rows_have_milliseconds_special_values_and_long_names() {
    for (sql, expected) in [
        (
            "SELECT time, value FROM samples WHERE metric = 'special'",
            json!([[1.001, "+Inf"], [1.002, null]]),
        ),
        (
            "SELECT time FROM samples WHERE metric = 'special' AND time = 1.002",
            json!([[1.002]]),
        ),
        (
            "SELECT count(*) FROM samples a JOIN samples b USING (node, time)
             WHERE a.metric = 'cpu.busy' AND b.metric = 'a.x'",
            json!([[10]]),
        ),
        (
            "SELECT DISTINCT metric FROM samples WHERE metric = 'cpu.busy'",
            json!([["peermon_cpu_busy_ratio"]]),
        ),
    ] {
        assert_eq!(run(sql, Duration::from_mins(1)).expect(sql), expected);
    }
}

#[test]
fn count_weights_rollups() {
    let sql = "SELECT avg(value), sum(value * count) / sum(count), max(count), min(count)
               FROM samples WHERE metric = 'rollup'";
    let result = run(sql, Duration::from_mins(1));
    assert_eq!(result.expect(sql), json!([[3.75, 3.0, 2, 1]]));
}

#[test]
fn writes_and_oversized_results_are_refused() {
    for (sql, expected) in [
        ("DELETE FROM samples", "read-only"),
        ("DROP TABLE events", "read-only"),
        ("ATTACH 'other.db' AS other", "read-only"),
        ("VACUUM INTO 'copy.db'", "read-only"),
        ("PRAGMA hard_heap_limit = 1", "read-only"),
        ("", "empty"),
        ("SELECT load_extension('x')", "not authorized"),
        ("SELECT UNHEX('41', ' ')", "not authorized"),
        ("SELECT json_patch('{}', '{}')", "not authorized"),
        ("SELECT zeroblob(1e9)", "too big"),
        ("SELECT * FROM samples", "unreadable"),
        (
            "WITH n AS (SELECT 1 UNION ALL SELECT 1 FROM n) SELECT zeroblob(1e5) FROM n",
            "LIMIT",
        ),
    ] {
        let error = run(sql, Duration::from_mins(1)).expect_err(sql).to_string();
        assert!(error.contains(expected), "{sql}: {error}");
    }
}

#[test]
fn trim_accepts_long_lists_of_characters() {
    let sql = "SELECT trim('äxbä', 'bä'), ltrim('aba', 'a'), rtrim(10.0, '0'), trim('a', NULL),
               trim(printf('%.*c', 100000, 'a'), printf('%.*c', 100000, 'b') || 'a')";
    assert_eq!(
        run(sql, Duration::from_mins(1)).expect(sql),
        json!([["x", "ba", "10.", null, ""]])
    );
}

#[test]
fn endless_statement_times_out() {
    let sql = "WITH n AS (SELECT 1 UNION ALL SELECT 1 FROM n) SELECT count(*) FROM n";
    assert!(matches!(
        run(sql, Duration::from_millis(50)),
        Err(SqlError::TimedOut)
    ));
}

/// Returns a statement that sorts `rows` values of `bytes` each.
fn sort(rows: usize, bytes: usize) -> String {
    format!(
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows})
         SELECT count(*) FROM (SELECT zeroblob({bytes}) || i FROM n GROUP BY 1)"
    )
}

#[test]
fn parse_tree_registers_and_temporary_files_are_limited() {
    let doubling = (0..14).map(|i| {
        let next = i + 1;
        format!(", t{next} AS (SELECT a FROM t{i} UNION ALL SELECT a FROM t{i})")
    });
    let parse_tree = format!(
        "WITH t0 AS (SELECT 1 IN ({}) a){} SELECT count(*) FROM t14",
        ["1"; 200].join(","),
        String::from_iter(doubling)
    );
    let values = (0..300).map(|i| format!("zeroblob(100{i:03}) || ''"));
    let registers = format!("SELECT max({}) IS NULL", Vec::from_iter(values).join(","));

    for (sql, expected) in [
        (parse_tree, "memory limit"),
        (registers, "memory limit"),
        (sort(5000, 60_000), "temporary files"),
    ] {
        let error = run(&sql, Duration::from_mins(1)).expect_err(expected);
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn sort_can_be_larger_than_the_heap() {
    let result = run(&sort(20_000, 1000), Duration::from_mins(1));
    assert_eq!(result.expect("a result"), json!([[20_000]]));
}

#[test]
fn refused_memory_is_an_error_wherever_it_is_needed() {
    let sql = "SELECT zeroblob(120000), zeroblob(120001), zeroblob(120002) FROM samples
               WHERE metric = 'a.x' AND node != zeroblob(120000) AND time < 2";
    for granted in 0.. {
        let requests = AtomicUsize::new(0);
        let reserve: Reserve = Arc::new(move |_| {
            let is_granted = requests.fetch_add(1, Ordering::Relaxed) < granted;
            let refusal = peermon_api::Error::TooMany("no memory".into());
            is_granted.then_some(()).ok_or(refusal)
        });
        match run_with(sql, Duration::from_mins(1), &reserve) {
            Ok(_) => return assert!(granted > 2),
            Err(error) => assert!(matches!(error, SqlError::Refused(_)), "{error}"),
        }
    }
}

#[test]
fn statement_on_too_many_events_is_right_or_fails() {
    let kind = |time| if time % 25 == 0 { "rare" } else { "common" };
    let all = Vec::from_iter((0..100).map(|time| event(time, kind(time), json!({}))));
    let stored = all.clone();
    let newest_ten = Arc::new(move |scan: EventScan| {
        let mut events = stored.clone();
        events.retain(|one| scan.range.contains(&one.time) && one.kind.starts_with(&scan.kind));
        let excess = events.drain(..events.len().saturating_sub(10)).count();
        Ok(StoredEvents {
            events,
            truncated: excess > 0,
            unanswered: Vec::new(),
        })
    });
    let unlimited: Reserve = Arc::new(|_| Ok(()));
    let run = |sql, events| run_on(sql, Duration::from_mins(1), &unlimited, events);

    for sql in [
        "SELECT * FROM events WHERE kind = 'rare'",
        "SELECT time FROM events WHERE time BETWEEN 20 AND 25",
        "SELECT count(*) FROM events WHERE time < 3 OR kind = 'rare'",
        "SELECT time FROM events ORDER BY time DESC LIMIT 5",
        "SELECT time FROM events WHERE kind IN ('rare', 'common') AND time BETWEEN 72 AND 76 ORDER BY time DESC LIMIT 3",
        "SELECT count(*) FROM events a JOIN events b ON b.time = a.time + 1 WHERE a.kind = 'rare'",
    ] {
        let expected = run(sql, Events::All(all.clone())).expect(sql);
        let result = run(sql, Events::Many(newest_ten.clone()));
        assert_eq!(result.expect(sql), expected, "{sql}");
    }
    for sql in [
        "SELECT count(*) FROM events",
        "SELECT min(time) FROM events WHERE kind = 'common'",
        "SELECT time FROM events LIMIT 1",
        "SELECT time FROM events ORDER BY time DESC LIMIT 11",
    ] {
        let error = run(sql, Events::Many(newest_ten.clone())).expect_err(sql);
        assert!(error.to_string().contains("too many events"), "{error}");
    }
}
