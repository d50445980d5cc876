use crate::Failure;
use crate::output::{Cell, Column, Output, Progress, Table};
use peermon_api::{KeyView, Service};
use std::time::{Duration, Instant};

/// How often `--wait` checks on the rotation.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time limit for `--wait`. Offline members can delay a rotation, which continues in the daemon.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// List or rotate cluster keys, or print this node's ID
///
/// Anyone with a cluster key can join. Rotation distributes a new key to all members and then
/// encrypts with it. The old key remains valid for a while, and its holders receive the new one, so
/// rotation does not revoke access. For revocation, see docs/install.md.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon key                       # list key fingerprints
  peermon key rotate
  peermon key show-node-id")]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    /// Print a JSON array: id, sending, held_by, total, fingerprint
    #[arg(long)]
    json: bool,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// List cluster keys by fingerprint
    #[command(after_help = "Example:\n  peermon key list --json")]
    List {
        /// Print a JSON array: id, sending, held_by, total, fingerprint
        #[arg(long)]
        json: bool,
    },
    /// Generate a new cluster key and switch the cluster to it
    #[command(after_help = "Example:\n  peermon key rotate --wait")]
    Rotate {
        /// Print the resulting keys as a JSON array
        #[arg(long)]
        json: bool,
        /// Wait until the new key is in use
        #[arg(long)]
        wait: bool,
        /// Hide the progress bar of --wait
        #[arg(long, short)]
        quiet: bool,
    },
    /// Print this node's ID (its public key)
    #[command(after_help = "Example:\n  peermon key show-node-id")]
    ShowNodeId {
        /// Print a JSON object: name, id
        #[arg(long)]
        json: bool,
    },
}

pub(crate) fn run(
    args: &Args,
    service: &dyn Service,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match args.action {
        None => print(&service.keys()?, args.json, output),
        Some(Action::List { json }) => print(&service.keys()?, json, output),
        Some(Action::Rotate { json, wait, quiet }) => {
            let mut keys = service.rotate_key()?;
            if wait {
                keys =
                    wait_until_active(keys, service, &mut Progress::new(!json && !quiet), output)?;
            }

            print(&keys, json, output)?;
            output.out.flush()?;
            if json || wait {
                return Ok(());
            }
            output.hint(
                "The new key takes effect once all members have it; see `peermon key list` for \
                 progress. Existing invitation tokens expire with the old key.",
            )
        }
        Some(Action::ShowNodeId { json }) => {
            let status = service.status()?;
            match json {
                true => output.json(&serde_json::json!({ "name": status.name, "id": status.id })),
                false => output.line(&status.id),
            }
        }
    }
}

/// Blocks until the newest key is used for sending, and returns the updated key list.
fn wait_until_active(
    mut keys: Vec<KeyView>,
    service: &dyn Service,
    progress: &mut Progress,
    output: &mut Output<'_>,
) -> Result<Vec<KeyView>, Failure> {
    let started = Instant::now();
    // Keys are sorted oldest first.
    let Some(fingerprint) = keys.last().map(|k| k.fingerprint.clone()) else {
        return Ok(keys);
    };

    loop {
        let key = keys.iter().find(|k| k.fingerprint == fingerprint);
        let Some(key) = key else {
            return Err(Failure::new(
                "another rotation replaced this one; see `peermon key list`",
            ));
        };
        if key.sending {
            progress.hide(output)?;
            return Ok(keys);
        }
        if started.elapsed() > WAIT_TIMEOUT {
            progress.hide(output)?;
            let (held, total, timeout) = (key.held_by, key.total, WAIT_TIMEOUT.as_secs());
            return Err(Failure::new(format!(
                "only {held} of {total} nodes have the new key after {timeout} s; rotation \
                 continues in the background, see `peermon key list`"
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
        keys = service.keys()?;
    }
}

fn print(keys: &[KeyView], json: bool, output: &mut Output<'_>) -> Result<(), Failure> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::FakeService;

    fn check(action: Option<Action>, expected: &str) {
        let (out, _, result) = capture(Screen::PIPE, |o| {
            run(
                &Args {
                    json: false,
                    action,
                },
                &FakeService::five_nodes(),
                o,
            )
        });
        result.expect("command succeeds");
        assert_eq!(out, expected);
    }

    #[test]
    fn wait_returns_once_the_newest_key_is_active() {
        let key = |id, sending| KeyView {
            id,
            sending,
            held_by: 1,
            total: 1,
            fingerprint: format!("{id:08x}"),
        };
        let keys = vec![key(1, false), key(2, true)];
        let wait = |o: &mut Output<'_>| {
            wait_until_active(
                keys,
                &FakeService::five_nodes(),
                &mut Progress::new(false),
                o,
            )
            .map(drop)
        };
        capture(Screen::PIPE, wait)
            .2
            .expect("key is already active");
    }

    #[test]
    fn subcommands_print_keys_and_node_id() {
        let one_key = "\
KEY  FINGERPRINT  USED_FOR           NODES
  1  a1b2c3d4     sending,receiving  3/3
";
        check(None, one_key);
        check(Some(Action::List { json: false }), one_key);
        check(
            Some(Action::Rotate {
                json: false,
                wait: false,
                quiet: false,
            }),
            &format!("{one_key}  2  0badcafe     receiving          1/3\n"),
        );
        check(
            Some(Action::ShowNodeId { json: false }),
            &format!("{}\n", "01".repeat(32)),
        );
        check(
            Some(Action::ShowNodeId { json: true }),
            &format!(
                "{{\n  \"id\": \"{}\",\n  \"name\": \"here-1\"\n}}\n",
                "01".repeat(32)
            ),
        );
    }
}
