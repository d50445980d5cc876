//! Resource usage by process and by user, and the workloads that processes belong to.
//! This data is never gossiped.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use utoipa::ToSchema;

/// The resource usage of a process.
#[derive(Clone, Debug, PartialEq)]
pub struct ProcessUsage {
    /// The process id.
    pub pid: u32,
    /// The owner, or `None` if hidden by configuration.
    pub user: Option<Arc<str>>,
    /// The command name, followed by the script's if it is an interpreter. `None` if hidden by
    /// configuration.
    pub command: Option<Arc<str>>,
    /// The innermost workload that contains the process, unless it is hidden by configuration.
    pub workload: Option<Arc<Workload>>,
    /// Mean number of CPUs used between the last two samples. `None` until the second sample.
    pub cpu: Option<f64>,
    /// Resident memory in bytes, including shared pages.
    pub memory: u64,
    /// Disk reads in bytes per second. `None` if unknown or if the daemon lacks permission.
    pub read: Option<f64>,
    /// Disk writes in bytes per second.
    pub written: Option<f64>,
    /// Age of this sample when the list was built.
    pub age: Duration,
    /// The kernel's state code: `R` runnable, `S` sleeping, `D` uninterruptible sleep, `T` stopped
    /// or `Z` zombie.
    pub state: char,
    /// The parent's process id, or 0 if there is none.
    pub parent: u32,
    /// Number of threads.
    pub threads: u32,
    /// Time since the process started, if known.
    pub running: Option<Duration>,
}

/// The total resource usage of one user's processes.
#[derive(Clone, Debug, PartialEq)]
pub struct UserUsage {
    /// The user name, or the numeric id if the user has none.
    pub user: Arc<str>,
    /// Number of processes.
    pub processes: u32,
    /// Number of CPUs used.
    pub cpu: f64,
    /// Resident memory in bytes. Shared pages count once per process.
    pub memory: u64,
    /// Disk reads in bytes per second, over the processes for which they are known, if any.
    pub read: Option<f64>,
    /// Disk writes in bytes per second, over the processes for which they are known, if any.
    pub written: Option<f64>,
}

/// The top processes and users by CPU, memory and disk usage.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Usage {
    /// The top processes, highest CPU usage first.
    pub processes: Vec<ProcessUsage>,
    /// The top users, highest CPU usage first. Empty if users are hidden by configuration.
    pub users: Vec<UserUsage>,
    /// Total number of processes tracked, including those not listed.
    pub tracked: u32,
    /// The workloads that processes were looked up in.
    pub workloads: Arc<WorkloadIndex>,
}

/// Level of detail reported for individual processes. No level reveals more than `ps` normally
/// does.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum ProcessPrivacy {
    /// `Numbers` if `/proc` is mounted with `hidepid`, and otherwise `Names`.
    #[default]
    Auto,
    /// Report PIDs, users, program names and resource usage.
    Names,
    /// Report only PIDs and resource usage.
    Numbers,
    /// Do not scan processes.
    Off,
}

/// The usage of one GPU by one process.
#[derive(Clone, Debug, PartialEq)]
pub struct GpuUsage {
    /// The index of the GPU on this host.
    pub gpu: u32,
    /// The process id.
    pub pid: u32,
    /// The owner, or `None` if hidden or unknown.
    pub user: Option<Arc<str>>,
    /// The command name, or `None` if hidden or unknown.
    pub command: Option<Arc<str>>,
    /// GPU memory in bytes, if the driver reports it.
    pub memory: Option<u64>,
}

/// The kinds of workload.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum WorkloadKind {
    /// A Slurm job, or a job of `peermon run`.
    Job,
    /// A virtual machine.
    Vm,
    /// A container, a Kubernetes pod or an LXC guest.
    Container,
    /// A systemd service.
    Service,
    /// The sessions and services of one user.
    User,
}

impl WorkloadKind {
    /// All kinds.
    pub const ALL: [Self; 5] = [
        Self::Job,
        Self::Vm,
        Self::Container,
        Self::Service,
        Self::User,
    ];

    /// Returns the name used in JSON, in labels and for display.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Job => "job",
            Self::Vm => "vm",
            Self::Container => "container",
            Self::Service => "service",
            Self::User => "user",
        }
    }
}

impl fmt::Display for WorkloadKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl std::str::FromStr for WorkloadKind {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let kind = Self::ALL.into_iter().find(|kind| kind.name() == text);
        kind.ok_or("expected job, service, container, vm or user")
    }
}

/// A job, service, container, virtual machine or user on one node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, ToSchema)]
pub struct Workload {
    /// The kind.
    pub kind: WorkloadKind,
    /// A job ID, unit name, container ID, pod UID, guest name or ID, or user ID.
    pub id: String,
    /// The name, or null if it has none or the daemon cannot read it.
    pub name: Option<String>,
    /// The owner according to the kernel, or null if there is none or it is unknown or hidden.
    pub user: Option<String>,
}

impl Workload {
    /// Returns the ID. That of a container or pod is cut to 12 characters, as Docker shows it.
    pub fn short_id(&self) -> &str {
        let is_digit = |c: char| c.is_ascii_hexdigit() || c == '-';
        let is_long = self.id.len() >= 32 && self.id.chars().all(is_digit);
        if is_long { &self.id[..12] } else { &self.id }
    }
}

/// Writes a short description, such as `job 4711` or `container web`.
impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.as_deref();
        let name = name.filter(|_| self.kind != WorkloadKind::Job);
        write!(f, "{} {}", self.kind, name.unwrap_or(self.short_id()))
    }
}

/// The workloads of a host, by what identifies their processes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WorkloadIndex {
    /// Workloads by the absolute path of their cgroup within its hierarchy.
    pub by_cgroup: BTreeMap<String, Arc<Workload>>,
    /// Workloads that have no cgroup of their own, by the ID of each of their processes.
    pub by_pid: BTreeMap<u32, Arc<Workload>>,
}
