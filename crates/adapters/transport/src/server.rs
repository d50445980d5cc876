//! Accepts connections, and serves requests and tunnels.

use crate::admission::{Admission, ConnectionId};
use crate::connection::{Io, PROOF_HEADER, Tunnel};
use crate::directory::{Access, Directory};
use crate::limits::{
    ACCEPT_BACKOFF, CONNECTION_WINDOW, CONNECTIONS_MAX, GUEST_REQUEST_BYTES_MAX, MESSAGE_BYTES_MAX,
    PING_INTERVAL, PING_TIMEOUT, SEGMENT_BYTES_MAX, STREAM_WINDOW, STREAMS_MAX,
};
use crate::pool::{Pool, Reach};
use crate::tasks::Tasks;
use crate::{frame, tls};
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::{Stream, StreamExt};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use peermon_api::{Caller, Dispatch, Error};
use peermon_model::NodeId;
use socket2::{Domain, Socket, Type};
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::net::TcpListener;

type Body = UnsyncBoxBody<Bytes, Infallible>;

/// The accepting side of peer connections.
pub(crate) struct Server {
    directory: Arc<dyn Directory>,
    dispatch: Arc<dyn Dispatch>,
    pool: Arc<Pool>,
    admission: Mutex<Admission>,
}

impl Server {
    pub(crate) fn new(
        directory: Arc<dyn Directory>,
        dispatch: Arc<dyn Dispatch>,
        pool: Arc<Pool>,
    ) -> Self {
        let admission = Mutex::new(Admission::new(Arc::clone(&directory)));
        Server {
            directory,
            dispatch,
            pool,
            admission,
        }
    }

    pub(crate) async fn listen(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((stream, from)) if self.directory.allows(from.ip()) => {
                    stream.set_nodelay(true).ok();
                    tokio::spawn(Arc::clone(&self).accept(Box::new(stream), Some(from.ip())));
                    // Let handshakes finish, so that a burst of members does not evict its own.
                    tokio::task::yield_now().await;
                }
                Ok(_) => self.directory.count("peer.dropped.address"),
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a peer connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    /// Serves a connection until it closes. `source` is `None` for a tunnel.
    pub(crate) fn accept(
        self: Arc<Self>,
        io: Box<dyn Io>,
        source: Option<IpAddr>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (id, closed) = self.admission.lock().add(source);
            let connection = Box::pin(Arc::clone(&self).serve(id, io, Tasks(closed.clone())));
            let result = closed.run_until_cancelled(connection).await;
            tracing::debug!(?source, ?result, "peer connection closed");
            self.admission.lock().remove(id);
        })
    }

    pub(crate) fn maintain(&self) {
        self.admission.lock().maintain();
    }

    async fn serve(
        self: Arc<Self>,
        id: ConnectionId,
        io: Box<dyn Io>,
        tasks: Tasks,
    ) -> io::Result<()> {
        let stream = tls::acceptor(tls::credentials(self.directory.key()))
            .accept(io)
            .await;
        let stream = stream.inspect_err(|_| self.directory.count("peer.dropped.handshake"))?;
        let peer = tls::peer_id(stream.get_ref().1)?;
        if self.admission.lock().check(id, peer, "") == Access::Denied {
            return Err(io::ErrorKind::PermissionDenied.into());
        }

        let service = service_fn(move |request| {
            Arc::clone(&self)
                .respond(id, peer, request)
                .map(into_response)
                .boxed()
        });
        http2::Builder::new(tasks)
            .timer(TokioTimer::new())
            .auto_date_header(false)
            .max_concurrent_streams(STREAMS_MAX)
            // A client may cancel all its requests at once.
            .max_pending_accept_reset_streams(STREAMS_MAX as usize)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .serve_connection(TokioIo::new(stream), service)
            .await
            .map_err(io::Error::other)
    }

    async fn respond(
        self: Arc<Self>,
        id: ConnectionId,
        peer: NodeId,
        request: Request<Incoming>,
    ) -> Result<Body, Error> {
        let limit = self.authorise(id, peer, &request)?;
        if request.method() == Method::CONNECT {
            return self
                .open_tunnel(peer, request)
                .await
                .map(|()| Body::default());
        }

        let (head, body) = request.into_parts();
        let (&Method::POST, Some(path)) = (&head.method, head.uri.path().strip_prefix("/v1/"))
        else {
            return Err(unsupported());
        };
        let body = self.read_body(body, limit).await?;
        let mut items = self
            .dispatch
            .dispatch(Caller::peer(peer), path, body)
            .await?;

        // End a call in the same frame as its response, so that the client need not cancel it.
        if items.size_hint() == (1, Some(1))
            && let Some(Some(item)) = items.next().now_or_never()
        {
            return Ok(Full::new(frame::encode(item)).boxed_unsync());
        }
        let frames = items.map(|item| Ok(Frame::data(frame::encode(item))));
        Ok(StreamBody::new(frames).boxed_unsync())
    }

    /// Checks that the peer may make this request, and returns the size limit of its body.
    fn authorise(
        &self,
        id: ConnectionId,
        peer: NodeId,
        request: &Request<Incoming>,
    ) -> Result<usize, Error> {
        let proof = request.headers().get(PROOF_HEADER);
        let proof = proof
            .and_then(|proof| proof.to_str().ok())
            .unwrap_or_default();
        let for_guests =
            request.method() == Method::POST && request.uri().path().starts_with("/v1/guest/");

        let mut admission = self.admission.lock();
        match admission.check(id, peer, proof) {
            Access::Member => Ok(MESSAGE_BYTES_MAX),
            Access::Guest if for_guests && admission.allow_guest_request(id) => {
                Ok(GUEST_REQUEST_BYTES_MAX)
            }
            Access::Guest | Access::Denied => {
                self.directory.count("peer.dropped.not_member");
                Err(Error::Forbidden(format!(
                    "node {} is not a member of the peer's cluster; join it with a token from \
                     `peermon invite`",
                    peer.short()
                )))
            }
        }
    }

    async fn read_body(&self, body: Incoming, limit: usize) -> Result<Vec<u8>, Error> {
        let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::new());
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| Error::BadRequest(error.to_string()))?;
            if bytes.len() + chunk.len() > limit {
                self.directory.count("peer.dropped.oversized");
                return Err(frame::too_large("request", limit));
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }

    async fn open_tunnel(
        self: Arc<Self>,
        peer: NodeId,
        request: Request<Incoming>,
    ) -> Result<(), Error> {
        let tunnel = request
            .uri()
            .host()
            .and_then(Tunnel::parse)
            .ok_or_else(unsupported)?;
        let onward = match tunnel {
            Tunnel::To(target) if target != self.directory.key().id() => {
                Some(self.pool.tunnel(target, Reach::DialBack, tunnel).await?)
            }
            _ => None,
        };

        tokio::spawn(async move {
            let Ok(stream) = hyper::upgrade::on(request).await else {
                return;
            };
            let io = Box::new(TokioIo::new(stream));
            match (onward, tunnel) {
                (Some(onward), _) => {
                    self.directory.count("peer.relayed");
                    splice(io, onward).await;
                }
                (None, Tunnel::To(_)) => self.accept(io, None).await,
                (None, Tunnel::Reverse) => self.pool.add_reverse(peer, io).await,
            }
        });
        Ok(())
    }
}

/// Copies bytes in both directions until either stream ends.
async fn splice(first: Box<dyn Io>, second: Box<dyn Io>) {
    let (mut from_first, mut to_first) = tokio::io::split(first);
    let (mut from_second, mut to_second) = tokio::io::split(second);
    tokio::select! {
        _ = tokio::io::copy(&mut from_first, &mut to_second) => {}
        _ = tokio::io::copy(&mut from_second, &mut to_first) => {}
    }
}

fn into_response(result: Result<Body, Error>) -> hyper::http::Result<Response<Body>> {
    result.map(Response::new).or_else(|error| {
        Response::builder()
            .status(error.status())
            .body(Full::new(frame::encode(Err(error))).boxed_unsync())
    })
}

fn unsupported() -> Error {
    Error::NotFound("unsupported request; check that both nodes run the same version".into())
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
    socket.set_tcp_mss(SEGMENT_BYTES_MAX).ok();
    socket.bind(&address.into())?;
    socket.listen(CONNECTIONS_MAX as i32)?;
    TcpListener::from_std(socket.into())
}
