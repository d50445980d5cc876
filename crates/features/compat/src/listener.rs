//! A TCP port that sends the cluster table to each client and closes the connection.

use crate::config::{Config, KEY};
use peermon_model::{Instant, Snapshot, TokenBucket};
use peermon_runtime::Context;
use peermon_socket::TcpClient;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// Clients served at once. Each holds a response of up to several megabytes.
const CLIENTS_MAX: usize = 8;
/// Responses per second, and in a burst. Further clients wait in the listen queue.
const RATE_MAX: f64 = 20.0;
/// Time for a client to read its response.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between attempts to listen on a port that is in use.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A protocol and the option that enables it.
#[derive(Clone, Copy)]
pub(crate) struct Port {
    pub(crate) option: &'static str,
    pub(crate) address: fn(&Config) -> Option<SocketAddr>,
    pub(crate) encode: fn(&Snapshot, Instant, &Config) -> Vec<u8>,
}

/// Opens, moves and closes the port as the configuration changes.
pub(crate) async fn run(cx: Context, port: Port) {
    let mut changes = cx.host.config();
    loop {
        cx.set_problem(port.option, None);
        tokio::select! {
            never = listen(&cx, port) => never,
            changed = changes.changed() => if changed.is_err() { return },
        }
    }
}

async fn listen(cx: &Context, port: Port) -> ! {
    let config = Arc::new(cx.config::<Config>(KEY));
    let Some(address) = (port.address)(&config) else {
        std::future::pending().await
    };

    loop {
        let Err(error) = accept(cx, port, address, &config).await;
        let problem = format!(
            "cannot listen on {address}: {error}; free the port or change {}",
            port.option
        );
        cx.set_problem(port.option, Some(problem));
        sleep(RETRY_INTERVAL).await;
    }
}

async fn accept(
    cx: &Context,
    port: Port,
    address: SocketAddr,
    config: &Arc<Config>,
) -> std::io::Result<!> {
    let listener = TcpListener::bind(address).await?;
    cx.set_problem(port.option, None);
    let clients = Arc::new(Semaphore::new(CLIENTS_MAX));
    let mut bucket = TokenBucket::new(RATE_MAX, RATE_MAX, cx.host.now());

    loop {
        let permit = Arc::clone(&clients).acquire_owned().await;
        let (stream, client) = listener.accept().await?;
        if !config.allows(client.ip()) {
            tracing::debug!(%client, "compat.allow excludes this client");
            cx.count("compat.dropped.not_allowed", 1);
            continue;
        }
        while !bucket.try_take(1.0, cx.host.now()) {
            sleep(Duration::from_secs_f64(1.0 / RATE_MAX)).await;
        }

        let response = respond(cx.clone(), port, Arc::clone(config), stream);
        cx.spawn(async move {
            response.await;
            drop(permit);
        });
    }
}

async fn respond(cx: Context, port: Port, config: Arc<Config>, stream: TcpStream) {
    let mut client = TcpClient::new(stream);
    let table = cx.host.table();
    let now = cx.host.now();
    let encoded = peermon_runtime::blocking(move || (port.encode)(&table, now, &config));
    let Ok(bytes) = encoded.await else { return };

    let send = async {
        client.stream().write_all(&bytes).await?;
        client.finish().await;
        // Closing with an unread request would reset the connection and discard the response.
        tokio::io::copy(client.stream(), &mut tokio::io::sink()).await
    };
    if timeout(SEND_TIMEOUT, send).await.is_err() {
        cx.count("compat.dropped.timeout", 1);
    }
}
