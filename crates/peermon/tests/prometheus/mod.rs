//! Checks both metrics endpoints and the query API with Prometheus and `promtool`.

mod api;
mod grafana;
mod node_exporter;

use anyhow::{Context, Result, ensure};
use peermon_api::{ConnectionExt, GetStatus, NodesQuery};
use peermon_testbed::{
    Daemon, DaemonSpec, Listen, ReferenceServer, TestDir, free_address, require_program, wait_for,
};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Generous enough for a heavily loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);
const ENDPOINTS: &[&str] = &["/metrics", "/metrics/cluster"];

/// Sends an HTTP/1.0 GET and returns the head and body of a 200 response.
fn get(address: SocketAddr, path: &str) -> Result<(String, String), String> {
    get_as(address, path, "*/*")
}

/// Like [`get`], with an `Accept` header.
fn get_as(address: SocketAddr, path: &str, accept: &str) -> Result<(String, String), String> {
    let mut response = String::new();
    let mut stream = TcpStream::connect(address).map_err(|e| format!("{address}: {e}"))?;
    let headers = format!("Host: {address}\r\nAccept: {accept}\r\n");
    write!(stream, "GET {path} HTTP/1.0\r\n{headers}\r\n").map_err(|e| e.to_string())?;
    stream
        .read_to_string(&mut response)
        .map_err(|e| e.to_string())?;
    let (head, body) = response
        .split_once("\r\n\r\n")
        .ok_or("malformed HTTP response")?;
    if head.lines().next().is_some_and(|l| l.contains(" 200 ")) {
        Ok((head.into(), body.into()))
    } else {
        Err(head.into())
    }
}

fn start_daemon(directory: &TestDir, flags: Vec<String>) -> Result<(Daemon, SocketAddr)> {
    let http = free_address()?;
    let spec = DaemonSpec::loopback("scraped")?
        .with_http(http)
        .with_flags(flags);

    let daemon = Daemon::start(
        Path::new(env!("CARGO_BIN_EXE_peermon")),
        None,
        directory,
        spec,
    )?;
    wait_for("the daemon's first vitals", TIMEOUT, || {
        let nodes = daemon
            .client()
            .call(&NodesQuery::default())
            .map_err(|e| e.to_string())?;
        if nodes.iter().any(|n| n.vitals.len() > 3) {
            Ok(())
        } else {
            Err(format!("{nodes:?}"))
        }
    })?;
    Ok((daemon, http))
}

/// Runs `test` against a daemon, or skips it if `program` is missing.
///
/// Panics while the daemon is still in scope, so that its log is printed on drop.
fn with_program(program: &str, package: &str, test: fn(&Path, &TestDir, SocketAddr) -> Result<()>) {
    let Some(path) = require_program(program, package) else {
        return;
    };

    let directory = TestDir::new().expect("a directory");
    let (_daemon, http) = start_daemon(&directory, Vec::new()).expect("a daemon");
    if let Err(e) = test(&path, &directory, http) {
        panic!("{e:#}");
    }
}

#[test]
fn names_are_escaped_as_the_scraper_asks() -> Result<()> {
    let directory = TestDir::new()?;
    let (daemon, http) = start_daemon(&directory, Vec::new())?;
    for name in ["queue.size", "queue_size"] {
        let mut push = Command::new(env!("CARGO_BIN_EXE_peermon"));
        push.arg("--api").arg(daemon.socket());
        ensure!(push.args(["push", name, "7"]).status()?.success());
    }

    let paths = ["/metrics", "/api/v1/nodes/scraped/metrics"];
    let utf8 = "application/openmetrics-text; version=1.0.0; charset=utf-8; escaping=allow-utf-8";
    for path in paths {
        let (head, body) = get_as(http, path, utf8).map_err(anyhow::Error::msg)?;
        ensure!(head.contains(utf8), "{head}");
        ensure!(body.contains("\n{\"queue.size\"} 7\n"), "{body}");
    }
    ensure!(
        !daemon
            .client()
            .call(&GetStatus {})?
            .problems
            .contains_key("metrics")
    );

    for path in paths {
        let (_, body) = get(http, path).map_err(anyhow::Error::msg)?;
        ensure!(body.contains("\nU__queue_2e_size 7\n"), "{body}");
        ensure!(body.contains("\nqueue_size 7\n"), "{body}");
    }
    ensure!(daemon.client().call(&GetStatus {})?.problems["metrics"].contains("queue.size"));

    wait_for("the daemon's counters", TIMEOUT, || {
        let (_, body) = get(http, "/metrics")?;
        let counters = [
            "\npeermon_metrics_collisions_total ",
            "\npeermon_http_requests_total ",
        ];
        let is_complete = counters.iter().all(|name| body.contains(name));
        is_complete.then_some(()).ok_or(body)
    })?;
    Ok(())
}

#[test]
#[ignore = "system: needs Prometheus"]
fn promtool_reports_no_problems() {
    with_program("promtool", "prometheus", |promtool, _, http| {
        for endpoint in ENDPOINTS {
            let (_, text) = get(http, endpoint).map_err(anyhow::Error::msg)?;
            ensure!(
                text.lines().count() > 10,
                "{endpoint} has too few lines: {text}"
            );

            let mut check = Command::new(promtool)
                .args(["check", "metrics"])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .context("running promtool")?;
            check
                .stdin
                .take()
                .context("stdin is piped")?
                .write_all(text.as_bytes())
                .context("writing to promtool")?;
            let out = check.wait_with_output().context("waiting for promtool")?;
            let output = format!(
                "{}{}",
                String::from_utf8_lossy(&out.stdout),
                String::from_utf8_lossy(&out.stderr)
            );

            // node_exporter's own names break two conventions, but dashboards depend on them.
            let is_inherited = |l: &&str| {
                l.starts_with("node_")
                    && (l.ends_with("should be written in 'snake_case' not 'camelCase'")
                        || l.ends_with(r#"instead of "bits""#))
            };
            let warnings: Vec<&str> = output.lines().filter(|l| !is_inherited(l)).collect();
            ensure!(
                warnings.is_empty(),
                "promtool on {endpoint}: {}: {}",
                out.status,
                warnings.join("\n")
            );
            ensure!(
                out.status.success() || out.status.code() == Some(3),
                "promtool on {endpoint}: {}",
                out.status
            );
        }
        Ok(())
    });
}

#[test]
#[ignore = "system: needs Prometheus"]
fn prometheus_scrapes_without_warnings() {
    with_program("prometheus", "prometheus", |_, directory, http| {
        let jobs = ENDPOINTS.iter().enumerate().map(|(i, endpoint)| {
            format!(
                "  - job_name: page{i}\n    metrics_path: {endpoint}\n    static_configs:\n      \
                 - targets: ['{http}']\n"
            )
        });
        let head = "global:\n  scrape_interval: 2s\n  scrape_timeout: 2s\nscrape_configs:\n";
        let config = format!("{head}{}", jobs.collect::<String>());
        let server = ReferenceServer::prometheus(
            Listen::Loopback,
            directory.path(),
            &config,
            &["--log.level=debug"],
        )?;
        let web = server.address;

        // Duplicate samples and type changes only show up on the second scrape. On a busy machine, some time out.
        let query = "/api/v1/query?query=count(sum_over_time(up[5m])%3E=2)";
        wait_for("two successful scrapes of each endpoint", TIMEOUT, || {
            let (_, text) = get(web, query)?;
            let response: serde_json::Value =
                serde_json::from_str(&text).map_err(|e| e.to_string())?;
            let count = response["data"]["result"][0]["value"][1].as_str();
            if count == Some(&ENDPOINTS.len().to_string()) {
                return Ok(());
            }
            Err(get(web, "/api/v1/targets?state=active")?.1)
        })?;

        let warnings = server.scrape_warnings()?;
        ensure!(
            warnings.is_empty(),
            "Prometheus logged warnings:\n{}",
            warnings.join("\n")
        );
        Ok(())
    });
}
