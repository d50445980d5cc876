//! Accepts connections and serves HTTP/1 on them, enforcing the connection limits.

use crate::access::{self, Transport};
use crate::error::{ApiError, ErrorCode};
use crate::routes::App;
use crate::sessions::AddressPermit;
use crate::stream::GuardedStream;
use crate::{assets, limits, login};
use axum::Router;
use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use flate2::{Compression, write::GzEncoder};
use hyper::body::Body as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::future::poll_fn;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;
use tower::ServiceExt;

/// A listening socket with a limit on concurrent connections.
pub(crate) struct LimitedListener {
    pub(crate) socket: Listener,
    pub(crate) permits: Arc<Semaphore>,
}

pub(crate) enum Listener {
    /// A TCP listener and its local address.
    Tcp(TcpListener, SocketAddr),
    Unix(UnixListener),
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

impl Listener {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, Transport)> {
        Ok(match self {
            Listener::Tcp(l, local) => {
                let (stream, peer) = l.accept().await?;
                // Disable Nagle's algorithm so that small events are sent immediately.
                stream.set_nodelay(true)?;
                (
                    Box::new(stream),
                    Transport::Tcp {
                        local: *local,
                        peer,
                    },
                )
            }
            Listener::Unix(l) => (Box::new(l.accept().await?.0), Transport::Unix),
        })
    }
}

/// Delay after a failed `accept`. Prevents a busy loop when file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Accepts connections until `stopped` becomes true.
pub(crate) async fn accept(
    listener: LimitedListener,
    router: Router,
    app: Arc<App>,
    mut stopped: watch::Receiver<bool>,
) {
    let rejections = Arc::new(Semaphore::new(limits::REJECTIONS_MAX));
    loop {
        let stream = tokio::select! {
            _ = stopped.wait_for(|stop| *stop) => return,
            stream = listener.socket.accept() => stream,
        };
        let (stream, transport) = match stream {
            Ok(s) => s,
            Err(e) => {
                app.counters.increment("accept");
                tracing::debug!(error = %e, "cannot accept an HTTP connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };

        match ConnectionPermit::acquire(transport, &listener, &app) {
            Ok(permit) => {
                tokio::spawn(serve(
                    stream,
                    transport,
                    router.clone(),
                    app.clone(),
                    stopped.clone(),
                    permit,
                ));
            }
            Err(reason) => {
                app.counters.increment("connections");
                if let Ok(permit) = rejections.clone().try_acquire_owned() {
                    tokio::spawn(reject(stream, reason, permit));
                }
            }
        }
    }
}

/// Counts one connection against the global and per-address limits until dropped.
struct ConnectionPermit {
    _global: OwnedSemaphorePermit,
    _per_address: Option<AddressPermit>,
}

impl ConnectionPermit {
    /// Acquires a permit, or returns a message that names the exceeded limit.
    fn acquire(
        transport: Transport,
        listener: &LimitedListener,
        app: &App,
    ) -> Result<ConnectionPermit, String> {
        let limit_message = |n, source: &str| {
            format!("too many connections{source} (limit {n}); close some or try again later")
        };
        let per_address =
            match transport {
                Transport::Unix => None,
                Transport::Tcp { peer, .. } => {
                    let permit = app.connection_limiter.acquire(peer.ip());
                    let source = || format!(" from {}", peer.ip());
                    Some(permit.ok_or_else(|| {
                        limit_message(limits::CONNECTIONS_PER_ADDRESS_MAX, &source())
                    })?)
                }
            };

        let global = listener
            .permits
            .clone()
            .try_acquire_owned()
            .map_err(|_| limit_message(limits::CONNECTIONS_MAX, ""))?;
        Ok(ConnectionPermit {
            _global: global,
            _per_address: per_address,
        })
    }
}

/// Serves one connection until it closes.
async fn serve(
    stream: Box<dyn Stream>,
    transport: Transport,
    router: Router,
    app: Arc<App>,
    mut stopped: watch::Receiver<bool>,
    _permit: ConnectionPermit,
) {
    let counters = app.counters.clone();
    let service_app = app.clone();
    let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let (router, app) = (router.clone(), service_app.clone());
        // `poll_without_shutdown` requires an `Unpin` future.
        Box::pin(async move {
            Ok::<_, Infallible>(
                handle_request(request.map(Body::new), transport, router, &app).await,
            )
        })
    });

    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(app.timeouts.header)
        .max_buf_size(limits::HEADER_BYTES_MAX);
    let mut connection = http.serve_connection(
        TokioIo::new(GuardedStream::new(
            stream,
            app.timeouts.write,
            counters.clone(),
        )),
        service,
    );

    let mut stopping = false;
    let result = loop {
        tokio::select! {
            result = poll_fn(|cx| connection.poll_without_shutdown(cx)) => break result,
            _ = stopped.wait_for(|stop| *stop), if !stopping => {
                stopping = true;
                std::pin::Pin::new(&mut connection).graceful_shutdown();
            }
        }
    };

    let parts = connection.into_parts();
    let mut stream = parts.io.into_inner();
    if let Err(e) = result
        && let Some(error) = protocol_error(&e, !parts.read_buf.is_empty(), app.timeouts.header)
    {
        counters.increment(error.code);
        drop(
            timeout(
                limits::LINGER_TIMEOUT,
                stream.write_all(&error.to_raw_response()),
            )
            .await,
        );
    }

    // Lingering would delay shutdown.
    if !stopping {
        linger(stream).await;
    }
}

/// Returns a response for errors on which hyper would close the connection silently.
fn protocol_error(
    e: &hyper::Error,
    request_started: bool,
    header_timeout: Duration,
) -> Option<ApiError> {
    if e.is_timeout() && request_started {
        let message = format!(
            "request headers were not received within {} s",
            header_timeout.as_secs_f64()
        );
        Some(ApiError::new(
            StatusCode::REQUEST_TIMEOUT,
            "timeout",
            message,
        ))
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

/// Sends a 503 response to a connection that exceeds a limit.
async fn reject(mut stream: Box<dyn Stream>, reason: String, _permit: OwnedSemaphorePermit) {
    let error = ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "too_many", reason);
    if let Ok(Ok(())) = timeout(
        limits::LINGER_TIMEOUT,
        stream.write_all(&error.to_raw_response()),
    )
    .await
    {
        linger(stream).await;
    }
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

/// Authorises and routes a request, then applies compression and common headers.
async fn handle_request(
    mut request: hyper::Request<Body>,
    transport: Transport,
    router: Router,
    app: &App,
) -> Response {
    app.counters.increment("requests");
    request.extensions_mut().insert(transport);
    let gzip = transport != Transport::Unix && assets::accepts_gzip(request.headers());

    let mut response = match access::check(&request, transport, app) {
        Ok(()) => match router.oneshot(request).await {
            Ok(r) => r,
            Err(never) => match never {},
        },
        // Redirect browsers to the login form. Other clients receive the JSON error.
        Err(r)
            if r.status == StatusCode::UNAUTHORIZED && assets::accepts_html(request.headers()) =>
        {
            login::redirect(login::PATH)
        }
        Err(error) => error.into_response(),
    };
    if let Some(ErrorCode(code)) = response.extensions().get() {
        app.counters.increment(code);
    }

    if gzip {
        response = compress(response).await;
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
async fn compress(response: Response) -> Response {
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
    let compressed = tokio::task::spawn_blocking({
        let plain = plain.clone();
        move || gzip(&plain)
    });
    let Ok(Ok(compressed)) = compressed.await else {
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
