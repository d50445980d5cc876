use crate::Failure;
use crate::claiming::{ClaimArgs, choose_request, release, release_on_error};
use crate::output::Output;
use crate::selection::{SelectionArgs, connect_hosts};
use crate::signals;
use peermon_api::{
    Api, BestNode, BestQuery, BestResponse, ClaimRequest, ClaimTerms, ConnectionExt,
};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

/// Log in to the best node, or run a command on it
///
/// Runs ssh and passes it everything after --. The requested --cpus, --mem and --gpus (or one CPU)
/// are reserved on the node for a minute.
///
/// To make `ssh best` work, use --proxy as a ProxyCommand in ssh_config (see docs/placement.md).
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon ssh
  peermon ssh --cpus 4 --mem 8G
  peermon ssh --label gpu-type=a100 -- nvidia-smi
  peermon ssh -- -X -l alice")]
pub(crate) struct Args {
    #[command(flatten)]
    selection: SelectionArgs,
    #[command(flatten)]
    claiming: ClaimArgs,
    /// Use the node's address instead of its name
    #[arg(long, short = 'I')]
    addresses: bool,
    /// Act as an ssh ProxyCommand: relay to this port on the best node that accepts a connection
    #[arg(
        long,
        value_name = "PORT",
        value_parser = clap::value_parser!(u16).range(1..),
        conflicts_with = "arguments"
    )]
    proxy: Option<u16>,
    /// Arguments passed to ssh after the host name
    #[arg(last = true, value_name = "SSH ARGUMENTS")]
    arguments: Vec<OsString>,
}

/// Number of nodes that `--proxy` tries, in case the best has no SSH server.
const PROXY_CANDIDATES: usize = 3;
/// Connection timeout per address.
const PROXY_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn run(args: &Args, service: &dyn Api, output: &mut Output<'_>) -> Result<(), Failure> {
    if let Some(port) = args.proxy {
        let query = BestQuery {
            include_nodes: true,
            ..args.selection.query(Some(PROXY_CANDIDATES))
        };
        let response = args.claiming.choose(service, &query, Some(1), output)?;
        let claimed = response.claims.first().map(|c| c.number);

        let connected = connect(&response, port);
        let number = match &connected {
            // Move the claim to the node that accepted the connection.
            Ok((_, rank)) if *rank > 0 => {
                release(service, claimed);
                claimed.and_then(|_| {
                    claim_fallback(
                        service,
                        &args.claiming,
                        &args.selection,
                        &response.best[*rank].id,
                    )
                })
            }
            Ok(_) => claimed,
            Err(_) => {
                release(service, claimed);
                None
            }
        };

        let result = connected.and_then(|(stream, _)| relay_stdio(stream));
        release(service, number);
        return result;
    }

    let query = BestQuery {
        n: 1,
        ..args.selection.query(Some(1))
    };
    let response = args.claiming.choose(service, &query, None, output)?;
    release_on_error(service, &response, || {
        let hosts = connect_hosts(service, &response.best[..1], args.addresses)?;
        exec_ssh(&hosts[0], &args.arguments, output)
    })
}

/// Replaces this process with ssh. Returns only on error.
pub(super) fn exec_ssh(
    host: &str,
    arguments: &[OsString],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    output.out.flush()?;
    let e = Command::new("ssh").arg(host).args(arguments).exec();
    Err(Failure::new(describe_spawn_error(&e)))
}

/// Formats the error for a failure to start ssh.
pub(super) fn describe_spawn_error(e: &io::Error) -> String {
    format!(
        "cannot run ssh: {e}; install an OpenSSH client, or use `peermon best` with another \
         program"
    )
}

/// Claims the node `id` and returns the claim number.
fn claim_fallback(
    service: &dyn Api,
    claiming: &ClaimArgs,
    selection: &SelectionArgs,
    id: &str,
) -> Option<u16> {
    let request = choose_request(selection.query(Some(1)), claiming.claim, None);
    let resources = request.amounts().ok()?;
    let claim = ClaimTerms {
        cpus: Some(resources.cpus),
        mem: Some(resources.mem),
        gpus: Some(resources.gpus),
        seconds: request.claim.seconds,
    };
    // A failed claim must not prevent the login.
    service
        .call(&ClaimRequest {
            node: Some(id.to_string()),
            number: None,
            claim,
        })
        .ok()
        .map(|c| c.number)
}

/// Connects to the first reachable node. Returns the stream and the node's index in the ranking.
fn connect(response: &BestResponse, port: u16) -> Result<(TcpStream, usize), Failure> {
    let mut errors = Vec::new();
    for (i, node) in response.best.iter().enumerate() {
        let mut error = io::Error::other("no address");
        for ip in addresses(response, node) {
            match TcpStream::connect_timeout(&SocketAddr::new(ip, port), PROXY_CONNECT_TIMEOUT) {
                Ok(stream) => return Ok((stream, i)),
                // The node is reachable but refused. Skip its other addresses: a private one could
                // belong to a different machine on this network.
                Err(e) if e.kind() == io::ErrorKind::ConnectionRefused => {
                    error = e;
                    break;
                }
                Err(e) => error = e,
            }
        }
        errors.push(format!("{} ({error})", node.name));
    }

    Err(Failure::new(format!(
        "cannot connect to port {port} on {}; check that an ssh server is running",
        errors.join(", ")
    )))
}

/// Returns the node's distinct addresses, preferred address first.
fn addresses(response: &BestResponse, node: &BestNode) -> Vec<IpAddr> {
    let view = response.nodes.iter().find(|n| n.id == node.id);
    let advertised = view
        .into_iter()
        .flat_map(|n| &n.addresses)
        .filter_map(|a| Some(a.parse::<SocketAddr>().ok()?.ip()));
    let mut ips: Vec<IpAddr> = node
        .address
        .parse()
        .ok()
        .into_iter()
        .chain(advertised)
        .collect();
    let mut seen = BTreeSet::new();
    ips.retain(|ip| seen.insert(*ip));
    ips
}

/// Shuts down `stream` on a termination signal.
///
/// ssh stops its proxy with SIGHUP. Handling the signal lets the caller release its claim.
fn close_on_signal(stream: &TcpStream) -> io::Result<()> {
    let (mut signal_rx, signal_tx) = UnixStream::pair()?;
    for signal in signals::termination_signals() {
        signal_hook::low_level::pipe::register(signal, signal_tx.try_clone()?)?;
    }

    let stream = stream.try_clone()?;
    std::thread::spawn(move || {
        use std::io::Read;
        let _ = signal_rx.read(&mut [0]);
        let _ = stream.shutdown(Shutdown::Both);
        // Held until here so that the read blocks even if no handler was registered.
        drop(signal_tx);
    });
    Ok(())
}

/// Relays between the standard streams and `stream` until the server closes its side.
fn relay_stdio(stream: TcpStream) -> Result<(), Failure> {
    let to_failure = |e: io::Error| Failure::new(format!("the connection was lost: {e}"));
    stream.set_nodelay(true).map_err(to_failure)?;
    close_on_signal(&stream).map_err(to_failure)?;

    let mut sink = stream.try_clone().map_err(to_failure)?;
    std::thread::spawn(move || {
        // Treat an error like EOF. The loop below ends when the server closes the connection.
        let _ = io::copy(&mut io::stdin().lock(), &mut sink);
        let _ = sink.shutdown(Shutdown::Write);
    });

    let mut source = stream;
    let mut out = io::stdout().lock();
    let mut buffer = [0; 32 * 1024];
    loop {
        use std::io::Read;
        match source.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(n) => {
                out.write_all(&buffer[..n])?;
                out.flush()?;
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(to_failure(e)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_api::Service;
    use std::net::TcpListener;

    #[test]
    fn proxy_falls_back_to_the_next_node() {
        let node = |name: &str, address: &str| BestNode {
            name: name.into(),
            id: "01".repeat(32),
            address: address.into(),
            score: 0.0,
            busy: false,
            reasons: vec![],
            age_seconds: 0.0,
        };
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();

        // Nothing listens on 127.0.0.2.
        let mut response = BestResponse {
            best: vec![
                node("a", ""),
                node("b", "127.0.0.2"),
                node("c", "127.0.0.1"),
            ],
            ..BestResponse::default()
        };
        assert_eq!(connect(&response, port).expect("third node accepts").1, 2);

        response.best.truncate(2);
        let error = connect(&response, port)
            .expect_err("no reachable node")
            .to_string();
        assert!(
            error.contains("a (no address), b (") && error.contains("ssh server"),
            "{error}"
        );

        // A multihomed node whose first address is unreachable.
        let mut view = crate::testing::FakeService::five_nodes()
            .nodes(&peermon_api::NodesQuery::default())
            .expect("nodes")
            .remove(0);
        view.id.clone_from(&response.best[0].id);
        view.addresses = vec!["255.255.255.255:9".into(), "127.0.0.1:9".into()];
        response.nodes = vec![view];
        assert_eq!(
            connect(&response, port).expect("second address accepts").1,
            0
        );
    }
}
