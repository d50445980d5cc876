//! `peermon job wait`: blocks until jobs have ended.

use super::select;
use crate::Failure;
use crate::output::{Output, Progress, sanitise};
use peermon_api::{Connection, Error};
use peermon_jobs::api::{JobState, JobTotals};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The time between two looks at the jobs grows from the first to the second.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));
/// The time for a daemon to restart, and for the last of its waiting clients to return to it.
const RESTART_TIME: Duration = Duration::from_secs(75);

/// Wait until jobs have ended, and fail unless all succeeded
///
/// Without IDs, it waits for those of your jobs that are running or waiting now. It waits up
/// to 75 s for a job that seems lost, because that job's daemon may only be restarting.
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
    let mut jobs = match args.ids.as_slice() {
        [] => select::own_active(api, output)?,
        ids => select::find(api, ids)?,
    };
    let is_unknown = |id: &&String| jobs.iter().all(|job| job.id != **id);
    let unknown = Vec::from_iter(args.ids.iter().filter(is_unknown));
    let mut progress = Progress::new(!args.json);
    let mut interval = POLL_INTERVALS.0;
    let mut lost_since = BTreeMap::new();
    let mut answered = Instant::now();

    loop {
        let mut open = jobs.clone();
        open.retain(|job| is_open(job, &mut lost_since));
        if open.is_empty() {
            break;
        }
        progress.show(jobs.len() - open.len(), jobs.len(), "ended", output)?;
        std::thread::sleep(interval);
        interval = interval.mul_f64(1.2).min(POLL_INTERVALS.1);

        let list = match select::refresh(api, &open) {
            Err(Error::Unavailable(_)) if answered.elapsed() < RESTART_TIME => continue,
            list => list?,
        };
        answered = Instant::now();
        for latest in list.jobs {
            if let Some(job) = jobs.iter_mut().find(|job| job.id == latest.id) {
                *job = latest;
            }
        }
    }
    progress.hide(output)?;

    if args.json {
        output.json(&jobs)?;
    }
    conclude(&jobs, &unknown)
}

/// Returns whether a job's state may still change. A job also looks lost while a daemon restarts or is cut off, and
/// whoever runs it again then runs it twice. `lost_since` has the time at which each job was first seen as lost.
fn is_open(job: &JobTotals, lost_since: &mut BTreeMap<String, Instant>) -> bool {
    if job.state != JobState::Lost {
        lost_since.remove(&job.id);
        return job.state.is_active();
    }
    let since = lost_since
        .entry(job.id.clone())
        .or_insert_with(Instant::now);
    since.elapsed() < RESTART_TIME
}

fn conclude(jobs: &[JobTotals], unknown: &[&String]) -> Result<(), Failure> {
    let failed = jobs.iter().filter(|job| job.state != JobState::Finished);
    let describe =
        |job: &JobTotals| sanitise(&format!("  {} ({}): {}", job.id, job.name, job.detail));
    let missing =
        |id| format!("  {id}: no record; check the ID, and that the node which submitted it runs");
    let lines = Vec::from_iter(failed.map(describe).chain(unknown.iter().map(missing)));
    if lines.is_empty() {
        return Ok(());
    }
    Err(Failure::new(format!(
        "{} of {} jobs did not succeed:\n{}",
        lines.len(),
        jobs.len() + unknown.len(),
        lines.join("\n")
    )))
}
