//! Peer connections: HTTP/2 over mutual TLS 1.3, on TCP at the gossip port number.
//!
//! Both ends authenticate with their node keys. [`Server`] accepts only cluster members, and
//! [`Pool`] opens connections on demand, shares them between requests and closes them when idle.
//! Both must run on a tokio runtime.

mod limits;
mod pool;
mod server;
#[cfg(test)]
mod tests;
mod tls;

pub use hyper::StatusCode;
pub use pool::{Error, Pool};
pub use server::{Handler, Server, bind};

/// A complete response to a peer's request.
#[derive(Debug)]
pub struct Response {
    /// The HTTP status.
    pub status: StatusCode,
    /// The body, at most 4 MiB.
    pub body: Vec<u8>,
}
