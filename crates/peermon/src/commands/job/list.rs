//! Tables of jobs and of their users.

use crate::clock::format_time;
use crate::output::{Cell, Column, Table, bytes, percent, seconds};
use peermon_jobs::api::{JobState, JobTotals, UserAllocation};

const GIB: f64 = (1 << 30) as f64;

/// Returns the table of jobs in the order of time.
pub(super) fn recent_table(jobs: &[JobTotals]) -> Table {
    let mut table = Table::new(&[
        Column::text("JOB", 255),
        Column::text("NAME", 248).shrinks_to(8),
        Column::text("USER", 250).shrinks_to(8),
        Column::text("STATE", 252),
        Column::text("NODE", 244).shrinks_to(8),
        Column::text("REQUEST", 235).shrinks_to(12),
        Column::text("START", 200),
        Column::number("TIME", 240),
        Column::number("CPU HOURS", 150),
        Column::number("CPU USED", 190),
        Column::number("MEMORY MAX", 160),
        Column::number("OOM KILLS", 140),
        Column::text("DETAIL", 246).shrinks_to(12),
    ]);
    for job in jobs {
        let mut cells = identity(job);
        let launch = job.launch.as_ref();
        let nodes = launch.map(|launch| launch.nodes.clone());
        let nodes = match nodes.unwrap_or_default() {
            _ if job.state == JobState::Waiting => String::new(),
            names if names.is_empty() && job.cpu_seconds.is_some() => match job.nodes {
                1 => "1 node".into(),
                count => format!("{count} nodes"),
            },
            names => names,
        };
        let request = launch.map(|launch| launch.request.to_string());
        let time = Some(job.end.since(job.start).as_secs_f64());
        cells.extend([
            Cell::new(job.state.name()),
            text(&nodes),
            text(&request.unwrap_or_default()),
            Cell::new(format_time(job.start)),
            Cell::optional(time.filter(|_| job.state != JobState::Unknown), seconds),
            Cell::optional(job.cpu_seconds, hours),
            used(job.allocated_cpu_seconds, job.unused_cpu_seconds),
            Cell::optional(job.memory_peak, bytes),
            Cell::optional(job.oom_kills, |count| format!("{count:.0}")),
            text(&job.detail),
        ]);
        table.row(cells);
    }
    table
}

/// Returns the table of jobs and what they left unused.
pub(crate) fn unused_table(jobs: &[JobTotals]) -> Table {
    let mut table = Table::new(&[
        Column::text("JOB", 255),
        Column::text("NAME", 150).shrinks_to(8),
        Column::text("USER", 250).shrinks_to(8),
        Column::text("STATE", 140),
        Column::number("CPU USED", 230),
        Column::number("UNUSED CPU HOURS", 245),
        Column::number("UNUSED GiB HOURS", 200),
    ]);
    for job in jobs {
        let mut cells = identity(job);
        cells.extend([
            Cell::new(job.state.name()),
            used(job.allocated_cpu_seconds, job.unused_cpu_seconds),
            Cell::optional(job.unused_cpu_seconds, hours),
            Cell::optional(job.unused_memory_byte_seconds, |n| hours(n / GIB)),
        ]);
        table.row(cells);
    }
    table
}

/// Returns the table of users and what their jobs left unused.
pub(crate) fn user_table(users: &[UserAllocation]) -> Table {
    let mut table = Table::new(&[
        Column::text("USER", 255).shrinks_to(8),
        Column::number("ALLOCATED CPU HOURS", 150),
        Column::number("CPU USED", 230),
        Column::number("UNUSED CPU HOURS", 245),
        Column::number("UNUSED GiB HOURS", 200),
    ]);
    for user in users {
        let allocated = Some(user.allocated_cpu_seconds);
        table.row(vec![
            text(&user.user),
            Cell::new(hours(user.allocated_cpu_seconds)),
            used(allocated, Some(user.unused_cpu_seconds)),
            Cell::new(hours(user.unused_cpu_seconds)),
            Cell::new(hours(user.unused_memory_byte_seconds / GIB)),
        ]);
    }
    table
}

fn identity(job: &JobTotals) -> Vec<Cell> {
    vec![Cell::new(&job.id), text(&job.name), text(&job.user)]
}

fn text(text: &str) -> Cell {
    Cell::optional(Some(text).filter(|text| !text.is_empty()), String::from)
}

/// Returns the share of the allocated CPU time that was used.
fn used(allocated: Option<f64>, unused: Option<f64>) -> Cell {
    let amounts = allocated.filter(|seconds| *seconds > 0.0).zip(unused);
    Cell::optional(amounts, |(allocated, unused)| {
        percent(1.0 - unused / allocated)
    })
}

fn hours(seconds: f64) -> String {
    format!("{:.2}", seconds / 3600.0)
}
