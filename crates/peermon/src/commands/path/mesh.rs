use crate::Failure;
use crate::cli::NodesArg;
use crate::duration::whole_seconds;
use crate::output::{Cell, Column, Output, Table, percent, sanitise};
use peermon_api::{Connection, ConnectionExt};
use peermon_diagnosis::units::delay;
use peermon_paths::api::{MeshSchedule, MeshView, SetMeshSchedule, ShowMesh};

/// Show or schedule continuous latency and loss probes
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon path mesh add storage --nodes 'nas[1-4]'
  peermon path mesh")]
pub(super) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Node name, node set or group whose results to show [default: all]
    #[arg(long, short = 'w', value_name = "SET")]
    nodes: Option<String>,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Create or replace a schedule
    #[command(after_help = "Examples:\n  peermon path mesh add sites --zones --interval 10s")]
    Add {
        /// Name of the schedule
        name: String,
        /// Node name, node set or group whose members probe each other
        #[arg(long, short = 'w', value_name = "SET", default_value = "all")]
        nodes: String,
        /// Use only one of these nodes in each zone
        #[arg(long)]
        zones: bool,
        /// Time between rounds
        #[arg(long, value_name = "DURATION", default_value = "30s")]
        #[arg(value_parser = whole_seconds(1..=3600))]
        interval: u32,
    },
    /// List the schedules and their results; this is the default
    #[command(after_help = "Examples:\n  peermon path mesh list --nodes nas1")]
    List(NodesArg),
    /// Remove a schedule
    #[command(
        alias = "rm",
        after_help = "Examples:\n  peermon path mesh remove sites"
    )]
    Remove {
        /// Name of the schedule
        name: String,
    },
}

pub(super) fn run(
    args: &Args,
    json: bool,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let (name, schedule, verb) = match &args.command {
        None => return list(args.nodes.clone(), json, client, output),
        Some(Command::List(nodes)) => return list(nodes.set.clone(), json, client, output),
        Some(Command::Add {
            name,
            nodes,
            zones,
            interval,
        }) => (
            name,
            Some(MeshSchedule {
                nodes: nodes.clone(),
                zones: *zones,
                interval_seconds: *interval,
            }),
            "Saved",
        ),
        Some(Command::Remove { name }) => (name, None, "Removed"),
    };
    let request = SetMeshSchedule {
        name: name.clone(),
        schedule,
    };
    let mut is_replaced = false;
    if let Some(schedule) = &request.schedule {
        let nodes = Some(schedule.nodes.clone());
        is_replaced = client
            .call(&ShowMesh { nodes })?
            .schedules
            .contains_key(name);
    }
    client.call(&request)?;
    if is_replaced {
        output.note_replaced(&format!("the schedule {name}"))?;
    }
    output.result(json, &request, &format!("{verb} the schedule {name}."))
}

fn list(
    nodes: Option<String>,
    json: bool,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let view = client.call(&ShowMesh { nodes })?;
    if json {
        output.json(&view)
    } else {
        print(&view, output)
    }
}

fn print(view: &MeshView, output: &mut Output<'_>) -> Result<(), Failure> {
    if view.schedules.is_empty() {
        return output
            .hint("There are no schedules. Create one with `peermon path mesh add NAME`.");
    }
    for (name, schedule) in &view.schedules {
        let scope = if schedule.zones { ", one per zone" } else { "" };
        output.line(&sanitise(&format!(
            "Schedule {name}: {}{scope}, every {} s",
            schedule.nodes, schedule.interval_seconds
        )))?;
    }
    output.line("")?;

    let mut table = Table::new(&[
        Column::text("FROM", 255).shrinks_to(8),
        Column::text("TO", 255).shrinks_to(8),
        Column::number("RTT", 250),
        Column::number("JITTER", 150),
        Column::number("LOSS", 240),
    ]);
    for link in &view.links {
        table.row(vec![
            Cell::new(&link.from),
            Cell::new(&link.to),
            Cell::optional(link.rtt_seconds, delay),
            Cell::optional(link.jitter_seconds, delay),
            Cell::new(percent(link.loss)),
        ]);
    }
    table.print(output.out, output.screen)?;

    if !view.unanswered.is_empty() {
        output.hint(&format!("No answer from {}.", view.unanswered.join(", ")))?;
    }
    if view.omitted > 0 {
        output.hint(&format!(
            "{} nodes are not shown; select some with --nodes.",
            view.omitted
        ))?;
    }
    Ok(())
}
