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
    let mut jobs = match args.ids.as_slice() {
        [] => select::own_active(api, output)?,
        ids => select::find(api, ids)?,
    };
    let is_unknown = |id: &&String| jobs.iter().all(|job| job.id != **id);
    let unknown = Vec::from_iter(args.ids.iter().filter(is_unknown));
    let mut progress = Progress::new(!args.json);
    let mut interval = POLL_INTERVALS.0;
    let mut mentioned = BTreeSet::new();

    loop {
        let open = jobs.iter().filter(|job| job.state.is_active()).count();
        if open == 0 {
            break;
        }
        for job in jobs.iter().filter(|job| job.state == JobState::Unknown) {
            if !job.detail.is_empty() && mentioned.insert(job.detail.clone()) {
                progress.hide(output)?;
                let hint = format!("Still waiting for job {}: {}.", job.id, job.detail);
                output.hint(&sanitise(&hint))?;
            }
        }
        progress.show(jobs.len() - open, jobs.len(), "ended", output)?;
        std::thread::sleep(interval);
        interval = interval.mul_f64(1.2).min(POLL_INTERVALS.1);

        match select::refresh(api, &mut jobs) {
            Err(error @ (Error::Unavailable(_) | Error::TooMany(_))) => {
                if mentioned.insert(error.to_string()) {
                    progress.hide(output)?;
                    output.hint(&sanitise(&format!("Still waiting: {error}")))?;
                }
            }
            result => drop(result?),
        }
    }
    progress.hide(output)?;

    if args.json {
        output.json(&jobs)?;
    }
    conclude(&jobs, &unknown)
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
