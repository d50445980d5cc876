//! The kernel's OOM killer.

use super::PartEnd;
use super::part::Part;
use crate::api::{JobCause, JobCauseKind, Resource};
use crate::history::{Read, Wanted};
use crate::saturation::Saturation;
use crate::scene::Scene;
use crate::signals::{MEMORY_AVAILABLE, SIGNALS, Signals};
use crate::{HOUR, MINUTE, STEP, causes, words};
use peermon_api::Error;
use peermon_model::Unit;

/// The kills because the whole node was out of memory, and all kills.
const NODE_KILLS: &str = "peermon_mem_oom_kills_total";
const ALL_KILLS: &str = "node_vmstat_oom_kill";
/// A kill is counted up to this many seconds before or after the end that it has caused.
const KILL_DISTANCE_MAX: i64 = 20;
/// The seconds before a kill in which the memory was fullest.
const FULL_SECONDS: i64 = 20;

pub(super) async fn find(part: &Part<'_>) -> Result<Vec<JobCause>, Error> {
    let (job, node) = (&part.job.id, &part.facts.node);
    let is_counted = part.facts.oom_kills > 0.0;
    let times = match part.facts.end {
        _ if is_counted => part.times.start..part.times.end + KILL_DISTANCE_MAX,
        PartEnd::Failed | PartEnd::Killed => {
            (part.times.end - KILL_DISTANCE_MAX).max(part.times.start)
                ..part.times.end + KILL_DISTANCE_MAX
        }
        PartEnd::Ordinary | PartEnd::Lost => return Ok(Vec::new()),
    };
    let read = Read {
        node: Some(node.clone()),
        wanted: [NODE_KILLS, ALL_KILLS].map(Wanted::from).into(),
        times,
        step: if is_counted { part.step } else { STEP },
    };
    let counters = part.history.series(read).await?;
    let last_kill = |metric| {
        let points = &counters.iter().find(|one| one.metric == metric)?.points;
        Some(points.iter().rfind(|point| point.1 > 0.0)?.0)
    };

    let is_certain = is_counted || part.facts.end == PartEnd::Killed;
    let end = part.times.end..part.times.end;
    let cause =
        |times, culprit, text| vec![part.cause(JobCauseKind::OutOfMemory, times, culprit, text)];
    let Some(time) = last_kill(NODE_KILLS) else {
        if !is_counted && !(is_certain && last_kill(ALL_KILLS).is_some()) {
            return Ok(Vec::new());
        }
        let limit = part
            .facts
            .memory_limit
            .map(|bytes| format!("its memory limit of {}", words::amount(Unit::Bytes, bytes)));
        let limit = limit.unwrap_or("a memory limit".into());
        let text = format!(
            "Job {job} reached {limit} on {node}, so the kernel began to kill its processes."
        );
        return Ok(cause(&end, None, text));
    };

    let first = (time - HOUR) / MINUTE * MINUTE;
    let signals = Signals::read(part.history, node, &[(first..time + STEP, STEP)]).await?;
    // The memory can fill up between two samples, so that no signal reaches its threshold.
    let saturation = Saturation {
        signal: SIGNALS
            .iter()
            .find(|signal| signal.metric == MEMORY_AVAILABLE)
            .expect("it is listed"),
        times: time - FULL_SECONDS..time,
    };
    let scene = Scene::of_saturation(
        part.history,
        node,
        &signals,
        &saturation,
        saturation.times.clone(),
    )
    .await;
    let finding = causes::examine(&scene, Resource::Memory, Some(part.victim())).await?;
    let event = match is_certain {
        true => {
            format!("The kernel killed a process of job {job}, because {node} was out of memory.")
        }
        false => format!(
            "Job {job} failed as {node} ran out of memory, and the kernel killed a process."
        ),
    };
    Ok(cause(
        &(time..time),
        finding.culprit,
        format!("{event} {}", finding.cause),
    ))
}
