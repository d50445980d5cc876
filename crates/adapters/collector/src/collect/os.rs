//! Kernel and distribution versions, from `uname(2)` and `os-release(5)`.

use super::{Collector, Round, Setup};
use crate::CollectError;
use crate::file::read_trimmed;
use crate::metrics::metrics;
use crate::root::Root;
use peermon_model::Unit::None as NoUnit;
use peermon_model::{Metric, Sample};
use std::sync::Arc;

metrics! {
    UNAME = &Metric::gauge("os.uname.info", NoUnit, "Always 1. The labels describe the kernel.")
        .prom("node_uname_info", "", &[]);
    RELEASE = &Metric::gauge("os.release.info", NoUnit,
        "Always 1. The labels describe the distribution.")
        .prom("node_os_info", "", &[]);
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

type Labels = Arc<[(&'static str, String)]>;

struct Os(Root);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Os(setup.root.clone()))
}

impl Collector for Os {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        for (metric, labels) in [
            (UNAME, self.0.is_host().then(uname_labels)),
            (RELEASE, release_labels(&self.0)),
        ] {
            if labels.is_some() {
                out.push(Sample {
                    metric: peermon_model::MetricRef::Static(metric),
                    instance: None,
                    labels,
                    value: 1.0,
                });
            }
        }
        Ok(())
    }
}

fn uname_labels() -> Labels {
    let uname = rustix::system::uname();
    [
        ("domainname", uname.domainname()),
        ("machine", uname.machine()),
        ("nodename", uname.nodename()),
        ("release", uname.release()),
        ("sysname", uname.sysname()),
        ("version", uname.version()),
    ]
    .map(|(label, value)| (label, value.to_string_lossy().into_owned()))
    .into()
}

fn release_labels(root: &Root) -> Option<Labels> {
    let text = read_trimmed(&root.path("etc/os-release"))
        .or_else(|| read_trimmed(&root.path("usr/lib/os-release")))?;
    let labels = text.lines().filter_map(|line| {
        let (key, value) = line.trim().split_once('=')?;
        let label = RELEASE_LABELS
            .iter()
            .find(|label| label.eq_ignore_ascii_case(key))?;
        Some((*label, value.trim_matches(['"', '\'']).to_string()))
    });
    Some(labels.collect())
}
