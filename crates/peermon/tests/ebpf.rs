//! Runs a daemon with `ebpf = "auto"`, with and without permission to load eBPF programs.
#![cfg(feature = "ebpf")]

use anyhow::{Context, Result, ensure};
use peermon_api::{ConnectionExt, GetStatus, NodesQuery};
use peermon_testbed::{Daemon, DaemonSpec, TestDir, free_address, require_program, skip, wait_for};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Generous enough for a heavily loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts `program` as a daemon and returns it with its HTTP address.
fn start(program: &Path, directory: &TestDir) -> Result<(Daemon, SocketAddr)> {
    let http = free_address()?;
    let spec = DaemonSpec::loopback("captured")?
        .with_http(http)
        .with_config("ebpf = \"auto\"\n");
    Ok((Daemon::start(program, None, directory, spec)?, http))
}

fn metrics(address: SocketAddr) -> Result<String> {
    let mut response = String::new();
    let mut stream = TcpStream::connect(address)?;
    write!(stream, "GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n")?;
    stream.read_to_string(&mut response)?;
    let (head, body) = response
        .split_once("\r\n\r\n")
        .context("malformed HTTP response")?;
    ensure!(
        head.starts_with("HTTP/1.0 200") || head.starts_with("HTTP/1.1 200"),
        "{head}"
    );
    Ok(body.into())
}

/// Waits for the log line that reports whether eBPF is available.
fn ebpf_log_line(daemon: &Daemon) -> Result<String> {
    let line = || {
        daemon
            .log()
            .lines()
            .find(|l| l.contains("eBPF"))
            .map(str::to_string)
    };
    wait_for("the eBPF log line", TIMEOUT, || {
        line().map(drop).ok_or_else(|| daemon.log())
    })?;
    line().context("the log line disappeared")
}

/// Returns whether `collector` is active. Fails if it has an error or no collector has run yet.
fn has_collector(daemon: &Daemon, collector: &str) -> Result<bool, String> {
    let status = daemon
        .client()
        .call(&GetStatus {})
        .map_err(|e| e.to_string())?;
    if status.collectors.is_empty() {
        return Err("no collector has reported".into());
    }
    let found = status.collectors.iter().find(|c| c.name == collector);
    match found.and_then(|c| c.failure.as_ref()) {
        Some(error) => Err(error.clone()),
        None => Ok(found.is_some()),
    }
}

#[test]
#[ignore = "system: needs root and eBPF"]
fn ebpf_metrics_are_exported() -> Result<()> {
    let directory = TestDir::new()?;
    let (daemon, http) = start(Path::new(env!("CARGO_BIN_EXE_peermon")), &directory)?;
    let line = ebpf_log_line(&daemon)?;
    if line.contains("eBPF unavailable") || !line.contains("run queues") {
        skip(line);
        return Ok(());
    }

    let expected = [
        "peermon_kernel_runq_seconds_bucket{le=\"+Inf\"} ",
        "peermon_kernel_runq_p99",
        "peermon_kernel_dropped_total{part=\"runq\"} 0",
    ];
    wait_for("run queue metrics", TIMEOUT, || {
        let body = metrics(http).map_err(|e| format!("{e:#}"))?;
        match expected.iter().find(|w| !body.contains(**w)) {
            Some(missing) => Err(format!("{missing} is not in {body}")),
            None => Ok(()),
        }
    })?;
    wait_for("the eBPF collector", TIMEOUT, || {
        if has_collector(&daemon, "ebpf")? {
            Ok(())
        } else {
            Err("none".into())
        }
    })?;

    let Some(promtool) = require_program("promtool", "prometheus") else {
        return Ok(());
    };
    let mut check = Command::new(promtool)
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    check
        .stdin
        .take()
        .context("stdin is piped")?
        .write_all(metrics(http)?.as_bytes())?;
    let stderr = String::from_utf8(check.wait_with_output()?.stderr)?;
    ensure!(!stderr.contains("kernel"), "{stderr}");
    Ok(())
}

#[test]
fn unprivileged_daemon_logs_once_and_continues() -> Result<()> {
    let Some(setpriv) = require_program("setpriv", "util-linux") else {
        return Ok(());
    };

    let directory = TestDir::new()?;
    let script = directory.path().join("unprivileged");
    let mut line = format!("#!/bin/sh\nexec {} ", setpriv.display());
    if rustix::process::geteuid().is_root() {
        line += "--bounding-set=-all --inh-caps=-all ";
    }
    line += &format!("{} \"$@\"\n", env!("CARGO_BIN_EXE_peermon"));
    std::fs::write(&script, line)?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;

    let (daemon, http) = start(&script, &directory)?;
    let line = ebpf_log_line(&daemon)?;
    ensure!(line.contains("eBPF unavailable"), "{line}");
    ensure!(
        line.contains("CAP_BPF") || line.contains("needs"),
        "the log does not name the requirement: {line}"
    );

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
    ensure!(
        !has_collector(&daemon, "ebpf").map_err(anyhow::Error::msg)?,
        "the collector should be absent"
    );
    ensure!(
        !metrics(http)?.contains("peermon_kernel_"),
        "unexpected eBPF metrics"
    );
    ensure!(
        daemon.log().matches("eBPF unavailable").count() == 1,
        "expected one log line: {}",
        daemon.log()
    );
    Ok(())
}
