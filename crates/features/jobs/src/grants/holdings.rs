//! What the jobs of this node hold of its GPUs, and when their time limits free their resources.

use peermon_api::gpus::{AssignedGpu, GpuStatus};
use peermon_api::workloads::LocalJob;
use peermon_api::{BestQuery, Error};
use peermon_node::gpus;
use peermon_placement::{Ending, GrantSummary};
use std::collections::BTreeSet;

/// Chooses the GPUs of a new job. The grants of the other `jobs` count, whatever the `readings` say.
pub(super) fn pick(
    jobs: &[LocalJob],
    readings: &[GpuStatus],
    query: &BestQuery,
) -> Result<Vec<AssignedGpu>, Error> {
    let required = gpus::required(query);
    if required.count == 0 {
        return Ok(Vec::new());
    }

    let has_room = |gpu: &&GpuStatus| {
        let assigned = gpu.to_assigned();
        let mut holders = on(jobs, &assigned);
        let Some(share) = query.gpu_share else {
            return holders.next().is_none();
        };
        let sum = holders.try_fold(share as u64, |sum, job| {
            (job.gpu_share > 0).then(|| sum.saturating_add(job.gpu_share))
        });
        sum.is_some() && sum <= gpu.mem_total
    };
    let left = Vec::from_iter(readings.iter().filter(has_room).cloned());
    gpus::pick(&left, &required).ok_or_else(|| Error::Conflict(format!("it lacks {required}")))
}

/// Returns the jobs that hold `gpu`.
pub(super) fn on<'a>(
    jobs: &'a [LocalJob],
    gpu: &AssignedGpu,
) -> impl Iterator<Item = &'a LocalJob> {
    jobs.iter()
        .filter(|job| job.gpus.iter().any(|own| identity(own) == identity(gpu)))
}

/// Returns whether a job shares a GPU without having asked for that.
pub(super) fn has_conflict(jobs: &[LocalJob]) -> bool {
    let whole = jobs.iter().filter(|job| job.gpu_share == 0);
    let mut gpus = whole.flat_map(|job| &job.gpus);
    gpus.any(|gpu| on(jobs, gpu).count() > 1)
}

/// Adds each user's shares of GPUs, and the endings.
pub(super) fn complete(summary: &mut GrantSummary, jobs: &[LocalJob]) {
    for user in &mut summary.users {
        let own = jobs.iter().filter(|job| job.user == user.user);
        user.gpu_share = own.map(|job| job.gpu_share).sum();
    }

    let mut limited = Vec::from_iter(jobs.iter().filter_map(|job| Some((job.deadline?, job))));
    limited.sort_by_key(|(deadline, _)| *deadline);
    let mut freed = Ending::default();
    let mut gpus = BTreeSet::new();
    for (deadline, job) in limited {
        let is_over = |other: &LocalJob| other.deadline.is_some_and(|end| end <= deadline);
        let released = job.gpus.iter().filter(|gpu| on(jobs, gpu).all(is_over));
        gpus.extend(released.map(identity));
        freed = Ending {
            second: deadline.as_seconds().ceil() as u64,
            cpus: freed.cpus + job.cpus,
            memory: freed.memory + job.memory,
            gpus: gpus.len() as u32,
        };
        summary.endings.pop_if(|last| last.second == freed.second);
        summary.endings.push(freed);
    }
}

fn identity(gpu: &AssignedGpu) -> (&str, &str) {
    (&gpu.vendor, &gpu.visible_as)
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::Timestamp;

    #[test]
    fn shared_gpu_is_freed_by_its_last_job() {
        let job = |gpu: &str, deadline: Option<f64>| LocalJob {
            cpus: 1,
            gpus: vec![AssignedGpu {
                visible_as: gpu.into(),
                ..AssignedGpu::default()
            }],
            deadline: deadline.map(Timestamp::from_seconds),
            ..LocalJob::default()
        };
        let jobs = [
            job("a", Some(30.0)),
            job("a", Some(10.0)),
            job("b", Some(20.0)),
            job("b", None),
        ];
        let mut summary = GrantSummary::default();
        complete(&mut summary, &jobs);

        let endings = summary.endings.iter().map(|e| (e.second, e.cpus, e.gpus));
        assert_eq!(
            Vec::from_iter(endings),
            [(10, 1, 0), (20, 2, 0), (30, 3, 1)]
        );
    }
}
