//! Gathers the records of one job.

use crate::Jobs;
use crate::api::{GetJob, JobResponse, ListWaiting};
use crate::record::{self, Record};
use futures_util::{StreamExt, stream};
use peermon_api::compare::{Compare, Comparison, JobExtent, LocateJob};
use peermon_api::hardware::WORKLOAD_GPU_ERROR;
use peermon_api::history::{JOB_EVENTS, StoredEvents, StoredEventsQuery, UnansweredNode};
use peermon_api::{Call, Caller, Error, Route};
use peermon_job_report::{JobReport, JobState, Launch, Launches, NodeSummary, Records};
use peermon_model::{NodeId, Snapshot, Timestamp};
use peermon_runtime::{CLOCK_LEAD_MAX, NodeSelector, Reservation, blocking, is_live, now};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;

/// The most events of one job. A job on 2,000 nodes has room for 25 checkpoints.
const EVENTS_MAX: u32 = 50_000;
/// The records of one job that a node may have in memory.
const RECORDS_PER_NODE_MAX: usize = 256;
/// The memory of a record and of its part of the report.
const RECORD_BYTES: usize = 2048;
/// Leaves time to ask for the running job if the stores do not answer.
const STORED_TIMEOUT: Duration = Duration::from_secs(40);
/// Nodes that are asked at the same time.
const CONCURRENT_CALLS_MAX: usize = 64;
/// The field of an event's data that names the node that recorded it, if it claims to be another's.
const REPORTED_BY: &str = "reported_by";
/// The GPU errors that a report shows, and the time for finding them.
const GPU_ERRORS_MAX: u32 = 5;
const GPU_ERRORS_TIMEOUT: Duration = Duration::from_secs(5);
/// The error that ends a job can come after its last sample.
const GPU_ERROR_DELAY: Duration = Duration::from_secs(30);
/// A shorter job is mostly its start-up, so its nodes are not compared.
const COMPARED_SECONDS_MIN: f64 = 60.0;
/// The fewest nodes or GPUs among which one can be the odd one out.
const COMPARED_MIN: usize = 3;
/// The silent nodes that a job's record names.
const SILENT_NAMES_MAX: usize = 4;
/// Seconds for that comparison.
const COMPARE_SECONDS: f64 = 10.0;

/// Reads the records of a job that a node has in memory.
#[derive(Serialize, Deserialize)]
struct ReadCurrent {
    id: String,
}

impl Call for ReadCurrent {
    type Response = Vec<Record>;
    const ROUTE: Route = Route::peer("jobs/current");
}

pub(crate) fn register(jobs: &Jobs) {
    let router = &jobs.cx.router;
    router.call(jobs, serve);
    router.peer_call(jobs, locate);
    router.peer_call(jobs, |jobs, _, request: ReadCurrent| async move {
        Ok(jobs.current(|record| record.id() == request.id))
    });
}

/// Returns the names of the members that are live, or of those that are not.
pub(crate) fn names(table: &Snapshot, are_live: bool) -> BTreeSet<String> {
    let members = table.nodes.iter().filter(|node| !node.record.listen_only);
    let wanted = members.filter(|node| is_live(node) == are_live);
    wanted.map(|node| node.record.name.to_string()).collect()
}

/// Returns the members that can be asked, starting with this node.
pub(crate) fn live_nodes(table: &Snapshot) -> Vec<NodeId> {
    let live = table
        .nodes
        .iter()
        .filter(|node| is_live(node) && !node.record.listen_only);
    let others = live.map(|node| node.record.id).filter(|id| *id != table.me);
    std::iter::once(table.me).chain(others).collect()
}

pub(crate) fn node_name(table: &Snapshot, id: NodeId) -> String {
    table
        .node(&id)
        .map_or_else(|| id.short(), |node| node.record.name.to_string())
}

/// Completes the merged record of a job, given the names of the members that do not answer.
pub(crate) fn complete(launch: &mut Launch, silent: &BTreeSet<String>) {
    let names = match launch.nodes.parse::<NodeSelector>() {
        _ if silent.is_empty() || (launch.nodes.is_empty() && launch.node_count < 2) => None,
        Ok(nodes) if !launch.nodes.is_empty() => nodes.literal_names().map(|names| &names & silent),
        // The job has too many nodes to name them.
        _ => Some(silent.clone()),
    };
    let names = Vec::from_iter(names.into_iter().flatten().take(SILENT_NAMES_MAX));
    launch.complete(&names.join(", "));
}

async fn serve(jobs: Jobs, caller: Caller, request: GetJob) -> Result<JobResponse, Error> {
    let mut response = gather(jobs.clone(), caller.clone(), request).await?;
    let job = &response.job;
    if job.state == JobState::Waiting {
        let mut waiting = jobs
            .cx
            .call_as(caller, &ListWaiting {})
            .await?
            .jobs
            .into_iter();
        response.waiting = waiting.find(|other| other.id == job.id && other.user == job.user);
        return Ok(response);
    }
    if job.usage.gpus >= Some(1.0) {
        let errors = gpu_errors(&jobs, caller.clone(), job).await;
        response.warnings.extend(errors);
    }
    match compare(&jobs, caller, job).await {
        Ok(comparison) => {
            response.differences = comparison.findings;
            response.warnings.extend(comparison.warnings);
        }
        Err(error) => response
            .warnings
            .push(format!("cannot compare the job's nodes: {error}")),
    }
    Ok(response)
}

/// Finds the nodes of a job that differ from its others. A small or short job has none.
pub(crate) async fn compare(
    jobs: &Jobs,
    caller: Caller,
    job: &JobReport,
) -> Result<Comparison, Error> {
    let gpus = job.usage.gpus.unwrap_or(0.0) as usize;
    if job.nodes.len().max(gpus) < COMPARED_MIN || job.seconds() < COMPARED_SECONDS_MIN {
        return Ok(Comparison::default());
    }

    let extent = extent(job);
    let request = Compare {
        job: Some(job.id.clone()),
        nodes: Some(extent.nodes.join(",")),
        from: Some(extent.start),
        to: Some(extent.end),
        timeout: Some(COMPARE_SECONDS),
        ..Compare::default()
    };
    jobs.cx.call_as(caller, &request).await
}

/// Returns a warning for each of the last GPU errors that a job caused.
async fn gpu_errors(jobs: &Jobs, caller: Caller, job: &JobReport) -> Vec<String> {
    let query = StoredEventsQuery {
        kind: WORKLOAD_GPU_ERROR.into(),
        from: Some(job.start),
        to: Some(job.end + GPU_ERROR_DELAY),
        contains: format!("job {} caused ", job.id),
        limit: Some(GPU_ERRORS_MAX),
        ..StoredEventsQuery::default()
    };
    let events = match timeout(GPU_ERRORS_TIMEOUT, jobs.cx.call_as(caller, &query)).await {
        Ok(Ok(stored)) => stored.events,
        Ok(Err(error)) => return vec![format!("cannot read the job's GPU errors: {error}")],
        Err(_) => return vec!["cannot read the job's GPU errors in time".into()],
    };
    let warnings = events
        .iter()
        .map(|e| format!("on {}, {}", e.node, e.message));
    warnings.collect()
}

async fn locate(jobs: Jobs, peer: NodeId, LocateJob { id }: LocateJob) -> Result<JobExtent, Error> {
    if peer != jobs.cx.host.id() {
        return Err(Error::BadRequest("only a node itself may ask this".into()));
    }
    let request = GetJob {
        id,
        ..GetJob::default()
    };
    Ok(extent(&gather(jobs, Caller::DAEMON, request).await?.job))
}

fn extent(job: &JobReport) -> JobExtent {
    JobExtent {
        nodes: job.nodes.iter().map(|node| node.node.clone()).collect(),
        start: job.start,
        end: job.end,
    }
}

/// Returns the report without the comparison of the job's nodes.
pub(crate) async fn gather(
    jobs: Jobs,
    caller: Caller,
    request: GetJob,
) -> Result<JobResponse, Error> {
    if request.id.is_empty() || request.id.contains(char::is_whitespace) {
        return Err(Error::BadRequest(
            "give a job ID, such as 4711 or run-3fa9c01d".into(),
        ));
    }
    let _slot = jobs.queries.acquire(&caller.principal).await;
    let mut found = Found {
        memory: jobs.cx.memory.for_request(&caller.principal),
        request,
        summaries: Vec::new(),
        launches: Launches::default(),
        silent: BTreeSet::new(),
        unanswered: Vec::new(),
        warnings: Vec::new(),
    };

    // In this order, a job that ends meanwhile is not mistaken for one that was lost.
    let own_name = caller.job_owner();
    found.read_stored(&jobs, caller).await?;
    found.read_current(&jobs).await?;

    let records = found.take_records(&own_name);
    match blocking(|| JobReport::new(records)).await? {
        Some(job) => Ok(JobResponse {
            job,
            waiting: None,
            differences: Vec::new(),
            unanswered: found.unanswered,
            warnings: found.warnings,
        }),
        None => Err(found.not_found()),
    }
}

struct Found {
    request: GetJob,
    summaries: Vec<NodeSummary>,
    launches: Launches,
    /// The names of the members that are down or have not answered.
    silent: BTreeSet<String>,
    unanswered: Vec<UnansweredNode>,
    warnings: Vec<String>,
    memory: Reservation,
}

impl Found {
    /// Returns the records. If the user `own_name` has a job with the ID, other users' are left out.
    fn take_records(&mut self, own_name: &str) -> Records {
        self.launches.mark_silent(|node| self.silent.contains(node));
        let mut launches = std::mem::take(&mut self.launches).merged();
        launches
            .iter_mut()
            .for_each(|launch| complete(launch, &self.silent));

        let mut summaries = std::mem::take(&mut self.summaries);
        if launches.iter().any(|launch| launch.user == own_name) {
            for other in launches.extract_if(.., |launch| launch.user != own_name) {
                summaries.retain(|record| record.summary.user != other.user);
            }
        }
        Records {
            summaries,
            launches,
        }
    }

    async fn read_stored(&mut self, jobs: &Jobs, caller: Caller) -> Result<(), Error> {
        let query = StoredEventsQuery {
            kind: JOB_EVENTS.into(),
            from: Some(Timestamp(0)),
            to: Some(now() + CLOCK_LEAD_MAX),
            contains: record::subject(&self.request.id),
            limit: Some(EVENTS_MAX),
            ..StoredEventsQuery::default()
        };
        let stored = timeout(STORED_TIMEOUT, jobs.cx.call_as(caller, &query)).await;
        let timed_out = |_| Err(Error::Unavailable("the request timed out".into()));
        let stored = match stored.unwrap_or_else(timed_out) {
            Ok(stored) => stored,
            Err(error) => {
                let warning = format!("cannot read the stored summaries: {error}");
                self.warnings.push(warning);
                StoredEvents::default()
            }
        };
        if stored.truncated {
            let warning = "the job has too many summaries, so the oldest were left out";
            self.warnings.push(warning.into());
        }

        self.unanswered = stored.unanswered;
        for event in stored.events {
            // A node can only report what ran on itself.
            let author = event.data.get(REPORTED_BY).and_then(|name| name.as_str());
            if let Some(record) = Record::from_event(&event) {
                self.add(author.unwrap_or(&event.node), record)?;
            }
        }
        Ok(())
    }

    async fn read_current(&mut self, jobs: &Jobs) -> Result<(), Error> {
        let table = jobs.cx.host.table();
        self.silent = &names(&table, false) - &names(&table, true);
        let request = &ReadCurrent {
            id: self.request.id.clone(),
        };
        let mut answers = stream::iter(live_nodes(&table))
            .map(|id| async move { (id, jobs.cx.peer_call(id, request).await) })
            .buffer_unordered(CONCURRENT_CALLS_MAX);
        while let Some((id, answer)) = answers.next().await {
            let node = node_name(&table, id);
            self.silent.extend(answer.is_err().then(|| node.clone()));
            match answer {
                Ok(records) => {
                    let records = records.into_iter().take(RECORDS_PER_NODE_MAX);
                    for record in records.filter(Record::is_valid) {
                        self.add(&node, record)?;
                    }
                }
                Err(_) if self.unanswered.iter().any(|known| known.node == node) => {}
                Err(error) => self.unanswered.push(UnansweredNode {
                    node,
                    error: error.to_string(),
                    covered_by: Vec::new(),
                    unknown: Vec::new(),
                }),
            }
        }
        Ok(())
    }

    fn add(&mut self, node: &str, record: Record) -> Result<(), Error> {
        let GetJob { id, user, before } = &self.request;
        if record.id() != id
            || user.as_ref().is_some_and(|user| record.user() != user)
            || before.is_some_and(|before| record.period().start >= before)
        {
            return Ok(());
        }

        self.memory.grow(RECORD_BYTES)?;
        match record {
            Record::Summary(summary) => self.summaries.push(NodeSummary {
                node: node.into(),
                summary,
            }),
            Record::Launch(launch) => self.launches.add(node, &launch),
        }
        Ok(())
    }

    fn not_found(&self) -> Error {
        let mut message = format!(
            "no record of job {}; it may have run for less than one sampling \
             interval; `peermon job` lists the known jobs",
            self.request.id
        );
        match self.unanswered.as_slice() {
            [] => {}
            [only] => message += &format!("; {} did not answer", only.node),
            all => message += &format!("; {} nodes did not answer", all.len()),
        }
        for warning in &self.warnings {
            message += &format!("; {warning}");
        }
        Error::NotFound(message)
    }
}
