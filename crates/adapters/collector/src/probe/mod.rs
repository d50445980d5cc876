//! Self-probes: active checks for faults that passive metrics do not reveal.
//!
//! Probes can block indefinitely, so they run in a thread pool. `peermon-health` decides when they
//! run, reports overdue runs as late or failed, and turns the results into a health score.

mod cpu;
mod fork;
mod http;
mod kmsg;
mod limits;
mod mounts;
mod resolver;
mod runner;
mod sockets;
mod space;
mod ssh;
mod time;
mod write;

pub use cpu::system_cpu;
pub use http::probe_http;
pub use runner::{Probes, Report};
pub use space::disk_space;

use peermon_health::ProbeOutcome;
use peermon_model::{Metric, Severity, Unit};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Cluster state and configuration available to probes.
#[derive(Clone, Debug, Default)]
pub struct ProbeContext {
    /// The host whose mounts, directories and SSH server are probed.
    pub root: crate::Root,
    /// Names and addresses of a sample of peers.
    pub peers: Vec<(String, Vec<IpAddr>)>,
    /// Cluster size, used to limit the combined load on shared servers.
    pub members: usize,
    /// Directories in which the write probe creates files.
    pub write_dirs: Vec<PathBuf>,
}

/// A type of probe.
#[derive(Debug)]
pub struct Kind {
    /// The name used in health reports and in the configuration.
    pub name: &'static str,
    /// Lists the current targets on this host.
    discover: fn(&ProbeContext) -> Vec<TargetSpec>,
}

/// Describes how to probe one target, such as a mount or a name server.
struct TargetSpec {
    instance: Option<Arc<str>>,
    /// Time between runs while the target is healthy.
    interval: Duration,
    /// Duration after which a run is reported as late. After `timeout` it is reported as failed.
    late_after: Duration,
    timeout: Duration,
    /// Message for a late or timed-out run. It is also part of the target's identity, so changing
    /// it recreates the probe.
    timeout_message: String,
    severity: Severity,
    /// Whether to suppress results until the first success, because the host may not have this
    /// service at all.
    optional: bool,
    /// Constructs the probe for a newly discovered target.
    make: Box<dyn Fn() -> Box<dyn Probe>>,
}

/// An active check of one target.
trait Probe: Send {
    /// Runs the check, which may block. Returns `None` if it is inapplicable or inconclusive.
    fn run(&mut self, context: &ProbeContext) -> Option<ProbeOutcome>;
}

/// All probe types.
pub static KINDS: &[Kind] = &[
    sockets::KIND,
    limits::KIND,
    fork::KIND,
    resolver::KIND,
    write::KIND,
    mounts::KIND,
    time::KIND,
    ssh::KIND,
    kmsg::KIND,
    cpu::KIND,
    space::KIND,
];

/// Target rate of probes from the whole cluster to one shared server.
const SERVER_PROBES_PER_SECOND: u32 = 50;
/// Upper bound of [`scaled_interval`].
const INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Lengthens `interval` in large clusters to limit the load on shared servers.
fn scaled_interval(interval: Duration, context: &ProbeContext) -> Duration {
    let members = u32::try_from(context.members).unwrap_or(u32::MAX);
    interval
        .max(Duration::from_secs(1) * members / SERVER_PROBES_PER_SECOND)
        .min(INTERVAL_MAX)
}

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
    static ALL: [&Metric; 3] = [&FAILED, &DURATION, &crate::faults::FAULT];
    &ALL
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_names_are_unique() {
        for kind in KINDS {
            assert_eq!(KINDS.iter().filter(|k| k.name == kind.name).count(), 1);
        }
    }

    #[test]
    fn interval_scales_with_cluster_size() {
        let interval = |members| {
            scaled_interval(
                Duration::from_secs(2),
                &ProbeContext {
                    members,
                    ..ProbeContext::default()
                },
            )
            .as_secs()
        };
        assert_eq!([0, 100, 500, 2_200].map(interval), [2, 2, 10, 30]);
    }
}
