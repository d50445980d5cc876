//! AMD GPUs, read from the amdgpu driver's sysfs files.

use super::kfd::{self, Agent};
use super::pci::{self, Vendor};
use super::readings::{self, Readings};
use super::{Driver, Gpu, Identity, Problem};
use peermon_api::gpus::AMD;
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_host::sysfs::{entries, is_suspended, numbered_entries};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const VENDOR: Vendor = Vendor {
    name: AMD,
    id: "0x1002",
    driver: "amdgpu",
};
/// Readings between comparisons with the PCI bus.
const READINGS_PER_BUS_SCAN: u32 = 30;
/// An integrated GPU with this many SIMD units, 32 compute units, is made for computing.
const INTEGRATED_SIMDS_MIN: u64 = 64;
/// An integrated GPU with no more memory than this set aside for it computes in the host's memory.
const CARVE_OUT_BYTES_MAX: u64 = 1 << 30;

pub(super) struct Amd {
    root: Root,
    /// The devices that have reported their utilisation. Others, such as virtual functions, never do.
    measured: BTreeSet<PathBuf>,
    readings_until_scan: u32,
}

impl Amd {
    pub(super) fn new(root: Root) -> Amd {
        Amd {
            root,
            measured: BTreeSet::new(),
            readings_until_scan: 0,
        }
    }

    /// Returns the directories of AMD's devices that have a card.
    fn devices(&self) -> Vec<PathBuf> {
        let cards = numbered_entries(&self.root.path("sys/class/drm"), "card");
        let devices = cards.iter().map(|(_, card)| card.join("device"));
        devices.filter(|device| is_amd(device)).collect()
    }

    fn read_card(&mut self, device: &Path, position: usize, agents: &[Agent]) -> Gpu {
        let agent = find_agent(device, agents);
        let identity = identify(&self.root, device, position, agent);
        let mut gpu = read_gpu(device, identity);
        gpu.processes = agent.map(|agent| agents[agent].processes(&self.root));
        let address = gpu.identity.pci.as_deref();
        gpu.health.lanes = gpu
            .health
            .lanes
            .map(|lanes| lanes.along_path(&self.root, address));

        let carve_out = if is_integrated(device) {
            CARVE_OUT_BYTES_MAX
        } else {
            0
        };
        if gpu.memory_total.is_some_and(|total| total <= carve_out) {
            gpu.share_host_memory(&self.root);
        }
        if gpu.busy.is_none() {
            gpu.problem = self.read_error(device).map(Problem::Failing);
        } else if !is_suspended(device) {
            self.measured.insert(device.into());
        }

        let mode = read_trimmed(&device.join("current_compute_partition"));
        if let Some(mode) = mode.filter(|mode| mode.ends_with("PX") && mode != "SPX") {
            read_partitions(&self.root, &mut gpu, &mode, agents);
        }
        gpu
    }

    /// Returns the error with which the driver refuses a reading that it used to give, as it does after
    /// a failed reset.
    fn read_error(&self, device: &Path) -> Option<String> {
        self.measured.get(device)?;
        let error = std::fs::read(device.join("gpu_busy_percent")).err()?;
        (error.kind() != ErrorKind::NotFound).then(|| format!("gpu_busy_percent: {error}"))
    }
}

impl Driver for Amd {
    fn vendor(&self) -> &'static str {
        AMD
    }

    fn lacks_access(&self) -> bool {
        false
    }

    fn is_present(&self) -> bool {
        let is_offered = |device: &PathBuf| {
            !is_integrated(device) || is_for_computing(device, &kfd::agents(&self.root))
        };
        self.devices().iter().any(is_offered)
    }

    fn read(&mut self) -> Result<Vec<Gpu>, String> {
        let devices = self.devices();
        let agents = kfd::agents(&self.root);
        let mut gpus = Vec::new();
        for (position, device) in devices.iter().enumerate() {
            if !is_integrated(device) || is_for_computing(device, &agents) {
                gpus.push(self.read_card(device, position, &agents));
            }
        }

        // The inventory keeps these as lost until the driver lists them.
        if self.readings_until_scan == 0 {
            self.readings_until_scan = READINGS_PER_BUS_SCAN;
            let addresses = devices.iter().map(|device| pci_address(device));
            if let Some(listed) = addresses.collect::<Option<Vec<_>>>() {
                gpus.extend(pci::unlisted(&self.root, &VENDOR, &listed));
            }
        }
        self.readings_until_scan -= 1;
        Ok(gpus)
    }
}

/// `agent` is its position in ROCm's order.
fn identify(root: &Root, device: &Path, position: usize, agent: Option<usize>) -> Identity {
    let read = |file: &str| read_trimmed(&device.join(file));
    let unique_id = read("unique_id").and_then(|id| u64::from_str_radix(&id, 16).ok());
    let uuid = unique_id
        .filter(|id| *id != 0)
        .map(|id| format!("GPU-{id:016x}"));
    Identity {
        vendor: AMD,
        // A card keeps its number when another one disappears.
        position: card_number(device).unwrap_or(position),
        model: read("product_name").or_else(|| Some(format!("AMD {}", read("device")?))),
        visible_as: uuid
            .clone()
            .unwrap_or_else(|| agent.unwrap_or(position).to_string()),
        uuid,
        pci: pci_address(device),
        driver: read_trimmed(&root.path("sys/module/amdgpu/version")),
        firmware: read("vbios_version"),
    }
}

fn find_agent(device: &Path, agents: &[Agent]) -> Option<usize> {
    let address = pci_address(device)?;
    agents
        .iter()
        .position(|agent| agent.pci.as_ref() == Some(&address))
}

/// Reads the partitions of a GPU in a `mode` such as `CPX`. ROCm sees each as a GPU.
fn read_partitions(root: &Root, gpu: &mut Gpu, mode: &str, agents: &[Agent]) {
    let address = gpu.identity.pci.clone();
    for (position, agent) in agents.iter().enumerate() {
        if !address.as_ref().is_some_and(|pci| agent.is_in_slot(pci)) {
            continue;
        }
        let identity = Identity {
            model: gpu
                .identity
                .model
                .as_ref()
                .map(|model| format!("{model} {mode}")),
            // The partitions of a GPU can share its unique ID.
            uuid: None,
            visible_as: position.to_string(),
            ..gpu.identity.clone()
        };
        let processes = agent.processes(root);
        let used = processes.iter().filter_map(|process| process.memory);
        let partition = Gpu {
            memory_used: Some(used.fold(0, u64::saturating_add)),
            memory_total: agent.memory,
            ..gpu.partition(identity, Some(processes))
        };
        gpu.partitions.push(partition);
    }
    if gpu.partitions.is_empty() {
        let text = format!("it is in {mode} mode, but KFD lists no partition of it");
        gpu.problem = Some(Problem::Unknown(text));
    }
}

fn is_amd(device: &Path) -> bool {
    read_trimmed(&device.join("vendor")).is_some_and(|v| v == VENDOR.id)
}

fn is_for_computing(device: &Path, agents: &[Agent]) -> bool {
    find_agent(device, agents).is_some_and(|agent| agents[agent].simds >= INTEGRATED_SIMDS_MIN)
}

/// Returns `N` for `cardN/device`.
fn card_number(device: &Path) -> Option<usize> {
    let card = device.parent()?.file_name()?.to_str()?;
    card.strip_prefix("card")?.parse().ok()
}

/// Returns the name of the directory to which `device` links.
fn pci_address(device: &Path) -> Option<String> {
    let target = std::fs::read_link(device).ok()?;
    let name = target.file_name()?.to_str()?;
    name.contains(':').then(|| name.into())
}

/// Returns whether the device is an integrated GPU. Most of those only drive a screen.
///
/// Integrated GPUs have sensors but no `power1_cap`. Virtual functions of discrete cards have no
/// sensors at all.
fn is_integrated(device: &Path) -> bool {
    entries(&device.join("hwmon"))
        .iter()
        .any(|s| s.join("temp1_input").exists() && !s.join("power1_cap").exists())
}

/// Reads one card. Missing or malformed values become `None`.
fn read_gpu(device: &Path, identity: Identity) -> Gpu {
    let read = |file: &str| read_trimmed(&device.join(file));
    let number = |file: &str| read(file)?.parse::<u64>().ok();
    let suspended = is_suspended(device);
    let sensors = if suspended {
        Vec::new()
    } else {
        entries(&device.join("hwmon"))
    };
    let sensor = |files: &[&str]| {
        let text = sensors
            .iter()
            .find_map(|s| files.iter().find_map(|f| read_trimmed(&s.join(f))))?;
        text.parse::<f64>().ok().filter(|n| n.is_finite())
    };

    Gpu {
        identity,
        busy: if suspended {
            Some(0.0)
        } else {
            number("gpu_busy_percent").map(|p| (p as f64 / 100.0).min(1.0))
        },
        memory_used: number("mem_info_vram_used"),
        memory_total: number("mem_info_vram_total"),
        // The MI300 reports only `temp2`, the junction temperature.
        celsius: sensor(&["temp1_input", "temp2_input"]).map(|t| t / 1e3),
        watts: sensor(&["power1_average", "power1_input"]).map(|p| p / 1e6),
        hertz: sensor(&["freq1_input"]),
        health: if suspended {
            Readings::default()
        } else {
            readings::read_amd(device)
        },
        ..Gpu::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault_tests::Machine;

    const CARD: &str = "sys/devices/0000:10:00.0";

    fn machine_with_card(vram_bytes: &str) -> Machine {
        let machine = Machine::new();
        machine.write(&format!("{CARD}/vendor"), VENDOR.id);
        machine.write(&format!("{CARD}/gpu_busy_percent"), "40");
        machine.write(&format!("{CARD}/mem_info_vram_total"), vram_bytes);
        machine.write("sys/class/drm/card0/dev", "226:0");
        let link = machine.root.path("sys/class/drm/card0/device");
        std::os::unix::fs::symlink(machine.root.path(CARD), link).expect("linked");
        machine
    }

    #[test]
    fn partitions_are_the_listed_devices() {
        let machine = machine_with_card("2000");
        machine.write(&format!("{CARD}/current_compute_partition"), "DPX");
        for (node, location) in [(1, 0x0500), (2, 0x1000), (3, 0x1001)] {
            for (file, text) in [
                ("gpu_id", node.to_string()),
                ("properties", format!("location_id {location}")),
                ("mem_banks/0/properties", "size_in_bytes 1000".into()),
            ] {
                machine.write(
                    &format!("sys/class/kfd/kfd/topology/nodes/{node}/{file}"),
                    &text,
                );
            }
        }
        machine.write("sys/class/kfd/kfd/proc/77/vram_3", "600");

        let gpus = Amd::new(machine.root.clone()).read().expect("no error");
        let listed = gpus.iter().flat_map(Gpu::listed).map(|gpu| {
            let memory = gpu.memory_used.zip(gpu.memory_total);
            (gpu.identity.visible_as.as_str(), gpu.busy, memory)
        });
        let expected = [
            ("1", Some(0.0), Some((0, 1000))),
            ("2", None, Some((600, 1000))),
        ];
        assert_eq!(Vec::from_iter(listed), expected);
    }

    #[test]
    fn gpu_without_memory_has_the_host_s_and_one_whose_reading_fails_is_noticed() {
        let machine = machine_with_card("0");
        machine.write("proc/meminfo", "MemTotal: 8 kB\nMemAvailable: 6 kB\n");
        let mut amd = Amd::new(machine.root.clone());
        let gpu = amd.read().expect("no error").remove(0);
        assert!(gpu.shares_host_memory);
        assert_eq!(gpu.memory_used.zip(gpu.memory_total), Some((2048, 8192)));

        let file = format!("{CARD}/gpu_busy_percent");
        std::fs::remove_file(machine.root.path(&file)).expect("removed");
        machine.write(&format!("{file}/makes-reads-fail"), "");
        let gpu = amd.read().expect("no error").remove(0);
        assert!(matches!(gpu.problem, Some(Problem::Failing(_))));
    }
}
