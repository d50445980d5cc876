//! Memory usage and allocation statistics per NUMA node.

use super::{Collector, Round, Setup};
use crate::error::FirstError;
use crate::metrics::{by_name_suffix, metrics, push, push_labelled};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::read_value;
use peermon_host::sysfs::numbered_entries;
use peermon_host::text::{Text, lossy_str, split_fields};
use peermon_model::Unit::{Bytes, Count};
use peermon_model::{LabelValues, Metric, Sample};
use std::path::Path;

metrics! {
    NODES = &Metric::gauge("peermon_numa_nodes", Count, "Number of NUMA nodes.");
    TOTAL = &Metric::gauge("node_memory_numa_MemTotal", Bytes, "Total memory of the NUMA node.")
        .with_labels(&["node"]);
    FREE = &Metric::gauge("node_memory_numa_MemFree", Bytes, "Free memory on the NUMA node.")
        .with_labels(&["node"]);
    USED = &Metric::gauge("node_memory_numa_MemUsed", Bytes, "Used memory on the NUMA node.")
        .with_labels(&["node"]);
    FILES = &Metric::gauge("node_memory_numa_FilePages", Bytes, "Page cache on the NUMA node.")
        .with_labels(&["node"]);
    HIT = &Metric::counter("node_memory_numa_numa_hit_total", Count,
        "Pages allocated on this NUMA node as intended.")
        .with_labels(&["node"]);
    MISS = &Metric::counter("node_memory_numa_numa_miss_total", Count,
        "Pages allocated on this NUMA node but intended for another.")
        .with_labels(&["node"]);
    FOREIGN = &Metric::counter("node_memory_numa_numa_foreign_total", Count,
        "Pages intended for this NUMA node but allocated on another.")
        .with_labels(&["node"]);
    LOCAL = &Metric::counter("node_memory_numa_local_node_total", Count,
        "Pages allocated on this NUMA node by a process running on it.")
        .with_labels(&["node"]);
    OTHER = &Metric::counter("node_memory_numa_other_node_total", Count,
        "Pages allocated on this NUMA node by a process running on another.")
        .with_labels(&["node"]);
}

struct Numa(Root);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Numa(setup.root.clone()))
}

impl Collector for Numa {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let nodes = numbered_entries(&self.0.path("sys/devices/system/node"), "node");
        if !nodes.is_empty() {
            push(out, NODES, nodes.len() as u64);
        }

        let mut errors = FirstError::default();
        for (number, dir) in &nodes {
            errors.check(read(&[number.to_string()].into(), dir, out));
        }
        errors.finish()
    }
}

fn read(node: &LabelValues, dir: &Path, out: &mut Vec<Sample>) -> Result<(), CollectError> {
    let path = dir.join("meminfo");
    if let Some(bytes) = read_value(&path)? {
        let text = Text {
            file: &path,
            bytes: &bytes,
        };
        // Format: `Node 0 MemTotal: 65536 kB`
        for line in text.lines() {
            let mut fields = split_fields(line).skip(2);
            let key = lossy_str(fields.next().unwrap_or_default());
            let Some(metric) = find_metric(key.trim_end_matches(':')) else {
                continue;
            };
            let kilobytes = text.parse_u64(fields.next(), &*key)?;
            push_labelled(out, metric, node, kilobytes.saturating_mul(1024));
        }
    }

    let path = dir.join("numastat");
    if let Some(bytes) = read_value(&path)? {
        let text = Text {
            file: &path,
            bytes: &bytes,
        };
        for line in text.lines() {
            let mut fields = split_fields(line);
            let key = lossy_str(fields.next().unwrap_or_default());
            let Some(metric) = find_metric(&format!("{key}_total")) else {
                continue;
            };
            push_labelled(out, metric, node, text.parse_u64(fields.next(), &*key)?);
        }
    }
    Ok(())
}

fn find_metric(key: &str) -> Option<&'static Metric> {
    by_name_suffix(METRICS, "node_memory_numa_")
        .find(|(k, _)| *k == key)
        .map(|(_, a)| a)
}
