//! Kernel and distribution versions, from `uname(2)` and `os-release(5)`.

use super::{Collector, Round, Setup};
use crate::CollectError;
use crate::file::read_trimmed;
use crate::metrics::{metrics, push_labelled};
use crate::root::Root;
use peermon_model::Unit::None as NoUnit;
use peermon_model::{LabelValues, Metric, Sample};
use std::ffi::CStr;

metrics! {
    UNAME = &Metric::gauge("node_uname_info", NoUnit, "Always 1. The labels describe the kernel.")
        .with_labels(&["domainname", "machine", "nodename", "release", "sysname", "version"]);
    RELEASE = &Metric::gauge("node_os_info", NoUnit,
        "Always 1. The labels describe the distribution.")
        .with_labels(RELEASE_LABELS);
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
        Ok(())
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
