//! NVIDIA GPUs, read through NVML. The library is loaded only if a driver is present.

use super::activity::{self, Library, Samples};
use super::nvml_status::{self, Fabric};
use super::pci::{self, Vendor};
use super::readings::{self, Recovery};
use super::{Driver, Gpu, GpuProcess, Identity, Problem};
use nvml_wrapper::enum_wrappers::device::{Clock, ComputeMode, TemperatureSensor};
use nvml_wrapper::enums::device::UsedGpuMemory;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::struct_wrappers::device::ProcessInfo;
use nvml_wrapper::{Device, Nvml};
use peermon_api::gpus::NVIDIA;
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::ErrorKind;

/// The versioned name is installed with the driver. The unversioned one needs the CUDA toolkit.
const LIBRARY: &str = "libnvidia-ml.so.1";
/// Files that indicate an installed driver. `/dev/dxg` is the GPU device under WSL.
const DRIVER_FILES: [&str; 3] = ["proc/driver/nvidia/version", "dev/nvidiactl", "dev/dxg"];
/// While a GPU is lost, NVML is initialised again after this many readings, to see if it is back.
const READINGS_BEFORE_RETRY: u32 = 30;
/// Readings between comparisons with the PCI bus.
const READINGS_PER_BUS_SCAN: u32 = 30;
/// The driver's directory for each GPU that it has bound.
const PROC_GPUS: &str = "proc/driver/nvidia/gpus";
const VENDOR: Vendor = Vendor {
    name: NVIDIA,
    id: "0x10de",
    driver: "nvidia",
};

pub(super) struct Nvidia {
    root: Root,
    nvml: Option<Library>,
    readings_with_loss: u32,
    lacks_access: bool,
    /// The GPUs on the bus that NVML did not list at the last scan.
    unlisted: Vec<Gpu>,
    readings_until_scan: u32,
}

impl Nvidia {
    pub(super) fn new(root: Root) -> Self {
        Nvidia {
            root,
            nvml: None,
            readings_with_loss: 0,
            lacks_access: false,
            unlisted: Vec::new(),
            readings_until_scan: 0,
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

    /// Appends the GPUs that are on the bus and that NVML should have listed.
    fn add_unlisted(&mut self, gpus: &mut Vec<Gpu>) {
        // A GPU without an address could be any of them.
        let addresses = gpus.iter().map(|gpu| gpu.identity.pci.clone());
        let Some(listed) = addresses.collect::<Option<Vec<_>>>() else {
            return;
        };
        if self.readings_until_scan == 0 {
            self.readings_until_scan = READINGS_PER_BUS_SCAN;
            self.unlisted = pci::unlisted(&self.root, &VENDOR, &listed);
            self.unlisted.retain(|gpu| !is_hidden(&self.root, gpu));
        }
        self.readings_until_scan -= 1;

        self.unlisted.retain(|gpu| {
            gpu.identity
                .pci
                .as_ref()
                .is_some_and(|pci| !listed.contains(pci))
        });
        gpus.extend_from_slice(&self.unlisted);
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
        let library = match &mut self.nvml {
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
                    opened => {
                        let nvml = opened.map_err(|e| format!("{LIBRARY}: {e}"))?;
                        self.nvml.insert(Library::from(nvml))
                    }
                }
            }
        };

        let mut result =
            library.with_dependent_mut(|nvml, samples| read_all(nvml, samples, &self.root));
        if let Ok(gpus) = &mut result {
            self.add_unlisted(gpus);
        }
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

/// Returns whether NVML leaves a GPU out because the driver excludes it, or because the daemon's
/// container or cgroup was not given it.
fn is_hidden(root: &Root, gpu: &Gpu) -> bool {
    let address = gpu.identity.pci.as_deref().unwrap_or_default();
    let Some(text) = read_trimmed(&root.path(&format!("{PROC_GPUS}/{address}/information"))) else {
        let driver = root.path(&format!("sys/bus/pci/devices/{address}/driver"));
        return driver.exists() && root.path(PROC_GPUS).exists();
    };
    let field = |name: &str| Some(text.lines().find_map(|l| l.strip_prefix(name))?.trim());
    let is_denied = |minor: &str| {
        let error = File::open(root.path(&format!("dev/nvidia{minor}"))).err();
        error.is_some_and(|e| matches!(e.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied))
    };
    field("GPU Excluded:") == Some("Yes") || field("Device Minor:").is_some_and(is_denied)
}

fn read_all<'a>(
    library: &'a Nvml,
    samples: &mut Samples<'a>,
    root: &Root,
) -> Result<Vec<Gpu>, NvmlError> {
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
            Ok(device) => {
                let mut gpu = read_gpu(root, &device, identify(&device, identity));
                let mut processes = gpu.processes.iter().flatten();
                let is_used = gpu.busy > Some(0.0) || processes.any(|found| found.is_compute);
                gpu.activity = samples.read(&device, index as usize, is_used);
                gpu
            }
            // Many drivers report a GPU that has fallen off the bus as an unknown error.
            Err(NvmlError::Unknown) => unreadable(identity, &NvmlError::GpuLost),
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
    let mut gpu = Gpu {
        identity,
        ..Gpu::default()
    };
    let text = format!("NVML: {error}");
    gpu.problem = Some(match error {
        NvmlError::GpuLost => Problem::Lost,
        NvmlError::ResetRequired => {
            gpu.health.recovery = Some(Recovery::Reset);
            Problem::Unknown(text)
        }
        error if is_failure(error) => Problem::Failing(text),
        _ => Problem::Unknown(text),
    });
    gpu
}

/// Returns whether an error is about the GPU, and not about what its model, the library or this process
/// can do.
fn is_failure(error: &NvmlError) -> bool {
    matches!(
        error,
        NvmlError::GpuLost
            | NvmlError::ResetRequired
            | NvmlError::Unknown
            | NvmlError::Timeout
            | NvmlError::IrqIssue
            | NvmlError::InsufficientPower
            | NvmlError::CorruptedInfoROM
    )
}

/// Reads one physical GPU. Older models, and GPUs with MIG, support only some of the queries.
fn read_gpu(root: &Root, device: &Device<'_>, identity: Identity) -> Gpu {
    let memory = read_memory(device);
    let utilisation = device.utilization_rates();
    let celsius = device.temperature(TemperatureSensor::Gpu);
    let milliwatts = device.power_usage();

    // Some sound GPUs have one sensor that always fails.
    let sensor_error = celsius.as_ref().err().filter(|error| is_failure(error));
    let sensor_error = sensor_error.and(milliwatts.as_ref().err());
    let errors = [
        memory.as_ref().err(),
        utilisation.as_ref().err(),
        sensor_error,
    ];
    if let Some(error) = errors.into_iter().flatten().find(|error| is_failure(error)) {
        return unreadable(identity, error);
    }

    let mode = device.compute_mode();
    let mut gpu = Gpu {
        identity,
        busy: utilisation
            .ok()
            .map(|u| (f64::from(u.gpu) / 100.0).min(1.0)),
        is_exclusive: matches!(mode, Ok(ComputeMode::ExclusiveProcess)),
        memory_used: memory.as_ref().ok().map(|(used, _)| *used),
        memory_total: memory.as_ref().ok().map(|(_, total)| *total),
        celsius: celsius.ok().map(f64::from),
        watts: milliwatts
            .ok()
            .map(|milliwatts| f64::from(milliwatts) / 1e3),
        hertz: device
            .clock_info(Clock::SM)
            .ok()
            .map(|megahertz| f64::from(megahertz) * 1e6),
        processes: read_processes(device),
        health: readings::read_nvidia(device),
        ..Gpu::default()
    };
    let address = gpu.identity.pci.as_deref();
    gpu.health.lanes = gpu
        .health
        .lanes
        .map(|lanes| lanes.along_path(root, address));
    activity::read_processes(device, gpu.processes.as_deref_mut().unwrap_or_default());
    gpu.problem = obstacle(mode.ok(), &gpu).map(|text| Problem::Unknown(text.into()));

    if device.mig_mode().is_ok_and(|mode| mode.current != 0) {
        read_instances(device, &mut gpu);
    } else if matches!(memory, Err(NvmlError::NotSupported)) {
        gpu.share_host_memory(root);
    }
    gpu
}

/// Returns the bytes in use, and all bytes.
fn read_memory(device: &Device<'_>) -> Result<(u64, u64), NvmlError> {
    match device.memory_info() {
        // Drivers before 510 have only the first version of the call.
        Err(error @ NvmlError::FailedToLoadSymbol(_)) => nvml_status::memory(device).ok_or(error),
        result => result.map(|memory| (memory.used, memory.total)),
    }
}

/// Returns why CUDA cannot use a GPU that may well be sound.
fn obstacle(mode: Option<ComputeMode>, gpu: &Gpu) -> Option<&'static str> {
    if gpu.health.fabric == Some(Fabric::Waiting) {
        return Some("it is waiting for the NVLink fabric manager");
    }
    let is_prohibited = mode == Some(ComputeMode::Prohibited);
    is_prohibited.then_some("its compute mode is Prohibited")
}

/// Reads the MIG instances of a GPU. CUDA can use nothing else of it.
fn read_instances(device: &Device<'_>, gpu: &mut Gpu) {
    // MIG turns NVLink off.
    gpu.health.nvlinks = None;
    let slots = 0..device.mig_device_count().unwrap_or(0);
    let instances =
        slots.filter_map(|slot| read_instance(&device.mig_device_by_index(slot).ok()?, gpu));
    gpu.partitions = instances.collect();
    if gpu.partitions.is_empty() {
        let text = "MIG is enabled, but it has no instance that the daemon can read";
        gpu.problem = Some(Problem::Unknown(text.into()));
    }
}

fn read_instance(instance: &Device<'_>, parent: &Gpu) -> Option<Gpu> {
    let uuid = instance.uuid().ok()?;
    let identity = Identity {
        // It ends with the profile, such as `MIG 1g.10gb`.
        model: instance.name().ok().or(parent.identity.model.clone()),
        visible_as: uuid.clone(),
        uuid: Some(uuid),
        ..parent.identity.clone()
    };
    let memory = instance.memory_info().ok();
    Some(Gpu {
        memory_used: memory.as_ref().map(|m| m.used),
        memory_total: memory.as_ref().map(|m| m.total),
        ..parent.partition(identity, read_processes(instance))
    })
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
        busy: None,
        is_compute,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault_tests::Machine;
    use std::process::Command;

    /// Reads GPUs from the stand-in for NVML, which takes one line for each.
    fn read(lines: &str) -> Vec<Gpu> {
        read_with(&[], lines)
    }

    /// Compiles it with these flags, and returns its second reading.
    fn read_with(flags: &[&str], lines: &str) -> Vec<Gpu> {
        let machine = Machine::new();
        machine.write("state", lines);
        machine.write("proc/meminfo", "MemTotal: 8 kB\nMemAvailable: 6 kB\n");
        let library = machine.root.path(LIBRARY);
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../testdata/nvml/nvml.c");
        let state = format!("-DSTATE_FILE={:?}", machine.root.path("state"));
        let mut compiler = Command::new("cc");
        compiler.args(flags);
        compiler.args(["-shared", "-fPIC", &state, source, "-o"]);
        assert!(compiler.arg(&library).status().expect("cc").success());

        let nvml = Nvml::builder().lib_path(library.as_os_str()).init();
        let nvml = nvml.expect("loaded");
        let mut samples = Samples::default();
        read_all(&nvml, &mut samples, &machine.root).expect("no error");
        read_all(&nvml, &mut samples, &machine.root).expect("no error")
    }

    #[test]
    fn activity_is_read_of_gpus_in_use_and_of_each_process() {
        let gpus = read(
            "busy=100 sm=1 tensor=0 dram=25\nsm=50\nbusy=90\n\
             busy=80 mode=3 process=7:100:60 process=8:200:0\n",
        );
        let spinning = activity::Activity {
            sm: Some(0.01),
            tensor: Some(0.0),
            memory: Some(0.25),
        };
        assert_eq!(gpus[0].activity, spinning);
        assert_eq!([gpus[1].activity.sm, gpus[2].activity.sm], [None, None]);

        let processes = gpus[3].processes.iter().flatten();
        let processes = Vec::from_iter(processes.map(|p| (p.pid, p.memory, p.busy)));
        let expected = [
            (7, Some(100 << 20), Some(0.6)),
            (8, Some(200 << 20), Some(0.0)),
        ];
        assert_eq!(processes, expected);
        assert!(gpus[3].is_exclusive && !gpus[0].is_exclusive);
    }

    #[test]
    fn old_driver_reports_memory_and_system_reboot_is_a_reboot() {
        let gpus = read_with(&["-DOLD_DRIVER"], "used=1024 recovery=7\n");
        assert_eq!(gpus[0].memory_used, Some(1 << 30));
        assert_eq!(gpus[0].health.recovery, Some(Recovery::Reboot));
    }

    #[test]
    fn states_in_which_a_gpu_cannot_be_used_are_read() {
        let gpus = read("fabric=3\nerror=16\nrecovery=2\nerror=999\nfabric=2\n");
        assert_eq!(gpus[0].problem, None);
        assert_eq!(gpus[0].health.fabric, Some(Fabric::Ready));
        assert_eq!(gpus[1].health.recovery, Some(Recovery::Reset));
        assert_eq!(gpus[2].health.recovery, Some(Recovery::Reboot));
        assert!(matches!(gpus[3].problem, Some(Problem::Failing(_))));
        assert!(matches!(gpus[4].problem, Some(Problem::Unknown(_))));
    }

    #[test]
    fn mig_instances_and_shared_memory_are_read() {
        let gpus = read("mig=2 pid=77\nmig=0\nshared=1\n");
        let instances = gpus[0].listed().iter().map(|instance| {
            let name = &instance.identity.visible_as[..12];
            (name, instance.memory_total, instance.busy)
        });
        let expected = [
            ("MIG-00000001", Some(10 << 30), None),
            ("MIG-00000002", Some(10 << 30), Some(0.0)),
        ];
        assert_eq!(Vec::from_iter(instances), expected);
        assert!(matches!(gpus[1].problem, Some(Problem::Unknown(_))));
        assert!(gpus[2].shares_host_memory && gpus[2].memory_total == Some(8192));
    }
}
