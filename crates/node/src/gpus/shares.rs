//! The GPUs that several jobs share, by the memory that each has asked for.

use peermon_api::gpus::{GpuShare, GpuState, GpuStatus, HeldThrough};
use peermon_api::workloads::LocalJob;
use peermon_model::{WorkloadKind, units};

/// Adds the shares of the `jobs` that have `gpu`, and the time by which all those jobs will have ended.
pub(super) fn describe(gpu: &mut GpuStatus, jobs: &[&LocalJob]) {
    let deadlines: Option<Vec<_>> = jobs.iter().map(|job| job.deadline).collect();
    gpu.free_by = deadlines.and_then(|all| all.into_iter().max());

    for job in jobs.iter().filter(|job| job.gpu_share > 0) {
        let own = gpu.holders.iter().filter(|holder| {
            let mut workload = holder.workload.iter();
            workload.any(|found| found.kind == WorkloadKind::Job && found.id == job.id)
        });
        let sizes = own.filter_map(|holder| holder.memory);
        gpu.shares.push(GpuShare {
            job: job.id.clone(),
            user: job.user.clone(),
            granted: job.gpu_share,
            used: sizes.reduce(u64::saturating_add),
        });
    }

    let excesses = gpu.shares.iter().filter_map(|share| {
        let used = share.used.filter(|used| *used > share.granted)?;
        Some(format!(
            "job {} of {} uses {}, and asked for {}",
            share.job,
            share.user,
            units::bytes(used as f64),
            units::bytes(share.granted as f64)
        ))
    });
    let excesses = Vec::from_iter(excesses).join("; ");
    if gpu.reason.is_none() && !excesses.is_empty() {
        gpu.reason = Some(excesses);
    }
}

/// Returns the bytes that are left for another share, or `None` unless jobs share `gpu` and it can take more.
///
/// Each job counts for its share or its usage, whichever is more, and other programs for their usage.
pub(super) fn room(gpu: &GpuStatus) -> Option<u64> {
    let is_reserved = gpu.holders.iter().any(|holder| match holder.through {
        HeldThrough::Process => false,
        HeldThrough::Claim => holder.workload.is_none(),
        HeldThrough::Scheduler => true,
    });
    let is_sound = matches!(gpu.state, GpuState::Busy | GpuState::Held);
    if gpu.shares.is_empty() || gpu.is_exclusive || is_reserved || !is_sound {
        return None;
    }

    let mut counted = 0_u64;
    let mut others = gpu.mem_used?;
    for GpuShare { granted, used, .. } in &gpu.shares {
        // If a job's processes are hidden, the memory in use is taken to be its own, up to its share.
        let used = used.unwrap_or(*granted);
        counted = counted.saturating_add(used.max(*granted));
        others = others.saturating_sub(used);
    }
    Some(
        gpu.mem_total?
            .saturating_sub(counted)
            .saturating_sub(others),
    )
}
