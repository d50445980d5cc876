//! Connects the transport to the cluster table, and serves this node's reports to members.

mod addresses;
mod diagnostics;
mod dial_back;
mod directory;
mod fan_out;
mod faults;
mod gpus;
mod locate;
mod membership;
mod processes;
mod reports;
mod versions;
mod workloads;

pub(crate) use directory::PeerDirectory;
pub(crate) use membership::Membership;

use crate::threads::shared::Shared;
use peermon_runtime::Context;
use peermon_transport::Transport;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Interval between attempts to listen on a TCP port that is in use.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Listens at the gossip addresses and registers the agent's peer endpoints.
pub(crate) fn start(
    cx: &Context,
    shared: &Arc<Shared>,
    directory: &Arc<PeerDirectory>,
    transport: &Transport,
) {
    for &address in &shared.status.load().listen {
        let transport = transport.clone();
        cx.supervise("peer listener", cx, move |cx| {
            listen(cx, transport.clone(), address)
        });
    }
    let requests = Arc::clone(&directory.dial_back);
    cx.supervise("dial-back requests", cx, move |cx| {
        Arc::clone(&requests).advertise(cx)
    });
    let transport = transport.clone();
    cx.supervise("dial-back answers", cx, move |cx| {
        dial_back::answer(cx, transport.clone())
    });
    versions::start(cx);
    addresses::start(cx, shared, directory);
    diagnostics::register(cx, shared);
    gpus::register(cx, shared);
    faults::start(cx, shared);
    locate::register(cx);
    processes::register(cx, shared);
    reports::register(cx, shared);
    workloads::register(cx, shared);
}

/// A port that is in use is reported and retried, because the table works without TCP.
async fn listen(cx: Context, transport: Transport, address: SocketAddr) {
    if let Some(machine) = peermon_platform::simulated() {
        return transport.serve_simulated(machine).await;
    }
    let component = format!("tcp {address}");
    loop {
        let listener = peermon_transport::bind(address);
        let problem = listener.as_ref().err().map(|error| {
            format!(
                "cannot listen on TCP port {}: {error}; free the port so that other nodes can \
                 connect to this one",
                address.port()
            )
        });
        cx.set_problem(&component, problem);

        match listener {
            Ok(listener) => return transport.serve(listener).await,
            Err(_) => tokio::time::sleep(BIND_RETRY_INTERVAL).await,
        }
    }
}
