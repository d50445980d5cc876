//! Prints the report of one job.

use crate::Failure;
use crate::clock::format_time;
use crate::output::{Cell, Column, Output, Table, bytes, percent, sanitise, seconds};
use peermon_expr::nodeset;
use peermon_job_report::{format_cpus, format_kwh};
use peermon_jobs::api::{JobNode, JobPart, JobReport, JobState, Launch, WaitingJob};

/// A job with more nodes shows only the busiest and the idlest, and those with a problem.
const NODES_MAX: usize = 16;
/// A job with more GPUs shows only the idlest.
const GPUS_MAX: usize = 32;
/// The characters of a node's timeline.
const NODE_TIMELINE_WIDTH: usize = 16;
const LEVELS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

pub(super) fn print(
    job: &JobReport,
    waiting: Option<&WaitingJob>,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    output.paragraph(&sanitise(&job.title()))?;
    output.paragraph(&sanitise(&job.advice))?;
    output.line("")?;
    for (label, text) in entries(job) {
        output.entry(label, &text)?;
    }
    for (label, texts) in lists(job, waiting) {
        for (index, text) in texts.iter().enumerate() {
            output.entry(if index == 0 { label } else { "" }, &sanitise(text))?;
        }
    }

    if !job.nodes.is_empty() {
        print_timeline(job, output)?;
        output.line("")?;
        let shown = notable_nodes(&job.nodes);
        output.prose_table(node_table(job, &shown))?;
        if let hidden @ 1.. = job.nodes.len() - shown.len() {
            output.hint(&format!("{hidden} more nodes; --json lists all."))?;
        }
    }
    if !job.gpu_usage.is_empty() {
        output.line("")?;
        output.prose_table(gpu_table(job))?;
        if let hidden @ 1.. = job.gpu_usage.len().saturating_sub(GPUS_MAX) {
            output.hint(&format!("{hidden} busier GPUs; --json lists all."))?;
        }
    }
    for other in &job.others {
        output.hint(&sanitise(&format!(
            "Another job with this ID, of {}, started at {}; choose it with --user or --until.",
            other.user,
            format_time(other.start)
        )))?;
    }
    Ok(())
}

fn entries(job: &JobReport) -> Vec<(&'static str, String)> {
    let period = match job.state {
        state if state.is_active() => format!("since {}", format_time(job.start)),
        _ => format!("{} to {}", format_time(job.start), format_time(job.end)),
    };
    let launch = job.launch.as_ref();
    let outcome = launch.and_then(|launch| launch.outcome.as_ref());
    let outcome = outcome.filter(|_| !job.state.is_active());
    let request = launch.map(|launch| match launch.terms.enforces_memory {
        true => format!("{}; the memory is enforced", launch.request),
        false => launch.request.to_string(),
    });
    let placed = launch.filter(|launch| !launch.nodes.is_empty());
    let nodes = placed.map(|launch| match (launch.node_count, launch.failed) {
        (1, _) | (_, 0) => launch.nodes.clone(),
        _ if job.state == JobState::Cancelled => launch.nodes.clone(),
        (count, failed) => format!("{}; {failed} of {count} failed", launch.nodes),
    });
    let waited = placed.map(|launch| launch.start.since(launch.submitted).as_secs_f64());
    let limit = launch.and_then(|launch| launch.terms.time_limit);
    let deadline = launch.and_then(Launch::deadline).map(format_time);
    let limit = limit.map(|limit| match deadline {
        Some(time) => format!("{}; it ends by {time}", seconds(limit.into())),
        None => seconds(limit.into()),
    });

    let entries = [
        ("Time", Some(period)),
        ("Waited", waited.filter(|time| *time >= 1.0).map(seconds)),
        ("Outcome", outcome.map(|outcome| sanitise(&outcome.text))),
        ("Nodes", nodes.map(|nodes| sanitise(&nodes))),
        ("Request", request.filter(|request| !request.is_empty())),
        ("Time limit", limit),
    ];
    let known = |(label, text): (_, Option<_>)| Some((label, text?));
    let entries = entries.into_iter().filter_map(known);
    entries.chain(job.usage_entries()).collect()
}

/// Returns the entries that can have several lines: what stops the job, and its parts.
fn lists(job: &JobReport, waiting: Option<&WaitingJob>) -> Vec<(&'static str, Vec<String>)> {
    let Some(launch) = &job.launch else {
        return Vec::new();
    };
    let status = waiting
        .map(|waiting| &waiting.detail)
        .unwrap_or(&launch.note);
    let obstacles = waiting.map_or(&[][..], |waiting| &waiting.obstacles);
    let is_listed = |name: &String| obstacles.iter().any(|node| node.name == *name);
    let setbacks = launch
        .setbacks
        .iter()
        .filter(|setback| !is_listed(&setback.node));

    let mut by_outcome = Vec::<(&str, Vec<&str>)>::new();
    for JobPart {
        node,
        state,
        outcome,
        ..
    } in launch.parts.iter().filter(|_| launch.node_count > 1)
    {
        let text = outcome
            .as_ref()
            .map_or(state.name(), |outcome| &outcome.text);
        match by_outcome.iter_mut().find(|(known, _)| *known == text) {
            Some((_, nodes)) => nodes.push(node),
            None => by_outcome.push((text, vec![node])),
        }
    }
    let parts = by_outcome
        .into_iter()
        .map(|(text, nodes)| format!("{}: {text}", nodeset::fold(nodes).text));

    let files = launch.parts.iter().filter(|part| !part.output.is_empty());
    let files = files.map(|part| format!("{}:{}", part.node, part.output));

    vec![
        (
            "Status",
            Vec::from_iter((!status.is_empty()).then(|| status.clone())),
        ),
        (
            "Obstacles",
            obstacles
                .iter()
                .map(|node| format!("{}: {}", node.name, node.reason))
                .collect(),
        ),
        ("Parts", parts.collect()),
        ("Output", files.take(NODES_MAX).collect()),
        (
            "Not started",
            setbacks
                .map(|setback| format!("{}: {}", setback.node, setback.reason))
                .collect(),
        ),
    ]
}

fn print_timeline(job: &JobReport, output: &mut Output<'_>) -> Result<(), Failure> {
    let timeline = &job.timeline;
    output.line(&format!(
        "\nTimeline, in steps of {}:",
        seconds(timeline.step)
    ))?;
    let mut print = |label, values: &[Option<f64>], limit, format: fn(f64) -> String| {
        let Some(top) = values
            .iter()
            .copied()
            .chain([limit])
            .flatten()
            .reduce(f64::max)
        else {
            return Ok(());
        };
        let line = sparkline(values, top, values.len());
        output.line(&format!("  {label:<8}{line}  0 to {}", format(top)))
    };
    print("CPUs", &timeline.cpus, job.usage.cpu_limit, format_cpus)?;
    print("Memory", &timeline.memory, job.usage.memory_limit, bytes)
}

/// Draws at most `width` means of `values` on a scale from 0 to `top`. A gap is a space.
fn sparkline(values: &[Option<f64>], top: f64, width: usize) -> String {
    let level = |chunk: &[Option<f64>]| {
        let known: Vec<_> = chunk.iter().flatten().copied().collect();
        if known.is_empty() {
            return ' ';
        }
        let share = known.iter().sum::<f64>() / known.len() as f64 / top;
        LEVELS[((share * LEVELS.len() as f64) as usize).min(LEVELS.len() - 1)]
    };
    let per_character = values.len().div_ceil(width.max(1)).max(1);
    values.chunks(per_character).map(level).collect()
}

/// Returns at most [`NODES_MAX`] nodes, sorted by name.
fn notable_nodes(nodes: &[JobNode]) -> Vec<&JobNode> {
    let mut nodes: Vec<_> = nodes.iter().collect();
    if nodes.len() > NODES_MAX {
        let rank = |node: &JobNode| {
            let has_problem = node.state == JobState::Lost || node.usage.oom_kills > Some(0.0);
            let cpus = node.usage.cpus.filter(|_| !has_problem);
            cpus.unwrap_or(-1.0)
        };
        nodes.sort_by(|a, b| rank(a).total_cmp(&rank(b)));
        nodes.drain(NODES_MAX / 2..nodes.len() - NODES_MAX / 2);
        nodes.sort_by_key(|node| &node.node);
    }
    nodes
}

fn node_table(job: &JobReport, nodes: &[&JobNode]) -> Table {
    let mut table = Table::new(&[
        Column::text("NODE", 255).shrinks_to(8),
        Column::text("STATE", 200),
        Column::number("CPUS", 250),
        Column::number("OF", 245),
        Column::number("MEMORY MAX", 240),
        Column::number("OF", 235),
        Column::number("OOM KILLS", 180),
        Column::text("CPU TIMELINE", 150),
    ]);
    let values = job
        .nodes
        .iter()
        .flat_map(|n| n.timeline.cpus.iter().chain([&n.usage.cpu_limit]));
    let top = values.flatten().copied().fold(0.0, f64::max);
    for node in nodes {
        let usage = &node.usage;
        table.row(vec![
            Cell::new(&node.node),
            Cell::new(node.state.name()),
            Cell::optional(usage.cpus, format_cpus),
            Cell::optional(usage.cpu_limit, format_cpus),
            Cell::optional(usage.memory_peak, bytes),
            Cell::optional(usage.memory_limit, bytes),
            Cell::optional(usage.oom_kills, |count| format!("{count:.0}")),
            Cell::new(sparkline(&node.timeline.cpus, top, NODE_TIMELINE_WIDTH)),
        ]);
    }
    table
}

fn gpu_table(job: &JobReport) -> Table {
    let mut gpus = Vec::from_iter(&job.gpu_usage);
    gpus.sort_by(|a, b| a.busy.unwrap_or(0.0).total_cmp(&b.busy.unwrap_or(0.0)));
    gpus.truncate(GPUS_MAX);
    gpus.sort_by_key(|gpu| (&gpu.node, gpu.index));

    let mut table = Table::new(&[
        Column::text("NODE", 255).shrinks_to(8),
        Column::number("GPU", 250),
        Column::number("BUSY", 245),
        Column::number("SM", 230),
        Column::number("TENSOR", 180),
        Column::number("MEMORY MAX", 240),
        Column::number("OF", 235),
        Column::number("kWh", 170),
        Column::text("SHARED", 150),
    ]);
    for gpu in gpus {
        table.row(vec![
            Cell::new(&gpu.node),
            Cell::new(gpu.index.to_string()),
            Cell::optional(gpu.busy, percent),
            Cell::optional(gpu.sm_active, percent),
            Cell::optional(gpu.tensor_active, percent),
            Cell::optional(gpu.memory_peak, bytes),
            Cell::optional(job.gpu_share().or(gpu.memory_total), bytes),
            Cell::optional(gpu.energy, format_kwh),
            Cell::new(if gpu.shared { "yes" } else { "no" }),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparkline_shows_gaps_and_means() {
        let values = [Some(0.0), Some(8.0), None, None, Some(8.0), None];
        assert_eq!(sparkline(&values, 8.0, 6), "▁█  █ ");
        assert_eq!(sparkline(&values, 8.0, 3), "▅ █");
        assert_eq!(sparkline(&[Some(0.0)], 0.0, 3), "▁");
    }
}
