use crate::Failure;
use crate::output::Output;
use peermon_admin::api::Revoke;
use peermon_api::{Connection, ConnectionExt};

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
pub(crate) struct Args {
    /// Node name, or at least 4 digits of its ID
    node: String,
    /// Print a JSON object: node, warnings
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let revoked = daemon.call(&Revoke {
        node: args.node.clone(),
    })?;
    if args.json {
        return output.json(&revoked);
    }

    output.line(&format!(
        "Revoked {} and rotated the gossip key.",
        revoked.node
    ))?;
    output.out.flush()?;
    revoked
        .warnings
        .iter()
        .try_for_each(|warning| output.hint(&format!("warning: {warning}")))
}
