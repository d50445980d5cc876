//! A node that stopped while the job ran there.

use super::PartEnd;
use super::part::Part;
use crate::api::{Culprit, JobCause, JobCauseKind, Period, Resource};
use crate::node::{self, Moment};
use crate::{HOUR, MINUTE, STEP, outage, seconds, summary, words};
use peermon_api::Error;

/// A lost job was last seen up to this many seconds before its node stopped, because its summary is saved only now and then.
const LAST_SEEN_MAX: i64 = 7 * HOUR;
/// The seconds in which the other nodes notice a stop.
const NOTICE_SECONDS: i64 = 2 * MINUTE;

pub(super) async fn find(part: &Part<'_>) -> Result<Vec<JobCause>, Error> {
    let node = part.facts.node.as_str();
    // A job outlives a restart of the daemon.
    if part.facts.end != PartEnd::Lost {
        return Ok(Vec::new());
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
    // A busy CPU or disk does not stop a node.
    let mut resources = node::examine(part.history, node, &Moment::last(time)).await?;
    resources.retain(|report| {
        report.resource == Resource::Memory
            && report
                .saturated
                .is_some_and(|period| period.until.is_none())
    });
    let culprit = resources.first().and_then(|memory| memory.culprit.clone());
    if !resources.is_empty() {
        text += &format!(" {}", summary::headline("It", &resources));
    }
    let is_other = |culprit: &Culprit| !part.victim().is_workload(culprit.workload.as_ref());
    Ok(vec![part.cause(
        JobCauseKind::Crash,
        &(time..time),
        culprit.filter(is_other),
        text,
    )])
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
