//! The usage of containers under cAdvisor's names, for existing dashboards and rules.

use super::Reading;
use super::recognise::Identity;
use crate::metrics::{push_labelled, push_labelled_opt};
use peermon_model::Unit::{self, Bytes, Count, Seconds};
use peermon_model::{LabelValues, Metric, Sample};

/// `id` is the path of the cgroup.
pub(super) const LABELS: &[&str] = &["id", "name", "image", "namespace", "pod"];

const fn counter(name: &'static str, unit: Unit, help: &'static str) -> Metric {
    Metric::counter(name, unit, help).with_labels(LABELS)
}

const fn gauge(name: &'static str, unit: Unit, help: &'static str) -> Metric {
    Metric::gauge(name, unit, help).with_labels(LABELS)
}

const fn network(name: &'static str, unit: Unit, help: &'static str) -> Metric {
    let labels = &["id", "name", "image", "namespace", "pod", "interface"];
    Metric::counter(name, unit, help).with_labels(labels)
}

pub(super) static CPU: Metric = counter(
    "container_cpu_usage_seconds_total",
    Seconds,
    "CPU time used by the container.",
);
pub(super) static THROTTLED: Metric = counter(
    "container_cpu_cfs_throttled_seconds_total",
    Seconds,
    "Time the container was throttled by its CPU quota. Absent without a quota.",
);
pub(super) static MEMORY: Metric = gauge(
    "container_memory_usage_bytes",
    Bytes,
    "Memory used by the container, including page cache.",
);
pub(super) static WORKING_SET: Metric = gauge(
    "container_memory_working_set_bytes",
    Bytes,
    "Memory used by the container, without inactive page cache.",
);
pub(super) static MEMORY_LIMIT: Metric = gauge(
    "container_spec_memory_limit_bytes",
    Bytes,
    "Memory limit of the container. Absent if unlimited.",
);
pub(super) static OOM_KILLS: Metric = counter(
    "container_oom_events_total",
    Count,
    "Number of the container's processes that were killed for lack of memory.",
);
pub(super) static READ: Metric = counter(
    "container_fs_reads_bytes_total",
    Bytes,
    "Bytes read from all disks by the container.",
);
pub(super) static WRITTEN: Metric = counter(
    "container_fs_writes_bytes_total",
    Bytes,
    "Bytes written to all disks by the container.",
);
pub(super) static START_TIME: Metric = gauge(
    "container_start_time_seconds",
    Seconds,
    "Unix time at which the container started.",
);
pub(super) static HEALTH: Metric = gauge(
    "container_health_state",
    Unit::None,
    "1 if the container passes its health check, and 0 if it fails. Absent without a check.",
);
pub(super) static NETWORK: [Metric; 8] = [
    network(
        "container_network_receive_bytes_total",
        Bytes,
        "Bytes received by the container.",
    ),
    network(
        "container_network_receive_packets_total",
        Count,
        "Packets received by the container.",
    ),
    network(
        "container_network_receive_errors_total",
        Count,
        "Errors of packets received by the container.",
    ),
    network(
        "container_network_receive_packets_dropped_total",
        Count,
        "Packets that were dropped instead of being received by the container.",
    ),
    network(
        "container_network_transmit_bytes_total",
        Bytes,
        "Bytes sent by the container.",
    ),
    network(
        "container_network_transmit_packets_total",
        Count,
        "Packets sent by the container.",
    ),
    network(
        "container_network_transmit_errors_total",
        Count,
        "Errors of packets sent by the container.",
    ),
    network(
        "container_network_transmit_packets_dropped_total",
        Count,
        "Packets that were dropped instead of being sent by the container.",
    ),
];

/// Returns the values of [`LABELS`] for the container in the cgroup `path`.
pub(super) fn label_values(path: &str, identity: &Identity) -> LabelValues {
    let name = identity.name.as_deref();
    // Only a pod's name has a slash, which follows its namespace.
    let pod = name.and_then(|name| name.split_once('/'));
    let (namespace, pod_name) = pod.filter(|_| identity.is_pod).unwrap_or_default();
    // Dashboards select containers with `name!=""`.
    let name = if identity.is_pod {
        ""
    } else {
        name.unwrap_or(&identity.id)
    };
    let image = identity.image.as_deref().unwrap_or_default();
    [path, name, image, namespace, pod_name].into()
}

pub(super) fn push_samples(reading: &Reading, labels: &LabelValues, out: &mut Vec<Sample>) {
    let memory = reading.memory.zip(reading.inactive_file);
    let working_set = memory.map(|(used, inactive)| used.saturating_sub(inactive));
    push_labelled_opt(out, &CPU, labels, reading.cpu_seconds);
    push_labelled_opt(out, &THROTTLED, labels, reading.throttled_seconds);
    push_labelled_opt(out, &MEMORY, labels, reading.memory);
    push_labelled_opt(out, &WORKING_SET, labels, working_set);
    push_labelled_opt(out, &MEMORY_LIMIT, labels, reading.memory_limit);
    push_labelled_opt(out, &OOM_KILLS, labels, reading.oom_kills);
    push_labelled_opt(out, &READ, labels, reading.read);
    push_labelled_opt(out, &WRITTEN, labels, reading.written);
    push_labelled_opt(out, &START_TIME, labels, reading.start_time);
    push_labelled_opt(out, &HEALTH, labels, reading.healthy);

    for interface in &reading.interfaces {
        let labels = LabelValues::from_iter(labels.iter().chain([interface.name.as_str()]));
        for (metric, count) in NETWORK.iter().zip(interface.counters) {
            push_labelled(out, metric, &labels, count);
        }
    }
}
