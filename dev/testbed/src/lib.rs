//! Runs real daemons in network namespaces, for integration tests and benchmarks.
//!
//! - [`Testbed`] creates hosts connected by a bridge. [`Testbed::impair`] adds loss, partitions and
//!   rate limits.
//! - [`Daemon`] runs `peermon daemon` on one of those hosts or on loopback.
//! - [`Cluster`] runs a daemon on every host.
//! - [`wait_for`] polls for a condition, so that tests need no fixed sleeps.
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
mod cluster;
mod containers;
mod daemon;
mod disk;
mod impair;
mod net;
mod port;
mod python;
mod skip;
mod wait;
mod webhook;

pub use cgroup::MemoryCgroup;
pub use cluster::{Cluster, PORT, WITHOUT_PROBES};
pub use containers::Containers;
pub use daemon::{Daemon, DaemonSpec};
pub use disk::SmallDisk;
pub use impair::Impairment;
pub use net::{Family, Host, RoutedPath, Testbed};
pub use port::free_address;
pub use python::python_environment;
pub use rustix::process::Signal;
pub use skip::{find_program, require_program, skip, skip_unless_ci};
pub use wait::{MARGIN, TestDir, report, wait_for, within, within_since};
pub use webhook::{Webhook, WebhookRequest};
