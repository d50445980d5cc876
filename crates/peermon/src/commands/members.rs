//! `peermon nodes --members` and `peermon nodes remove`.

use crate::cli::SubjectArg;
use crate::output::{Cell, Column, Output, Table};
use crate::{Failure, each_node};
use peermon_admin::api::{Forget, ListMembers, Revoke};
use peermon_api::{Connection, ConnectionExt};

/// Remove nodes that are not running from all lists, or exclude a node permanently
///
/// A removed node stays a member, and is listed again if it returns. To prevent that, add --revoke.
#[derive(clap::Args, Debug)]
#[command(mut_group("subject", |group| group.required(true)), after_help = "\
Examples:
  peermon nodes remove node-7
  peermon nodes remove 'node-[1-8]'
  peermon nodes remove 3fa81c07 --revoke")]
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
    /// Print JSON: the names or, with --revoke, an object with node and warnings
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
    match (each_node::expand(text, daemon)?, args.revoke) {
        (None, false) => forget(vec![text.into()], args.json, daemon, output),
        (Some(names), false) => forget(names, args.json, daemon, output),
        (None, true) => revoke(text.into(), args.json, daemon, output),
        (Some(_), true) => Err(Failure::new(
            "--revoke cannot be undone, so it takes the name or ID of one node",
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
        match daemon.call(&Forget { node }) {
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
    let text = format!("Revoked {} and rotated the gossip key.", revoked.node);
    output.result(json, &revoked, &text)?;
    revoked
        .warnings
        .iter()
        .try_for_each(|warning| output.hint(&format!("warning: {warning}")))
}
