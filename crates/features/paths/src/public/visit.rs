//! One test with a host outside the cluster. This node is A and measures everything itself.

use super::request::{Query, Request};
use crate::local::Local;
use crate::measure::host::Counters;
use crate::measure::on_thread;
use crate::measure::tcp::{self, Load};
use crate::store::Store;
use peermon_diagnosis::{Delay, Endpoint, HostFacts, Measurements, Probes, export};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::{OwnedMutexGuard, mpsc};

const TRANSFER_TIME: Duration = Duration::from_secs(4);
/// A client that is silent for this long has gone.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest that one client can reserve the node.
const LIFETIME: Duration = Duration::from_secs(60);
const PINGS_MAX: usize = 50;
/// Characters kept of each fact that a client reports.
const TEXT_MAX: usize = 64;

/// The right to run one test.
pub(super) struct Admission {
    pub(super) secret: String,
    pub(super) requests: mpsc::Receiver<Request>,
    pub(super) _slot: OwnedMutexGuard<()>,
}

pub(super) async fn run(local: &Local, store: &Store, mut admission: Admission, start: Request) {
    let Ok(address) = start.stream.peer_addr() else {
        return;
    };
    let a = match local.endpoint(address.ip().to_canonical()).await {
        Ok(endpoint) => endpoint,
        Err(error) => return start.refuse(&error).await,
    };
    let config = local.config();
    let load = Load {
        duration: TRANSFER_TIME.min(config.max_duration),
        bits_per_second: config.max_rate,
    };
    let mut path = Measurements {
        a,
        b: describe(&start.query, address),
        cap_bits_per_second: config.max_rate,
        ..Measurements::default()
    };
    start.respond("text/plain", &admission.secret).await;

    let finish =
        tokio::time::timeout(LIFETIME, measure(&mut path, load, &mut admission.requests)).await;
    let Ok(Some(finish)) = finish else {
        return local.cx.count("path.abandoned", 1);
    };
    drop(admission);
    if path.forward.tcp.is_none() && path.interrupted.is_none() {
        return finish
            .refuse(&peermon_api::Error::NotFound(
                "nothing was measured; start again".into(),
            ))
            .await;
    }

    match (store.add(path, None), finish.query.format.as_str()) {
        (Ok(report), "html") => finish.respond("text/html", &export::html(&report)).await,
        (Ok(report), "json") => {
            finish
                .respond(
                    "application/json",
                    &format!("{:#}\n", serde_json::json!(report)),
                )
                .await;
        }
        (Ok(report), _) => finish.respond("text/plain", &export::text(&report)).await,
        (Err(error), _) => finish.refuse(&error).await,
    }
}

/// Serves requests up to the final one, which it returns.
async fn measure(
    path: &mut Measurements,
    load: Load,
    requests: &mut mpsc::Receiver<Request>,
) -> Option<Request> {
    let mut rtts = Vec::new();
    loop {
        let request = tokio::time::timeout(IDLE_TIMEOUT, requests.recv())
            .await
            .ok()??;
        let outcome = match request.route.as_str() {
            "POST /finish" => return Some(request),
            _ if path.interrupted.is_some() => continue,
            "POST /ping" if rtts.len() < PINGS_MAX => {
                // The TCP handshake is timed by the kernels, unaffected by a busy browser.
                rtts.extend(tcp::rtt(&request.stream));
                let count = rtts.len() as u32;
                path.latency = Some(Probes {
                    sent: count,
                    received: count,
                    rtt: Delay::from_samples(rtts.clone()),
                    ..Probes::default()
                });
                request.respond("text/plain", "").await;
                continue;
            }
            "POST /download" if path.forward.tcp.is_none() => {
                transfer(path, request, load, true).await
            }
            "POST /upload" if path.reverse.tcp.is_none() => {
                transfer(path, request, load, false).await
            }
            _ => continue,
        };
        path.interrupted = outcome
            .err()
            .map(|error| format!("a transfer failed: {error}"));
    }
}

async fn transfer(
    path: &mut Measurements,
    mut request: Request,
    load: Load,
    download: bool,
) -> io::Result<()> {
    if download {
        request
            .write("200 OK", "application/octet-stream", "")
            .await?;
    }
    let length = request.unread_bytes;
    let stream = request.stream.into_std()?;
    let interface = path.a.facts.interface.clone();

    let (transfer, usage) = on_thread(move |cancel| {
        let before = Counters::read(&interface);
        let transfer = if download {
            tcp::send(&stream, load, cancel)?
        } else {
            tcp::receive(&stream, load, length, cancel)?
        };
        Ok((transfer, Counters::read(&interface).since(&before)))
    })
    .await?;

    let (leg, key) = if download {
        (&mut path.forward, "tcp_forward")
    } else {
        (&mut path.reverse, "tcp_reverse")
    };
    leg.tcp = Some(transfer);
    path.a.usage.insert(key.into(), usage);
    Ok(())
}

/// Records what a client says about itself. The prefix keeps it from posing as a node.
fn describe(query: &Query, address: SocketAddr) -> Endpoint {
    let id = clean(&query.id);
    let name = if query.anonymize || query.name.is_empty() {
        id.chars().take(8).collect()
    } else {
        clean(&query.name)
    };
    let sysctls = [
        ("tcp_rmem", &query.tcp_rmem),
        ("tcp_wmem", &query.tcp_wmem),
        ("tcp_window_scaling", &query.tcp_window_scaling),
    ]
    .into_iter()
    .filter(|(_, value)| !value.is_empty())
    .map(|(name, value)| (format!("net.ipv4.{name}"), clean(value)))
    .collect();
    Endpoint {
        name: format!("client:{name}"),
        id: Some(id),
        external: true,
        address: (!query.anonymize).then_some(address),
        facts: HostFacts {
            system: clean(&query.system),
            cpus: query.cpus,
            sysctls,
            ..HostFacts::default()
        },
        ..Endpoint::default()
    }
}

fn clean(text: &str) -> String {
    text.chars()
        .filter(|c| c.is_alphanumeric() || " .-_".contains(*c))
        .take(TEXT_MAX)
        .collect()
}
