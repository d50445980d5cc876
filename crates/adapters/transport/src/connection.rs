//! The requesting end of one connection.

use crate::limits::{
    ATTEMPT_DELAY, CONNECTION_WINDOW, HANDSHAKE_TIMEOUT, MESSAGE_BYTES_MAX, PING_INTERVAL,
    PING_TIMEOUT, STREAM_WINDOW, STREAMS_MAX,
};
use crate::tasks::Tasks;
use crate::{frame, tls};
use futures_util::stream::{self, FuturesUnordered, StreamExt, TryStreamExt};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http2;
use hyper::http::request::Builder;
use hyper::rt::Executor;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use peermon_api::{Error, Stream};
use peermon_model::NodeId;
use peermon_trust::NodeKey;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_util::io::{InspectReader, StreamReader};
use tokio_util::sync::CancellationToken;

/// The header that carries [`crate::Directory::proof`].
pub(crate) const PROOF_HEADER: &str = "peermon-proof";

/// A TCP stream or a tunnel.
pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// The purpose of a `CONNECT` request, which is sent as its host name.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tunnel {
    /// The requester will connect to this node: the receiver, or one that it relays to.
    To(NodeId),
    /// The receiver will connect to the requester.
    Reverse,
}

impl Tunnel {
    pub(crate) fn parse(host: &str) -> Option<Tunnel> {
        match host {
            "reverse" => Some(Tunnel::Reverse),
            id => id.parse().ok().map(Tunnel::To),
        }
    }

    fn authority(self) -> String {
        match self {
            Tunnel::To(id) => format!("{id}:0"),
            Tunnel::Reverse => "reverse:0".into(),
        }
    }
}

/// An authenticated connection. Each open stream holds a reference, and the last one closes it.
#[derive(Debug)]
pub(crate) struct Connection {
    peer: NodeId,
    sender: http2::SendRequest<Full<Bytes>>,
    closed: CancellationToken,
}

impl Connection {
    /// Tries the addresses with staggered starts, and returns the first authenticated connection.
    /// Calls `on_accept` when a TCP handshake completes. The error is that of the first address.
    pub(crate) async fn dial(
        key: &NodeKey,
        peer: Option<NodeId>,
        addresses: &[SocketAddr],
        on_accept: &(dyn Fn() + Sync),
    ) -> Result<Arc<Self>, String> {
        let connector = &tls::connector(tls::credentials(key.clone()), peer);
        let mut attempts = FuturesUnordered::new();
        for (index, &address) in (0..).zip(addresses) {
            let attempt = timeout(HANDSHAKE_TIMEOUT, async move {
                sleep(ATTEMPT_DELAY * index).await;
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                on_accept();
                Box::pin(Self::handshake(connector, Box::new(stream))).await
            });
            attempts.push(async move { (address, attempt.await) });
        }

        let mut error = "it advertises no address; set gossip.advertise on that node".into();
        while let Some((address, result)) = attempts.next().await {
            let cause = match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(connection) => return Ok(connection),
                Err(cause) => cause,
            };
            tracing::debug!(?peer, %address, %cause, "cannot connect to a peer");
            if address == addresses[0] {
                error = connect_error(address, &cause);
            }
        }
        Err(error)
    }

    /// Performs the TLS and HTTP/2 handshakes.
    pub(crate) async fn handshake(
        connector: &TlsConnector,
        io: Box<dyn Io>,
    ) -> io::Result<Arc<Self>> {
        let name = "peer".try_into().expect("a valid DNS name");
        let stream = connector.connect(name, io).await?;
        let peer = tls::peer_id(stream.get_ref().1)?;

        let closed = CancellationToken::new();
        let tasks = Tasks(closed.clone());
        let (sender, driver) = http2::Builder::new(tasks.clone())
            .timer(TokioTimer::new())
            // Requests may be sent before the server's settings arrive.
            .initial_max_send_streams(STREAMS_MAX as usize)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            // Frames that are in flight when a stream is cancelled must not close the connection.
            .max_local_error_reset_streams(None)
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        tasks.execute(driver);
        Ok(Arc::new(Connection {
            peer,
            sender,
            closed,
        }))
    }

    pub(crate) fn peer(&self) -> NodeId {
        self.peer
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.is_cancelled() || self.sender.is_closed()
    }

    /// Closes the connection. Its open streams end with an error.
    pub(crate) fn close(&self) {
        self.closed.cancel();
    }

    /// Sends a request. `name` identifies the peer in errors.
    pub(crate) async fn send(
        self: Arc<Self>,
        name: &str,
        path: &str,
        proof: &str,
        body: Vec<u8>,
    ) -> Result<Stream<Vec<u8>>, Error> {
        if body.len() > MESSAGE_BYTES_MAX {
            return Err(frame::too_large("request", MESSAGE_BYTES_MAX));
        }
        let request = Request::post(format!("https://peer/v1/{path}"));
        let response = self.request(name, request, proof, body).await?;

        let state = Some((items(name, response), self));
        let until_error = stream::unfold(state, |state| async {
            let (mut items, connection) = state?;
            let item = items.next().await?;
            let state = item.is_ok().then_some((items, connection));
            Some((item, state))
        });
        Ok(until_error.fuse().boxed())
    }

    /// Opens a byte stream inside this connection.
    pub(crate) async fn tunnel(
        self: Arc<Self>,
        name: &str,
        tunnel: Tunnel,
        proof: &str,
    ) -> Result<Box<dyn Io>, Error> {
        let request = Request::connect(tunnel.authority());
        let response = self.request(name, request, proof, Vec::new()).await?;
        let stream = hyper::upgrade::on(response).await;
        let stream = TokioIo::new(stream.map_err(|error| lost(name, &error))?);

        let keep_open = move |_: &[u8]| {
            let _connection = &self;
        };
        Ok(Box::new(InspectReader::new(stream, keep_open)))
    }

    async fn request(
        &self,
        name: &str,
        request: Builder,
        proof: &str,
        body: Vec<u8>,
    ) -> Result<Response<Incoming>, Error> {
        let request = request.header(PROOF_HEADER, proof).body(body.into());
        let request = request.expect("paths and proofs are printable ASCII");
        let response = self.sender.clone().send_request(request).await;
        let response = response.map_err(|error| lost(name, &error))?;

        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let error = items(name, response).next().await.and_then(Result::err);
        Err(error.unwrap_or_else(|| lost(name, &status)))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close();
    }
}

fn items(name: &str, response: Response<Incoming>) -> Stream<Vec<u8>> {
    let name = name.to_owned();
    let chunks = TryStreamExt::map_err(response.into_body().into_data_stream(), io::Error::other);
    frame::decode(StreamReader::new(chunks))
        .map(move |item| item.map_err(|error| lost(&name, &error))?)
        .boxed()
}

pub(crate) fn connect_error(address: SocketAddr, cause: &dyn std::fmt::Display) -> String {
    format!(
        "cannot connect to {address}: {cause}; check that node's log, and allow TCP port {} \
         between nodes",
        address.port()
    )
}

pub(crate) fn timed_out(name: &str, timeout: Duration) -> Error {
    Error::Unavailable(format!(
        "no response from {name} within {timeout:?}; check the node's load and the network"
    ))
}

fn lost(name: &str, cause: &dyn std::fmt::Display) -> Error {
    Error::Unavailable(format!(
        "lost the connection to {name} ({cause}); check that it is running and that \
         `peermon nodes` there lists this node"
    ))
}
