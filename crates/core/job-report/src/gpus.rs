//! What a job uses of its GPUs.

use crate::amount::{add, higher, is_amount};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use utoipa::ToSchema;

/// The entries of one summary. A node considers no more GPUs than this.
pub(crate) const GPUS_MAX: usize = 64;

/// The readings of one GPU while a job held it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct GpuSummary {
    /// The GPU's index on its node.
    pub index: u32,
    /// The job's age at the first reading, in seconds. A restarted daemon begins a new entry.
    pub since: f64,
    /// The time for which the job's utilisation is known, in seconds.
    pub seconds: f64,
    /// The part of that time in which the GPU worked for the job.
    pub busy_seconds: f64,
    /// The most memory that the job had, in bytes.
    pub memory_peak: Option<f64>,
    /// The GPU's memory in bytes.
    pub memory_total: Option<f64>,
    /// Whether another job or user held it too.
    pub shared: bool,
    /// The activity of its units while the job had it alone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub activity: Option<Activity>,
    /// The energy in joules. Those who held the GPU together have equal parts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub energy: Option<f64>,
}

/// The integrals of a GPU's activity over time, in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// The time for which it is known.
    pub seconds: f64,
    /// That of the multiprocessors.
    pub sm: f64,
    /// That of the tensor cores.
    pub tensor: Option<f64>,
    /// That of the memory's bandwidth.
    pub memory: Option<f64>,
}

/// One GPU of a job. Null means that the driver does not report a value, or not for this job alone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobGpu {
    /// The node's name.
    pub node: String,
    /// The GPU's index on that node.
    pub index: u32,
    /// The fraction of the time in which it worked for the job.
    pub busy: Option<f64>,
    /// The mean fraction of its multiprocessors that had work.
    pub sm_active: Option<f64>,
    /// The fraction of the time in which its tensor cores worked.
    pub tensor_active: Option<f64>,
    /// The mean fraction of its memory's bandwidth in use.
    pub memory_active: Option<f64>,
    /// The most memory that the job had, in bytes.
    pub memory_peak: Option<f64>,
    /// The GPU's memory in bytes.
    pub memory_total: Option<f64>,
    /// The energy in joules. Those who held the GPU together have equal parts.
    pub energy: Option<f64>,
    /// Whether another job or user held it too.
    pub shared: bool,
}

impl GpuSummary {
    pub(crate) fn is_valid(&self) -> bool {
        let activity = self.activity.unwrap_or_default();
        let times = [
            self.since,
            self.seconds,
            self.busy_seconds,
            activity.seconds,
            activity.sm,
        ];
        let others = [
            self.memory_peak,
            self.memory_total,
            self.energy,
            activity.tensor,
            activity.memory,
        ];
        let mut amounts = times.into_iter().chain(others.into_iter().flatten());
        amounts.all(is_amount) && self.busy_seconds <= self.seconds
    }
}

/// Combines the entries of one node into one per GPU, in the order of their indices.
pub(crate) fn combine(node: &str, entries: &[GpuSummary]) -> Vec<JobGpu> {
    type Field = fn(&GpuSummary) -> Option<f64>;
    let indices = BTreeSet::from_iter(entries.iter().map(|entry| entry.index));
    let on_gpu = |index| {
        let own = || entries.iter().filter(move |entry| entry.index == index);
        let sum = |field: Field| own().map(field).fold(None, add);
        let mean = |integral, seconds| Some(sum(integral)? / sum(seconds).filter(|s| *s > 0.0)?);
        let activity = |integral| mean(integral, |entry| Some(entry.activity?.seconds));
        JobGpu {
            node: node.into(),
            index,
            busy: mean(
                |entry| Some(entry.busy_seconds),
                |entry| Some(entry.seconds),
            ),
            sm_active: activity(|entry| Some(entry.activity?.sm)),
            tensor_active: activity(|entry| entry.activity?.tensor),
            memory_active: activity(|entry| entry.activity?.memory),
            memory_peak: own().map(|entry| entry.memory_peak).fold(None, higher),
            memory_total: own().map(|entry| entry.memory_total).fold(None, higher),
            energy: sum(|entry| entry.energy),
            shared: own().any(|entry| entry.shared),
        }
    };
    indices.into_iter().map(on_gpu).collect()
}
