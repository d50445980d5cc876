//! A blocking client that implements [`peermon_api::Connection`] over a daemon's Unix socket, HTTP
//! or HTTPS.
//!
//! Calls reuse connections. A subscription costs one file descriptor and no thread. Responses are
//! treated as untrusted and are subject to [`limits`] on size and time.
//!
//! # Examples
//!
//! ```no_run
//! use peermon_api::{ConnectionExt, NodesQuery};
//! use peermon_client::{Client, Target};
//!
//! # fn main() -> Result<(), peermon_api::Error> {
//! let from_env = std::env::var("PEERMON_API").ok();
//! let target = Target::find(None, from_env.as_deref(), &Target::defaults())?;
//! let client = Client::new(target, None)?;
//! for node in client.call(&NodesQuery::default())? {
//!     println!("{} {:?}", node.name, node.state);
//! }
//! # Ok(()) }
//! ```

mod client;
mod events;
mod http;
mod socket;
mod target;
mod tls;
pub mod trust;

pub use client::{Client, Timeouts};
pub use peermon_settings::AdminKey;
pub use target::Target;
pub use tls::config as tls_config;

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
    /// Maximum size of one item of a stream.
    pub const EVENT_BYTES_MAX: usize = 32 * 1024 * 1024;
    /// Maximum number of connections kept for reuse.
    pub const IDLE_CONNECTIONS_MAX: usize = 4;
    /// Time for which a connection is reused. The daemon closes idle ones after 20 s.
    pub const IDLE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
}
