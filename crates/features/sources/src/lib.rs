//! Metrics from devices, scripts, applications and other monitors.
//!
//! - `definition` has what a user asks for: a `Job`, with one target or many.
//! - `placement` decides which node polls each target.
//! - `polling` reads one target.
//! - `kinds` has one module for each kind of source. It implements `Source`, and reaches the rest of
//!   the daemon only through an `Env`.

#![cfg_attr(test, allow(clippy::disallowed_methods))]
// Some shared code is used only by SNMP.
#![cfg_attr(not(feature = "snmp"), allow(dead_code))]
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod api;
mod definition;
mod error;
pub mod fuzzing;
mod kinds;
mod leases;
mod placement;
mod polling;
mod query;

pub use definition::scrape_job::file::{Additions, PrometheusFile};
pub use polling::protocol::{PrometheusVersion, UnknownVersion};
pub use polling::trial::Trial;

use definition::{config, edit, hosts, permissions};
use peermon_runtime::{Context, Feature};
use placement::{balance, manager, scheduler};
use polling::buffer;

/// The metrics that this feature publishes.
pub static METRICS: &[&peermon_model::Metric] = &[
    &buffer::SOURCE_UP,
    &buffer::SOURCE_OFF,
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
    scheduler::start(&manager);
    leases::start(&manager);
    balance::start(&manager);
    placement::reach::start(&manager);
    edit::start(&manager);
    hosts::start(&manager);
    query::start(&manager);
}
