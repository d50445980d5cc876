//! What a probe implements, and what it is given.

use peermon_health::ProbeOutcome;
use peermon_host::Root;
use peermon_model::Severity;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Cluster state and configuration available to probes.
#[derive(Clone, Debug, Default)]
pub struct ProbeContext {
    /// The host whose mounts, directories and SSH server are probed.
    pub root: Root,
    /// Names and addresses of a sample of peers.
    pub peers: Vec<(String, Vec<IpAddr>)>,
    /// Cluster size, used to limit the combined load on shared servers.
    pub members: usize,
    /// Directories in which the write probe creates files.
    pub write_dirs: Vec<PathBuf>,
    /// Where probes record which services the host has.
    pub state_dir: Option<PathBuf>,
}

/// A type of probe.
#[derive(Debug)]
pub struct Kind {
    /// The name used in health reports and in the configuration.
    pub name: &'static str,
    /// Lists the current targets on this host.
    pub(crate) discover: fn(&ProbeContext) -> Vec<TargetSpec>,
}

/// Describes how to probe one target, such as a mount or a name server.
pub(crate) struct TargetSpec {
    pub(crate) instance: Option<Arc<str>>,
    /// The file server, if other targets can hang together with this one.
    pub(crate) server: Option<String>,
    /// Time between runs while the target is healthy.
    pub(crate) interval: Duration,
    /// Duration after which a run is reported as late. After `timeout` it is reported as failed.
    pub(crate) late_after: Duration,
    pub(crate) timeout: Duration,
    /// Message for a late or timed-out run. It is also part of the target's identity, so changing
    /// it recreates the probe.
    pub(crate) timeout_message: String,
    pub(crate) severity: Severity,
    /// Whether to suppress results until the first success, because the host may not have this
    /// service at all. See [`crate::expected`].
    pub(crate) optional: bool,
    /// Constructs the probe for a newly discovered target.
    pub(crate) make: Box<dyn Fn() -> Box<dyn Probe> + Send>,
}

/// An active check of one target.
pub(crate) trait Probe: Send {
    /// Runs the check, which may block. Returns `None` if it is inapplicable or inconclusive.
    fn run(&mut self, context: &ProbeContext) -> Option<ProbeOutcome>;
}

/// Target rate of probes from the whole cluster to one shared server.
const SERVER_PROBES_PER_SECOND: u32 = 50;
/// Upper bound of [`scaled_interval`].
const INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Lengthens `interval` in large clusters to limit the load on shared servers.
pub(crate) fn scaled_interval(interval: Duration, context: &ProbeContext) -> Duration {
    let members = u32::try_from(context.members).unwrap_or(u32::MAX);
    interval
        .max(Duration::from_secs(1) * members / SERVER_PROBES_PER_SECOND)
        .min(INTERVAL_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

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
