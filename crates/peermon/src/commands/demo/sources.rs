//! Gives the demo cluster a simulated switch, application and job to scrape, and a service check.

use super::cluster::Member;
use crate::Failure;
use peermon_api::ConnectionExt;
use peermon_sources::api::{AddSource, SourceDefinition};
use serde_json::json;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

/// The ports without a cable.
const SPARE_PORTS: usize = 2;
/// 1 Gbit/s in bytes per second.
const SPEED: f64 = 1.25e8;
const REQUEST_BYTES_MAX: u64 = 8 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn seed(members: &[Member]) -> Result<(), Failure> {
    let names: Vec<_> = members.iter().map(|member| member.name.clone()).collect();
    let failure = |error| Failure::new(format!("cannot start an example exporter: {error}"));
    let switch = serve(move |seconds| switch_metrics(&names, seconds)).map_err(failure)?;
    let app = serve(app_metrics).map_err(failure)?;
    let client = members[0].client()?;
    for (name, kind, target) in [
        ("example-switch", "prometheus", format!("http://{switch}/")),
        ("example-app", "prometheus", format!("http://{app}/")),
        ("example-service", "tcp", members[0].http.to_string()),
    ] {
        let source = SourceDefinition {
            kind: kind.into(),
            target,
            name: Some(name.into()),
            interval: Some("2s".into()),
            ..SourceDefinition::default()
        };
        let replace = false;
        client.call(&AddSource { source, replace })?;
    }
    let source = workers().map_err(failure)?;
    let replace = false;
    client.call(&AddSource { source, replace })?;
    Ok(())
}

/// Starts three exporters, and returns a job that names them by relabelling and drops the spare one.
fn workers() -> io::Result<SourceDefinition> {
    let mut groups = Vec::new();
    for (number, role) in [(1, "render"), (2, "encode"), (3, "spare")] {
        let length =
            move |seconds: f64| (10.0 + 8.0 * (seconds / 20.0 + f64::from(number)).sin()).round();
        let address = serve(move |seconds| format!("worker_queue_length {}\n", length(seconds)))?;
        groups.push(json!({"targets": [address], "labels": {"role": role}}));
    }
    let job = json!({
        "kind": "prometheus",
        "name": "example-workers",
        "interval": "2s",
        "static_configs": groups,
        "relabel_configs": [
            {"source_labels": ["role"], "regex": "spare", "action": "drop"},
            {"source_labels": ["role"], "target_label": "instance", "replacement": "example-$1"},
        ],
    });
    Ok(serde_json::from_value(job)?)
}

/// Serves `metrics`, which receives the seconds since the start, until the process exits.
fn serve(metrics: impl Fn(f64) -> String + Send + 'static) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let started = Instant::now();
    std::thread::Builder::new().spawn(move || {
        for stream in listener.incoming().flatten() {
            respond(&stream, &metrics(started.elapsed().as_secs_f64())).ok();
        }
    })?;
    Ok(address)
}

fn respond(mut stream: &TcpStream, body: &str) -> io::Result<()> {
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    for line in BufReader::new(stream.take(REQUEST_BYTES_MAX)).lines() {
        if line?.is_empty() {
            break;
        }
    }
    write!(stream, "HTTP/1.0 200 OK\r\n\r\n{body}")
}

/// Returns the request counters of a web application, one in 50 of whose requests fails.
fn app_metrics(seconds: f64) -> String {
    let requests = 100.0 * (seconds + 8.0 * (seconds / 15.0).sin());
    let mut text = "# HELP http_requests_total Requests to the example application.\n\
                    # TYPE http_requests_total counter\n"
        .to_string();
    for (code, share) in [(200, 0.98), (500, 0.02)] {
        let count = (requests * share).floor();
        text += &format!("http_requests_total{{code=\"{code}\"}} {count}\n");
    }
    text
}

/// Returns the counters of a switch with one port for each node.
fn switch_metrics(nodes: &[String], seconds: f64) -> String {
    let mut text = String::new();
    for index in 0..nodes.len() + SPARE_PORTS {
        let alias = nodes.get(index).map_or("spare", String::as_str);
        let labels = format!("{{port=\"Gi0/{}\",alias=\"{alias}\"}}", index + 1);
        let is_up = index < nodes.len();
        text += &format!("port.up{labels} {}\n", u8::from(is_up));
        if !is_up {
            continue;
        }

        text += &format!("port.speed{labels} {SPEED}\n");
        // The integral of a rate that varies around a different mean on each port.
        let bytes = |phase: f64| {
            let wave = 1.0 + (seconds / 10.0 + phase).sin();
            (SPEED * 0.4 / (1.0 + phase) * (seconds + 8.0 * wave)).round()
        };
        let phase = index as f64;
        for (name, value) in [
            ("rx.bytes", bytes(phase)),
            ("tx.bytes", bytes(phase + 1.5)),
            ("rx.errors", if index == 1 { seconds.floor() } else { 0.0 }),
            ("rx.drops", 0.0),
        ] {
            text += &format!("# TYPE port.{name} counter\nport.{name}{labels} {value}\n");
        }
    }
    text
}
