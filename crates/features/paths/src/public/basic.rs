//! A test with a browser or the small client. This node is A and measures everything itself.
//!
//! The client posts to `/start`, `/ping`, `/download`, `/paced-download`, `/upload`, `/paced-upload` and `/finish`
//! in turn, with a new connection each time.

use super::admission::{Admission, clean, visitor_endpoint};
use super::request::{Query, Request};
use crate::local::Local;
use crate::measure::host::Counters;
use crate::measure::tcp;
use crate::measure::{Throttle, on_thread};
use crate::store::Store;
use peermon_api::Error;
use peermon_diagnosis::Direction::{self, Forward, Reverse};
use peermon_diagnosis::{Delay, Endpoint, HostFacts, Measurements, Probes, export, follow_up};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::mpsc;

const TRANSFER_TIME: Duration = Duration::from_secs(4);
/// A client that is silent for this long has gone. It gives up a stalled transfer sooner.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest that one client can reserve the node.
const LIFETIME: Duration = Duration::from_secs(75);
const PINGS_MAX: usize = 50;

pub(super) async fn run(local: &Local, store: &Store, mut admission: Admission, start: Request) {
    let a = match local.endpoint(start.peer.ip()).await {
        Ok(endpoint) => endpoint,
        Err(error) => return start.refuse(&error).await,
    };
    let mut path = Measurements {
        a,
        b: describe(&start.query, start.peer),
        cap_bits_per_second: local.limits().max_rate,
        ..Measurements::default()
    };
    tracing::info!(
        visitor = path.b.name,
        "starting a basic path test with a visitor"
    );
    start.respond("text/plain", &admission.secret).await;

    let finish =
        tokio::time::timeout(LIFETIME, measure(local, &mut path, &mut admission.requests)).await;
    let Ok(Some(finish)) = finish else {
        return local.cx.count("path.abandoned", 1);
    };
    drop(admission);
    if path.latency.is_none() && path.forward.tcp.is_none() && path.interrupted.is_none() {
        return finish
            .refuse(&Error::NotFound("nothing was measured; start again".into()))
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
    local: &Local,
    path: &mut Measurements,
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
                transfer(local, path, request, Forward, None).await
            }
            "POST /upload" if path.reverse.tcp.is_none() => {
                transfer(local, path, request, Reverse, None).await
            }
            "POST /paced-download" if path.forward.paced.is_none() => {
                paced_transfer(local, path, request, Forward).await
            }
            "POST /paced-upload" if path.reverse.paced.is_none() => {
                paced_transfer(local, path, request, Reverse).await
            }
            _ => continue,
        };
        path.interrupted = outcome.err().map(|error| error.to_string());
    }
}

/// Repeats a transfer that lost packets so slowly that it fills no queue. Otherwise it ends at once.
async fn paced_transfer(
    local: &Local,
    path: &mut Measurements,
    request: Request,
    direction: Direction,
) -> Result<(), Error> {
    let Some(rate) = follow_up::paced_transfer(path, direction) else {
        request.respond("text/plain", "").await;
        return Ok(());
    };
    transfer(local, path, request, direction, Some(rate)).await
}

/// Runs and records a transfer. `paced` is the rate of a repeated one, in bits per second.
async fn transfer(
    local: &Local,
    path: &mut Measurements,
    mut request: Request,
    direction: Direction,
    paced: Option<f64>,
) -> Result<(), Error> {
    let failed = |error| Error::Unavailable(format!("a transfer failed: {error}"));
    let limits = local.limits();
    let load = limits.apply(TRANSFER_TIME, paced.filter(|_| direction == Forward));
    if direction == Forward {
        local.charge_load(load.duration)?;
        request
            .accept("application/octet-stream")
            .await
            .map_err(failed)?;
    }
    let length = request.unread_bytes;
    let stream = request.stream.into_std().map_err(failed)?;
    let interface = path.a.facts.interface.clone();
    let idle = path.latency.as_ref().and_then(|probes| probes.rtt.as_ref());
    // A browser cannot pace an upload, but keeps to the window that it is offered.
    let window = paced.map(|rate| rate / 8.0 * idle.map_or(0.0, |rtt| rtt.min_seconds));

    let measured = on_thread(move |cancel| {
        let before = Counters::read(&interface);
        let transfer = match direction {
            Forward => tcp::send(&stream, load, cancel)?,
            Reverse => {
                if let Some(bytes) = window {
                    tcp::limit_window(&stream, bytes as usize)?;
                }
                let throttle = load.bits_per_second.map(Throttle::new);
                tcp::receive(&stream, load.duration, throttle.as_ref(), length, cancel)?
            }
        };
        Ok((transfer, Counters::read(&interface).since(&before)))
    });
    let (transfer, usage) = measured.await.map_err(failed)?;

    let leg = match direction {
        Forward => &mut path.forward,
        Reverse => &mut path.reverse,
    };
    let (place, subtest) = match paced {
        Some(_) => (&mut leg.paced, "paced"),
        None => (&mut leg.tcp, "tcp"),
    };
    *place = Some(transfer);
    path.a
        .usage
        .insert(format!("{subtest}_{}", direction.name()), usage);
    Ok(())
}

/// Records what a client says about itself.
fn describe(query: &Query, address: SocketAddr) -> Endpoint {
    let id = clean(&query.id);
    let name = if query.anonymize || query.name.is_empty() {
        id.chars().take(8).collect()
    } else {
        query.name.clone()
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
        id: Some(id),
        http_only: true,
        address: (!query.anonymize).then_some(address),
        facts: HostFacts {
            system: clean(&query.system),
            cpus: query.cpus,
            sysctls,
            ..HostFacts::default()
        },
        ..visitor_endpoint(&name, address)
    }
}
