//! Tests roles, quotas, tokens and HTTPS with real daemons, as several local users.
#![allow(clippy::unwrap_used)]

mod claims;
mod https;
mod inputs;
mod limits;
mod proxy;
mod routes;
mod support;
mod tokens;
