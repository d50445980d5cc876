//! Finds the devices and memory that a machine has had and has lost, also across a reboot.

use super::{Collector, Round, Setup};
use peermon_faults::kinds::{
    DRIVE_MISSING, DRIVE_OFFLINE, GPU_MISSING, MEMORY_MISSING, PCIE_MISSING,
};
use peermon_faults::{Fault, Faults, Inventory, Item, drives};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::{read_prefix, read_trimmed};
use peermon_host::procfs::meminfo_bytes;
use peermon_host::sysfs::{entries, file_name, numbered_entries};
use peermon_model::{Instant, Metric, Sample};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

pub(crate) static METRICS: &[&Metric] = &[];

const GPU: &str = "GPU";
const NVME: &str = "NVMe drive";
const DISK: &str = "disk";
/// The time after boot in which the kernel may still be finding a device of these classes.
const PROBE_TIMES: [(&str, Duration); 2] = [
    (NVME, Duration::from_secs(30)),
    (DISK, Duration::from_mins(2)),
];
/// The starts of the PCI class codes that are tracked. NVMe drives are tracked by serial number.
const PCI_CLASSES: [(&str, &str); 7] = [
    ("0x03", GPU),
    ("0x12", GPU),
    ("0x0200", "network adapter"),
    ("0x0207", "network adapter"),
    ("0x0c04", "storage controller"),
    ("0x0104", "storage controller"),
    ("0x0107", "storage controller"),
];
/// Virtio, Amazon, Google, Microsoft and VMware, whose devices are attached and detached at will.
const VIRTUAL_VENDORS: [&str; 5] = ["0x1af4", "0x1d0f", "0x1ae0", "0x1414", "0x15ad"];
const NVIDIA: &str = "0x10de";
/// One module of 48 is 2% of the memory. Another kernel can reserve a few hundred MiB more.
const MEMORY_LOSS_RATIO: f64 = 0.015;
const MEMORY_LOSS_BYTES: u64 = 400 << 20;

struct Scanner {
    root: Root,
    faults: Faults,
    /// What is at each PCI address, or `None` if it is not tracked. It is read only once.
    pci: BTreeMap<String, Option<Item>>,
}

pub(crate) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Scanner {
        root: setup.root.clone(),
        faults: setup.faults.clone(),
        pci: BTreeMap::new(),
    })
}

impl Collector for Scanner {
    fn collect(&mut self, round: &Round, _: &mut Vec<Sample>) -> Result<(), CollectError> {
        let mut inventory = self.faults.inventory();
        let product = read_trimmed(&self.root.path("sys/class/dmi/id/product_name"));
        let product = product.unwrap_or_default();
        if inventory.product != product {
            inventory = Inventory {
                product,
                ..Inventory::default()
            };
        }

        // Without sysfs, every device would seem to have gone.
        if self.root.path("sys").is_dir() {
            let present = self.scan();
            self.check_devices(round.now, &mut inventory.devices, present);
            self.report_checks();
        }
        self.check_memory(&mut inventory.memory);
        self.faults.set_inventory(inventory);
        Ok(())
    }
}

impl Scanner {
    /// Returns the devices that are present, and reports the drives that are offline.
    fn scan(&mut self) -> BTreeMap<String, Item> {
        let mut known = std::mem::take(&mut self.pci);
        for dir in entries(&self.root.path("sys/bus/pci/devices")) {
            let address = file_name(&dir);
            let item = known.remove(&address).unwrap_or_else(|| read_pci(&dir));
            self.pci.insert(address, item);
        }
        let tracked = self
            .pci
            .iter()
            .filter_map(|(id, item)| Some((id.clone(), item.clone()?)));
        let mut present: BTreeMap<_, _> = tracked.collect();

        let mut offline = Vec::new();
        for drive in drives::list(&self.root) {
            if drive.is_offline {
                let reason = format!("drive {} is offline", drive.name);
                let evidence = "its state in /sys is offline or dead";
                offline.push(Fault::new(&DRIVE_OFFLINE, &drive.name, &reason, evidence));
            }
            let item = Item {
                class: if drive.block.is_some() { DISK } else { NVME }.into(),
                description: format!("{} {}", drive.model, drive.identity).trim().into(),
                name: drive.name,
            };
            present.insert(drive.identity, item);
        }
        self.faults.observe(&[&DRIVE_OFFLINE], offline, |_| false);
        present
    }

    fn check_devices(
        &self,
        now: Instant,
        expected: &mut BTreeMap<String, Item>,
        present: BTreeMap<String, Item>,
    ) {
        let mut gone = expected.clone();
        gone.retain(|id, _| !present.contains_key(id));
        // A replacement has another serial number, and a firmware update can change addresses.
        for (_, new) in present.iter().filter(|(id, _)| !expected.contains_key(*id)) {
            // In the first scan of a machine, every device is new.
            if !expected.is_empty() {
                tracing::info!(
                    class = %new.class,
                    device = %new.name,
                    description = ?new.description,
                    "found a new device"
                );
            }

            let candidates = gone.iter().filter(|(_, item)| item.class == new.class);
            let replaced = candidates.max_by_key(|(_, item)| item.description == new.description);
            if let Some(id) = replaced.map(|(id, _)| id.clone()) {
                gone.remove(&id);
            }
        }
        gone.retain(|_, item| !self.faults.is_acknowledged(&missing(item)));

        let is_awaited = |item: &Item| {
            let uptime = now.since(Instant::ZERO);
            PROBE_TIMES
                .iter()
                .any(|(class, time)| item.class == *class && uptime < *time)
        };
        let (awaited, lost): (Vec<&Item>, Vec<&Item>) = gone.values().partition(|i| is_awaited(i));
        self.faults.observe(
            &[&GPU_MISSING, &DRIVE_MISSING, &PCIE_MISSING],
            lost.into_iter().map(missing).collect(),
            |device| awaited.iter().any(|item| item.name == device),
        );
        *expected = present;
        expected.append(&mut gone);
    }

    fn check_memory(&self, expected: &mut u64) {
        let Some(total) = memory_total(&self.root) else {
            return;
        };
        let loss = expected.saturating_sub(total);
        let is_lost =
            loss > MEMORY_LOSS_BYTES && loss as f64 > *expected as f64 * MEMORY_LOSS_RATIO;
        let gib = |bytes: u64| bytes as f64 / f64::from(1 << 30);
        let reason = format!(
            "memory has shrunk from {:.1} to {:.1} GiB",
            gib(*expected),
            gib(total)
        );
        let evidence = format!(
            "MemTotal was {} kB, and is {} kB",
            *expected >> 10,
            total >> 10
        );
        let fault = Fault::new(&MEMORY_MISSING, "memory", &reason, &evidence);

        let mut found = Vec::new();
        if is_lost && !self.faults.is_acknowledged(&fault) && !has_balloon(&self.root) {
            found.push(fault);
        } else if is_lost || total > *expected {
            *expected = total;
        }
        self.faults.observe(&[&MEMORY_MISSING], found, |_| false);
    }

    /// Reports the checks that depend on a driver.
    fn report_checks(&self) {
        let edac = numbered_entries(&self.root.path("sys/devices/system/edac/mc"), "mc");
        let detail = match edac.len() {
            0 => "not running: no EDAC driver reports ECC errors, as in a virtual machine".into(),
            count => format!("{count} memory controllers report ECC errors"),
        };
        self.faults.set_check("memory errors", &detail, None);

        let is_nvidia = |item: &Item| item.class == GPU && item.description.starts_with(NVIDIA);
        let has_nvidia =
            self.pci.values().flatten().any(is_nvidia) || self.root.path("dev/nvidiactl").exists();
        let (detail, fix) = match self.faults.with_gpus(|gpus| gpus.indices.len()) {
            0 if has_nvidia => (
                "not running: there is an NVIDIA GPU, but NVML reports none".into(),
                Some("install NVIDIA's driver and libnvidia-ml.so.1, and try `nvidia-smi`"),
            ),
            0 => ("there is no supported GPU".into(), None),
            count => (format!("{count} GPUs are checked"), None),
        };
        self.faults.set_check("GPU health", &detail, fix);
    }
}

fn missing(item: &Item) -> Fault {
    let kind = match item.class.as_str() {
        GPU => &GPU_MISSING,
        NVME | DISK => &DRIVE_MISSING,
        _ => &PCIE_MISSING,
    };
    let reason = format!(
        "{} {} has gone ({})",
        item.class, item.name, item.description
    );
    let evidence = "this node has had it, and /sys no longer lists it";
    Fault::new(kind, &item.name, &reason, evidence)
}

fn read_pci(dir: &Path) -> Option<Item> {
    let read = |file: &str| read_trimmed(&dir.join(file));
    let code = read("class")?;
    let (_, class) = PCI_CLASSES
        .iter()
        .find(|(start, _)| code.starts_with(start))?;
    let vendor = read("vendor")?;
    let is_detachable = VIRTUAL_VENDORS.contains(&vendor.as_str())
        || dir.join("physfn").exists()
        || read("removable").is_some_and(|state| state == "removable");
    (!is_detachable).then(|| Item {
        class: class.to_string(),
        name: file_name(dir),
        description: format!("{vendor}:{}", read("device").unwrap_or_default()),
    })
}

/// Returns `MemTotal`, which is the first line, in bytes.
fn memory_total(root: &Root) -> Option<u64> {
    meminfo_bytes(&read_prefix(&root.path("proc/meminfo"), 64)?, b"MemTotal:")
}

/// Returns whether a hypervisor can take memory away.
fn has_balloon(root: &Root) -> bool {
    // With the third feature, "deflate on OOM", the balloon counts as used memory instead.
    let shrinks_total = |device: &Path| {
        read_trimmed(&device.join("features")).is_some_and(|bits| bits.get(2..3) == Some("0"))
    };
    let virtio = entries(&root.path("sys/bus/virtio/drivers/virtio_balloon"));
    let others = [
        "sys/module/hv_balloon",
        "sys/module/vmw_balloon",
        "sys/devices/system/xen_memory",
    ];
    virtio.iter().any(|device| shrinks_total(device))
        || others.iter().any(|p| root.path(p).exists())
}
