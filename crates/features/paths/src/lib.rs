//! Network path tests, the latency mesh and host checks.
//!
//! The daemon that receives a request coordinates the test. It opens a session on each end, asks
//! them to run one sub-test after another, and diagnoses and stores the results. A node also
//! coordinates the test with a [`visitor`], a host outside the cluster that has a ticket.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod api;
mod black_hole;
mod budget;
mod config;
mod coordinator;
mod estimate;
pub mod fuzzing;
mod link;
mod local;
mod measure;
mod mesh;
mod network_checks;
mod one_way;
mod permit;
mod plan;
mod protocol;
mod public;
mod session;
mod store;
mod tester;
#[cfg(test)]
mod tests;
mod visit_protocol;
pub mod visitor;

use peermon_runtime::{Context, Feature};

/// The metrics that this feature publishes.
pub static METRICS: &[&peermon_model::Metric] =
    &[&mesh::RTT, &mesh::JITTER, &mesh::LOSS, &mesh::OUTBOUND_LOSS];

/// Path tests.
pub const FEATURE: Feature = Feature {
    name: "paths",
    options: &[config::Config::OPTIONS],
    start,
};

fn start(cx: &Context) {
    let local = local::Local::new(cx);
    let store = store::start(cx);
    link::start(cx);
    session::start(&local);
    mesh::start(&local);
    one_way::start(&local);
    network_checks::start(&local);
    black_hole::start(&local);
    public::start(&local, &store);

    cx.router
        .call(&(cx.clone(), store.clone()), estimate::estimate);
    cx.router.subscribe(&(local, store), coordinator::run);
}
