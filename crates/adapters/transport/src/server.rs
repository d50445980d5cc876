//! Accepts connections, and serves requests and tunnels.

use crate::CLIENT_HEADER;
use crate::admission::{Admission, ConnectionId};
use crate::budget::{Buffer, Meter};
use crate::connection::{self, Io, PROOF_HEADER, Tunnel};
use crate::directory::{Access, Directory};
use crate::limits::{
    ACCEPT_BACKOFF, CONNECTION_WINDOW, CONNECTIONS_MAX, DECODED_BYTES_PER_BYTE,
    GUEST_REQUEST_BYTES_MAX, GUEST_RESPONSE_BYTES_MAX, GUEST_STREAMS_MAX, HEADER_BYTES_MAX,
    MESSAGE_BYTES_MAX, PREFACE_TIMEOUT, REQUEST_BYTES_MAX, RESET_STREAMS_MAX, SEGMENT_BYTES_MAX,
    SEND_BUFFER_BYTES, STREAM_BYTES, STREAM_WINDOW, STREAMS_MAX,
};
use crate::paced::{PREFACE, Paced};
use crate::pool::{Pool, Reach};
use crate::stream::{Duplex, Outgoing, receive};
use crate::{frame, tls};
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::{Stream, StreamExt};
use h2::RecvStream;
use h2::server::SendResponse;
use http::request::Parts;
use http::{Method, Response};
use parking_lot::Mutex;
use peermon_api::{Caller, Dispatch, Error, codec};
use peermon_model::NodeId;
use peermon_model::Principal;
use socket2::{Domain, Socket, Type};
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::time::timeout;

/// The accepting side of peer connections.
pub(crate) struct Server {
    directory: Arc<dyn Directory>,
    dispatch: Arc<dyn Dispatch>,
    pool: Arc<Pool>,
    admission: Mutex<Admission>,
}

/// An incoming connection whose peer has proved its ID.
#[derive(Clone)]
struct Client {
    id: ConnectionId,
    peer: NodeId,
    meter: Meter,
}

/// What a client has asked for, and may have.
enum Operation {
    Call {
        path: String,
        sizes: Sizes,
        caller: Caller,
    },
    Tunnel(Tunnel),
}

/// The size limits of a request and of each item of its response.
#[derive(Clone, Copy)]
struct Sizes {
    request: usize,
    response: usize,
}

impl Sizes {
    const MEMBER: Sizes = Sizes {
        request: REQUEST_BYTES_MAX,
        response: MESSAGE_BYTES_MAX,
    };
    const GUEST: Sizes = Sizes {
        request: GUEST_REQUEST_BYTES_MAX,
        response: GUEST_RESPONSE_BYTES_MAX,
    };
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
                Ok((stream, from)) => {
                    connection::configure(&stream);
                    self.admit(Box::new(stream), from.ip()).await;
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a peer connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    /// Starts to serve a new connection, if its source is allowed.
    pub(crate) async fn admit(self: &Arc<Self>, io: Box<dyn Io>, source: IpAddr) {
        if !self.directory.allows(source) {
            return self.directory.count("peer.dropped.address");
        }
        peermon_platform::spawn(Arc::clone(self).accept(io, Some(source)));
        // Let handshakes finish, so that a burst of members does not evict its own.
        tokio::task::yield_now().await;
    }

    /// Serves a connection until it closes. `source` is `None` for a tunnel.
    pub(crate) fn accept(
        self: Arc<Self>,
        io: Box<dyn Io>,
        source: Option<IpAddr>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (id, closed) = self.admission.lock().add(source);
            let meter = Meter::open(crate::budget::GUESTS, source, closed.clone());
            let connection = Box::pin(self.serve(id, io, meter));
            let result = closed.run_until_cancelled(connection).await;
            tracing::debug!(?source, ?result, "peer connection closed");
            self.admission.lock().remove(id);
        })
    }

    pub(crate) fn maintain(&self) {
        self.admission.lock().maintain();
    }

    async fn serve(
        self: &Arc<Self>,
        id: ConnectionId,
        io: Box<dyn Io>,
        meter: Meter,
    ) -> io::Result<()> {
        let acceptor = tls::acceptor(tls::credentials(self.directory.key()));
        let stream = Box::pin(acceptor.accept(io)).await;
        let mut stream = stream.inspect_err(|_| self.directory.count("peer.dropped.handshake"))?;
        stream.get_mut().1.set_buffer_limit(Some(SEND_BUFFER_BYTES));
        let peer = tls::peer_id(stream.get_ref().1)?;
        let access = self.admission.lock().check(id, peer, "");
        if access == Access::Denied {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        if access == Access::Member {
            meter.set_owner(crate::budget::member(&*self.directory, peer));
        }

        // The peer may prove its membership with any request, and the number of streams cannot be
        // raised later. A guest's streams are therefore counted in `accept_requests`.
        let paced = Paced::new(&mut stream, PREFACE, &meter);
        let activity = paced.activity();
        let handshake = h2::server::Builder::new()
            .max_concurrent_streams(STREAMS_MAX)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(STREAM_WINDOW)
            .max_header_list_size(HEADER_BYTES_MAX)
            .max_send_buffer_size(SEND_BUFFER_BYTES)
            .max_concurrent_reset_streams(RESET_STREAMS_MAX)
            // Frames that are in flight when a tunnel ends must not close the connection.
            .max_local_error_reset_streams(None)
            .handshake(paced);
        let connection = Box::pin(timeout(PREFACE_TIMEOUT, handshake)).await?;
        let mut connection = Box::new(connection.map_err(io::Error::other)?);
        let pings = connection.ping_pong().expect("taken only once");
        let client = Client { id, peer, meter };
        let ending = tokio::select! {
            ending = self.accept_requests(&mut connection, &client, access) => ending?,
            error = activity.keep_alive(pings) => return Err(error),
        };

        drop(connection);
        if ending == Ending::TooManyStreams {
            // Closing with unread data would reset the connection, and discard the refusals that
            // tell the guest what is wrong. Its time limit still applies.
            self.directory.count("peer.dropped.limit");
            stream.shutdown().await?;
            tokio::io::copy(stream.get_mut().0, &mut tokio::io::sink()).await?;
        }
        Ok(())
    }

    /// Starts a task for each request.
    async fn accept_requests(
        self: &Arc<Self>,
        connection: &mut h2::server::Connection<impl Io, Bytes>,
        client: &Client,
        mut access: Access,
    ) -> io::Result<Ending> {
        if access == Access::Member {
            connection.set_target_window_size(CONNECTION_WINDOW);
        }

        let mut guest_streams = 0;
        while let Some(accepted) = connection.accept().await {
            let (request, responder) = accepted.map_err(io::Error::other)?;
            let (head, body) = request.into_parts();
            let proof = head.headers.get(PROOF_HEADER);
            let proof = proof
                .and_then(|proof| proof.to_str().ok())
                .unwrap_or_default();

            let previous = access;
            access = self.admission.lock().check(client.id, client.peer, proof);
            if access != Access::Member {
                guest_streams += 1;
                if guest_streams > GUEST_STREAMS_MAX {
                    return Ok(Ending::TooManyStreams);
                }
            } else if previous != Access::Member {
                client
                    .meter
                    .set_owner(crate::budget::member(&*self.directory, client.peer));
                connection.set_target_window_size(CONNECTION_WINDOW);
            }

            let operation = self.authorise(client, access, &head);
            let charge = client.meter.charge(STREAM_BYTES)?;
            let response = Arc::clone(self).respond(client.clone(), operation, body, responder);
            client.meter.spawn(response.map(|_| drop(charge)));
        }
        Ok(Ending::Closed)
    }

    /// Checks that the client may make this request.
    fn authorise(&self, client: &Client, access: Access, head: &Parts) -> Result<Operation, Error> {
        let path = head.uri.path().strip_prefix("/v1/");
        let path = path.filter(|_| head.method == Method::POST);
        let for_guests = path.is_some_and(|path| path.starts_with("guest/"));
        let sizes = match access {
            Access::Member => Sizes::MEMBER,
            Access::Guest if for_guests && self.admission.lock().allow_guest_request(client.id) => {
                Sizes::GUEST
            }
            Access::Guest | Access::Denied => {
                self.directory.count("peer.dropped.not_member");
                return Err(Error::Forbidden(format!(
                    "node {} is not a member of the peer's cluster; join it with a token from \
                     `peermon invite`",
                    client.peer.short()
                )));
            }
        };

        if head.method == Method::CONNECT {
            let tunnel = head.uri.host().and_then(Tunnel::parse);
            return tunnel.map(Operation::Tunnel).ok_or_else(unsupported);
        }
        let path = path.ok_or_else(unsupported)?.into();
        let named = head
            .headers
            .get(CLIENT_HEADER)
            .filter(|_| access == Access::Member);
        let named = named.map(|name| Principal::from(&*String::from_utf8_lossy(name.as_bytes())));
        let caller = Caller::peer(client.peer, named);
        Ok(Operation::Call {
            path,
            sizes,
            caller,
        })
    }

    async fn respond(
        self: Arc<Self>,
        client: Client,
        operation: Result<Operation, Error>,
        body: RecvStream,
        responder: SendResponse<Bytes>,
    ) -> io::Result<()> {
        let responder = Responder {
            stream: responder,
            meter: client.meter.clone(),
        };
        match operation {
            Ok(Operation::Call {
                path,
                sizes,
                caller,
            }) => {
                self.serve_call(&client, caller, &path, sizes, body, responder)
                    .await
            }
            Ok(Operation::Tunnel(tunnel)) => {
                Box::pin(self.serve_tunnel(&client, tunnel, body, responder)).await
            }
            Err(error) => responder.refuse(error),
        }
    }

    async fn serve_call(
        &self,
        client: &Client,
        caller: Caller,
        path: &str,
        sizes: Sizes,
        body: RecvStream,
        mut responder: Responder,
    ) -> io::Result<()> {
        let Some(body) = read_body(body, &client.meter, sizes.request).await? else {
            self.directory.count("peer.dropped.oversized");
            return responder.refuse(frame::too_large("request", sizes.request));
        };
        client.meter.wait_for_evictions().await;

        // The handler keeps the decoded request, which can be much larger.
        let body = body.into_vec();
        let decoded = (body.len() * DECODED_BYTES_PER_BYTE).min(codec::REQUEST_MEMORY_MAX);
        let request_charge = client.meter.charge(decoded)?;
        let reply = self
            .dispatch
            .dispatch(caller, peermon_api::Method::Peer, path, body);
        let mut items = match responder.unless_cancelled(reply).await? {
            Ok(items) => items,
            Err(error) => return responder.refuse(error),
        };

        // End a call in the same frame as its response, so that the client need not cancel it.
        let mut outgoing = responder.start(200)?;
        if items.size_hint() == (1, Some(1))
            && let Some(Some(item)) = items.next().now_or_never()
        {
            drop(request_charge);
            return outgoing.finish(frame::encode(item, sizes.response));
        }
        loop {
            outgoing.ready().await?;
            client.meter.wait_for_evictions().await;
            let item = tokio::select! {
                item = items.next() => item,
                () = outgoing.cancelled() => return Ok(()),
            };
            let Some(item) = item else {
                return outgoing.finish(Vec::new());
            };

            // Each write costs both nodes more than a small item does, so the items that are ready share one.
            let mut frames = frame::encode(item, sizes.response);
            while frames.len() < SEND_BUFFER_BYTES {
                match items.next().now_or_never() {
                    Some(Some(item)) => frames.extend(frame::encode(item, sizes.response)),
                    Some(None) => return outgoing.finish(frames),
                    None => break,
                }
            }
            outgoing.send(frames)?;
        }
    }

    async fn serve_tunnel(
        self: Arc<Self>,
        client: &Client,
        tunnel: Tunnel,
        body: RecvStream,
        mut responder: Responder,
    ) -> io::Result<()> {
        let incoming = receive(body, &client.meter, ());
        if let Tunnel::To(target) = tunnel
            && target != self.directory.key().id()
        {
            // The client pays for both halves, so that it cannot use up the target's budget.
            let onward = self
                .pool
                .tunnel(target, Reach::DialBack, tunnel, Some(&client.meter));
            let onward = match responder.unless_cancelled(onward).await? {
                Ok(onward) => onward,
                Err(error) => return responder.refuse(error),
            };
            self.directory.count("peer.relayed");
            splice(tokio::io::join(incoming, responder.start(200)?), onward).await;
            return Ok(());
        }

        let io = Box::new(tokio::io::join(incoming, responder.start(200)?));
        match tunnel {
            Tunnel::To(_) => drop(peermon_platform::spawn(self.accept(io, None))),
            Tunnel::Reverse => self.pool.add_reverse(client.peer, io).await,
        }
        Ok(())
    }
}

/// Why a connection accepts no more requests.
#[derive(PartialEq, Eq)]
enum Ending {
    Closed,
    TooManyStreams,
}

/// A response that has not begun.
struct Responder {
    stream: SendResponse<Bytes>,
    meter: Meter,
}

impl Responder {
    /// Runs `work`, and fails if the client cancels the request first.
    async fn unless_cancelled<T>(&mut self, work: impl Future<Output = T>) -> io::Result<T> {
        tokio::select! {
            result = work => Ok(result),
            _ = poll_fn(|cx| self.stream.poll_reset(cx)) => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn start(mut self, status: u16) -> io::Result<Outgoing> {
        let response = Response::builder().status(status).body(());
        let stream = self
            .stream
            .send_response(response.expect("a valid status"), false);
        Ok(Outgoing::new(
            stream.map_err(io::Error::other)?,
            &self.meter,
        ))
    }

    fn refuse(self, error: Error) -> io::Result<()> {
        let mut outgoing = self.start(error.status())?;
        outgoing.finish(frame::encode(Err(error), MESSAGE_BYTES_MAX))
    }
}

/// Reads a request, or returns `None` if it has more than `limit` bytes.
///
/// An oversized request is discarded to its end, so that a client that sends before it reads gets
/// the error. One that no node would send is cut short.
async fn read_body(
    mut body: RecvStream,
    meter: &Meter,
    limit: usize,
) -> io::Result<Option<Buffer>> {
    let mut kept = Some(Buffer::new(meter)?);
    let mut length = 0;
    while length <= MESSAGE_BYTES_MAX
        && let Some(chunk) = body.data().await
    {
        let chunk = chunk.map_err(io::Error::other)?;
        body.flow_control().release_capacity(chunk.len()).ok();
        length += chunk.len();
        match &mut kept {
            Some(buffer) if length <= limit => buffer.extend(&chunk, limit)?,
            _ => kept = None,
        }
    }
    Ok(kept)
}

/// Copies bytes in both directions until either stream ends.
async fn splice(first: Duplex, second: Duplex) {
    let (mut from_first, mut to_first) = first.into_inner();
    let (mut from_second, mut to_second) = second.into_inner();
    tokio::select! {
        _ = tokio::io::copy_buf(&mut from_first, &mut to_second) => {}
        _ = tokio::io::copy_buf(&mut from_second, &mut to_first) => {}
    }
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
