//! Resource usage by process and by user. This data is never gossiped.

use std::sync::Arc;
use std::time::Duration;

/// The resource usage of a process.
#[derive(Clone, Debug, PartialEq)]
pub struct ProcessUsage {
    /// The process id.
    pub pid: u32,
    /// The owner, or `None` if hidden by configuration.
    pub user: Option<Arc<str>>,
    /// The command name without arguments, or `None` if hidden by configuration.
    pub command: Option<Arc<str>>,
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
    /// The user name, or the numeric id if the user has no local passwd entry.
    pub user: Arc<str>,
    /// Number of processes.
    pub processes: u32,
    /// Number of CPUs used.
    pub cpu: f64,
    /// Resident memory in bytes. Shared pages count once per process.
    pub memory: u64,
    /// Disk reads in bytes per second, over the processes for which they are known.
    pub read: f64,
    /// Disk writes in bytes per second, over the processes for which they are known.
    pub written: f64,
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
