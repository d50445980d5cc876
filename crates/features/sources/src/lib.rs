//! Metrics from devices, scripts, applications and other monitors.
//!
//! Each kind of source is one module in `kinds`. It implements `Source`, and reaches the rest of
//! the daemon only through an `Env`.

// Some shared code is used only by SNMP.
#![cfg_attr(not(feature = "snmp"), allow(dead_code))]
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod api;
mod buffer;
mod command;
mod config;
mod env;
mod exposition;
mod filter;
mod kinds;
mod manager;
mod option;
mod permissions;
mod query;
mod runner;
mod sample;
mod source;
mod spec;
mod tls;
mod trial;
mod web;
mod worker;

pub use kinds::fuzzing;
pub use trial::Trial;

use peermon_runtime::{Context, Feature};

/// The metrics that this feature publishes.
pub static METRICS: &[&peermon_model::Metric] = &[
    &buffer::SOURCE_UP,
    &buffer::TARGET_UP,
    &buffer::SCRAPE_DURATION,
    &buffer::SAMPLES_SCRAPED,
    &buffer::SAMPLES_KEPT,
    &buffer::SERIES_ADDED,
];

/// Sources and targets.
pub const FEATURE: Feature = Feature {
    name: "sources",
    options: &[&[config::SOURCES], permissions::Permissions::OPTIONS],
    start,
};

/// Returns the names of all kinds of source.
pub fn kinds() -> impl Iterator<Item = &'static str> {
    kinds::KINDS.iter().map(|kind| kind.name)
}

fn start(cx: &Context) {
    let manager = manager::Manager::new(cx);
    manager.start();
    kinds::batch::reservations::start(&manager);
    query::start(&manager);
}
