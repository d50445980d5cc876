//! Passes what `peermon run` reports about its job to the job's nodes, and records the job's end.

use crate::Jobs;
use crate::api::{PartStep, PartUpdate, UpdateJob, UpdatedJob};
use crate::grants::UpdatePart;
use crate::launch::check;
use futures_util::{StreamExt, stream};
use peermon_api::{Caller, Error, Role};
use peermon_job_report::{JobOutcome, JobState, Launch};
use peermon_model::NodeId;
use peermon_runtime::{is_live, now};
use std::time::Duration;

/// The longest job.
const DURATION_MAX: Duration = Duration::from_hours(10 * 365 * 24);
/// Nodes that are told at the same time.
const CONCURRENT_CALLS_MAX: usize = 64;

pub(crate) fn register(jobs: &Jobs) {
    jobs.cx.router.call(jobs, update);
}

async fn update(jobs: Jobs, caller: Caller, request: UpdateJob) -> Result<UpdatedJob, Error> {
    let mut launch = to_launch(&caller, &request)?;
    let is_start = request.parts.iter().any(|p| p.step == PartStep::Start);
    if is_start && jobs.queue.is_cancelled(&launch.id) {
        return Ok(UpdatedJob {
            cancelled: true,
            ..UpdatedJob::default()
        });
    }

    let mut updated = UpdatedJob::default();
    let mut answers = stream::iter(request.parts)
        .map(|part| send(&jobs, &launch, part))
        .buffer_unordered(CONCURRENT_CALLS_MAX);
    while let Some((node, result)) = answers.next().await {
        if let Err(error) = result {
            updated.failed.insert(node, error.to_string());
        }
    }
    drop(answers);

    if let Some(outcome) = request.outcome {
        launch.finish(now(), outcome);
    } else if !is_start {
        return Ok(updated);
    }
    // The record of the start matters if a node dies before its own has been copied.
    jobs.recorder.store_launch(launch.clone());
    jobs.queue.leave(&launch);
    Ok(updated)
}

async fn send(jobs: &Jobs, launch: &Launch, part: PartUpdate) -> (String, Result<(), Error>) {
    let table = jobs.cx.host.table();
    let node = part.node.parse::<NodeId>().ok();
    let Some(node) = node.filter(|id| table.node(id).is_some_and(is_live)) else {
        let error = Error::Unavailable("its daemon is down".into());
        return (part.node, Err(error));
    };
    let update = UpdatePart {
        launch: Launch {
            outcome: part.outcome,
            ..launch.clone()
        },
        step: part.step,
        pid: part.pid,
    };
    if part.step == PartStep::End {
        jobs.queue.expect_room();
    }
    (part.node, crate::call_node(&jobs.cx, node, &update).await)
}

fn to_launch(caller: &Caller, request: &UpdateJob) -> Result<Launch, Error> {
    let duration = Duration::try_from_secs_f64(request.seconds).ok();
    let duration = duration.filter(|duration| *duration <= DURATION_MAX);
    let duration = duration
        .ok_or_else(|| Error::BadRequest("`seconds` must be from 0 to ten years".into()))?;
    let own_name = caller.principal.to_string();
    let user = request.user.clone().unwrap_or_else(|| own_name.clone());
    if user != own_name {
        caller.require(Role::Admin)?;
    }

    let end = now();
    let start = end - duration;
    let launch = Launch {
        id: request.id.clone(),
        name: request.name.clone(),
        user,
        state: JobState::Running,
        request: request.request,
        submitted: request.submitted.unwrap_or(start).min(start),
        start,
        end,
        nodes: Some(request.nodes.clone())
            .filter(|nodes| Launch::can_hold(nodes))
            .unwrap_or_default(),
        node_count: request.node_count,
        failed: request.failed.min(request.node_count),
        reported: 0,
        outcome: None,
    };
    let parts = request.parts.iter().map(|part| &part.outcome);
    let mut outcomes = parts.chain([&request.outcome]).flatten();
    if !outcomes.all(|outcome: &JobOutcome| Launch::can_hold(&outcome.text)) {
        let message = "the text of an outcome must be at most 1,024 bytes";
        return Err(Error::BadRequest(message.into()));
    }
    check(&launch)?;
    Ok(launch)
}
