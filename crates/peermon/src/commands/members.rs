//! `peermon members`, `revoke` and `forget`.

use crate::Failure;
use crate::output::{Cell, Column, Output, Table};
use peermon_admin::api::{Forget, ListMembers, Revoke};
use peermon_api::{Connection, ConnectionExt};

/// List members and their roles
///
/// Nodes with the role root or admin can invite, revoke and change settings without a personal
/// key. Unlike `nodes`, this includes invited nodes that only listen or have been gone for long,
/// and revoked nodes.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon members
  peermon members --json")]
pub(crate) struct Args {
    /// Print a JSON array: id, name, role, invitation, state, synchronised, this
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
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
    output.list(args.json, &members, table, "No members.")
}

/// Exclude a node from the cluster permanently
///
/// The other members switch to a gossip key that the node does not receive, and open invitations
/// are revoked. This cannot be undone: the machine needs a new node key and invitation to return.
/// A node that holds the root secret can readmit itself; see docs/administration.md.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon revoke node-7
  peermon revoke 3fa81c07")]
pub(crate) struct RevokeArgs {
    /// Node name or ID
    node: String,
    /// Print a JSON object: node, warnings
    #[arg(long)]
    json: bool,
}

pub(crate) fn revoke(
    args: &RevokeArgs,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let revoked = daemon.call(&Revoke {
        node: args.node.clone(),
    })?;
    let text = format!("Revoked {} and rotated the gossip key.", revoked.node);
    output.result(args.json, &revoked, &text)?;
    revoked
        .warnings
        .iter()
        .try_for_each(|warning| output.hint(&format!("warning: {warning}")))
}

/// Remove a dead node from the table on all nodes
///
/// The node stays a member and is listed again if it returns. To prevent that, use `revoke`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon forget node-7
  peermon forget 3fa81c07")]
pub(crate) struct ForgetArgs {
    /// Node name or ID
    node: String,
    /// Print the forgotten nodes as a JSON array
    #[arg(long)]
    json: bool,
}

pub(crate) fn forget(
    args: &ForgetArgs,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let nodes = daemon.call(&Forget {
        node: args.node.clone(),
    })?;
    let text = format!("Forgot {}.", nodes.join(", "));
    output.result(args.json, &nodes, &text)
}
