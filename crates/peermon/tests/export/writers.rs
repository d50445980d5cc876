//! Remote write, remote read, OTLP and the command writer.

use crate::rig::{
    METRIC, Points, Server, await_copy, command, daemon, get, isolated, outage, until,
};
use anyhow::{Context, Result, ensure};
use peermon_api::Service;
use peermon_model::Timestamp;
use peermon_runtime::now;
use peermon_testbed::{TestDir, python_environment, require_program};
use serde_json::Value;
use std::path::Path;

#[test]
fn prometheus_and_victoriametrics_get_every_sample_once() -> Result<()> {
    let programs = ["prometheus", "victoria-metrics"].map(|name| require_program(name, name));
    let [Some(prometheus), Some(victoria)] = programs else {
        return Ok(());
    };
    isolated(move |directory| {
        let mut server = start_prometheus(&prometheus, directory, "")?;
        let options = "-loggerLevel=ERROR -search.latencyOffset=0s -search.disableCache \
                       -storageDataPath=victoria -httpListenAddr=127.0.0.1:8428";
        let mut victoria = Server::start(command(&victoria, directory.path(), options), 8428)?;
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
            range(port, "node_load1{job='peermon'}[5m]")
        };
        await_copy(&nodes[0], Timestamp(0), || copy(9090))?;
        await_copy(&nodes[1], Timestamp(0), || copy(8428))?;
        outage(&mut server, &mut nodes[0])?;
        let end = outage(&mut victoria, &mut nodes[1])?;
        await_copy(&nodes[0], end, || copy(9090))?;
        await_copy(&nodes[1], end, || copy(8428))
    })
}

#[test]
fn remote_read_serves_any_node_under_the_scraped_names() -> Result<()> {
    let Some(prometheus) = require_program("prometheus", "prometheus") else {
        return Ok(());
    };
    isolated(move |directory| {
        let nodes = [daemon(directory, 0, "")?, daemon(directory, 1, "")?];
        let config =
            "{remote_read: [{url: 'http://127.0.0.1:9000/api/v1/read', read_recent: true}],
            scrape_configs: [{job_name: scraped, scrape_interval: 2s,
                              static_configs: [{targets: ['127.0.0.1:9001']}]}]}";
        let _server = start_prometheus(&prometheus, directory, config)?;
        for matcher in ["='n1'", "=~'.1'", "!='n0'", "!~'.0'"] {
            let selector = format!("node_load1{{job='peermon',instance{matcher}}}[5m]");
            await_copy(&nodes[1], Timestamp(0), || range(9090, &selector))?;
        }
        ensure!(query(9090, "peermon_absent or node_load1{instance='other:9100'}")?.is_empty());

        until("equal names and labels", || {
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
fn otlp_and_command_writers_catch_up_after_failing() -> Result<()> {
    let Some(bin) = python_environment(&["opentelemetry-proto<2"]) else {
        return Ok(());
    };
    isolated(move |directory| {
        let (path, shown) = (directory.path(), directory.path().display());
        std::fs::write(path.join("token"), "t0ken\n")?;
        let config = format!(
            "[[export]]
             otlp = 'http://127.0.0.1:4318/v1/metrics'
             secret_file = '{shown}/token'
             interval = '1s'
             [[export]]
             command = ['tee', '-a', '{shown}/later/command.jsonl']
             metrics = ['load.*']
             interval = '1s'"
        );
        let node = daemon(directory, 0, &config)?;
        until("both failures", || {
            let problems = format!("{:?}", node.client().status()?.problems);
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
        let _receiver = Server::start(receiver, 4318)?;
        for file in ["otlp.jsonl", "later/command.jsonl"] {
            await_copy(&node, end, || {
                let lines = json_lines(&path.join(file))?.into_iter();
                let samples = lines.filter(|line| line["metric"] == METRIC && line["node"] == "n0");
                samples
                    .map(|line| point(&line["time"], &line["value"].to_string()))
                    .collect()
            })?;
        }
        let lines = json_lines(&path.join("otlp.jsonl"))?;
        ensure!(
            lines
                .iter()
                .any(|line| line["counter"] == true && line["labels"]["cpu"] == "0")
        );
        Ok(())
    })
}

fn start_prometheus(program: &Path, directory: &TestDir, config: &str) -> Result<Server> {
    std::fs::write(directory.path().join("prometheus.yml"), config)?;
    let options = "--config.file=prometheus.yml --storage.tsdb.path=prometheus --log.level=warn \
                   --web.enable-remote-write-receiver";
    Server::start(command(program, directory.path(), options), 9090)
}

/// Evaluates PromQL.
fn query(port: u16, expression: &str) -> Result<Vec<Value>> {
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
