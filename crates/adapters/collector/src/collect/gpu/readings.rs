//! Reads the health of one GPU from its driver.

use super::nvml_status::{self, Fabric};
use super::pci::Lanes;
use nvml_wrapper::Device;
use nvml_wrapper::bitmasks::device::ThrottleReasons;
use nvml_wrapper::enum_wrappers::device::{EccCounter, MemoryError};
use nvml_wrapper::sys_exports::field_id::{
    NVML_FI_DEV_DRAIN_AND_RESET_STATUS, NVML_FI_DEV_GET_GPU_RECOVERY_ACTION,
    NVML_FI_DEV_REMAPPED_FAILURE, NVML_FI_DEV_REMAPPED_PENDING, NVML_FI_DEV_RESET_STATUS,
    NVML_FI_DEV_RETIRED_PENDING,
};
use peermon_host::file::{read_prefix, read_trimmed};
use peermon_host::sysfs::{entries, file_name};
use std::path::Path;

/// The most NVLinks that a GPU has.
const NVLINKS_MAX: u32 = 18;
const FIELDS: [u32; 6] = [
    NVML_FI_DEV_REMAPPED_PENDING,
    NVML_FI_DEV_RETIRED_PENDING,
    NVML_FI_DEV_REMAPPED_FAILURE,
    NVML_FI_DEV_GET_GPU_RECOVERY_ACTION,
    NVML_FI_DEV_RESET_STATUS,
    NVML_FI_DEV_DRAIN_AND_RESET_STATUS,
];

/// The health of one GPU. Values that the driver does not report are `None`.
#[derive(Clone, Default, PartialEq, Debug)]
pub(super) struct Readings {
    pub(super) ecc_errors: Option<u64>,
    /// Whether bad memory stays in use until the next reset.
    pub(super) is_remap_pending: Option<bool>,
    pub(super) has_remap_failed: Option<bool>,
    pub(super) is_slowed: Option<bool>,
    pub(super) lanes: Option<Lanes>,
    pub(super) nvlinks: Option<Nvlinks>,
    pub(super) recovery: Option<Recovery>,
    pub(super) fabric: Option<Fabric>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Nvlinks {
    pub(super) active: u32,
    pub(super) present: u32,
}

/// What the driver asks for before the GPU can be used again.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Recovery {
    Nothing,
    Reset,
    Reboot,
}

pub(super) fn read_nvidia(device: &Device<'_>) -> Readings {
    let [
        remap_pending,
        retire_pending,
        remap_failed,
        action,
        reset,
        drain,
    ] = nvml_status::fields(device, FIELDS);
    let is_set = |field: Option<u64>| field.map(|value| value != 0);
    // `nvmlDeviceGpuRecoveryAction_t`. The actions that drain the GPU end with a reset too.
    let recovery = action.or(reset.max(drain)).map(|action| match action {
        0 => Recovery::Nothing,
        2 | 7 => Recovery::Reboot,
        _ => Recovery::Reset,
    });
    let hardware_slowdown = ThrottleReasons::HW_SLOWDOWN
        | ThrottleReasons::HW_THERMAL_SLOWDOWN
        | ThrottleReasons::HW_POWER_BRAKE_SLOWDOWN;
    let lanes = device
        .current_pcie_link_width()
        .ok()
        .zip(device.max_pcie_link_width().ok());

    Readings {
        ecc_errors: device
            .total_ecc_errors(MemoryError::Uncorrected, EccCounter::Volatile)
            .ok(),
        // Before Ampere, GPUs retire pages instead of remapping rows.
        is_remap_pending: is_set(remap_pending.max(retire_pending))
            .max(nvml_status::is_repair_pending(device)),
        has_remap_failed: is_set(remap_failed).max(nvml_status::has_sram_failed(device)),
        is_slowed: device
            .current_throttle_reasons()
            .ok()
            .map(|r| r.intersects(hardware_slowdown)),
        lanes: lanes.map(|(used, possible)| Lanes { used, possible }),
        nvlinks: read_nvlinks(device),
        recovery,
        fabric: nvml_status::fabric(device),
    }
}

fn read_nvlinks(device: &Device<'_>) -> Option<Nvlinks> {
    let states = (0..NVLINKS_MAX).filter_map(|link| device.link_wrapper_for(link).is_active().ok());
    let states = Vec::from_iter(states);
    (!states.is_empty()).then(|| Nvlinks {
        active: states.iter().copied().map(u32::from).sum(),
        present: states.len() as u32,
    })
}

/// Reads the sysfs directory of an AMD GPU, which wakes it.
pub(super) fn read_amd(device: &Path) -> Readings {
    // Each block that detects errors has a file, such as `umc` for memory and `xgmi_wafl` for links.
    let files = entries(&device.join("ras"));
    let blocks = files
        .iter()
        .filter(|f| file_name(f).ends_with("_err_count"));
    let errors = blocks.filter_map(|file| {
        let text = read_trimmed(file)?;
        text.lines()
            .find_map(|line| line.strip_prefix("ue:")?.trim().parse::<u64>().ok())
    });
    // Each line ends with R for a reserved page, P for a pending one, or F if reserving it failed.
    let pages = read_prefix(&device.join("ras/gpu_vram_bad_pages"), 4096);
    let pages = pages.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let has_page = |end: &str| Some(pages.as_ref()?.lines().any(|line| line.ends_with(end)));

    Readings {
        ecc_errors: errors.reduce(u64::saturating_add),
        is_remap_pending: has_page(": P"),
        has_remap_failed: has_page(": F"),
        lanes: Lanes::read(device),
        ..Readings::default()
    }
}
