use crate::Failure;
use crate::cli::parse_pair;
use crate::output::{Cell, Column, Output, Table, seconds};
use peermon_admin::api::{
    InvitationView, Invite, ListInvitations, NewInvitation, RevokeInvitation,
};
use peermon_api::{Connection, ConnectionExt};
use peermon_model::units::parse_duration;
use peermon_runtime::now;
use peermon_settings::Token;
use peermon_trust::NodeKey;
use std::time::Duration;

/// Print a token that lets another machine join this cluster
///
/// Run it on an administrator node, or on any member with --admin-key.
/// By default, the token admits one node within a day. Treat it
/// like a password until then. Only the token is written to standard output.
#[derive(clap::Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  peermon invite | ssh root@node-2 peermon join -
  peermon invite --reusable --ttl 7d     # for provisioning many machines
  peermon invite --label ephemeral=true  # for a machine that may be off
  peermon invite --admin
  peermon invite list"
)]
pub(crate) struct Args {
    #[command(flatten)]
    add: AddArgs,
    /// Print JSON; a new invitation has id, token, addresses and expires
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(clap::Args, Debug)]
struct AddArgs {
    /// Time until the invitation expires
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration)]
    ttl: Duration,
    /// Admit any number of nodes
    #[arg(long)]
    reusable: bool,
    /// Make the new node an administrator
    #[arg(long)]
    admin: bool,
    /// Label for the new node (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    label: Vec<(String, String)>,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Print a token for a new invitation; this is the default
    #[command(after_help = "Examples:\n  peermon invite add --reusable --ttl 7d")]
    Add(AddArgs),
    /// List invitations
    #[command(after_help = "Examples:\n  peermon invite list --json")]
    List,
    /// Stop an invitation from admitting more nodes
    #[command(after_help = "Examples:\n  peermon invite remove 3fa81c07")]
    Remove {
        /// ID from `peermon invite list`
        id: String,
    },
}

pub(crate) fn run(
    args: &Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match &args.action {
        None => create(&args.add, args.json, daemon, output),
        Some(Action::Add(options)) => create(options, args.json, daemon, output),
        Some(Action::List) => print(&daemon.call(&ListInvitations {})?, args.json, output),
        Some(Action::Remove { id }) => {
            let invitation = daemon.call(&RevokeInvitation { id: id.clone() })?;
            let text = format!("Revoked invitation {id}. Nodes that used it remain members.");
            output.result(args.json, &invitation, &text)
        }
    }
}

fn create(
    args: &AddArgs,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    // The daemon gets only the public key, so it cannot use the invitation itself.
    let seed = crate::secret::random()?;
    let invitation = daemon.call(&Invite {
        key: Some(NodeKey::from_seed(&seed).id()),
        ttl_seconds: Some(args.ttl.as_secs_f64()),
        reusable: args.reusable,
        admin: args.admin,
        labels: args.label.iter().cloned().collect(),
    })?;
    let addresses = invitation.addresses.iter();
    let token = Token {
        addresses: addresses.filter_map(|text| text.parse().ok()).collect(),
        cluster: invitation.cluster,
        seed,
    };
    crate::secret::protect_stdout();
    if json {
        return output.json(&NewInvitation {
            token: Some(token.to_string()),
            ..invitation
        });
    }

    output.line(&token.to_string())?;
    if !output.screen.terminal {
        return Ok(());
    }

    output.out.flush()?;
    output.hint(&format!(
        "\nOn the other machine, run: peermon join TOKEN\nIt will contact {}. The token admits {} \
         and expires in {}; keep it secret.",
        invitation.addresses.join(", "),
        if args.reusable {
            "any number of nodes"
        } else {
            "one node"
        },
        seconds(args.ttl.as_secs_f64())
    ))
}

fn print(
    invitations: &[InvitationView],
    json: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut table = Table::new(&[
        Column::text("ID", 255),
        Column::text("STATE", 255),
        Column::text("ROLE", 250),
        Column::text("REUSABLE", 200),
        Column::number("EXPIRES IN", 220),
        Column::number("MEMBERS", 210),
        Column::text("CREATED BY", 100),
        Column::text("LABELS", 150),
    ]);
    for invitation in invitations {
        let remaining = invitation.expires.since(now()).as_secs_f64();
        let labels = invitation
            .labels
            .iter()
            .map(|(name, value)| format!("{name}={value}"));
        let labels = labels.reduce(|all, label| format!("{all},{label}"));
        table.row(vec![
            Cell::new(&invitation.id),
            Cell::new(&invitation.state),
            Cell::new(if invitation.admin { "admin" } else { "member" }),
            Cell::new(if invitation.reusable { "yes" } else { "no" }),
            Cell::optional((invitation.state == "open").then_some(remaining), seconds),
            Cell::new(invitation.members.len().to_string()),
            Cell::new(&invitation.author),
            Cell::new(labels.as_deref().unwrap_or("-")),
        ]);
    }
    output.list(json, invitations, table, "No invitations.")
}
