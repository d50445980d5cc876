//! Runs real daemons, Prometheus and Alertmanager, for integration tests and benchmarks.
//!
//! - [`Testbed`] creates hosts connected by a bridge. [`Testbed::impair`] adds loss, partitions and
//!   rate limits.
//! - [`Daemon`] runs `peermon daemon` on one of those hosts or on loopback.
//! - [`Cluster`] runs a daemon on every host.
//! - [`LoopbackCluster`] runs daemons on loopback, which needs no privileges.
//! - [`ReferenceServer`] runs Prometheus or Alertmanager, and [`Process`] any other program.
//! - [`fake::FakeService`] stands in for a daemon in tests of frontends and commands.
//! - [`eventually`] polls for a state, so that tests need no fixed sleeps. [`wait_for`] polls often
//!   enough to measure a delay.
//!
//! The variables `PROMETHEUS`, `PROMTOOL`, `ALERTMANAGER` and `AMTOOL` give the absolute paths of
//! executables to use in place of the installed ones.
//!
//! These tests run in real time. Use `peermon-sim` for tests that must be deterministic.
//!
//! ```
//! use peermon_testbed::wait_for;
//! use std::time::Duration;
//!
//! let result = wait_for("the directory to exist", Duration::from_secs(5), || {
//!     std::env::temp_dir().exists().then_some(()).ok_or("not found".into())
//! });
//! assert!(result.is_ok());
//! ```

mod cgroup;
mod cli;
pub mod clickhouse;
mod cluster;
mod containers;
mod daemon;
mod disk;
pub mod fake;
mod http;
mod impair;
mod loopback;
mod net;
mod output;
mod port;
mod process;
mod prometheus;
mod python;
mod skip;
mod wait;
mod webhook;

pub use cgroup::MemoryCgroup;
pub use cluster::Cluster;
pub use containers::Containers;
pub use daemon::Daemon;
pub use daemon::spec::{DaemonSpec, WITHOUT_PROBES};
pub use disk::SmallDisk;
pub use http::{http_body, http_get, on_host};
pub use impair::Impairment;
pub use loopback::LoopbackCluster;
pub use net::{Family, Host, RoutedPath, Testbed};
pub use output::{combined_output, contains, squeeze, stdout};
pub use port::{PORT, free_address};
pub use process::Process;
pub use prometheus::{Listen, ReferenceServer};
pub use python::{conda_environment, python_environment};
pub use rustix::process::Signal;
pub use skip::{find_program, require_program, skip};
pub use wait::{
    MARGIN, TestDir, eventually, report, time_until, until, wait_for, within, within_since,
};
pub use webhook::{News, Webhook, WebhookRequest};
