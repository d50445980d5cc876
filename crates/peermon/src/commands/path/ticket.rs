use crate::Failure;
use crate::duration::whole_seconds;
use crate::output::{Output, seconds};
use peermon_api::{Connection, ConnectionExt};
use peermon_paths::api::CreatePathTicket;

/// How a ticket's URL shows the default port.
const USUAL_PORT: &str = ":19814/";

/// Let a host outside the cluster run one test against this node
///
/// Prints a URL for `peermon path URL`, a browser or peermon-path. That host must reach this node
/// on TCP and UDP port 19814, and needs no open port itself.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:\n  peermon path ticket --ttl 1h")]
pub(super) struct Args {
    /// How long the ticket is valid
    #[arg(long, value_name = "DURATION", default_value = "15m")]
    #[arg(value_parser = whole_seconds(1..=86_400))]
    ttl: u32,
}

pub(super) fn run(
    args: &Args,
    json: bool,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let ticket = client.call(&CreatePathTicket {
        ttl_seconds: args.ttl,
    })?;
    crate::secret::protect_stdout();
    if json {
        return output.json(&ticket);
    }
    output.line(&ticket.url)?;
    output.hint(&format!(
        "This allows one test within {}, or until this daemon restarts. On Linux, run \
         `peermon path 'URL'` with it, which needs no root or daemon. A browser or peermon-path \
         runs a more limited test.",
        seconds(args.ttl.into())
    ))?;
    if !ticket.url.contains(USUAL_PORT) {
        output.hint(
            "The URL does not have the usual port 19814, because that is in use or \
             path.public_listen is set. Firewalls must allow TCP and UDP to the URL's port.",
        )?;
    }
    Ok(())
}
