//! The vitals that show whether a resource is saturated.

use crate::api::Resource;
use peermon_model::Facts;

/// The fact that holds the size of the memory.
pub(crate) const MEMORY_TOTAL: &str = "mem.total";

/// The resources, metrics, names and thresholds. A resource's signals are adjacent.
pub(crate) const SIGNALS: [(Resource, &str, &str, f64); 11] = [
    (Resource::Cpu, "cpu.busy", "CPU usage", 0.9),
    (Resource::Memory, "mem.available", "memory usage", 0.9),
    (Resource::Memory, "pressure.memory", "memory pressure", 0.1),
    (Resource::Disk, "disk.busy", "disk busy time", 0.8),
    (Resource::Disk, "pressure.io", "I/O pressure", 0.4),
    (Resource::Space, "fs.used.max", "file system usage", 0.95),
    (Resource::Network, "net.rx.rate", "inbound link usage", 0.85),
    (
        Resource::Network,
        "net.tx.rate",
        "outbound link usage",
        0.85,
    ),
    (Resource::Gpu, "gpu.busy", "GPU usage", 0.95),
    (Resource::Gpu, "gpu.mem.used", "GPU memory usage", 0.95),
    (Resource::Hypervisor, "cpu.steal", "CPU steal time", 0.1),
];

/// The size of a node's resources, where it is known.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Capacity {
    pub(crate) cpus: Option<f64>,
    /// Bytes.
    pub(crate) memory: Option<f64>,
    /// Bytes per second, over all network cards.
    pub(crate) network: Option<f64>,
}

impl Capacity {
    pub(crate) fn of(facts: &Facts) -> Capacity {
        let bits: f64 = facts
            .iter()
            .filter(|fact| fact.kind.name == "nic.{}.speed")
            .filter_map(|fact| fact.value.number())
            .sum();
        Capacity {
            cpus: facts.number("cpu.threads"),
            memory: facts.number(MEMORY_TOTAL),
            network: (bits > 0.0).then_some(bits / 8.0),
        }
    }

    /// Returns the value of a signal as the used fraction of its resource, if that is known.
    pub(crate) fn ratio(self, metric: &str, value: f64) -> Option<f64> {
        let ratio = match metric {
            "mem.available" => 1.0 - value / self.memory?,
            "net.rx.rate" | "net.tx.rate" => value / self.network?,
            _ => value,
        };
        ratio.is_finite().then_some(ratio)
    }
}
