//! Serves the cluster to Ganglia, Prometheus and the original PeerMon's clients.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod config;
mod ganglia;
mod listener;
mod node_metrics;
mod original;

pub use node_metrics::serve_metrics;

use peermon_runtime::Feature;

/// The TCP ports for Ganglia XML and for the original PeerMon's clients.
pub const FEATURE: Feature = Feature {
    name: "compat",
    options: &[config::Config::OPTIONS],
    start: |cx| {
        for port in [ganglia::PORT, original::PORT] {
            cx.supervise(port.option, cx, move |cx| listener::run(cx, port));
        }
    },
};
