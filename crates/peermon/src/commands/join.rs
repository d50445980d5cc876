use crate::Failure;
use crate::cli::ConnectArgs;
use crate::connect::{connect, connect_if_running};
use crate::output::Output;
use crate::output::Progress;
use peermon_admin::api::{Join, Joined};
use peermon_agent::config::Seed;
use peermon_agent::{Config, Overrides, store_invitation};
use peermon_api::{Connection, ConnectionExt, GetNode, GetStatus, NodesQuery, State};
use peermon_client::Client;
use peermon_model::units::parse_duration;
use peermon_settings::Token;
use std::io::{self, BufRead, IsTerminal};
use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Join a cluster using a token from `peermon invite`
///
/// Waits until a member responds, then prints the size of the cluster. If no daemon is running,
/// saves the token in the state directory so that the daemon joins when it starts.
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
    /// Switch clusters even if this node has peers or settings, which it then loses
    #[arg(long)]
    force: bool,
    /// State directory to save the invitation in if no daemon is running
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Time to wait for a member to respond
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    timeout: Duration,
    /// Print a JSON object: contacting, new_cluster, and either nodes or stored_in
    #[arg(long)]
    json: bool,
}

/// Limit on standard input; longer than any valid token.
const TOKEN_BYTES_MAX: u64 = 4096;
/// Interval between checks while waiting, and the time allowed for an ICMP error to arrive.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) fn run(
    args: &Args,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let token = match args.token.as_deref() {
        Some("-") => {
            if io::stdin().is_terminal() {
                output.hint("Paste the token from `peermon invite` and press Enter.")?;
            }
            Some(read_token(io::stdin().lock())?)
        }
        token => token.map(str::to_string),
    };

    // Validate first, so that a mistyped token gives the same error with or without a daemon.
    let invitation = token
        .as_deref()
        .map(str::parse::<Token>)
        .transpose()
        .map_err(|e| Failure::new(e.to_string()))?;

    match (connect_if_running(connection)?, invitation) {
        // A key in the environment is for the cluster that this node has yet to join.
        (Some(daemon), _) => join_now(args, token, &daemon.with_admin_key(None), output),
        (None, Some(invitation)) => store_for_next_start(args, &invitation, output),
        // `--address` alone needs a daemon; `connect` reports if there is none.
        (None, None) => join_now(
            args,
            token,
            &connect(connection)?.with_admin_key(None),
            output,
        ),
    }
}

/// Returns the first non-blank line without waiting for the end of the input.
fn read_token(input: impl BufRead) -> Result<String, Failure> {
    for line in peermon_model::text::Decoded::new(input.take(TOKEN_BYTES_MAX)).lines() {
        let line = line
            .map_err(|e| Failure::new(format!("cannot read the token from standard input: {e}")))?;
        if !line.trim().is_empty() {
            return Ok(line.trim().to_string());
        }
    }
    Err(Failure::new(
        "invalid invitation token: standard input is empty",
    ))
}

fn join_now(
    args: &Args,
    token: Option<String>,
    service: &Client,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let response = service.call(&Join {
        token,
        addresses: explicit_addresses(args)?
            .iter()
            .map(ToString::to_string)
            .collect(),
        force: args.force,
    })?;

    let mut progress = Progress::new(true);
    let nodes = wait_for_cluster(service, &response, args.timeout, |elapsed| {
        let total = args.timeout.as_secs() as usize;
        progress.show(elapsed.as_secs() as usize, total, "seconds", output)
    });
    progress.hide(output)?;
    let Some(nodes) = nodes? else {
        let local = service.call(&GetNode::new(&service.call(&GetStatus {})?.id))?;
        return Err(no_response(&response.contacting, &local.addresses));
    };

    if args.json {
        return output.json(&serde_json::json!({
            "contacting": response.contacting,
            "new_cluster": response.new_cluster,
            "nodes": nodes,
        }));
    }
    let plural = if nodes == 1 { "" } else { "s" };
    output.line(&format!("Joined a cluster with {nodes} live node{plural}."))
}

/// Blocks until the join succeeds and returns the number of live nodes, or `None` on timeout.
fn wait_for_cluster(
    service: &dyn Connection,
    join: &Joined,
    timeout: Duration,
    mut on_wait: impl FnMut(Duration) -> Result<(), Failure>,
) -> Result<Option<usize>, Failure> {
    let started = Instant::now();
    let mut previous = None;
    loop {
        let pending = service.call(&GetStatus {})?.seeds_waiting;
        let mut nodes = service.call(&NodesQuery::default())?;
        nodes.retain(|node| node.state == State::Alive);

        // In a new cluster, any peer proves success. Otherwise the peers may predate this request.
        let reached = join.new_cluster || join.contacting.iter().any(|a| !pending.contains(a));
        let count = (reached && nodes.iter().any(|node| !node.this)).then_some(nodes.len());

        // The member list arrives in several datagrams, so wait until it stops growing.
        if (count.is_some() && count == previous) || started.elapsed() >= timeout {
            return Ok(count);
        }
        previous = count;
        on_wait(started.elapsed())?;
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Builds the error for a failed join, with the likely cause for each address.
fn no_response(addresses: &[String], local_addresses: &[String]) -> Failure {
    let mut lines = vec!["cannot join the cluster: no other node responded".to_string()];
    for address in addresses {
        let reason = match probe(address) {
            _ if local_addresses.contains(address) => {
                "this node's own address; run `invite` and `join` on different nodes".to_string()
            }
            Err(e) if e.kind() == io::ErrorKind::ConnectionRefused => {
                "connection refused; check that peermon is running there".to_string()
            }
            Err(e) if e.kind() != io::ErrorKind::WouldBlock => {
                format!("{e}; check routes and firewalls")
            }
            // Members silently drop datagrams with the wrong key, just as a firewall would.
            _ => "no reply; UDP is blocked, or the node is down or in another cluster".to_string(),
        };
        lines.push(format!("  {address}: {reason}"));
    }
    lines.push("The daemon keeps trying.".into());
    Failure::new(lines.join("\n"))
}

/// Sends an empty datagram to `address` and waits briefly for an ICMP error.
fn probe(address: &str) -> io::Result<()> {
    let address: SocketAddr = address.parse().map_err(io::Error::other)?;
    let socket = UdpSocket::bind(if address.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    })?;
    socket.set_read_timeout(Some(POLL_INTERVAL))?;
    socket.connect(address)?;
    socket.send(&[])?;
    socket.recv(&mut [0]).map(drop)
}

/// Parses the `--address` values.
fn explicit_addresses(args: &Args) -> Result<Vec<SocketAddr>, Failure> {
    let parse = |text: &String| match text.parse() {
        Ok(Seed::Address(a)) => Ok(a),
        _ => Err(Failure::new(format!(
            "--address {text:?} is not ADDRESS or ADDRESS:PORT; put host names in the `join` \
             option"
        ))),
    };
    args.address.iter().map(parse).collect()
}

fn store_for_next_start(
    args: &Args,
    invitation: &Token,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut flags = Overrides::default();
    if let Some(dir) = &args.state_dir {
        flags.set(
            "state_dir",
            super::daemon::path_to_string("--state-dir", dir)?,
        );
    }
    let invitation = &Token {
        addresses: [explicit_addresses(args)?, invitation.addresses.clone()].concat(),
        ..invitation.clone()
    };
    flags.features = peermon_agent::Features(crate::features::FEATURES);
    let config = Config::load_and_claim(&flags).map_err(|e| Failure::new(e.to_string()))?;
    let dir = &config.node.state_dir;
    store_invitation(dir, invitation).map_err(|e| Failure::new(e.to_string()))?;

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
        "No daemon is running. Saved the invitation to {} in {}.",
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
            timeout: Duration::ZERO,
            json: false,
        }
    }

    #[test]
    fn existing_peers_do_not_hide_an_unreachable_address() {
        let service = FakeService::five_nodes();
        let join = Joined {
            contacting: service.call(&GetStatus {}).expect("status").seeds_waiting,
            new_cluster: false,
        };
        let nodes = wait_for_cluster(&service, &join, Duration::ZERO, |_| Ok(()));
        assert_eq!(nodes.expect("requests succeed"), None);
    }

    #[test]
    fn invalid_address_is_rejected() {
        let invalid = Args {
            address: vec!["10.0.0".into()],
            ..args(None)
        };
        let error = explicit_addresses(&invalid)
            .expect_err("no address")
            .to_string();
        assert!(error.contains("is not ADDRESS"), "{error}");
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

    #[test]
    fn token_is_read_without_waiting_for_end_of_input() {
        let mut input = io::Read::chain(&b"\n pm1-x\r\n"[..], &b"unread"[..]);
        assert_eq!(read_token(&mut input).expect("a token"), "pm1-x");
        assert_eq!(input.into_inner().1, b"unread");
    }

    #[test]
    fn joining_the_local_node_is_diagnosed() {
        let addresses = ["127.0.0.1:9".to_string()];
        let error = no_response(&addresses, &addresses).to_string();
        assert!(error.contains("this node's own address"), "{error}");
    }
}
