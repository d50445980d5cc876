//! How well an NVIDIA GPU is used, and by which process.
//!
//! The activity comes from NVML's GPU performance monitoring, which Hopper and later have. Unlike the counters that older
//! GPUs have, it takes no lock that DCGM or a profiler needs.

#![allow(clippy::mem_forget, reason = "`self_cell!` moves its parts with it")]

use super::GpuProcess;
use nvml_wrapper::enums::gpm::GpmMetricId;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::gpm::{GpmSample, gpm_metrics_get};
use nvml_wrapper::{Device, Nvml};
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

const METRICS: [GpmMetricId; 3] = [
    GpmMetricId::SmUtil,
    GpmMetricId::AnyTensorUtil,
    GpmMetricId::DramBwUtil,
];
/// The time over which the utilisation of a process is read. The driver samples it about once a second.
const PROCESS_WINDOW: Duration = Duration::from_secs(2);

/// Fractions from 0 to 1 since the previous reading.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub(super) struct Activity {
    pub(super) sm: Option<f64>,
    pub(super) tensor: Option<f64>,
    pub(super) memory: Option<f64>,
}

self_cell::self_cell! {
    /// The library, and the samples that must be freed before it is shut down.
    pub(super) struct Library {
        owner: Nvml,
        #[covariant]
        dependent: Samples,
    }
}

impl From<Nvml> for Library {
    fn from(nvml: Nvml) -> Library {
        Library::new(nvml, |_| Samples::default())
    }
}

/// The previous sample of each GPU that is in use, by its position.
#[derive(Default)]
pub(super) struct Samples<'a>(BTreeMap<usize, GpmSample<'a>>);

impl<'a> Samples<'a> {
    /// Returns the activity since the previous call. A GPU that nobody uses is left alone.
    pub(super) fn read(&mut self, device: &Device<'a>, position: usize, is_used: bool) -> Activity {
        let previous = self.0.remove(&position);
        let is_due = is_used && (previous.is_some() || device.gpm_support().unwrap_or(false));
        let Some(Ok(sample)) = is_due.then(|| device.gpm_sample()) else {
            return Activity::default();
        };

        let metrics = previous.map(|old| gpm_metrics_get(device.nvml(), &old, &sample, &METRICS));
        let metrics = metrics.and_then(Result::ok).unwrap_or_default();
        self.0.insert(position, sample);
        let [sm, tensor, memory] = std::array::from_fn(|index| {
            let percent = metrics.get(index)?.as_ref().ok()?.value;
            (percent >= 0.0).then(|| (percent / 100.0).min(1.0))
        });
        Activity { sm, tensor, memory }
    }
}

/// Divides a GPU's utilisation among its processes, if it has several and the driver tells them apart.
pub(super) fn read_processes(device: &Device<'_>, processes: &mut [GpuProcess]) {
    if processes.iter().filter(|found| found.is_compute).count() < 2 {
        return;
    }
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let since = now.saturating_sub(PROCESS_WINDOW).as_micros() as u64;
    let samples = match device.process_utilization_stats(since) {
        Ok(samples) => samples,
        // No process has worked in that time.
        Err(NvmlError::NotFound) => Vec::new(),
        Err(_) => return,
    };
    for process in processes {
        let own = samples.iter().filter(|sample| sample.pid == process.pid);
        let latest = own.max_by_key(|sample| sample.timestamp);
        let percent = latest.map_or(0, |sample| sample.sm_util);
        process.busy = Some((f64::from(percent) / 100.0).min(1.0));
    }
}
