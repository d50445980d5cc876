//! The limits that a job sets for itself.

use super::part::Part;
use crate::api::{JobCause, JobCauseKind};
use crate::words;
use peermon_api::workloads::THROTTLED;
use peermon_model::units;

/// The part of the time or of a request from which it counts as fully used.
const FULL: f64 = 0.9;
/// The part of the time from which a CPU quota slows a job.
const THROTTLED_MIN: f64 = 0.2;
/// A job that uses this many CPUs runs one thread at full speed.
const ONE_THREAD: std::ops::Range<f64> = FULL..1.1;

pub(super) fn find(part: &Part<'_>) -> Vec<JobCause> {
    let Some(reason) = reason(part) else {
        return Vec::new();
    };
    let text = format!("Job {} was its own limit: {reason}.", part.job.id);
    vec![part.cause(JobCauseKind::JobItself, &part.times, None, text)]
}

fn reason(part: &Part<'_>) -> Option<String> {
    let times = &part.times;
    if !part.is_long(times) {
        return None;
    }
    if let Some(busy) = part.gpu_busy(times).filter(|busy| *busy >= FULL) {
        let gpus = if part.facts.gpus.len() == 1 {
            "GPU"
        } else {
            "GPUs"
        };
        return Some(format!(
            "it kept its {gpus} busy {} of the time",
            words::percent(busy)
        ));
    }
    if let Some(ratio) = part
        .mean(&THROTTLED.name, times)
        .filter(|ratio| *ratio >= THROTTLED_MIN)
    {
        return Some(format!(
            "its CPU quota stopped it {} of the time",
            words::percent(ratio.min(1.0))
        ));
    }
    let cpus = part.cpus(times)?;
    if ONE_THREAD.contains(&cpus) {
        return Some("it kept one CPU busy, as a single thread does".into());
    }
    let limit = part.facts.cpu_limit.filter(|limit| cpus >= FULL * limit)?;
    Some(format!(
        "it used {} CPUs, and had asked for {}",
        units::number(cpus),
        units::number(limit)
    ))
}
