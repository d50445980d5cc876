use crate::Failure;
use crate::output::Output;
use peermon_admin::api::Undrain;
use peermon_api::{Connection, ConnectionExt};

/// Return drained nodes to placement
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon undrain node-7
  peermon undrain all")]
pub(crate) struct Args {
    /// Name, node set or group
    nodes: String,
    /// Print the names as a JSON array
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let names = daemon.call(&Undrain {
        nodes: args.nodes.clone(),
    })?;
    if args.json {
        return output.json(&names);
    }
    output.paragraph(&format!("Undrained {}.", names.join(", ")))
}
