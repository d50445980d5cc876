use crate::Failure;
use crate::claiming::{ClaimArgs, choose_request, release, release_on_error};
use crate::gpu_claims::{HeldClaim, shell_prefixes};
use crate::hosts::{host_of_each, verified_address};
use crate::output::{Output, sanitise};
use crate::selection::{SelectionArgs, next_best, no_eligible_nodes, warn_if_busy};
use crate::signals;
use crate::ssh_log::{SSH_ERROR, SshLog, UNREACHABLE_MAX};
use peermon_api::{BestQuery, BestResponse, Connection};
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, waitpid};
use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

/// Log in to the best node, or run a command on it
///
/// Runs ssh and passes it everything after --. The requested --cpus and --mem (or one CPU) are
/// reserved on the node for a minute. The requested --gpus are reserved until ssh exits, and named in
/// CUDA_VISIBLE_DEVICES or ROCR_VISIBLE_DEVICES.
///
/// If ssh cannot connect, the next best node is tried. After it has connected, no other node is
/// tried, so a command never runs twice.
///
/// To make `ssh best` work, put `ProxyCommand peermon ssh --proxy %p` under `Host best` in ssh_config.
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

/// Connection timeout per address.
const PROXY_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often ssh is checked for messages and for its exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The options of ssh that take a value.
const OPTIONS_WITH_VALUES: &str = "BbcDEeFIiJLlmOoPpQRSWw";

pub(crate) fn run(
    args: &Args,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let login = Login {
        service,
        query: args.selection.query(Some(1)),
        claiming: &args.claiming,
        use_addresses: args.addresses,
        prints_host: false,
    };
    match args.proxy {
        Some(port) => login.proxy(port, output),
        None => login.ssh(&args.arguments, output),
    }
}

/// A connection to the best node that accepts one.
pub(super) struct Login<'a> {
    pub(super) service: &'a dyn Connection,
    pub(super) query: BestQuery,
    pub(super) claiming: &'a ClaimArgs,
    pub(super) use_addresses: bool,
    /// Whether to name each host on standard output, as `smarterssh` does.
    pub(super) prints_host: bool,
}

/// The result of trying one node.
enum Attempt<T> {
    Connected(T),
    /// Nothing has run on the node, for this reason.
    Unreachable(String),
}

impl Login<'_> {
    /// Runs ssh with `arguments`, and exits as it did. Returns only on error.
    pub(super) fn ssh(
        &self,
        arguments: &[OsString],
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let relay = SignalRelay::install()?;
        let status = self.try_in_order(output, |chosen, output| {
            self.ssh_to(chosen, arguments, &relay, output)
        })?;
        if let Some(signal) = status.and_then(WaitStatus::terminating_signal) {
            signal_hook::low_level::emulate_default_handler(signal).ok();
        }
        std::process::exit(
            status
                .and_then(WaitStatus::exit_status)
                .unwrap_or(SSH_ERROR),
        )
    }

    fn proxy(&self, port: u16, output: &mut Output<'_>) -> Result<(), Failure> {
        if self.query.gpu_count() > 0 {
            output
                .hint("A proxy cannot limit the session to its GPUs; use `peermon ssh --gpus`.")?;
        }
        let connected = self.try_in_order(output, |chosen, _| {
            let address = verified_address(self.service, &chosen.best[0], Vec::new());
            let stream = address.map_err(io::Error::other).and_then(|ip| {
                TcpStream::connect_timeout(&SocketAddr::new(ip, port), PROXY_CONNECT_TIMEOUT)
            });
            Ok(match stream {
                Ok(stream) => Attempt::Connected((stream, chosen.claims.first().map(|c| c.number))),
                Err(error) => Attempt::Unreachable(format!("port {port}: {error}")),
            })
        })?;

        let Some((stream, claim)) = connected else {
            std::process::exit(SSH_ERROR)
        };
        let result = relay_stdio(stream);
        release(self.service, claim);
        result
    }

    /// Claims and tries one node after another. If none is reachable, says so and returns `None`.
    fn try_in_order<T>(
        &self,
        output: &mut Output<'_>,
        attempt: impl Fn(&BestResponse, &mut Output<'_>) -> Result<Attempt<T>, Failure>,
    ) -> Result<Option<T>, Failure> {
        let mut tried = Vec::new();
        while tried.len() < UNREACHABLE_MAX {
            let query = next_best(&self.query, tried.iter().map(String::as_str));
            let request = choose_request(query, self.claiming.claim, None);
            let chosen = self.claiming.try_claim(self.service, &request, output)?;
            let Some(node) = chosen.best.first() else {
                break;
            };
            warn_if_busy(&self.query, &chosen.best, output)?;

            match release_on_error(self.service, &chosen, || attempt(&chosen, output))? {
                Attempt::Connected(result) => return Ok(Some(result)),
                Attempt::Unreachable(reason) => {
                    release(self.service, chosen.claims.iter().map(|c| c.number));
                    output.hint(&sanitise(&format!("Skipping {}: {reason}.", node.name)))?;
                    tried.push(node.name.clone());
                }
            }
        }

        if tried.is_empty() {
            return Err(no_eligible_nodes(self.service, &self.query)?);
        }
        output.hint(&format!(
            "error: cannot connect to {}; check that an ssh server is running, or add -I if names \
             do not resolve",
            sanitise(&tried.join(", "))
        ))?;
        Ok(None)
    }

    /// Runs ssh to the chosen node, and keeps any GPUs claimed until it exits.
    fn ssh_to(
        &self,
        chosen: &BestResponse,
        arguments: &[OsString],
        relay: &SignalRelay,
        output: &mut Output<'_>,
    ) -> Result<Attempt<WaitStatus>, Failure> {
        let host = match host_of_each(self.service, &chosen.best, self.use_addresses).remove(0) {
            Ok(host) => host,
            Err(error) => return Ok(Attempt::Unreachable(error.to_string())),
        };
        if self.prints_host {
            output.line(&format!("sshing into {host}"))?;
            output.out.flush()?;
        }

        let prefix = shell_prefixes(self.service, &self.query, chosen)?.swap_remove(0);
        let mut options = arguments.to_vec();
        let mut gpus = None;
        if !prefix.is_empty() {
            options = with_prefix(arguments, &prefix, io::stdin().is_terminal());
            gpus = chosen.claims.first().map(HeldClaim::new);
        }
        let command = options.split_off(count_options(&options));
        let separator = options.pop_if(|last| last == "--");
        let mut log = SshLog::new(&host, &mut options);

        let mut ssh = Command::new("ssh");
        ssh.arg(&host).args(options).args(separator).args(command);
        let status = relay.run(&mut ssh, || {
            output.hints.write_all(&log.read()).ok();
            if let Some(claim) = &mut gpus {
                claim.keep(self.service, output);
            }
        });
        let status = status.map_err(|e| Failure::new(describe_spawn_error(&e)))?;

        if status.exit_status() == Some(SSH_ERROR) && log.failed_to_connect() {
            return Ok(Attempt::Unreachable("ssh cannot connect".into()));
        }
        if let Some(claim) = &mut gpus {
            claim.release(self.service);
        }
        Ok(Attempt::Connected(status))
    }
}

/// Passes termination signals to a child while one runs. At other times, they end this process.
struct SignalRelay {
    received: Arc<AtomicUsize>,
    is_idle: Arc<AtomicBool>,
}

impl SignalRelay {
    fn install() -> io::Result<Self> {
        let received = Arc::new(AtomicUsize::new(0));
        let is_idle = Arc::new(AtomicBool::new(true));
        for signal in signals::termination_signals() {
            signal_hook::flag::register_conditional_default(signal, is_idle.clone())?;
            signal_hook::flag::register_usize(signal, received.clone(), signal as usize)?;
        }
        Ok(SignalRelay { received, is_idle })
    }

    /// Runs `command` to its end. Calls `tick` regularly, and once after that end.
    fn run(&self, command: &mut Command, mut tick: impl FnMut()) -> io::Result<WaitStatus> {
        self.is_idle.store(false, Ordering::SeqCst);
        let child = Pid::from_child(&command.spawn()?);
        loop {
            let change = waitpid(Some(child), WaitOptions::NOHANG | WaitOptions::UNTRACED)?;
            tick();
            match change {
                // The escape ~^Z stops only ssh, but the shell waits for this process.
                Some((_, status)) if status.stopped() => kill_process(getpid(), Signal::TSTP)?,
                Some((_, status)) => {
                    self.is_idle.store(true, Ordering::SeqCst);
                    return Ok(status);
                }
                None => std::thread::sleep(EXIT_POLL_INTERVAL),
            }
            let received = self.received.swap(0, Ordering::SeqCst);
            if let Some(signal) = Signal::from_named_raw(received as i32) {
                kill_process(child, signal).ok();
            }
        }
    }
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

/// Formats the error for a failure to start ssh.
pub(super) fn describe_spawn_error(e: &io::Error) -> String {
    format!(
        "cannot run ssh: {e}; install an OpenSSH client, or use `peermon best` with another \
         program"
    )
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
}
