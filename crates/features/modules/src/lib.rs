//! Signed WebAssembly and eBPF modules, deployed at run time. See `docs/guides/modules.md`.
//!
//! A deployment is the cluster setting `module/NAME`, which holds the SHA-256 hash of the file, so
//! the administrator's signature on the setting covers the code. Every node fetches the file from a
//! peer and checks its hash. The selected nodes run it, each module on a thread of its own.

pub mod api;
mod config;
mod deployment;
#[cfg(feature = "ebpf")]
mod ebpf;
mod engine;
mod files;
mod manifest;
mod output;
mod runner;
mod sandbox;
mod service;
mod supervisor;
#[cfg(test)]
mod tests;
mod trial;
mod wasm;
mod worker;

pub use manifest::{FILE_BYTES_MAX, Manifest, MetricDefinition, MetricType, Param};
pub use output::Emitted;
pub use trial::Trial;

use peermon_runtime::{Context, Feature};

/// Modules.
pub const FEATURE: Feature = Feature {
    name: "modules",
    options: &[config::Config::OPTIONS],
    start,
};

fn start(cx: &Context) {
    let files = files::Files::start(cx);
    supervisor::start(cx, &files);
    service::start(cx, files);
}
