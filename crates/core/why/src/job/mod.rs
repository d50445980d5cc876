//! Finds what slowed or killed a job. Each kind of cause has a file, and a line in [`RULES`].

mod crash;
mod gpu_sharer;
mod hardware;
mod neighbour;
mod out_of_memory;
mod own_limit;
mod part;

use crate::api::{Culprit, JobCause, JobCauseKind, JobExplanation};
use crate::history::History;
use crate::{Times, seconds, timestamp, words};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use part::Part;
use peermon_api::compare::ComparisonFinding;
use peermon_api::history::QUERY_TIMEOUT;
use peermon_api::{Call, Error, Route};
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// The nodes of a job that are examined, and at the same time.
const NODES_MAX: usize = 64;
const CONCURRENT_NODES: usize = 8;
const CAUSES_MAX: usize = 5;
/// The nodes that a sentence names.
const NAMES_MAX: usize = 4;

type Rule = for<'a> fn(&'a Part<'a>) -> BoxFuture<'a, Result<Vec<JobCause>, Error>>;

/// Each examines the job on one node.
const RULES: [Rule; 6] = [
    |part| crash::find(part).boxed(),
    |part| out_of_memory::find(part).boxed(),
    |part| neighbour::find(part).boxed(),
    |part| async { Ok(gpu_sharer::find(part)) }.boxed(),
    |part| async { Ok(hardware::find(part)) }.boxed(),
    |part| async { Ok(own_limit::find(part)) }.boxed(),
];

/// Examines a job. The jobs feature sends this to its own node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct JobFacts {
    /// The job's ID.
    pub id: String,
    /// Its owner.
    pub user: String,
    /// When it started.
    pub start: Timestamp,
    /// When it ended, or was last seen.
    pub end: Timestamp,
    /// How its command has failed, such as `exit 3`, if it has.
    pub failure: Option<String>,
    /// Its nodes.
    pub parts: Vec<PartFacts>,
    /// How some of them differed from the others.
    pub differences: Vec<ComparisonFinding>,
}

impl Call for JobFacts {
    type Response = JobExplanation;
    const ROUTE: Route = Route::peer("history/why-job")
        .costly()
        .timeout(QUERY_TIMEOUT);
}

/// A job on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PartFacts {
    /// The node's name.
    pub node: String,
    /// How it ended there.
    pub end: PartEnd,
    /// The processes that the kernel is known to have killed for lack of memory.
    pub oom_kills: f64,
    /// The CPUs that it requested.
    pub cpu_limit: Option<f64>,
    /// The memory at which it is killed, in bytes.
    pub memory_limit: Option<f64>,
    /// The indices of its GPUs.
    pub gpus: Vec<u32>,
}

/// How a job ended on one node, from the least to the most telling.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PartEnd {
    /// It runs, has succeeded, or was ended on purpose.
    #[default]
    Ordinary,
    /// Its command failed.
    Failed,
    /// Its command got SIGKILL, and not from peermon.
    Killed,
    /// Nobody saw its end.
    Lost,
}

/// Explains a job. The caller adds the stores that did not answer.
///
/// # Errors
///
/// Fails if the history cannot be read.
pub async fn explain(history: &dyn History, job: &JobFacts) -> Result<JobExplanation, Error> {
    let is_odd = |part: &PartFacts| {
        job.differences
            .iter()
            .any(|one| one.nodes.contains(&part.node))
    };
    let mut parts = Vec::from_iter(&job.parts);
    parts.sort_by_key(|part| Reverse((part.end, part.oom_kills > 0.0, is_odd(part))));
    parts.truncate(NODES_MAX);
    let reads = Vec::from_iter(
        parts
            .iter()
            .map(|facts| examine(history, job, facts).boxed()),
    );
    let found: Vec<_> = stream::iter(reads)
        .buffered(CONCURRENT_NODES)
        .try_collect()
        .await?;

    let unknown = parts
        .iter()
        .zip(&found)
        .filter(|(_, (has_data, _))| !has_data);
    let unknown = Vec::from_iter(unknown.map(|(part, _)| part.node.clone()));
    let mut causes = Vec::from_iter(found.into_iter().flat_map(|(_, causes)| causes));
    let slow_nodes = slow_nodes(job, &causes);
    causes.extend(slow_nodes);
    let causes = rank(causes);

    let mut summary = Vec::from_iter(causes.iter().map(|cause| cause.text.clone()));
    let is_end_explained = causes.iter().any(|cause| urgency(cause.kind) == 2);
    if unknown.len() < parts.len()
        && (causes.is_empty() || (job.failure.is_some() && !is_end_explained))
    {
        summary.insert(0, no_cause(job));
    }
    summary.extend(limits(job, &unknown));
    Ok(JobExplanation {
        job: job.id.clone(),
        summary,
        causes,
        ..JobExplanation::default()
    })
}

/// Returns whether the node has data for the job's time, and the causes on it.
async fn examine(
    history: &dyn History,
    job: &JobFacts,
    facts: &PartFacts,
) -> Result<(bool, Vec<JobCause>), Error> {
    let part = Part::read(history, job, facts).await?;
    let mut causes = Vec::new();
    for rule in RULES {
        causes.extend(rule(&part).await?);
    }
    Ok((part.has_data(), causes))
}

/// Returns the nodes that stood out from the job's others, unless their cause is `known`.
fn slow_nodes(job: &JobFacts, known: &[JobCause]) -> Vec<JobCause> {
    let differences = job.differences.iter().filter(|_| job.parts.len() > 1);
    let slow = differences.filter_map(|finding| {
        let (outlier, node) = finding.outlier.as_ref().zip(finding.nodes.first())?;
        let is_known =
            |cause: &JobCause| cause.node == *node && cause.kind != JobCauseKind::JobItself;
        (!known.iter().any(is_known)).then(|| JobCause {
            kind: JobCauseKind::SlowNode,
            node: node.clone(),
            since: outlier.since,
            until: outlier.until,
            culprit: None,
            text: format!(
                "One node may have held up job {}. {}",
                job.id, finding.summary
            ),
        })
    });
    slow.collect()
}

/// Puts what ended the job first, and keeps the longest of each cause. The job's own limit counts only without others.
fn rank(mut causes: Vec<JobCause>) -> Vec<JobCause> {
    causes.sort_by_key(|cause| Reverse((urgency(cause.kind), cause.until.since(cause.since))));
    let mut kept = Vec::<JobCause>::new();
    for cause in causes {
        let is_repeated = kept.iter().any(|other| {
            let is_same_place = other.node == cause.node || cause.culprit.is_some();
            (other.kind, &other.culprit) == (cause.kind, &cause.culprit) && is_same_place
        });
        if !is_repeated && (cause.kind != JobCauseKind::JobItself || kept.is_empty()) {
            kept.push(cause);
        }
    }
    kept.truncate(CAUSES_MAX);
    kept
}

fn urgency(kind: JobCauseKind) -> u8 {
    match kind {
        JobCauseKind::Crash | JobCauseKind::OutOfMemory => 3,
        // A lack of memory also loads the CPUs and disks.
        JobCauseKind::Memory => 2,
        JobCauseKind::JobItself => 0,
        _ => 1,
    }
}

fn no_cause(job: &JobFacts) -> String {
    match &job.failure {
        Some(failure) => format!(
            "Job {} ended with {failure}. No crash or lack of memory explains that; see its output.",
            job.id
        ),
        None => format!(
            "Found no cause: no neighbour, file server or fault of its nodes slowed job {}.",
            job.id
        ),
    }
}

/// Says what could not be examined.
fn limits(job: &JobFacts, unknown: &[String]) -> Option<String> {
    if job.parts.is_empty() {
        return Some(format!("Job {} has not run on any node.", job.id));
    }
    let mut names = unknown[..unknown.len().min(NAMES_MAX)].to_vec();
    names.extend((unknown.len() > NAMES_MAX).then(|| "others".into()));
    if !names.is_empty() {
        let names = words::list(&names);
        return Some(format!(
            "The history of {names} for that time is missing, or too coarse to tell."
        ));
    }
    (job.parts.len() > NODES_MAX).then(|| {
        format!(
            "Only {NODES_MAX} of its {} nodes were examined.",
            job.parts.len()
        )
    })
}

impl JobFacts {
    fn times(&self) -> Times {
        seconds(self.start)..seconds(self.end) + 1
    }
}

impl Part<'_> {
    fn cause(
        &self,
        kind: JobCauseKind,
        times: &Times,
        culprit: Option<Culprit>,
        text: String,
    ) -> JobCause {
        JobCause {
            kind,
            node: self.facts.node.clone(),
            since: timestamp(times.start),
            until: timestamp(times.end),
            culprit,
            text,
        }
    }
}
