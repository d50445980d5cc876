//! Subscriptions, conditions, pushed metrics and named channels.
//!
//! ```text
//! source node                subscriber's node
//! bus ─► serve ─► stream ─► feed ─► fanout ─► one inbox per client ─► watch, wait
//! ```
//!
//! The evaluation of queries and the lease protocol are in [`peermon_channel`].

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod catalogue;
mod clients;
mod cpu;
mod fanout;
mod feed;
mod inbox;
mod meter;
mod named;
mod push;
mod serve;
mod streams;
mod targets;

use peermon_runtime::{Context, Feature};

/// Serves the requests in [`peermon_api::channels`].
pub const FEATURE: Feature = Feature {
    name: "channels",
    options: &[],
    start: |cx| start(cx, cpu::Time::Real),
};

/// [`FEATURE`] for tests in virtual time. Work counts as free, so that the time at which an update
/// arrives does not depend on the speed of the machine.
pub const FEATURE_IN_VIRTUAL_TIME: Feature = Feature {
    start: |cx| start(cx, cpu::Time::Virtual),
    ..FEATURE
};

fn start(cx: &Context, time: cpu::Time) {
    catalogue::start(cx);
    push::start(cx);
    let cpu = cpu::CpuBudget::new(time);
    let clients = clients::Clients::new(cx, &cpu);
    streams::start(cx, &clients);
    named::start(cx, clients, serve::Server::start(cx, &cpu));
}
