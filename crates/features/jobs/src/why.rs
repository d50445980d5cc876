//! Tells the engine of `peermon why` what is known about a job.

use crate::api::{ExplainJob, GetJob, JobExplanation};
use crate::{Jobs, report};
use peermon_api::{Caller, Error};
use peermon_job_report::{JobEnding, JobOutcome, JobReport, JobState};
use peermon_runtime::NodeSelector;
use peermon_why::job::{JobFacts, PartEnd, PartFacts};
use std::collections::BTreeSet;

const SIGKILL: i32 = 9;

pub(crate) async fn serve(
    jobs: Jobs,
    caller: Caller,
    request: ExplainJob,
) -> Result<JobExplanation, Error> {
    let ExplainJob { id, user, before } = request;
    let found = report::gather(jobs.clone(), caller.clone(), GetJob { id, user, before }).await?;
    let _slot = jobs.queries.acquire(&caller.principal).await;
    explain(&jobs, caller, &found.job).await
}

pub(crate) async fn explain(
    jobs: &Jobs,
    caller: Caller,
    job: &JobReport,
) -> Result<JobExplanation, Error> {
    let comparison = report::compare(jobs, caller, job).await;
    let mut facts = facts(job);
    let mut failure = None;
    match comparison {
        Ok(comparison) => facts.differences = comparison.findings,
        Err(error) => failure = Some(format!("Its nodes could not be compared: {error}.")),
    }
    let mut found = jobs.cx.peer_call(jobs.cx.host.id(), &facts).await?;
    found.summary.extend(failure);
    Ok(found)
}

fn facts(job: &JobReport) -> JobFacts {
    let launch = job.launch.as_ref();
    let outcome = launch.and_then(|launch| launch.outcome.as_ref());
    let has_run = job.state != JobState::Waiting
        && outcome.is_none_or(|outcome| outcome.kind != JobEnding::NotStarted);
    // A job that ends at once is never sampled.
    let placed = launch.filter(|launch| has_run && !launch.nodes.is_empty());
    let placed =
        placed.and_then(|launch| launch.nodes.parse::<NodeSelector>().ok()?.literal_names());
    let mut names = BTreeSet::from_iter(placed.into_iter().flatten());
    names.extend(job.nodes.iter().map(|node| node.node.clone()));

    let failure = outcome
        .filter(|outcome| outcome.kind == JobEnding::Exited && job.state == JobState::Failed);
    JobFacts {
        id: job.id.clone(),
        user: job.user.clone(),
        start: job.start,
        end: job.end,
        failure: failure.map(|outcome| outcome.text.clone()),
        parts: names.into_iter().map(|name| part(job, name)).collect(),
        differences: Vec::new(),
    }
}

fn part(job: &JobReport, node: String) -> PartFacts {
    let sampled = job.nodes.iter().find(|one| one.node == node);
    let usage = sampled.map(|one| one.usage).unwrap_or_default();
    let launch = job.launch.as_ref();
    let part = launch.and_then(|launch| launch.parts.iter().find(|part| part.node == node));
    let state = part.map(|part| part.state).or(sampled.map(|one| one.state));
    let end = match state.unwrap_or(job.state) {
        JobState::Lost | JobState::Unknown => PartEnd::Lost,
        _ => part
            .and_then(|part| part.outcome.as_ref())
            .map_or(PartEnd::Ordinary, end_of),
    };
    // A job that is killed at once is never sampled.
    let counted = part.and_then(|part| part.outcome.as_ref()?.usage?.oom_kills);
    let requested = launch
        .map(|launch| launch.request.memory as f64)
        .filter(|bytes| *bytes > 0.0);
    let gpus = job.gpu_usage.iter().filter(|gpu| gpu.node == node);
    PartFacts {
        end,
        oom_kills: usage
            .oom_kills
            .or(counted.map(|kills| kills as f64))
            .unwrap_or(0.0),
        cpu_limit: usage.cpu_limit,
        memory_limit: match launch {
            Some(launch) => requested.filter(|_| launch.terms.enforces_memory),
            None => usage.memory_limit,
        },
        gpus: gpus.map(|gpu| gpu.index).collect(),
        node,
    }
}

fn end_of(outcome: &JobOutcome) -> PartEnd {
    match outcome.kind {
        JobEnding::Exited if outcome.signal == Some(SIGKILL) => PartEnd::Killed,
        JobEnding::Exited if outcome.exit_status != Some(0) => PartEnd::Failed,
        _ => PartEnd::Ordinary,
    }
}
