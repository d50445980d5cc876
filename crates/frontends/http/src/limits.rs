//! Resource limits and timeouts. Requests that exceed one receive a JSON error and are counted.

use std::time::Duration;

/// Maximum concurrent connections, applied separately to the Unix socket and to TCP so that remote
/// clients cannot lock out local tools. Together they use under half of the usual 1,024 file
/// descriptors.
pub const CONNECTIONS_MAX: usize = 240;
/// Maximum concurrent TCP connections per client address. High enough for many users behind a
/// proxy, but one address cannot exhaust [`CONNECTIONS_MAX`].
pub const CONNECTIONS_PER_ADDRESS_MAX: usize = CONNECTIONS_MAX / 2;
/// Maximum number of excess connections being sent a 503 at once. Further ones are closed silently.
pub const REJECTIONS_MAX: usize = 16;

/// Maximum length of a path and query. Fits a fully percent-encoded 4,096-byte expression.
pub const URL_BYTES_MAX: usize = 14 * 1024;
/// Maximum size of the request line and headers. Allows for cookies set by other services on
/// localhost.
pub const HEADER_BYTES_MAX: usize = 16 * 1024;
/// Maximum size of a request body. Fits a join token and a list of addresses.
pub const BODY_BYTES_MAX: usize = 64 * 1024;

/// Timeout for receiving request headers, and for idle connections. Exceeds the usual Prometheus
/// scrape interval so that scrapes can reuse their connection.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for receiving a request body.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a call into the daemon. Calls are fast, so this expires only if one hangs.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a write that is blocked because the client is not reading.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Grace period for open connections at shutdown.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time spent draining input before closing a connection.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum amount of input drained before closing a connection.
pub const LINGER_BYTES_MAX: usize = 1024 * 1024;

/// Maximum concurrent streams on `/api/v1/events` and `/api/v1/live`. Each event stream buffers up
/// to [`peermon_api::EventStream::QUEUE_MAX`] events.
pub const SUBSCRIBERS_MAX: usize = 64;
/// Interval between keep-alive comments on an idle event stream, which reveal dead connections.
pub const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// Maximum browser sessions. A further login evicts the least recently used one.
pub const SESSIONS_MAX: usize = 64;
/// Idle time after which a session expires. Covers a working day.
pub const SESSION_IDLE_TIMEOUT: Duration = Duration::from_hours(12);
/// Failed logins per address within [`AUTH_FAILURE_WINDOW`] before it is blocked. Allows for typing
/// errors and for a client that polls every two seconds with an outdated token.
pub const AUTH_FAILURES_MAX: u32 = 30;
/// Window in which failed logins are counted.
pub const AUTH_FAILURE_WINDOW: Duration = Duration::from_mins(1);
/// Maximum number of addresses tracked for failed logins.
pub const THROTTLED_ADDRESSES_MAX: usize = 1024;

/// Minimum response size for compression. Smaller responses fit in a few packets anyway.
pub const GZIP_BYTES_MIN: usize = 4096;
/// Compression level. A 1.7 MB node list shrinks to 9% at level 1 and to 6% at level 6, which is
/// several times slower.
pub const GZIP_LEVEL: u32 = 1;

/// Number of worker threads for calls into the daemon, so that one large response does not delay
/// the others.
pub const CALLS_MAX: usize = 4;

/// Server timeouts, adjustable so that tests can shorten them.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// See [`HEADER_TIMEOUT`].
    pub header: Duration,
    /// See [`BODY_TIMEOUT`].
    pub body: Duration,
    /// See [`CALL_TIMEOUT`].
    pub call: Duration,
    /// See [`WRITE_TIMEOUT`].
    pub write: Duration,
    /// See [`KEEP_ALIVE`].
    pub keep_alive: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Timeouts {
            header: HEADER_TIMEOUT,
            body: BODY_TIMEOUT,
            call: CALL_TIMEOUT,
            write: WRITE_TIMEOUT,
            keep_alive: KEEP_ALIVE,
        }
    }
}
