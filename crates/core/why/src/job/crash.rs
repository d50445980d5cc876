//! A node that stopped, or stalled for lack of memory, while the job ran there.

use super::PartEnd;
use super::part::Part;
use crate::api::{Culprit, JobCause, JobCauseKind, Period, Resource};
use crate::node::{self, Moment};
use crate::{HOUR, MINUTE, STEP, length, outage, seconds, summary, words};
use peermon_api::Error;

/// A lost job was last seen up to this many seconds before its node stopped, because its summary is saved only now and then.
const LAST_SEEN_MAX: i64 = 7 * HOUR;
/// The seconds in which the other nodes notice a stop.
const NOTICE_SECONDS: i64 = 2 * MINUTE;

pub(super) async fn find(part: &Part<'_>) -> Result<Vec<JobCause>, Error> {
    let node = part.facts.node.as_str();
    // A job outlives a restart of the daemon.
    if part.facts.end != PartEnd::Lost {
        return Ok(Vec::from_iter(stall(part).await?));
    }
    // A quick reboot can hide within a minute, and a node that was away for days finds its job gone only then.
    let near = (part.times.end - HOUR).max(part.times.start - STEP);
    let mut outage = nearest_outage(part, near, STEP).await?;
    if outage.is_none() {
        outage = nearest_outage(part, part.times.start - STEP, MINUTE).await?;
    }
    let Some(outage) = outage else {
        return Ok(Vec::new());
    };

    let time = seconds(outage.since);
    let events = part
        .history
        .events(node, "member.", time..time + NOTICE_SECONDS)
        .await?;
    let mut text = format!(
        "After job {} had run for {}, {node} stopped reporting{}.",
        part.job.id,
        words::duration(time - part.times.start),
        outage::manner(&events, outage)
    );
    let (sentences, culprit) = lack_of_memory(part, time).await?.unzip();
    text.extend(sentences.map(|sentences| format!(" {sentences}")));
    Ok(vec![part.cause(
        JobCauseKind::Crash,
        &(time..time),
        culprit.flatten(),
        text,
    )])
}

/// A node that thrashes records nothing, so its longest silence stands for the saturation.
async fn stall(part: &Part<'_>) -> Result<Option<JobCause>, Error> {
    let node = part.facts.node.as_str();
    let heartbeats = part
        .history
        .heartbeats(node, part.times.start..part.times.end + MINUTE, part.step)
        .await?;
    let outages = outage::newest_first(&heartbeats, part.times.end);
    let silences = outages.filter_map(|outage| {
        Some(seconds(outage.since)..seconds(outage.until?).min(part.times.end))
    });
    let Some(times) = silences
        .max_by_key(length)
        .filter(|times| part.is_long(times))
    else {
        return Ok(None);
    };
    Ok(lack_of_memory(part, times.start)
        .await?
        .map(|(sentences, culprit)| {
            let duration = words::duration(length(&times));
            let text = format!(
                "While job {} ran, {node} was silent for {duration}. {sentences}",
                part.job.id
            );
            part.cause(JobCauseKind::Memory, &times, culprit, text)
        }))
}

/// Describes a lack of memory that lasted until the node fell silent at `time`. A busy CPU or disk does not do that.
async fn lack_of_memory(
    part: &Part<'_>,
    time: i64,
) -> Result<Option<(String, Option<Culprit>)>, Error> {
    let mut resources = node::examine(part.history, &part.facts.node, &Moment::last(time)).await?;
    resources.retain(|report| {
        report.resource == Resource::Memory
            && report
                .saturated
                .is_some_and(|period| period.until.is_none())
    });
    let is_other = |culprit: &Culprit| !part.victim().is_workload(culprit.workload.as_ref());
    let culprit = resources
        .first()
        .map(|memory| memory.culprit.clone().filter(is_other));
    Ok(culprit.map(|culprit| (summary::headline("It", &resources), culprit)))
}

/// Returns the outage since `start` that began closest to the job's end.
async fn nearest_outage(part: &Part<'_>, start: i64, step: i64) -> Result<Option<Period>, Error> {
    let node = part.facts.node.as_str();
    let end = part.times.end + LAST_SEEN_MAX;
    let heartbeats = part.history.heartbeats(node, start..end, step).await?;
    let member = peermon_api::find_node(part.history.table(), node).ok();
    let is_running = member.is_some_and(|member| member.state.is_live());

    // The heartbeats of a running node end with the present, and not with an outage.
    let outages = outage::newest_first(&heartbeats, end);
    let outages = outages.filter(|outage| outage.until.is_some() || !is_running);
    Ok(outages.min_by_key(|outage| (seconds(outage.since) - part.times.end).abs()))
}
