//! The HTTP frontend: JSON API, OpenAPI document, server-sent events, Prometheus metrics and web
//! UI.
//!
//! The API consists of the endpoints of a [`peermon_api::Dispatch`]. The server adds the login, the
//! health checks, `/metrics` and the Prometheus query API below `/prometheus`, and runs on a
//! thread of its own.
//!
//! # Access control
//!
//! - A request with a bearer token has the role of that token.
//! - On the Unix socket, root, the daemon's user and the admin group are admins. All other local
//!   users have the user role.
//! - A session cookie gives the viewer role, and so does a loopback listener unless
//!   [`Config::token`] is set.
//! - Other TCP requests can reach only `/healthz` and the login pages.
//! - Cross-origin browser requests are rejected, except for links to the web UI.
//!
//! The web UI is embedded if `web/dist` exists at build time (see [`has_web_ui`]). Browsers receive
//! it at `/`; other clients receive a list of endpoints.

mod access;
mod app;
mod assets;
mod challenge;
mod clients;
mod config;
mod connection;
mod endpoints;
mod error;
pub mod limits;
mod listen;
mod login;
mod long_query;
pub mod metrics;
mod openapi;
mod origin;
mod prometheus;
mod proxy;
mod routes;
mod server;
mod sessions;
mod shape;
mod sse;
mod stream;
mod tls;
mod unread;
mod users;

pub use assets::has_web_ui;
pub use config::Config;
pub use listen::StartError;
pub use server::{Backend, ListenerState, Server};
pub use tls::Certificate;
