//! Metrics from devices, scripts, applications and other monitors.
//!
//! Each kind of source is one module in `kinds`. It implements `Source`, and reaches the rest of
//! the daemon only through an `Env`. A definition is a `Job`, whose targets are listed or come from
//! `discovery`. The `scheduler` gives each target that is placed on this node a `Runner`.

#![cfg_attr(test, allow(clippy::disallowed_methods))]
// Some shared code is used only by SNMP.
#![cfg_attr(not(feature = "snmp"), allow(dead_code))]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod advertised_names;
pub mod api;
mod balance;
mod buffer;
mod command;
mod config;
mod contact;
mod discovery;
mod edit;
mod endings;
mod env;
mod error;
mod exposition;
mod filter;
pub mod fuzzing;
mod hosts;
mod kinds;
mod leases;
mod manager;
mod option;
mod permissions;
mod protocol;
mod query;
mod removed;
mod response;
mod runner;
mod sample;
mod scheduler;
mod scrape_config;
mod scrape_job;
mod source;
mod spec;
mod stopping;
mod trial;
mod web;

pub use protocol::{PrometheusVersion, UnknownVersion};
pub use scrape_job::file::{Additions, PrometheusFile};
pub use trial::Trial;

use peermon_runtime::{Context, Feature};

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
    edit::start(&manager);
    hosts::start(&manager);
    query::start(&manager);
}
