//! `peermon access`: who may use and change the cluster.

mod admin;
mod key;
mod token;

use crate::Failure;
use crate::output::{Output, sanitise};
use peermon_access::api::{CreatePersonalToken, WhoAmI};
use peermon_admin::api::{ListMembers, MemberRole};
use peermon_api::{ConnectionExt, GetStatus, Role};
use peermon_client::Client;

/// Show your identity and role, or manage administrators, tokens and keys
///
/// Without a subcommand, shows your identity and role as the daemon sees them.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon access
  peermon access --token-file prometheus.token
  peermon access admin add ada > ada.key
  peermon access token add prometheus > prometheus.token
  peermon access key rotate")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    /// Print a JSON object: identity and role; for node-id, name and id; for login, token, node and expires
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    Admin(admin::Args),
    Token(token::Args),
    Key(key::Args),
    /// Print a personal token, with which you can cancel your jobs in the web UI
    ///
    /// The token has the user role. Only this node accepts it, for 12 hours, until its daemon
    /// restarts, or until you run this command again.
    #[command(after_help = "Examples:\n  peermon access login")]
    Login,
    /// Print this node's ID (its public key)
    #[command(after_help = "Examples:\n  peermon access node-id")]
    NodeId,
}

pub(crate) fn run(args: Args, daemon: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    match args.action {
        None => print_caller(args.json, daemon, output),
        Some(Action::Admin(args)) => admin::run(args, daemon, output),
        Some(Action::Token(args)) => token::run(args, daemon, output),
        Some(Action::Key(args)) => key::run(&args, daemon, output),
        Some(Action::Login) => print_personal_token(args.json, daemon, output),
        Some(Action::NodeId) => {
            let status = daemon.call(&GetStatus {})?;
            let json = serde_json::json!({ "name": status.name, "id": status.id });
            output.result(args.json, &json, &status.id)
        }
    }
}

fn print_personal_token(
    json: bool,
    daemon: &Client,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let created = daemon.call(&CreatePersonalToken {})?;
    crate::secret::protect_stdout();
    output.result(json, &created, &created.token)?;
    if json {
        return Ok(());
    }
    output.hint(&sanitise(&format!(
        "In the web UI of {}, select Sign in and paste this token. It is valid for 12 hours.",
        created.node
    )))
}

fn print_caller(json: bool, daemon: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let caller = daemon.call(&WhoAmI {})?;
    let text = format!("{} ({})", sanitise(&caller.identity), caller.role);
    output.result(json, &caller, &text)?;

    let lacks_key = caller.role == Role::Admin && !caller.identity.starts_with("admin:");
    if lacks_key && output.screen.terminal && !json {
        let members = daemon.call(&ListMembers {})?;
        if members
            .iter()
            .any(|m| m.this && m.role == MemberRole::Member)
        {
            output.hint("This covers this node only. To change the cluster, pass --admin-key.")?;
        }
    }
    Ok(())
}
