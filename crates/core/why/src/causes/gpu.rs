//! Who used the saturated GPUs.

use crate::api::ProgramUsage;
use crate::history::named;
use crate::scene::Scene;
use crate::shares::{self, Shares};
use peermon_api::gpus::{BUSY, HOLDER_BUSY, MEMORY_TOTAL, MEMORY_USED};
use peermon_api::{Error, GpuProcessView, ProcessesResponse};

/// A GPU is one of the saturated ones with this part of its time or of its memory in use.
const USED_MIN: f64 = 0.85;
/// A holder for which a GPU works less than this part of the time only has memory there.
const HOLDER_BUSY_MIN: f64 = 0.1;

/// Returns the GPU memory of the processes that `is_wanted`.
pub(super) fn listed(scene: &Scene<'_>, is_wanted: impl Fn(&GpuProcessView) -> bool) -> Shares {
    let programs = |list: &ProcessesResponse| {
        let program = |on_gpu: &GpuProcessView| {
            let process = list.processes.iter().find(|one| one.pid == on_gpu.pid);
            ProgramUsage {
                command: on_gpu.command.clone(),
                user: on_gpu.user.clone(),
                workload: process.and_then(|process| shares::program(process, 0.0).workload),
                pids: vec![on_gpu.pid],
                usage: on_gpu.mem.unwrap_or(0) as f64,
                before: None,
            }
        };
        list.gpus
            .iter()
            .filter(|one| is_wanted(one))
            .map(program)
            .collect()
    };
    let before = scene.list_before.as_ref().map(|(_, list)| list);
    let programs = shares::over_lists(&scene.lists, before, programs);
    Shares {
        total: Some(programs.iter().map(|program| program.usage).sum()),
        programs,
        ..Shares::default()
    }
}

pub(super) async fn shares(scene: &Scene<'_>) -> Result<Shares, Error> {
    let metrics = [&BUSY, &MEMORY_USED, &MEMORY_TOTAL, &HOLDER_BUSY].map(|metric| &*metric.name);
    let all = scene.details(&metrics).await?.during;
    let highest = |metric: &str, process: &GpuProcessView| {
        let user = process
            .user
            .as_deref()
            .filter(|_| metric == HOLDER_BUSY.name);
        let own = named(&all, metric).filter(|one| {
            one.label("gpu") == process.gpu.to_string()
                && user.is_none_or(|user| one.label("user") == user)
        });
        own.filter_map(|one| one.mean(&scene.times))
            .reduce(f64::max)
    };

    Ok(listed(scene, |process| {
        let memory = highest(&MEMORY_USED.name, process).zip(highest(&MEMORY_TOTAL.name, process));
        let is_full = memory.is_some_and(|(used, total)| used >= USED_MIN * total);
        let is_busy = highest(&BUSY.name, process).is_none_or(|busy| busy >= USED_MIN);
        let works = highest(&HOLDER_BUSY.name, process).is_none_or(|busy| busy >= HOLDER_BUSY_MIN);
        is_full || (is_busy && works)
    }))
}
