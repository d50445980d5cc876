//! Reads the GPUs of a collection round.

use peermon_api::gpus::{self as metrics, GpuHolder, GpuState, GpuStatus, HeldThrough};
use peermon_api::workloads;
use peermon_model::{Sample, Samples};
use std::collections::BTreeMap;

/// The GPUs of one node that are considered. Eight partitioned GPUs are up to 64.
pub const GPUS_MAX: usize = 64;

/// Returns the GPUs by index. Those without a problem are [`GpuState::Free`] so far, and their
/// holders are only those that the collector sees.
pub(super) fn read(round: &Samples) -> BTreeMap<u32, GpuStatus> {
    let index = |sample: &Sample| sample.label("gpu")?.parse::<u32>().ok();
    let identities = round.list.iter().filter(|s| s.metric.is(&metrics::INFO));
    let identities = identities.filter_map(|sample| Some(identify(index(sample)?, sample)));
    let mut gpus: BTreeMap<_, _> = identities.take(GPUS_MAX).map(|g| (g.index, g)).collect();
    if gpus.is_empty() {
        return gpus;
    }

    for sample in &round.list {
        if let Some(gpu) = index(sample).and_then(|index| gpus.get_mut(&index)) {
            set_field(gpu, sample);
        }
    }
    let sizes = round.list.iter();
    for sample in sizes.filter(|sample| sample.metric.is(&metrics::HOLDER_MEMORY)) {
        let gpu = index(sample).and_then(|index| gpus.get_mut(&index));
        let mut holders = gpu.into_iter().flat_map(|gpu| &mut gpu.holders);
        let named = holder(sample, HeldThrough::Process);
        if let Some(holder) = holders.find(|holder| **holder == named) {
            holder.memory = Some(sample.value as u64);
        }
    }
    gpus
}

/// Returns whether the memory of the GPU with this index is the host's.
pub(super) fn shares_host_memory(round: &Samples, index: u32) -> bool {
    let mut flags = round
        .list
        .iter()
        .filter(|s| s.metric.is(&metrics::SHARES_HOST_MEMORY));
    flags.any(|sample| sample.label("gpu").and_then(|gpu| gpu.parse().ok()) == Some(index))
}

fn identify(index: u32, info: &Sample) -> GpuStatus {
    GpuStatus {
        index,
        vendor: text(info, "vendor").unwrap_or_default(),
        model: text(info, "model"),
        uuid: text(info, "uuid"),
        pci: text(info, "pci"),
        visible_as: text(info, "visible_as").unwrap_or_else(|| index.to_string()),
        state: GpuState::Free,
        ..GpuStatus::default()
    }
}

fn set_field(gpu: &mut GpuStatus, sample: &Sample) {
    let value = sample.value;
    match &sample.metric {
        m if m.is(&metrics::BUSY) => gpu.busy = Some(value),
        m if m.is(&metrics::MEMORY_USED) => gpu.mem_used = Some(value as u64),
        m if m.is(&metrics::MEMORY_TOTAL) => gpu.mem_total = Some(value as u64),
        m if m.is(&metrics::TEMPERATURE) => gpu.temperature = Some(value),
        m if m.is(&metrics::POWER) => gpu.power = Some(value),
        m if m.is(&metrics::SM_ACTIVE) => gpu.sm_active = Some(value),
        m if m.is(&metrics::EXCLUSIVE) => gpu.is_exclusive = true,
        m if m.is(&metrics::HOLDER) => {
            // A job of `peermon run` holds its GPUs before it has a process on them.
            let through = if value > 0.0 {
                HeldThrough::Process
            } else {
                HeldThrough::Claim
            };
            gpu.holders.push(holder(sample, through));
        }
        m if m.is(&metrics::UNUSABLE) => {
            let mut causes = [GpuState::Faulty, GpuState::Lost].into_iter();
            let cause = causes.find(|state| sample.label("cause") == Some(state.name()));
            gpu.state = cause.unwrap_or(GpuState::Unknown);
            gpu.reason = text(sample, "reason");
        }
        _ => {}
    }
}

fn holder(sample: &Sample, through: HeldThrough) -> GpuHolder {
    GpuHolder {
        user: text(sample, "user"),
        workload: workloads::from_labels(|name| sample.label(name)),
        through,
        memory: None,
    }
}

fn text(sample: &Sample, label: &str) -> Option<String> {
    let value = sample.label(label).filter(|value| !value.is_empty());
    value.map(String::from)
}
