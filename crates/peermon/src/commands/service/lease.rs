//! `peermon service add` and `peermon service run`.

use crate::cli::parse_label;
use crate::duration::parse_seconds;
use crate::output::{Output, seconds};
use crate::{Failure, signals};
use peermon_api::{Connection, ConnectionExt};
use peermon_services::api::{DeregisterService, RegisterService};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use signal_hook::consts::{SIGCHLD, SIGINT};
use signal_hook::iterator::Signals;
use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// Renewing this often lets a lease outlast one failed renewal.
const RENEWALS_PER_TTL: f64 = 3.0;
const CHECK_TIMEOUT_MAX: Duration = Duration::from_secs(10);
const CHECK_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(clap::Args, Debug)]
pub(super) struct Options {
    /// Name of the service: lowercase letters, digits and dashes
    name: String,
    /// Port on which the instance listens
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// Time until the lease expires unless it is renewed, from 1s to 24h
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_seconds)]
    ttl: f64,
    /// Label for the instance (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_label)]
    label: Vec<(String, String)>,
    /// URL of the service's API description, such as an OpenAPI document
    #[arg(long, value_name = "URL")]
    api_url: Option<String>,
    /// Have the daemon check the port: tcp, or an HTTP path such as /healthz
    #[arg(long, value_name = "tcp|PATH")]
    check: Option<String>,
    /// Shell command that must succeed; it runs as you, before each renewal
    #[arg(long, value_name = "COMMAND")]
    check_command: Option<String>,
    /// Time between checks
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_seconds)]
    check_interval: f64,
}

pub(super) fn register(
    options: &Options,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let record = daemon.call(&options.request(options.run_check(CHECK_TIMEOUT_MAX)))?;
    if json {
        return output.json(&record);
    }
    let name = &record.name;
    let port = record.port;
    let ttl = seconds(options.ttl);
    output.line(&format!("Registered {name} on port {port} for {ttl}."))?;
    record.problem.map_or(Ok(()), |problem| {
        output.hint(&format!("The instance is failing: {problem}."))
    })
}

/// Runs the command under a lease, and exits with its status.
pub(super) fn run(
    options: &Options,
    command: &[OsString],
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut signals = Signals::new(signals::termination_signals().chain([SIGCHLD]))
        .map_err(|error| Failure::new(format!("cannot handle signals: {error}")))?;
    // Register first, so that the command does not start if the name or port is refused.
    let unchecked = options.check_command.as_ref();
    daemon.call(&options.request(unchecked.map(|_| "the check command has not run yet".into())))?;

    let status = Command::new(&command[0]).args(&command[1..]).spawn();
    let status = status.and_then(|mut child| {
        std::thread::scope(|scope| {
            let (_running, stopped) = channel();
            scope.spawn(move || renew(options, daemon, &stopped));
            wait(&mut child, &mut signals)
        })
    });

    let name = options.name.clone();
    let port = options.port;
    if let Err(error) = daemon.call(&DeregisterService { name, port }) {
        output.hint(&format!("peermon: cannot end the lease: {error}"))?;
    }
    let status = status
        .map_err(|error| Failure::new(format!("cannot run {}: {error}", command[0].display())))?;
    let from_signal = || 128 + status.signal().unwrap_or(0);
    std::process::exit(status.code().unwrap_or_else(from_signal))
}

/// Waits for the child to exit, and forwards signals to it.
fn wait(child: &mut Child, signals: &mut Signals) -> io::Result<ExitStatus> {
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        for number in signals.wait() {
            // A terminal sends Ctrl-C to the child itself.
            let is_delivered = number == SIGINT && io::stdin().is_terminal();
            if let Some(signal) = Signal::from_named_raw(number)
                && number != SIGCHLD
                && !is_delivered
            {
                kill_process(Pid::from_child(child), signal).ok();
            }
        }
    }
}

/// Renews the lease until `stopped` is disconnected. A restarted daemon learns of it again.
fn renew(options: &Options, daemon: &dyn Connection, stopped: &Receiver<()>) {
    let period = options.ttl / RENEWALS_PER_TTL;
    let timeout = Duration::from_secs_f64(period).min(CHECK_TIMEOUT_MAX);
    let pause = Duration::from_secs_f64(period.min(options.check_interval));
    let mut is_failing = false;
    loop {
        let result = daemon.call(&options.request(options.run_check(timeout)));
        if let (Err(error), false) = (&result, is_failing) {
            writeln!(
                io::stderr(),
                "peermon: cannot renew the lease, retrying: {error}"
            )
            .ok();
        }
        is_failing = result.is_err();
        if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

impl Options {
    fn request(&self, problem: Option<String>) -> RegisterService {
        RegisterService {
            name: self.name.clone(),
            port: self.port,
            ttl_seconds: Some(self.ttl),
            labels: self.label.iter().cloned().collect(),
            api_url: self.api_url.clone(),
            check: self.check.clone(),
            check_interval_seconds: Some(self.check_interval),
            problem,
        }
    }

    /// Runs `--check-command` in this process's account, and describes its failure.
    fn run_check(&self, timeout: Duration) -> Option<String> {
        match run_shell(self.check_command.as_deref()?, timeout) {
            Ok(Some(status)) if status.success() => None,
            Ok(Some(status)) => Some(format!("the check command failed ({status})")),
            Ok(None) => Some("the check command timed out".into()),
            Err(error) => Some(format!("cannot run the check command: {error}")),
        }
    }
}

/// Returns the exit status of a shell command, or `None` if it was killed after `timeout`.
fn run_shell(script: &str, timeout: Duration) -> io::Result<Option<ExitStatus>> {
    let mut child = Command::new("sh")
        .args(["-c", script])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .process_group(0)
        .spawn()?;
    let started = Instant::now();
    while started.elapsed() < timeout {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        std::thread::sleep(CHECK_POLL_INTERVAL);
    }
    kill_process_group(Pid::from_child(&child), Signal::KILL).ok();
    child.wait().map(|_| None)
}
