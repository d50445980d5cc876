use crate::clock::format_time;
use crate::output::{Cell, Column, Output, Table};
use crate::{Failure, secret};
use peermon_admin::api::{AddAdministrator, ListAdministrators, RevokeAdministrator};
use peermon_api::{Connection, ConnectionExt};
use peermon_settings::AdminKey;
use peermon_trust::NodeKey;
use serde_json::json;

/// Add, list or remove the people who administer the cluster
///
/// With a personal key, administrative commands work through any member, even when the first node
/// is down. The key signs inside the command and is never sent. Without a subcommand, lists the
/// administrators.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon access admin add ada > ada.key
  peermon drain node-7 --reason 'new disk' --admin-key ada.key
  peermon access admin list
  peermon access admin remove ada")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    /// Print JSON: name, id, added_by, added and revoked; for a new key, name, id and key
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Make a person an administrator, and print the personal key
    ///
    /// Run it as root on the first node, or anywhere with --admin-key. Only the key is written to
    /// standard output. If that is a file, it becomes readable only by its owner.
    #[command(after_help = "Examples:\n  peermon access admin add ada > ada.key")]
    Add {
        /// Name of the person in the audit log
        name: String,
    },
    /// List the administrators; each can revoke those below
    #[command(after_help = "Examples:\n  peermon access admin list --json")]
    List,
    /// Revoke a person's key on every node
    ///
    /// The person's earlier changes remain, but the API tokens and administrators that the person
    /// added end too. The gossip key is rotated, and open invitations are revoked.
    /// This needs the root secret, or the key of a person who was added earlier.
    #[command(after_help = "Examples:\n  peermon access admin remove grace --admin-key ada.key")]
    Remove {
        /// Name or ID of the person
        name: String,
        /// Leave the keys of the administrators that the person added valid
        #[arg(long)]
        keep_added: bool,
    },
}

pub(crate) fn run(
    args: Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match args.action.unwrap_or(Action::List) {
        Action::Add { name } => add(name, args.json, daemon, output),
        Action::List => list(args.json, daemon, output),
        Action::Remove { name, keep_added } => {
            let revoked = daemon.call(&RevokeAdministrator { name, keep_added })?;
            let json = json!({ "name": revoked.node, "warnings": revoked.warnings });
            let text = format!("Revoked the key of {}.", revoked.node);
            output.result(args.json, &json, &text)?;
            let mut warnings = revoked.warnings.iter();
            warnings.try_for_each(|warning| output.hint(&format!("warning: {warning}")))
        }
    }
}

fn add(
    name: String,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let seed = secret::random()?;
    let added = daemon.call(&AddAdministrator::new(name, NodeKey::from_seed(&seed).id()))?;
    let key = AdminKey::encode(added.cluster, &seed);

    secret::protect_stdout();
    if json {
        return output.json(&json!({ "name": added.name, "id": added.id, "key": key }));
    }
    output.line(&key)?;
    output.out.flush()?;
    output.hint(&format!(
        "Added {}. The key cannot be shown again: keep it secret, with a copy on another machine. \
         Use it on any member with --admin-key FILE.",
        added.name
    ))
}

fn list(json: bool, daemon: &dyn Connection, output: &mut Output<'_>) -> Result<(), Failure> {
    let people = daemon.call(&ListAdministrators {})?;

    let mut table = Table::new(&[
        Column::text("NAME", 255),
        Column::text("ID", 250),
        Column::text("STATE", 255),
        Column::text("ADDED", 200),
        Column::text("ADDED BY", 150),
    ]);
    for person in &people {
        table.row(vec![
            Cell::new(&person.name),
            Cell::new(person.id.short()),
            Cell::new(if person.revoked { "revoked" } else { "valid" }),
            Cell::new(format_time(person.added)),
            Cell::new(&person.added_by),
        ]);
    }
    let none =
        "No person has a key. Create one with `peermon access admin add NAME` on the first node.";
    output.list(json, &people, table, none)
}
