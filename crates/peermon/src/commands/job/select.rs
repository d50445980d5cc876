//! Finds the jobs on which `peermon job cancel` and `peermon job wait` act.

use crate::Failure;
use crate::output::Output;
use crate::stored::warn_unanswered;
use peermon_access::api::WhoAmI;
use peermon_api::{Connection, ConnectionExt, Error, NodesQuery};
use peermon_jobs::api::{JobList, JobState, JobTotals, ListJobs};
use peermon_model::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The IDs of one request, which must fit in a URL.
const IDS_PER_REQUEST_MAX: usize = 500;
/// The most jobs that a daemon lists.
pub(super) const LIMIT_MAX: u32 = 5000;
/// The age up to which a job is looked for in the copies of a node that is down.
const UNKNOWN_AGE_MAX: Duration = Duration::from_hours(90 * 24);
/// Covers the difference between the clocks of two nodes.
const CLOCK_MARGIN: Duration = Duration::from_mins(1);

pub(super) fn parse_id(text: &str) -> Result<String, &'static str> {
    if peermon_job_report::is_run_id(text) {
        return Ok(text.into());
    }
    Err(
        "expected an ID of `peermon run`, such as run-3fa9c01d; Slurm has its own commands, such as scancel",
    )
}

/// Returns the name under which the caller's jobs are recorded.
pub(super) fn own_name(api: &dyn Connection) -> Result<String, Error> {
    let me = api.call(&WhoAmI {})?;
    Ok(me.job_owner.unwrap_or(me.identity))
}

/// Returns the caller's running, waiting and unknown jobs of `peermon run`. If the list does not hold them all, it also
/// returns the failure with which a command must end after it has handled these.
pub(super) fn own_active(
    api: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(Vec<JobTotals>, Option<Failure>), Failure> {
    let nodes = api.call(&NodesQuery {
        all: true,
        ..NodesQuery::default()
    })?;
    // The last record of an unknown job can be as old as the job.
    let period = match nodes
        .iter()
        .all(|node| node.state == peermon_api::State::Alive)
    {
        true => CLOCK_MARGIN,
        false => UNKNOWN_AGE_MAX,
    };
    let mut list = api.call(&ListJobs {
        user: Some(own_name(api)?),
        state: Some("waiting,running,unknown".into()),
        last: Some(period.as_secs_f64()),
        limit: Some(LIMIT_MAX),
        ..ListJobs::default()
    })?;
    warn_unanswered(&list.unanswered, output)?;
    let excess = (list.truncated && list.jobs.len() == LIMIT_MAX as usize)
        .then(|| Failure::new("you have too many jobs for one list; repeat this command"));
    list.jobs.retain(|job| job.launch.is_some());
    Ok((list.jobs, excess))
}

/// Returns the jobs with these IDs, however old they are.
///
/// # Errors
///
/// Fails if one is unknown.
pub(super) fn require(api: &dyn Connection, ids: &[String]) -> Result<Vec<JobTotals>, Failure> {
    let jobs = find(api, ids)?.jobs;
    match ids.iter().find(|id| jobs.iter().all(|job| job.id != **id)) {
        Some(id) => Err(Failure::new(format!(
            "no record of job {id}; see `peermon job list`"
        ))),
        None => Ok(jobs),
    }
}

/// Like [`require`], without the jobs that have no record. Another user can copy an ID, so the caller's own
/// job stands for its ID alone.
pub(super) fn find(api: &dyn Connection, ids: &[String]) -> Result<JobList, Error> {
    // Most jobs are recent, and reading all records takes longer.
    let mut jobs = list(api, ids, None)?.jobs;
    let own_name = own_name(api)?;
    let is_own = |job: &&JobTotals| job.user == own_name;
    let own_ids = |jobs: &[JobTotals]| {
        BTreeSet::from_iter(jobs.iter().filter(is_own).map(|job| job.id.clone()))
    };
    let found = own_ids(&jobs);
    let missing = Vec::from_iter(ids.iter().filter(|id| !found.contains(*id)).cloned());
    jobs.retain(|job| found.contains(&job.id));
    let mut older = list(api, &missing, Some(Timestamp(0)))?;
    jobs.append(&mut older.jobs);

    let found = own_ids(&jobs);
    jobs.retain(|job| job.user == own_name || !found.contains(&job.id));
    Ok(JobList { jobs, ..older })
}

/// Reads again those jobs that have not ended. One of which no node has a record now stays as it was.
pub(super) fn refresh(api: &dyn Connection, jobs: &mut [JobTotals]) -> Result<JobList, Error> {
    let open = Vec::from_iter(jobs.iter_mut().filter(|job| job.state.is_active()));
    let ids = Vec::from_iter(open.iter().map(|job| job.id.clone()));
    let first = open
        .iter()
        .map(|job| job.launch.as_ref().map_or(job.start, |l| l.submitted))
        .min();
    let found = list(api, &ids, first.map(|start| start - CLOCK_MARGIN))?;

    let latest = BTreeMap::from_iter(found.jobs.iter().map(|job| ((&*job.id, &*job.user), job)));
    for job in open {
        let newer = latest
            .get(&(&*job.id, &*job.user))
            .map(|newer| (*newer).clone());
        match newer {
            Some(newer) => *job = newer,
            None if found.unanswered.is_empty() => {
                job.state = JobState::Lost;
                job.detail = "no node has a record of it any more".into();
            }
            None => job.state = JobState::Unknown,
        }
    }
    Ok(found)
}

fn list(api: &dyn Connection, ids: &[String], from: Option<Timestamp>) -> Result<JobList, Error> {
    let distinct = Vec::from_iter(BTreeSet::from_iter(ids.iter().map(String::as_str)));
    let mut all = JobList::default();
    for ids in distinct.chunks(IDS_PER_REQUEST_MAX) {
        let found = api.call(&ListJobs {
            ids: Some(ids.join(",")),
            from,
            limit: Some(LIMIT_MAX),
            ..ListJobs::default()
        })?;
        all.jobs.extend(found.jobs);
        all.unanswered = found.unanswered;
    }
    Ok(all)
}
