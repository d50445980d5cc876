//! Accepts connections and serves HTTP/1 on them, enforcing the connection limits.

use crate::access::Transport;
use crate::app::{App, Scope};
use crate::clients::{Connections, Slot};
use crate::endpoints::{ALERTMANAGER_PREFIXES, convert_for_alertmanager};
use crate::error::{ApiError, ErrorCode};
use crate::long_query::{self, LongQuery};
use crate::origin::LOGIN_PATH;
use crate::stream::GuardedStream;
use crate::unread::Unread;
use crate::{assets, limits, login, prometheus};
use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use flate2::{Compression, write::GzEncoder};
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::body::Body as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use peermon_model::Principal;
use peermon_socket::{TcpClient, UnixClient};
use std::future::poll_fn;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt;

pub(crate) enum Listener {
    /// A TCP listener and its local address.
    Tcp(TcpListener, SocketAddr),
    Unix(UnixListener),
}

/// The socket of an accepted connection.
enum Socket {
    Tcp(TcpClient),
    Unix(UnixClient),
}

impl Socket {
    fn stream(&mut self) -> Box<dyn Stream + '_> {
        match self {
            Socket::Tcp(client) => Box::new(client.stream()),
            Socket::Unix(client) => Box::new(client.stream()),
        }
    }
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Delay after a failed `accept`. Prevents a busy loop when file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// State shared by the connections of one listener.
pub(crate) struct Acceptor {
    pub(crate) app: Arc<App>,
    pub(crate) router: Router,
    pub(crate) connections: Arc<Connections>,
    pub(crate) unread: Unread,
    pub(crate) tls: Option<watch::Receiver<Arc<rustls::ServerConfig>>>,
    pub(crate) thread: Handle,
    /// Lets the server wait until the last connection has closed.
    pub(crate) _open: std::sync::mpsc::Sender<()>,
}

impl Acceptor {
    /// Accepts connections until the server stops.
    pub(crate) async fn run(self: Arc<Self>, listener: Listener) {
        loop {
            let accepted = tokio::select! {
                () = self.app.stopped() => return,
                accepted = self.accept(&listener) => accepted,
            };
            match accepted {
                Ok((socket, transport)) => {
                    spawn_on(&self.thread, self.clone().supervise(socket, transport));
                    // During a flood, let connections send their request before they are evicted.
                    tokio::task::yield_now().await;
                }
                Err(error) => {
                    self.app.counters.increment("accept");
                    tracing::debug!(%error, "cannot accept an HTTP connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    async fn accept(&self, listener: &Listener) -> io::Result<(Socket, Transport)> {
        poll_fn(|cx| self.poll_accept(listener, cx)).await
    }

    fn poll_accept(
        &self,
        listener: &Listener,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<(Socket, Transport)>> {
        // The server's own thread watches the new socket, so that a request does not wake the backend's runtime.
        let _thread = self.thread.enter();
        Poll::Ready(match listener {
            Listener::Tcp(listener, local) => {
                let (stream, peer) = ready!(listener.poll_accept(cx))?;
                // Disable Nagle's algorithm so that small events are sent immediately.
                stream.set_nodelay(true)?;
                let local = *local;
                let tls = self.tls.is_some();
                let socket = Socket::Tcp(TcpClient::new(stream));
                Ok((socket, Transport::Tcp { local, peer, tls }))
            }
            Listener::Unix(listener) => {
                let (stream, _) = ready!(listener.poll_accept(cx))?;
                let credentials = stream.peer_cred()?;
                let uid = credentials.uid();
                let gid = credentials.gid();
                let socket = Socket::Unix(UnixClient::new(stream));
                Ok((socket, Transport::Unix { uid, gid }))
            }
        })
    }

    /// Serves a connection until it closes, is evicted or outlasts the server.
    ///
    /// The connection keeps its slot for as long as the kernel holds data for the client.
    async fn supervise(self: Arc<Self>, mut socket: Socket, transport: Transport) {
        let client = transport.client(&Principal::ANONYMOUS);
        let Some(slot) = self.connections.admit(client) else {
            // An error response would be one more that the client could leave unread.
            tracing::debug!(?transport, "refused a connection: too many are unread");
            self.app.counters.increment("connections");
            return;
        };
        let served = async {
            match self.handshake(socket.stream()).await {
                Ok(stream) => serve(stream, transport, &self, &slot).await,
                Err(error) => {
                    self.app.counters.increment("tls");
                    tracing::debug!(%error, "the TLS handshake failed");
                }
            }
            if let Socket::Tcp(client) = &socket {
                timeout(self.app.timeouts.write, client.finish()).await.ok();
            }
        };
        let overdue = async {
            self.app.stopped().await;
            tokio::time::sleep(limits::SHUTDOWN_TIMEOUT).await;
        };

        tokio::select! {
            () = Box::pin(served) => {}
            () = overdue => {}
            () = slot.evicted() => self.app.counters.increment("connections"),
        }

        // Dropping a TCP socket frees its queue. That of a Unix socket can only be waited for.
        if let Socket::Unix(client) = &socket {
            slot.mark_unread();
            tokio::select! {
                () = client.finish() => {}
                () = self.app.stopped() => {}
            }
        }
    }

    async fn handshake<'a>(
        &self,
        stream: Box<dyn Stream + 'a>,
    ) -> io::Result<Box<dyn Stream + 'a>> {
        let Some(config) = &self.tls else {
            return Ok(stream);
        };
        let acceptor = TlsAcceptor::from(config.borrow().clone());
        Ok(Box::new(
            timeout(self.app.timeouts.header, acceptor.accept(stream)).await??,
        ))
    }
}

/// Runs `task` on `thread`. Its timers, its sockets and the tasks that it starts stay with the caller's runtime.
pub(crate) fn spawn_on(thread: &Handle, task: impl Future<Output = ()> + Send + 'static) {
    thread.spawn(tokio_util::context::TokioContext::new(
        task,
        Handle::current(),
    ));
}

/// Serves the requests of one connection.
async fn serve(
    stream: Box<dyn Stream + '_>,
    transport: Transport,
    acceptor: &Arc<Acceptor>,
    slot: &Arc<Slot>,
) {
    let app = &acceptor.app;
    let mut stream = GuardedStream::new(stream, app.timeouts.write, app.counters.clone());
    let mut query = None;
    let error = loop {
        let end = run_hyper(&mut stream, query.take(), transport, acceptor, slot).await;
        match stream.head_too_large.take() {
            Some(_) if long_query::starts(&end.unparsed) => {}
            error if end.is_stopping => {
                return send_error(&mut stream, error.or(end.error), app).await;
            }
            error => break error.or(end.error),
        }

        match timeout(
            app.timeouts.header,
            long_query::read(&end.unparsed, &mut stream),
        )
        .await
        {
            Ok(Ok((long, rest))) => {
                query = Some(long);
                stream.unread = [&rest[..], &stream.unread[..]].concat().into();
            }
            Ok(Err(error)) => break Some(error),
            Err(_) => break Some(late_headers(app.timeouts.header)),
        }
    };
    send_error(&mut stream, error, app).await;
    linger(stream).await;
}

/// How hyper has left a connection.
struct End {
    /// The response that is still to be sent.
    error: Option<ApiError>,
    unparsed: Bytes,
    /// Whether the server is shutting down, which lingering would delay.
    is_stopping: bool,
}

/// Serves requests until hyper ends. `query` belongs to the first one.
async fn run_hyper(
    stream: &mut GuardedStream<Box<dyn Stream + '_>>,
    query: Option<LongQuery>,
    transport: Transport,
    acceptor: &Arc<Acceptor>,
    slot: &Arc<Slot>,
) -> End {
    let app = &acceptor.app;
    let state = (acceptor.clone(), slot.clone());
    let query = std::cell::Cell::new(query);
    let service = service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        let (acceptor, slot) = state.clone();
        if let Some(query) = query.take() {
            request.extensions_mut().insert(query);
        }
        // `poll_without_shutdown` requires an `Unpin` future.
        Box::pin(async move {
            let response = handle_request(request.map(Body::new), transport, &acceptor, &slot);
            let response = response.await;
            Ok::<_, !>(response.map(|body| acceptor.unread.track(body, &slot)))
        })
    });

    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(app.timeouts.header)
        .max_buf_size(limits::HEADER_BYTES_MAX);
    let mut connection = http.serve_connection(TokioIo::new(stream), service);

    let mut is_stopping = false;
    let result = loop {
        tokio::select! {
            result = poll_fn(|cx| connection.poll_without_shutdown(cx)) => break result,
            () = app.stopped(), if !is_stopping => {
                is_stopping = true;
                std::pin::Pin::new(&mut connection).graceful_shutdown();
            }
        }
    };

    let unparsed = connection.into_parts().read_buf;
    End {
        error: result
            .err()
            .and_then(|e| protocol_error(&e, !unparsed.is_empty(), app.timeouts.header)),
        unparsed,
        is_stopping,
    }
}

async fn send_error(stream: &mut (impl AsyncWrite + Unpin), error: Option<ApiError>, app: &App) {
    if let Some(error) = error {
        app.counters.increment(error.code);
        let response = error.to_raw_response();
        drop(timeout(limits::LINGER_TIMEOUT, stream.write_all(&response)).await);
    }
}

/// Returns a response for errors on which hyper would close the connection silently.
fn protocol_error(
    e: &hyper::Error,
    request_started: bool,
    header_timeout: Duration,
) -> Option<ApiError> {
    if e.is_timeout() && request_started {
        Some(late_headers(header_timeout))
    } else if e.is_parse_version_h2() {
        let message = "HTTP/2 is not supported; use HTTP/1.1";
        Some(ApiError::new(
            StatusCode::HTTP_VERSION_NOT_SUPPORTED,
            "bad_version",
            message,
        ))
    } else {
        None
    }
}

fn late_headers(header_timeout: Duration) -> ApiError {
    let message = format!(
        "request headers were not received within {} s",
        header_timeout.as_secs_f64()
    );
    ApiError::new(StatusCode::REQUEST_TIMEOUT, "timeout", message)
}

/// Shuts down the write half and drains remaining input.
///
/// Closing a socket with unread data sends a reset, which can discard the last response.
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let drain = async {
        stream.shutdown().await?;
        let mut buf = [0; 4096];
        let mut remaining = limits::LINGER_BYTES_MAX;
        while remaining > 0 {
            match stream.read(&mut buf).await? {
                0 => break,
                n => remaining = remaining.saturating_sub(n),
            }
        }
        io::Result::Ok(())
    };
    // Errors do not matter because the connection is about to close.
    drop(timeout(limits::LINGER_TIMEOUT, drain).await);
}

/// Authenticates and routes a request.
async fn route(
    request: hyper::Request<Body>,
    transport: Transport,
    Acceptor { app, router, .. }: &Acceptor,
    slot: &Slot,
) -> Result<Response, ApiError> {
    let (mut parts, body) = request.into_parts();
    let length = parts.uri.path_and_query().map_or(0, |p| p.as_str().len());
    if length > limits::URL_BYTES_MAX && !long_query::is_allowed(parts.uri.path().as_bytes()) {
        let limit = limits::URL_BYTES_MAX;
        let message = format!("the URL is {length} bytes long; the limit is {limit}");
        return Err(ApiError::new(
            StatusCode::URI_TOO_LONG,
            "uri_too_long",
            message,
        ));
    }

    let (caller, credential) = app.access.authenticate(&parts, transport).await?;
    let client = transport.client(&caller.principal);
    let scope = Scope {
        app: app.clone(),
        transport,
        caller,
        credential,
        quota: app.quotas.get(&client),
        replies: Arc::default(),
    };
    parts.extensions.insert(scope.clone());
    let gzip = matches!(transport, Transport::Tcp { .. }) && assets::accepts_gzip(&parts.headers);

    slot.update(client.clone(), true);
    let Ok(response) = router
        .clone()
        .oneshot(hyper::Request::from_parts(parts, body))
        .await;
    let is_stream = response.body().size_hint().exact().is_none();
    slot.update(client, is_stream);

    let response = if gzip {
        compress(&scope, response).await
    } else {
        response
    };
    // hyper drops the body once it has taken the data, which `Unread` counts from then on.
    let replies = scope.replies;
    let keep_replies = move |error| {
        let _replies = &replies;
        error
    };
    Ok(response.map(|body| Body::new(body.map_err(keep_replies))))
}

/// Answers and counts a request, and adds the common headers.
async fn handle_request(
    request: hyper::Request<Body>,
    transport: Transport,
    acceptor: &Acceptor,
    slot: &Slot,
) -> Response {
    let counters = &acceptor.app.counters;
    counters.increment("requests");
    let is_browser = assets::accepts_html(request.headers());
    let is_prometheus = request.uri().path().starts_with(prometheus::PREFIX);
    let is_alertmanager = ALERTMANAGER_PREFIXES
        .iter()
        .any(|prefix| request.uri().path().starts_with(prefix));

    let routed = AssertUnwindSafe(route(request, transport, acceptor, slot)).catch_unwind();
    let routed = routed.await.unwrap_or_else(|_| {
        let message = "internal error; see the daemon's log";
        Err(ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal",
            message,
        ))
    });
    let mut response = match routed {
        Ok(response) => response,
        Err(error) if error.status == StatusCode::UNAUTHORIZED && is_browser => {
            login::redirect(LOGIN_PATH)
        }
        Err(error) => error.into_response(),
    };
    if let Some(ErrorCode(code)) = response.extensions().get() {
        counters.increment(code);
    }
    if is_prometheus {
        response = prometheus::convert_error(response);
    } else if is_alertmanager {
        response = convert_for_alertmanager(response);
    }

    let headers = response.headers_mut();
    headers
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    for (name, value) in SECURITY_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Headers that block third-party content in the web UI and stop other sites from embedding
/// responses.
const SECURITY_HEADERS: [(HeaderName, &str); 5] = [
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
         connect-src 'self'; font-src 'self'; base-uri 'none'; form-action 'self'; \
         frame-ancestors 'none'",
    ),
    // With `no-referrer`, browsers would send `Origin: null` for the login form.
    (header::REFERRER_POLICY, "same-origin"),
    (
        HeaderName::from_static("cross-origin-opener-policy"),
        "same-origin",
    ),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        "same-origin",
    ),
];

/// Compresses a response with gzip if it is large, textual and not streamed.
async fn compress(scope: &Scope, response: Response) -> Response {
    let content_type = response
        .headers()
        .get(header::CONTENT_TYPE)
        .map_or(&b""[..], |v| v.as_bytes());
    let is_text = [
        &b"application/json"[..],
        b"text/plain",
        b"application/openmetrics-text",
    ]
    .iter()
    .any(|m| content_type.starts_with(m));
    let is_large = response
        .body()
        .size_hint()
        .exact()
        .is_some_and(|n| n >= limits::GZIP_BYTES_MIN as u64);
    if !is_text || !is_large || response.headers().contains_key(header::CONTENT_ENCODING) {
        return response;
    }

    let (mut parts, body) = response.into_parts();
    let Ok(plain) = axum::body::to_bytes(body, usize::MAX).await else {
        return ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal",
            "cannot buffer the response; try again",
        )
        .into_response();
    };

    // Compressing a large node list takes tens of milliseconds, so keep it off the I/O thread.
    let compressed = if plain.len() <= limits::INLINE_GZIP_BYTES_MAX {
        Ok(gzip(&plain))
    } else {
        let plain = plain.clone();
        scope.call(move |_| gzip(&plain)).await
    };
    let Ok(Ok(compressed)) = compressed else {
        return Response::from_parts(parts, plain.into());
    };

    parts.headers.remove(header::CONTENT_LENGTH);
    parts
        .headers
        .insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    parts
        .headers
        .append(header::VARY, HeaderValue::from_static("accept-encoding"));
    Response::from_parts(parts, compressed.into())
}

fn gzip(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::new(limits::GZIP_LEVEL));
    encoder.write_all(bytes)?;
    encoder.finish()
}
