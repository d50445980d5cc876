//! A saturated resource for which the job had to wait.
//!
//! A saturation alone is no cause: a job that computes does not notice a busy disk.

use super::part::{IDLE_CPUS, NODE_CPU_PRESSURE, Part};
use crate::api::{JobCause, JobCauseKind, Resource};
use crate::saturation::{self, Saturation};
use crate::scene::Scene;
use crate::{Times, causes, length, overlap, signals, words};
use peermon_api::{Error, workloads};
use peermon_model::{Metric, units};
use std::cmp::Reverse;

const RESOURCES: [(Resource, JobCauseKind); 4] = [
    (Resource::Cpu, JobCauseKind::Cpu),
    (Resource::Memory, JobCauseKind::Memory),
    (Resource::Disk, JobCauseKind::Disk),
    (Resource::FileServer, JobCauseKind::FileServer),
];
/// The saturations of each resource that are examined, longest first.
const EXAMINED_MAX: usize = 2;
/// The part of the time from which tasks count as waiting.
const PRESSURE_MIN: f64 = 0.1;
/// The mean number of its processes in uninterruptible sleep from which a job counts as waiting.
const WAITING_MIN: f64 = 0.3;
/// A job has lost CPUs if it gets less than this part of what it otherwise uses, or has asked for.
const CPU_LOSS: f64 = 0.85;
/// A job that falls below this part of its pace has waited, even if its main thread was never seen to.
const STALLED_PACE: f64 = 0.5;

pub(super) async fn find(part: &Part<'_>) -> Result<Vec<JobCause>, Error> {
    let saturations = saturation::find(&part.signals, part.step);
    let mut found = Vec::new();
    for (resource, kind) in RESOURCES {
        for (saturation, times) in longest(part, &saturations, resource) {
            let node = &part.facts.node;
            let scene =
                Scene::of_saturation(part.history, node, &part.signals, saturation, times).await;
            let times = &scene.times;
            let has_waited = has_waited(part, &scene, resource);
            if !has_waited && resource != Resource::Cpu {
                continue;
            }

            let finding = causes::examine(&scene, resource, Some(part.victim())).await?;
            let effect = effect(part, resource, finding.mount.as_deref(), times);
            if finding.is_own {
                let text = format!(
                    "{} {}",
                    own_saturation(part, resource, effect, times),
                    finding.cause
                );
                found.push(part.cause(JobCauseKind::JobItself, times, None, text));
            } else if has_waited {
                let text = format!("{effect} {}", finding.cause);
                found.push(part.cause(kind, times, finding.culprit, text));
            }
        }
    }
    Ok(found)
}

/// Returns the longest saturations of a resource, with their times within the job. Those of two signals can overlap.
fn longest<'a>(
    part: &Part<'_>,
    all: &'a [Saturation],
    resource: Resource,
) -> Vec<(&'a Saturation, Times)> {
    let own = all.iter().filter(|one| one.resource() == resource);
    let mut own = Vec::from_iter(own.map(|one| (one, overlap(&one.times, &part.times))));
    own.sort_by_key(|(_, times)| Reverse(length(times)));

    let mut kept = Vec::<(_, Times)>::new();
    for (saturation, times) in own.into_iter().filter(|(_, times)| part.is_long(times)) {
        if kept.len() < EXAMINED_MAX
            && kept
                .iter()
                .all(|(_, other)| length(&overlap(other, &times)) < 0)
        {
            kept.push((saturation, times));
        }
    }
    kept
}

fn has_waited(part: &Part<'_>, scene: &Scene<'_>, resource: Resource) -> bool {
    let times = &scene.times;
    let has_pressure = |metric: &Metric| part.mean(&metric.name, times) >= Some(PRESSURE_MIN);
    let is_stalled = part.pace(times).is_some_and(|pace| pace < STALLED_PACE);
    let waiting = causes::waiting(scene)
        .into_iter()
        .filter(|one| part.victim().is(one));
    let is_blocked = waiting.map(|one| one.usage).sum::<f64>() >= WAITING_MIN;
    match resource {
        Resource::Cpu => has_pressure(&workloads::CPU_PRESSURE) || has_lost_cpus(part, times),
        Resource::Memory => {
            let pressure = part.signals.mean(signals::MEMORY_PRESSURE, times);
            let is_tight = pressure.is_none_or(|pressure| pressure >= PRESSURE_MIN);
            // Reclaiming memory also takes CPUs.
            let is_slowed = is_blocked || is_stalled || has_lost_cpus(part, times);
            has_pressure(&workloads::MEMORY_PRESSURE) || (is_tight && is_slowed)
        }
        _ => has_pressure(&workloads::IO_PRESSURE) || is_blocked || is_stalled,
    }
}

fn has_lost_cpus(part: &Part<'_>, times: &Times) -> bool {
    let is_contended = part
        .mean(NODE_CPU_PRESSURE, times)
        .is_none_or(|ratio| ratio >= PRESSURE_MIN);
    let wanted = part.cpus_outside(times).or(part.facts.cpu_limit);
    let is_short =
        |cpus: f64| cpus >= IDLE_CPUS && wanted.is_none_or(|wanted| cpus < CPU_LOSS * wanted);
    is_contended && part.cpus(times).is_some_and(is_short)
}

/// Returns the sentences that say what the job went through.
fn effect(part: &Part<'_>, resource: Resource, mount: Option<&str>, times: &Times) -> String {
    let object = match resource {
        Resource::Cpu => "CPUs",
        Resource::Memory => "memory",
        Resource::Disk => "a saturated disk",
        _ => mount.unwrap_or("I/O"),
    };
    let cpus = part.cpus(times).zip(part.cpus_outside(times));
    let cpus = cpus.filter(|(during, usual)| *usual >= IDLE_CPUS && *during < CPU_LOSS * usual);
    let loss = match (part.gpu_busy(times), cpus) {
        (Some(busy), _) if busy < 1.0 - PRESSURE_MIN => {
            let subject = if part.facts.gpus.len() == 1 {
                "GPU was"
            } else {
                "GPUs were"
            };
            format!(
                ", and its {subject} idle for {} of that time",
                words::percent(1.0 - busy)
            )
        }
        (_, Some((during, usual))) => {
            format!(
                ", and used {} CPUs instead of {}",
                units::number(during),
                units::number(usual)
            )
        }
        _ => String::new(),
    };
    format!(
        "Job {} waited for {object} {}{loss}.",
        part.job.id,
        part.place(times)
    )
}

fn own_saturation(part: &Part<'_>, resource: Resource, effect: String, times: &Times) -> String {
    match resource {
        Resource::Cpu => format!(
            "Job {} was its own limit: it saturated the CPUs {}.",
            part.job.id,
            part.place(times)
        ),
        _ => effect,
    }
}
