//! Resource usage by process and user on the local host. This is not gossiped.

use crate::{Call, Route};
use peermon_model::{GpuUsage, ProcessUsage, Usage, UserUsage, Workload};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Find processes across the cluster.
///
/// Each node applies its own privacy setting.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FindProcesses {
    /// Return this user's processes, including idle ones, instead of each node's top processes.
    pub user: Option<String>,
    /// A node name, node set or group. Defaults to all nodes.
    pub nodes: Option<String>,
}

impl Call for FindProcesses {
    type Response = FoundProcesses;
    const ROUTE: Route = Route::query("processes/search").timeout(Duration::from_secs(30));
}

/// Returns the full arguments of processes on this node.
///
/// Arguments can hold secrets. An administrator gets those of every process, and a user on the Unix
/// socket those of their own. They are never stored or sent to another node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct GetArguments {
    /// A process ID. Repeatable, up to 256 times.
    pub pid: Vec<u32>,
}

impl GetArguments {
    /// Maximum number of processes in a request.
    pub const PIDS_MAX: usize = 256;
}

impl Call for GetArguments {
    type Response = Vec<ProcessArguments>;
    const ROUTE: Route = Route::query("processes/arguments");
}

/// The arguments of a process that exists, and that the caller may see.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ProcessArguments {
    /// Process ID.
    pub pid: u32,
    /// The arguments, starting with the program. They are cut after 4,096 bytes.
    pub arguments: Vec<String>,
}

/// The processes of several nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FoundProcesses {
    /// The responses, sorted by node name.
    pub nodes: Vec<ProcessesResponse>,
    /// The reason why each remaining node was not searched, by node name.
    pub unanswered: BTreeMap<String, String>,
}

/// The processes and users that use the most resources on a host.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ProcessesResponse {
    /// Node name.
    pub name: String,
    /// Processes, sorted by descending CPU usage.
    pub processes: Vec<ProcessView>,
    /// Users, sorted by descending CPU usage. Empty if the configuration hides users.
    pub users: Vec<UserView>,
    /// GPU usage by process.
    pub gpus: Vec<GpuProcessView>,
    /// Number of processes tracked, including those not listed.
    pub tracked: u32,
}

/// Resource usage of one process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ProcessView {
    /// Process ID.
    pub pid: u32,
    /// Owner, or null if hidden by the configuration.
    pub user: Option<String>,
    /// Command name, followed by the script's if it is an interpreter. Null if hidden by the
    /// configuration.
    pub command: Option<String>,
    /// The job, service, container, virtual machine or user session that contains the process. Null
    /// if there is none, or if it is hidden by the configuration.
    #[serde(default)]
    pub workload: Option<Workload>,
    /// Mean number of CPUs used between the last two samples. Null until the second sample.
    pub cpus: Option<f64>,
    /// Resident memory in bytes, including shared pages.
    pub mem: u64,
    /// Bytes read from disk per second, or null if unknown.
    pub read: Option<f64>,
    /// Bytes written to disk per second, or null if unknown.
    pub written: Option<f64>,
    /// Age of the sample in seconds.
    pub age_seconds: f64,
    /// `running`, `sleeping`, `waiting` (uninterruptible sleep), `stopped`, `zombie` or `idle`.
    /// Null if unknown.
    #[serde(default)]
    pub state: Option<String>,
    /// Parent process ID, or null if there is none.
    #[serde(default)]
    pub parent: Option<u32>,
    /// Number of threads, or null if unknown.
    #[serde(default)]
    pub threads: Option<u32>,
    /// Seconds since the process started, or null if unknown.
    #[serde(default)]
    pub running_seconds: Option<f64>,
}

/// Combined resource usage of one user's processes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UserView {
    /// User name, or the numeric ID if it has no name.
    pub user: String,
    /// Number of processes.
    pub processes: u32,
    /// Number of CPUs used.
    pub cpus: f64,
    /// Resident memory in bytes. Shared pages are counted once per process.
    pub mem: u64,
    /// Bytes read from disk per second, or null if unknown for all of the processes.
    pub read: Option<f64>,
    /// Bytes written to disk per second, or null if unknown for all of the processes.
    pub written: Option<f64>,
}

impl UserView {
    /// Returns the bytes read and written per second, as far as they are known.
    pub fn disk_rate(&self) -> f64 {
        self.read.unwrap_or(0.0) + self.written.unwrap_or(0.0)
    }
}

/// One process's usage of one GPU.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GpuProcessView {
    /// GPU index on this host.
    pub gpu: u32,
    /// Process ID.
    pub pid: u32,
    /// Owner, or null if hidden or unknown.
    pub user: Option<String>,
    /// Command name, or null if hidden or unknown.
    pub command: Option<String>,
    /// GPU memory in bytes, or null if unknown.
    pub mem: Option<u64>,
}

impl ProcessesResponse {
    /// Builds a response from usage that was collected `age_seconds` ago.
    pub fn new(
        name: String,
        usage: Option<&Usage>,
        gpus: Option<&[GpuUsage]>,
        age_seconds: f64,
    ) -> Self {
        let process = |p: &ProcessUsage| ProcessView {
            pid: p.pid,
            user: p.user.as_ref().map(ToString::to_string),
            command: p.command.as_ref().map(ToString::to_string),
            workload: p.workload.as_deref().cloned(),
            cpus: p.cpu,
            mem: p.memory,
            read: p.read,
            written: p.written,
            age_seconds: p.age.as_secs_f64() + age_seconds,
            state: state_name(p.state).map(Into::into),
            parent: (p.parent > 0).then_some(p.parent),
            threads: Some(p.threads),
            running_seconds: p.running.map(|r| r.as_secs_f64() + age_seconds),
        };
        let user = |u: &UserUsage| UserView {
            user: u.user.to_string(),
            processes: u.processes,
            cpus: u.cpu,
            mem: u.memory,
            read: u.read,
            written: u.written,
        };
        let gpu = |g: &GpuUsage| GpuProcessView {
            gpu: g.gpu,
            pid: g.pid,
            user: g.user.as_ref().map(ToString::to_string),
            command: g.command.as_ref().map(ToString::to_string),
            mem: g.memory,
        };

        ProcessesResponse {
            name,
            processes: usage.map_or_else(Vec::new, |u| u.processes.iter().map(process).collect()),
            users: usage.map_or_else(Vec::new, |u| u.users.iter().map(user).collect()),
            gpus: gpus.map_or_else(Vec::new, |g| g.iter().map(gpu).collect()),
            tracked: usage.map_or(0, |u| u.tracked),
        }
    }
}

/// Returns the name of a state letter from `/proc/PID/stat`.
fn state_name(letter: char) -> Option<&'static str> {
    Some(match letter {
        'R' => "running",
        'S' => "sleeping",
        'D' => "waiting",
        'T' | 't' => "stopped",
        'Z' | 'X' => "zombie",
        'I' => "idle",
        _ => return None,
    })
}
