//! UDP sockets, network interfaces and name resolution.

pub(crate) mod interfaces;
mod multicast;
pub(crate) mod resolve;
mod socket;
mod watch;

pub use socket::SocketError;
pub(crate) use socket::{SendOutcome, Sockets, source_address};
pub(crate) use watch::AddressWatch;

/// Receive buffer size. It exceeds the largest valid datagram (about 1,452 bytes), so a full buffer
/// indicates an oversized one.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 2048;
