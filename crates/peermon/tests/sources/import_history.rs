//! `peermon import --history`, whose result must answer queries like the Prometheus it came from.

use super::PROGRAM;
use super::jobs::{serve, start_prometheus};
use anyhow::{Context, Result, ensure};
use peermon_api::ConnectionExt;
use peermon_history::import::api::ImportStateQuery;
use peermon_testbed::{
    LoopbackCluster, combined_output, eventually, find_program, free_address, require_program,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

const HOUR: i64 = 3600;

#[test]
#[ignore = "system: needs Prometheus"]
fn interrupted_and_repeated_imports_give_the_answers_of_prometheus() -> Result<()> {
    if require_program("prometheus", "prometheus").is_none() {
        return Ok(());
    }
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.has_http = true;
    lab.start("")?;
    lab.start("")?;
    // The import takes it in three periods, which meet at multiples of six hours.
    let end = now() / (6 * HOUR) * 6 * HOUR - 11 * HOUR;
    let period = end - 8 * HOUR..end;
    backfill(&lab, &period)?;
    let config = json!({"global": {"external_labels": {"site": "a", "replica": "1"}}});
    let prometheus = start_prometheus(&mut lab, &config)?;
    let import = format!("import --origin lab --history {prometheus}");

    let estimate = lab.json(1, &format!("{import} --dry-run"))?;
    ensure!(estimate["fits"] == true && estimate["imported"].is_null());

    // The connection fails once the node has saved a period, and then the daemon crashes.
    let client = lab.daemons[1].client();
    let proxy = proxy(prometheus, move || {
        let state = client.call(&ImportStateQuery {
            origin: "lab".into(),
        });
        state.is_ok_and(|state| !state.imported.is_empty())
    })?;
    let line = format!("import --origin lab --history http://ann:secret@{proxy}");
    let error = lab.run(1, &line).err().context("no interruption")?;
    ensure!(error.to_string().contains("again to resume"), "{error}");
    lab.daemons[1].kill()?;
    lab.daemons[1].restart()?;
    lab.shows(1, "nodes", "n0 alive")?;
    lab.shows(0, "nodes", "n1 alive")?;

    let resumed = lab.json(1, &import)?;
    let missing = resumed["missing_seconds"].as_i64().context("no seconds")?;
    ensure!((HOUR / 2..=7 * HOUR).contains(&missing), "{resumed}");
    let samples = |value: &Value| value.as_f64().unwrap_or_default();
    let ratio = samples(&resumed["estimated_samples"]) / samples(&resumed["imported"]["samples"]);
    ensure!((0.9..1.1).contains(&ratio), "{resumed}");
    let queries = [
        r#"{job="odd"}"#,
        r#"timestamp(values{job="odd"})"#,
        "sum(count_over_time(noise[10m500ms]))",
        "rate(requests_total[5m])",
        r#"{__name__=~"site:.*|ALERTS|placed"}"#,
        "node_load1",
        "sum_over_time(up[10m500ms])",
    ];
    let compare_all = |lab: &LoopbackCluster, daemon| {
        let range = period.start - 600..period.end + 600;
        queries
            .iter()
            .try_for_each(|query| compare(lab, daemon, prometheus, query, &range, 97.0))
    };
    compare_all(&lab, 0)?;
    compare_all(&lab, 1)?;

    // The same samples again: on this node, on another, and under another name.
    ensure!(lab.json(1, &import)?["imported"]["samples"] == 0);
    let part = format!("--until {} --last 30m", period.end - 2 * HOUR);
    lab.run(0, &format!("{import} {part}"))?;
    lab.run(1, &format!("import --history {prometheus} {part}"))?;
    compare_all(&lab, 0)?;

    lab.daemons[1].kill()?;
    eventually("the answers from the copy", || compare_all(&lab, 0))?;

    let spec = lab
        .spec()?
        .with_config("history.retention = { raw = '1h' }");
    lab.launch(PROGRAM.as_ref(), spec)?;
    lab.shows(2, "nodes", "n2")?;
    let error = lab.run(2, &format!("{import} {part}")).err();
    let error = error.context("no refusal")?.to_string();
    ensure!(error.contains("raise history.retention.raw"), "{error}");
    let accepted = lab.json(2, &format!("{import} {part} --allow-rollups"))?;
    ensure!(accepted["missing_seconds"] == 1800, "{accepted}");
    Ok(())
}

#[test]
#[ignore = "system: needs Prometheus"]
fn target_that_both_scraped_counts_once() -> Result<()> {
    if require_program("prometheus", "prometheus").is_none() {
        return Ok(());
    }
    let scrapes = AtomicU64::new(0);
    let exporter = serve(move |request| {
        let count = scrapes.fetch_add(1, Ordering::Relaxed);
        // Only Prometheus gets series that end. They would remain without their staleness markers.
        let turn = format!("turn{{of=\"{}\"}} NaN\n", count / 4);
        let is_prometheus = request.contains("User-Agent: Prometheus");
        format!(
            "scrapes_total {count}\n{}",
            if is_prometheus { &turn } else { "" }
        )
    })?;
    let mut lab = LoopbackCluster::new(PROGRAM)?;
    lab.has_http = true;
    let job = json!({"job_name": "both", "static_configs": [{"targets": [exporter]}]});
    let config = json!({"global": {"scrape_interval": "1s"}, "scrape_configs": [job]});
    let prometheus = start_prometheus(&mut lab, &config)?;
    lab.start("")?;
    lab.start("")?;
    let path = lab.write("prometheus.yml", &config.to_string())?;
    lab.run(0, &format!("import {path}"))?;

    lab.run(
        0,
        "alert rule add long-past --when count_over_time(turn[1h])>0",
    )?;

    let own = format!("{}/prometheus", http(&lab, 0)?);
    for server in [&prometheus.to_string(), &own] {
        eventually("five scrapes", || {
            let query = "count_over_time(scrapes_total[1m]) >= 5";
            ensure!(!ask(server, query, &(now() - 1..now()), 1.0)?.is_empty());
            Ok(())
        })?;
    }

    // The first import is on the node that does not poll the target.
    let poller = usize::from(lab.json(0, "source targets")?[0]["node"] == "n1");
    let until = now();
    for importer in [1 - poller, poller] {
        let line = format!("import --history {prometheus} --until {until}");
        let from = lab.json(importer, &line)?["from"].as_i64();
        let range = from.context("no start")? + 2..until - 1;
        for daemon in 0..2 {
            for query in [
                "scrapes_total",
                "count_over_time(scrapes_total[1500ms])",
                "turn",
            ] {
                compare(&lab, daemon, prometheus, query, &range, 0.3)?;
                let instant = range.end - 1..range.end - 1;
                compare(&lab, daemon, prometheus, query, &instant, 1.0)?;
            }
        }
    }

    eventually("the rule that needs the import", || {
        ensure!(lab.run(0, "alert list")?.contains("long-past"));
        Ok(())
    })?;
    eventually("peermon's samples after the import", || {
        let query = format!("timestamp(scrapes_total) > {until}");
        ensure!(!ask(&own, &query, &(now()..now()), 1.0)?.is_empty());
        Ok(())
    })
}

fn now() -> i64 {
    peermon_runtime::now().as_millis() / 1000
}

fn http(lab: &LoopbackCluster, daemon: usize) -> Result<SocketAddr> {
    lab.daemons[daemon].spec().http.context("no HTTP address")
}

/// Writes blocks for the Unix seconds of `period` to the directory that Prometheus will use.
fn backfill(lab: &LoopbackCluster, period: &Range<i64>) -> Result<()> {
    let mut text = String::new();
    let mut add = |series: &str, pauses: &[i64], value: &dyn Fn(i64) -> String| {
        let mut time = period.start * 1000;
        for (index, pause) in (0..).zip(pauses.iter().cycle()) {
            let (second, milli) = (time / 1000, time % 1000);
            writeln!(text, "{series} {} {second}.{milli:03}", value(index)).ok();
            time += pause;
            if time >= period.end * 1000 {
                break;
            }
        }
    };
    let one = |_: i64| "1".to_string();

    // These need several requests for each period.
    for number in 0..130 {
        let series = format!(
            r#"noise{{job="app",instance="h{}:80",n="{number}"}}"#,
            number % 7
        );
        add(&series, &[15_000], &|i| {
            ((i + number) as f64).sin().to_string()
        });
    }
    // The pauses need each of the widths that a chunk has for times.
    let pauses = [
        15_000, 15_003, 23_195, 15_003, 70_000, 5, 290_000, 1_000_000, 9, 15_000,
    ];
    let values = ["1", "1", "NaN", "+Inf", "-1e300", "0.1", "-Inf"];
    let odd = |i: i64| values[i as usize % values.len()].to_string();
    let pauses = [&[15_000; 40][..], &pauses].concat();
    add(r#"values{job="odd",instance="h1:80"}"#, &pauses, &odd);
    add(r#"values_without_instance{job="odd"}"#, &[30_000], &odd);
    let counter = |i: i64| (i % 500 * 3).to_string();
    add(
        r#"requests_total{job="app",instance="h1:80"}"#,
        &[15_001],
        &counter,
    );
    add("site:requests:sum", &[60_000], &counter);
    add(
        r#"ALERTS{alertname="Down",alertstate="firing"}"#,
        &[60_000],
        &one,
    );
    for labels in [r#"site="a""#, r#"site="b""#, r#"rack="1""#] {
        add(&format!("placed{{{labels}}}"), &[60_000], &one);
    }
    for member in ["n0", "n1"] {
        let labels = format!(r#"{{job="node",instance="{member}"}}"#);
        add(&format!("up{labels}"), &[60_000], &one);
        add(&format!("node_load1{labels}"), &[60_000], &counter);
    }

    let input = lab.write("samples.txt", &(text + "# EOF\n"))?;
    let mut promtool = Command::new(find_program("promtool")?);
    promtool.args(["tsdb", "create-blocks-from", "openmetrics"]);
    combined_output(promtool.args([input, lab.path("prometheus/data")])).map(drop)
}

/// Forwards connections that have the expected password, and cuts them while `is_cut` is true.
fn proxy(
    server: SocketAddr,
    is_cut: impl Fn() -> bool + Clone + Send + 'static,
) -> Result<SocketAddr> {
    let listener = TcpListener::bind(free_address()?)?;
    let address = listener.local_addr()?;
    let forward = move |mut client: TcpStream| -> Result<()> {
        let mut buffer = vec![0; 1 << 16];
        let length = client.peek(&mut buffer)?;
        ensure!(String::from_utf8_lossy(&buffer[..length]).contains("Basic YW5uOnNlY3JldA=="));

        let mut server = TcpStream::connect(server)?;
        let (mut requests, mut upstream) = (client.try_clone()?, server.try_clone()?);
        std::thread::spawn(move || std::io::copy(&mut requests, &mut upstream));
        loop {
            let length = server.read(&mut buffer)?;
            if length == 0 || is_cut() {
                client.write_all(&buffer[..length / 2])?;
                return Ok(client.shutdown(Shutdown::Both)?);
            }
            client.write_all(&buffer[..length])?;
        }
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let forward = forward.clone();
            std::thread::spawn(move || forward(client));
        }
    });
    Ok(address)
}

/// The times and values of each series, by its labels.
type Answer = BTreeMap<String, Vec<(f64, String)>>;

/// Fails unless a daemon and Prometheus give the same answer, which must have a series.
fn compare(
    lab: &LoopbackCluster,
    daemon: usize,
    prometheus: SocketAddr,
    query: &str,
    range: &Range<i64>,
    step: f64,
) -> Result<()> {
    // In Prometheus 2, a range includes its start.
    let inclusive = query.replace("500ms]", "499ms]");
    let expected = ask(&prometheus.to_string(), &inclusive, range, step)?;
    let found = ask(
        &format!("{}/prometheus", http(lab, daemon)?),
        query,
        range,
        step,
    )?;
    ensure!(!expected.is_empty(), "Prometheus has nothing for {query}");
    ensure!(
        found.keys().eq(expected.keys()),
        "{query} on n{daemon} has {:?} instead of {:?}",
        found.keys(),
        expected.keys()
    );
    for (labels, expected) in &expected {
        let found = &found[labels];
        let difference = found.iter().zip(expected).find(|(a, b)| a != b);
        ensure!(
            found == expected,
            "{query} on n{daemon} has {} points of {labels} instead of {}: {difference:?}",
            found.len(),
            expected.len()
        );
    }
    Ok(())
}

/// Runs a range query. Values are rounded to 12 digits.
fn ask(server: &str, query: &str, range: &Range<i64>, step: f64) -> Result<Answer> {
    let client = reqwest::blocking::Client::builder()
        .tls_backend_preconfigured(peermon_outbound::http::tls_config())
        .no_proxy()
        .build()?;
    let request = client.get(format!("http://{server}/api/v1/query_range"));
    let request = request.query(&[("query", query), ("step", &step.to_string())]);
    let request = request.query(&[("start", range.start), ("end", range.end)]);
    let body: Value = request.send()?.json()?;

    let mut answer = Answer::new();
    let result = body["data"]["result"].as_array();
    for series in result.with_context(|| format!("{query}: {body}"))? {
        let labels: BTreeMap<String, String> = serde_json::from_value(series["metric"].clone())?;
        let mut points: Vec<(f64, String)> = serde_json::from_value(series["values"].clone())?;
        for (_, value) in &mut points {
            *value = format!("{:.12e}", value.parse::<f64>()?);
        }
        answer.insert(format!("{labels:?}"), points);
    }
    Ok(answer)
}
