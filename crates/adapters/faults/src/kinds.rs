//! The kinds of hardware fault. `docs/guides/hardware.md` has the same table.

use peermon_api::hardware::FaultEffect::{self, Avoid, Degraded, Device, Record};
use std::time::Duration;

/// A kind of fault: its effect, how it ends, and what to do about it.
#[derive(PartialEq, Eq, Debug)]
pub struct Kind {
    /// The type of hardware, such as `gpu`.
    pub component: &'static str,
    /// Its name, which is unique within the component.
    pub name: &'static str,
    /// What it means for placement.
    pub effect: FaultEffect,
    /// How it ends.
    pub clears: Clears,
    /// What an operator should do.
    pub next_step: &'static str,
}

/// How a fault ends if nobody acknowledges it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Clears {
    /// When its check no longer finds it.
    WhenGone,
    /// When it has not happened again for this long.
    After(Duration),
    /// When the host boots again.
    AtReboot,
    /// Only by acknowledgement.
    Never,
}

impl Clears {
    pub(crate) fn describe(self) -> String {
        match self {
            Clears::WhenGone => "when the cause is gone".into(),
            Clears::After(time) => format!("{} min after it last happened", time.as_secs() / 60),
            Clears::AtReboot => "at the next reboot".into(),
            Clears::Never => "only by acknowledgement".into(),
        }
    }
}

const TEN_MINUTES: Clears = Clears::After(Duration::from_mins(10));
const HOUR: Clears = Clears::After(Duration::from_hours(1));

macro_rules! kinds {
    ($($constant:ident = $component:literal $name:literal, $effect:expr, $clears:expr,
        $next_step:expr;)*) => {
        $(#[doc = concat!("The fault `", $name, "` of the component `", $component, "`.")]
        pub static $constant: Kind = Kind {
            component: $component,
            name: $name,
            effect: $effect,
            clears: $clears,
            next_step: $next_step,
        };)*
        pub(crate) static ALL: &[&Kind] = &[$(&$constant),*];
    };
}

/// The daemon keeps a GPU open, which prevents a reset.
const RESET_GPU: &str =
    "Reboot the node, or stop peermon and reset the GPU. If the fault returns, replace the GPU.";
const REBOOT: &str = "Reboot the node. If the fault returns, replace the GPU.";
const FIND_DEVICE: &str =
    "Reseat or replace it. If it was removed on purpose, acknowledge the fault.";
const FIND_MODULE: &str =
    "Find the module with `ras-mc-ctl --error-count` or in the BMC's log, and replace it.";

kinds! {
    GPU_LOST = "gpu" "lost", Degraded, Clears::WhenGone,
        "Reboot the node. If the fault returns, check the GPU's power and seating.";
    GPU_MISSING = "gpu" "missing", Degraded, Clears::WhenGone, FIND_DEVICE;
    GPU_DRIVER = "gpu" "driver", Degraded, Clears::WhenGone,
        "Try `nvidia-smi` or `amd-smi`. After a driver upgrade or a hang, reboot the node.";
    GPU_OFF_BUS = "gpu" "off_bus", Avoid, Clears::AtReboot,
        "Reboot the node. If the fault returns, check the GPU's power, cooling and seating.";
    GPU_MEMORY = "gpu" "memory_error", Avoid, Clears::AtReboot, RESET_GPU;
    GPU_FIRMWARE = "gpu" "firmware", Avoid, Clears::AtReboot, RESET_GPU;
    GPU_NVLINK_ERROR = "gpu" "nvlink_error", Avoid, Clears::AtReboot,
        "Reboot the node. If the fault returns, have its NVLink connections inspected.";
    GPU_NEEDS_RESET = "gpu" "needs_reset", Device, Clears::AtReboot,
        "Reboot the node. Or stop peermon, run `nvidia-smi --gpu-reset`, start peermon, and acknowledge the fault.";
    GPU_NEEDS_REBOOT = "gpu" "needs_reboot", Avoid, Clears::AtReboot, REBOOT;
    GPU_NOT_STARTED = "gpu" "not_started", Record, Clears::AtReboot,
        "Find the cause with `journalctl -k`. If the driver supports the GPU, power-cycle the node.";
    GPU_POWER = "gpu" "power", Device, Clears::AtReboot,
        "Power the node off, and check the GPU's power cables.";
    GPU_RESET_PENDING = "gpu" "reset_pending", Device, Clears::WhenGone, RESET_GPU;
    GPU_REBOOT_PENDING = "gpu" "reboot_pending", Avoid, Clears::WhenGone, REBOOT;
    GPU_UNREADABLE = "gpu" "unreadable", Device, Clears::WhenGone, RESET_GPU;
    GPU_FABRIC = "gpu" "fabric", Device, Clears::WhenGone,
        "See `systemctl status nvidia-fabricmanager` and the Fabric section of `nvidia-smi -q`.";
    GPU_XID = "gpu" "xid", Record, HOUR,
        "Look up the number in NVIDIA's Xid catalogue, and run `dcgmi diag` if it repeats.";
    GPU_RESET = "gpu" "reset", Device, TEN_MINUTES,
        "Find the cause with `journalctl -k -g amdgpu`.";
    GPU_ECC = "gpu" "ecc", Device, Clears::WhenGone, RESET_GPU;
    GPU_REMAP_PENDING = "gpu" "remap_pending", Device, Clears::WhenGone,
        "Reboot the node, or stop peermon and reset the GPU, so that it stops using the bad memory.";
    GPU_REMAP_FAILED = "gpu" "remap_failed", Device, Clears::WhenGone, "Replace the GPU.";
    GPU_SLOWDOWN = "gpu" "slowdown", Device, TEN_MINUTES,
        "Check the GPU's cooling and the node's power supplies.";
    GPU_PCIE_WIDTH = "gpu" "pcie_width", Device, Clears::WhenGone,
        "Reseat the GPU and its riser. If the slot has no more lanes, acknowledge the fault.";
    GPU_NVLINK_DOWN = "gpu" "nvlink_down", Device, Clears::WhenGone,
        "See `nvidia-smi nvlink --status`. Stop peermon, and reset the GPU.";
    GPU_INCOMPLETE = "gpu" "incomplete", Record, Clears::WhenGone,
        "Compare `nvidia-smi topo -m` with a like node. If this is intended, acknowledge the fault.";

    DRIVE_FAILING = "drive" "failing", Degraded, Clears::WhenGone,
        "Copy its data and replace it. `smartctl -x` shows the details.";
    DRIVE_MEDIA = "drive" "media_errors", Record, Clears::WhenGone,
        "Scrub its array or file system to restore the data, and replace the drive if more follow.";
    DRIVE_GROWING = "drive" "growing_defects", Record, Clears::WhenGone,
        "Check that its data has a copy, and plan to replace the drive.";
    DRIVE_SELF_TEST = "drive" "self_test", Record, Clears::WhenGone,
        "Repeat the test with `smartctl -t long`, and replace the drive if it fails again.";
    DRIVE_UNRESPONSIVE = "drive" "unresponsive", Degraded, Clears::WhenGone,
        "Find the cause with `smartctl -x` and `journalctl -k`, then reseat or replace the drive.";
    DRIVE_WORN = "drive" "worn", Record, Clears::WhenGone, "Plan to replace the drive.";
    DRIVE_OFFLINE = "drive" "offline", Degraded, Clears::WhenGone,
        "Find the cause with `journalctl -k`, then reseat or replace the drive.";
    DRIVE_RESET = "drive" "reset", Degraded, TEN_MINUTES,
        "If it repeats, check the cable, backplane and firmware.";
    DRIVE_RESET_FAILED = "drive" "reset_failed", Degraded, Clears::AtReboot,
        "Power-cycle the node. If the fault returns, replace the drive.";
    DRIVE_MISSING = "drive" "missing", Degraded, Clears::WhenGone, FIND_DEVICE;

    ZFS_DEGRADED = "zfs" "degraded", Degraded, Clears::WhenGone,
        "Find the failed drive with `zpool status -x`, and replace it.";
    ZFS_FAULTED = "zfs" "faulted", Degraded, Clears::WhenGone,
        "Find the failed drives with `zpool status -x`. Reconnect them, and run `zpool clear`.";

    MEMORY_ECC = "memory" "ecc", Avoid, Clears::WhenGone, FIND_MODULE;
    MEMORY_UNCORRECTABLE = "memory" "uncorrectable", Avoid, Clears::AtReboot, FIND_MODULE;
    MEMORY_CORRECTED = "memory" "corrected", Record, HOUR,
        "If it repeats, find the module with `ras-mc-ctl --error-count` or in the BMC's log.";
    MEMORY_MISSING = "memory" "missing", Degraded, Clears::WhenGone,
        "Find the module with `dmidecode -t memory`. If this was planned, acknowledge the fault.";
    MACHINE_CHECK = "cpu" "machine_check", Avoid, Clears::Never,
        "Find the part with `ras-mc-ctl --errors` or in the BMC's log, then acknowledge the fault.";
    MACHINE_CHECK_CORRECTED = "cpu" "corrected", Record, HOUR,
        "If it repeats, find the part with `ras-mc-ctl --errors`.";
    MACHINE_CHECK_UNIDENTIFIED = "cpu" "unidentified", Degraded, HOUR,
        "Find the part in the BMC's log.";
    MACHINE_CHECK_EARLIER = "cpu" "previous_boot", Record, HOUR,
        "If the node crashed, find the part in the BMC's log.";

    PCIE_UNCORRECTED = "pcie" "uncorrected", Degraded, HOUR,
        "Identify the device with `lspci -s`, and reseat it.";
    PCIE_CORRECTED = "pcie" "corrected", Record, HOUR,
        "Identify the device with `lspci -s`, and plan to reseat it.";
    PCIE_MISSING = "pcie" "missing", Degraded, Clears::WhenGone, FIND_DEVICE;

    LINK_FLAPPING = "link" "flapping", Degraded, TEN_MINUTES,
        "Check the cable, transceiver and switch port.";
    LINK_DOWN = "link" "down", Degraded, Clears::WhenGone,
        "Check the cable, the switch port and the subnet manager with `ibstat`.";
    LINK_RESET = "link" "reset", Degraded, TEN_MINUTES,
        "If it repeats, update the adapter's firmware or replace it.";
}

/// Returns the kind with this component and name.
pub fn find(component: &str, name: &str) -> Option<&'static Kind> {
    let mut kinds = ALL.iter().copied();
    kinds.find(|kind| kind.component == component && kind.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guide_has_each_kind_with_its_effect() {
        let guide = include_str!("../../../../docs/guides/hardware.md");
        for kind in ALL {
            assert_eq!(find(kind.component, kind.name), Some(*kind));
            let row = format!(
                "| `{}` | `{}` | `{}` |",
                kind.component,
                kind.name,
                kind.effect.name()
            );
            assert!(guide.contains(&row), "docs/guides/hardware.md lacks {row}");
        }
    }
}
