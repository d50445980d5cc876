//! The HTTP frontend: JSON API, OpenAPI document, server-sent events, Prometheus metrics and web
//! UI.
//!
//! All cluster data comes from [`peermon_api::Local`]. The server runs on its own thread, so slow
//! clients cannot delay the daemon.
//!
//! # Access control
//!
//! - The Unix socket (mode 0660) grants full access.
//! - Without a token, TCP is restricted to loopback addresses and is read-only.
//! - With a token, TCP requests need the token or a session cookie, except for `/healthz` and the
//!   login pages. Sessions are read-only.
//! - Cross-origin browser requests are rejected.
//!
//! The web UI is embedded if `web/dist` exists at build time (see [`has_web_ui`]). Browsers receive
//! it at `/`; other clients receive a list of endpoints.
//!
//! # Examples
//!
//! ```no_run
//! use peermon_http::{Config, Server};
//! # fn with(service: std::sync::Arc<dyn peermon_api::Local>) -> Result<(), peermon_http::StartError> {
//! let tcp = vec![([127, 0, 0, 1], 0).into()];
//! let server = Server::start(Config { tcp, unix: None, token: None }, service)?;
//! assert!(server.urls()[0].starts_with("http://127.0.0.1:"));
//! server.stop();
//! # Ok(()) }
//! ```

mod access;
mod assets;
mod connection;
mod error;
mod events;
pub mod limits;
mod listen;
mod live;
mod login;
pub mod metrics;
mod origin;
mod query;
mod routes;
mod server;
mod sessions;
mod stream;

pub use assets::has_web_ui;
pub use listen::StartError;
pub use routes::openapi;
pub use server::{Config, Server};
