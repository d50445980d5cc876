//! `peermon nodes --members` and `peermon nodes remove`.

use crate::cli::SubjectArg;
use crate::output::{Cell, Column, Output, Table, sanitise};
use crate::{Failure, each_node};
use peermon_admin::api::{Forget, ListMembers, Revoke};
use peermon_api::{Connection, ConnectionExt, Error};
use peermon_history::api::{DeleteHistory, RecordedHistory, RecordedHistoryQuery};
use peermon_model::{Timestamp, units};

/// Remove nodes that are not running from all lists, or exclude a node permanently
///
/// A removed node stays a member, and is listed again if it returns. To prevent that, add --revoke.
/// Either way, the other nodes keep the history that it has recorded.
#[derive(clap::Args, Debug)]
#[command(mut_group("subject", |group| group.required(true)), after_help = "\
Examples:
  peermon nodes remove node-7
  peermon nodes remove 'node-[1-8]'
  peermon nodes remove 3fa81c07 --revoke
  peermon nodes remove node-7 --delete-history")]
pub(super) struct RemoveArgs {
    #[command(flatten)]
    nodes: SubjectArg,
    /// Exclude one node from the cluster permanently, also if it is running
    ///
    /// The other members switch to a gossip key that the node does not receive, and open
    /// invitations are revoked. This cannot be undone: the machine needs a new node key and
    /// invitation to return. A node that holds the root secret can readmit itself.
    #[arg(long)]
    revoke: bool,
    /// Also delete everything that one node has recorded; without --yes, only list that
    ///
    /// That includes its share of the scraped targets, and history that was imported on it. The
    /// node may already be removed or revoked. This cannot be undone.
    #[arg(long)]
    delete_history: bool,
    /// Confirm --delete-history
    #[arg(long, requires = "delete_history")]
    yes: bool,
    /// Print JSON: the names or, with --revoke, an object with node and warnings. With
    /// --delete-history, a list of what is deleted
    #[arg(long)]
    json: bool,
}

pub(super) fn list(
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let members = daemon.call(&ListMembers {})?;

    let mut table = Table::new(&[
        Column::text("NAME", 255).shrinks_to(14),
        Column::text("ID", 255),
        Column::text("ROLE", 255),
        Column::text("STATE", 240),
        Column::text("SETTINGS", 200),
        Column::text("INVITATION", 100),
    ]);
    for member in &members {
        table.row(vec![
            Cell::new(&member.name),
            Cell::new(member.id.short()),
            Cell::new(member.role.name()),
            Cell::optional(member.state, |state| state.name().into()),
            Cell::optional(member.synchronised, |same| {
                if same { "current" } else { "syncing" }.into()
            }),
            Cell::optional(member.invitation.as_deref(), String::from),
        ]);
    }
    output.list(json, &members, table, "No members.")
}

pub(super) fn remove(
    args: &RemoveArgs,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let text = args.nodes.get().unwrap_or_default();
    if args.delete_history {
        return remove_with_history(text, args, daemon, output);
    }
    match (each_node::expand(text, daemon)?, args.revoke) {
        (None, false) => forget(vec![text.into()], args.json, daemon, output),
        (Some(names), false) => forget(names, args.json, daemon, output),
        (None, true) => revoke(text.into(), args.json, daemon, output),
        (Some(_), true) => Err(Failure::new(
            "--revoke cannot be undone, so it takes the name or ID of one node",
        )),
    }
}

fn remove_with_history(
    node: &str,
    args: &RemoveArgs,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let logs = daemon.call(&RecordedHistoryQuery { node: node.into() })?;
    if logs.is_empty() {
        return remove_without_copy(node, args, daemon, output);
    }
    if logs.len() > 1 && logs.iter().any(|log| log.is_running) {
        let describe = |log: &RecordedHistory| {
            let state = if log.is_running { "running" } else { "former" };
            format!("{} ({state})", log.id.short())
        };
        let ids = Vec::from_iter(logs.iter().map(describe)).join(", ");
        return Err(Failure::new(format!(
            "{node} has had several installations; give the ID of one: {ids}"
        )));
    }
    if logs.iter().any(|log| log.is_running) && !args.revoke {
        return Err(Failure::new(format!(
            "{node} is running and has its own history; stop it first, or add --revoke"
        )));
    }
    if args.json {
        output.json(&logs)?;
    } else {
        logs.iter()
            .try_for_each(|log| print_recorded(log, output))?;
    }
    if !args.yes {
        return Err(Failure::new(
            "nothing was changed; add --yes to delete this history for good",
        ));
    }

    let removal = match args.revoke {
        true => daemon
            .call(&Revoke { node: node.into() })
            .map(|revoked| revoked.warnings),
        false => daemon
            .call(&Forget {
                node: node.into(),
                without_history: true,
            })
            .map(|_| Vec::new()),
    };
    let (outcome, warnings) = match removal {
        Ok(warnings) if args.revoke => (
            format!("Revoked {node}, and deleted its history."),
            warnings,
        ),
        Ok(warnings) => (
            format!("Removed {node}, and deleted its history."),
            warnings,
        ),
        Err(Error::NotFound(_)) => (format!("Deleted the history of {node}."), Vec::new()),
        Err(error) => return Err(error.into()),
    };
    let nodes = logs.iter().map(|log| log.id).collect();
    daemon.call(&DeleteHistory { nodes })?;
    output.hint(&outcome)?;
    warnings
        .iter()
        .try_for_each(|warning| output.hint(&format!("warning: {warning}")))
}

/// Removes a member whose history only stopped nodes can have. They delete it when they return.
fn remove_without_copy(
    node: &str,
    args: &RemoveArgs,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut members = daemon.call(&ListMembers {})?;
    members.retain(|member| {
        member.name == node || (node.len() >= 4 && member.id.to_string().starts_with(node))
    });
    if members.is_empty() {
        return Err(Failure::new(format!(
            "no running node has history that {node:?} recorded; it may already be deleted, or \
             this is not the name or ID of one node"
        )));
    }
    if !args.yes {
        return Err(Failure::new(format!(
            "no running node has the history of {node}, and nothing was changed; add --yes to \
             give it up for good"
        )));
    }

    if args.revoke {
        daemon.call(&Revoke { node: node.into() })?;
    } else {
        daemon.call(&Forget {
            node: node.into(),
            without_history: true,
        })?;
    }
    let nodes = members.iter().map(|member| member.id).collect();
    daemon.call(&DeleteHistory { nodes })?;
    let text = format!("Removed {node}, and gave up its history.");
    output.result(args.json, &Vec::<RecordedHistory>::new(), &text)
}

/// Says what is lost with one history.
fn print_recorded(log: &RecordedHistory, output: &mut Output<'_>) -> Result<(), Failure> {
    let date = |time: Timestamp| {
        time.to_utc()
            .unwrap_or_default()
            .strftime("%F %R")
            .to_string()
    };
    output.line(&format!(
        "{} ({}) recorded {}, from {} to {} UTC:",
        sanitise(&log.name),
        log.id.short(),
        units::bytes(log.bytes as f64),
        date(log.since),
        date(log.until),
    ))?;
    output.line("  its host metrics, events and process lists")?;
    output.line(
        "  the metrics that were pushed to it, and the results of the rules that it evaluated",
    )?;
    for (job, &targets) in &log.jobs {
        let noun = if targets == 1 { "target" } else { "targets" };
        output.line(&format!(
            "  samples of {targets} {noun} of the job {}",
            sanitise(job)
        ))?;
    }
    match log.imports {
        0 => Ok(()),
        1 => output.line("  all history that was imported from a Prometheus server"),
        count => output.line(&format!(
            "  all history that was imported from {count} Prometheus servers"
        )),
    }
}

fn forget(
    names: Vec<String>,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut removed = Vec::new();
    let mut errors = Vec::new();
    for node in names {
        let request = Forget {
            node,
            without_history: false,
        };
        match daemon.call(&request) {
            Ok(nodes) => removed.extend(nodes),
            Err(error) => errors.push(error.to_string()),
        }
    }
    if !removed.is_empty() {
        output.result(json, &removed, &format!("Removed {}.", removed.join(", ")))?;
    }
    errors.dedup();
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(errors.join("\n")))
    }
}

fn revoke(
    node: String,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let revoked = daemon.call(&Revoke { node })?;
    let text = format!(
        "Revoked {} and rotated the gossip key. The history that it recorded is kept.",
        revoked.node
    );
    output.result(json, &revoked, &text)?;
    revoked
        .warnings
        .iter()
        .try_for_each(|warning| output.hint(&format!("warning: {warning}")))
}
