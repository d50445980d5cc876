use crate::Failure;
use crate::claiming::{ClaimArgs, choose_request, release, release_on_error};
use crate::gpu_claims::{HeldClaim, shell_prefixes};
use crate::hosts::{connect_hosts, verified_address};
use crate::output::Output;
use crate::selection::SelectionArgs;
use crate::signals;
use peermon_api::{Api, BestNode, BestQuery, ClaimRequest, ClaimTerms, ConnectionExt};
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Log in to the best node, or run a command on it
///
/// Runs ssh and passes it everything after --. The requested --cpus and --mem (or one CPU) are
/// reserved on the node for a minute. The requested --gpus are reserved until ssh exits, and named in
/// CUDA_VISIBLE_DEVICES or ROCR_VISIBLE_DEVICES.
///
/// To make `ssh best` work, use --proxy as a ProxyCommand in ssh_config (see docs/placement.md).
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon ssh
  peermon ssh --cpus 4 --mem 8G
  peermon ssh --gpus 1 --gpu-model a100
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
/// How often a session with GPUs checks whether ssh has exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The options of ssh that take a value.
const OPTIONS_WITH_VALUES: &str = "BbcDEeFIiJLlmOoPpQRSWw";

pub(crate) fn run(args: &Args, service: &dyn Api, output: &mut Output<'_>) -> Result<(), Failure> {
    if let Some(port) = args.proxy {
        let query = args.selection.query(Some(PROXY_CANDIDATES));
        let response = args.claiming.choose(service, &query, Some(1), output)?;
        if query.gpu_count() > 0 {
            output
                .hint("A proxy cannot limit the session to its GPUs; use `peermon ssh --gpus`.")?;
        }
        let claimed = response.claims.first().map(|c| c.number);

        let connected = connect(service, &response.best, port);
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
        let prefix = shell_prefixes(service, &query, &response)?.swap_remove(0);
        if prefix.is_empty() {
            return exec_ssh(&hosts[0], &args.arguments, output);
        }

        let arguments = with_prefix(&args.arguments, &prefix, io::stdin().is_terminal());
        match response.claims.first() {
            Some(claim) => hold_gpus(
                service,
                HeldClaim::new(claim),
                &hosts[0],
                &arguments,
                output,
            ),
            None => exec_ssh(&hosts[0], &arguments, output),
        }
    })
}

/// Puts `prefix` before the remote command in ssh's `arguments`, or before a login shell.
fn with_prefix(arguments: &[OsString], prefix: &str, is_terminal: bool) -> Vec<OsString> {
    let (options, command) = arguments.split_at(count_options(arguments));
    let mut all = options.to_vec();
    if command.is_empty() {
        // ssh gives a command no terminal by default. A later -T still takes precedence.
        if is_terminal {
            all.insert(0, "-t".into());
        }
        all.push(format!(r#"{prefix}exec "$SHELL" -l"#).into());
    } else {
        all.push(prefix.trim_end().into());
        all.extend_from_slice(command);
    }
    all
}

/// Returns the number of ssh's `arguments` that precede the remote command.
fn count_options(arguments: &[OsString]) -> usize {
    let mut count = 0;
    while let Some(argument) = arguments.get(count) {
        let text = argument.to_string_lossy();
        let Some(letters) = text.strip_prefix('-').filter(|rest| !rest.is_empty()) else {
            break;
        };
        count += 1;
        if letters == "-" {
            break;
        }
        // The value is the rest of the argument or, if that is empty, the next argument.
        if letters.find(|c| OPTIONS_WITH_VALUES.contains(c)) == Some(letters.len() - 1) {
            count += 1;
        }
    }
    count.min(arguments.len())
}

/// Runs ssh, keeps the claim until it exits, and exits as it did. Returns only on error.
fn hold_gpus(
    service: &dyn Api,
    mut claim: HeldClaim,
    host: &str,
    arguments: &[OsString],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let received = Arc::new(AtomicUsize::new(0));
    for signal in signals::termination_signals() {
        signal_hook::flag::register_usize(signal, received.clone(), signal as usize)?;
    }
    let spawned = Command::new("ssh").arg(host).args(arguments).spawn();
    let mut ssh = spawned.map_err(|e| Failure::new(describe_spawn_error(&e)))?;

    let status = loop {
        if let Some(status) = ssh.try_wait()? {
            break status;
        }
        if let Some(signal) = Signal::from_named_raw(received.swap(0, Ordering::Relaxed) as i32) {
            kill_process(Pid::from_child(&ssh), signal).ok();
        }
        claim.keep(service, output);
        std::thread::sleep(EXIT_POLL_INTERVAL);
    };
    claim.release(service);
    let by_signal = || 128 + status.signal().unwrap_or_default();
    std::process::exit(status.code().unwrap_or_else(by_signal))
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
fn connect(
    service: &dyn Api,
    nodes: &[BestNode],
    port: u16,
) -> Result<(TcpStream, usize), Failure> {
    let mut errors = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        let address = verified_address(service, node, Vec::new()).map_err(io::Error::other);
        match address.and_then(|ip| {
            TcpStream::connect_timeout(&SocketAddr::new(ip, port), PROXY_CONNECT_TIMEOUT)
        }) {
            Ok(stream) => return Ok((stream, index)),
            Err(error) => errors.push(format!("{} ({error})", node.name)),
        }
    }

    Err(Failure::new(format!(
        "cannot connect to port {port} on {}; check that an ssh server is running",
        errors.join(", ")
    )))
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
    use peermon_api::BestResponse;
    use std::net::TcpListener;

    #[test]
    fn prefix_goes_between_the_options_and_the_command() {
        let check = |arguments: &str, expected: &str| {
            let arguments = Vec::from_iter(arguments.split_whitespace().map(OsString::from));
            let all = with_prefix(&arguments, "set; ", true);
            assert_eq!(all.join(std::ffi::OsStr::new(" ")), expected);
        };
        check("nvidia-smi -L", "set; nvidia-smi -L");
        check("-Xl ada -p22 -v ls -l", "-Xl ada -p22 -v set; ls -l");
        check("-lada -- ls", "-lada -- set; ls");
        check("-l ada", r#"-t -l ada set; exec "$SHELL" -l"#);
    }

    #[test]
    fn proxy_falls_back_to_the_next_node() {
        let node = |name: &str, address: &str| BestNode {
            name: name.into(),
            id: name.into(),
            address: address.into(),
            score: 0.0,
            busy: false,
            drawback: None,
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
        let fake = crate::testing::FakeService::new(Vec::new(), response.clone());
        assert_eq!(
            connect(&fake, &response.best, port)
                .expect("third node accepts")
                .1,
            2
        );

        response.best.truncate(2);
        let error = connect(&fake, &response.best, port)
            .expect_err("no reachable node")
            .to_string();
        assert!(
            error.contains("a (no address), b (") && error.contains("ssh server"),
            "{error}"
        );
    }
}
