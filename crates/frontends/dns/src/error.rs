//! Errors in the configuration and at startup.

use crate::limits::ANSWERS_MAX;
use std::io;
use std::net::SocketAddr;

/// An error that prevented the server from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A DNS name is invalid.
    #[error("{name:?} is not a DNS name: {reason}; expected a name such as cluster.example.org")]
    Name {
        /// The invalid name.
        name: String,
        /// The parse error.
        reason: String,
    },
    /// [`Config::answers`](crate::Config::answers) is out of range.
    #[error("dns.answers must be 1 to {ANSWERS_MAX}, got {0}")]
    Answers(usize),
    /// An address could not be bound.
    #[error("cannot listen for DNS on {address} ({protocol}): {source}; {}", hint(.source))]
    Bind {
        /// The requested address.
        address: SocketAddr,
        /// UDP or TCP.
        protocol: &'static str,
        /// The underlying error.
        source: io::Error,
    },
    /// A socket could not be registered with the runtime.
    #[error("cannot poll the DNS sockets: {0}; check the limits on files and memory")]
    Register(io::Error),
}

fn hint(e: &io::Error) -> &'static str {
    match e.kind() {
        io::ErrorKind::PermissionDenied => {
            "ports below 1024 need CAP_NET_BIND_SERVICE; grant it or use another port"
        }
        io::ErrorKind::AddrInUse => "stop the other name server, or change dns.listen",
        _ => "set dns.listen to a local address",
    }
}
