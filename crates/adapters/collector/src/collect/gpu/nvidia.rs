//! NVIDIA GPUs, read through NVML. The library is loaded only if a driver is present.

use super::{Driver, Gpu, GpuProcess, Identity, Problem, health};
use crate::root::Root;
use nvml_wrapper::enum_wrappers::device::{Clock, TemperatureSensor};
use nvml_wrapper::enums::device::UsedGpuMemory;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::struct_wrappers::device::ProcessInfo;
use nvml_wrapper::{Device, Nvml};
use peermon_api::gpus::NVIDIA;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::File;

/// The versioned name is installed with the driver. The unversioned one needs the CUDA toolkit.
const LIBRARY: &str = "libnvidia-ml.so.1";
/// Files that indicate an installed driver. `/dev/dxg` is the GPU device under WSL.
const DRIVER_FILES: [&str; 3] = ["proc/driver/nvidia/version", "dev/nvidiactl", "dev/dxg"];
/// While a GPU is lost, NVML is initialised again after this many readings, to see if it is back.
const READINGS_BEFORE_RETRY: u32 = 30;

pub(super) struct Nvidia {
    root: Root,
    nvml: Option<Nvml>,
    readings_with_loss: u32,
    lacks_access: bool,
}

impl Nvidia {
    pub(super) fn new(root: Root) -> Self {
        Nvidia {
            root,
            nvml: None,
            readings_with_loss: 0,
            lacks_access: false,
        }
    }

    /// Returns whether NVML failed to start because of what this process may use.
    fn is_denied(&self, error: &NvmlError) -> bool {
        // NVML reports a device that a cgroup denies as an unknown error.
        let control = self.root.path("dev/nvidiactl");
        matches!(error, NvmlError::NoPermission | NvmlError::OperatingSystem)
            || File::options()
                .read(true)
                .write(true)
                .open(control)
                .is_err()
    }
}

impl Driver for Nvidia {
    fn vendor(&self) -> &'static str {
        NVIDIA
    }

    fn lacks_access(&self) -> bool {
        self.lacks_access
    }

    fn is_present(&self) -> bool {
        self.root.is_host() && DRIVER_FILES.iter().any(|m| self.root.path(m).exists())
    }

    fn read(&mut self) -> Result<Vec<Gpu>, String> {
        let library = match &self.nvml {
            Some(l) => l,
            None => {
                let opened = Nvml::builder().lib_path(OsStr::new(LIBRARY)).init();
                self.lacks_access = opened.as_ref().is_err_and(|e| self.is_denied(e));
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
        let mut gpus = result.iter().flatten();
        self.readings_with_loss += u32::from(gpus.any(|gpu| gpu.problem == Some(Problem::Lost)));
        // NVML must be reinitialised after a driver upgrade or the loss of a GPU.
        if result.is_err() || self.readings_with_loss >= READINGS_BEFORE_RETRY {
            self.nvml = None;
            self.readings_with_loss = 0;
        }
        result.map_err(|e| format!("{LIBRARY}: {e}"))
    }
}

fn read_all(library: &Nvml) -> Result<Vec<Gpu>, NvmlError> {
    let count = match library.device_count() {
        Err(NvmlError::GpuLost) => 0,
        count => count?,
    };
    let driver = library.sys_driver_version().ok();
    let read = |index: u32| {
        let identity = Identity {
            vendor: NVIDIA,
            position: index as usize,
            visible_as: index.to_string(),
            driver: driver.clone(),
            ..Identity::default()
        };
        // A GPU that has fallen off the bus must not hide the others.
        match library.device_by_index(index) {
            Ok(device) => read_gpu(&device, identify(&device, identity)),
            Err(error) => unreadable(identity, &error),
        }
    };
    Ok((0..count).map(read).collect())
}

fn identify(device: &Device<'_>, identity: Identity) -> Identity {
    let uuid = device.uuid().ok().filter(|uuid| !uuid.is_empty());
    let pci = device.pci_info().ok();
    Identity {
        model: device.name().ok(),
        // CUDA's indices differ from NVML's, and change when a GPU is lost.
        visible_as: uuid.clone().unwrap_or(identity.visible_as),
        uuid,
        pci: pci.and_then(|pci| kernel_address(&pci.bus_id)),
        firmware: device.vbios_version().ok(),
        ..identity
    }
}

/// Converts an address such as `00000000:3B:00.0` to `0000:3b:00.0`.
fn kernel_address(bus_id: &str) -> Option<String> {
    let (domain, rest) = bus_id.split_once(':')?;
    let domain = u32::from_str_radix(domain, 16).ok()?;
    Some(format!("{domain:04x}:{}", rest.to_ascii_lowercase()))
}

fn unreadable(identity: Identity, error: &NvmlError) -> Gpu {
    let problem = match error {
        // Many drivers report a GPU that has fallen off the bus as an unknown error.
        NvmlError::GpuLost | NvmlError::Unknown => Problem::Lost,
        error => Problem::Unknown(error.to_string()),
    };
    Gpu {
        identity,
        problem: Some(problem),
        ..Gpu::default()
    }
}

/// Reads one GPU. MIG instances and older models support only some of the queries.
fn read_gpu(device: &Device<'_>, identity: Identity) -> Gpu {
    let memory = device.memory_info();
    let utilisation = device.utilization_rates();
    for error in [memory.as_ref().err(), utilisation.as_ref().err()] {
        if let Some(error @ (NvmlError::GpuLost | NvmlError::ResetRequired)) = error {
            return unreadable(identity, error);
        }
    }

    let memory = memory.ok();
    Gpu {
        identity,
        problem: None,
        busy: (utilisation.ok()).map(|u| (f64::from(u.gpu) / 100.0).min(1.0)),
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
        hertz: (device.clock_info(Clock::SM).ok()).map(|megahertz| f64::from(megahertz) * 1e6),
        processes: read_processes(device),
        health: health::read_nvidia(device),
    }
}

fn read_processes(device: &Device<'_>) -> Option<Vec<GpuProcess>> {
    let compute = device.running_compute_processes().ok();
    let graphics = device.running_graphics_processes().ok();
    if compute.is_none() && graphics.is_none() {
        return None;
    }

    let compute = compute.iter().flatten().map(|p| convert_process(p, true));
    let graphics = graphics.iter().flatten().map(|p| convert_process(p, false));
    // A process can appear in both lists.
    let mut seen = HashSet::new();
    let unique = compute.chain(graphics).filter(|p| seen.insert(p.pid));
    Some(unique.collect())
}

fn convert_process(process: &ProcessInfo, is_compute: bool) -> GpuProcess {
    let memory = match process.used_gpu_memory {
        UsedGpuMemory::Used(bytes) => Some(bytes),
        UsedGpuMemory::Unavailable => None,
    };
    GpuProcess {
        pid: process.pid,
        memory,
        is_compute,
    }
}
