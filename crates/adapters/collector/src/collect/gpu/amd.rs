//! AMD GPUs, read from the amdgpu driver's sysfs files.

use super::{Driver, Gpu};
use crate::file::read_trimmed;
use crate::root::Root;
use crate::sysfs::{entries, is_suspended, numbered_entries};
use std::path::Path;

/// AMD's PCI vendor ID.
const VENDOR: &str = "0x1002";

pub(super) struct Amd(pub(super) Root);

impl Driver for Amd {
    fn is_present(&self) -> bool {
        numbered_entries(&self.0.path("sys/class/drm"), "card")
            .iter()
            .any(|(_, card)| is_amd(card))
    }

    fn read(&mut self) -> Result<Vec<Gpu>, String> {
        let cards = numbered_entries(&self.0.path("sys/class/drm"), "card");
        Ok(cards
            .iter()
            .filter(|(_, card)| is_amd(card))
            .map(|(_, card)| read_gpu(&card.join("device")))
            .collect())
    }
}

fn is_amd(card: &Path) -> bool {
    read_trimmed(&card.join("device/vendor")).is_some_and(|v| v == VENDOR)
        && !is_integrated(&card.join("device"))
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
fn read_gpu(device: &Path) -> Gpu {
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

    let model = read("product_name").or_else(|| Some(format!("AMD {}", read("device")?)));
    Gpu {
        model,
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
        processes: None,
    }
}
