//! Compares peermon with a real Prometheus and Alertmanager.
//!
//! [`run`] carries out a scenario of [`peermon_scenario`] in real time on both, and [`suite`] judges
//! the two records. See `dev/docs/reference-tests.md`.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod api;
pub mod compare;
pub mod http;
pub mod old_data;
mod reduce;
pub mod run;
pub mod suite;
