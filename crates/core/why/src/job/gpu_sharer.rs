//! Another process on one of the job's GPUs.

use super::part::Part;
use crate::api::{Culprit, JobCause, JobCauseKind, ProgramUsage};
use crate::history::Series;
use crate::{Times, length, overlap, words};
use peermon_api::gpus::{HOLDER, HOLDER_BUSY};
use peermon_model::WorkloadKind;

/// A holder for which the GPU works less than this part of the time takes little from the job.
const BUSY_MIN: f64 = 0.1;

pub(super) fn find(part: &Part<'_>) -> Vec<JobCause> {
    let is_own = |holder: &&Series| part.victim().is_workload(holder.workload().as_ref());
    let present = |holder: &Series| holder.longest_above(0.0, &part.times, part.step);
    let mut found = Vec::new();
    for other in part.of_gpus(&HOLDER.name).filter(|holder| !is_own(holder)) {
        let own = part.series(&HOLDER.name).filter(is_own);
        let own = own.filter(|own| own.label("gpu") == other.label("gpu"));
        let both = own.filter_map(present).zip(present(other));
        let both = both.map(|(own, other)| overlap(&own, &other));
        let times = both
            .max_by_key(length)
            .map(|times| overlap(&times, &part.times));
        found.extend(
            times
                .filter(|times| part.is_long(times))
                .and_then(|times| judge(part, other, &times)),
        );
    }
    found
}

fn judge(part: &Part<'_>, other: &Series, times: &Times) -> Option<JobCause> {
    let same = part
        .series(&HOLDER_BUSY.name)
        .find(|one| one.labels == other.labels);
    let busy = same.and_then(|one| one.mean(times));
    if busy
        .or_else(|| part.gpu_busy(times))
        .is_some_and(|busy| busy < BUSY_MIN)
    {
        return None;
    }

    let suspect = ProgramUsage {
        user: other.labels.get("user").map(String::from),
        workload: other
            .workload()
            .filter(|workload| workload.kind != WorkloadKind::User),
        ..ProgramUsage::default()
    };
    let name = match &suspect.workload {
        Some(_) => words::identify(&suspect),
        None => format!(
            "a process of {}",
            suspect.user.as_deref().unwrap_or("an unknown user")
        ),
    };
    let share = match busy {
        Some(busy) => format!(", which had {} of its time", words::percent(busy)),
        None => ". The driver does not say how they divided its time".into(),
    };
    let text = format!(
        "Job {} shared GPU {} {} with {name}{share}.",
        part.job.id,
        other.label("gpu"),
        part.place(times)
    );
    let culprit = Culprit {
        node: part.facts.node.clone(),
        command: None,
        user: suspect.user,
        workload: suspect.workload,
    };
    Some(part.cause(JobCauseKind::Gpu, times, Some(culprit), text))
}
