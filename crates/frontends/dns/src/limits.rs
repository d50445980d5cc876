//! Resource limits and timeouts. Requests that exceed one are dropped or rejected, and counted.

use std::time::Duration;

/// Maximum UDP response size, even if the client advertises more. Avoids IP fragmentation (DNS Flag
/// Day 2020).
pub const UDP_BYTES_MAX: u16 = 1232;
/// Maximum UDP response size for clients without EDNS (RFC 1035).
pub const UDP_BYTES_WITHOUT_EDNS: u16 = 512;
/// Maximum request size. Fits one question and its EDNS options.
pub const REQUEST_BYTES_MAX: usize = 4096;
/// Maximum additional records in a query: one OPT and one signature.
pub const REQUEST_RECORDS_MAX: u16 = 2;

/// Maximum concurrent TCP connections. Few are needed, since resolvers use TCP only after
/// truncation.
pub const CONNECTIONS_MAX: usize = 64;
/// Maximum concurrent TCP connections per address, so that one client cannot use them all.
pub const CONNECTIONS_PER_ADDRESS_MAX: usize = 8;
/// Idle timeout for TCP connections. RFC 7766 recommends a few seconds.
pub const TCP_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for writing a TCP response.
pub const TCP_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of networks with their own rate limit. Further networks share one.
pub const RATE_BUCKETS_MAX: usize = 4096;
/// IPv4 and IPv6 prefix lengths for rate limiting, matching a typical customer allocation.
pub const RATE_PREFIX_BITS: (u8, u8) = (24, 56);
/// One in this many rate-limited requests gets a truncated response, like BIND's `slip`. Real
/// clients retry over TCP, and spoofed requests gain no amplification.
pub const RATE_SLIP: u64 = 2;

/// Cache lifetime of the node list. Nodes publish about once per second.
pub const NODES_AGE_MAX: Duration = Duration::from_secs(1);
/// Cache lifetime of a ranking. Short enough to spread clients, while a flood causes at most 20
/// rankings per second for each name.
pub const RANKING_AGE_MAX: Duration = Duration::from_millis(50);
/// Maximum number of SRV targets, chosen to fit in a UDP response.
pub const SRV_TARGETS_MAX: usize = 8;
/// Maximum number of nodes in a response for `best`.
pub const ANSWERS_MAX: usize = 16;
