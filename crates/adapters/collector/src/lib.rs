//! Collects metrics and facts about the local host from `/proc`, `/sys` and a few system calls.
//!
//! Each collector is a module under `collect/` with an entry in [`COLLECTORS`]. The [`Runner`]
//! schedules the collectors, abandons any that time out, and reports their duration and errors. The
//! [`replay`] module provides an alternative [`Source`] that plays back a recorded host.
//!
//! ```
//! use peermon_collector::{Config, Root, Runner, Source};
//! use peermon_model::Instant;
//!
//! let mut host = Runner::new(&Root::host(), Config::default())?;
//! let round = host.round(Instant::from_millis(1000));
//! if let Some(load) = round.value("load.1") {
//!     println!("1-minute load average: {load}");
//! }
//! assert!(host.facts().number("cpu.threads").is_some());
//! # Ok::<(), peermon_collector::ConfigError>(())
//! ```

mod addresses;
mod background;
mod cap;
mod collect;
mod config;
mod container;
mod cost;
mod error;
mod ethtool;
mod executor;
pub mod facts;
#[cfg(test)]
mod fault_tests;
pub mod fuzzing;
mod hwmon;
pub mod limits;
mod metrics;
mod oom;
mod privacy;
mod process_info;
mod rate;
pub mod replay;
mod run_metrics;
mod runner;
mod sampler;
mod schedule;
mod source;
mod user_names;

pub use addresses::interface_addresses;
pub use collect::console::CONSOLE_IN_USE;
pub use collect::custom::CustomMetric;
pub use collect::processes::search::{local_user_id, names_of_users, user_processes};
pub use collect::systemd::UNIT_STATE;
pub use collect::workloads::LocalJobs;
pub use collect::{
    COLLECTORS, Collector, Entry, Priority, ProcessPrivacy, Round, ScheduledBy, Setup,
    changes_rarely, full_file_systems, metric_lists,
};
pub use config::Config;
pub use cost::measure_cpu;
pub use error::ConfigError;
pub use peermon_host::read_command_line;
pub use peermon_host::{CollectError, FileSystemSize, Root};
pub use privacy::has_hidepid;
pub use process_info::process_arguments;
pub use run_metrics::OMITTED;
pub use runner::Runner;
pub use sampler::Sampler;
pub use schedule::{Demand, idle_intervals, interval_max};
pub use source::{Source, Work};
pub use user_names::keep_user_names_in;
