//! Accepts connections from members and serves their requests.

use crate::limits::{
    ACCEPT_BACKOFF, CONNECT_TIMEOUT, CONNECTIONS_MAX, HANDLERS_MAX, HANDSHAKES_MAX,
    HANDSHAKES_PER_ADDRESS_MAX, IDLE_TIMEOUT, STREAMS_MAX,
};
use crate::{Response, tls};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use peermon_model::NodeId;
use peermon_trust::NodeKey;
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;

/// The node behind a [`Server`]. Only [`Handler::respond`] may block.
pub trait Handler: Send + Sync + 'static {
    /// Returns the node's current key.
    fn key(&self) -> NodeKey;

    /// Returns whether connections from `address` are allowed.
    fn allows(&self, address: IpAddr) -> bool;

    /// Returns whether `peer` is a member. Called during the handshake and for every request.
    fn is_member(&self, peer: NodeId) -> bool;

    /// Responds to a member's request for `path`. Runs on a worker thread.
    fn respond(&self, path: &str) -> Response;
}

/// The accepting side of peer connections. Its limits apply across all its listeners.
#[derive(Debug)]
pub struct Server<H> {
    handler: H,
    /// The source address of each handshake in progress.
    handshakes: Mutex<Vec<IpAddr>>,
    connections: Semaphore,
    workers: Arc<Semaphore>,
    accepted: AtomicU64,
    dropped_address: AtomicU64,
    dropped_handshake: AtomicU64,
    dropped_limit: AtomicU64,
}

impl<H: Handler> Server<H> {
    /// Creates a server with no listeners.
    pub fn new(handler: H) -> Arc<Self> {
        Arc::new(Server {
            handler,
            handshakes: Mutex::default(),
            connections: Semaphore::new(CONNECTIONS_MAX),
            workers: Arc::new(Semaphore::new(HANDLERS_MAX)),
            accepted: 0.into(),
            dropped_address: 0.into(),
            dropped_handshake: 0.into(),
            dropped_limit: 0.into(),
        })
    }

    /// Returns the numbers of accepted and dropped connections, by counter name.
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        [
            ("peer.accepted", &self.accepted),
            ("peer.dropped.address", &self.dropped_address),
            ("peer.dropped.handshake", &self.dropped_handshake),
            ("peer.dropped.limit", &self.dropped_limit),
        ]
        .map(|(name, count)| (name, count.load(Relaxed)))
        .into()
    }

    /// Accepts connections until the future is dropped.
    pub async fn serve(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((stream, from)) if self.begin_handshake(from.ip()) => {
                    tokio::spawn(Arc::clone(&self).serve_connection(stream, from.ip()));
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a peer connection");
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    /// Reserves a handshake slot. Returns `false` if the connection must be dropped.
    fn begin_handshake(&self, from: IpAddr) -> bool {
        if !self.handler.allows(from) {
            self.dropped_address.fetch_add(1, Relaxed);
            return false;
        }

        let mut handshakes = self.handshakes();
        let from_address = handshakes.iter().filter(|ip| **ip == from).count();
        if handshakes.len() >= HANDSHAKES_MAX || from_address >= HANDSHAKES_PER_ADDRESS_MAX {
            self.dropped_limit.fetch_add(1, Relaxed);
            return false;
        }
        handshakes.push(from);
        true
    }

    fn end_handshake(&self, from: IpAddr) {
        let mut handshakes = self.handshakes();
        if let Some(index) = handshakes.iter().position(|ip| *ip == from) {
            handshakes.swap_remove(index);
        }
    }

    fn handshakes(&self) -> MutexGuard<'_, Vec<IpAddr>> {
        self.handshakes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    async fn serve_connection(self: Arc<Self>, stream: TcpStream, from: IpAddr) {
        let authenticated = Arc::clone(&self).authenticate(stream).await;
        self.end_handshake(from);
        let (stream, peer) = match authenticated {
            Ok(authenticated) => authenticated,
            Err(error) => {
                self.dropped_handshake.fetch_add(1, Relaxed);
                return tracing::debug!(%from, %error, "peer handshake failed");
            }
        };

        let Ok(_permit) = self.connections.try_acquire() else {
            self.dropped_limit.fetch_add(1, Relaxed);
            return;
        };
        self.accepted.fetch_add(1, Relaxed);

        let activity = Notify::new();
        let service = service_fn(|request: hyper::Request<Incoming>| {
            // A former member must not be able to keep its connection open.
            if self.handler.is_member(peer) {
                activity.notify_one();
            }
            Arc::clone(&self).respond(peer, request.uri().path().to_owned())
        });
        let connection = http2::Builder::new(TokioExecutor::new())
            .max_concurrent_streams(STREAMS_MAX)
            .serve_connection(TokioIo::new(stream), service);
        let idle = async { while timeout(IDLE_TIMEOUT, activity.notified()).await.is_ok() {} };
        tokio::select! {
            result = Box::pin(connection) => tracing::debug!(%peer, ?result, "peer disconnected"),
            () = idle => tracing::debug!(%peer, "closing an idle peer connection"),
        }
    }

    async fn authenticate(
        self: Arc<Self>,
        stream: TcpStream,
    ) -> io::Result<(TlsStream<TcpStream>, NodeId)> {
        stream.set_nodelay(true)?;
        let credentials = tls::credentials(self.handler.key());
        let acceptor = tls::acceptor(credentials, move |peer| self.handler.is_member(peer));
        let stream = timeout(CONNECT_TIMEOUT, acceptor.accept(stream)).await??;

        let Some([public]) = stream.get_ref().1.peer_certificates() else {
            return Err(io::Error::other("expected exactly one public key"));
        };
        let peer = tls::node_id(public).map_err(io::Error::other)?;
        Ok((stream, peer))
    }

    async fn respond(
        self: Arc<Self>,
        peer: NodeId,
        path: String,
    ) -> io::Result<hyper::Response<Full<Bytes>>> {
        if !self.handler.is_member(peer) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }

        // The worker holds the permit, so that cancelled requests cannot accumulate work.
        let permit = Arc::clone(&self.workers).acquire_owned().await;
        let Response { status, body } = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            self.handler.respond(&path)
        })
        .await?;

        let mut response = hyper::Response::new(body.into());
        *response.status_mut() = status;
        Ok(response)
    }
}

/// Opens a listener. An IPv6 listener does not accept IPv4, so both wildcards can share a port.
///
/// # Errors
///
/// Fails if the address is in use or not local.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM.nonblocking(),
        None,
    )?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(CONNECTIONS_MAX as i32)?;
    TcpListener::from_std(socket.into())
}
