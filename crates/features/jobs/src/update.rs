//! Passes what `peermon run` reports about its job to the job's nodes, and records the job's end.

use crate::Jobs;
use crate::api::{PartStep, PartUpdate, UpdateJob, UpdatedJob};
use crate::grants::UpdatePart;
use crate::launch::check;
use crate::queue::check_scope;
use futures_util::{StreamExt, stream};
use peermon_api::{Caller, Error, Role};
use peermon_job_report::{JobState, Launch};
use peermon_model::{Extension, NodeEntry, NodeId};
use peermon_runtime::{is_live, now};
use std::time::Duration;

/// The longest job.
const DURATION_MAX: Duration = Duration::from_hours(10 * 365 * 24);
/// The size of [`UpdateJob::attempt`].
const ATTEMPT_BYTES_MAX: usize = 64;
/// Nodes that are told at the same time.
const CONCURRENT_CALLS_MAX: usize = 64;

pub(crate) fn register(jobs: &Jobs) {
    jobs.cx.router.call(jobs, update);
}

async fn update(jobs: Jobs, caller: Caller, request: UpdateJob) -> Result<UpdatedJob, Error> {
    let mut launch = to_launch(&caller, &request)?;
    let mut updated = UpdatedJob::default();
    if !jobs.queue.admit(&mut launch, &request).await? {
        updated.cancelled = true;
        return Ok(updated);
    }

    let table = jobs.cx.host.table();
    let mut calls = Vec::new();
    for part in request.parts {
        let node = part
            .node
            .parse::<NodeId>()
            .ok()
            .and_then(|id| table.node(&id));
        if part.step == PartStep::Start
            && request.attempt.is_some()
            && let Some(node) = node
        {
            if let Some(path) = node.record.extensions.get(&Extension::SUPERVISOR) {
                let path = String::from_utf8(path.clone()).unwrap_or_default();
                updated.executables.insert(part.node.clone(), path);
            } else if is_live(node) {
                updated.too_old.insert(part.node);
                continue;
            }
        }
        calls.push(send(&jobs, &launch, &request.attempt, node, part));
    }

    let mut answers = stream::iter(calls).buffer_unordered(CONCURRENT_CALLS_MAX);
    while let Some((node, result)) = answers.next().await {
        if let Err(error) = result {
            if matches!(error, Error::Unavailable(_)) {
                updated.silent.insert(node.clone());
            }
            updated.failed.insert(node, error.to_string());
        }
    }
    drop(answers);

    if let Some(outcome) = request.outcome {
        launch.finish(now(), outcome);
        jobs.queue.close(launch).await?;
    }
    Ok(updated)
}

/// Returns the node's ID with its answer.
async fn send(
    jobs: &Jobs,
    launch: &Launch,
    attempt: &Option<String>,
    node: Option<&NodeEntry>,
    part: PartUpdate,
) -> (String, Result<(), Error>) {
    let node = match node {
        Some(node) if is_live(node) => node.record.id,
        Some(_) => {
            return (
                part.node,
                Err(Error::Unavailable("its daemon is down".into())),
            );
        }
        None => return (part.node, Err(Error::NotFound("it is not a member".into()))),
    };
    let is_start = part.step == PartStep::Start;
    let update = UpdatePart {
        launch: Launch {
            outcome: part.outcome,
            ..launch.clone()
        },
        step: part.step,
        pid: part.pid,
        attempt: attempt.clone().filter(|_| is_start),
    };
    let result = crate::call_node(&jobs.cx, node, &update).await;
    // The node answers "not found" if only its offer has lapsed.
    if is_start && matches!(result, Err(Error::Conflict(_) | Error::Unavailable(_))) {
        jobs.queue.avoid(node);
    }
    (part.node, result)
}

fn to_launch(caller: &Caller, request: &UpdateJob) -> Result<Launch, Error> {
    let duration = Duration::try_from_secs_f64(request.seconds).ok();
    let duration = duration.filter(|duration| *duration <= DURATION_MAX);
    let duration = duration
        .ok_or_else(|| Error::BadRequest("`seconds` must be from 0 to ten years".into()))?;
    let own_name = caller.job_owner();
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
        terms: request.terms,
        submitted: request.submitted.unwrap_or(start).min(start),
        start,
        end,
        nodes: Some(request.nodes.clone())
            .filter(|nodes| Launch::can_hold(nodes))
            .unwrap_or_default(),
        node_count: request.node_count,
        failed: request.failed.min(request.node_count),
        ..Launch::default()
    };
    let outcomes = request
        .parts
        .iter()
        .map(|part| &part.outcome)
        .chain([&request.outcome]);
    let reasons = request
        .parts
        .iter()
        .flat_map(|part| &part.setback)
        .map(|s| &s.reason);
    let mut texts = outcomes
        .flatten()
        .map(|outcome| &outcome.text)
        .chain(reasons);
    if !texts.all(|text| Launch::can_hold(text)) {
        let message = "the text of an outcome or a setback must be at most 1,024 bytes";
        return Err(Error::BadRequest(message.into()));
    }
    if request
        .attempt
        .as_ref()
        .is_some_and(|text| text.len() > ATTEMPT_BYTES_MAX)
    {
        return Err(Error::BadRequest(
            "`attempt` must be at most 64 bytes long".into(),
        ));
    }
    check_scope(request.scope.as_ref())?;
    check(&launch)?;
    Ok(launch)
}
