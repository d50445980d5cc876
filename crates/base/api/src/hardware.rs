//! Hardware faults, and the checks that find them.

use crate::statement::SettingKey;
use crate::{Call, Role, Route};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use utoipa::ToSchema;

/// The kind of the event for a line of the kernel log. `data.level` is its syslog level, 0 to 4.
pub const KERNEL_WARNING: &str = "kernel.warning";
/// The kind of the event for a GPU error that an application caused. Its message starts with the
/// workload, as in `job 4711 caused Xid 31`.
pub const WORKLOAD_GPU_ERROR: &str = "workload.gpu_error";

/// What a fault does to placement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FaultEffect {
    /// Nothing.
    Record,
    /// The device is not offered.
    Device,
    /// The device is not offered, and the node counts as half its size.
    Degraded,
    /// The node is not offered.
    Avoid,
}

impl FaultEffect {
    /// Returns the name used in JSON and in labels.
    pub const fn name(self) -> &'static str {
        match self {
            FaultEffect::Record => "record",
            FaultEffect::Device => "device",
            FaultEffect::Degraded => "degraded",
            FaultEffect::Avoid => "avoid",
        }
    }
}

/// A hardware fault.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct FaultView {
    /// Node name.
    pub node: String,
    /// Identifies the fault on its node. It changes if the fault returns after an acknowledgement.
    pub id: u64,
    /// `gpu`, `drive`, `memory`, `cpu`, `pcie`, `link` or `zfs`.
    pub component: String,
    /// The kernel's name for the device or pool, or its PCI address.
    pub device: String,
    /// The kind of fault, such as `lost`.
    pub kind: String,
    /// What was found.
    pub reason: String,
    /// The reading or message that shows it. Only admins get a line of a restricted kernel log.
    #[serde(default)]
    pub evidence: String,
    /// What to do about it.
    pub next_step: String,
    /// The effect on placement, unless the fault is acknowledged.
    pub effect: FaultEffect,
    /// How the fault ends without an acknowledgement, such as `at the next reboot`.
    pub clears: String,
    /// When it began, in Unix seconds.
    pub since: Timestamp,
    /// Who acknowledged it. Such a fault has no effect and no alert.
    pub acknowledged_by: Option<String>,
}

/// The state of a hardware check that needs privileges, a driver or another program.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HardwareCheck {
    /// What is checked, such as `kernel log`.
    pub name: String,
    /// How the check runs, or why it does not.
    pub detail: String,
    /// How to make it run. `None` if it runs, or if there is nothing to check.
    pub fix: Option<String>,
}

/// Reads the faults and checks of one node.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadHardware {}

/// The faults and checks of one node.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeHardware {
    /// The faults, most severe first.
    pub faults: Vec<FaultView>,
    /// The checks, by name.
    pub checks: Vec<HardwareCheck>,
    /// Whether all users of the host can read its kernel log, which evidence may quote.
    #[serde(default)]
    pub is_kernel_log_public: bool,
}

impl Call for ReadHardware {
    type Response = NodeHardware;
    const ROUTE: Route = Route::peer("faults");
}

/// Lists the hardware faults of the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ListFaults {
    /// A node name, node set or group. Defaults to all nodes.
    pub nodes: Option<String>,
}

/// The hardware faults of some nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct FaultList {
    /// The faults, most severe first.
    pub faults: Vec<FaultView>,
    /// Why some nodes' faults are missing or incomplete, by node name.
    pub unanswered: BTreeMap<String, String>,
}

impl Call for ListFaults {
    type Response = FaultList;
    const ROUTE: Route = Route::query("faults").timeout(Duration::from_secs(30));
}

/// Acknowledges a node's current faults, which ends their effects and alerts. Returns the faults.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AcknowledgeFaults {
    /// Node name or ID.
    pub node: String,
    /// Acknowledges only the faults of this device.
    pub device: Option<String>,
}

impl Call for AcknowledgeFaults {
    type Response = Vec<FaultView>;
    const ROUTE: Route =
        Route::control("faults/acknowledge", Role::Admin).timeout(Duration::from_secs(40));
}

/// The cluster setting that carries an acknowledgement to another node, under that node's name.
///
/// It names the faults, so it has no effect on later ones.
#[derive(Debug, Serialize, Deserialize)]
pub struct Acknowledgement {
    /// See [`AcknowledgeFaults::device`].
    pub device: Option<String>,
    /// See [`FaultView::id`].
    pub ids: Vec<u64>,
}

impl Acknowledgement {
    /// The start of the setting's key.
    pub const PREFIX: SettingKey<Acknowledgement> = SettingKey::new("acknowledged-faults/");
}
