use super::ps::report_unanswered;
use crate::Failure;
use crate::cli::SubjectArg;
use crate::output::{Cell, Column, Output, Table, bytes, percent, sanitise, seconds};
use owo_colors::Style;
use peermon_api::ConnectionExt;
use peermon_api::gpus::{GpuState, GpuStatus, ListGpus};
use peermon_client::Client;

/// List every GPU with its state, its use and who holds it
///
/// A job gets only a `free` GPU, unless it asks to share one.
/// `busy` is working, and `held` belongs to a
/// process, a claim or a Slurm job but is not working; IDLE says for how long. SM is the part of its
/// multiprocessors that had work. SHARES is the memory that jobs with --gpu-share have asked for, and
/// FREE IN the longest time until its jobs reach their time limits. PROBLEM explains the states
/// `faulty`, `lost`, `unknown` and `unavailable`, and names a job that exceeds its share.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon gpus
  peermon gpus 'gpu[1-4]'
  peermon gpus --json | jq '.[] | select(.idle_seconds > 3600)'")]
pub(crate) struct Args {
    #[command(flatten)]
    nodes: SubjectArg,
    /// Print a JSON array: node, index, model, state, reason, busy, holders, idle_seconds and more
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let list = client.call(&ListGpus {
        nodes: args.nodes.get().map(String::from),
    })?;

    let is_incomplete = !list.unanswered.is_empty();
    let none = if is_incomplete {
        "No GPUs could be listed."
    } else {
        "No GPUs found."
    };
    output.list(args.json, &list.gpus, table(&list.gpus), none)?;
    if output.screen.terminal && !args.json && !list.gpus.is_empty() {
        output.hint(&totals(&list.gpus))?;
    }

    report_unanswered(list.unanswered, output)?;
    if is_incomplete && list.gpus.is_empty() {
        return Err(Failure::new("not every node could be asked"));
    }
    Ok(())
}

fn table(gpus: &[GpuStatus]) -> Table {
    let mut table = Table::new(&[
        Column::text("NODE", 255).shrinks_to(10),
        Column::number("GPU", 255),
        Column::text("MODEL", 190).shrinks_to(12),
        Column::text("STATE", 255),
        Column::number("BUSY", 245),
        Column::number("SM", 180),
        Column::number("MEMORY", 210),
        Column::number("SHARES", 215),
        Column::number("TEMP", 200),
        Column::text("USER", 240).shrinks_to(8),
        Column::text("WORKLOAD", 230).shrinks_to(10),
        Column::number("IDLE", 235),
        Column::number("FREE IN", 232),
        Column::text("PROBLEM", 238).shrinks_to(16),
    ]);
    let now = peermon_runtime::now();
    for gpu in gpus {
        let memory = gpu.mem_used.zip(gpu.mem_total);
        let format_memory =
            |(used, total): (u64, u64)| format!("{}/{}", bytes(used as f64), bytes(total as f64));
        let shares = gpu.shares.iter().map(|share| share.granted as f64);
        let left = gpu.free_by.map(|time| time.since(now).as_secs_f64().ceil());
        let workloads = gpu.workloads().map(|list| match gpu.shares.len() {
            0 | 1 => list,
            count => format!("{count} jobs: {list}"),
        });
        table.row(vec![
            Cell::new(sanitise(&gpu.node)),
            Cell::new(gpu.index.to_string()),
            Cell::optional(gpu.model.as_deref(), sanitise),
            Cell::new(gpu.state.name()).styled(style(gpu.state)),
            Cell::optional(gpu.busy, percent),
            Cell::optional(gpu.sm_active, percent),
            Cell::optional(memory, format_memory),
            Cell::optional(shares.reduce(|a, b| a + b), bytes),
            Cell::optional(gpu.temperature, |celsius| format!("{celsius:.0} °C")),
            Cell::optional(gpu.users().as_deref(), sanitise),
            Cell::optional(workloads.as_deref(), sanitise),
            Cell::optional(gpu.idle_seconds, seconds),
            Cell::optional(left, seconds),
            Cell::optional(gpu.reason.as_deref(), sanitise),
        ]);
    }
    table
}

fn style(state: GpuState) -> Style {
    match state {
        GpuState::Free => Style::new().green(),
        GpuState::Held | GpuState::Unknown => Style::new().yellow(),
        GpuState::Faulty | GpuState::Lost => Style::new().red().bold(),
        GpuState::Busy | GpuState::Unavailable => Style::new(),
    }
}

/// Returns a line such as `8 GPUs: 2 free, 5 busy, 1 held.`
fn totals(gpus: &[GpuStatus]) -> String {
    let counts = GpuState::ALL.into_iter().filter_map(|state| {
        let count = gpus.iter().filter(|gpu| gpu.state == state).count();
        (count > 0).then(|| format!("{count} {}", state.name()))
    });
    let plural = if gpus.len() == 1 { "" } else { "s" };
    let counts = Vec::from_iter(counts).join(", ");
    format!("{} GPU{plural}: {counts}.", gpus.len())
}
