use crate::Failure;
use crate::output::{Cell, Column, Output, Table};
use peermon_admin::api::ListMembers;
use peermon_api::{Connection, ConnectionExt};

/// List members and their roles
///
/// Nodes with the role root or admin can invite, revoke and change settings. Unlike `nodes`, this
/// includes invited nodes that only listen or have been gone for long, and revoked nodes.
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
    if args.json {
        return output.json(&members);
    }

    let mut table = Table::new(&[
        Column::text("NAME", 255).shrinks_to(14),
        Column::text("ID", 255),
        Column::text("ROLE", 255),
        Column::text("STATE", 240),
        Column::text("SETTINGS", 200),
        Column::text("INVITATION", 100),
    ]);
    for member in members {
        table.row(vec![
            Cell::new(&member.name),
            Cell::new(member.id.short()),
            Cell::new(member.role.name()),
            Cell::optional(member.state, |state| state.name().into()),
            Cell::optional(member.synchronised, |same| {
                if same { "current" } else { "syncing" }.into()
            }),
            Cell::optional(member.invitation, String::from),
        ]);
    }
    table.print(output.out, output.screen)
}
