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
/// The idle timeout of a connection that is used periodically: one whose predecessor was last used
/// within this time. A connection that the peer dialled has it too, because it is expensive to reopen.
pub(crate) const LONG_IDLE_TIMEOUT: Duration = Duration::from_mins(10);
/// A ping is sent after this long without a frame. It also keeps NAT mappings alive. A connection that
/// copies history has a frame at least every 6 s, and so needs none.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(7);
/// A connection is closed if a ping is not answered within this time.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(8);
/// The time for the HTTP/2 handshake of an accepted connection.
pub(crate) const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);
/// The lifetime of a non-member's connection.
pub(crate) const GUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed `accept`, which would otherwise spin while file descriptors are exhausted.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(250);

/// Maximum connections in each direction: twice the size of the largest supported cluster.
pub(crate) const CONNECTIONS_MAX: usize = 4_096;
/// Maximum incoming connections of one member, which needs one for each way of connecting.
pub(crate) const MEMBER_CONNECTIONS_MAX: usize = 16;
/// Maximum idle outgoing connections, which bounds the memory that a fan-out leaves in use.
pub(crate) const IDLE_CONNECTIONS_MAX: usize = 128;
/// Maximum connections that are not known to be a member's, in addition to [`CONNECTIONS_MAX`].
pub(crate) const GUESTS_MAX: usize = 256;
/// Maximum requests served on a non-member's connection.
pub(crate) const GUEST_REQUESTS_MAX: usize = 4;
/// Requests on a non-member's connection, served or refused, after which it is closed.
pub(crate) const GUEST_STREAMS_MAX: usize = 64;
/// Maximum size of a response to or from a non-member. A page of the cluster settings must fit.
pub(crate) const GUEST_RESPONSE_BYTES_MAX: usize = 8 << 20;
/// Maximum size of a non-member's request.
pub(crate) const GUEST_REQUEST_BYTES_MAX: usize = 64 << 10;
/// Maximum concurrent requests on a connection, enough to relay to every node. Others wait.
pub(crate) const STREAMS_MAX: u32 = 2_048;
/// Maximum size of a request. The largest is a receiver's full notification log.
pub(crate) const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Maximum size of an error frame. It fits the longest message, with every character escaped.
pub(crate) const ERROR_BYTES_MAX: usize = 8 << 10;
/// Longer error messages are shortened.
pub(crate) const ERROR_MESSAGE_BYTES_MAX: usize = 4_000;
/// Maximum size of the headers of a request or response, which hold a path and a proof.
pub(crate) const HEADER_BYTES_MAX: u32 = 2 << 10;
/// Cancelled streams that a connection remembers, in order to ignore their late frames.
pub(crate) const RESET_STREAMS_MAX: usize = 32;
/// Unsent bytes in a stream, and in the TLS layer, after which the writer waits.
pub(crate) const SEND_BUFFER_BYTES: usize = 16 << 10;
/// Unsent bytes in a socket. The kernel would otherwise queue megabytes for each slow reader.
pub(crate) const SOCKET_UNSENT_BYTES_MAX: u32 = 32 << 10;
/// Maximum size of one item of a response.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Unread bytes per stream, after which the sender waits.
pub(crate) const STREAM_WINDOW: u32 = 256 << 10;
/// Larger than all stream windows together, so that stalled streams cannot stall the others. The
/// connection of a non-member has only the window of one stream.
pub(crate) const CONNECTION_WINDOW: u32 = 2 * STREAMS_MAX * STREAM_WINDOW;
/// TCP's default segment size (RFC 9293). Its packets have under 600 bytes, so they pass an MTU
/// black hole, and the commands that diagnose one still work.
pub(crate) const SEGMENT_BYTES_MAX: u32 = 536;

/// The fraction of the pool for all non-members together. By default, two of their largest responses fit.
pub(crate) const GUEST_DIVISOR: usize = 5;
/// The fraction of the pool for one member. By default, two of the largest responses fit.
pub(crate) const MEMBER_DIVISOR: usize = 2;
/// Memory that each listed member can always use: a connection each way, with a few streams. This
/// part grows with the cluster, so that a subscription to all nodes is not limited by its size.
pub(crate) const MEMBER_ALLOWANCE: usize = 160 << 10;
/// Memory of evicted connections that may be waiting to be freed when another handler starts.
pub(crate) const EVICTED_BYTES_MAX: usize = 8 << 20;
/// Connections older than this count as equally old when one is chosen for eviction.
pub(crate) const WEIGHT_AGE_MAX: Duration = Duration::from_secs(10);
/// The estimated memory of a connection's TLS and HTTP/2 state and buffers.
pub(crate) const CONNECTION_BYTES: usize = 56 << 10;
/// The estimated memory of a stream's task and handler.
pub(crate) const STREAM_BYTES: usize = 4 << 10;
/// The estimated memory of a stream or queued frame in the HTTP/2 library. Its tables never shrink,
/// so a connection is charged for the largest number that it has had at once.
pub(crate) const SLOT_BYTES: usize = 1 << 10;
/// The estimated memory of a decoded request per encoded byte. An empty string takes 24.
pub(crate) const DECODED_BYTES_PER_BYTE: usize = 32;

/// Memory for all members together, with the default ledger.
#[cfg(test)]
pub(crate) const MEMBERS_BUDGET: usize = 80 << 20;
/// Memory for one member, with the default ledger.
#[cfg(test)]
pub(crate) const MEMBER_BUDGET: usize = MEMBERS_BUDGET / MEMBER_DIVISOR;
