//! `peermon job wait`: blocks until jobs have ended.

use super::select;
use crate::Failure;
use crate::output::{Output, Progress, sanitise};
use peermon_api::{Connection, Error};
use peermon_jobs::api::{JobState, JobTotals};
use std::collections::BTreeSet;
use std::time::Duration;

/// The time between two looks at the jobs grows from the first to the second.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));

/// Wait until jobs have ended, and fail unless all succeeded
///
/// Without IDs, it waits for those of your jobs that are running or waiting now. A job whose
/// node does not answer has not ended, so the wait goes on until that node answers or is removed.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon job wait run-3fa9c01d run-77b02e19 && echo done
  peermon job wait")]
pub(super) struct Args {
    /// The IDs that `peermon run` printed
    #[arg(value_name = "ID", value_parser = select::parse_id)]
    ids: Vec<String>,
    /// Print the jobs as a JSON array when they have ended
    #[arg(long)]
    json: bool,
}

pub(super) fn run(
    args: &Args,
    api: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let (mut jobs, excess) = match args.ids.as_slice() {
        [] => select::own_active(api, output)?,
        _ => (Vec::new(), None),
    };
    let mut unrecorded = look_up(api, &args.ids, &mut jobs)?;
    let mut progress = Progress::new(!args.json);
    let mut interval = POLL_INTERVALS.0;
    let mut mentioned = BTreeSet::new();

    loop {
        let ended = jobs.iter().filter(|job| !job.state.is_active()).count();
        if ended == jobs.len() && unrecorded.is_empty() {
            break;
        }
        let all = jobs.iter().chain(&unrecorded);
        for job in all.filter(|job| job.state == JobState::Unknown) {
            if !job.detail.is_empty() && mentioned.insert(job.detail.clone()) {
                progress.hide(output)?;
                let hint = format!("Still waiting for job {}: {}.", job.id, job.detail);
                output.hint(&sanitise(&hint))?;
            }
        }
        progress.show(ended, jobs.len() + unrecorded.len(), "ended", output)?;
        std::thread::sleep(interval);
        interval = interval.mul_f64(1.2).min(POLL_INTERVALS.1);

        let ids = Vec::from_iter(unrecorded.iter().map(|job| job.id.clone()));
        match select::refresh(api, &mut jobs).and_then(|_| look_up(api, &ids, &mut jobs)) {
            Err(error @ (Error::Unavailable(_) | Error::TooMany(_))) => {
                if mentioned.insert(error.to_string()) {
                    progress.hide(output)?;
                    output.hint(&sanitise(&format!("Still waiting: {error}")))?;
                }
            }
            result => unrecorded = result?,
        }
    }
    progress.hide(output)?;

    if args.json {
        output.json(&jobs)?;
    }
    conclude(&jobs)?;
    excess.map_or(Ok(()), Err)
}

/// Adds the jobs with these IDs to `jobs`. Returns those that only a silent node may know.
fn look_up(
    api: &dyn Connection,
    ids: &[String],
    jobs: &mut Vec<JobTotals>,
) -> Result<Vec<JobTotals>, Error> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let found = select::find(api, ids)?;
    let silent = found.unanswered.iter().map(|node| node.node.as_str());
    let (state, detail) = match &*Vec::from_iter(silent).join(", ") {
        "" => (JobState::Lost, "no record; check the ID".into()),
        nodes => (
            JobState::Unknown,
            format!("no record, and no answer from {nodes}"),
        ),
    };
    let is_missing = |id: &&String| found.jobs.iter().all(|job| job.id != **id);
    let missing = BTreeSet::from_iter(ids.iter().filter(is_missing));
    let (open, lost): (Vec<_>, Vec<_>) = missing
        .into_iter()
        .map(|id| JobTotals {
            id: id.clone(),
            state,
            detail: detail.clone(),
            ..JobTotals::default()
        })
        .partition(|job| job.state.is_active());
    jobs.extend(found.jobs.into_iter().chain(lost));
    Ok(open)
}

fn conclude(jobs: &[JobTotals]) -> Result<(), Failure> {
    let failed = jobs.iter().filter(|job| job.state != JobState::Finished);
    let describe = |job: &JobTotals| match &*job.name {
        "" => sanitise(&format!("  {}: {}", job.id, job.detail)),
        name => sanitise(&format!("  {} ({name}): {}", job.id, job.detail)),
    };
    let lines = Vec::from_iter(failed.map(describe));
    if lines.is_empty() {
        return Ok(());
    }
    Err(Failure::new(format!(
        "{} of {} jobs did not succeed:\n{}",
        lines.len(),
        jobs.len(),
        lines.join("\n")
    )))
}
