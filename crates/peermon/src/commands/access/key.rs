use crate::Failure;
use crate::output::{Cell, Column, Output, Progress, Table};
use peermon_admin::api::{GossipKey, ListKeys, RotateKey};
use peermon_api::ConnectionExt;
use peermon_client::Client;
use std::time::{Duration, Instant};

/// How often `--wait` checks on the rotation.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time limit for `--wait`. A rotation normally takes a few seconds.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// List or rotate gossip keys
///
/// Rotation gives a new key to all admitted members and revokes open invitations. The old key stops
/// working within seconds. To exclude a member, use `peermon nodes remove --revoke`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon access key                # list key fingerprints
  peermon access key rotate")]
pub(crate) struct Args {
    /// Print JSON; a key has id, sending, held_by, total and fingerprint
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// List gossip keys by fingerprint
    #[command(after_help = "Examples:\n  peermon access key list --json")]
    List,
    /// Generate a new gossip key and switch the cluster to it
    #[command(after_help = "Examples:\n  peermon access key rotate --wait")]
    Rotate {
        /// Wait until the new key is in use
        #[arg(long)]
        wait: bool,
        /// Hide the progress bar of --wait
        #[arg(long, short)]
        quiet: bool,
    },
}

pub(crate) fn run(args: &Args, service: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let json = args.json;
    match args.action {
        None | Some(Action::List) => print(&service.call(&ListKeys {})?, json, output),
        Some(Action::Rotate { wait, quiet }) => {
            let mut keys = service.call(&RotateKey {})?;
            if wait {
                keys =
                    wait_until_active(keys, service, &mut Progress::new(!json && !quiet), output)?;
            }

            print(&keys, json, output)?;
            output.out.flush()?;
            if json || wait {
                return Ok(());
            }
            output.hint("The new key takes effect within seconds. Open invitations were revoked.")
        }
    }
}

/// Blocks until the newest key is used for sending, and returns the updated key list.
fn wait_until_active(
    mut keys: Vec<GossipKey>,
    service: &Client,
    progress: &mut Progress,
    output: &mut Output<'_>,
) -> Result<Vec<GossipKey>, Failure> {
    let started = Instant::now();
    // Keys are sorted oldest first.
    let Some(fingerprint) = keys.last().map(|k| k.fingerprint.clone()) else {
        return Ok(keys);
    };

    loop {
        let key = keys.iter().find(|k| k.fingerprint == fingerprint);
        let Some(key) = key else {
            return Err(Failure::new(
                "another rotation replaced this one; see `peermon access key list`",
            ));
        };
        if key.sending {
            progress.hide(output)?;
            return Ok(keys);
        }
        if started.elapsed() > WAIT_TIMEOUT {
            progress.hide(output)?;
            let held = key.held_by;
            let total = key.total;
            let timeout = WAIT_TIMEOUT.as_secs();
            return Err(Failure::new(format!(
                "only {held} of {total} nodes have the new key after {timeout} s; rotation \
                 continues in the background, see `peermon access key list`"
            )));
        }

        // Keep the bar visible between full distribution and activation.
        progress.show(
            key.held_by.min(key.total.saturating_sub(1)),
            key.total,
            "nodes have the new key",
            output,
        )?;
        std::thread::sleep(POLL_INTERVAL);
        keys = service.call(&ListKeys {})?;
    }
}

fn print(keys: &[GossipKey], json: bool, output: &mut Output<'_>) -> Result<(), Failure> {
    if json {
        return output.json(&keys);
    }

    let mut table = Table::new(&[
        Column::number("KEY", 255),
        Column::text("FINGERPRINT", 255),
        Column::text("USED FOR", 255),
        Column::text("NODES", 255),
    ]);
    for k in keys {
        table.row(vec![
            Cell::new(k.id.to_string()),
            Cell::new(&k.fingerprint),
            Cell::new(if k.sending {
                "sending,receiving"
            } else {
                "receiving"
            }),
            Cell::new(format!("{}/{}", k.held_by, k.total)),
        ]);
    }
    table.print(output.out, output.screen)
}
