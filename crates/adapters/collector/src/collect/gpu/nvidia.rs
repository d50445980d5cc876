//! NVIDIA GPUs, read through NVML. The library is loaded only if a driver is present.

use super::{Driver, Gpu, GpuProcess};
use crate::root::Root;
use nvml_wrapper::enum_wrappers::device::TemperatureSensor;
use nvml_wrapper::enums::device::UsedGpuMemory;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::struct_wrappers::device::ProcessInfo;
use nvml_wrapper::{Device, Nvml};
use std::collections::HashSet;
use std::ffi::OsStr;

/// The versioned name is installed with the driver. The unversioned one needs the CUDA toolkit.
const LIBRARY: &str = "libnvidia-ml.so.1";
/// Files that indicate an installed driver. `/dev/dxg` is the GPU device under WSL.
const DRIVER_FILES: [&str; 3] = ["proc/driver/nvidia/version", "dev/nvidiactl", "dev/dxg"];

pub(super) struct Nvidia {
    root: Root,
    nvml: Option<Nvml>,
}

impl Nvidia {
    pub(super) fn new(root: Root) -> Self {
        Nvidia { root, nvml: None }
    }
}

impl Driver for Nvidia {
    fn is_present(&self) -> bool {
        self.root.is_host() && DRIVER_FILES.iter().any(|m| self.root.path(m).exists())
    }

    fn read(&mut self) -> Result<Vec<Gpu>, String> {
        let library = match &self.nvml {
            Some(l) => l,
            None => {
                let opened = Nvml::builder().lib_path(OsStr::new(LIBRARY)).init();
                // A container can have the device files without the library. That is not an error.
                match opened {
                    Err(
                        NvmlError::LibloadingError(_)
                        | NvmlError::DriverNotLoaded
                        | NvmlError::LibraryNotFound,
                    ) => {
                        return Ok(Vec::new());
                    }
                    opened => self
                        .nvml
                        .insert(opened.map_err(|e| format!("{LIBRARY}: {e}"))?),
                }
            }
        };

        let result = read_all(library);
        // NVML must be reinitialised after a driver upgrade or the loss of a GPU.
        if result.is_err() {
            self.nvml = None;
        }
        result.map_err(|e| format!("{LIBRARY}: {e}"))
    }
}

fn read_all(library: &Nvml) -> Result<Vec<Gpu>, NvmlError> {
    let count = library.device_count()?;
    // A GPU that has fallen off the bus must not hide the others.
    Ok((0..count)
        .map(|i| {
            library
                .device_by_index(i)
                .map(|d| read_gpu(&d))
                .unwrap_or_default()
        })
        .collect())
}

/// Reads one GPU. MIG instances and older models support only some of the queries.
fn read_gpu(device: &Device<'_>) -> Gpu {
    let memory = device.memory_info().ok();
    let processes = [
        device.running_compute_processes(),
        device.running_graphics_processes(),
    ];
    let known = processes.iter().any(Result::is_ok);
    // A process can appear in both the compute and the graphics list.
    let mut seen = HashSet::new();
    let unique = processes
        .into_iter()
        .flatten()
        .flatten()
        .filter(|p| seen.insert(p.pid));
    let unique = unique.map(|p| convert_process(&p)).collect();

    Gpu {
        model: device.name().ok(),
        busy: device
            .utilization_rates()
            .ok()
            .map(|u| (f64::from(u.gpu) / 100.0).min(1.0)),
        memory_used: memory.as_ref().map(|m| m.used),
        memory_total: memory.as_ref().map(|m| m.total),
        celsius: device
            .temperature(TemperatureSensor::Gpu)
            .ok()
            .map(f64::from),
        watts: device
            .power_usage()
            .ok()
            .map(|milliwatts| f64::from(milliwatts) / 1e3),
        processes: known.then_some(unique),
    }
}

fn convert_process(p: &ProcessInfo) -> GpuProcess {
    let memory = match p.used_gpu_memory {
        UsedGpuMemory::Used(bytes) => Some(bytes),
        UsedGpuMemory::Unavailable => None,
    };
    GpuProcess { pid: p.pid, memory }
}
