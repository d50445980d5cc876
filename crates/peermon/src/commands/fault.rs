//! `peermon fault`, and the privileged helper that finds some of the faults.

use super::ps::report_unanswered;
use crate::Failure;
use crate::cli::NodesArg;
use crate::output::{Output, sanitise, seconds};
use owo_colors::Style;
use peermon_api::hardware::{AcknowledgeFaults, FaultEffect, FaultView, ListFaults};
use peermon_api::{Connection, ConnectionExt};
use peermon_collector::Root;
use peermon_faults::helper;
use peermon_runtime::now;

/// List or acknowledge hardware faults
///
/// Nodes check their GPUs, drives, memory, processors and links. A fault raises an alert, and can
/// take the device or the node out of placement until it clears or is acknowledged.
#[derive(clap::Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  peermon fault
  peermon fault list --nodes 'gpu[1-8]'
  peermon fault acknowledge node-7 nvme0"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    list: List,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// List the faults; this is the default
    #[command(after_help = "Examples:\n  peermon fault list --nodes node-7")]
    List(List),
    Acknowledge(Acknowledge),
}

// The options of a listing.
#[derive(clap::Args, Debug)]
struct List {
    #[command(flatten)]
    nodes: NodesArg,
    /// Print a JSON array: node, component, device, kind, reason, evidence, next_step and more
    #[arg(long)]
    json: bool,
}

/// End the effects and alerts of a node's current faults
///
/// A fault takes effect again if it happens again or gets worse. Root on a node can acknowledge that
/// node's faults. Those of others need --admin-key, or an administrator node.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon fault acknowledge node-7
  peermon fault acknowledge node-7 0000:3b:00.0")]
struct Acknowledge {
    /// Node name or ID
    node: String,
    /// Only the faults of this device, as `peermon fault list` names it
    device: Option<String>,
    /// Print the faults as a JSON array
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match &args.action {
        None => list(&args.list, daemon, output),
        Some(Action::List(args)) => list(args, daemon, output),
        Some(Action::Acknowledge(args)) => acknowledge(args, daemon, output),
    }
}

fn list(args: &List, daemon: &dyn Connection, output: &mut Output<'_>) -> Result<(), Failure> {
    let list = daemon.call(&ListFaults {
        nodes: args.nodes.set.clone(),
    })?;
    let is_unknown = list.faults.is_empty() && !list.unanswered.is_empty();
    if args.json {
        output.json(&list.faults)?;
    } else if list.faults.is_empty() && !is_unknown {
        output
            .hint("No hardware faults. `peermon status NODE --doctor` shows which checks run.")?;
    } else {
        for fault in &list.faults {
            print_fault(fault, output)?;
        }
    }

    report_unanswered(list.unanswered, output)?;
    if is_unknown {
        return Err(Failure::new("not every node could be asked"));
    }
    Ok(())
}

fn print_fault(fault: &FaultView, output: &mut Output<'_>) -> Result<(), Failure> {
    let (effect, style) = match fault.effect {
        FaultEffect::Record => ("no effect on placement", Style::new().yellow()),
        FaultEffect::Device => ("the device is not offered", Style::new().red()),
        FaultEffect::Degraded => ("the node is degraded", Style::new().red()),
        FaultEffect::Avoid => ("the node is avoided", Style::new().red()),
    };
    let (effect, style) = match &fault.acknowledged_by {
        Some(author) => (format!("none; acknowledged by {author}"), Style::new()),
        None => (effect.into(), style),
    };

    let title = sanitise(&format!("{}: {}", fault.node, fault.reason));
    let title = output.screen.paint(&title, style);
    output.line(&title)?;
    let age = seconds(now().since(fault.since).as_secs_f64());
    let FaultView {
        device,
        component,
        kind,
        ..
    } = fault;
    output.entry(
        "device",
        &format!("{device} ({component} {kind}, for {age})"),
    )?;
    output.entry("evidence", &fault.evidence)?;
    output.entry("effect", &effect)?;
    output.entry("next step", &fault.next_step)?;
    output.entry("clears", &fault.clears)
}

fn acknowledge(
    args: &Acknowledge,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let faults = daemon.call(&AcknowledgeFaults {
        node: args.node.clone(),
        device: args.device.clone(),
    })?;
    if args.json {
        return output.json(&faults);
    }
    for fault in &faults {
        output.line(&sanitise(&format!(
            "Acknowledged on {}: {}",
            fault.node, fault.reason
        )))?;
    }
    Ok(())
}

/// Runs the helper. It is privileged, so it reads no configuration and never starts an update.
pub(crate) fn run_helper() -> Result<(), Failure> {
    let Err(error) = helper::run(&Root::host());
    Err(Failure::new(format!(
        "cannot keep the reports in /{} up to date: {error}; start the helper with `systemctl \
         start peermon-hardware`",
        helper::DIRECTORY
    )))
}
