//! Timeouts and capacity limits of peer connections.

use std::time::Duration;

/// Time allowed for the TCP and TLS handshakes. It covers one retransmitted SYN on a slow path.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time allowed for reaching a peer by any means. Requests wait longer, so they see the cause.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_millis(3_700);
/// Delay between connection attempts to a peer's addresses or relays (RFC 8305).
pub(crate) const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// Time that dialling, and then dialling back, gets before the next method starts as well.
pub(crate) const FALLBACK_DELAY: Duration = Duration::from_millis(500);
/// A connection is closed after this long without an open stream.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The idle timeout of a connection that the peer dialled, which is more expensive to reopen.
pub(crate) const REVERSE_IDLE_TIMEOUT: Duration = Duration::from_mins(10);
/// A ping is sent after this long without a frame. It also keeps NAT mappings alive.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(5);
/// A connection is closed if a ping is not answered within this time.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// The lifetime of a non-member's connection.
pub(crate) const GUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed `accept`, which would otherwise spin while file descriptors are exhausted.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(250);

/// Maximum connections in each direction: twice the size of the largest supported cluster.
pub(crate) const CONNECTIONS_MAX: usize = 4_096;
/// Maximum idle outgoing connections, which bounds the memory that a fan-out leaves in use.
pub(crate) const IDLE_CONNECTIONS_MAX: usize = 128;
/// Maximum connections that are not known to be a member's, in addition to [`CONNECTIONS_MAX`].
pub(crate) const GUESTS_MAX: usize = 256;
/// Maximum requests served on a non-member's connection.
pub(crate) const GUEST_REQUESTS_MAX: usize = 4;
/// Maximum size of a non-member's request.
pub(crate) const GUEST_REQUEST_BYTES_MAX: usize = 64 << 10;
/// Maximum concurrent requests on a connection, enough to relay to every node. Others wait.
pub(crate) const STREAMS_MAX: u32 = 2_048;
/// Maximum size of a request, or of one item of a response.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Unread bytes per stream, after which the sender waits.
pub(crate) const STREAM_WINDOW: u32 = 256 << 10;
/// Larger than all stream windows together, so that stalled streams cannot stall the others.
pub(crate) const CONNECTION_WINDOW: u32 = 2 * STREAMS_MAX * STREAM_WINDOW;
/// TCP segment size that fits every path on which gossip works, even if MTU discovery is broken.
pub(crate) const SEGMENT_BYTES_MAX: u32 = 1_200;
