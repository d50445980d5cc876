//! Follows the readings of a node's GPUs, and charges them to the jobs that hold them.

use crate::amount::{higher, is_amount};
use crate::gpus::{GPUS_MAX, GpuSummary};
use crate::summary::Summary;
use peermon_model::Point;
use std::collections::{BTreeMap, BTreeSet};

/// The prefix of the metrics of GPUs.
const PREFIX: &str = "peermon_gpu_";

/// The latest readings of a node's GPUs, by index. A value is published only when it changes.
#[derive(Debug, Default)]
pub(crate) struct Devices(BTreeMap<u32, Device>);

#[derive(Debug, Default)]
struct Device {
    busy: Option<f64>,
    memory_used: Option<f64>,
    memory_total: Option<f64>,
    holders: BTreeSet<Holder>,
}

/// The labels of a series of `peermon_gpu_holder_procs`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    kind: String,
    id: String,
    name: String,
    user: String,
}

impl Holder {
    fn is(&self, job: &Summary) -> bool {
        // The owner can be hidden in one of the two.
        let is_owner = self.user == job.user || self.user.is_empty() || job.user.is_empty();
        self.kind == "job" && self.id == job.id && is_owner
    }
}

impl Devices {
    /// Takes the readings of the host's own collector from a batch.
    pub(crate) fn handle_batch(&mut self, points: &[Point]) {
        for point in points {
            let series = &point.series.key;
            let Some(metric) = series.metric.strip_prefix(PREFIX) else {
                continue;
            };
            let is_host = point.series.is_from_host();
            let Some(index) = series.label("gpu").parse().ok().filter(|_| is_host) else {
                continue;
            };

            let device = self.0.entry(index).or_default();
            let value = Some(point.value).filter(|value| !point.is_end() && is_amount(*value));
            match metric {
                "device_busy_ratio" => device.busy = value.map(|busy| busy.min(1.0)),
                "device_mem_used_bytes" => device.memory_used = value,
                "device_mem_total_bytes" => device.memory_total = value,
                "holder_procs" => {
                    let holder = Holder {
                        kind: series.label("kind").into(),
                        id: series.label("id").into(),
                        name: series.label("name").into(),
                        user: series.label("user").into(),
                    };
                    match value {
                        Some(_) => device.holders.insert(holder),
                        None => device.holders.remove(&holder),
                    };
                }
                _ => {}
            }
        }
    }

    /// Adds the last `seconds` of the GPUs that a job holds to its summary.
    pub(crate) fn account(&self, job: &mut Summary, seconds: f64) {
        let mut held = 0.0;
        for (index, device) in &self.0 {
            if !device.holders.iter().any(|holder| holder.is(job)) {
                continue;
            }
            held += 1.0;
            let shared = !device.holders.iter().all(|holder| holder.is(job));
            let is_new = job.gpu_usage.iter().all(|entry| entry.index != *index);
            if is_new && job.gpu_usage.len() < GPUS_MAX {
                job.gpu_usage.push(GpuSummary {
                    index: *index,
                    since: job.seconds().round(),
                    ..GpuSummary::default()
                });
            }
            let Some(entry) = job.gpu_usage.iter_mut().find(|e| e.index == *index) else {
                continue;
            };

            // The GPU may not have been the job's in the time before its first reading.
            if let Some(busy) = device.busy.filter(|_| !is_new) {
                entry.seconds += seconds;
                entry.busy_seconds += busy * seconds;
            }
            entry.memory_peak = higher(entry.memory_peak, device.memory_used);
            entry.memory_total = device.memory_total.or(entry.memory_total);
            entry.shared |= shared;
        }
        job.gpus = higher(job.gpus, Some(held).filter(|held| *held > 0.0));
    }
}
