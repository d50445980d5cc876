//! Lists the physical drives of a host. Reading these files does not wake a drive.

use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_host::limits::DISKS_MAX;
use peermon_host::sysfs::{entries, file_name, numbered_entries};
use std::path::{Path, PathBuf};

/// The starts of the models or vendors of virtual drives, which are attached and detached at will.
const VIRTUAL_MODELS: [&str; 8] = [
    "Amazon",
    "nvme_card",
    "Google",
    "MSFT",
    "Msft",
    "Microsoft",
    "VMware",
    "ORACLE",
];
/// Parts of the sysfs path of a disk that is removable, remote or virtual.
const DETACHABLE_PATHS: [&str; 5] = ["/usb", "/session", "/rport-", "/virtio", "/pseudo_"];

/// An NVMe controller, or a SATA or SAS disk.
pub struct Drive {
    /// Its name in `/dev`.
    pub name: String,
    /// The serial number or world-wide ID, or the name if it has neither.
    pub identity: String,
    /// The model name.
    pub model: String,
    /// Whether the kernel has given up on it.
    pub is_offline: bool,
    /// The directory in `/sys/block`, unless it is an NVMe controller.
    pub block: Option<PathBuf>,
}

/// Returns the physical drives of the host.
pub fn list(root: &Root) -> Vec<Drive> {
    let controllers = numbered_entries(&root.path("sys/class/nvme"), "nvme");
    let nvme = controllers.iter().filter_map(|(_, dir)| read_nvme(dir));
    let disks = entries(&root.path("sys/block"));
    let disks = disks.iter().filter(|dir| file_name(dir).starts_with("sd"));
    let all = nvme.chain(disks.filter_map(|dir| read_disk(dir)));
    all.take(DISKS_MAX).collect()
}

/// Returns whether `name` is that of an NVMe controller that is remote or virtual.
pub fn is_virtual_nvme(root: &Root, name: &str) -> bool {
    name.starts_with("nvme") && is_virtual_controller(&root.path("sys/class/nvme").join(name))
}

fn is_virtual_controller(dir: &Path) -> bool {
    read_trimmed(&dir.join("transport")).is_some_and(|transport| transport != "pcie")
        || read_trimmed(&dir.join("model")).is_some_and(|model| is_virtual(&model))
}

fn read_nvme(dir: &Path) -> Option<Drive> {
    let read = |file: &str| read_trimmed(&dir.join(file));
    let model = read("model").unwrap_or_default();
    if is_virtual_controller(dir) {
        return None;
    }
    Some(Drive {
        name: file_name(dir),
        // A controller that is still starting has none.
        identity: read("serial")?,
        model,
        is_offline: read("state").is_some_and(|state| state == "dead"),
        block: None,
    })
}

fn read_disk(dir: &Path) -> Option<Drive> {
    let read = |file: &str| read_trimmed(&dir.join(file));
    let location = dir.read_link().unwrap_or_default();
    let location = location.to_string_lossy();
    if DETACHABLE_PATHS.iter().any(|part| location.contains(part))
        || read("removable").is_some_and(|removable| removable == "1")
        || read("device/vendor").is_some_and(|vendor| is_virtual(&vendor))
    {
        return None;
    }
    let identity = read("device/wwid").unwrap_or_else(|| file_name(dir));
    Some(Drive {
        name: file_name(dir),
        identity: Vec::from_iter(identity.split_whitespace()).join(" "),
        model: read("device/model").unwrap_or_default(),
        is_offline: read("device/state").is_some_and(|state| state == "offline"),
        block: Some(dir.into()),
    })
}

fn is_virtual(model: &str) -> bool {
    VIRTUAL_MODELS.iter().any(|start| model.starts_with(start))
}
