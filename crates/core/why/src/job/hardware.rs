//! Faults and throttling of the job's hardware, and a hypervisor that withholds its CPUs.

use super::part::{CPU_THROTTLES, FAULT, GPU_SLOWDOWN, IDLE_CPUS, Part};
use crate::api::{JobCause, JobCauseKind, Resource};
use crate::history::Series;
use crate::{Times, overlap, saturation};
use peermon_api::gpus::UNUSABLE;

pub(super) fn find(part: &Part<'_>) -> Vec<JobCause> {
    let (job, node) = (&part.job.id, &part.facts.node);
    let active = |series: &Series| {
        let times = series.longest_above(0.0, &part.times, part.step)?;
        Some(overlap(&times, &part.times))
    };
    let lasting = |series: &Series| active(series).filter(|times| part.is_long(times));
    let computes = |times: &Times| part.cpus(times) >= Some(IDLE_CPUS);
    let mut found = Vec::new();
    let mut add =
        |times: Times, text| found.push(part.cause(JobCauseKind::Hardware, &times, None, text));

    for series in part.of_gpus(GPU_SLOWDOWN) {
        if let Some(times) = lasting(series) {
            let (gpu, place) = (series.label("gpu"), part.place(&times));
            add(
                times,
                format!(
                    "Heat or the power supply cut the clocks of job {job}'s GPU {gpu} {place}."
                ),
            );
        }
    }
    for series in part.of_gpus(&UNUSABLE.name) {
        if let Some(times) = active(series) {
            let (gpu, reason) = (series.label("gpu"), series.label("reason"));
            add(
                times,
                format!("GPU {gpu} of {node} was unusable while job {job} had it: {reason}."),
            );
        }
    }
    // The fault of a single device or of another GPU need not concern the job.
    let is_of_node = |fault: &&Series| {
        fault.label("component") != "gpu" && ["degraded", "avoid"].contains(&fault.label("effect"))
    };
    for fault in part.series(FAULT).filter(is_of_node) {
        if let Some(times) = active(fault) {
            let [component, device, kind] =
                ["component", "device", "kind"].map(|name| fault.label(name));
            add(
                times,
                format!(
                    "{node} had a hardware fault while job {job} ran: {component} {device}, {kind}."
                ),
            );
        }
    }
    for times in part
        .series(CPU_THROTTLES)
        .filter_map(lasting)
        .filter(computes)
    {
        let text = format!(
            "Heat throttled the CPUs of job {job} {}.",
            part.place(&times)
        );
        add(times, text);
    }

    let stolen = saturation::find(&part.signals, part.step).into_iter();
    let stolen = stolen.filter(|one| one.resource() == Resource::Hypervisor);
    for times in stolen.map(|one| overlap(&one.times, &part.times)) {
        if part.is_long(&times) && computes(&times) {
            let text = format!(
                "The hypervisor withheld CPU time from job {job} {}.",
                part.place(&times)
            );
            add(times, text);
        }
    }
    found
}
