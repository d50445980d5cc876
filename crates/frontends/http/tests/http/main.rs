//! Integration tests that run the HTTP server on real sockets with a fake service.
#![allow(clippy::unwrap_used)]

mod backend;
mod harness;

mod abuse;
mod access;
mod endpoints;
mod events;
mod login;
mod metrics;
mod openapi;
mod prometheus;
mod routes;
mod start;
