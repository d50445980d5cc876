//! The view that ROCm has of AMD GPUs, from the files of its kernel driver, KFD.

use super::GpuProcess;
use crate::file::read_trimmed;
use crate::limits::GPU_PROCESSES_MAX;
use crate::root::Root;
use crate::sysfs::{entries, numbered_entries};
use std::path::Path;

const DIRECTORY: &str = "sys/class/kfd/kfd";

/// A GPU that ROCm can use.
pub(super) struct Agent {
    /// The PCI address.
    pub(super) pci: Option<String>,
    /// The number in the names of its files of each process.
    id: String,
}

/// Returns the GPUs in ROCm's order, which includes integrated ones. CPUs have the ID 0.
pub(super) fn agents(root: &Root) -> Vec<Agent> {
    let nodes = numbered_entries(&root.path(DIRECTORY).join("topology/nodes"), "");
    let agent = |node: &Path| {
        let id = read_trimmed(&node.join("gpu_id")).filter(|id| id != "0")?;
        let pci = pci_address(&node.join("properties"));
        Some(Agent { pci, id })
    };
    nodes.iter().filter_map(|(_, node)| agent(node)).collect()
}

fn pci_address(properties: &Path) -> Option<String> {
    let text = read_trimmed(properties)?;
    let property = |name: &str| {
        let value = text.lines().find_map(|line| line.strip_prefix(name))?;
        value.trim().parse::<u32>().ok()
    };
    let location = property("location_id ")?;
    Some(format!(
        "{:04x}:{:02x}:{:02x}.{}",
        property("domain ").unwrap_or(0),
        location >> 8,
        (location >> 3) & 0x1f,
        location & 7
    ))
}

impl Agent {
    /// Returns the processes that have memory on the GPU.
    pub(super) fn processes(&self, root: &Root) -> Vec<GpuProcess> {
        let process = |directory: &Path| {
            let memory = read_trimmed(&directory.join(format!("vram_{}", self.id)))?;
            Some(GpuProcess {
                pid: directory.file_name()?.to_str()?.parse().ok()?,
                memory: Some(memory.parse::<u64>().ok().filter(|bytes| *bytes > 0)?),
                is_compute: true,
            })
        };
        let all = entries(&root.path(DIRECTORY).join("proc"));
        let users = all.iter().filter_map(|directory| process(directory));
        users.take(GPU_PROCESSES_MAX).collect()
    }
}
