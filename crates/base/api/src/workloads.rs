//! Workloads: the jobs, services, containers, virtual machines and users on each node.
//!
//! A workload's usage is a set of ordinary series with the labels in [`LABELS`]. A label without a
//! value is absent, and so is a series that the kernel does not provide. The series end with the
//! workload. Limits, start times, OOM kills, GPUs and health are published when they change and
//! once a minute, and the rest every 10 s.

use crate::gpus::AssignedGpu;
use crate::{Call, Route};
use peermon_model::Unit::{Bytes, Count, Seconds};
use peermon_model::{LabelValues, Metric, Timestamp, Unit};
pub use peermon_model::{Workload, WorkloadKind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use utoipa::ToSchema;

/// The start of the name of every metric in this module.
pub const PREFIX: &str = "peermon_workload_";
/// The labels of every metric in this module, which are the fields of [`Workload`].
pub const LABELS: &[&str] = &["kind", "id", "name", "user"];

/// Returns the values of [`LABELS`] for a workload.
pub fn label_values(workload: &Workload) -> LabelValues {
    LabelValues::from([
        workload.kind.name(),
        workload.id.as_str(),
        workload.name.as_deref().unwrap_or_default(),
        workload.user.as_deref().unwrap_or_default(),
    ])
}

/// Returns the workload of a series, given a function that returns the value of a label.
pub fn from_labels<'a>(label: impl Fn(&str) -> Option<&'a str>) -> Option<Workload> {
    let text = |name| label(name).filter(|v| !v.is_empty()).map(String::from);
    Some(Workload {
        kind: label("kind")?.parse().ok()?,
        id: text("id")?,
        name: text("name"),
        user: text("user"),
    })
}

/// Declares metrics with [`LABELS`]. The help text is also the documentation.
macro_rules! workload_metrics {
    ($($name:ident = $kind:ident($suffix:literal, $unit:expr, $help:literal);)*) => {$(
        #[doc = $help]
        pub static $name: Metric =
            Metric::$kind(concat!("peermon_workload_", $suffix), $unit, $help).with_labels(LABELS);
    )*};
}

workload_metrics! {
    CPU = counter("cpu_seconds_total", Seconds,
        "CPU time used by the workload since it started.");
    CPU_LIMIT = gauge("cpu_limit", Count,
        "Number of CPUs that the workload may use. Absent if unlimited.");
    THROTTLED = counter("throttled_seconds_total", Seconds,
        "Time the workload was throttled by its CPU quota. Absent without a quota.");
    MEMORY = gauge("memory_bytes", Bytes,
        "Memory used by the workload, including page cache.");
    MEMORY_PEAK = gauge("memory_peak_bytes", Bytes,
        "Highest memory usage of a job or container since it started, including page cache.");
    MEMORY_LIMIT = gauge("memory_limit_bytes", Bytes,
        "Memory limit of the workload. Absent if unlimited.");
    OOM_KILLS = counter("oom_kills_total", Count,
        "Number of the workload's processes that were killed for lack of memory.");
    READ = counter("read_bytes_total", Bytes,
        "Bytes read from disk by the workload.");
    WRITTEN = counter("written_bytes_total", Bytes,
        "Bytes written to disk by the workload.");
    START_TIME = gauge("start_time_seconds", Seconds,
        "Unix time at which a job, container or virtual machine started on this node.");
    CPU_PRESSURE = counter("pressure_cpu_waiting_seconds_total", Seconds,
        "Time in which some of the workload's processes waited for a CPU.");
    MEMORY_PRESSURE = counter("pressure_memory_waiting_seconds_total", Seconds,
        "Time in which some of the workload's processes waited for memory.");
    IO_PRESSURE = counter("pressure_io_waiting_seconds_total", Seconds,
        "Time in which some of the workload's processes waited for I/O.");
    GPUS = gauge("gpus", Count,
        "Number of GPUs that the workload's processes have open. Absent if none.");
    GPU_ERRORS = counter("gpu_errors_total", Count,
        "GPU errors (Xid 13, 31 or 43) that the workload caused. Absent if none.");
    HEALTHY = gauge("healthy", Unit::None,
        "1 if the container passes its health check, and 0 if it fails. Absent without a check.");
}

/// The number of a user's jobs that wait at a daemon.
pub static JOBS_WAITING: Metric = Metric::gauge(
    "peermon_jobs_waiting",
    Count,
    "Number of the user's jobs that were submitted on this node and wait for their turn. Absent if none.",
)
.with_labels(&["user"]);
/// The time for which the oldest of them has waited.
pub static JOBS_WAIT: Metric = Metric::gauge(
    "peermon_jobs_longest_wait_seconds",
    Seconds,
    "Time for which the oldest of the user's waiting jobs on this node has waited. Absent if none.",
)
.with_labels(&["user"]);

/// A job of `peermon run` to which the local node has granted resources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalJob {
    /// The job's ID.
    pub id: String,
    /// Its name, or empty.
    pub name: String,
    /// Who submitted it.
    pub user: String,
    /// The requested CPUs, or 0.
    pub cpus: u32,
    /// The requested memory in bytes, or 0.
    pub memory: u64,
    /// Its GPUs.
    pub gpus: Vec<AssignedGpu>,
    /// The bytes that it has of a GPU that it shares, or 0 if its GPUs are its own.
    pub gpu_share: u64,
    /// When it will have ended at the latest.
    pub deadline: Option<Timestamp>,
    /// Its supervisor, once that has reported.
    pub process: Option<JobProcess>,
}

/// The process from which all processes of a job descend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobProcess {
    /// Its ID.
    pub pid: u32,
    /// The user who has reported it. Only that user's process counts.
    pub uid: u32,
}

/// Lists the running workloads of the cluster, with their usage and limits.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ListWorkloads {
    /// A node name, node set or group. Defaults to all nodes.
    pub nodes: Option<String>,
    /// Keeps only workloads of this kind.
    pub kind: Option<WorkloadKind>,
    /// Keeps only this user's workloads.
    pub user: Option<String>,
}

impl Call for ListWorkloads {
    type Response = WorkloadList;
    const ROUTE: Route = Route::query("workloads").timeout(Duration::from_secs(30));
}

/// The workloads of several nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct WorkloadList {
    /// The workloads, highest CPU usage first.
    pub workloads: Vec<WorkloadView>,
    /// The number of workloads that a limit left out, on their nodes or in this response.
    pub omitted: u64,
    /// The reason why each remaining node is not listed, by node name.
    pub unanswered: BTreeMap<String, String>,
}

/// One workload on one node. Rates cover its last two samples, and unknown values are null.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct WorkloadView {
    /// Node name.
    pub node: String,
    /// The kind.
    pub kind: WorkloadKind,
    /// A job ID, unit name, container ID, pod UID, guest name or ID, or user ID.
    pub id: String,
    /// The name.
    pub name: Option<String>,
    /// The owner.
    pub user: Option<String>,
    /// Number of CPUs used.
    pub cpus: Option<f64>,
    /// Number of CPUs allowed.
    pub cpu_limit: Option<f64>,
    /// Seconds throttled by the CPU quota per second, summed over CPUs.
    pub throttled: Option<f64>,
    /// Memory in bytes, including page cache.
    pub memory: Option<u64>,
    /// Highest memory usage in bytes.
    pub memory_peak: Option<u64>,
    /// Memory limit in bytes.
    pub memory_limit: Option<u64>,
    /// Number of processes killed for lack of memory.
    pub oom_kills: Option<u64>,
    /// Bytes read from disk per second.
    pub read: Option<f64>,
    /// Bytes written to disk per second.
    pub written: Option<f64>,
    /// Fraction of time in which some processes waited for a CPU.
    pub cpu_pressure: Option<f64>,
    /// Fraction of time in which some processes waited for memory.
    pub memory_pressure: Option<f64>,
    /// Fraction of time in which some processes waited for I/O.
    pub io_pressure: Option<f64>,
    /// Number of GPUs in use.
    pub gpus: Option<u32>,
    /// The GPU errors that it has caused, or null if there are none.
    pub gpu_errors: Option<u64>,
    /// The start in Unix seconds.
    pub started: Option<Timestamp>,
    /// Whether a container passes its health check.
    pub healthy: Option<bool>,
}

impl WorkloadView {
    /// Returns a view without usage.
    pub fn new(node: String, workload: Workload) -> Self {
        WorkloadView {
            node,
            kind: workload.kind,
            id: workload.id,
            name: workload.name,
            user: workload.user,
            cpus: None,
            cpu_limit: None,
            throttled: None,
            memory: None,
            memory_peak: None,
            memory_limit: None,
            oom_kills: None,
            read: None,
            written: None,
            cpu_pressure: None,
            memory_pressure: None,
            io_pressure: None,
            gpus: None,
            gpu_errors: None,
            started: None,
            healthy: None,
        }
    }
}
