use super::ps::report_unanswered;
use crate::Failure;
use crate::cli::SubjectArg;
use crate::output::{Cell, Column, Output, Table, bytes, number, percent, rate, sanitise};
use peermon_api::ConnectionExt;
use peermon_api::workloads::{ListWorkloads, Workload, WorkloadKind, WorkloadView};
use peermon_client::Client;

/// List jobs, services, containers, virtual machines and users, busiest first
///
/// CPUS and MEMORY show the usage and, after a slash, the limit. PRESSURE is the share of time spent
/// waiting for the scarcest of CPU, memory and I/O. Rates cover the last two samples.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon workloads
  peermon workloads node-7
  peermon workloads --kind job --user ada
  peermon workloads --json | jq '.[] | select(.oom_kills > 0)'")]
pub(crate) struct Args {
    #[command(flatten)]
    nodes: SubjectArg,
    /// Show only one kind: job, service, container, vm or user
    #[arg(long, value_name = "KIND")]
    kind: Option<WorkloadKind>,
    /// Show only the workloads of this user
    #[arg(long, short, value_name = "USER")]
    user: Option<String>,
    /// Print a JSON array: node, kind, id, name, user, cpus, memory, limits and more
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let list = client.call(&ListWorkloads {
        nodes: args.nodes.get().map(String::from),
        kind: args.kind,
        user: args.user.clone(),
    })?;

    let table = table(&list.workloads, output.screen.terminal);
    output.list(args.json, &list.workloads, table, "No matching workloads.")?;
    if list.omitted > 0 {
        output.hint(&format!(
            "Limits left out at least {} workloads; select fewer nodes, or see `peermon status`.",
            list.omitted
        ))?;
    }

    let is_incomplete = !list.unanswered.is_empty();
    report_unanswered(list.unanswered, output)?;
    if is_incomplete && list.workloads.is_empty() {
        return Err(Failure::new("not every node could be searched"));
    }
    Ok(())
}

/// A column, and the text of its cells.
type Field = (Column, fn(&WorkloadView) -> Option<String>);

fn fields() -> [Field; 13] {
    [
        (Column::text("NODE", 255), |w| Some(sanitise(&w.node))),
        (Column::text("KIND", 245), |w| Some(w.kind.to_string())),
        (Column::text("NAME", 255).shrinks_to(16), name),
        (Column::text("USER", 235), |w| {
            w.user.as_deref().map(sanitise)
        }),
        (Column::number("CPUS", 250), |w| {
            with_limit(w.cpus.map(number), w.cpu_limit.map(cpus_limit))
        }),
        (Column::number("THROTTLED", 215), |w| {
            w.throttled.map(percent)
        }),
        (Column::number("MEMORY", 248), |w| {
            let format = |value: u64| bytes(value as f64);
            with_limit(w.memory.map(format), w.memory_limit.map(format))
        }),
        (Column::number("READ", 205), |w| w.read.map(rate)),
        (Column::number("WRITE", 205), |w| w.written.map(rate)),
        (Column::text("PRESSURE", 210), pressure),
        (Column::number("GPUS", 225), |w| {
            w.gpus.map(|count| count.to_string())
        }),
        (Column::text("ID", 200), |w| {
            Some(sanitise(identity(w).short_id())).filter(|id| Some(id) != name(w).as_ref())
        }),
        (Column::text("PROBLEM", 240), problem),
    ]
}

fn table(workloads: &[WorkloadView], is_terminal: bool) -> Table {
    // Scripts need the same columns on every machine.
    let is_shown = |(_, text): &Field| !is_terminal || workloads.iter().any(|w| text(w).is_some());
    let (columns, texts): (Vec<_>, Vec<_>) = fields().into_iter().filter(is_shown).unzip();

    let mut table = Table::new(&columns);
    for workload in workloads {
        let cells = texts.iter().map(|text| text(workload));
        table.row(cells.map(|text| Cell::optional(text, |t| t)).collect());
    }
    table
}

fn identity(view: &WorkloadView) -> Workload {
    Workload {
        kind: view.kind,
        id: view.id.clone(),
        name: view.name.clone(),
        user: view.user.clone(),
    }
}

fn name(view: &WorkloadView) -> Option<String> {
    let workload = identity(view);
    Some(sanitise(
        view.name.as_deref().unwrap_or(workload.short_id()),
    ))
}

fn cpus_limit(cpus: f64) -> String {
    ((cpus * 100.0).round() / 100.0).to_string()
}

fn with_limit(used: Option<String>, limit: Option<String>) -> Option<String> {
    match limit {
        Some(limit) => Some(format!("{}/{limit}", used.as_deref().unwrap_or("-"))),
        None => used,
    }
}

fn pressure(view: &WorkloadView) -> Option<String> {
    let all = [
        ("cpu", view.cpu_pressure),
        ("memory", view.memory_pressure),
        ("io", view.io_pressure),
    ];
    let known = all
        .into_iter()
        .filter_map(|(name, share)| Some((name, share?)));
    let (resource, share) = known.max_by(|a, b| a.1.total_cmp(&b.1))?;
    Some(match (share * 100.0).round() {
        0.0 => "none".into(),
        percent => format!("{resource}:{percent}%"),
    })
}

fn problem(view: &WorkloadView) -> Option<String> {
    let unhealthy = (view.healthy == Some(false)).then(|| "unhealthy".to_string());
    let kills = view.oom_kills.filter(|kills| *kills > 0);
    let problems = [
        unhealthy,
        kills.map(|kills| format!("oom-kills:{kills}")),
        view.gpu_errors.map(|errors| format!("gpu-errors:{errors}")),
    ];
    let problems: Vec<_> = problems.into_iter().flatten().collect();
    (!problems.is_empty()).then(|| problems.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::{check_text, terminal};

    fn view(kind: WorkloadKind, id: &str, name: Option<&str>, user: &str) -> WorkloadView {
        let workload = Workload {
            kind,
            id: id.into(),
            name: name.map(String::from),
            user: Some(user.into()),
        };
        WorkloadView::new("node-7".into(), workload)
    }

    #[test]
    fn output_matches_snapshots() {
        let workloads = [
            WorkloadView {
                cpus: Some(1.0),
                cpu_limit: Some(32.0),
                memory: Some(3 << 30),
                memory_limit: Some(64 << 30),
                gpus: Some(2),
                cpu_pressure: Some(0.0),
                ..view(WorkloadKind::Job, "4711", None, "ada")
            },
            WorkloadView {
                cpus: Some(0.5),
                cpu_limit: Some(0.5),
                throttled: Some(0.4),
                memory: Some(200 << 20),
                oom_kills: Some(2),
                healthy: Some(false),
                cpu_pressure: Some(0.4),
                io_pressure: Some(0.1),
                ..view(
                    WorkloadKind::Container,
                    &"3f".repeat(32),
                    Some("web"),
                    "root",
                )
            },
        ];
        let print = |screen: Screen| {
            let table = table(&workloads, screen.terminal);
            capture(screen, |output| table.print(output.out, output.screen)).0
        };
        check_text("workloads_pipe", &print(Screen::PIPE));
        check_text("workloads_80", &print(terminal(80)));
    }
}
