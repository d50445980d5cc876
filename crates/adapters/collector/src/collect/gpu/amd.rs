//! AMD GPUs, read from the amdgpu driver's sysfs files.

use super::{Driver, Gpu, Identity, health, kfd};
use crate::file::read_trimmed;
use crate::root::Root;
use crate::sysfs::{entries, is_suspended, numbered_entries};
use peermon_api::gpus::AMD;
use std::path::Path;

/// AMD's PCI vendor ID.
const VENDOR: &str = "0x1002";

pub(super) struct Amd(pub(super) Root);

impl Driver for Amd {
    fn vendor(&self) -> &'static str {
        AMD
    }

    fn lacks_access(&self) -> bool {
        false
    }

    fn is_present(&self) -> bool {
        numbered_entries(&self.0.path("sys/class/drm"), "card")
            .iter()
            .map(|(_, card)| card.join("device"))
            .any(|device| is_amd(&device) && !is_integrated(&device))
    }

    fn read(&mut self) -> Result<Vec<Gpu>, String> {
        let cards = numbered_entries(&self.0.path("sys/class/drm"), "card");
        let devices = cards.iter().map(|(_, card)| card.join("device"));
        let agents = kfd::agents(&self.0);
        let driver = read_trimmed(&self.0.path("sys/module/amdgpu/version"));

        let mut gpus = Vec::new();
        for (position, device) in devices.filter(|device| is_amd(device)).enumerate() {
            if is_integrated(&device) {
                continue;
            }
            let pci = pci_address(&device);
            let agent = agents.iter().position(|a| pci.is_some() && a.pci == pci);
            let read = |file: &str| read_trimmed(&device.join(file)).filter(|t| !t.is_empty());
            let unique_id = read("unique_id").and_then(|id| u64::from_str_radix(&id, 16).ok());
            let uuid = (unique_id.filter(|id| *id != 0)).map(|id| format!("GPU-{id:016x}"));
            let identity = Identity {
                vendor: AMD,
                // A card keeps its number when another one disappears.
                position: card_number(&device).unwrap_or(position),
                model: read("product_name").or_else(|| Some(format!("AMD {}", read("device")?))),
                visible_as: (uuid.clone()).unwrap_or_else(|| agent.unwrap_or(position).to_string()),
                uuid,
                pci,
                driver: driver.clone(),
                firmware: read("vbios_version"),
            };
            gpus.push(Gpu {
                processes: agent.map(|agent| agents[agent].processes(&self.0)),
                ..read_gpu(&device, identity)
            });
        }
        Ok(gpus)
    }
}

fn is_amd(device: &Path) -> bool {
    read_trimmed(&device.join("vendor")).is_some_and(|v| v == VENDOR)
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

/// Returns whether the device is an integrated GPU, which should not be offered to jobs.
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
        problem: None,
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
        processes: None,
        health: health::read_amd(device),
    }
}
