//! The calls of NVML that `nvml-wrapper` loads but does not wrap, or not safely for every driver. The structures are those of `nvml.h`.

use nvml_wrapper::Device;

const SUCCESS: u32 = 0;
const NOT_SUPPORTED: u32 = 3;

/// A GPU's registration with the NVLink fabric, without which CUDA does not start.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Fabric {
    Ready,
    /// The fabric manager has not registered it yet.
    Waiting,
    /// With the evidence.
    Failed(String),
}

/// `nvmlGpuFabricInfo_t`
#[derive(Default)]
#[repr(C)]
struct FabricInfo {
    cluster: [u8; 16],
    status: u32,
    clique: u32,
    state: u8,
}

/// `nvmlGpuFabricInfo_v2_t`
#[derive(Default)]
#[repr(C)]
struct FabricInfoV2 {
    version: u32,
    info: FabricInfo,
    health_mask: u32,
}

/// `nvmlRepairStatus_v1_t`
#[derive(Default)]
#[repr(C)]
struct RepairStatus {
    version: u32,
    is_channel_pending: u32,
    is_tpc_pending: u32,
}

/// `nvmlEccSramErrorStatus_v1_t`
#[derive(Default)]
#[repr(C)]
struct SramStatus {
    version: u32,
    counts: [u64; 11],
    is_threshold_exceeded: u32,
}

/// `nvmlMemory_t`
#[derive(Default)]
#[repr(C)]
struct Memory {
    total: u64,
    free: u64,
    used: u64,
}

/// `nvmlFieldValue_t`
#[derive(Clone, Default)]
#[repr(C, align(8))]
struct FieldValue {
    id: u32,
    scope: u32,
    time: i64,
    latency: i64,
    kind: u32,
    status: u32,
    /// A union of the types that `kind` names.
    value: [u8; 8],
}

/// Calls the function `$name` for a device with a pointer to `$out`, after `$count` if that is given. Returns whether it
/// succeeded.
macro_rules! call {
    ($device:expr, $name:ident, $out:expr $(, $count:expr)?) => {
        $device.nvml().lib().$name.as_ref().is_ok_and(|function| {
            let out = std::ptr::from_mut($out).cast();
            // SAFETY: The handle is valid while the device is. `out` has the layout that the function
            // writes, which for a versioned structure is the one that its first field names.
            #[allow(unsafe_code)]
            let result = unsafe { function($device.handle(), $($count,)? out) };
            result == SUCCESS
        })
    };
}

/// Returns `None` for a GPU that is not part of a fabric.
pub(super) fn fabric(device: &Device<'_>) -> Option<Fabric> {
    let mut found = FabricInfoV2 {
        version: version::<FabricInfoV2>(2),
        ..FabricInfoV2::default()
    };
    let is_known = call!(device, nvmlDeviceGetGpuFabricInfoV, &mut found)
        || call!(device, nvmlDeviceGetGpuFabricInfo, &mut found.info);
    is_known.then(|| judge_fabric(&found))?
}

/// Returns whether a memory channel or a processing cluster waits for a reset to be replaced.
pub(super) fn is_repair_pending(device: &Device<'_>) -> Option<bool> {
    let mut status = RepairStatus {
        version: version::<RepairStatus>(1),
        ..RepairStatus::default()
    };
    let is_known = call!(device, nvmlDeviceGetRepairStatus, &mut status);
    is_known.then_some(status.is_channel_pending != 0 || status.is_tpc_pending != 0)
}

/// Returns whether the GPU's caches have had so many errors that NVIDIA replaces it.
pub(super) fn has_sram_failed(device: &Device<'_>) -> Option<bool> {
    let mut status = SramStatus {
        version: version::<SramStatus>(1),
        ..SramStatus::default()
    };
    let is_known = call!(device, nvmlDeviceGetSramEccErrorStatus, &mut status);
    is_known.then_some(status.is_threshold_exceeded != 0)
}

/// Returns the bytes in use and all bytes, as the first version of the call reports them.
pub(super) fn memory(device: &Device<'_>) -> Option<(u64, u64)> {
    let mut memory = Memory::default();
    let is_known = call!(device, nvmlDeviceGetMemoryInfo, &mut memory);
    is_known.then_some((memory.used, memory.total))
}

/// Returns the unsigned fields with these IDs.
pub(super) fn fields<const N: usize>(device: &Device<'_>, ids: [u32; N]) -> [Option<u64>; N] {
    // Driver 595.91.07 writes one entry more than it is asked for.
    let mut fields = vec![FieldValue::default(); N + 1];
    for (field, id) in fields.iter_mut().zip(ids) {
        field.id = id;
    }
    let count = N as i32;
    let is_known = call!(device, nvmlDeviceGetFieldValues, &mut fields[..], count);
    std::array::from_fn(|index| {
        let field = Some(&fields[index]).filter(|field| is_known && field.status == SUCCESS)?;
        // `nvmlValueType_t`
        match field.kind {
            1 => Some(u32::from_ne_bytes(*field.value.first_chunk()?).into()),
            2 | 3 => Some(u64::from_ne_bytes(field.value)),
            _ => None,
        }
    })
}

/// `NVML_STRUCT_VERSION`
fn version<T>(number: u32) -> u32 {
    size_of::<T>() as u32 | number << 24
}

fn judge_fabric(found: &FabricInfoV2) -> Option<Fabric> {
    let mask = found.health_mask;
    let is_route_unhealthy = mask >> 4 & 0x3 == 1;
    let is_misconfigured = mask >> 8 & 0xf > 1;
    Some(match (found.info.state, found.info.status) {
        (1 | 2, _) => Fabric::Waiting,
        (3, SUCCESS) if is_route_unhealthy || is_misconfigured => {
            Fabric::Failed(format!("the fabric's health mask is {mask:#x}"))
        }
        (3, SUCCESS) => Fabric::Ready,
        (3, error) if error != NOT_SUPPORTED => {
            Fabric::Failed(format!("its registration ended with error {error}"))
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structures_have_the_sizes_that_nvml_checks() {
        let sizes = [
            size_of::<FabricInfoV2>(),
            size_of::<RepairStatus>(),
            size_of::<SramStatus>(),
            size_of::<FieldValue>(),
        ];
        assert_eq!(sizes, [36, 12, 104, 40]);
    }
}
