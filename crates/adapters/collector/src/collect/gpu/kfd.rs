//! The view that ROCm has of AMD GPUs, from the files of its kernel driver, KFD.

use super::GpuProcess;
use crate::limits::GPU_PROCESSES_MAX;
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_host::sysfs::{entries, numbered_entries};
use std::path::Path;

const DIRECTORY: &str = "sys/class/kfd/kfd";

/// A GPU, or a partition of one, that ROCm can use.
pub(super) struct Agent {
    /// The PCI address. Partitions have their number in the place of the function.
    pub(super) pci: Option<String>,
    /// The number in the names of its files of each process.
    id: String,
    /// The number of SIMD units. A compute unit has two or four.
    pub(super) simds: u64,
    /// Its memory in bytes.
    pub(super) memory: Option<u64>,
}

/// Returns the GPUs in ROCm's order, which includes integrated ones. CPUs have the ID 0.
pub(super) fn agents(root: &Root) -> Vec<Agent> {
    let nodes = numbered_entries(&root.path(DIRECTORY).join("topology/nodes"), "");
    let agent = |node: &Path| {
        let id = read_trimmed(&node.join("gpu_id")).filter(|id| id != "0")?;
        let properties = read_trimmed(&node.join("properties")).unwrap_or_default();
        let bank = read_trimmed(&node.join("mem_banks/0/properties")).unwrap_or_default();
        Some(Agent {
            pci: pci_address(&properties),
            id,
            simds: property(&properties, "simd_count ").unwrap_or(0),
            memory: property(&bank, "size_in_bytes "),
        })
    };
    nodes.iter().filter_map(|(_, node)| agent(node)).collect()
}

fn property(properties: &str, name: &str) -> Option<u64> {
    let value = properties
        .lines()
        .find_map(|line| line.strip_prefix(name))?;
    value.trim().parse().ok()
}

fn pci_address(properties: &str) -> Option<String> {
    let location = property(properties, "location_id ")?;
    Some(format!(
        "{:04x}:{:02x}:{:02x}.{}",
        property(properties, "domain ").unwrap_or(0),
        location >> 8,
        (location >> 3) & 0x1f,
        location & 7
    ))
}

impl Agent {
    /// Returns whether it is in the slot of the PCI `address`, whatever their functions.
    pub(super) fn is_in_slot(&self, address: &str) -> bool {
        let slot = address.split_inclusive('.').next().unwrap_or_default();
        self.pci.as_ref().is_some_and(|own| own.starts_with(slot))
    }

    /// Returns the processes that have memory on the GPU.
    pub(super) fn processes(&self, root: &Root) -> Vec<GpuProcess> {
        let process = |directory: &Path| {
            let memory = read_trimmed(&directory.join(format!("vram_{}", self.id)))?;
            Some(GpuProcess {
                pid: directory.file_name()?.to_str()?.parse().ok()?,
                memory: Some(memory.parse::<u64>().ok().filter(|bytes| *bytes > 0)?),
                busy: None,
                is_compute: true,
            })
        };
        let all = entries(&root.path(DIRECTORY).join("proc"));
        let users = all.iter().filter_map(|directory| process(directory));
        users.take(GPU_PROCESSES_MAX).collect()
    }
}
