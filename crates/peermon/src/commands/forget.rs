use crate::Failure;
use crate::output::Output;
use peermon_admin::api::Forget;
use peermon_api::{Connection, ConnectionExt};

/// Remove a dead node from the table on all nodes
///
/// The node stays a member and is listed again if it returns. To prevent that, use `revoke`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon forget node-7
  peermon forget 3fa81c07")]
pub(crate) struct Args {
    /// Node name, or at least 4 digits of its ID
    node: String,
    /// Print the forgotten nodes as a JSON array
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let nodes = daemon.call(&Forget {
        node: args.node.clone(),
    })?;
    if args.json {
        return output.json(&nodes);
    }
    output.line(&format!("Forgot {}.", nodes.join(", ")))
}
