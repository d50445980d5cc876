//! Timeouts and capacity limits of peer connections.

use std::time::Duration;

/// Time allowed for the TCP and TLS handshakes. It covers one retransmitted SYN on a slow path.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time allowed for a request, including connecting. API clients wait longer, so they see the cause.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Delay between connection attempts to a peer's addresses (RFC 8305).
pub(crate) const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The server closes a connection after this long without a request.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay after a failed `accept`, which would otherwise spin while file descriptors are exhausted.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(250);

/// Maximum connections in each direction, well within the usual limit of 1,024 file descriptors.
pub(crate) const CONNECTIONS_MAX: usize = 128;
/// Maximum unauthenticated connections. They do not count towards [`CONNECTIONS_MAX`].
pub(crate) const HANDSHAKES_MAX: usize = 64;
/// Maximum unauthenticated connections per address, so that one host cannot lock out the others.
pub(crate) const HANDSHAKES_PER_ADDRESS_MAX: usize = 8;
/// Maximum concurrent requests on a connection. Further requests wait at the client.
pub(crate) const STREAMS_MAX: u32 = 16;
/// Maximum concurrent handler calls. Each occupies a thread.
pub(crate) const HANDLERS_MAX: usize = 2;
/// Maximum size of a response body, which leaves room for thousands of CPUs or peers.
pub(crate) const RESPONSE_BYTES_MAX: usize = 4 << 20;
