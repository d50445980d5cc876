//! The daemon: drives a sans-IO [`peermon_node::Node`] with real sockets, clocks and collectors.
//!
//! This crate contains the configuration, the state directory and the event loop. Frontends access
//! a running daemon through [`peermon_api::Local`].
//!
//! ```no_run
//! use peermon_agent::{Config, Daemon, Overrides};
//! use peermon_api::NodesQuery;
//!
//! let mut flags = Overrides::default();
//! flags
//!     .set("name", "node-1")
//!     .set("state_dir", "/tmp/node-1")
//!     .list("gossip.listen", ["127.0.0.1:0"]);
//!
//! let daemon = Daemon::start(Config::load(&flags)?)?;
//! for node in daemon.service().nodes(&NodesQuery::default())? {
//!     println!("{} is {:?}", node.name, node.state);
//! }
//! daemon.stop();
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Threads
//!
//! Peers suspect a node that stops sending, so anything that can block runs outside the event loop.
//!
//! | Thread | Purpose |
//! | --- | --- |
//! | `peermon` | Event loop |
//! | `collect` | Runs [`peermon_collector`], which has further threads |
//! | `state` | Reads and writes the [`state`] directory |
//! | `reload` | Reads the configuration during a reload |
//! | `resolve` | Resolves seeds that are host names |
//! | `runtime` | Runs peer connections and features on tokio, and delivers alerts |
//! | `api`, `dns`, `subscriptions` | Do the work of clients |
//! | `worker` | Runs their blocking work |
//! | `fetch` | Probes peers over HTTP |
//! | `peermon-ebpf` | Reads eBPF maps, if enabled |
//! | `log` | Writes to standard error |

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod config;
mod daemon;
mod doctor;
mod event_loop;
mod net;
mod peers;
mod process;
mod redact;
mod reporting;
mod sampling;
mod service;
mod snapshot_service;
pub mod state;
#[cfg(test)]
mod testing;
mod threads;

pub use config::{Config, ConfigError, Features, Overrides};
pub use daemon::{Daemon, StopHandle};
pub use event_loop::{StartError, metric_lists};
pub use net::SocketError;
pub use peermon_platform::{Executor, heap::Counting as CountingAllocator};
pub use process::log::{LogGuard, init as init_log};
pub use process::safe_mode::SAFE_MODE_DURATION;
pub use sampling::collect::SourceError;
pub use sampling::ebpf::METRICS as EBPF_METRICS;
pub use snapshot_service::SnapshotService;
pub use state::{PID, StateError, store_invitation};
pub use threads::message::ReloadError;
