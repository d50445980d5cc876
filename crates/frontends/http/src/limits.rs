//! Resource limits and timeouts. Requests that exceed one receive a JSON error and are counted.

use std::time::Duration;

/// Maximum connections on the Unix socket. Beyond it, the user who has the most loses one.
pub const UNIX_CONNECTIONS_MAX: usize = 800;
/// While unread responses keep the Unix socket above its maximum, a user may hold one in this many
/// of the places that are left in reserve. Dozens of users then still get some.
pub const RESERVE_SHARES: usize = 8;
/// Maximum TCP connections. Counted separately, so that remote clients cannot affect local ones.
pub const TCP_CONNECTIONS_MAX: usize = 240;
/// Maximum streams per user on the Unix socket. Two users can reach it at the same time.
pub const UNIX_STREAMS_MAX: usize = 384;
/// Maximum streams over TCP per token, or per address for clients without one.
pub const TCP_STREAMS_MAX: usize = 100;

/// Maximum length of a path and query. Fits a fully percent-encoded 4,096-byte expression.
pub const URL_BYTES_MAX: usize = 14 * 1024;
/// Maximum length of a URL that has PromQL or SQL. Grafana asks for label values only with GET, and a list of 2,000
/// full host names takes about 100 KiB.
pub const LONG_URL_BYTES_MAX: usize = 256 * 1024;
/// Requests with such a URL that are in memory at once. Further ones wait.
pub const LONG_URLS_MAX: usize = 32;
/// Maximum size of the request line and headers. Allows for cookies set by other services on
/// localhost.
pub const HEADER_BYTES_MAX: usize = 16 * 1024;
/// Maximum size of a request body. Fits thousands of pushed samples.
pub const BODY_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of a request body for endpoints that need the admin role.
pub const ADMIN_BODY_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum size of the login form, and of bodies that do not count against [`UPLOADS_MAX`].
pub const SMALL_BODY_BYTES_MAX: usize = 4096;
/// Request bodies that are received from one client at a time. Further ones wait.
pub const UPLOADS_MAX: usize = 8;
/// Maximum size of a response that is not charged while its client has not read it.
pub const SMALL_RESPONSE_BYTES_MAX: usize = 4096;

/// Timeout for receiving request headers, and for idle connections. Exceeds the usual Prometheus
/// scrape interval so that scrapes can reuse their connection.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for receiving a request body.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for work on a worker thread, which expires only if it hangs. Each endpoint has its own.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a write that is blocked because the client is not reading.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Grace period for open connections at shutdown.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time spent draining input before closing a connection.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum amount of input drained before closing a connection.
pub const LINGER_BYTES_MAX: usize = 2 * ADMIN_BODY_BYTES_MAX;

/// Maximum streams per client on `/api/v1/events` and `/api/v1/live`. Each event stream buffers up
/// to [`peermon_api::EventStream::QUEUE_MAX`] events.
pub const SUBSCRIBERS_MAX: usize = 64;
/// Interval between keep-alive comments on an event stream, which reveal dead connections.
pub const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// Maximum browser sessions per token. A further login evicts the least recently used one.
pub const SESSIONS_MAX: usize = 64;
/// Idle time after which a session expires. Covers a working day.
pub const SESSION_IDLE_TIMEOUT: Duration = Duration::from_hours(12);
/// Minimum length of a configured token. Failed attempts cause no lockout, which anyone could
/// trigger for others, so a token must be too long to guess.
pub const TOKEN_BYTES_MIN: usize = 16;
/// Time for which a request that an administrator key signed is valid.
pub const CHALLENGE_LIFETIME: Duration = Duration::from_mins(1);
/// Time between checks that the token of an open stream is still valid.
pub const CREDENTIAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time to wait for the system's user database.
pub const USER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum worker threads that wait for the user database.
pub const USER_LOOKUPS_MAX: usize = 8;
/// Time until a change to the admin group takes effect.
pub const USER_CACHE_TTL: Duration = Duration::from_secs(30);
/// Maximum number of cached users.
pub const CACHED_USERS_MAX: usize = 1024;

/// Minimum response size for compression. Smaller responses fit in a few packets anyway.
pub const GZIP_BYTES_MIN: usize = 4096;
/// Maximum response size that is compressed on the server's thread. That is as fast as waking a worker.
pub const INLINE_GZIP_BYTES_MAX: usize = 32 * 1024;
/// Compression level. A 1.7 MB node list shrinks to 9% at level 1 and to 6% at level 6, which is
/// several times slower.
pub const GZIP_LEVEL: u32 = 1;

/// Worker threads that one client may occupy with `/metrics`, compression and the like. Its further
/// requests wait.
pub const CALLS_MAX: usize = 4;
/// Responses to `/metrics` that are built at once, each for a different client. One takes several
/// megabytes on a node with many series. Further requests wait.
pub const SCRAPES_MAX: usize = 2;
/// Requests to the Prometheus API that run at once for one client. A dashboard sends dozens, which
/// together could exhaust the memory for queries, so further ones wait.
pub const QUERIES_MAX: usize = 4;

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
