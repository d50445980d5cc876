//! Opens and reuses connections to peers.

use crate::limits::{
    ATTEMPT_DELAY, CONNECT_TIMEOUT, CONNECTIONS_MAX, IDLE_TIMEOUT, REQUEST_TIMEOUT,
    RESPONSE_BYTES_MAX, STREAMS_MAX,
};
use crate::{Response, tls};
use futures_util::stream::{FuturesUnordered, StreamExt};
use http_body_util::{BodyExt, Empty, LengthLimitError, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use peermon_model::NodeId;
use peermon_trust::NodeKey;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsConnector;

/// The reason a request to a peer failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The peer advertises no address.
    #[error("it advertises no address; set gossip.advertise on that node")]
    NoAddress,
    /// None of the peer's addresses accepted a connection.
    #[error(
        "cannot connect to {address}: {cause}; check that node's log, and allow TCP port {} \
         between nodes",
        address.port()
    )]
    Connect {
        /// The peer's preferred address.
        address: SocketAddr,
        /// The error for that address.
        cause: Arc<io::Error>,
    },
    /// The peer closed the connection or reset the request.
    #[error("it closed the connection ({0}); check that `peermon nodes` there lists this node")]
    Closed(Arc<dyn std::error::Error + Send + Sync>),
    /// The peer did not respond in time.
    #[error("no response within {REQUEST_TIMEOUT:?}; check the node's load and the network")]
    Timeout,
    /// The response exceeded the size limit.
    #[error("the response is larger than {RESPONSE_BYTES_MAX} bytes; query it on that node")]
    TooLarge,
}

type Sender = http2::SendRequest<Empty<Bytes>>;

/// The result of one connection attempt, shared by all requests that wait for it.
type Connection = Arc<OnceCell<Result<Sender, Error>>>;

/// Outgoing connections, at most one per peer.
#[derive(Debug)]
pub struct Pool {
    key: NodeKey,
    /// Each peer's connection and the time of its last use.
    connections: Mutex<HashMap<NodeId, (Connection, Instant)>>,
}

impl Pool {
    /// Creates an empty pool that authenticates with `key`.
    pub fn new(key: NodeKey) -> Self {
        Pool {
            key,
            connections: Mutex::default(),
        }
    }

    /// Returns the key that the pool authenticates with.
    pub fn key(&self) -> &NodeKey {
        &self.key
    }

    /// Requests `path` from `peer`, connecting to one of `addresses` if necessary. Completes within
    /// 4 s, and never waits for requests to other peers.
    ///
    /// # Errors
    ///
    /// Fails if no complete response arrives. An HTTP error status is not an error here.
    pub async fn get(
        &self,
        peer: NodeId,
        addresses: &[SocketAddr],
        path: &str,
    ) -> Result<Response, Error> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let mut retried = false;
        loop {
            let connection = self.checkout(peer);
            let reused = connection.initialized();
            let request = async {
                let sender = connection
                    .get_or_init(|| self.connect(peer, addresses))
                    .await;
                send(sender.clone()?, path).await
            };
            let error = match timeout_at(deadline, request).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => error,
                Err(_) => Error::Timeout,
            };
            self.lock()
                .retain(|_, (other, _)| !Arc::ptr_eq(other, &connection));

            // The peer may have restarted since the connection was last used.
            if retried || !reused || !matches!(error, Error::Closed(_)) {
                return Err(error);
            }
            retried = true;
        }
    }

    /// Returns the entry for `peer`, evicting idle entries and, if full, the least recently used.
    fn checkout(&self, peer: NodeId) -> Connection {
        let mut connections = self.lock();
        connections.retain(|_, (_, used)| used.elapsed() < IDLE_TIMEOUT);
        let connection = connections
            .remove(&peer)
            .map(|(connection, _)| connection)
            .unwrap_or_default();

        if connections.len() >= CONNECTIONS_MAX
            && let Some((&oldest, _)) = connections.iter().min_by_key(|(_, (_, used))| *used)
        {
            connections.remove(&oldest);
        }
        connections.insert(peer, (Arc::clone(&connection), Instant::now()));
        connection
    }

    /// Tries the addresses with staggered starts, and returns the first authenticated connection.
    async fn connect(&self, peer: NodeId, addresses: &[SocketAddr]) -> Result<Sender, Error> {
        let connector = &tls::connector(tls::credentials(self.key.clone()), peer);
        let mut attempts = FuturesUnordered::new();
        for (index, &address) in (0..).zip(addresses) {
            attempts.push(async move {
                let attempt = timeout(CONNECT_TIMEOUT, async {
                    sleep(ATTEMPT_DELAY * index).await;
                    Box::pin(handshake(connector, address)).await
                });
                (
                    address,
                    attempt.await.unwrap_or_else(|elapsed| Err(elapsed.into())),
                )
            });
        }

        let mut error = Error::NoAddress;
        while let Some((address, result)) = attempts.next().await {
            let cause = match result {
                Ok(sender) => return Ok(sender),
                Err(cause) => Arc::new(cause),
            };
            tracing::debug!(%peer, %address, %cause, "cannot connect to a peer");
            if address == addresses[0] {
                error = Error::Connect { address, cause };
            }
        }
        Err(error)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<NodeId, (Connection, Instant)>> {
        self.connections
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Performs the TCP, TLS and HTTP/2 handshakes.
pub(crate) async fn handshake(connector: &TlsConnector, address: SocketAddr) -> io::Result<Sender> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let stream = connector.connect(address.ip().into(), stream).await?;

    let (sender, connection) = http2::Builder::new(TokioExecutor::new())
        // Requests may be sent before the server's settings arrive.
        .initial_max_send_streams(STREAMS_MAX as usize)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(io::Error::other)?;
    tokio::spawn(connection);
    Ok(sender)
}

/// Sends a GET request and reads the whole response.
pub(crate) async fn send(mut sender: Sender, path: &str) -> Result<Response, Error> {
    let request = hyper::Request::get(format!("https://peer{path}"))
        .body(Empty::new())
        .expect("callers pass valid paths");
    let response = sender
        .send_request(request)
        .await
        .map_err(|error| Error::Closed(Arc::new(error)))?;

    let status = response.status();
    match Limited::new(response.into_body(), RESPONSE_BYTES_MAX)
        .collect()
        .await
    {
        Ok(body) => Ok(Response {
            status,
            body: body.to_bytes().into(),
        }),
        Err(error) if error.is::<LengthLimitError>() => Err(Error::TooLarge),
        Err(error) => Err(Error::Closed(error.into())),
    }
}
