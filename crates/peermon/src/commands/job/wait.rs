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
/// Without IDs, it waits for those of your jobs that are running or waiting now.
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
        ids => select::require(api, ids)?,
    };
    let mut progress = Progress::new(!args.json);
    let mut interval = POLL_INTERVALS.0;
    // When each job was last waiting or running.
    let active = jobs.iter().filter(|job| job.state.is_active());
    let mut seen = BTreeMap::from_iter(active.map(|job| (job.id.clone(), Instant::now())));
    let mut answered = Instant::now();

    let mut open = jobs.clone();
    open.retain(|job| job.state.is_active());
    while !open.is_empty() {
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
        open = jobs.clone();
        open.retain(|job| {
            if job.state.is_active() {
                seen.insert(job.id.clone(), answered);
                return true;
            }
            // A job also looks lost while a daemon restarts, or until its client has returned to it.
            let was_waiting = job.launch.iter().any(|launch| launch.nodes.is_empty());
            job.state == JobState::Lost
                && (was_waiting || !list.unanswered.is_empty())
                && seen
                    .get(&job.id)
                    .is_some_and(|at| at.elapsed() < RESTART_TIME)
        });
    }
    progress.hide(output)?;

    if args.json {
        output.json(&jobs)?;
    }
    conclude(&jobs)
}

fn conclude(jobs: &[JobTotals]) -> Result<(), Failure> {
    let failed = jobs.iter().filter(|job| job.state != JobState::Finished);
    let describe =
        |job: &JobTotals| sanitise(&format!("  {} ({}): {}", job.id, job.name, job.detail));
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
