//! What a job uses of its GPUs.

use crate::amount::{add, higher, is_amount};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use utoipa::ToSchema;

/// The entries of one summary. A node considers no more GPUs than this.
pub(crate) const GPUS_MAX: usize = 64;

/// The readings of one GPU while a job held it. They are those of the whole device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct GpuSummary {
    /// The GPU's index on its node.
    pub index: u32,
    /// The job's age at the first reading, in seconds. A restarted daemon begins a new entry.
    pub since: f64,
    /// The time for which the utilisation is known, in seconds.
    pub seconds: f64,
    /// The part of that time in which the GPU was busy.
    pub busy_seconds: f64,
    /// The most memory in use, in bytes.
    pub memory_peak: Option<f64>,
    /// The GPU's memory in bytes.
    pub memory_total: Option<f64>,
    /// Whether another job or user held it too.
    pub shared: bool,
}

/// One GPU of a job. Null means that the driver does not report a value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobGpu {
    /// The node's name.
    pub node: String,
    /// The GPU's index on that node.
    pub index: u32,
    /// The mean utilisation while the job held it, from 0 to 1.
    pub busy: Option<f64>,
    /// The most memory in use, in bytes.
    pub memory_peak: Option<f64>,
    /// The GPU's memory in bytes.
    pub memory_total: Option<f64>,
    /// Whether another job or user held it too, whose usage the values then include.
    pub shared: bool,
}

impl GpuSummary {
    pub(crate) fn is_valid(&self) -> bool {
        let times = [self.since, self.seconds, self.busy_seconds];
        let sizes = [self.memory_peak, self.memory_total].into_iter().flatten();
        times.into_iter().chain(sizes).all(is_amount) && self.busy_seconds <= self.seconds
    }
}

/// Combines the entries of one node into one per GPU, in the order of their indices.
pub(crate) fn combine(node: &str, entries: &[GpuSummary]) -> Vec<JobGpu> {
    let indices = BTreeSet::from_iter(entries.iter().map(|entry| entry.index));
    let on_gpu = |index| {
        let own = || entries.iter().filter(move |entry| entry.index == index);
        let seconds: f64 = own().map(|entry| entry.seconds).sum();
        let busy_seconds = own().map(|entry| Some(entry.busy_seconds)).fold(None, add);
        JobGpu {
            node: node.into(),
            index,
            busy: busy_seconds
                .filter(|_| seconds > 0.0)
                .map(|busy| busy / seconds),
            memory_peak: own().map(|entry| entry.memory_peak).fold(None, higher),
            memory_total: own().map(|entry| entry.memory_total).fold(None, higher),
            shared: own().any(|entry| entry.shared),
        }
    };
    indices.into_iter().map(on_gpu).collect()
}
