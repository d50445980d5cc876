//! The subscriptions behind `peermon mount`: procfs files and node states.

use crate::{Error, Route, State, Subscribe};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The only files that a node serves, relative to `/proc`.
pub const PROC_FILES: &[&str] = &[
    "cpuinfo",
    "diskstats",
    "loadavg",
    "meminfo",
    "net/dev",
    "net/snmp",
    "pressure/cpu",
    "pressure/io",
    "pressure/memory",
    "stat",
    "swaps",
    "uptime",
    "version",
    "vmstat",
];

/// Streams the contents of a node's procfs file, starting immediately.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WatchFile {
    /// The node's name or ID.
    pub node: String,
    /// The path below `/proc`, such as `meminfo` or `net/dev`. The list of files is fixed.
    pub file: String,
    /// Seconds between reads, from 0.01 to 86,400. Defaults to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval: Option<f64>,
}

impl Subscribe for WatchFile {
    type Item = FileSample;
    const ROUTE: Route = Route::query("files");
}

impl WatchFile {
    /// Checks the request and returns the interval.
    ///
    /// # Errors
    ///
    /// Returns [`Error::BadRequest`] if the file is not in [`PROC_FILES`] or the interval is out of
    /// range.
    pub fn validate(&self) -> Result<Duration, Error> {
        if !PROC_FILES.contains(&self.file.as_str()) {
            return Err(Error::BadRequest(format!(
                "this file is not served; choose one of {}",
                PROC_FILES.join(", ")
            )));
        }
        match self.interval.unwrap_or(1.0) {
            seconds @ 0.01..=86_400.0 => Ok(Duration::from_secs_f64(seconds)),
            seconds => Err(Error::BadRequest(format!(
                "the interval must be between 10ms and 24h, got {seconds}s"
            ))),
        }
    }
}

/// One read of a procfs file.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FileSample {
    /// The time of the read in Unix seconds, on the source node's clock.
    pub time: Timestamp,
    /// The contents, or null if they equal those of the previous read.
    pub text: Option<String>,
}

/// Streams the names and states of all nodes: at the start, and whenever they change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WatchMembers {}

impl WatchMembers {
    /// The longest time between updates, by which a client can detect a suspended daemon.
    pub const HEARTBEAT: Duration = Duration::from_secs(1);
}

impl Subscribe for WatchMembers {
    type Item = MemberStates;
    const ROUTE: Route = Route::query("files/members");
}

/// An update of the node states, sent at least once a second.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MemberStates {
    /// The state of every node by name, or null if nothing has changed.
    pub nodes: Option<BTreeMap<String, State>>,
}
