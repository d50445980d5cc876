use super::mount::{file_system_client, parse_interval};
use crate::Failure;
use crate::cli::ConnectArgs;
use crate::output::Output;
use crate::signals::termination_signals;
use peermon_api::files::WatchFile;
use peermon_api::{ConnectionExt, Service};
use peermon_fuse::Namespace;
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::time::Duration;

/// Run a local command that sees another node's /proc statistics
///
/// The command runs on this machine, in a mount namespace where /proc/meminfo, loadavg, stat,
/// uptime, vmstat, cpuinfo, diskstats, swaps, version, net/dev, net/snmp and pressure/* are those
/// of NODE. Processes and all other files stay local. The exit status is the command's. Needs FUSE,
/// and either root or user namespaces.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon enter node7 -- free -h
  peermon enter node7 -- vmstat 1")]
pub(crate) struct Args {
    /// Node name or ID
    node: String,
    /// Time between samples; keep it well below the command's own interval
    #[arg(long, value_name = "DURATION", default_value = "100ms", value_parser = parse_interval)]
    interval: Duration,
    /// Command and its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    command: Vec<OsString>,
}

pub(crate) fn run(
    args: &Args,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    // This comes first because the client may start a thread.
    let namespace = Namespace::enter().map_err(|e| {
        Failure::new(format!(
            "cannot create a mount namespace: {e}; run as root, or use `peermon mount`"
        ))
    })?;

    let client = file_system_client(connection)?;
    let node = client.node(&args.node)?.name;
    // Report an unreachable node here, because the command would only see an error number.
    client.subscribe(&WatchFile {
        node: node.clone(),
        file: "version".into(),
        interval: None,
    })?;
    namespace
        .replace_proc_files(&node, client, args.interval)
        .map_err(|e| Failure::new(format!("cannot mount the files of {node}: {e}")))?;

    let program = &args.command[0];
    let code = match supervise(Command::new(program).args(&args.command[1..])) {
        Ok(status) => status.code().unwrap_or(128 + status.signal().unwrap_or(0)),
        Err(e) => {
            output.hint(&format!(
                "error: cannot run {}: {e}; it must be installed on this machine",
                program.display()
            ))?;
            // The statuses of a POSIX shell.
            if e.kind() == io::ErrorKind::NotFound {
                127
            } else {
                126
            }
        }
    };
    std::process::exit(code)
}

/// Runs the command to its end. This process serves its files, so it must survive signals.
fn supervise(command: &mut Command) -> io::Result<ExitStatus> {
    let mut signals = Signals::new(termination_signals().chain([SIGQUIT, SIGCHLD]))?;
    let mut child = command.spawn()?;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        // The terminal sends SIGINT and SIGQUIT to the command as well.
        let forwarded = signals
            .wait()
            .filter(|signal| [SIGTERM, SIGHUP].contains(signal));
        for signal in forwarded.filter_map(Signal::from_named_raw) {
            kill_process(Pid::from_child(&child), signal).ok();
        }
    }
}
