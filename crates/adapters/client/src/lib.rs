//! A blocking client that implements [`peermon_api::Service`] over a daemon's Unix socket or TCP
//! port.
//!
//! Each call opens one connection. Responses are treated as untrusted and are subject to [`limits`]
//! on size and time.
//!
//! # Examples
//!
//! ```no_run
//! use peermon_api::{NodesQuery, Service};
//! use peermon_client::{Client, Target};
//!
//! # fn main() -> Result<(), peermon_api::Error> {
//! let from_env = std::env::var("PEERMON_API").ok();
//! let target = Target::find(None, from_env.as_deref(), &Target::defaults())?;
//! let client = Client::new(target, None)?;
//! for node in client.nodes(&NodesQuery::default())? {
//!     println!("{} {:?}", node.name, node.state);
//! }
//! # Ok(()) }
//! ```

mod client;
mod events;
mod http;
mod target;

pub use client::{Client, Timeouts};
pub use target::Target;

/// Size limits and default timeouts.
pub mod limits {
    use std::time::Duration;

    /// Connection timeout. Short because the daemon is normally local.
    pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
    /// Timeout for a complete response. Exceeds the server's timeout, so that its more specific
    /// error arrives first.
    pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
    /// Idle timeout for an event stream. The daemon sends a keep-alive every 15 s.
    pub const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(45);
    /// Maximum size of the response headers.
    pub const HEADER_BYTES_MAX: usize = 32 * 1024;
    /// Maximum size of a response body. A list of 20,000 nodes is about 60 MB.
    pub const BODY_BYTES_MAX: usize = 256 * 1024 * 1024;
    /// Maximum length of a line in an event stream.
    pub const LINE_BYTES_MAX: usize = 64 * 1024;
}
