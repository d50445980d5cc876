//! Alerts and actions in the daemon.
//!
//! This crate connects [`peermon_alert`] to cluster settings, the sample bus and peer connections,
//! delivers notifications to receivers, and serves the endpoints in [`api`].

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod actions;
pub mod alertmanager;
pub mod api;
mod config;
mod delivery;
mod driver;
mod edit;
mod events;
mod expansion;
mod links;
mod metrics;
mod mistakes;
mod notify;
mod preview;
mod problems;
mod query;
mod reach;
mod reads;
mod recording;
mod routes;
mod senders;
mod service;
mod settings;
mod store;
mod time_zones;
mod unmatched;
mod validate;
mod warnings;
mod why;
mod windows;

pub use edit::check_size;
pub use metrics::ALL as METRICS;
pub use notify::ReceiverError;
pub use validate::{check_receiver, check_rule, find_misspelling};
pub use windows::describe_long_window;

use peermon_runtime::{Context, Feature};

/// The alerts feature.
pub const FEATURE: Feature = Feature {
    name: "alerts",
    options: &[config::Config::OPTIONS],
    start,
};

fn start(cx: &Context) {
    let service = service::Service::new(cx);
    let unmatched = unmatched::Unmatched::new(cx);
    query::register(&service, &unmatched);
    windows::register(&service);
    edit::register(cx, &unmatched);
    preview::register(cx);
    reach::register(cx);
    why::register(cx);
    routes::register(cx);
    alertmanager::register(&service);
    cx.supervise("alerts", &service, driver::run);
}
