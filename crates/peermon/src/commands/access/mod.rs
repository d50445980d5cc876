use crate::Failure;
use crate::output::{Output, sanitise};
use peermon_access::api::WhoAmI;
use peermon_admin::api::{ListMembers, MemberRole};
use peermon_api::{Connection, ConnectionExt, Role};

/// Show your identity and role, as the daemon sees them
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon whoami
  peermon whoami --token-file prometheus.token")]
pub(crate) struct Args {
    /// Print a JSON object: identity, role
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let caller = daemon.call(&WhoAmI {})?;
    let text = format!("{} ({})", sanitise(&caller.identity), caller.role);
    output.result(args.json, &caller, &text)?;

    let lacks_key = caller.role == Role::Admin && !caller.identity.starts_with("admin:");
    if lacks_key && output.screen.terminal && !args.json {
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
