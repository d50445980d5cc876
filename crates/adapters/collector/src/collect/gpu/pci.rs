//! What the PCI bus says about GPUs: which there are, and the lanes on their way to the CPU.

use super::{Gpu, Identity, Problem};
use peermon_faults::pci_address;
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_host::sysfs::{entries, file_name};
use std::path::Path;

const DEVICES: &str = "sys/bus/pci/devices";
/// The starts of the class codes of display controllers and accelerators.
const GPU_CLASSES: [&str; 2] = ["0x03", "0x12"];
/// The class of a card that may be there only to drive a screen.
const VGA_CLASS: &str = "0x0300";
/// The widest link. An unreachable device reads as more.
const LANES_MAX: u32 = 32;
/// Seconds after boot within which a driver may still be starting its GPUs, one after another.
const PROBE_SECONDS: f64 = 120.0;

/// The width of a PCIe link, or of the narrowest of several.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Lanes {
    pub(super) used: u32,
    pub(super) possible: u32,
}

impl Lanes {
    pub(super) fn read(device: &Path) -> Option<Lanes> {
        let lanes = |file: &str| {
            let count = read_trimmed(&device.join(file))?.parse().ok();
            count.filter(|count| (1..=LANES_MAX).contains(count))
        };
        Some(Lanes {
            used: lanes("current_link_width")?,
            possible: lanes("max_link_width")?,
        })
    }

    /// Narrows a GPU's own link to what the bridges up to the root port use and allow. A slot can have
    /// fewer lanes than its card, and a card with a bridge of its own loses lanes above that bridge.
    pub(super) fn along_path(self, root: &Root, address: Option<&str>) -> Lanes {
        let path = address.and_then(|name| root.path(DEVICES).join(name).canonicalize().ok());
        let bridges = path.iter().flat_map(|path| path.ancestors().skip(1));
        let bridges = bridges.take_while(|dir| pci_address(&file_name(dir)).is_some());
        bridges
            .filter_map(Lanes::read)
            .fold(self, |path, link| Lanes {
                used: path.used.min(link.used),
                possible: path.possible.min(link.possible),
            })
    }
}

/// A vendor's IDs on the bus and in the kernel.
pub(super) struct Vendor {
    pub(super) name: &'static str,
    pub(super) id: &'static str,
    pub(super) driver: &'static str,
}

/// Returns, as lost GPUs, those on the bus that the driver should have `listed` and has not.
///
/// A GPU that is set aside for another driver, as for a virtual machine, is not expected. Neither is an
/// unbound display card of another model, which the driver may not support.
pub(super) fn unlisted(root: &Root, vendor: &Vendor, listed: &[String]) -> Vec<Gpu> {
    let uptime = read_trimmed(&root.path("proc/uptime"));
    let uptime = uptime.and_then(|text| text.split(' ').next()?.parse::<f64>().ok());
    if uptime.is_some_and(|seconds| seconds < PROBE_SECONDS) {
        return Vec::new();
    }

    let devices = root.path(DEVICES);
    let model = |address: &str| read_trimmed(&devices.join(address).join("device"));
    let models = Vec::from_iter(listed.iter().filter_map(|address| model(address)));
    let lost = |address: String| Gpu {
        identity: Identity {
            vendor: vendor.name,
            position: usize::MAX,
            pci: Some(address),
            ..Identity::default()
        },
        problem: Some(Problem::Lost),
        ..Gpu::default()
    };

    let all = entries(&devices);
    let others = all.iter().filter(|dir| !listed.contains(&file_name(dir)));
    let expected = others.filter(|dir| is_expected(dir, vendor, &models));
    expected.map(|dir| lost(file_name(dir))).collect()
}

/// `models` has the device IDs of the GPUs that work.
fn is_expected(dir: &Path, vendor: &Vendor, models: &[String]) -> bool {
    let read = |file: &str| read_trimmed(&dir.join(file)).unwrap_or_default();
    if read("vendor") != vendor.id {
        return false;
    }
    let class = read("class");
    if !GPU_CLASSES.iter().any(|start| class.starts_with(start)) || dir.join("physfn").exists() {
        return false;
    }

    match dir.join("driver").read_link() {
        Ok(driver) => file_name(&driver) == vendor.driver,
        Err(_) if !matches!(read("driver_override").as_str(), "" | "(null)") => false,
        Err(_) => !class.starts_with(VGA_CLASS) || models.contains(&read("device")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault_tests::Machine;
    use std::os::unix::fs::symlink;

    #[test]
    fn link_is_judged_by_every_bridge_above_it() {
        let check = |port: [&str; 2], expected: [u32; 2]| {
            let machine = Machine::new();
            let bridge = "sys/devices/pci0000:00/0000:00:01.0";
            machine.write(&format!("{bridge}/current_link_width"), port[0]);
            machine.write(&format!("{bridge}/max_link_width"), port[1]);
            let gpu = format!("{bridge}/0000:01:00.0/0000:02:00.0");
            machine.write(&format!("{gpu}/vendor"), "0x1002");
            machine.write(&format!("{DEVICES}/other"), "");
            let link = machine.root.path(DEVICES).join("0000:02:00.0");
            symlink(machine.root.path(&gpu), link).expect("linked");

            let own = Lanes {
                used: 16,
                possible: 16,
            };
            let path = own.along_path(&machine.root, Some("0000:02:00.0"));
            assert_eq!([path.used, path.possible], expected);
        };
        check(["4", "4"], [4, 4]);
        check(["8", "16"], [8, 16]);
        check(["0", "0"], [16, 16]);
    }

    #[test]
    fn only_gpus_that_the_driver_should_have_are_missed() {
        let machine = Machine::new();
        for (address, class, model, driver) in [
            ("listed", "0x030000", "a", Some("nvidia")),
            ("failed", "0x030000", "b", Some("nvidia")),
            ("sibling", "0x030000", "a", None),
            ("accelerator", "0x030200", "c", None),
            ("old-card", "0x030000", "d", None),
            ("guest-s", "0x030200", "a", Some("vfio-pci")),
            ("audio", "0x040300", "e", None),
        ] {
            for (file, text) in [("vendor", "0x10de"), ("class", class), ("device", model)] {
                machine.write(&format!("{DEVICES}/{address}/{file}"), text);
            }
            if let Some(driver) = driver {
                let link = machine.root.path(DEVICES).join(address).join("driver");
                symlink(driver, link).expect("linked");
            }
        }
        let vendor = Vendor {
            name: "nvidia",
            id: "0x10de",
            driver: "nvidia",
        };
        let missed = || {
            let gpus = unlisted(&machine.root, &vendor, &["listed".into()]);
            Vec::from_iter(gpus.into_iter().filter_map(|gpu| gpu.identity.pci))
        };
        assert_eq!(missed(), ["accelerator", "failed", "sibling"]);
        machine.write("proc/uptime", "20.00 80.00");
        assert!(missed().is_empty());
    }
}
