//! Memory usage and allocation statistics per NUMA node.

use super::{Collector, Round, Setup};
use crate::error::{CollectError, FirstError};
use crate::file::read_value;
use crate::limits::NUMA_NODES_MAX;
use crate::metrics::{by_prometheus_suffix, metrics, push, push_instance};
use crate::root::Root;
use crate::sysfs::numbered_entries;
use crate::text::{Text, lossy_str, split_fields};
use peermon_model::Unit::{Bytes, Count};
use peermon_model::{Metric, Sample};
use std::path::Path;
use std::sync::Arc;

metrics! {
    NODES = &Metric::gauge("numa.nodes", Count, "Number of NUMA nodes.");
    TOTAL = &memory("numa.{}.mem.total", "Total memory of the NUMA node.", "node_memory_numa_MemTotal");
    FREE = &memory("numa.{}.mem.free", "Free memory on the NUMA node.", "node_memory_numa_MemFree");
    USED = &memory("numa.{}.mem.used", "Used memory on the NUMA node.", "node_memory_numa_MemUsed");
    FILES = &memory("numa.{}.mem.files", "Page cache on the NUMA node.", "node_memory_numa_FilePages");
    HIT = &count("numa.{}.hits", "Pages allocated on this NUMA node as intended.", "node_memory_numa_numa_hit_total");
    MISS = &count("numa.{}.misses", "Pages allocated on this NUMA node but intended for another.", "node_memory_numa_numa_miss_total");
    FOREIGN = &count("numa.{}.foreign", "Pages intended for this NUMA node but allocated on another.", "node_memory_numa_numa_foreign_total");
    LOCAL = &count("numa.{}.local", "Pages allocated on this NUMA node by a process running on it.", "node_memory_numa_local_node_total");
    OTHER = &count("numa.{}.other", "Pages allocated on this NUMA node by a process running on another.", "node_memory_numa_other_node_total");
}

const fn memory(name: &'static str, help: &'static str, prometheus: &'static str) -> Metric {
    Metric::gauge(name, Bytes, help).prom(prometheus, "node", &[])
}

const fn count(name: &'static str, help: &'static str, prometheus: &'static str) -> Metric {
    Metric::counter(name, Count, help).prom(prometheus, "node", &[])
}

struct Numa(Root);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Numa(setup.root.clone()))
}

impl Collector for Numa {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let nodes = numbered_entries(
            &self.0.path("sys/devices/system/node"),
            "node",
            NUMA_NODES_MAX,
        );
        if !nodes.is_empty() {
            push(out, NODES, nodes.len() as u64);
        }

        let mut errors = FirstError::default();
        for (number, dir) in &nodes {
            errors.check(read(&number.to_string().into(), dir, out));
        }
        errors.finish()
    }
}

fn read(node: &Arc<str>, dir: &Path, out: &mut Vec<Sample>) -> Result<(), CollectError> {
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
            push_instance(out, metric, node, kilobytes.saturating_mul(1024));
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
            push_instance(out, metric, node, text.parse_u64(fields.next(), &*key)?);
        }
    }
    Ok(())
}

fn find_metric(key: &str) -> Option<&'static Metric> {
    by_prometheus_suffix(METRICS, "node_memory_numa_")
        .find(|(k, _)| *k == key)
        .map(|(_, a)| a)
}
