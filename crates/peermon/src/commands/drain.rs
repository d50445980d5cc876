use crate::Failure;
use crate::cli::SubjectArg;
use crate::output::{Cell, Column, Output, Table, sanitise, seconds};
use peermon_admin::api::{Drain, DrainView, ListDrains, Undrain};
use peermon_api::{Connection, ConnectionExt, Error};
use peermon_model::Timestamp;
use peermon_model::units::{exact_seconds, parse_duration};
use peermon_runtime::now;
use std::time::Duration;

/// Take nodes out of placement, or return them to it
///
/// A drained node is never recommended. Running jobs are not affected, and its alerts continue
/// unless you add --silence. A drain with --for never shortens an earlier one.
/// Root on any member can drain that node. Draining others needs --admin-key, or an administrator
/// node.
///
/// Without a subcommand, drains the nodes that are given, or lists the drained nodes.
#[derive(clap::Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  peermon drain node-7 --reason 'replacing a disk' --for 2h
  peermon drain 'node-[1-8]' --reason 'kernel upgrade' --silence 1h
  peermon drain list
  peermon drain remove node-7"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    add: AddArgs,
    /// Print a JSON array: the names or, when listing, node, reason, until, silenced_until, author
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Take nodes out of placement
    #[command(mut_group("subject", |group| group.required(true)))]
    #[command(after_help = "Examples:\n  peermon drain add node-7 --reason 'new disk'")]
    Add(AddArgs),
    /// List the drained nodes
    #[command(after_help = "Examples:\n  peermon drain list --json")]
    List,
    /// Return drained nodes to placement, and end the silence of their drain
    #[command(mut_group("subject", |group| group.required(true)))]
    #[command(after_help = "Examples:\n  peermon drain remove node-7\n  peermon drain remove all")]
    Remove(SubjectArg),
}

#[derive(clap::Args, Debug)]
struct AddArgs {
    #[command(flatten)]
    nodes: SubjectArg,
    /// Explanation that users see
    #[arg(long, value_name = "TEXT", requires = "subject")]
    reason: Option<String>,
    /// End the drain after this time [default: at `peermon drain remove`]
    #[arg(long = "for", value_name = "DURATION", requires = "subject")]
    #[arg(value_parser = parse_duration)]
    duration: Option<Duration>,
    /// Also silence the nodes' alerts for this time, or until `peermon drain remove`
    #[arg(long, value_name = "DURATION", requires = "subject")]
    #[arg(value_parser = parse_duration)]
    silence: Option<Duration>,
}

pub(crate) fn run(
    args: &Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match &args.action {
        None if args.add.nodes.get().is_some() => add(&args.add, args.json, daemon, output),
        None | Some(Action::List) => list(args.json, daemon, output),
        Some(Action::Add(options)) => add(options, args.json, daemon, output),
        Some(Action::Remove(nodes)) => {
            let (names, text) = remove(nodes.get().unwrap_or_default(), daemon)?;
            output.result(args.json, &names, &text)
        }
    }
}

fn add(
    args: &AddArgs,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let duration = args.duration.as_ref().map(Duration::as_secs_f64);
    let silence = args.silence.as_ref().map(Duration::as_secs_f64);
    let existing = daemon.call(&ListDrains {})?;
    let names = daemon.call(&Drain {
        nodes: args.nodes.get().unwrap_or_default().into(),
        reason: args.reason.as_deref().unwrap_or("no reason given").into(),
        seconds: duration,
        silence_seconds: silence,
    })?;
    let mut current = daemon.call(&ListDrains {})?;
    current.retain(|drain| names.contains(&drain.node));

    let mut lines = Vec::new();
    let mut changed = names.clone();
    for old in existing.iter().filter(|old| names.contains(&old.node)) {
        let is_same = |new: &DrainView| new.node == old.node && new.until == old.until;
        if duration.is_some() && current.iter().any(is_same) {
            changed.retain(|name| *name != old.node);
            lines.push(describe_kept(old));
        } else {
            output.note_replaced(&format!("the drain of {} ({})", old.node, old.reason))?;
        }
    }
    if json {
        output.hint(&lines.join("\n"))?;
        return output.json(&names);
    }

    if !changed.is_empty() {
        let end = describe_end(duration.map(exact_seconds));
        lines.push(format!("Drained {} {end}.", changed.join(", ")));
    }
    current.retain(|drain| drain.silenced_until.is_some());
    let silenced = Vec::from_iter(current.into_iter().map(|drain| drain.node));
    lines.push(match silence {
        Some(duration) => format!("Alerts are silenced for {}.", exact_seconds(duration)),
        None if silenced.is_empty() => {
            "Alerts continue; to stop them, add --silence DURATION.".into()
        }
        None => format!("The earlier silence of {} continues.", silenced.join(", ")),
    });
    lines.iter().try_for_each(|line| output.paragraph(line))
}

/// Says that a timed drain has left the longer `drain` in place.
fn describe_kept(drain: &DrainView) -> String {
    let end = describe_end(drain.until.map(time_left));
    sanitise(&format!(
        "{} stays drained {end}, because its earlier drain ({}) lasts longer.",
        drain.node, drain.reason
    ))
}

fn describe_end(length: Option<String>) -> String {
    match length {
        Some(length) => format!("for {length}"),
        None => "until `peermon drain remove`".into(),
    }
}

/// Ends drains. Returns the names of the nodes, and a text that says what has changed.
pub(super) fn remove(nodes: &str, daemon: &dyn Connection) -> Result<(Vec<String>, String), Error> {
    let drains = daemon.call(&ListDrains {})?;
    let names = daemon.call(&Undrain {
        nodes: nodes.into(),
    })?;

    let mut text = format!("Returned {} to placement.", names.join(", "));
    let mut ended = drains.iter().filter(|drain| names.contains(&drain.node));
    if ended.any(|drain| drain.silenced_until.is_some()) {
        text += " The silence of the drain has ended too.";
    }
    Ok((names, text))
}

fn list(json: bool, daemon: &dyn Connection, output: &mut Output<'_>) -> Result<(), Failure> {
    let drains = daemon.call(&ListDrains {})?;

    let mut table = Table::new(&[
        Column::text("NODE", 255),
        Column::number("ENDS IN", 200),
        Column::number("SILENCED FOR", 190),
        Column::text("BY", 100),
        Column::text("REASON", 255).wraps_to(20),
    ]);
    for drain in &drains {
        table.row(vec![
            Cell::new(&drain.node),
            Cell::optional(drain.until, time_left),
            Cell::optional(drain.silenced_until, time_left),
            Cell::new(drain.author.as_deref().unwrap_or("itself")),
            Cell::new(&drain.reason),
        ]);
    }
    output.list(json, &drains, table, "No node is drained.")
}

fn time_left(end: Timestamp) -> String {
    seconds(end.since(now()).as_secs_f64())
}
