//! Follows the readings of a node's GPUs, and charges them to the jobs that hold them.

use crate::amount::{add, higher, is_amount};
use crate::gpus::{GPUS_MAX, GpuSummary};
use crate::summary::Summary;
use peermon_model::{Point, SeriesKey};
use std::collections::BTreeMap;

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
    sm_active: Option<f64>,
    tensor_active: Option<f64>,
    memory_active: Option<f64>,
    watts: Option<f64>,
    holders: BTreeMap<Holder, Holding>,
}

/// What one holder uses of a GPU.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Holding {
    processes: Option<f64>,
    memory: Option<f64>,
    busy: Option<f64>,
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

impl Device {
    /// Changes the holder that a series names.
    fn update(&mut self, series: &SeriesKey, change: impl FnOnce(&mut Holding)) {
        let holder = Holder {
            kind: series.label("kind").into(),
            id: series.label("id").into(),
            name: series.label("name").into(),
            user: series.label("user").into(),
        };
        change(self.holders.entry(holder).or_default());
        self.holders.retain(|_, own| *own != Holding::default());
    }

    /// Adds `seconds` of the readings to the entry of one holder. Those of the whole GPU count only if it `is_alone`.
    fn add_time(&self, entry: &mut GpuSummary, own: &Holding, is_alone: bool, seconds: f64) {
        if let Some(busy) = if is_alone { self.busy } else { own.busy } {
            entry.seconds += seconds;
            entry.busy_seconds += busy.min(1.0) * seconds;
        }

        let integral = |value: Option<f64>| value.map(|value| value * seconds);
        if let Some(sm) = integral(self.sm_active).filter(|_| is_alone) {
            let activity = entry.activity.get_or_insert_default();
            activity.seconds += seconds;
            activity.sm += sm;
            activity.tensor = add(activity.tensor, integral(self.tensor_active));
            activity.memory = add(activity.memory, integral(self.memory_active));
        }
        let watts = self.watts.map(|watts| watts / self.holders.len() as f64);
        entry.energy = add(entry.energy, integral(watts));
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
                "sm_active_ratio" => device.sm_active = value,
                "tensor_active_ratio" => device.tensor_active = value,
                "mem_active_ratio" => device.memory_active = value,
                "power_watts" => device.watts = value,
                "holder_procs" => device.update(series, |own| own.processes = value),
                "holder_mem_bytes" => device.update(series, |own| own.memory = value),
                "holder_busy_ratio" => device.update(series, |own| own.busy = value),
                _ => {}
            }
        }
    }

    /// Adds the last `seconds` of the GPUs that a job holds to its summary.
    pub(crate) fn account(&self, job: &mut Summary, seconds: f64) {
        let mut held = 0.0;
        for (index, device) in &self.0 {
            let mut holders = device.holders.iter();
            let Some((_, own)) = holders.find(|(holder, _)| holder.is(job)) else {
                continue;
            };
            held += 1.0;
            let is_alone = device.holders.keys().all(|holder| holder.is(job));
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
            if !is_new {
                device.add_time(entry, own, is_alone, seconds);
            }
            let memory = own.memory.or(device.memory_used.filter(|_| is_alone));
            entry.memory_peak = higher(entry.memory_peak, memory);
            entry.memory_total = device.memory_total.or(entry.memory_total);
            entry.shared |= !is_alone;
        }
        job.gpus = higher(job.gpus, Some(held).filter(|held| *held > 0.0));
    }
}
