//! The GPUs of the cluster, and who holds them.
//!
//! A node's collector reports what it measures as ordinary series with the label `gpu`. The node adds
//! what it knows about claims and scheduler allocations, and derives a [`GpuState`] for each device.

use crate::{Call, Route};
use peermon_model::Unit::{Bytes, Celsius, Count, Hertz, Ratio, Seconds, Watts};
use peermon_model::{Metric, Timestamp, Unit, Workload};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use utoipa::ToSchema;

/// Declares gauges. The help text is also the documentation.
macro_rules! gpu_metrics {
    ($($name:ident = ($suffix:literal, $unit:expr, $labels:expr, $help:literal);)*) => {$(
        #[doc = $help]
        pub static $name: Metric =
            Metric::gauge(concat!("peermon_gpu_", $suffix), $unit, $help).with_labels(&$labels);
    )*};
}

gpu_metrics! {
    INFO = ("info", Unit::None,
        ["gpu", "vendor", "model", "uuid", "pci", "visible_as", "driver", "firmware"],
        "Identity of the GPU. Always 1.");
    BUSY = ("device_busy_ratio", Ratio, ["gpu"], "Fraction of time the GPU was busy.");
    SM_ACTIVE = ("sm_active_ratio", Ratio, ["gpu"],
        "Mean fraction of the GPU's multiprocessors that had work.");
    TENSOR_ACTIVE = ("tensor_active_ratio", Ratio, ["gpu"],
        "Fraction of time the GPU's tensor cores were working.");
    MEMORY_ACTIVE = ("mem_active_ratio", Ratio, ["gpu"],
        "Fraction of the GPU's memory bandwidth in use.");
    EXCLUSIVE = ("exclusive", Unit::None, ["gpu"],
        "1 if the GPU's compute mode allows only one process. Absent otherwise.");
    MEMORY_USED = ("device_mem_used_bytes", Bytes, ["gpu"], "Memory in use on the GPU.");
    MEMORY_TOTAL = ("device_mem_total_bytes", Bytes, ["gpu"], "Total memory of the GPU.");
    SHARES_HOST_MEMORY = ("shares_host_memory", Unit::None, ["gpu"],
        "1 if the GPU's memory is that of the host. Absent otherwise.");
    TEMPERATURE = ("temperature_celsius", Celsius, ["gpu"], "Temperature of the GPU.");
    POWER = ("power_watts", Watts, ["gpu"], "Power draw of the GPU.");
    CLOCK = ("clock_hertz", Hertz, ["gpu"], "Clock frequency of the GPU's cores.");
    UNUSABLE = ("unusable", Unit::None, ["gpu", "cause", "reason"],
        "1 while the GPU is lost, faulty or in an unknown state. Absent otherwise.");
    HOLDER = ("holder_procs", Count, ["gpu", "kind", "id", "name", "user"],
        "Number of compute processes on the GPU, by workload and user. 0 for a job that holds it \
         without one.");
    HOLDER_MEMORY = ("holder_mem_bytes", Bytes, ["gpu", "kind", "id", "name", "user"],
        "GPU memory of the compute processes, by workload and user.");
    HOLDER_BUSY = ("holder_busy_ratio", Ratio, ["gpu", "kind", "id", "name", "user"],
        "Fraction of time the GPU worked for a workload. Only on a GPU with several processes.");
    HELD_IDLE = ("held_idle_seconds", Seconds, ["gpu"],
        "Time for which the GPU has been held without being used.");
    USER_HELD = ("user_held", Count, ["user"], "Number of GPUs that the user holds.");
    USER_HELD_IDLE = ("user_held_idle", Count, ["user"],
        "Number of GPUs that the user holds but does not use.");
    USER_POWER = ("user_power_watts", Watts, ["user"],
        "Power draw of the GPUs that the user holds.");
    USER_SM_ACTIVE = ("user_sm_active_ratio", Ratio, ["user"],
        "Mean fraction of the multiprocessors that had work, on the GPUs that the user holds.");
}

/// The `vendor` of NVIDIA's GPUs.
pub const NVIDIA: &str = "nvidia";
/// The `vendor` of AMD's GPUs.
pub const AMD: &str = "amd";

/// Lists the GPUs of the cluster, with their state and holders.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ListGpus {
    /// A node name, node set or group. Defaults to all nodes.
    pub nodes: Option<String>,
}

impl Call for ListGpus {
    type Response = GpuList;
    const ROUTE: Route = Route::query("gpus").timeout(Duration::from_secs(30));
}

/// The GPUs of several nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct GpuList {
    /// The GPUs, sorted by node name and index.
    pub gpus: Vec<GpuStatus>,
    /// The reason why each remaining node with GPUs is not listed, by node name.
    pub unanswered: BTreeMap<String, String>,
}

/// Whether a GPU can be given to a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum GpuState {
    /// Healthy, idle and held by nobody. Only such a GPU is offered.
    Free,
    /// Held and working.
    Busy,
    /// Held by a process, a claim or a scheduler's job, but not known to be working.
    Held,
    /// It would be free, but its node takes no jobs.
    Unavailable,
    /// It has a hardware fault.
    Faulty,
    /// It no longer responds, or has disappeared.
    Lost,
    /// The driver does not report its use.
    #[default]
    Unknown,
}

impl GpuState {
    /// All states.
    pub const ALL: [Self; 7] = [
        Self::Free,
        Self::Busy,
        Self::Held,
        Self::Unavailable,
        Self::Faulty,
        Self::Lost,
        Self::Unknown,
    ];

    /// Returns the name used in JSON, in labels and for display.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Free => "free",
            Self::Busy => "busy",
            Self::Held => "held",
            Self::Unavailable => "unavailable",
            Self::Faulty => "faulty",
            Self::Lost => "lost",
            Self::Unknown => "unknown",
        }
    }

    /// Returns whether the GPU is faulty or lost.
    pub const fn has_failed(self) -> bool {
        matches!(self, Self::Faulty | Self::Lost)
    }
}

/// One GPU. Values that the driver does not report are null.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct GpuStatus {
    /// Node name.
    pub node: String,
    /// The index on its node, which is the `gpu` label of its series.
    pub index: u32,
    /// `nvidia` or `amd`.
    pub vendor: String,
    /// Model name.
    pub model: Option<String>,
    /// The vendor's unique ID.
    pub uuid: Option<String>,
    /// PCI address.
    pub pci: Option<String>,
    /// The value that selects it in `CUDA_VISIBLE_DEVICES` or `ROCR_VISIBLE_DEVICES`.
    pub visible_as: String,
    /// Whether it can be given to a job.
    pub state: GpuState,
    /// Why it is unavailable, faulty, lost or unknown, or which job exceeds its share.
    pub reason: Option<String>,
    /// Fraction of time busy.
    pub busy: Option<f64>,
    /// Memory in use, in bytes.
    pub mem_used: Option<u64>,
    /// Total memory in bytes.
    pub mem_total: Option<u64>,
    /// Temperature in degrees Celsius.
    pub temperature: Option<f64>,
    /// Power draw in watts.
    pub power: Option<f64>,
    /// Who holds it. Empty if nobody does, or if the node cannot see its processes.
    pub holders: Vec<GpuHolder>,
    /// Seconds for which it has been in the state `held`. Null in other states, and if its
    /// utilisation is unknown.
    pub idle_seconds: Option<f64>,
    /// Mean fraction of its multiprocessors that had work.
    pub sm_active: Option<f64>,
    /// Whether its compute mode allows only one process, so that jobs cannot share it.
    #[serde(default)]
    pub is_exclusive: bool,
    /// The jobs that have asked for a part of its memory.
    #[serde(default)]
    pub shares: Vec<GpuShare>,
    /// When its jobs will have ended at the latest, in Unix seconds. Null unless each has a time limit.
    pub free_by: Option<Timestamp>,
}

/// The part of a GPU's memory that one job has been granted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GpuShare {
    /// The job's ID.
    pub job: String,
    /// Its owner.
    pub user: String,
    /// The memory that it asked for, in bytes.
    pub granted: u64,
    /// The memory that it uses, in bytes. Null if the node cannot see its processes on the GPU.
    pub used: Option<u64>,
}

impl GpuStatus {
    /// Returns the unused memory in bytes.
    pub fn mem_free(&self) -> Option<u64> {
        Some(self.mem_total?.saturating_sub(self.mem_used?))
    }

    /// Returns the users who hold it, separated by commas.
    pub fn users(&self) -> Option<String> {
        self.join_holders(|holder| holder.user.clone())
    }

    /// Returns the workloads that hold it, such as `job 4711`, separated by commas.
    pub fn workloads(&self) -> Option<String> {
        self.join_holders(|holder| match (&holder.workload, holder.through) {
            (Some(workload), _) => Some(workload.to_string()),
            (None, HeldThrough::Claim) => Some("claim".into()),
            (None, HeldThrough::Scheduler) => Some("scheduler".into()),
            (None, HeldThrough::Process) => None,
        })
    }

    fn join_holders(&self, describe: fn(&GpuHolder) -> Option<String>) -> Option<String> {
        let distinct: BTreeSet<_> = self.holders.iter().filter_map(describe).collect();
        (!distinct.is_empty()).then(|| Vec::from_iter(distinct).join(","))
    }

    /// Returns what a job needs to select this GPU.
    pub fn to_assigned(&self) -> AssignedGpu {
        AssignedGpu {
            index: self.index,
            vendor: self.vendor.clone(),
            visible_as: self.visible_as.clone(),
        }
    }
}

/// A user or workload that holds a GPU.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GpuHolder {
    /// The user, or null if hidden or unknown.
    pub user: Option<String>,
    /// The job, container or other workload, or null if there is none or it is hidden.
    pub workload: Option<Workload>,
    /// How the GPU is held.
    pub through: HeldThrough,
    /// The GPU memory of its processes, in bytes.
    pub memory: Option<u64>,
}

/// The ways to hold a GPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum HeldThrough {
    /// A compute process has it open.
    Process,
    /// A claim names it.
    Claim,
    /// A batch scheduler has allocated it.
    Scheduler,
}

/// A GPU that a node has assigned to a claim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AssignedGpu {
    /// The index on its node.
    pub index: u32,
    /// `nvidia` or `amd`.
    pub vendor: String,
    /// The value that selects it in `CUDA_VISIBLE_DEVICES` or `ROCR_VISIBLE_DEVICES`: its UUID or,
    /// failing that, its position in the runtime's order.
    pub visible_as: String,
}

/// Returns the environment variables that limit a job to `gpus`, or `None` if one of them has no
/// valid name. The values are safe in a shell command, although another node chose them.
pub fn visibility_variables(gpus: &[AssignedGpu]) -> Option<Vec<(&'static str, String)>> {
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    let mut lists = BTreeMap::<_, Vec<&str>>::new();
    for gpu in gpus {
        if gpu.visible_as.is_empty() || !gpu.visible_as.bytes().all(is_safe) {
            return None;
        }
        let variable = match gpu.vendor.as_str() {
            NVIDIA => "CUDA_VISIBLE_DEVICES",
            // `HIP_VISIBLE_DEVICES` selects among these, so it must not be set as well.
            AMD => "ROCR_VISIBLE_DEVICES",
            _ => return None,
        };
        lists.entry(variable).or_default().push(&gpu.visible_as);
        if gpu.vendor == NVIDIA && gpu.visible_as.parse::<u32>().is_ok() {
            // By default, CUDA numbers the fastest GPU first, unlike NVML.
            lists.insert("CUDA_DEVICE_ORDER", vec!["PCI_BUS_ID"]);
        }
    }
    let variables = lists.into_iter().map(|(name, list)| (name, list.join(",")));
    Some(variables.collect())
}

/// A GPU that a batch scheduler has given to a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuAllocation {
    /// The index on its node.
    pub index: u32,
    /// The job's ID, if it is known.
    pub job: Option<String>,
    /// The job's owner, if it is known.
    pub user: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_select_the_devices_in_any_order_of_the_runtime() {
        let check = |vendor: &str, names: &[&str], expected: Option<&str>| {
            let gpu = |name: &&str| AssignedGpu {
                index: 0,
                vendor: vendor.into(),
                visible_as: name.to_string(),
            };
            let variables = visibility_variables(&Vec::from_iter(names.iter().map(gpu)));
            let text = variables.map(|all| {
                Vec::from_iter(all.iter().map(|(name, value)| format!("{name}={value}"))).join(" ")
            });
            assert_eq!(text.as_deref(), expected);
        };

        let by_index = "CUDA_DEVICE_ORDER=PCI_BUS_ID CUDA_VISIBLE_DEVICES=1,3";
        check(NVIDIA, &["1", "3"], Some(by_index));
        check(NVIDIA, &["GPU-a1"], Some("CUDA_VISIBLE_DEVICES=GPU-a1"));
        check(AMD, &["2"], Some("ROCR_VISIBLE_DEVICES=2"));
        check(NVIDIA, &["0; reboot"], None);
        check(NVIDIA, &[""], None);
        check("other", &["0"], None);
    }
}
