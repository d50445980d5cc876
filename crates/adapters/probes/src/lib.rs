//! Self-probes: active checks for faults that passive metrics do not reveal.
//!
//! Probes can block indefinitely, so they run in a thread pool. `peermon-health` decides when they
//! run, reports overdue runs as late or failed, and turns the results into a health score.

#![expect(
    clippy::disallowed_methods,
    reason = "probes time the real machine, and simulated nodes run none"
)]

mod cpu;
mod expected;
mod fork;
mod http;
mod kinds;
mod kmsg;
mod limits;
mod mounts;
mod probe;
mod resolver;
mod runner;
mod sockets;
mod space;
mod ssh;
mod time;
mod write;

pub use cpu::system_cpu;
pub use http::probe_http;
pub use kinds::KINDS;
pub use probe::{Kind, ProbeContext};
pub use runner::{Probes, Report};
pub use space::disk_space;

use peermon_model::{Metric, Unit};

/// The labels of the probes' metrics. Only probes with several targets have a `target`.
const LABELS: &[&str] = &["probe", "target"];

/// The number of recent late or failed runs, by probe and target.
pub static FAILED: Metric = Metric::gauge(
    "peermon_probe_failed",
    Unit::Count,
    "Number of late or failed runs among the probe's last 32.",
)
.with_labels(LABELS);
/// The mean duration of a run, by probe and target.
pub static DURATION: Metric = Metric::gauge(
    "peermon_probe_duration_seconds",
    Unit::Seconds,
    "Mean duration of the probe.",
)
.with_labels(LABELS);

/// Returns the metrics of the probes and of hardware faults.
pub fn metrics() -> &'static [&'static Metric] {
    static ALL: [&Metric; 3] = [&FAILED, &DURATION, &peermon_faults::FAULT];
    &ALL
}
