//! Finds the jobs on which `peermon job cancel` and `peermon job wait` act.

use crate::Failure;
use crate::output::Output;
use crate::stored::warn_unanswered;
use peermon_access::api::WhoAmI;
use peermon_api::{Connection, ConnectionExt, Error};
use peermon_jobs::api::{JobList, JobTotals, ListJobs};
use peermon_model::Timestamp;
use std::collections::BTreeSet;
use std::time::Duration;

/// The IDs of one request, which must fit in a URL.
const IDS_PER_REQUEST_MAX: usize = 500;
/// The most jobs that a daemon lists.
pub(super) const LIMIT_MAX: u32 = 5000;
/// Covers the difference between the clocks of two nodes.
const CLOCK_MARGIN: Duration = Duration::from_mins(1);

pub(super) fn parse_id(text: &str) -> Result<String, &'static str> {
    if peermon_job_report::is_run_id(text) {
        return Ok(text.into());
    }
    Err(
        "expected an ID of `peermon run`, such as run-3fa9c01d; for a job of Slurm, use scancel or squeue",
    )
}

/// Returns the name under which the caller's jobs are recorded.
pub(super) fn own_name(api: &dyn Connection) -> Result<String, Error> {
    Ok(api.call(&WhoAmI {})?.identity)
}

/// Returns the caller's running and waiting jobs of `peermon run`.
pub(super) fn own_active(
    api: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<Vec<JobTotals>, Failure> {
    let mut list = api.call(&ListJobs {
        user: Some(own_name(api)?),
        state: Some("waiting,running".into()),
        last: Some(CLOCK_MARGIN.as_secs_f64()),
        limit: Some(LIMIT_MAX),
        ..ListJobs::default()
    })?;
    warn_unanswered(&list.unanswered, output)?;
    if list.jobs.len() == LIMIT_MAX as usize {
        output.hint("warning: you have too many jobs for one list; repeat this command.")?;
    }
    list.jobs.retain(|job| job.launch.is_some());
    Ok(list.jobs)
}

/// Returns the jobs with these IDs, however old they are.
///
/// # Errors
///
/// Fails if one is unknown.
pub(super) fn require(api: &dyn Connection, ids: &[String]) -> Result<Vec<JobTotals>, Failure> {
    let jobs = find(api, ids)?;
    match ids.iter().find(|id| jobs.iter().all(|job| job.id != **id)) {
        Some(id) => Err(Failure::new(format!(
            "no record of job {id}; see `peermon job list`"
        ))),
        None => Ok(jobs),
    }
}

/// Like [`require`], without the unknown jobs.
pub(super) fn find(api: &dyn Connection, ids: &[String]) -> Result<Vec<JobTotals>, Error> {
    // Most jobs are recent, and reading all records takes longer.
    let mut jobs = list(api, ids, None)?.jobs;
    let mut missing = ids.to_vec();
    missing.retain(|id| jobs.iter().all(|job| job.id != *id));
    jobs.extend(list(api, &missing, Some(Timestamp(0)))?.jobs);
    Ok(jobs)
}

/// Reads these jobs again.
pub(super) fn refresh(api: &dyn Connection, jobs: &[JobTotals]) -> Result<JobList, Error> {
    let ids = Vec::from_iter(jobs.iter().map(|job| job.id.clone()));
    let first = jobs.iter().map(|job| job.start).min();
    list(api, &ids, first.map(|start| start - CLOCK_MARGIN))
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
