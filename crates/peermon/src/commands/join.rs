use crate::Failure;
use crate::cli::ConnectArgs;
use crate::connect::{connect, find_trusted};
use crate::output::Output;
use peermon_agent::config::Seed;
use peermon_agent::{Config, Overrides, store_invitation};
use peermon_api::{JoinRequest, Service};
use peermon_trust::Invitation;
use std::io::Read;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Join a cluster using a token from `peermon invite`
///
/// A running daemon joins immediately. Otherwise the key and addresses are saved in the state
/// directory, and the daemon joins when it starts.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon join pm1-0123...                          # system daemon: run as root
  peermon invite | ssh root@node-2 peermon join -   # hides the token from ps
  peermon join --address 10.0.0.7:19810             # contact another member")]
pub(crate) struct Args {
    /// Invitation token, or - to read it from standard input
    #[arg(required_unless_present = "address")]
    token: Option<String>,
    /// Additional member address to contact (repeatable)
    #[arg(long, value_name = "ADDR:PORT")]
    address: Vec<String>,
    /// Switch clusters even if this node already has peers
    #[arg(long)]
    force: bool,
    /// State directory to save the invitation in if no daemon is running
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Print a JSON object: contacting, new_cluster, and stored_in if no daemon was running
    #[arg(long)]
    json: bool,
}

/// Limit on standard input; longer than any valid token.
const TOKEN_BYTES_MAX: u64 = 4096;

pub(crate) fn run(
    args: &Args,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let token = args.token.as_deref().map(read_token).transpose()?;
    // Validate first, so that a mistyped token gives the same error with or without a daemon.
    let invitation = token
        .as_deref()
        .map(str::parse::<Invitation>)
        .transpose()
        .map_err(|e| Failure::new(e.to_string()))?;

    match (find_trusted(connection)?, invitation) {
        (Some(daemon), _) => join_now(args, token, &daemon, output),
        (None, Some(invitation)) => store_for_next_start(args, &invitation, output),
        // `--address` alone needs a daemon; `connect` reports if there is none.
        (None, None) => join_now(args, token, &connect(connection)?, output),
    }
}

fn read_token(argument: &str) -> Result<String, Failure> {
    if argument != "-" {
        return Ok(argument.to_string());
    }

    let mut text = String::new();
    let read = std::io::stdin()
        .lock()
        .take(TOKEN_BYTES_MAX)
        .read_to_string(&mut text);
    read.map_err(|e| Failure::new(format!("cannot read the token from standard input: {e}")))?;
    Ok(text.trim().to_string())
}

fn join_now(
    args: &Args,
    token: Option<String>,
    service: &dyn Service,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let response = service.join(&JoinRequest {
        token,
        addresses: args.address.clone(),
        force: args.force,
    })?;
    if args.json {
        return output.json(&response);
    }

    let action = if response.new_cluster {
        "Joining the cluster"
    } else {
        "Contacting members of this cluster"
    };
    output.line(&format!(
        "{action} through {}.",
        response.contacting.join(", ")
    ))?;
    output.out.flush()?;
    output
        .hint("Run `peermon nodes` to list members, or `peermon status` to see pending addresses.")
}

/// Returns the `--address` values followed by the token's addresses.
fn seed_addresses(args: &Args, invitation: &Invitation) -> Result<Vec<SocketAddr>, Failure> {
    let parse = |text: &String| match text.parse() {
        Ok(Seed::Address(a)) => Ok(a),
        _ => Err(Failure::new(format!(
            "--address {text:?} is not ADDRESS or ADDRESS:PORT; put host names in the `join` \
             option"
        ))),
    };
    let explicit = args.address.iter().map(parse);
    explicit
        .chain(invitation.addresses.iter().map(|a| Ok(*a)))
        .collect()
}

fn store_for_next_start(
    args: &Args,
    invitation: &Invitation,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut flags = Overrides::default();
    if let Some(dir) = &args.state_dir {
        flags.set(
            "state_dir",
            super::daemon::path_to_string("--state-dir", dir)?,
        );
    }
    let invitation = &Invitation {
        addresses: seed_addresses(args, invitation)?,
        ..invitation.clone()
    };
    let config = Config::load(&flags).map_err(|e| Failure::new(e.to_string()))?;
    let dir = &config.state_dir;
    store_invitation(dir, config.cluster_key_file.as_deref(), invitation)
        .map_err(|e| Failure::new(e.to_string()))?;

    let addresses: Vec<_> = invitation
        .addresses
        .iter()
        .map(ToString::to_string)
        .collect();
    if args.json {
        return output.json(
            &serde_json::json!({ "contacting": addresses, "new_cluster": true, "stored_in": dir }),
        );
    }
    output.line(&format!(
        "No daemon is running. Saved the cluster key and {} in {}.",
        addresses.join(", "),
        dir.display()
    ))?;
    output.out.flush()?;

    let start = match &args.state_dir {
        Some(dir) => format!("`peermon daemon --state-dir {}`", dir.display()),
        None if rustix::process::geteuid().is_root() => {
            "`systemctl start peermon` (or `peermon daemon`)".to_string()
        }
        None => {
            "`peermon daemon` as this user (for the system daemon, run `join` as root)".to_string()
        }
    };
    output.hint(&format!("To finish joining, run {start}."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::FakeService;

    fn args(token: Option<&str>) -> Args {
        let address = vec!["10.0.0.7:1".to_string()];
        Args {
            token: token.map(ToString::to_string),
            address,
            force: false,
            state_dir: None,
            json: false,
        }
    }

    #[test]
    fn running_daemon_joins_immediately() {
        let check = |token: Option<&str>, expected: &str| {
            let (out, _, result) = capture(Screen::PIPE, |o| {
                join_now(
                    &args(token),
                    token.map(ToString::to_string),
                    &FakeService::five_nodes(),
                    o,
                )
            });
            result.expect("join succeeds");
            assert_eq!(out, expected);
        };
        check(Some("pm1-x"), "Joining the cluster through 10.0.0.7:1.\n");
        check(
            None,
            "Contacting members of this cluster through 10.0.0.7:1.\n",
        );
    }

    #[test]
    fn explicit_addresses_precede_token_addresses() {
        let key = peermon_trust::ClusterKey::new([1; 32]);
        let token = Invitation {
            addresses: vec!["10.0.0.1:2".parse().expect("an address")],
            generation: 1,
            key,
        };
        let seeds = seed_addresses(&args(None), &token).expect("addresses");
        assert_eq!(
            seeds.iter().map(ToString::to_string).collect::<Vec<_>>(),
            ["10.0.0.7:1", "10.0.0.1:2"]
        );

        let invalid = Args {
            address: vec!["10.0.0".into()],
            ..args(None)
        };
        assert!(
            seed_addresses(&invalid, &token)
                .expect_err("no address")
                .to_string()
                .contains("\"10.0.0\" is not ADDRESS")
        );
    }

    #[test]
    fn invalid_token_is_rejected() {
        let (out, _, result) = capture(Screen::PIPE, |o| {
            run(&args(Some("pm1-xyz")), &ConnectArgs::default(), o)
        });
        assert_eq!(out, "");
        let error = result.expect_err("invalid token").to_string();
        assert!(error.contains("invalid invitation token"), "{error}");
    }
}
