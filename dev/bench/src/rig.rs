//! Starts the programs that benchmarks compare.

use anyhow::{Context, Result, anyhow};
use peermon_testbed::{
    Daemon, DaemonSpec, Family, LoopbackCluster, Process, Testbed, eventually, free_address,
    http_body, on_host,
};
use serde_json::json;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

pub(crate) const NODE_EXPORTER: &str = "prometheus-node-exporter";
/// The usual time between two scrapes of a host.
pub(crate) const INTERVAL: Duration = Duration::from_secs(15);
/// The smallest cluster in which each history has both its copies.
const MEMBERS: usize = 3;

/// Runs `work` in a new network namespace, which the threads and programs that it starts inherit.
pub(crate) fn isolated(work: impl FnOnce() -> Result<()> + Send + 'static) -> Result<()> {
    Testbed::available()
        .map_err(|reason| anyhow!("cannot create a network namespace: {reason}"))?;
    let testbed = Testbed::new(1, Family::Both)?;
    on_host(testbed.hosts().first(), work)?
}

/// Describes the next daemon of a cluster, with the default settings.
pub(crate) fn member(cluster: &LoopbackCluster) -> Result<DaemonSpec> {
    let spec = DaemonSpec::loopback(format!("n{}", cluster.daemons.len()))?;
    Ok(spec.with_http(free_address()?).joining(&cluster.daemons))
}

/// Adds daemons until the cluster has three, and waits until they know each other.
pub(crate) fn complete(mut cluster: LoopbackCluster, peermon: &Path) -> Result<LoopbackCluster> {
    while cluster.daemons.len() < MEMBERS {
        cluster.launch(peermon, member(&cluster)?)?;
    }
    cluster.converge()?;
    Ok(cluster)
}

pub(crate) fn pids(daemons: &[Daemon]) -> Result<Vec<u32>> {
    let pids: Option<_> = daemons.iter().map(Daemon::pid).collect();
    pids.context("a daemon has exited")
}

/// Starts a program without output.
pub(crate) fn spawn(command: &mut Command) -> Result<Process> {
    Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()))
}

/// Starts node_exporter or Prometheus on a free port, and waits until it answers.
pub(crate) fn serve(command: &mut Command) -> Result<(Process, SocketAddr)> {
    let address = free_address()?;
    let process = spawn(command.arg(format!("--web.listen-address={address}")))?;
    eventually("the server", || http_body(address, "/metrics"))?;
    Ok((process, address))
}

/// Returns a `prometheus.yml` with one target.
pub(crate) fn scrape_config(target: SocketAddr, interval: Duration) -> String {
    let config = json!({
        "global": {"scrape_interval": format!("{}s", interval.as_secs())},
        "scrape_configs": [{"job_name": "app", "static_configs": [{"targets": [target]}]}],
    });
    config.to_string()
}
