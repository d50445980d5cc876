//! Kernel, distribution and firmware versions, from `uname(2)`, `os-release(5)` and sysfs.

use super::{Collector, Round, Setup};
use crate::limits::INFINIBAND_PORTS_MAX;
use crate::metrics::{metrics, push_labelled};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_host::sysfs::{entries, file_name};
use peermon_model::Unit::None as NoUnit;
use peermon_model::{LabelValues, Metric, Sample};
use std::ffi::CStr;
use std::path::Path;

metrics! {
    UNAME = &Metric::gauge("node_uname_info", NoUnit, "Always 1. The labels describe the kernel.")
        .with_labels(&["domainname", "machine", "nodename", "release", "sysname", "version"]);
    RELEASE = &Metric::gauge("node_os_info", NoUnit,
        "Always 1. The labels describe the distribution.")
        .with_labels(RELEASE_LABELS);
    FIRMWARE = &Metric::gauge("peermon_firmware_info", NoUnit,
        "Always 1. The labels give the version of the BIOS, microcode or InfiniBand firmware.")
        .with_labels(&["component", "device", "version"]);
}

/// The `os-release` variables that become labels.
const RELEASE_LABELS: &[&str] = &[
    "build_id",
    "id",
    "id_like",
    "image_id",
    "image_version",
    "name",
    "pretty_name",
    "variant",
    "variant_id",
    "version",
    "version_codename",
    "version_id",
];

struct Os(Root);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Os(setup.root.clone()))
}

impl Collector for Os {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        if self.0.is_host() {
            push_labelled(out, UNAME, &uname_labels(), 1.0);
        }
        if let Some(labels) = release_labels(&self.0) {
            push_labelled(out, RELEASE, &labels, 1.0);
        }
        push_firmware(&self.0, out);
        Ok(())
    }
}

fn push_firmware(root: &Root, out: &mut Vec<Sample>) {
    let mut push = |component: &str, device: &str, file: &Path| {
        if let Some(version) = read_trimmed(file).filter(|version| !version.is_empty()) {
            let labels = [component, device, &version].into_iter().collect();
            push_labelled(out, FIRMWARE, &labels, 1.0);
        }
    };
    push("bios", "", &root.path("sys/class/dmi/id/bios_version"));
    let microcode = root.path("sys/devices/system/cpu/cpu0/microcode/version");
    push("microcode", "", &microcode);

    let adapters = entries(&root.path("sys/class/infiniband"));
    for adapter in adapters.iter().take(INFINIBAND_PORTS_MAX) {
        push("infiniband", &file_name(adapter), &adapter.join("fw_ver"));
    }
}

fn uname_labels() -> LabelValues {
    let uname = rustix::system::uname();
    let fields = [
        uname.domainname(),
        uname.machine(),
        uname.nodename(),
        uname.release(),
        uname.sysname(),
        uname.version(),
    ];
    fields.map(CStr::to_string_lossy).into()
}

fn release_labels(root: &Root) -> Option<LabelValues> {
    let text = read_trimmed(&root.path("etc/os-release"))
        .or_else(|| read_trimmed(&root.path("usr/lib/os-release")))?;
    let value = |label: &&str| {
        let mut variables = text.lines().filter_map(|line| line.trim().split_once('='));
        let last = variables.rfind(|(key, _)| key.eq_ignore_ascii_case(label));
        last.map_or("", |(_, value)| value.trim_matches(['"', '\'']))
    };
    Some(RELEASE_LABELS.iter().map(value).collect())
}
