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

mod administration;
mod budget;
mod clock;
mod collect;
mod collisions;
pub mod config;
mod daemon;
mod daemon_series;
mod daemon_status;
mod doctor;
mod ebpf;
mod event_loop;
mod fact_definitions;
mod feed;
mod host;
mod journal;
mod located;
mod log;
mod mailbox;
mod memory;
mod message;
mod net;
mod panics;
mod peers;
mod realtime;
mod redact;
mod round_times;
mod runtime;
mod safe_mode;
mod self_metrics;
mod series_cache;
mod service;
mod shared;
mod signals;
mod snapshot_service;
pub mod state;
mod systemd;
#[cfg(test)]
mod testing;
mod workload_rounds;

pub use collect::SourceError;
pub use config::{Config, ConfigError, Features, Overrides};
pub use daemon::{Daemon, StopHandle};
pub use ebpf::METRICS as EBPF_METRICS;
pub use event_loop::{StartError, metric_lists};
pub use log::{LogGuard, init as init_log};
pub use message::ReloadError;
pub use net::SocketError;
pub use peermon_platform::{Executor, heap::Counting as CountingAllocator};
pub use safe_mode::SAFE_MODE_DURATION;
pub use snapshot_service::SnapshotService;
pub use state::{PID, StateError, store_invitation};
