use crate::Failure;
use crate::cli::NodeArg;
use crate::clock::{format_time, parse_past_time};
use crate::output::{Cell, Column, Output, Table, age, bytes, number, rate, sanitise};
use peermon_api::{ConnectionExt, FindProcesses, ProcessView, ProcessesResponse, Status};
use peermon_client::Client;
use peermon_history::api::StoredProcessesQuery;
use peermon_model::Timestamp;
use std::collections::BTreeMap;

/// Show the top processes and users of a node, or of the cluster
///
/// AGE is the age of each sample. A node's `processes` option can hide its program and user names
/// or disable collection.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon ps
  peermon ps node-7
  peermon ps --users
  peermon ps node-7 --at 03:00      # also if node-7 is down now
  peermon ps --all --user ada       # every process of ada, on every node
  peermon ps --json | jq '.processes[] | select(.mem > 1e9)'")]
pub(crate) struct Args {
    #[command(flatten)]
    node: NodeArg,
    /// Search all nodes
    #[arg(long, short, conflicts_with_all = ["node", "nodes"])]
    all: bool,
    /// Node name, node set or group to search
    #[arg(long, short = 'w', value_name = "SET", conflicts_with = "node")]
    nodes: Option<String>,
    /// Show all processes of this user name or ID, including idle ones
    #[arg(long, short, value_name = "USER")]
    user: Option<String>,
    /// Show the list recorded at this time: 03:00, '2026-01-31 03:00' or 2h (ago)
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    #[arg(conflicts_with_all = ["all", "nodes", "user"])]
    at: Option<Timestamp>,
    /// Show totals per user
    #[arg(long, conflicts_with_all = ["all", "nodes", "user"])]
    users: bool,
    /// Print a JSON object: processes, users, gpus, tracked; for a search: nodes, unanswered
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    if let Some(at) = args.at {
        return print_stored(args, at, client, output);
    }
    if args.all || args.nodes.is_some() || args.user.is_some() {
        return search(args, client, output);
    }

    let usage: ProcessesResponse = peermon_api::report(client, args.node.name.as_deref())?;
    match () {
        () if args.json => output.json(&usage),
        () if args.users => print_users(&usage, output),
        () if usage.processes.is_empty() => output.hint(
            "No process data: nothing has been sampled yet, or the `processes` option is off.",
        ),
        () => print_processes(&[usage], false, output),
    }
}

fn print_stored(
    args: &Args,
    at: Timestamp,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let node = args.node.name.clone();
    let stored = client.call(&StoredProcessesQuery { node, at })?;
    if args.json {
        return output.json(&stored);
    }

    output.hint(&format!("Recorded at {}.", format_time(stored.time)))?;
    if args.users {
        print_users(&stored.usage, output)
    } else {
        print_processes(&[stored.usage], false, output)
    }
}

fn search(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let nodes = match args.nodes.clone().or(args.node.name.clone()) {
        None if !args.all => Some(peermon_api::report::<Status>(client, None)?.name),
        nodes => nodes,
    };
    let found = client.call(&FindProcesses {
        user: args.user.clone(),
        nodes,
    })?;

    if args.json {
        output.json(&found)?;
    } else if found.nodes.iter().any(|node| !node.processes.is_empty()) {
        print_processes(&found.nodes, true, output)?;
    } else if !found.nodes.is_empty() {
        output.hint("No matching processes.")?;
    }

    let is_truncated = |node: &ProcessesResponse| node.tracked as usize > node.processes.len();
    if args.user.is_some() && found.nodes.iter().any(is_truncated) {
        output.hint("Only the busiest processes are listed; select fewer nodes to see more.")?;
    }
    let mut by_reason = BTreeMap::<_, Vec<_>>::new();
    for (node, reason) in found.unanswered {
        by_reason.entry(reason).or_default().push(node);
    }
    for (reason, nodes) in by_reason {
        output.hint(&sanitise(&format!(
            "Skipped {}: {reason}",
            nodes.join(", ")
        )))?;
    }

    if found.nodes.is_empty() {
        return Err(Failure::new("no node could be searched"));
    }
    Ok(())
}

fn print_processes(
    nodes: &[ProcessesResponse],
    show_node: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let gpu_memory = |usage: &ProcessesResponse, process: &ProcessView| {
        let per_gpu: Vec<f64> = usage
            .gpus
            .iter()
            .filter(|g| g.pid == process.pid)
            .filter_map(|g| Some(g.mem? as f64))
            .collect();
        (!per_gpu.is_empty()).then(|| per_gpu.iter().sum::<f64>())
    };
    // Scripts need the same columns on every machine.
    let show_gpus = !output.screen.terminal || nodes.iter().any(|node| !node.gpus.is_empty());
    let mut columns = vec![
        Column::number("PID", 255),
        Column::text("USER", 230),
        Column::number("CPUS", 250),
        Column::number("MEMORY", 245),
        Column::number("READ", 220),
        Column::number("WRITE", 220),
    ];
    if show_node {
        columns.insert(0, Column::text("NODE", 255));
    }
    if show_gpus {
        columns.push(Column::number("GPU MEMORY", 240));
    }
    columns.extend([Column::number("AGE", 210), Column::text("COMMAND", 240)]);

    let mut table = Table::new(&columns);
    let rows = nodes
        .iter()
        .flat_map(|node| std::iter::repeat(node).zip(&node.processes));
    for (usage, process) in rows {
        let mut cells = vec![
            Cell::new(process.pid.to_string()),
            Cell::optional(process.user.as_deref(), sanitise),
            Cell::optional(process.cpus, number),
            Cell::new(bytes(process.mem as f64)),
            Cell::optional(process.read, rate),
            Cell::optional(process.written, rate),
        ];
        if show_node {
            cells.insert(0, Cell::new(sanitise(&usage.name)));
        }
        if show_gpus {
            cells.push(Cell::optional(gpu_memory(usage, process), bytes));
        }
        cells.extend([
            Cell::new(age(process.age_seconds)),
            Cell::optional(process.command.as_deref(), sanitise),
        ]);
        table.row(cells);
    }
    table.print(output.out, output.screen)
}

fn print_users(usage: &ProcessesResponse, output: &mut Output<'_>) -> Result<(), Failure> {
    if usage.users.is_empty() {
        return output.hint(
            "No user data: nothing has been sampled yet, or the `processes` option hides users.",
        );
    }

    let mut table = Table::new(&[
        Column::text("USER", 255),
        Column::number("PROCESSES", 230),
        Column::number("CPUS", 250),
        Column::number("MEMORY", 245),
        Column::number("READ", 220),
        Column::number("WRITE", 220),
    ]);
    for user in &usage.users {
        table.row(vec![
            Cell::new(sanitise(&user.user)),
            Cell::new(user.processes.to_string()),
            Cell::new(number(user.cpus)),
            Cell::new(bytes(user.mem as f64)),
            Cell::new(rate(user.read)),
            Cell::new(rate(user.written)),
        ]);
    }
    table.print(output.out, output.screen)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::{FakeService, check_text, terminal};

    #[test]
    fn output_matches_snapshots() {
        let nodes = [peermon_api::report(&FakeService::five_nodes(), None).expect("a report")];
        let processes = |screen| capture(screen, |o| print_processes(&nodes, false, o)).0;
        check_text("ps_pipe", &processes(Screen::PIPE));
        check_text("ps_60", &processes(terminal(60)));
        check_text(
            "ps_users",
            &capture(Screen::PIPE, |o| print_users(&nodes[0], o)).0,
        );
    }
}
