use crate::Failure;
use crate::cli::SubjectArg;
use crate::clock::{format_time, parse_past_time};
use crate::each_node::{each_node, expand};
use crate::output::{Cell, Column, Output, Table, age, bytes, number, rate, sanitise};
use peermon_api::{
    ConnectionExt, FindProcesses, GetArguments, ProcessView, ProcessesResponse, Status,
};
use peermon_client::Client;
use peermon_history::api::StoredProcessesQuery;
use peermon_model::Timestamp;
use std::collections::BTreeMap;

/// Show the top processes and users of a node, or of the cluster
///
/// ELAPSED is the time since a process started, and WORKLOAD the job, service, container or virtual
/// machine that it is part of. A node's `processes` option can hide its program and user names or
/// disable collection.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon ps
  peermon ps node-7
  peermon ps --users
  peermon ps --args                 # with the arguments that you may see
  peermon ps node-7 --at 03:00      # also if node-7 is down now
  peermon ps --all --user ada       # every process of ada, on every node
  peermon ps --json | jq '.processes[] | select(.mem > 1e9)'")]
pub(crate) struct Args {
    #[command(flatten)]
    nodes: SubjectArg,
    /// Search all nodes
    #[arg(long, short, conflicts_with_all = ["node", "nodes"])]
    all: bool,
    /// Show all processes of this user name or ID, including idle ones
    #[arg(long, short, value_name = "USER")]
    user: Option<String>,
    /// Show the list recorded at this time: 03:00, 'yesterday 22:00' or 2h (ago)
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    #[arg(conflicts_with_all = ["all", "user"])]
    at: Option<Timestamp>,
    /// Show totals per user
    #[arg(long, conflicts_with_all = ["all", "user"])]
    users: bool,
    /// Show the full arguments of your processes on this node, or of all for an administrator
    #[arg(long = "args", conflicts_with_all = ["node", "all", "nodes", "at", "users"])]
    arguments: bool,
    /// Print a JSON object: processes, users, gpus, tracked; for a search: nodes, unanswered
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let nodes = args.nodes.get();
    if args.at.is_none() && !args.users {
        let is_search = args.all || args.user.is_some() || args.nodes.option.is_some();
        let names = nodes
            .filter(|_| !is_search)
            .map(|text| expand(text, client));
        if is_search || names.transpose()?.flatten().is_some() {
            return search(args, client, output);
        }
    }
    each_node(
        nodes,
        args.json,
        client,
        output,
        |node, output| match args.at {
            Some(at) => print_stored(node, at, args, client, output),
            None => print_current(node, args, client, output),
        },
    )
}

fn print_current(
    node: Option<&str>,
    args: &Args,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut usage: ProcessesResponse = peermon_api::report(client, node)?;
    if args.arguments {
        add_arguments(&mut usage, client, output)?;
    }
    match () {
        () if args.json => output.json(&usage),
        () if args.users => print_users(&usage, output),
        () if usage.processes.is_empty() => output.hint(
            "No process data: nothing has been sampled yet, or the `processes` option is off. \
             `peermon workloads` lists jobs, services and containers.",
        ),
        () => print_processes(&[usage], false, output),
    }
}

fn print_stored(
    node: Option<&str>,
    at: Timestamp,
    args: &Args,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let node = node.map(String::from);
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
    let nodes = match args.nodes.get().map(String::from) {
        None if !args.all => Some(peermon_api::report::<Status>(client, None)?.name),
        nodes => nodes,
    };
    let mut found = client.call(&FindProcesses {
        user: args.user.clone(),
        nodes,
    })?;
    if let Some(local) = found.nodes.first_mut().filter(|_| args.arguments) {
        add_arguments(local, client, output)?;
    }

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
    report_unanswered(found.unanswered, output)?;

    if found.nodes.is_empty() {
        return Err(Failure::new("no node could be searched"));
    }
    Ok(())
}

/// Names the nodes that a search skipped, given the reason for each.
pub(super) fn report_unanswered(
    unanswered: BTreeMap<String, String>,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut by_reason = BTreeMap::<_, Vec<_>>::new();
    for (node, reason) in unanswered {
        by_reason.entry(reason).or_default().push(node);
    }
    for (reason, nodes) in by_reason {
        output.hint(&sanitise(&format!(
            "Skipped {}: {reason}",
            nodes.join(", ")
        )))?;
    }
    Ok(())
}

/// Replaces the commands of the local node's processes with the command lines that the caller may
/// see.
fn add_arguments(
    usage: &mut ProcessesResponse,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut withheld = 0;
    for processes in usage.processes.chunks_mut(GetArguments::PIDS_MAX) {
        let pid = processes.iter().map(|process| process.pid).collect();
        let found = client.call(&GetArguments { pid })?;
        withheld += processes.len().saturating_sub(found.len());

        for process in processes {
            let own = found.iter().find(|found| found.pid == process.pid);
            if let Some(own) = own.filter(|own| !own.arguments.is_empty()) {
                process.command = Some(own.arguments.join(" "));
            }
        }
    }
    if withheld > 0 {
        output.hint("Arguments are shown only to a process's owner and to administrators.")?;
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
    columns.extend([
        Column::number("ELAPSED", 222),
        Column::text("WORKLOAD", 225).shrinks_to(16),
        Column::text("COMMAND", 240).shrinks_to(20),
    ]);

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
            Cell::optional(process.running_seconds, age),
            Cell::optional(process.workload.as_ref(), |w| sanitise(&w.to_string())),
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
            Cell::optional(user.read, rate),
            Cell::optional(user.written, rate),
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
