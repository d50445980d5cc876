use crate::Failure;
use crate::output::{Cell, Column, Output, Table, age, bytes, number, rate, sanitise};
use peermon_api::{ProcessView, ProcessesResponse, Service};

/// Show the top processes and users of a node
///
/// AGE is the age of each sample. A node's `processes` option can hide its program and user names
/// or disable collection.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon ps
  peermon ps node-7
  peermon ps --users
  peermon ps --json | jq '.processes[] | select(.mem > 1e9)'")]
pub(crate) struct Args {
    /// Node name or ID [default: the local node]
    node: Option<String>,
    /// Show totals per user
    #[arg(long)]
    users: bool,
    /// Print a JSON object: processes, users, gpus, tracked
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    service: &dyn Service,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let usage: ProcessesResponse = peermon_api::report(service, args.node.as_deref())?;
    if args.json {
        return output.json(&usage);
    }
    if args.users {
        print_users(&usage, output)
    } else {
        print_processes(&usage, output)
    }
}

fn print_processes(usage: &ProcessesResponse, output: &mut Output<'_>) -> Result<(), Failure> {
    if usage.processes.is_empty() {
        return output.hint(
            "No process data: nothing has been sampled yet, or the `processes` option is off.",
        );
    }

    let gpu_memory = |process: &ProcessView| {
        let per_gpu: Vec<f64> = usage
            .gpus
            .iter()
            .filter(|g| g.pid == process.pid)
            .filter_map(|g| Some(g.mem? as f64))
            .collect();
        (!per_gpu.is_empty()).then(|| per_gpu.iter().sum::<f64>())
    };
    // Scripts need the same columns on every machine.
    let show_gpus = !output.screen.terminal || !usage.gpus.is_empty();
    let mut columns = vec![
        Column::number("PID", 255),
        Column::text("USER", 230),
        Column::number("CPUS", 250),
        Column::number("MEMORY", 245),
        Column::number("READ", 220),
        Column::number("WRITE", 220),
    ];
    if show_gpus {
        columns.push(Column::number("GPU MEMORY", 240));
    }
    columns.extend([Column::number("AGE", 210), Column::text("COMMAND", 240)]);

    let mut table = Table::new(&columns);
    for process in &usage.processes {
        let mut cells = vec![
            Cell::new(process.pid.to_string()),
            Cell::optional(process.user.as_deref(), sanitise),
            Cell::optional(process.cpus, number),
            Cell::new(bytes(process.mem as f64)),
            Cell::optional(process.read, rate),
            Cell::optional(process.written, rate),
        ];
        if show_gpus {
            cells.push(Cell::optional(gpu_memory(process), bytes));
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

    fn ps(users: bool, json: bool, screen: Screen) -> String {
        let (out, _, result) = capture(screen, |o| {
            run(
                &Args {
                    node: None,
                    users,
                    json,
                },
                &FakeService::five_nodes(),
                o,
            )
        });
        result.expect("command succeeds");
        out
    }

    #[test]
    fn output_matches_snapshots() {
        check_text("ps_pipe", &ps(false, false, Screen::PIPE));
        check_text("ps_60", &ps(false, false, terminal(60)));
        check_text("ps_users", &ps(true, false, Screen::PIPE));
    }

    #[test]
    fn json_is_one_object() {
        let v: serde_json::Value =
            serde_json::from_str(&ps(false, true, Screen::PIPE)).expect("JSON");
        assert_eq!(v["processes"][0]["pid"], 4711);
    }
}
