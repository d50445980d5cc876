//! Remote write, remote read, OTLP and the command writer.

use super::fixture::{
    METRIC, Points, await_copy, block_on, command, daemon, get, isolated, outage,
};
use anyhow::{Context, Result, ensure};
use peermon_api::archive::{LogPage, RawSeries, RecorderId};
use peermon_api::{ConnectionExt, GetStatus};
use peermon_backends::prometheus::RemoteWrite;
use peermon_backends::{Command, Endpoint, Otlp, Writer};
use peermon_model::{Escaping, Kind, SeriesKey, Timestamp, Unit, float};
use peermon_runtime::now;
use peermon_testbed::{
    Listen, Process, ReferenceServer, Signal, TestDir, eventually, python_environment,
    require_program,
};
use serde_json::{Value, json};
use std::path::Path;

#[test]
#[ignore = "system: needs Prometheus and network namespaces"]
fn prometheus_and_victoriametrics_get_every_sample_once() -> Result<()> {
    let programs = ["prometheus", "victoria-metrics"].map(|name| require_program(name, name));
    let [Some(_), Some(victoria)] = programs else {
        return Ok(());
    };
    isolated(move |directory| {
        let mut server = start_prometheus(directory, "")?;
        let options = "-loggerLevel=ERROR -search.latencyOffset=0s -search.disableCache \
                       -storageDataPath=victoria -httpListenAddr=127.0.0.1:8428";
        let mut victoria = Process::serve(command(&victoria, directory.path(), options), 8428)?;
        check_remote_write()?;

        let export = |port| {
            let url = format!("http://127.0.0.1:{port}/api/v1/write");
            format!("[[export]]\nname = 'p{port}'\nremote_write = '{url}'\ninterval = '1s'\n")
        };
        let mut nodes = [
            daemon(directory, 0, &export(9090))?,
            daemon(directory, 1, &export(8428))?,
        ];

        let copy = |port| {
            get(8428, "/internal/force_flush", &[])?;
            range(port, &format!("{METRIC}{{job='node'}}[5m]"))
        };
        await_copy(&nodes[0], Timestamp(0), || copy(9090))?;
        await_copy(&nodes[1], Timestamp(0), || copy(8428))?;
        outage(&mut server, &mut nodes[0])?;
        let end = outage(&mut victoria, &mut nodes[1])?;
        await_copy(&nodes[0], end, || copy(9090))?;
        await_copy(&nodes[1], end, || copy(8428))
    })
}

/// Checks what Prometheus holds after a collision, special values and a refusal.
fn check_remote_write() -> Result<()> {
    let endpoint = Endpoint::new("http://127.0.0.1:9090/api/v1/write".parse()?, None);
    let writer = RemoteWrite::new(endpoint, Escaping::default());
    let write = |series: Vec<RawSeries>| {
        let page = LogPage {
            series,
            ..LogPage::default()
        };
        block_on(async { Ok(writer.write(&page).await?) })
    };
    let start = Timestamp::from_millis(now().as_millis() - 10_000);

    let report = write(vec![
        series("a.b", start, &[f64::INFINITY]),
        series("a_b", start, &[1.0, f64::NAN]),
        series("ended", start, &[1.0, float::STALE]),
    ])?;
    ensure!(report.collisions.len() == 1 && report.rejection.is_none());
    // The sample of `a_b` is out of order, for which Prometheus refuses the whole request.
    let report = write(vec![
        series("a_b", start, &[5.0]),
        series("c.d", start, &[2.0]),
    ])?;
    ensure!(report.rejection.is_some_and(|r| r.samples == 1));

    let found = query(9090, "{job='app',instance='old',x_y='1'}")?;
    let found = found.iter().map(|series| {
        let name = series["metric"]["__name__"].as_str().unwrap_or_default();
        (name, series["value"][1].clone())
    });
    let expected = json!({"U__a_2e_b": "+Inf", "a_b": "NaN", "c_d": "2"});
    assert_eq!(Value::from_iter(found), expected);
    assert_eq!(range(9090, "ended[5m]")?, [(start, 1.0)]);
    Ok(())
}

#[test]
#[ignore = "system: needs Prometheus and network namespaces"]
fn remote_read_serves_any_node_under_the_scraped_names() -> Result<()> {
    if require_program("prometheus", "prometheus").is_none() {
        return Ok(());
    }
    isolated(move |directory| {
        let files = directory.path().join("text");
        std::fs::create_dir(&files)?;
        std::fs::write(files.join("a.prom"), "{\"app.queue\",\"x.y\"=\"1\"} +Inf\n")?;
        let source = format!(
            "[[source]]\nkind = 'textfile'\ntarget = '{}'\ninterval = '1s'",
            files.display()
        );
        let nodes = [daemon(directory, 0, "")?, daemon(directory, 1, &source)?];
        let config =
            "{remote_read: [{url: 'http://127.0.0.1:9000/api/v1/read', read_recent: true}],
            scrape_configs: [{job_name: scraped, scrape_interval: 2s,
                              static_configs: [{targets: ['127.0.0.1:9001']}]}]}";
        let _server = start_prometheus(directory, config)?;
        for matcher in ["='n1'", "=~'.1'", "!='n0'", "!~'.0'"] {
            let selector = format!("{METRIC}{{job='node',instance{matcher}}}[5m]");
            await_copy(&nodes[1], Timestamp(0), || range(9090, &selector))?;
        }
        ensure!(query(9090, "peermon_absent or node_load1{instance='other:9100'}")?.is_empty());

        // Prometheus 2 discards a result that has a dotted name, which `query` would report.
        let (name, label, label_matcher) = match ReferenceServer::prometheus_version()? {
            2 => ("U__app_2e_queue", "U__x_2e_y", "U__x_2e_y='1'"),
            _ => ("app.queue", "x.y", "'x.y'='1'"),
        };
        let name_matcher = format!("__name__='{name}'");
        for matchers in ["", "__name__='app.queue'", &name_matcher, label_matcher] {
            eventually("the dotted series", || {
                let found = query(9090, &format!("{{instance='n1',{matchers}}} == Inf"))?;
                let mut labels = found.iter().map(|series| &series["metric"]);
                ensure!(
                    labels.any(|l| l["__name__"] == name && l[label] == "1"),
                    "{matchers}: {found:?}"
                );
                Ok(())
            })?;
        }

        eventually("equal names and labels", || {
            let labels = |selector| -> Result<Vec<Value>> {
                let mut series = query(9090, selector)?;
                for series in &mut series {
                    *series = series["metric"].take();
                    series["job"].take();
                    series["instance"].take();
                }
                Ok(series)
            };
            let scraped = labels("{job='scraped'}")?;
            let mut read = labels("{instance='n1',__name__=~'node_.*'}")?;
            ensure!(read.len() > 100, "only {} series", read.len());
            read.retain(|series| !scraped.contains(series));
            ensure!(read.is_empty(), "not in /metrics: {}", Value::from(read));
            Ok(())
        })
    })
}

#[test]
#[ignore = "system: needs network namespaces"]
fn otlp_and_command_writers_catch_up_after_failing() -> Result<()> {
    let Some(bin) = python_environment(&["opentelemetry-proto<2"]) else {
        return Ok(());
    };
    isolated(move |directory| {
        let path = directory.path();
        let shown = directory.path().display();
        std::fs::write(path.join("token"), "t0ken\n")?;
        let config = format!(
            "[[export]]
             otlp = 'http://127.0.0.1:4318/v1/metrics'
             secret_file = '{shown}/token'
             interval = '1s'
             [[export]]
             command = ['tee', '-a', '{shown}/later/command.jsonl']
             metrics = ['load.1']
             interval = '1s'"
        );
        let node = daemon(directory, 0, &config)?;
        eventually("both failures", || {
            let problems = format!("{:?}", node.client().call(&GetStatus {})?.problems);
            ensure!(
                problems.contains("refused") && problems.contains("tee:"),
                "{problems}"
            );
            Ok(())
        })?;

        let end = now();
        std::fs::create_dir(path.join("later"))?;
        let mut receiver = command(&bin.join("python"), path, "-c");
        receiver.arg(include_str!("otlp_receiver.py"));
        let _receiver = Process::serve(receiver, 4318)?;
        for file in ["otlp.jsonl", "later/command.jsonl"] {
            await_copy(&node, end, || {
                let lines = json_lines(&path.join(file))?.into_iter();
                let samples = lines.filter(|line| line["metric"] == METRIC && line["node"] == "n0");
                samples
                    .map(|line| point(&line["time"], &line["value"].to_string()))
                    .collect()
            })?;
        }
        check_special_values(path)?;

        let lines = json_lines(&path.join("otlp.jsonl"))?;
        ensure!(
            lines
                .iter()
                .any(|line| line["counter"] == true && line["labels"]["cpu"] == "0")
        );
        Ok(())
    })
}

/// Checks that names, times and special values reach the running OTLP receiver and a command.
fn check_special_values(path: &Path) -> Result<()> {
    let start = Timestamp::from_millis(1_500_000_000_125);
    let page = LogPage {
        series: vec![series(
            "a.b",
            start,
            &[f64::NAN, f64::NEG_INFINITY, float::STALE],
        )],
        ..LogPage::default()
    };
    let url = "http://127.0.0.1:4318/v1/metrics".parse()?;
    let otlp = Otlp(Endpoint::new(url, Some(path.join("token"))));
    let tee = Command(vec!["tee".into(), format!("{}/tee.jsonl", path.display())]);
    block_on(async {
        otlp.write(&page).await?;
        tee.write(&page).await?;
        Ok(())
    })?;

    for (file, job, labels) in [
        ("otlp.jsonl", json!("app"), json!({"x.y": "1"})),
        ("tee.jsonl", Value::Null, json!({"job": "app", "x.y": "1"})),
    ] {
        let mut lines = json_lines(&path.join(file))?;
        lines.retain(|line| line["node"] == "old" && line["metric"] == "a.b");
        let values = Value::from_iter(lines.iter().map(|line| line["value"].clone()));
        assert_eq!(values, json!(["NaN", "-Inf", "stale"]), "{file}");
        assert_eq!((&lines[0]["job"], &lines[0]["labels"]), (&job, &labels));
        assert_eq!(lines[0]["time"], json!(start));
    }
    Ok(())
}

/// Returns a series with one value per millisecond.
fn series(metric: &str, start: Timestamp, values: &[f64]) -> RawSeries {
    let times = (start.as_millis()..).map(Timestamp::from_millis);
    RawSeries {
        key: SeriesKey::received(
            "old",
            "app",
            metric.into(),
            [("x.y".into(), "1".into())].into(),
        ),
        unit: Unit::None,
        kind: Kind::Gauge,
        points: times.zip(values.iter().copied()).collect(),
        recorder: RecorderId::default(),
    }
}

/// Starts Prometheus on port 9090 of the test's network namespace.
pub(crate) fn start_prometheus(directory: &TestDir, config: &str) -> Result<Process> {
    let address = ([0, 0, 0, 0], 9090).into();
    let server = ReferenceServer::prometheus(
        Listen::At(address),
        directory.path(),
        config,
        &["--web.enable-remote-write-receiver"],
    )?;
    Ok(server.process.stop_with(Signal::INT))
}

/// Evaluates PromQL.
pub(crate) fn query(port: u16, expression: &str) -> Result<Vec<Value>> {
    let mut response: Value = get(port, "/api/v1/query", &[("query", expression)])?.parse()?;
    ensure!(response["warnings"].is_null(), "{response}");
    Ok(serde_json::from_value(response["data"]["result"].take())?)
}

/// Returns the samples of the only series that a range selector matches.
fn range(port: u16, selector: &str) -> Result<Points> {
    let series = query(port, selector)?;
    ensure!(series.len() == 1, "{selector} gave {series:?}");
    let values = series[0]["values"].as_array().context("no values")?;
    values
        .iter()
        .map(|pair| point(&pair[0], pair[1].as_str().unwrap_or_default()))
        .collect()
}

fn point(time: &Value, value: &str) -> Result<(Timestamp, f64)> {
    Ok((serde_json::from_value(time.clone())?, value.parse()?))
}

/// Reads the complete lines of a file that is being written.
fn json_lines(path: &Path) -> Result<Vec<Value>> {
    Ok(std::fs::read_to_string(path)?
        .lines()
        .map_while(|line| line.parse().ok())
        .collect())
}
